//! Checks that W replicas hold, with the required durability, every byte that was acknowledged to a writer or
//! returned to a reader of a growing file (invariant 3).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_core::id::{ChunkId, ChunkVersion, Durability};
use cairn_core::message::{AppendMessage, Grant, MasterRequest, Message, ReadMessage, ToServer, WriterMark};
use cairn_core::time::Span;
use runtime_sim::{Damage, DamageKind};

use crate::checker::journaled::durable_bytes;
use crate::cluster::grants::{grant_in, remember_grant};
use crate::cluster::{Cluster, Exemption, chunk_of_any, chunk_path, is_journal};
use crate::violation::Violations;

const NAME: &str = "ack-durability";

/// The number of bytes at the end of an acknowledged range that are compared between replicas.
const TAIL_BYTES: u64 = 512;

/// A volume wipe or page cache loss this recent may have destroyed acknowledged bytes.
const RECENT_LOSS_WINDOW: Span = Span::from_ms(30_000);

#[derive(Default)]
struct State {
    grants: BTreeMap<(ChunkId, ChunkVersion), Grant>,
    /// Chunks whose replicas may have been truncated, completed or dropped by now. An acknowledgement that
    /// was delayed in the network says nothing about them.
    finalized: BTreeSet<ChunkId>,
    /// The latest reads of clients that follow files, by client and read number.
    follower_reads: BTreeMap<(String, u64), (ChunkId, ChunkVersion)>,
}

/// Inspects the disks whenever a commit reaches a writer.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let cluster = cluster.clone();
    let violations = violations.clone();
    let mut state = State::default();
    cluster.world.clone().observe_messages(move |_, from, to, message| match message {
        Message::ToServer(
            ToServer::Fence { chunk, .. } | ToServer::Complete { chunk, .. } | ToServer::Drop { chunk, .. },
        )
        | Message::MasterRequest {
            body: MasterRequest::SealChunk { chunk, .. } | MasterRequest::SealTail { chunk, .. },
            ..
        } => {
            state.finalized.insert(*chunk);
        }
        Message::Append(
            AppendMessage::Committed { chunk, version, end, .. }
            | AppendMessage::Placed { chunk, version, mark: WriterMark { end, .. } },
        ) if to.starts_with("client") => {
            if *end == 0 || state.finalized.contains(chunk) {
                return;
            }
            if let Some(grant) = state.grants.get(&(*chunk, *version)) {
                violations.add_err(NAME, check(&cluster, grant, *end, false));
            }
        }
        Message::Read(ReadMessage::Next { read, chunk, version, .. }) => {
            state.follower_reads.insert((from.to_owned(), *read), (*chunk, *version));
        }
        // A restarted client reuses read numbers.
        Message::Read(ReadMessage::Request { read, .. } | ReadMessage::Decode { read, .. }) => {
            state.follower_reads.remove(&(from.to_owned(), *read));
        }
        Message::Read(ReadMessage::Reply { read, result }) => {
            let Some(chunk_version) = state.follower_reads.remove(&(to.to_owned(), *read)) else { return };
            if let (Ok(payload), Some(grant)) = (result, state.grants.get(&chunk_version))
                && !payload.is_empty()
                && !state.finalized.contains(&chunk_version.0)
            {
                violations.add_err(NAME, check(&cluster, grant, payload.end(), false));
            }
        }
        _ => {
            // A master that has just started may lack addresses that an earlier grant had.
            let is_addressed =
                |grant: &&Grant| grant.addresses.iter().all(|address| *address.0 != *"unknown");
            if let Some(grant) = grant_in(message).filter(is_addressed) {
                remember_grant(&mut state.grants, (grant.chunk, grant.version), grant);
            }
        }
    });
}

