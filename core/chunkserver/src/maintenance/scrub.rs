//! Scrubbing: each volume continuously verifies its replicas at a limited rate. Also runs the
//! verifications that the master orders.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::position::{Position, PositionFile};
use super::scrubber::{PASS_PAUSE, Scrubber};
use crate::context::Context;
use crate::out::Continuation;
use crate::replica::blocks::{first_bad_block, read_step};
use crate::replica::sidecar::Sidecar;
use crate::replica::{Replica, Stored};
use crate::store::Store;
use crate::volume::{names, read_payload};
use cairn_core_types::disk::{DiskError, DiskOk, DiskRequest, DiskResult};
use cairn_core_types::id::{ChunkId, ChunkVersion};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{ReplicaState, ScrubProgress};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The minimum cost of a read against the rate limit, in bytes, so that tiny chunks cannot make the scrubber
/// spin.
const MIN_READ_COST: u64 = 512 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckCause {
    Order,
    Scrub,
}

/// A replica being checked.
#[derive(Clone, Debug, Hash)]
struct Check {
    generation: u64,
    volume: u16,
    offset: u64,
    /// The length that `checksums` cover. An open replica grows during the check.
    length: u64,
    checksums: Option<Arc<Vec<u32>>>,
    /// The master is waiting for the result, so the check is not throttled.
    is_ordered: bool,
}

/// All scrubbers and running checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scrubs {
    /// One for each volume.
    scrubbers: Vec<Scrubber>,
    checks: BTreeMap<ChunkId, Check>,
    /// The number of bytes verified.
    bytes: u64,
}

impl Scrubs {
    pub(crate) fn new(volumes: u16) -> Scrubs {
        let scrubbers = (0..volumes).map(|_| Scrubber::default()).collect();
        Scrubs { scrubbers, checks: BTreeMap::new(), bytes: 0 }
    }

    /// Returns when the next read may start.
    pub(crate) fn wake(&self) -> Option<Time> {
        self.scrubbers.iter().filter_map(|s| s.next).min()
    }

