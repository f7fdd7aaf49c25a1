//! Persists the log position of the last known leader. The chunkserver reports it at each registration, so
//! that a master started from an older copy of its directory detects this before it sends orders. Heartbeats
//! report which leader's run is durably recorded, because a new leader may have to wait until a majority of
//! chunkservers would contradict any other master.
//!
//! `master-position` on one of the volumes: `magic (8) | version (4) | run (8) | began (8) | index (8) |
//! crc32 (4)`, little-endian. It is replaced atomically (write, sync, rename, directory sync). Version 2 has
//! the lineage before the checksum: `accepted (8, 0 for never) | changed (8)`. If several volumes have the
//! file, the most recent run wins.

use alloc::vec::Vec;

use crate::context::Context;
use crate::event::Event;
use crate::out::Continuation;
use crate::volume::Volumes;
use crate::volume::script::Script;
use cairn_core_types::disk::DiskResult;
use cairn_core_types::message::{Lineage, LogPosition};
use cairn_core_types::time::{Span, Time, UnixMs};

pub(crate) const FILE: &str = "master-position";
const FILE_NEW: &str = "master-position.new";
const MAGIC: &[u8; 8] = b"CAIRNPOS";
/// Version and length in bytes of the file without a lineage, and with one.
const PLAIN: (u32, usize) = (1, 40);
const WITH_LINEAGE: (u32, usize) = (2, 56);
/// The minimum time between writes within one run of the master. Chunks stored in between are themselves
/// evidence that an older log is out of date.
const MIN_WRITE_INTERVAL: Span = Span::from_ms(3_000);

/// The last known leader's log position, and how much of that is durable.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct LastKnownLeader {
    position: Option<LogPosition>,
    /// The history that `position` belongs to. Masters of earlier releases do not report it.
    lineage: Option<Lineage>,
    /// The position that this process has made durable, and its volume. A file found at startup does not
    /// count: the process that wrote it may have died before its last sync.
    written: Option<Written>,
    next_write: Time,
    /// The remaining steps of the current write, and the value of `written` once it succeeds.
    writing: Option<(Script, Written)>,
    /// The number of failed writes. Each failure moves the next write to the next volume.
    failures: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Written {
    position: LogPosition,
    volume: u16,
}

/// What a chunkserver knows of the last leader, and how much of that it has confirmed as durable.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaderPromises {
    /// The position and lineage that it reports when it registers.
    pub position: Option<LogPosition>,
    pub lineage: Option<Lineage>,
    /// The position that it has made durable, and the volume that holds it.
    pub written: Option<(LogPosition, u16)>,
}

impl LastKnownLeader {
    pub(super) fn promises(&self) -> LeaderPromises {
        // The last three are volatile: they describe a write that is not confirmed yet.
        let LastKnownLeader { position, lineage, written, next_write: _, writing: _, failures: _ } = *self;
        LeaderPromises {
            position,
            lineage,
            written: written.map(|Written { position, volume }| (position, volume)),
        }
    }

    pub(crate) fn position(&self) -> Option<LogPosition> {
        self.position
    }

    pub(super) fn lineage(&self) -> Option<Lineage> {
        self.lineage
    }

    /// Loads the file found on a volume at startup, if it is the most recent so far.
    pub(crate) fn load(&mut self, bytes: &[u8]) {
        let Some((position, lineage)) = decode(bytes) else { return };
        // Only an accepted backup shortens a log. Otherwise the index orders runs, whatever the clocks did.
        // An empty lineage may stand for a master of an earlier release, so one of the two must have content.
        let is_same_log = lineage.zip(self.lineage).is_some_and(|(found, known)| {
            found.accepted == known.accepted && found.changed.max(known.changed) > UnixMs(0)
        });
        let recency = |position: LogPosition| {
            (if is_same_log { position.run } else { position.began.0 }, position.index)
        };
        if self.position.is_none_or(|known| recency(known) < recency(position)) {
            self.position = Some(position);
            self.lineage = lineage;
        }
    }

