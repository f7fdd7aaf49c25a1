//! Block reports: the server scans its directories for missing files, and then reports all its replicas to
//! the master.
//!
//! A directory is not listed again if it is unchanged since a scan found all its replicas complete. With a
//! million chunks, listing everything would take half a core. A truncation does not change the directory, so
//! it is found by a read or a scrub instead.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::chunkserver::Chunkserver;
use crate::chunkserver::out::Then;
use crate::chunkserver::replica::Replica;
use crate::chunkserver::volume::names;
use crate::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult};
use crate::id::{ChunkId, VolumeId};
use crate::limits::REPORT_PART;
use crate::message::{FromServer, ReplicaReport, ReplicaState};
use crate::reached;

/// A running scan of all volumes.
#[derive(Clone, Debug, Default, Hash)]
struct Scan {
    id: u64,
    /// The change counter when the scan started. Replicas that changed later are not checked.
    started: u64,
    under_way: u32,
    /// Volumes that could not be listed. Their replicas are reported unchecked.
    blind: BTreeSet<u16>,
    /// Length of the data file, and whether there is a sidecar.
    found: BTreeMap<(u16, ChunkId), (Option<u64>, bool)>,
    /// Directories that are unchanged since a scan found them complete.
    unchanged: BTreeSet<(u16, u8)>,
    /// The change stamps of the directories that this scan lists.
    stamps: BTreeMap<(u16, u8), u64>,
}

impl Scan {
    /// Returns whether a change was made before the scan started.
    fn is_before(&self, change: u64) -> bool {
        change <= self.started
    }
}

/// The state of block reporting.
#[derive(Clone, Debug, Default)]
pub(in crate::chunkserver) struct Reports {
    scan: Option<Scan>,
    /// The number of the last report in this session.
    number: u64,
    /// Counts changes of replicas. `changed_at` has the last change of each chunk since the last report.
    changes: u64,
    changed_at: BTreeMap<ChunkId, u64>,
    /// The change stamp of each directory that a scan found complete.
    whole: BTreeMap<(u16, u8), u64>,
}

impl Reports {
    /// Restarts the numbering of reports for a new session.
    pub(in crate::chunkserver) fn start_anew(&mut self) {
        self.number = 0;
    }

    /// Returns whether exactly one report has been sent in this session.
    pub(in crate::chunkserver) fn has_first(&self) -> bool {
        self.number == 1
    }

    /// Returns the number of chunks that changed since the last report.
    pub(in crate::chunkserver) fn changed(&self) -> usize {
        self.changed_at.len()
    }
}

/// Hashes only whether each change precedes the running scan, because the counter values do not affect
/// behavior.
impl Hash for Reports {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.number, &self.scan, &self.whole).hash(state);
        if let Some(scan) = &self.scan {
            self.changed_at.iter().for_each(|(chunk, at)| (chunk, scan.is_before(*at)).hash(state));
        }
    }
}

impl Chunkserver {
    /// Starts a scan, unless one is running.
    pub(in crate::chunkserver) fn start_report(&mut self) {
        if self.upkeep.reports.scan.is_some() {
            return;
        }
        self.next_key += 1;
        let id = self.next_key;
        let mut scan = Scan { id, started: self.upkeep.reports.changes, ..Scan::default() };
        for volume in 0..self.setup.volumes {
            if self.volume(volume).is_ready() {
                scan.under_way += 1;
                let then = Then::Report { scan: id, volume, dir: None };
                self.out.disk(DiskRequest::List(DiskPath::new(volume, "chunks")), then);
            } else {
                scan.blind.insert(volume);
            }
        }
        let empty = scan.under_way == 0;
        self.upkeep.reports.scan = Some(scan);
        if empty {
            self.finish_report();
        }
    }