    /// Returns the number of running checks.
    pub(crate) fn checks(&self) -> usize {
        self.checks.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Starts scrubbing a volume after a random delay, if scrubbing is enabled.
    pub(crate) fn start_scrubbing(&mut self, cx: &mut Context, volume: u16) {
        if cx.setup.config.scrub_bytes_per_second > 0 {
            let pause = Span::from_ms(cx.rng.between(1_000, 5_000));
            self.scrubbers[usize::from(volume)].next = Some(cx.now + pause);
        }
    }

    /// Advances the scrubbers that are due.
    pub(crate) fn scrub_due(&mut self, cx: &mut Context, store: &mut Store) {
        for index in 0..cx.setup.volumes {
            let scrubber = &mut self.scrubbers[usize::from(index)];
            if scrubber.next.is_some_and(|at| at <= cx.now) {
                scrubber.next = None;
                if store.volumes[index].is_ready() {
                    self.scrub_step(cx, store, index);
                } else {
                    scrubber.next = Some(cx.now + PASS_PAUSE);
                }
            }
        }
    }

    /// Returns the number of scrubbers that wait for a check that has ended. They would stall forever, so
    /// this must be 0.
    pub(crate) fn stalled_scrubbers(&self) -> usize {
        self.scrubbed().filter(|chunk| !self.checks.contains_key(chunk)).count()
    }

    /// Returns the chunks that are being scrubbed.
    pub(crate) fn scrubbed(&self) -> impl Iterator<Item = ChunkId> {
        self.scrubbers.iter().filter_map(|scrubber| scrubber.current)
    }

    /// Returns the position of a volume's scrubber, once it has been read from the volume.
    pub(crate) fn position(&self, volume: u16) -> Option<Position> {
        let scrubber = self.scrubbers.get(usize::from(volume))?;
        scrubber.file.is_loaded().then_some(scrubber.position)
    }

    /// Returns the progress of each volume that must be scrubbed, whether or not its scrubber has started.
    pub(crate) fn progress(&self, cx: &Context, store: &Store) -> Vec<ScrubProgress> {
        let Some(pause) = read_pause(cx, read_step(cx.setup.config.copy_read_bytes)) else {
            return Vec::new();
        };
        let pause_ms = (pause + PASS_PAUSE).as_ms();
        let in_service =
            store.volumes.iter().zip(&self.scrubbers).filter(|(volume, _)| volume.is_in_service());
        in_service
            .map(|(volume, scrubber)| ScrubProgress {
                volume: volume.identity().volume,
                steps: scrubber.steps,
                pause_ms,
            })
            .collect()
    }

    pub(crate) fn on_position_read(&mut self, cx: &Context, volume: u16, result: DiskResult) {
        let scrubber = &mut self.scrubbers[usize::from(volume)];
        scrubber.position = scrubber.file.on_read(cx.now, result);
        scrubber.next = Some(cx.now);
    }

    pub(crate) fn on_position_written(&mut self, cx: &mut Context, volume: u16, result: DiskResult) {
        self.scrubbers[usize::from(volume)].file.write_step(cx, volume, Some(result));
    }

    fn scrub_step(&mut self, cx: &mut Context, store: &mut Store, index: u16) {
        let scrubber = &mut self.scrubbers[usize::from(index)];
        if !scrubber.file.is_loaded() {
            return PositionFile::load(cx, index);
        }
        if let Some(chunk) = scrubber.current {
            return self.check_step(cx, store, chunk);
        }
        let Some(chunk) = scrubber.next_chunk(cx, store, index) else { return };
        if self.checks.contains_key(&chunk) || !can_scrub(store, chunk) {
            scrubber.next = Some(cx.now + Span::from_ms(1));
        } else {
            scrubber.current = Some(chunk);
            self.start_check(cx, store, chunk, CheckCause::Scrub);
        }
    }

    /// Handles [`cairn_core_types::message::ToServer::Verify`].
    pub(crate) fn on_verify(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        chunk: ChunkId,
        version: ChunkVersion,
    ) {
        let Some(replica) = store.replicas.get(&chunk) else {
            return store.report_replica_gone(cx, chunk, version, None);
        };
        let ready = store.volumes[replica.volume].is_in_service();
        if replica.version != version || replica.state() == ReplicaState::Open || !ready {
            return store.report_replica_state(cx, chunk);
        }
        match self.checks.get_mut(&chunk) {
            Some(check) => {
                reached!("scrub.ordered_meanwhile");
                check.is_ordered = true;
            }
            None => self.start_check(cx, store, chunk, CheckCause::Order),
        }
    }

    fn start_check(&mut self, cx: &mut Context, store: &mut Store, chunk: ChunkId, cause: CheckCause) {
        let Some(replica) = store.replicas.require(cx, chunk) else { return };
        let Replica { generation, volume, length, .. } = *replica;
        let unsealed = replica.unsealed.is_some();
        // Bypass the checksum cache for a sealed replica, so that the sidecar on disk is verified too.
        let checksums = if unsealed { store.checksums_of(chunk) } else { None };
        let has_checksums = checksums.is_some();
        self.checks.insert(
            chunk,
            Check {
                generation,
                volume,
                offset: 0,
                length,
                checksums,
                is_ordered: cause == CheckCause::Order,
            },
        );
        if has_checksums {
            self.check_step(cx, store, chunk);
        } else {
            store.read_sidecar(cx, chunk, Continuation::ScrubSidecar { chunk });
        }
    }

    fn check_step(&mut self, cx: &mut Context, store: &mut Store, chunk: ChunkId) {
        let step = read_step(cx.setup.config.copy_read_bytes);
        let Some(check) = self.checks.get(&chunk) else { return };
        let offset = check.offset;
        let volume = check.volume;
        if !store.replicas.has_generation(chunk, check.generation) {
            return self.end_check(cx, store, chunk, None);
        }
        // An empty chunk is read once too, to check that its file exists.
        if offset >= check.length && offset > 0 {
            return self.end_check(cx, store, chunk, Some(Ok(())));
        }
        let path = names::data(volume, cx.cluster, chunk);
        let length = step.min(check.length - offset) as u32;
        cx.out.disk(DiskRequest::Read { path, offset, length }, Continuation::ScrubData { chunk });
    }

    pub(crate) fn on_scrub_sidecar(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        chunk: ChunkId,
        result: DiskResult,
    ) {
        let Some(check) = self.checks.get(&chunk) else { return };
        if store.replicas.get(&chunk).is_none_or(|r| r.generation != check.generation) {
            return self.end_check(cx, store, chunk, None);
        }
        adopt_readable_sidecar(cx, store, chunk, &result);
        match store.cache_sidecar_checksums(chunk, result) {
            Ok(checksums) => {
                if let Some((check, replica)) = self.checks.get_mut(&chunk).zip(store.replicas.get(&chunk)) {
                    check.length = replica.length;
                    check.checksums = Some(checksums);
                }
                self.check_step(cx, store, chunk);
            }
            Err(error) => self.end_check(cx, store, chunk, Some(Err(error))),
        }
    }

    pub(crate) fn on_scrub_data(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        chunk: ChunkId,
        result: DiskResult,
    ) {
        let step = read_step(cx.setup.config.copy_read_bytes);
        let Some(check) = self.checks.get_mut(&chunk) else { return };
        let scrubber = &mut self.scrubbers[usize::from(check.volume)];
        scrubber.steps += u64::from(scrubber.current == Some(chunk));
        if !store.replicas.has_generation(chunk, check.generation) {
            return self.end_check(cx, store, chunk, None);
        }
        let expected = step.min(check.length - check.offset);
        let payload = match read_payload(result) {
            Ok(payload) => payload,
            Err(error) => return self.end_check(cx, store, chunk, Some(Err(error))),
        };
        let checksums = check.checksums.clone().unwrap_or_default();
        if let Some(offset) = first_bad_block(&payload, expected, &checksums) {
            reached!("scrub.found_damage");
            let error = DiskError::Io(format!("block at offset {offset} fails its checksum"));
            return self.end_check(cx, store, chunk, Some(Err(error)));
        }
        self.bytes += expected;
        check.offset += expected;
        let is_ordered = check.is_ordered;
        let volume = check.volume;
        let done = check.offset >= check.length;
        if done {
            return self.end_check(cx, store, chunk, Some(Ok(())));
        }
        if is_ordered {
            return self.check_step(cx, store, chunk);
        }
        self.throttle_scrubber(cx, volume, expected);
    }

    fn throttle_scrubber(&mut self, cx: &Context, volume: u16, bytes: u64) {
        self.scrubbers[usize::from(volume)].next = read_pause(cx, bytes).map(|pause| cx.now + pause);
    }

    /// Ends a check. A `verdict` of `None` means that the replica changed during the check, which is then
    /// inconclusive.
    fn end_check(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        chunk: ChunkId,
        verdict: Option<Result<(), DiskError>>,
    ) {
        let Some(check) = self.checks.remove(&chunk) else { return };
        let scrubber = &mut self.scrubbers[usize::from(check.volume)];
        if scrubber.current == Some(chunk) {
            scrubber.current = None;
            self.throttle_scrubber(cx, check.volume, 0);
        }
        let is_unsealed = store.replicas.get(&chunk).is_some_and(|replica| replica.unsealed.is_some());
        match verdict {
            Some(Err(error)) if is_unsealed && !check.is_ordered && !store.locks.is_locked(chunk) => {
                let is_new = self.scrubbers[usize::from(check.volume)].suspects.insert(chunk);
                if is_new {
                    let volume = check.volume;
                    let text = format!("{chunk} on volume {volume} is open and failed its scrub: {error}");
                    cx.out.note(Level::Warn, format!("{text}; it is checked again after its seal"));
                }
            }
            Some(Err(error)) if !store.locks.is_locked(chunk) => {
                store.mark_damaged(cx, chunk, &error.to_string())
            }
            Some(Ok(())) if reinstate_if_damaged(cx, store, chunk) && !check.is_ordered => {
                store.report_replica_state(cx, chunk)
            }
            _ => {}
        }
        if check.is_ordered {
            store.report_replica_state(cx, chunk);
        }
    }
}

/// Omits the byte counter, which does not affect behavior.
impl Hash for Scrubs {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.scrubbers, &self.checks).hash(state);
    }
}

