//! Block reports: the server scans its directories for missing files, and then reports all its replicas to
//! the master.
//!
//! A directory is not listed again if it is unchanged since a scan found all its replicas complete. With a
//! million chunks, listing everything would take half a core. A truncation does not change the directory, so
//! it is found by a read or a scrub instead.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::context::Context;
use crate::event::Event;
use crate::out::{Continuation, ScanTarget};
use crate::replica::changes::Changes;
use crate::store::Store;
use crate::store::status::replica_report;
use crate::volume::names;
use cairn_core_types::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::id::ChunkId;
use cairn_core_types::invariant_violated;
use cairn_core_types::limits::REPLICAS_PER_REPORT_PAGE;
use cairn_core_types::message::{FromServer, ReplicaReport, ReplicaState};
use cairn_core_types::reached;

/// A running scan of all volumes.
#[derive(Clone, Debug, Default, Hash)]
struct Scan {
    id: u64,
    /// The change counter when the scan started. Replicas that changed later are not checked.
    changes_at_start: u64,
    in_flight: u32,
    /// Volumes that could not be listed. Their replicas are reported unchecked.
    unlisted: BTreeSet<u16>,
    /// Length of the data file, and whether there is a sidecar.
    found: BTreeMap<(u16, ChunkId), (Option<u64>, bool)>,
    /// Directories that are unchanged since a scan found them complete.
    unchanged: BTreeSet<(u16, u8)>,
    /// The change stamps of the directories that this scan lists.
    stamps: BTreeMap<(u16, u8), u64>,
}

impl Scan {
    /// Returns whether a change was made before the scan started.
    fn includes_change(&self, change: u64) -> bool {
        change <= self.changes_at_start
    }
}

/// The state of block reporting.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reports {
    scan: Option<Scan>,
    /// The number of the last report in this session.
    number: u64,

    /// The change stamp of each directory that a scan found complete.
    complete_dirs: BTreeMap<(u16, u8), u64>,
}

impl Reports {
    /// Restarts the numbering of reports for a new session.
    pub(crate) fn reset_numbering(&mut self) {
        self.number = 0;
    }

    /// Returns whether exactly one report has been sent in this session.
    fn is_first_report(&self) -> bool {
        self.number == 1
    }

    /// Hashes only whether each change precedes the running scan, because the counter values do not affect
    /// behavior.
    pub(crate) fn fingerprint<H: Hasher>(&self, changes: &Changes, state: &mut H) {
        (self.number, &self.scan, &self.complete_dirs).hash(state);
        if let Some(scan) = &self.scan {
            changes.iter().for_each(|(chunk, at)| (chunk, scan.includes_change(at)).hash(state));
        }
    }

    /// Starts a scan, unless one is running.
    pub(crate) fn start_report(&mut self, cx: &mut Context, store: &mut Store) {
        if self.scan.is_some() {
            return;
        }
        let id = cx.next_key();
        let mut scan = Scan { id, changes_at_start: store.changes.count(), ..Scan::default() };
        for volume in 0..cx.setup.volumes {
            if store.volumes[volume].is_ready() {
                scan.in_flight += 1;
                let continuation = Continuation::Report(ScanTarget { scan: id, volume, dir: None });
                cx.out.disk(DiskRequest::List(DiskPath::new(volume, "chunks")), continuation);
            } else {
                scan.unlisted.insert(volume);
            }
        }
        let has_nothing_to_list = scan.in_flight == 0;
        self.scan = Some(scan);
        if has_nothing_to_list {
            self.finish_report(cx, store);
        }
    }

    pub(crate) fn on_report_list(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        target: ScanTarget<Option<u8>>,
        result: DiskResult,
    ) {
        let ScanTarget { scan: id, volume, dir } = target;
        let Some(scan) = self.scan.as_mut().filter(|scan| scan.id == id) else {
            return invariant_violated!(cx.out, "scan {id} ended before its disk operations");
        };
        scan.in_flight -= 1;
        match (result, dir) {
            (Ok(DiskOk::Entries(entries)), None) => {
                for entry in entries.iter().filter(|entry| entry.directory) {
                    let Ok(dir) = u8::from_str_radix(&entry.name, 16) else { continue };
                    scan.in_flight += 1;
                    let continuation = Continuation::ReportStamp(ScanTarget { scan: id, volume, dir });
                    cx.out.disk(DiskRequest::DirectoryStamp(directory(volume, dir)), continuation);
                }
            }
            (Ok(DiskOk::Entries(entries)), Some(_)) => {
                for entry in entries {
                    let Some((cluster, chunk, meta)) = names::parse(&entry.name) else { continue };
                    if cluster == cx.cluster {
                        let found = scan.found.entry((volume, chunk)).or_default();
                        if meta {
                            found.1 = true;
                        } else {
                            found.0 = Some(entry.length);
                        }
                    }
                }
            }
            // A missing directory counts as empty.
            (Err(DiskError::NotFound), _) => {}
            _ => {
                scan.unlisted.insert(volume);
            }
        }
        if scan.in_flight == 0 {
            self.finish_report(cx, store);
        }
    }