    /// Returns the durably recorded position, or `None` if its volume has failed.
    fn written_position(&self, volumes: &Volumes) -> Option<LogPosition> {
        let written = self.written.filter(|written| volumes[written.volume].serves_reads())?;
        Some(written.position)
    }

    /// Returns the run that is durably recorded as that of the last known leader.
    pub(super) fn written_run(&self, volumes: &Volumes) -> Option<u64> {
        self.written_position(volumes).map(|position| position.run)
    }

    /// Handles a log position that the leader reported.
    pub(super) fn on_position(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        position: LogPosition,
        lineage: Option<Lineage>,
    ) {
        self.position = Some(position);
        self.lineage = lineage;
        self.write_position(cx, volumes);
    }

    pub(super) fn write_position(&mut self, cx: &mut Context, volumes: &Volumes) {
        let written = self.written_position(volumes);
        let Some(position) = self.position.filter(|position| written != Some(*position)) else {
            return;
        };
        let is_new_run = written.is_none_or(|written| written.run != position.run);
        let is_due = is_new_run || cx.now >= self.next_write;
        if self.writing.is_some() || !is_due {
            return;
        }
        let ready = |index: &u16| volumes[*index].is_in_service();
        let mut volumes: Vec<u16> = (0..cx.setup.volumes).filter(ready).collect();
        if volumes.iter().any(|index| !cx.is_memory(*index)) {
            volumes.retain(|index| !cx.is_memory(*index));
        }
        let Some(&volume) = volumes.get(self.failures % volumes.len().max(1)) else { return };
        let mut script = Script::default();
        // Always version 2: a shorter file would not overwrite all of one that a crash left behind.
        let lineage = self.lineage.unwrap_or(Lineage { accepted: None, changed: UnixMs(0) });
        script.replace(volume, FILE_NEW, FILE, encode(position, Some(lineage)));
        if is_new_run {
            // Until the last step completes, the disk may hold either run.
            self.written = None;
        }
        self.next_write = cx.now + MIN_WRITE_INTERVAL;
        self.writing = Some((script, Written { position, volume }));
        self.position_step(cx, None);
    }

    /// Writes the position elsewhere if it is being written to `volume`. The late step leaves an older
    /// position at worst.
    pub(super) fn skip_hung_volume(&mut self, cx: &mut Context, volumes: &Volumes, volume: u16) {
        if self.writing.take_if(|(_, written)| written.volume == volume).is_some() {
            cx.out.ignore(|continuation| *continuation == Continuation::Position);
        }
        self.write_position(cx, volumes);
    }

    /// Runs the next step of writing the position. After a failure, the next reported position goes to the
    /// next volume.
    pub(super) fn position_step(&mut self, cx: &mut Context, result: Option<DiskResult>) {
        let Some((script, written)) = &mut self.writing else { return };
        let written = *written;
        if result.is_some_and(|result| script.check(&result).is_err()) {
            self.writing = None;
            self.failures += 1;
            return;
        }
        if let Some(request) = script.next() {
            return cx.out.disk(request, Continuation::Position);
        }
        self.writing = None;
        let is_new_run = self.written.replace(written).is_none();
        if is_new_run {
            confirm_run(cx);
        }
        // Another master may have become leader in the meantime.
        cx.emit(Event::PositionWritten);
    }
}

