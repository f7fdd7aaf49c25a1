//! Deletes trash entries and scheduled snapshots before their time, but only those that give a blocked writer
//! its quorum.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use super::Storage;
use super::schedule::{MIN_DEAD_PERCENT, compactor_chunk_bytes};
use crate::cluster::Cluster;
use crate::cluster::space_demand::Demand;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::gc;
use crate::requests::pending;
use cairn_core_catalog::command::{Change, MAX_PURGED};
use cairn_core_catalog::{Restorable, RestorableScan, as_root};
use cairn_core_types::config::ms;
use cairn_core_types::id::{ChunkId, ServerId, TrashId, VolumeId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{VolumeCondition, VolumeStatus};
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{invariant_violated, levels, reached};

/// A scan's result is used for this multiple of its duration, which bounds the share of time spent scanning.
const SCAN_REUSE_FACTOR: u64 = 10;
/// An erasure-coded chunk may have to return to three replicas, so compacting it surely pays only from here
/// on.
const ENCODED_DEAD_PERCENT: u8 = 67;
/// The log names this many of the trash entries of one deletion.
const MAX_LOGGED_ENTRIES: usize = 100;

/// A leader's decision to delete restorable data, for the simulator's checker.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EarlyDeletion {
    pub at: Time,
    /// The blocked writer needs a chunk of this size on `quorum` chunkservers.
    pub chunk_bytes: u64,
    pub quorum: u8,
    pub trash_entries: Vec<TrashId>,
}

#[derive(Clone, Debug, Default, Hash)]
enum Scan {
    #[default]
    None,
    Running {
        scan: RestorableScan,
        steps: u64,
        next_step: Time,
    },
    Finished {
        scan: RestorableScan,
        until: Time,
        is_used: bool,
    },
    /// Deleting would not help.
    Futile {
        until: Time,
    },
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct EarlyDeleter {
    scan: Scan,
    pub(crate) last: Option<EarlyDeletion>,
}

impl EarlyDeleter {
    pub(crate) fn next_scan_step(&self) -> Option<Time> {
        if let Scan::Running { next_step, .. } = self.scan { Some(next_step) } else { None }
    }

    pub(crate) fn step_scan(&mut self, cx: &Context) {
        self.scan = match core::mem::take(&mut self.scan) {
            Scan::Running { mut scan, steps, next_step } if cx.now >= next_step => {
                if scan.step(&cx.catalog, gc::scan_budget(cx)) {
                    let ttl = Span(gc::STEP_INTERVAL.0 * steps * SCAN_REUSE_FACTOR) + cx.tick() + cx.tick();
                    Scan::Finished { scan, until: cx.now + ttl, is_used: false }
                } else {
                    Scan::Running { scan, steps: steps + 1, next_step: cx.now + gc::STEP_INTERVAL }
                }
            }
            other => other,
        };
    }

    pub(super) fn expire_scan(&mut self, cx: &Context, is_writer_blocked: bool) {
        match self.scan {
            Scan::Finished { until, .. } | Scan::Futile { until } if cx.now > until => self.scan = Scan::None,
            Scan::Futile { .. } if !is_writer_blocked => self.scan = Scan::None,
            _ => {}
        }
    }

