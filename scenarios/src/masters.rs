//! The masters of a cluster: one, or several with one log, of which one leads.

use std::collections::BTreeMap;

use cairn_core::config::{ClientConfig, MasterConfig};
use cairn_core::id::Address;
use cairn_core::master::catalog::Catalog;
use cairn_core::master::{Master, segment_index};
use cairn_core::message::{ClusterStatus, MasterRequest};
use cairn_core::time::Span;
use runtime_sim::World;

use crate::checker::health;
use crate::cluster::{Cluster, MASTER, log_segments, root, scan};
use crate::shape::Shape;
use crate::workload::perform::master;

/// Masters that were given up run for so long beside the cluster.
const GIVEN_UP_FOR: Span = Span::from_ms(5_000);
/// A master may not be ready yet to take others in.
const TRIES: usize = 20;

/// Records of a log by their index: op and payload.
pub(crate) type Records = BTreeMap<u64, (u8, Vec<u8>)>;

/// The name of master `i`.
pub fn master_name(i: usize) -> String {
    if i == 0 { MASTER.to_owned() } else { format!("{MASTER}{}", i + 1) }
}

/// Whether a node is a master.
pub(crate) fn is_master(node: &str) -> bool {
    node.starts_with(MASTER)
}

/// Starts a shape's masters: the first one makes the cluster, and takes the others in.
pub(crate) async fn found(world: &World, shape: &Shape, config: &MasterConfig) {
    let count = shape.masters;
    world.start_master(MASTER, config.clone());
    if count == 1 {
        return;
    }
    let names: Vec<String> = (0..count).map(master_name).collect();
    let checkpoint_bytes = if shape.lone_checkpoints { 0 } else { config.checkpoint_bytes };
    let config = MasterConfig { checkpoint_bytes, ..config.clone() };
    let client = world.start_client("founder", ClientConfig::default(), root(), &names);
    for name in &names[1..] {
        world.start_joining_master(name, config.clone());
        let request = MasterRequest::AddMaster { address: Address::new(name), votes: true };
        let _ = master(&client, request).await;
    }
    let all_vote = |status: ClusterStatus| {
        status.masters.len() == count && status.masters.iter().all(|master| master.votes)
    };
    // What could not be done in this time shows in all that follows.
    for _ in 0..200 {
        if health::status(&client).await.is_ok_and(all_vote) {
            break;
        }
        world.sleep(Span::from_ms(50)).await;
    }
    world.kill(client.name());
    // Its settings named nobody to join while there was nobody.
    world.set_joins(MASTER, true);
}

/// Masters that were given up start anew on blank disks, and are taken in again.
pub(crate) async fn take_in_again(cluster: &Cluster) {
    let (world, given_up) = (&cluster.world, cluster.take_given_up());
    let Some(client) = cluster.clients.first().filter(|_| !given_up.is_empty()) else { return };
    // They find out by themselves what became of them.
    world.sleep(GIVEN_UP_FOR).await;
    for name in &given_up {
        world.kill_and_wipe(name, 0);
        world.restart(name);
    }
    for name in &given_up {
        let request = MasterRequest::AddMaster { address: Address::new(name), votes: true };
        for _ in 0..TRIES {
            if master(client, request.clone()).await.is_ok() {
                break;
            }
            world.sleep(Span::from_ms(500)).await;
        }
    }
}

impl Cluster {
    /// Names of the masters.
    pub fn masters(&self) -> Vec<String> {
        (0..self.shape.masters).map(master_name).collect()
    }

    /// The master that leads now; the first one while nobody does.
    pub fn leader(&self) -> String {
        self.leads().unwrap_or_else(|| MASTER.to_owned())
    }

    /// Who leads now. One that was deposed and has not heard of it does not count.
    fn leads(&self) -> Option<String> {
        if self.shape.masters == 1 {
            return Some(MASTER.to_owned());
        }
        let term =
            |master: &Master| (master.is_ready() && master.standing().leads).then(|| master.standing().term);
        let all = self.masters().into_iter();
        let leads = all.filter_map(|name| Some((self.master_called(&name, term)??, name))).max();
        leads.map(|(_, name)| name)
    }

    /// Looks at the master that leads, between two inputs; `None` while nobody does.
    pub fn master<R>(&self, look: impl FnOnce(&Master) -> R) -> Option<R> {
        self.master_called(&self.leads()?, look)
    }

    /// The same of its catalog.
    pub(crate) fn catalog<R>(&self, look: impl FnOnce(&Catalog) -> R) -> Option<R> {
        self.master(|master| look(master.catalog()))
    }

    /// Looks at one of the masters between two inputs; `None` while it is down.
    pub fn master_called<R>(&self, name: &str, look: impl FnOnce(&Master) -> R) -> Option<R> {
        self.world.inspect(name, look)
    }

    /// A master's whole operation log as it would survive now: with what a checkpoint has made needless, and without what another leader's
    /// records took the place of.
    pub(crate) fn records(&self, master: &str) -> Records {
        let (mut records, complete_from) =
            read_segments(&self.world, master, &log_segments(&self.world, master));
        // Segments are removed in any order, so there may be older ones than those that are gone.
        let last = records.last_key_value().map_or(u64::MAX, |(index, _)| *index);
        for (index, record) in self.removed_log().into_iter().take_while(|(index, _)| *index < last) {
            if index < complete_from || !records.contains_key(&index) {
                records.insert(index, record);
            }
        }
        records
    }
}

/// The durable records of a master's segments, and the index from which no segment is missing. A missing segment may have replaced earlier records.
pub(crate) fn read_segments(world: &World, master: &str, segments: &[(String, u64)]) -> (Records, u64) {
    let (mut records, mut complete_from) = (Records::new(), 0);
    for (path, _) in segments {
        let first = segment_index(path).unwrap_or(0);
        if records.last_key_value().is_some_and(|(last, _)| first > last + 1) {
            complete_from = first;
        }
        world.with_durable(master, 0, path, |segment| read_records(segment, &mut records));
    }
    (records, complete_from)
}

/// Adds a segment's records, which take the place of whatever there is from the first one on.
pub(crate) fn read_records(segment: &[u8], records: &mut Records) {
    // A segment that is just being made says nothing yet; a damaged one shows in what is missing.
    let Some(mut scan) = scan(segment) else { return };
    while let Some((index, op, payload)) = scan.next_record() {
        records.split_off(&index);
        records.insert(index, (op, payload));
    }
}