/// Returns the pause after a read of `bytes`, or `None` if scrubbing is disabled.
fn read_pause(cx: &Context, bytes: u64) -> Option<Span> {
    let cost = bytes.max(MIN_READ_COST).saturating_mul(1_000_000_000);
    cost.checked_div(cx.setup.config.scrub_bytes_per_second).map(Span)
}

/// Returns whether a replica has bytes that a check could confirm or refute now.
fn can_scrub(store: &Store, chunk: ChunkId) -> bool {
    store.replicas.get(&chunk).is_some_and(|replica| match replica.state() {
        // The file of an empty replica may not exist yet.
        ReplicaState::Open => replica.length > 0,
        ReplicaState::Fenced => replica.length > 0 && !store.locks.is_locked(chunk),
        // Damaged sealed replicas are scrubbed too: the error may have been transient, and this may be the
        // last replica.
        _ => replica.unsealed.is_none() && !store.locks.is_locked(chunk),
    })
}

/// Fills in a replica's version, length and checksum from a sidecar that was unreadable at startup.
fn adopt_readable_sidecar(cx: &Context, store: &mut Store, chunk: ChunkId, result: &DiskResult) {
    let Ok(DiskOk::Data(payload)) = result else { return };
    let Ok(sidecar) = Sidecar::decode(&payload.bytes) else { return };
    let Some(replica) = store.replicas.get_mut(&chunk).filter(|r| r.is_unknown()) else { return };
    if sidecar.sealed.chunk == chunk && sidecar.cluster == cx.cluster {
        reached!("scrub.sidecar_readable_again");
        replica.adopt_sidecar(&sidecar, cx.setup.boot);
        store.changes.touch(chunk);
    }
}

/// Handles a replica that verified in full. Returns true if it was marked as damaged by a transient error and
/// is now reinstated.
fn reinstate_if_damaged(cx: &mut Context, store: &mut Store, chunk: ChunkId) -> bool {
    let Some(replica) = store.replicas.require_mut(cx, chunk) else { return false };
    if store.locks.is_locked(chunk) {
        return false;
    }
    if replica.state() != ReplicaState::Damaged || replica.unsealed.is_some() {
        return false;
    }
    if !store.volumes[replica.volume].is_ready() {
        // The volume failed during the check.
        return false;
    }
    if replica.stored() == Stored::Logged {
        // Reinstating makes the journal forget the replica, so its files must be durable first.
        replica.mark_cached();
    }
    if replica.stored().is_at_risk() {
        // A sync may have failed, so reading the page cache proves nothing about the disk. Rewrite the data
        // first.
        reached!("scrub.only_cached");
        store.flush_later(cx, chunk);
        return false;
    }
    reached!("scrub.found_sound");
    store.reinstate(cx, chunk);
    true
}