    pub(crate) fn on_report_stamp(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        target: ScanTarget<u8>,
        result: DiskResult,
    ) {
        let ScanTarget { scan: id, volume, dir } = target;
        let Some(scan) = self.scan.as_mut().filter(|scan| scan.id == id) else {
            return invariant_violated!(cx.out, "scan {id} ended before its disk operations");
        };
        let dir_key = (volume, dir);
        if let Ok(DiskOk::DirectoryStamp(Some(stamp))) = result {
            if self.complete_dirs.get(&dir_key) == Some(&stamp) {
                scan.unchanged.insert(dir_key);
                scan.in_flight -= 1;
                if scan.in_flight == 0 {
                    self.finish_report(cx, store);
                }
                return;
            }
            scan.stamps.insert(dir_key, stamp);
        }
        let continuation = Continuation::Report(ScanTarget { scan: id, volume, dir: Some(dir) });
        cx.out.disk(DiskRequest::List(directory(volume, dir)), continuation);
    }

    fn finish_report(&mut self, cx: &mut Context, store: &mut Store) {
        let Some(scan) = self.scan.take() else { return };
        let changes_at_start = scan.changes_at_start;
        self.check_scanned_files(cx, store, scan);
        store.changes.forget_until(changes_at_start);
        if cx.session_id().is_none() {
            return;
        }
        self.number += 1;
        let report = self.number;
        let all: Vec<ReplicaReport> = store
            .replicas
            .iter()
            .filter(|(chunk, _)| !store.locks.is_leaving(**chunk))
            .map(|(chunk, r)| replica_report(*chunk, r, store.volumes[r.volume].identity().volume))
            .collect();
        let mut pages: Vec<Vec<ReplicaReport>> =
            all.chunks(REPLICAS_PER_REPORT_PAGE).map(<[_]>::to_vec).collect();
        if pages.is_empty() {
            pages.push(Vec::new());
        }
        let count = pages.len();
        for (i, replicas) in pages.into_iter().enumerate() {
            cx.send_to_master(FromServer::BlockReport { report, replicas, last: i + 1 == count });
        }
        self.on_reported(cx);
    }

    /// Marks the replicas whose files are missing or have the wrong length as damaged.
    fn check_scanned_files(&mut self, cx: &mut Context, store: &mut Store, mut scan: Scan) {
        let mut damaged = Vec::new();
        for (chunk, r) in store.replicas.iter() {
            let dir_key = (r.volume, chunk.0 as u8);
            let changed = store.changes.last_of(*chunk).is_some_and(|at| !scan.includes_change(at));
            if scan.unchanged.contains(&dir_key) || scan.unlisted.contains(&r.volume) {
                continue;
            }
            // A file that is still being written changes without changing its directory, and nothing else
            // checks it, so list the directory again next time.
            if changed || store.locks.is_locked(*chunk) || r.unsealed.is_some() {
                scan.stamps.remove(&dir_key);
            }
            // The next report checks this replica.
            if changed || store.locks.is_locked(*chunk) {
                continue;
            }
            let found = scan.found.get(&(r.volume, *chunk)).copied().unwrap_or_default();
            let reason = match (r.state(), found) {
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
            damaged.extend(reason.map(|reason| (*chunk, reason)));
        }
        for (chunk, reason) in damaged {
            reached!("report.found_missing");
            store.mark_damaged(cx, chunk, reason);
        }
        let complete_dirs = &mut self.complete_dirs;
        complete_dirs.retain(|dir_key, _| scan.unchanged.contains(dir_key));
        complete_dirs
            .extend(scan.stamps.into_iter().filter(|((volume, _), _)| !scan.unlisted.contains(volume)));
    }

    /// Sends a heartbeat after the first block report of a session. The master's response names the run to
    /// persist.
    fn on_reported(&mut self, cx: &mut Context) {
        if self.is_first_report() {
            cx.emit(Event::HeartbeatDue);
        }
    }
}

/// Returns the directory of the chunks whose ids have `dir` as their lowest byte.
fn directory(volume: u16, dir: u8) -> DiskPath {
    DiskPath::new(volume, &alloc::format!("chunks/{dir:02x}"))
}