    /// Makes progress towards room for a blocked writer. Returns whether it has deleted anything.
    pub(super) fn delete_for(
        &mut self,
        storage: &Storage<'_>,
        demand: Demand,
        blocked_since: Time,
        out: &mut Outbox,
    ) -> bool {
        let cx = storage.cx;
        if !may_delete(cx) || may_space_return(storage, blocked_since) {
            return false;
        }
        if matches!(self.scan, Scan::None) {
            let scan = RestorableScan::new(&cx.catalog, cx.config.snapshots_yield);
            self.scan = Scan::Running { scan, steps: 1, next_step: cx.now };
            self.step_scan(cx);
        }
        let Scan::Finished { scan, until, is_used } = &mut self.scan else { return false };
        let victims = select(storage, scan, demand);
        let snapshots = cx.catalog.snapshots_up_to(&victims);
        if victims.is_empty() && !*is_used {
            reached!("space.deletion_would_not_help");
            self.scan = match scan.continuation(&cx.catalog) {
                Some(scan) => Scan::Running { scan, steps: 1, next_step: cx.now },
                None => Scan::Futile { until: *until },
            };
            return false;
        }
        // Only a current result shows that no trash could go instead of a snapshot.
        if victims.is_empty() || !snapshots.is_empty() && (*is_used || scan.lacks_new_trash(&cx.catalog)) {
            self.scan = Scan::None;
            return false;
        }
        // The writer may have given up, so a file that was deleted since its last attempt stays until it
        // retries.
        let is_newer =
            |victim: &Restorable| matches!(victim, Restorable::Trash(entry) if *entry > demand.last_entry);
        if victims.iter().any(is_newer)
            || snapshots.iter().any(|change| pending::affects_deletion(&cx.catalog, storage.raft, change))
        {
            return false;
        }
        if !snapshots.is_empty() && !cx.config.snapshots_yield {
            invariant_violated!(
                out,
                "snapshots were chosen for early deletion, which `snapshots_yield` forbids"
            );
            return false;
        }
        *is_used = true;
        let trash_entries = delete(cx, &cx.catalog.trash_up_to(&victims), snapshots, out);
        self.last = Some(EarlyDeletion {
            at: cx.now,
            chunk_bytes: demand.bytes,
            quorum: demand.servers,
            trash_entries,
        });
        true
    }
}

fn may_delete(cx: &Context) -> bool {
    cx.config.trash_yields && cx.catalog.has_restorable(cx.config.snapshots_yield)
}

/// Whether data may be deleted early, and too few chunkservers have a tenth of their space left for writers.
pub(super) fn is_deletion_near(cx: &Context, cluster: &Cluster) -> bool {
    let floor = cx.config.min_free_bytes.saturating_add(cx.config.chunk_bytes);
    let mut with_margin = 0;
    let mut nearly_full = 0;
    for (_, server) in cluster.servers.usable().filter(|(id, _)| cluster.remains_in_cluster(*id)) {
        let has_margin = |volume: &VolumeStatus| {
            let free =
                server.free_bytes_ignoring_reservations(volume).saturating_add(volume.quarantine_bytes);
            free.saturating_sub(floor) >= volume.total_bytes / 10
        };
        match cluster.working_volumes(server).map(has_margin).max() {
            Some(true) => with_margin += 1,
            Some(false) => nearly_full += 1,
            None => {}
        }
    }
    nearly_full > 0 && with_margin < usize::from(cx.config.replication) && may_delete(cx)
}

/// Whether a chunkserver or disk is absent, and does not count as dead yet. Even a full one may return with
/// room.
fn may_space_return(storage: &Storage<'_>, blocked_since: Time) -> bool {
    let Storage { cx, cluster, .. } = storage;
    let dead_after = ms(cx.config.dead_after_ms);
    let is_starting = |volume: &VolumeStatus| volume.condition == Some(VolumeCondition::Starting);
    let mut live =
        cluster.servers.iter().filter(|(id, server)| server.live && cluster.remains_in_cluster(*id));
    cx.has_led_for_less_than(dead_after) && cluster.absent(cx).next().is_some()
        || cluster.awaits_reports(cx)
        || live.any(|(_, server)| {
            !server.is_usable()
                || cx.now < blocked_since + dead_after && server.volumes.iter().any(is_starting)
        })
}

/// The effect of the deletions so far on one chunk.
#[derive(Default)]
struct Release {
    dead: u64,
    freed: u64,
    holders: Vec<Restorable>,
    /// The number of those that `freed` depends on.
    needed_holders: usize,
}

/// A full volume: the bytes that it lacks, and the chunks that would free some of them.
#[derive(Default)]
struct Shortfall {
    bytes: u64,
    freed: u64,
    chunks: BTreeMap<ChunkId, u64>,
}

impl Shortfall {
    /// Returns the chunks that suffice once enough is freed. Small ones are spared if a larger one makes up
    /// for them.
    fn needed_chunks(&self) -> impl Iterator<Item = ChunkId> {
        let by_size: BTreeSet<(u64, ChunkId)> =
            self.chunks.iter().map(|(chunk, freed)| (*freed, *chunk)).collect();
        let mut surplus = Some(self.freed - self.bytes);
        by_size.into_iter().filter_map(move |(freed, chunk)| {
            surplus = surplus.and_then(|surplus| surplus.checked_sub(freed));
            surplus.is_none().then_some(chunk)
        })
    }
}

/// Returns the volumes of the reachable chunkservers that have none with `floor` bytes free.
fn shortfalls(cluster: &Cluster, floor: u64) -> BTreeMap<(ServerId, VolumeId), Shortfall> {
    let mut shortfalls = BTreeMap::new();
    for (id, server) in cluster.servers.usable().filter(|(id, _)| cluster.remains_in_cluster(*id)) {
        if cluster.working_volumes(server).any(|volume| volume.writable && volume.free_bytes >= floor) {
            continue;
        }
        for volume in cluster.working_volumes(server) {
            // Any chunk frees inodes.
            let lacks_inodes = volume.condition == Some(VolumeCondition::NoInodes);
            let bytes = if lacks_inodes { 1 } else { floor.saturating_sub(volume.free_bytes).max(1) };
            shortfalls.insert((id, volume.volume), Shortfall { bytes, ..Shortfall::default() });
        }
    }
    shortfalls
}

/// Returns the oldest data whose deletion gives the writer a quorum, or nothing if all of it together would
/// not.
fn select(storage: &Storage<'_>, scan: &RestorableScan, demand: Demand) -> BTreeSet<Restorable> {
    let Storage { cx, cluster, .. } = storage;
    let floor = cx.config.min_free_bytes.saturating_add(demand.bytes);
    let mut missing_servers = usize::from(demand.servers).saturating_sub(cluster.servers_with_room(floor));
    let can_compact = cluster.servers_with_room(compactor_chunk_bytes(cx)) >= demand.servers.into();
    let mut shortfalls = shortfalls(cluster, floor);
    let mut releases: BTreeMap<ChunkId, Release> = BTreeMap::new();
    let mut victims = BTreeSet::new();
    for candidate in scan
        .candidates()
        .filter(|candidate| candidate.holders.iter().all(|holder| cx.catalog.is_restorable(*holder)))
    {
        let chunk = candidate.chunk;
        let release = releases.entry(chunk).or_default();
        release.holders.extend(&candidate.holders);
        release.dead += candidate.bytes;
        let gain = freed_bytes(cx, scan, chunk, release.dead, can_compact) - release.freed;
        if gain == 0 {
            continue;
        }
        release.freed += gain;
        release.needed_holders = release.holders.len();
        for (_, replica) in cluster.locations.replicas(chunk, cx.expected(chunk)) {
            let Some(shortfall) = shortfalls.get_mut(&(replica.server, replica.report.volume)) else {
                continue;
            };
            *shortfall.chunks.entry(chunk).or_default() += gain;
            shortfall.freed += gain;
            if shortfall.freed < shortfall.bytes {
                continue;
            }
            for release in shortfall.needed_chunks().filter_map(|chunk| releases.get(&chunk)) {
                victims.extend(&release.holders[..release.needed_holders]);
            }
            shortfalls.retain(|(server, _), _| *server != replica.server);
            missing_servers = missing_servers.saturating_sub(1);
            if missing_servers == 0 {
                return victims;
            }
        }
    }
    BTreeSet::new()
}

/// Returns the space that each replica of a chunk gives up if `released` of its live bytes become dead.
fn freed_bytes(cx: &Context, scan: &RestorableScan, chunk: ChunkId, released: u64, can_compact: bool) -> u64 {
    let Some((entry, sealed)) = cx.catalog.chunk(chunk).zip(cx.catalog.sealed(chunk)) else { return 0 };
    // A dead shard stays until its stripe is rewritten or wholly dead. Those that are left show whether
    // rewriting works.
    let rewrites =
        cx.config.background_bytes_per_second > 0 && cx.catalog.stripe_bytes().dead < cx.config.chunk_bytes;
    if !rewrites
        && let Some(stripe) = entry.group.and_then(|(name, _)| cx.catalog.group(name))
        && !stripe.data.iter().all(|shard| scan.can_be_emptied(*shard))
    {
        return 0;
    }
    let live = scan.live_bytes(chunk);
    let can_compact = can_compact && scan.is_movable(chunk);
    let percent = if entry.is_encoded() { ENCODED_DEAD_PERCENT } else { MIN_DEAD_PERCENT };
    let is_sparse = |dead: u64| dead * 100 >= sealed.length * u64::from(percent);
    let before = sealed.length.saturating_sub(live);
    let after = sealed.length.saturating_sub(live - released);
    // Compaction has already failed on a chunk that was sparse before.
    if released == live || can_compact && is_sparse(after) && !is_sparse(before) { after } else { 0 }
}

/// Logs, counts and proposes the deletions. Returns the trash entries.
fn delete(
    cx: &Context,
    trash: &BTreeMap<TrashId, &str>,
    snapshots: Vec<Change>,
    out: &mut Outbox,
) -> Vec<TrashId> {
    if cx.catalog.rules().level >= levels::DURABILITY {
        out.propose(Change::CountEarlyDeletion {
            trash_entries: trash.len() as u64,
            snapshots: snapshots.len() as u64,
        });
    }
    let entries: Vec<TrashId> = trash.keys().copied().collect();
    if !entries.is_empty() {
        reached!("space.trash_deleted");
        let paths: Vec<&str> = trash.values().copied().take(MAX_LOGGED_ENTRIES).collect();
        let text = format!(
            "early deletion: the chunkservers are full: purging {} of the oldest trash entries so that writes \
             can continue, starting with {paths:?}",
            entries.len()
        );
        out.note(Level::Warn, text);
    }
    for entries in entries.chunks(MAX_PURGED) {
        out.propose(Change::PurgeTrash { identity: as_root(), entries: entries.to_vec() });
    }
    for change in snapshots {
        if let Change::DropSnapshot { path, name, .. } = &change {
            reached!("space.snapshot_deleted");
            let kind = if name.starts_with(cairn_core_types::message::MIRROR_SNAPSHOT_PREFIX) {
                "mirror's"
            } else {
                "scheduled"
            };
            let text = format!(
                "early deletion: the chunkservers are full: deleting the {kind} snapshot {name} of {path:?} so \
                 that writes can continue"
            );
            out.note(Level::Warn, text);
        }
        out.propose(change);
    }
    entries
}