pub(crate) fn encode(position: LogPosition, lineage: Option<Lineage>) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    let (version, _) = if lineage.is_some() { WITH_LINEAGE } else { PLAIN };
    bytes.extend_from_slice(&version.to_le_bytes());
    let lineage = lineage.map(|lineage| [lineage.accepted.map_or(0, |at| at.0), lineage.changed.0]);
    for part in
        [position.run, position.began.0, position.index].into_iter().chain(lineage.into_iter().flatten())
    {
        bytes.extend_from_slice(&part.to_le_bytes());
    }
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns `None` for an invalid file. Such a file offers no protection, but must not prevent startup.
pub(crate) fn decode(bytes: &[u8]) -> Option<(LogPosition, Option<Lineage>)> {
    let (version, length) = [PLAIN, WITH_LINEAGE].into_iter().find(|(_, length)| *length == bytes.len())?;
    let (content, crc) = bytes.split_at(length - 4);
    let is_ours = content[..8] == *MAGIC && content[8..12] == version.to_le_bytes();
    if !is_ours || *crc != crc32fast::hash(content).to_le_bytes() {
        return None;
    }
    let number = |at: usize| content[at..at + 8].iter().rev().fold(0, |n, byte| n << 8 | u64::from(*byte));
    let lineage = (version == WITH_LINEAGE.0).then(|| Lineage {
        accepted: Some(UnixMs(number(36))).filter(|at| at.0 != 0),
        changed: UnixMs(number(44)),
    });
    Some((LogPosition { run: number(12), began: UnixMs(number(20)), index: number(28) }, lineage))
}

/// Reports at once that the leader's run is persisted, because the leader may be waiting for that.
fn confirm_run(cx: &mut Context) {
    if cx.session_id().is_some() {
        cx.emit(Event::HeartbeatDue);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_encodes_as_documented_and_any_bit_flip_is_detected() {
        let position = LogPosition { run: 0x0102, began: UnixMs(3), index: 4 };
        let bytes = encode(position, None);
        let hex: alloc::string::String = bytes.iter().map(|b| alloc::format!("{b:02x}")).collect();
        assert!(hex.starts_with("434149524e504f5301000000020100000000000003000000000000000400000000000000"));
        assert_eq!(decode(&bytes), Some((position, None)));
        assert_eq!(decode(&bytes[..bytes.len() - 1]), None);
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&damaged), None, "bit {bit}");
        }
    }

    #[test]
    fn a_lineage_is_stored_as_version_2_and_read_after_a_restart() {
        let position = LogPosition { run: 1, began: UnixMs(2), index: 3 };
        for accepted in [None, Some(UnixMs(4))] {
            let lineage = Some(Lineage { accepted, changed: UnixMs(5) });
            let bytes = encode(position, lineage);
            assert_eq!((bytes.len(), bytes[8], bytes[44]), (56, 2, 5));
            let mut last_leader = LastKnownLeader::default();
            last_leader.load(&bytes);
            assert_eq!((last_leader.position(), last_leader.lineage()), (Some(position), lineage));
            assert_eq!(decode(&bytes[..40]), None);
        }
    }

    #[test]
    fn later_run_of_one_log_wins_although_its_clock_was_behind() {
        let file =
            |position, changed| encode(position, Some(Lineage { accepted: None, changed: UnixMs(changed) }));
        let later = LogPosition { run: 78, began: UnixMs(1_000), index: 83 };
        let files = [file(LogPosition { run: 6, began: UnixMs(2_000), index: 17 }, 0), file(later, 1_500)];
        for order in [[0, 1], [1, 0]] {
            let mut last_leader = LastKnownLeader::default();
            order.into_iter().for_each(|index| last_leader.load(&files[index]));
            assert_eq!(last_leader.position(), Some(later));
        }
    }

    #[test]
    fn most_recent_run_wins_among_several_files() {
        let at = |run, began, index| LogPosition { run, began: UnixMs(began), index };
        let old = at(90, 1_000, 95);
        let young = at(50, 2_000, 60);
        for order in [[old, young], [young, old]] {
            let mut last_leader = LastKnownLeader::default();
            order.into_iter().for_each(|position| last_leader.load(&encode(position, None)));
            last_leader.load(b"something else");
            assert_eq!(
                last_leader.position(),
                Some(young),
                "the most recent run wins, although a restored log may be shorter"
            );
        }
    }
}