/// With `with_journals`, bytes that exist only in a journal count too, which is much more expensive to
/// determine.
fn check(cluster: &Cluster, grant: &Grant, end: u64, with_journals: bool) -> Result<(), String> {
    let start = end.saturating_sub(TAIL_BYTES);
    let mut tails: Vec<(String, Bytes)> = Vec::new();
    let path = chunk_path(grant.cluster, grant.chunk);
    for address in &grant.addresses {
        let bytes = if with_journals {
            durable_bytes(cluster, &address.0, grant.chunk, &path, start..end)
        } else {
            read_tail(cluster, &address.0, grant.durability, &path, start, end - start)
        };
        if let Some(tail) = bytes {
            tails.push((address.0.to_string(), tail));
        }
    }
    let count_equal = |tail: &[u8]| tails.iter().filter(|(_, other)| other == tail).count();
    let agreeing = tails.iter().map(|(_, tail)| count_equal(tail)).max().unwrap_or_default();
    // The common case. Looking up the injected damage is much more expensive.
    if agreeing >= usize::from(grant.quorum) {
        return Ok(());
    }
    if grant.durability == Durability::Sync && !with_journals {
        return check(cluster, grant, end, true);
    }
    let addresses = grant.addresses.iter().map(|address| address.0.to_string());
    let damaged: BTreeSet<String> =
        addresses.filter(|node| may_have_lost(cluster, node, grant, &path)).collect();
    // It is unknown which of the differing versions is correct, so accept any that only damaged replicas
    // contradict.
    let agree_except_damaged = |candidate: &[u8]| {
        let agrees = |node: &String| tails.iter().any(|(other, tail)| other == node && tail == candidate);
        count_equal(candidate) + damaged.iter().filter(|node| !agrees(node)).count()
            >= usize::from(grant.quorum)
    };
    if cluster.exempts(
        Exemption::DamagedReplica,
        agree_except_damaged(&[]) || tails.iter().any(|(_, tail)| agree_except_damaged(tail)),
    ) {
        return Ok(());
    }
    let holders: Vec<_> = tails.iter().map(|(node, _)| node.as_str()).collect();
    Err(format!(
        "{} {} was acknowledged up to {end} ({}): {} of {:?} must hold that, but {agreeing} \
            agree among {holders:?}",
        grant.chunk, grant.version, grant.durability, grant.quorum, grant.addresses,
    ))
}

/// Returns whether a fault may have destroyed acknowledged bytes of the replica at `path`.
fn may_have_lost(cluster: &Cluster, node: &str, grant: &Grant, path: &str) -> bool {
    let world = &cluster.world;
    let has_file = |volume| world.with_file(node, volume, path, |_| ()).is_some();
    let is_on_its_volume = |damage: &Damage| {
        damage.node == node && (has_file(damage.volume) || !(0..cluster.volumes(node)).any(has_file))
    };
    let is_in_replica = |damage: &Damage| chunk_of_any(&damage.path) == Some(grant.chunk);
    let is_recent = |at| world.now().since(at) < RECENT_LOSS_WINDOW;
    // The acknowledged length of an open chunk is in the journal, and the checker cannot parse a journal past
    // a corruption.
    let is_corruption = |damage: &Damage| is_in_replica(damage) || is_journal(&damage.path);
    // A file that is removed during a write is noticed only by the next write to it.
    let is_loss = |damage: &Damage| {
        damage.kind == DamageKind::Wipe
            || is_journal(&damage.path)
            || damage.kind == DamageKind::HandEdit && is_in_replica(damage)
    };
    world.remaining_damage_at(node).iter().any(|damage| is_corruption(damage) && is_on_its_volume(damage))
        || world
            .damage_injected()
            .iter()
            .any(|damage| is_recent(damage.at) && is_loss(damage) && is_on_its_volume(damage))
        || grant.durability == Durability::Async && cluster.power_cut_at(node).is_some_and(is_recent)
}

/// Returns the bytes `start..start + length` that `node` would have after the failure that `durability` must
/// survive.
fn read_tail(
    cluster: &Cluster,
    node: &str,
    durability: Durability,
    path: &str,
    start: u64,
    length: u64,
) -> Option<Bytes> {
    let range = start..start + length;
    (0..cluster.volumes(node)).find_map(|volume| {
        let bytes = match durability {
            Durability::Sync => cluster.world.durable_range(node, volume, path, range.clone())?,
            Durability::Async => cluster.world.file_range(node, volume, path, range.clone())?,
        };
        (bytes.len() as u64 == length).then_some(bytes)
    })
}
