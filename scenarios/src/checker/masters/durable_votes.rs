//! Checks that a master's votes, and the records that it acknowledges to another master, are on stable
//! storage (invariant 49). Losing either could cause a second leader or the loss of acknowledged changes, but
//! only by a rare coincidence.

use std::sync::{Arc, Mutex};

use cairn_consensus::{DurabilityClaim, promise};
use cairn_core::master::peer_messages::Envelope;
use cairn_core::master::{Master, checkpoint};
use cairn_core::message::Message;
use runtime_sim::{DamageKind, World};

use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, lock, log_segments, scan};
use crate::violation::Violations;

const NAME: &str = "promises";

/// Only one in this many acknowledgements is compared with the log, because reading it is slow.
const SAMPLE_INTERVAL: u64 = 8;

/// The file that stores the vote (`docs/internals/on-disk-format.md`).
const VOTE_FILE: &str = "master-vote";

/// Inspects the disk when a Raft message is sent, and the term when a master restarts.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    // Each node's latest id, and the highest term in which it has made a promise under that id.
    let promised: Arc<Mutex<PerNode<(u64, u64)>>> = Arc::default();
    let world_handle = cluster.world.clone();
    let violations_handle = violations.clone();
    let promised_handle = promised.clone();
    let mut acknowledgements = 0_u64;
    cluster.world.observe_sends(move |_, name, _, _, message| {
        let Message::Masters(peer_message) = message else { return };
        let Some(envelope) = Envelope::read(peer_message) else { return };
        let Some(promise) = envelope.raft_message().and_then(|body| promise(body)) else { return };
        let (term, is_missing) = match promise {
            // A master that has moved to a later term is no longer bound by its vote in this one.
            DurabilityClaim::Vote { term, vote } => {
                let covers_vote = |stored: (u64, u64)| stored == (term, vote) || stored.0 > term;
                (term, !durable_vote(&world_handle, name).is_some_and(covers_vote))
            }
            DurabilityClaim::Records { term, index } => {
                acknowledgements += 1;
                (
                    term,
                    acknowledgements.is_multiple_of(SAMPLE_INTERVAL)
                        && index > 0
                        && !has_record(&world_handle, name, index),
                )
            }
        };
        if is_missing {
            violations_handle.add(NAME, format!("{name} sends {promise:?}, which is not on its disk"));
        }
        let mut promised = lock(&promised_handle);
        let (id, last) = promised.of(name);
        *last = if *id == envelope.sender() { term.max(*last) } else { term };
        *id = envelope.sender();
    });
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    cluster.world.observe(move |_, name, master: &Master| {
        let term = master.raft_status().term;
        let (id, promised) = *lock(&promised).of(name);
        // A master has no term before it has read its log, and one with a rolled-back disk cannot know its
        // later terms.
        if term > 0
            && term < promised
            && !lost_disk(&cluster_handle, name)
            && !has_new_id(&cluster_handle.world, name, id)
        {
            violations.add(
                NAME,
                format!("{name} is in term {term}, but voted or acknowledged records in term {promised}"),
            );
        }
    });
}

/// Returns whether a master's disk was erased or rolled back.
fn lost_disk(cluster: &Cluster, master: &str) -> bool {
    cluster.was_damaged(master, |damage| matches!(damage.kind, DamageKind::Wipe | DamageKind::HandEdit))
}

/// Returns whether a master has replaced its id `old`. The promises of an id do not bind its successor.
fn has_new_id(world: &World, master: &str, old: u64) -> bool {
    world.with_file(master, 0, VOTE_FILE, |bytes| read_u64(bytes, 12)).flatten().is_some_and(|id| id != old)
}

fn read_u64(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Returns the term and vote that would survive a power loss.
fn durable_vote(world: &World, master: &str) -> Option<(u64, u64)> {
    world.with_durable(master, 0, VOTE_FILE, |bytes| Some((read_u64(bytes, 20)?, read_u64(bytes, 28)?)))?
}

/// Returns whether a record, or a checkpoint that covers it, would survive a power loss.
pub(super) fn has_record(world: &World, master: &str, index: u64) -> bool {
    let covers_record = |(path, _): &(String, u64)| checkpoint::index(path).is_some_and(|last| last >= index);
    if world.files(master, 0).iter().any(covers_record) {
        return true;
    }
    // Later segments start at higher indexes, so search the newest first.
    log_segments(world, master).iter().rev().any(|(path, _)| {
        let find_record = |segment: &[u8]| {
            let mut scan = scan(segment)?;
            std::iter::from_fn(|| scan.next_record()).find(|(other, ..)| *other == index)
        };
        world.with_durable(master, 0, path, find_record).flatten().is_some()
    })
}
