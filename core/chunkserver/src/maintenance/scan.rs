//! The scan that precedes each block report: it finds replicas whose files are missing or have the wrong
//! length.
//!
//! A directory is not listed again if it is unchanged since a scan found all its replicas complete. With a
//! million chunks, listing everything would take half a core. A truncation does not change the directory, so
//! it is found by a read or a scrub instead. Each listing is checked and discarded when it arrives.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::context::Context;
use crate::out::{Continuation, ScanTarget};
use crate::replica::changes::Changes;
use crate::store::Store;
use crate::volume::names;
use crate::volume::names::ChunkFile;
use cairn_core_types::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult, Entry};
use cairn_core_types::id::ChunkId;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::ReplicaState;
use cairn_core_types::{invariant_violated, reached};

/// The maximum number of directories of one volume that are examined at once, which leaves its disk to
/// clients.
pub(crate) const MAX_DIRS_IN_FLIGHT: Limit<usize> = Limit::new("scan.directories_in_flight", 8, 1);

/// A volume's index, and the lowest byte of the chunk ids in one of its directories.
type DirKey = (u16, u8);

#[derive(Clone, Debug, Default, Hash)]
struct VolumeScan {
    /// The directories that are still to be examined, last first.
    waiting: Vec<u8>,
    in_flight: usize,
}

/// A running scan of all volumes.
#[derive(Clone, Debug, Default, Hash)]
struct Scan {
    id: u64,
    /// The change counter when the scan started. Replicas that changed later are not checked.
    changes_at_start: u64,
    /// The volumes that are not finished.
    volumes: BTreeMap<u16, VolumeScan>,
    /// The change stamps of the directories that are being listed.
    stamps: BTreeMap<DirKey, u64>,
}

impl Scan {
    /// Returns whether a change was made before the scan started.
    fn includes_change(&self, change: u64) -> bool {
        change <= self.changes_at_start
    }

    /// Marks the replicas of a directory whose files are missing or have the wrong length as damaged. Returns
    /// whether the result stays valid for as long as the directory does not change.
    fn check_dir(&self, cx: &mut Context, store: &mut Store, dir_key: DirKey, entries: &[Entry]) -> bool {
        // The length of each data file, and whether there is a sidecar.
        let mut files: BTreeMap<ChunkId, (Option<u64>, bool)> = BTreeMap::new();
        for entry in entries {
            match names::parse(&entry.name).filter(|file| file.cluster == cx.cluster) {
                Some(ChunkFile { chunk, is_sidecar: true, .. }) => files.entry(chunk).or_default().1 = true,
                Some(ChunkFile { chunk, is_sidecar: false, .. }) => {
                    files.entry(chunk).or_default().0 = Some(entry.length)
                }
                None => {}
            }
        }
        let mut is_complete = true;
        let mut damaged = Vec::new();
        for (chunk, r) in store.replicas.in_directory(dir_key.0, dir_key.1) {
            let changed = store.changes.last_of(chunk).is_some_and(|at| !self.includes_change(at));
            // A file that is still being written changes without changing its directory, and nothing else
            // checks it, so list the directory again next time.
            if changed || store.locks.is_locked(chunk) || r.unsealed.is_some() {
                is_complete = false;
            }
            // The next scan checks this replica.
            if changed || store.locks.is_locked(chunk) {
                continue;
            }
            let reason = match (r.state(), files.get(&chunk).copied().unwrap_or_default()) {
                (ReplicaState::Sealed, (None, _)) => Some("its file is gone"),
                (ReplicaState::Sealed, (Some(length), _)) if length != r.length => {
                    Some("its file has the wrong length")
                }
                (ReplicaState::Sealed, (_, false)) => Some("its sidecar is gone"),
                (ReplicaState::Open | ReplicaState::Fenced, (found, _)) if r.length > found.unwrap_or(0) => {
                    Some("its file is gone or shorter than the acknowledged length")
                }
                _ => None,
            };
            damaged.extend(reason.map(|reason| (chunk, reason)));
        }
        for (chunk, reason) in damaged {
            reached!("report.found_missing");
            store.mark_damaged(cx, chunk, reason);
        }
        is_complete
    }
}

/// Runs one scan at a time. Each method returns whether the scan has just ended.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scanner {
    scan: Option<Scan>,
    /// The change stamp of each directory that a scan found complete.
    complete_dirs: BTreeMap<DirKey, u64>,
}

impl Scanner {
    /// Hashes only whether each change precedes the running scan, because the counter values do not affect
    /// behavior.
    pub(super) fn fingerprint<H: Hasher>(&self, changes: &Changes, state: &mut H) {
        (&self.scan, &self.complete_dirs).hash(state);
        if let Some(scan) = &self.scan {
            changes.iter().for_each(|(chunk, at)| (chunk, scan.includes_change(at)).hash(state));
        }
    }