    pub(in crate::chunkserver) fn on_report_list(
        &mut self,
        id: u64,
        volume: u16,
        dir: Option<u8>,
        result: DiskResult,
    ) {
        let Some(scan) = self.upkeep.reports.scan.as_mut().filter(|s| s.id == id) else { return };
        scan.under_way -= 1;
        match (result, dir) {
            (Ok(DiskOk::Entries(entries)), None) => {
                for entry in entries {
                    let Some(dir) = u8::from_str_radix(&entry.name, 16).ok().filter(|_| entry.directory)
                    else {
                        continue;
                    };
                    scan.under_way += 1;
                    let then = Then::ReportStamp { scan: id, volume, dir };
                    self.out.disk(DiskRequest::Stamp(directory(volume, dir)), then);
                }
            }
            (Ok(DiskOk::Entries(entries)), Some(_)) => {
                for entry in entries {
                    let Some((cluster, chunk, meta)) = names::parse(&entry.name) else { continue };
                    if cluster == self.cluster {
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
                scan.blind.insert(volume);
            }
        }
        if scan.under_way == 0 {
            self.finish_report();
        }
    }

    pub(in crate::chunkserver) fn on_report_stamp(
        &mut self,
        id: u64,
        volume: u16,
        dir: u8,
        result: DiskResult,
    ) {
        let reports = &mut self.upkeep.reports;
        let Some(scan) = reports.scan.as_mut().filter(|s| s.id == id) else { return };
        let place = (volume, dir);
        if let Ok(DiskOk::Stamp(Some(stamp))) = result {
            if reports.whole.get(&place) == Some(&stamp) {
                scan.unchanged.insert(place);
                scan.under_way -= 1;
                if scan.under_way == 0 {
                    self.finish_report();
                }
                return;
            }
            scan.stamps.insert(place, stamp);
        }
        let then = Then::Report { scan: id, volume, dir: Some(dir) };
        self.out.disk(DiskRequest::List(directory(volume, dir)), then);
    }

    fn finish_report(&mut self) {
        let Some(scan) = self.upkeep.reports.scan.take() else { return };
        let started = scan.started;
        self.judge(scan);
        self.upkeep.reports.changed_at.retain(|_, at| *at > started);
        if self.master.session.id().is_none() {
            return;
        }
        self.upkeep.reports.number += 1;
        let report = self.upkeep.reports.number;
        let all: Vec<ReplicaReport> = self
            .replicas
            .iter()
            .filter(|(chunk, _)| !self.orders.jobs.is_leaving(**chunk))
            .map(|(chunk, r)| describe(*chunk, r, self.volume(r.volume).identity.volume))
            .collect();
        let mut parts: Vec<Vec<ReplicaReport>> = all.chunks(REPORT_PART).map(<[_]>::to_vec).collect();
        if parts.is_empty() {
            parts.push(Vec::new());
        }
        let count = parts.len();
        for (i, replicas) in parts.into_iter().enumerate() {
            self.tell_master(FromServer::BlockReport { report, replicas, last: i + 1 == count });
        }
        self.on_reported();
    }

    /// Records that a replica changed, so that a running scan does not check it.
    pub(in crate::chunkserver) fn touch(&mut self, chunk: ChunkId) {
        self.upkeep.reports.changes += 1;
        self.upkeep.reports.changed_at.insert(chunk, self.upkeep.reports.changes);
    }

    /// Marks the replicas whose files are missing or have the wrong length as damaged.
    fn judge(&mut self, mut scan: Scan) {
        let mut bad = Vec::new();
        for (chunk, r) in self.replicas.iter() {
            let place = (r.volume, chunk.0 as u8);
            let changed = self.upkeep.reports.changed_at.get(chunk).is_some_and(|at| !scan.is_before(*at));
            if scan.unchanged.contains(&place) || scan.blind.contains(&r.volume) {
                continue;
            }
            // A file that is still being written changes without changing its directory, and nothing else
            // checks it, so list the directory again next time.
            if changed || self.orders.jobs.is_running(*chunk) || r.unsealed.is_some() {
                scan.stamps.remove(&place);
            }
            // The next report checks this replica.
            if changed || self.orders.jobs.is_running(*chunk) {
                continue;
            }
            let found = scan.found.get(&(r.volume, *chunk)).copied().unwrap_or_default();
            let why = match (r.state, found) {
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
            bad.extend(why.map(|why| (*chunk, why)));
        }
        for (chunk, why) in bad {
            reached!("report.found_missing");
            self.mark_damaged(chunk, why);
        }
        let whole = &mut self.upkeep.reports.whole;
        whole.retain(|place, _| scan.unchanged.contains(place));
        whole.extend(scan.stamps.into_iter().filter(|((volume, _), _)| !scan.blind.contains(volume)));
    }

    /// Reports a replica's current state to the master.
    pub(in crate::chunkserver) fn tell_changed(&mut self, chunk: ChunkId) {
        let leaving = self.orders.jobs.is_leaving(chunk);
        self.touch(chunk);
        if let Some(replica) = self.replicas.get_mut(&chunk) {
            if leaving && replica.state == ReplicaState::Sealed {
                reached!("chunkserver.sealed_while_leaving");
                return;
            }
            let volume = self.volumes[usize::from(replica.volume)].identity.volume;
            let report = describe(chunk, replica, volume);
            self.tell_master(FromServer::ReplicaChanged(report));
        }
    }
}

/// Returns the directory of the chunks whose ids have `dir` as their lowest byte.
fn directory(volume: u16, dir: u8) -> DiskPath {
    DiskPath::new(volume, &alloc::format!("chunks/{dir:02x}"))
}

/// Builds the report entry for a replica.
fn describe(chunk: ChunkId, replica: &Replica, volume: VolumeId) -> ReplicaReport {
    let sealed = replica.unsealed.is_none();
    ReplicaReport {
        chunk,
        volume,
        version: replica.version,
        length: if sealed { replica.length } else { replica.staged() },
        crc: if sealed { replica.crc } else { 0 },
        state: replica.state,
    }
}
