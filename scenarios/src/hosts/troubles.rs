//! What goes wrong with a host alone, right after its programs were at work. What strikes the cluster comes from the plan.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cairn_core::client::Client;
use cairn_core::time::{Span, Time};
use runtime_sim::World;

use super::Hosts;
use super::mount::Mount;
use super::program::Host;
use crate::cluster::lock;

/// Clients whose process has ended since it was last asked.
pub(super) struct Lives(Arc<Mutex<BTreeSet<String>>>);

impl Lives {
    pub(super) fn watch(world: &World) -> Lives {
        let ends = Arc::new(Mutex::new(BTreeSet::new()));
        let noted = ends.clone();
        world.observe_ends(move |name, _: &Client| {
            lock(&noted).insert(name.to_owned());
        });
        Lives(ends)
    }
}

impl Hosts {
    /// Whether programs of a host can run. If its mount has died, it has another one.
    pub(super) fn is_there(&mut self, host: usize) -> bool {
        let (world, client) = (self.cluster.world.clone(), self.clients[host].clone());
        if lock(&self.lives.0).remove(client.name()) {
            let away_until = self.hosts[host].away_until;
            self.hosts[host] = Host::new(Mount::new(world.clone(), client.clone(), &self.root));
            self.hosts[host].away_until = away_until;
        }
        world.is_up(client.name()) && world.now() >= self.hosts[host].away_until
    }

    pub(super) fn reboot(&mut self, host: usize) {
        self.cluster.world.kill(self.clients[host].name());
        self.cluster.world.restart(self.clients[host].name());
        self.is_there(host);
    }

    /// Now and then a host dies, freezes or is cut off. All is over at `until`.
    pub(super) fn trouble(&mut self, host: usize, until: Time) {
        if !self.rng.chance(1, 7) || !self.is_there(host) {
            return;
        }
        let (world, name) = (self.cluster.world.clone(), self.clients[host].name().to_owned());
        let longest_ms = if self.rng.chance(1, 2) { 20_000 } else { 500 };
        let lasts = Span::from_ms(self.rng.below(longest_ms)).min(until.since(world.now()));
        let others = self.cluster.node_names();
        match self.rng.below(4) {
            0 => return self.reboot(host),
            1 => world.partition(&[&name], &others),
            _ => world.pause(&name),
        }
        // Programs go on in a host that is cut off, but nobody else would have a turn.
        self.hosts[host].away_until = world.now() + lasts;
        world.clone().spawn(async move {
            world.sleep(lasts).await;
            world.resume(&name);
            world.heal(&[&name], &others);
        });
    }
}