    /// Starts a scan, unless one is running.
    pub(super) fn start(&mut self, cx: &mut Context, store: &mut Store) -> bool {
        if self.scan.is_some() {
            return false;
        }
        let id = cx.next_key();
        let mut scan = Scan { id, changes_at_start: store.changes.count(), ..Scan::default() };
        for volume in (0..cx.setup.volumes).filter(|volume| store.volumes[*volume].is_in_service()) {
            scan.volumes.insert(volume, VolumeScan { waiting: Vec::new(), in_flight: 1 });
            let continuation = Continuation::Report(ScanTarget { scan: id, volume, dir: None });
            cx.out.disk(DiskRequest::List(DiskPath::new(volume, "chunks")), continuation);
        }
        self.scan = Some(scan);
        self.end_if_done(store)
    }

    /// Stops examining a volume.
    pub(super) fn skip_volume(&mut self, cx: &mut Context, store: &mut Store, volume: u16) -> bool {
        let Some(scan) = &mut self.scan else { return false };
        scan.volumes.remove(&volume);
        cx.out.ignore(|continuation| match continuation {
            Continuation::Report(target) => target.volume == volume,
            Continuation::ReportStamp(target) => target.volume == volume,
            _ => false,
        });
        self.end_if_done(store)
    }

    pub(super) fn on_list(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        target: ScanTarget<Option<u8>>,
        result: DiskResult,
    ) -> bool {
        let ScanTarget { scan: id, volume, dir } = target;
        let Some(scan) = running(&mut self.scan, cx, id) else { return false };
        let entries = match result {
            Ok(DiskOk::Entries(entries)) => Some(entries),
            // A missing directory counts as empty.
            Err(DiskError::NotFound) => Some(Vec::new()),
            // The replicas are reported unchecked.
            _ => None,
        };
        if let Some(dir) = dir {
            let stamp = scan.stamps.remove(&(volume, dir));
            if entries.is_some_and(|entries| scan.check_dir(cx, store, (volume, dir), &entries)) {
                self.complete_dirs.extend(stamp.map(|stamp| ((volume, dir), stamp)));
            }
        } else if let Some(entries) = entries {
            let dirs = entries.iter().filter(|entry| entry.directory).rev();
            let waiting: Vec<u8> =
                dirs.filter_map(|entry| u8::from_str_radix(&entry.name, 16).ok()).collect();
            let absent = store.replicas.directories(volume).filter(|dir| !waiting.contains(dir));
            for dir in absent.collect::<Vec<u8>>() {
                self.complete_dirs.remove(&(volume, dir));
                scan.check_dir(cx, store, (volume, dir), &[]);
            }
            scan.volumes.entry(volume).or_default().waiting = waiting;
        }
        self.examine_next(cx, store, volume)
    }

    pub(super) fn on_stamp(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        target: ScanTarget<u8>,
        result: DiskResult,
    ) -> bool {
        let ScanTarget { scan: id, volume, dir } = target;
        let Some(scan) = running(&mut self.scan, cx, id) else { return false };
        if let Ok(DiskOk::DirectoryStamp(Some(stamp))) = result {
            if self.complete_dirs.get(&(volume, dir)) == Some(&stamp) {
                return self.examine_next(cx, store, volume);
            }
            scan.stamps.insert((volume, dir), stamp);
        }
        self.complete_dirs.remove(&(volume, dir));
        let continuation = Continuation::Report(ScanTarget { scan: id, volume, dir: Some(dir) });
        cx.out.disk(DiskRequest::List(directory(volume, dir)), continuation);
        false
    }

    /// Continues with a volume after one of its directories is done.
    fn examine_next(&mut self, cx: &mut Context, store: &mut Store, volume: u16) -> bool {
        if let Some(scan) = &mut self.scan
            && let Some(progress) = scan.volumes.get_mut(&volume)
        {
            progress.in_flight -= 1;
            while progress.in_flight < MAX_DIRS_IN_FLIGHT.get()
                && let Some(dir) = progress.waiting.pop()
            {
                progress.in_flight += 1;
                let continuation = Continuation::ReportStamp(ScanTarget { scan: scan.id, volume, dir });
                cx.out.disk(DiskRequest::DirectoryStamp(directory(volume, dir)), continuation);
            }
            if progress.in_flight == 0 {
                scan.volumes.remove(&volume);
            }
        }
        self.end_if_done(store)
    }

    fn end_if_done(&mut self, store: &mut Store) -> bool {
        let Some(Scan { changes_at_start, .. }) = self.scan.take_if(|scan| scan.volumes.is_empty()) else {
            return false;
        };
        store.changes.forget_until(changes_at_start);
        true
    }
}

/// Returns the scan that a disk operation belongs to.
fn running<'a>(scan: &'a mut Option<Scan>, cx: &mut Context, id: u64) -> Option<&'a mut Scan> {
    let scan = scan.as_mut().filter(|scan| scan.id == id);
    if scan.is_none() {
        invariant_violated!(cx.out, "scan {id} ended before its disk operations");
    }
    scan
}

/// Returns the directory of the chunks whose ids have `dir` as their lowest byte.
fn directory(volume: u16, dir: u8) -> DiskPath {
    DiskPath::new(volume, &alloc::format!("chunks/{dir:02x}"))
}
