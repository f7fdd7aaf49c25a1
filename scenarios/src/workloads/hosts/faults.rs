//! Injects faults into a single host, right after its programs have run. Faults of the cluster come from the
//! plan.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cairn_core::client::Client;
use cairn_core::message::MasterRequest;
use cairn_core::time::{Span, Time};
use runtime_sim::World;

use super::Hosts;
use super::mount::Mount;
use super::program::Host;
use crate::cluster::lock;
use crate::workload::perform::master;

/// A host that is silent for this long loses its delegations and locks.
const OUTLASTS_DELEGATIONS_MS: u64 = 11_000;

/// The clients whose process has ended since the last check.
pub(super) struct ExitedClients(Arc<Mutex<BTreeSet<String>>>);

impl ExitedClients {
    pub(super) fn watch(world: &World) -> ExitedClients {
        let exited = Arc::new(Mutex::new(BTreeSet::new()));
        let exited_handle = exited.clone();
        world.observe_ends(move |name, _: &Client| {
            lock(&exited_handle).insert(name.to_owned());
        });
        ExitedClients(exited)
    }
}

impl Hosts {
    /// Returns whether a host's programs can run. If its mount has crashed, creates a new one.
    pub(super) fn is_available(&mut self, host: usize) -> Result<bool, String> {
        self.update_delegation_state(host)?;
        let world = self.cluster.world.clone();
        let client = self.clients[host].clone();
        if lock(&self.exited_clients.0).remove(client.name()) {
            let away_until = self.hosts[host].away_until;
            self.hosts[host] =
                Host::new(Mount::new(&self.cluster, client.clone(), &self.options, &self.root));
            self.hosts[host].away_until = away_until;
        }
        Ok(world.is_up(client.name()) && world.now() >= self.hosts[host].away_until)
    }

    /// Returns whether the process that the host's programs were using has ended.
    pub(super) fn has_died(&self, host: usize) -> bool {
        lock(&self.exited_clients.0).contains(self.clients[host].name())
    }

    pub(super) fn reboot(&mut self, host: usize) -> Result<(), String> {
        self.revocations.note_fault(self.clients[host].name(), self.cluster.world.now());
        self.cluster.world.kill_and_restart(self.clients[host].name());
        self.is_available(host).map(drop)
    }

    /// Occasionally crashes, freezes or partitions a host. All faults end by `until`.
    pub(super) fn maybe_inject_fault(&mut self, host: usize, until: Time) -> Result<(), String> {
        let is_unsent = self.update_delegation_state(host)?;
        if !self.rng.chance(1, if is_unsent { 2 } else { 12 }) || !self.is_available(host)? {
            return Ok(());
        }
        let world = self.cluster.world.clone();
        let name = self.clients[host].name().to_owned();
        // The fault outlasts delegations and locks, or outlasts request retries, or is very brief.
        let (min_ms, max_ms) =
            [(OUTLASTS_DELEGATIONS_MS, 14_000), (OUTLASTS_DELEGATIONS_MS, 14_000), (3_000, 9_000), (0, 500)]
                [self.rng.below(4) as usize];
        let duration = Span::from_ms(self.rng.between(min_ms, max_ms)).min(until.since(world.now()));
        self.disturbed_until = self.disturbed_until.max(Some(world.now() + duration));
        if self.is_calm && self.rng.chance(1, 3) {
            self.stall_masters(duration);
            return Ok(());
        }
        self.revocations.note_fault(&name, world.now() + duration);
        let others = self.cluster.node_names();
        let fault = self.rng.below(4);
        match fault {
            0 => self.cluster.injected.record("host-crash"),
            1 => self.cluster.injected.record("host-partition"),
            _ if duration >= Span::from_ms(OUTLASTS_DELEGATIONS_MS) => {
                self.cluster.injected.record("long-pause-host")
            }
            _ => {}
        }
        match fault {
            0 => return self.reboot(host),
            1 if self.rng.chance(1, 2) => world.partition_one_way(&others, &[&name]),
            1 => world.partition(&[&name], &others),
            _ => world.pause(&name),
        }
        // Programs would keep running on a partitioned host, but would block the other hosts' turns.
        self.hosts[host].away_until = world.now() + duration;
        world.clone().spawn(async move {
            world.sleep(duration).await;
            world.resume(&name);
            world.heal(&[&name], &others);
        });
        Ok(())
    }

    /// Once per run, stalls the masters for longer than a holder may be silent, while `host` has queued
    /// changes and another client needs its directories.
    pub(super) async fn stall_during_recall(&mut self, host: usize) -> Result<(), String> {
        let world = self.cluster.world.clone();
        let duration = Span::from_ms(OUTLASTS_DELEGATIONS_MS);
        // The host must stay healthy until the master has worked off its backlog.
        let stall_end = world.now() + duration + Span::from_ms(500);
        if !self.is_stall_due || stall_end > self.until || !self.update_delegation_state(host)? {
            return Ok(());
        }
        self.is_stall_due = false;
        self.disturbed_until = self.disturbed_until.max(Some(stall_end));
        self.stall_masters(duration);
        // This conflicts with every delegation, and usually reaches the master before the next renewal.
        let _ = master(&self.cluster.clients[0], MasterRequest::ListTrash { after: None, limit: 1 }).await;
        world.sleep(stall_end.since(world.now())).await;
        Ok(())
    }

    /// Freezes all masters, as when their virtual machines are paused. The hosts stay healthy.
    fn stall_masters(&self, duration: Span) {
        let world = self.cluster.world.clone();
        let masters = self.cluster.masters();
        masters.iter().for_each(|master| world.pause(master));
        world.clone().spawn(async move {
            world.sleep(duration).await;
            masters.iter().for_each(|master| world.resume(master));
        });
    }
}
