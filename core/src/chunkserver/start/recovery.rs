//! Drives the recovery of each volume: it reads the identity, the directories, the sidecars and the journal,
//! and then verifies the data of unsealed replicas.
//!
//! Recovery relies only on durable state. A dead process may have left the journal and directories in the
//! page cache, so they are made durable before the volume is used. A replica that was open comes back fenced
//! (chunk protocol, rule 4), with exactly the acknowledged length in the journal, and any bytes beyond that
//! are truncated. Missing or corrupt bytes below that length make the replica damaged, never shorter (rule
//! 6). A replica that was sealed in the page cache of an earlier boot is accepted only if every byte
//! verifies.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::redo::Redo;
use crate::chunkserver::Chunkserver;
use crate::chunkserver::journal::{self, Replay};
use crate::chunkserver::master::{known, obeyed};
use crate::chunkserver::orders::quarantine::Purge;
use crate::chunkserver::out::Then;
use crate::chunkserver::replica::sidecar::Sidecar;
use crate::chunkserver::volume::identity::Identity;
use crate::chunkserver::volume::script::Script;
use crate::chunkserver::volume::{Volume, VolumeState, data_of, names};
use crate::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult, Entry};
use crate::id::{ChunkId, ServerId, VolumeId};
use crate::log::{HEADER_BYTES, Scan};
use crate::machine::Level;
use crate::payload::MAX_PAYLOAD;
use crate::reached;

/// The maximum number of directory listings or sidecar reads in flight.
const WIDTH: usize = 16;

/// The phase of a volume's recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::chunkserver) enum Phase {
    #[default]
    Identity,
    /// The identity file is missing: checking that the volume has no chunks.
    BlankCheck,
    /// Waiting for the other volumes' identities.
    Waiting,
    Formatting,
    Root,
    /// Reading the stored master addresses and log position.
    Memories,
    Staging,
    Quarantine,
    Chunks,
    Dirs,
    /// Restoring replicas that were quarantined permanently.
    Returning,
    Sidecars,
    Journal,
    /// Writing journaled data back to the chunk files.
    Redoing,
    Tails,
    /// Installing the new journal.
    Installing,
    /// Rewriting the old journal in place, because there was no space for a new one.
    Rewriting,
    Repairs,
    Space,
}

/// The files found for one chunk.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct Found {
    /// Length of the data file.
    pub(in crate::chunkserver) data: Option<u64>,
    pub(in crate::chunkserver) meta: bool,
    pub(in crate::chunkserver) sidecar: Option<Sidecar>,
    /// Reading the sidecar failed with an error that may be transient.
    pub(in crate::chunkserver) unreadable: bool,
}

/// A file in the quarantine that is never purged.
#[derive(Clone, Debug, Hash)]
pub(in crate::chunkserver) struct SetAside {
    pub(in crate::chunkserver) chunk: ChunkId,
    pub(in crate::chunkserver) meta: bool,
    pub(in crate::chunkserver) length: u64,
    pub(in crate::chunkserver) name: String,
}

/// One volume's recovery.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct Recovery {
    pub(in crate::chunkserver) phase: Phase,
    identity: Option<Identity>,
    pub(in crate::chunkserver) script: Script,
    under_way: u32,
    queue: Vec<u64>,
    pub(in crate::chunkserver) files: BTreeMap<ChunkId, Found>,
    pub(in crate::chunkserver) dirs: BTreeSet<u8>,
    /// The highest journal number found. `stale_journals` has the others.
    pub(in crate::chunkserver) journal: Option<u64>,
    pub(in crate::chunkserver) stale_journals: Vec<u64>,
    /// The files with master addresses or the log position that are still to be read.
    memories: Vec<&'static str>,
    pub(in crate::chunkserver) scan: Option<Scan>,
    pub(in crate::chunkserver) journal_at: u64,
    /// The number and end of the journal that was read, if it is intact.
    pub(in crate::chunkserver) sound: Option<(u64, journal::End)>,
    /// The append position of the journal after recovery.
    pub(in crate::chunkserver) journal_end: Option<journal::End>,
    pub(in crate::chunkserver) replay: Replay,
    pub(in crate::chunkserver) redo: Redo,
    /// Permanently quarantined files.
    pub(in crate::chunkserver) set_aside: Vec<SetAside>,
    /// Chunks that have a sidecar in the quarantine, because a sealed replica was dropped recently.
    pub(in crate::chunkserver) dropped: BTreeSet<ChunkId>,
    /// Chunks with obsolete journal records, which are forgotten once the volume is in service.
    pub(in crate::chunkserver) forgotten: Vec<ChunkId>,
    /// The journal was damaged, so files that it does not mention may still hold acknowledged data.
    pub(in crate::chunkserver) distrusted: bool,
    pub(in crate::chunkserver) tail: Option<super::tail::Tail>,
    /// Replicas that were sealed only in the page cache of an earlier boot. Their data must be verified.
    pub(in crate::chunkserver) unverified: BTreeSet<ChunkId>,
    /// Replicas that do not hold their acknowledged data, each with the reason.
    pub(in crate::chunkserver) broken: BTreeMap<ChunkId, String>,
    /// Replicas that could not be checked or restored because of a disk error.
    pub(in crate::chunkserver) unread: BTreeSet<ChunkId>,
}

impl Recovery {
    /// Returns whether everything has been read, so that only writes remain.
    fn has_read_all(&self) -> bool {
        matches!(self.phase, Phase::Installing | Phase::Rewriting | Phase::Repairs)
    }

    /// Adds the steps that sync all chunk directories.
    pub(super) fn sync_dirs(&mut self, index: u16) {
        for dir in &self.dirs {
            self.script.step(DiskRequest::SyncDir(DiskPath::new(index, &format!("chunks/{dir:02x}"))));
        }
    }
}

impl Chunkserver {
    /// Starts recovery by reading the identity of every volume.
    pub(in crate::chunkserver) fn start_recovery(&mut self) {
        for volume in 0..self.setup.volumes {
            self.start.recoveries.insert(volume, Box::default());
            let path = DiskPath::new(volume, names::IDENTITY);
            self.recovery_disk(volume, 0, DiskRequest::Read { path, offset: 0, length: 4096 });
        }
    }

    pub(super) fn recovery_disk(&mut self, volume: u16, tag: u64, request: DiskRequest) {
        self.out.disk(request, Then::Recovery { volume, tag });
    }

    pub(in crate::chunkserver) fn on_recovery(&mut self, index: u16, tag: u64, result: DiskResult) {
        let Some(mut recovery) = self.start.recoveries.remove(&index) else { return };
        match self.recovery_step(index, &mut recovery, tag, result) {
            Ok(true) => self.finish_recovery(index, *recovery),
            Ok(false) => {
                self.start.recoveries.insert(index, recovery);
                self.pass_barrier();
            }
            Err(DiskError::ReadOnly(why)) if recovery.has_read_all() => {
                self.serve_sealed(index, *recovery, &why);
                self.check_recovered();
            }
            Err(error) => {
                reached!("recovery.failed");
                self.fail_volume(index, "it can't be recovered", &error);
                self.pass_barrier();
                self.check_recovered();
            }
        }
    }

    /// Handles one disk result. Returns true when the volume's recovery is complete.
    fn recovery_step(
        &mut self,
        index: u16,
        r: &mut Recovery,
        tag: u64,
        result: DiskResult,
    ) -> Result<bool, DiskError> {
        match r.phase {
            Phase::Identity => self.on_identity(index, r, result)?,
            Phase::BlankCheck => {
                if !entries_or_none(result)?.is_empty() {
                    reached!("recovery.identity_missing");
                    let text = format!(
                        "volume {index} has chunks but no {} file; restore it, or use an empty directory",
                        names::IDENTITY
                    );
                    self.out.halt(text, true);
                }
                r.phase = Phase::Waiting;
            }
            Phase::Waiting => {}
            Phase::Formatting | Phase::Returning | Phase::Installing | Phase::Repairs => {
                match r.script.check(&result) {
                    Err(DiskError::NoSpace) if r.may_keep_journal() => self.keep_journal(index, r),
                    checked => {
                        checked?;
                        self.recovery_script(index, r);
                    }
                }
            }
            Phase::Rewriting => self.rewrite_in_place(index, r, result)?,
            Phase::Root => {
                let entries = entries_or_none(result)?;
                let mut numbers: Vec<u64> =
                    entries.iter().filter_map(|e| names::parse_journal(&e.name)).collect();
                numbers.sort_unstable();
                r.journal = numbers.pop();
                r.stale_journals = numbers;
                let is_there = |name: &&str| entries.iter().any(|entry| entry.name == **name);
                r.memories = [obeyed::FILE, known::FILE].into_iter().filter(is_there).collect();
                r.phase = Phase::Memories;
                self.read_memory(index, r);
            }
            Phase::Memories => {
                if let Ok(payload) = data_of(result) {
                    // Each decoder recognizes its own file by the magic.
                    self.master.obeyed.found(&payload.bytes);
                    self.found_masters(&payload.bytes);
                }
                self.read_memory(index, r);
            }
            Phase::Staging => {
                for entry in entries_or_none(result)? {
                    reached!("recovery.staging_left");
                    let path = DiskPath::new(index, &format!("staging/{}", entry.name));
                    r.script.attempt(DiskRequest::Remove(path));
                }
                r.phase = Phase::Quarantine;
                self.recovery_disk(index, 0, DiskRequest::List(DiskPath::new(index, "quarantine")));
            }
            Phase::Quarantine => {
                self.on_quarantine_list(index, r, &entries_or_none(result)?);
                r.phase = Phase::Chunks;
                self.recovery_disk(index, 0, DiskRequest::List(DiskPath::new(index, "chunks")));
            }
            Phase::Chunks => {
                for entry in entries_or_none(result)? {
                    if let (true, Ok(dir)) = (entry.directory, u8::from_str_radix(&entry.name, 16)) {
                        r.dirs.insert(dir);
                    }
                }
                r.queue = r.dirs.iter().map(|dir| u64::from(*dir)).collect();
                r.phase = Phase::Dirs;
                self.recovery_pump(index, r);
            }
            Phase::Dirs => {
                r.under_way -= 1;
                self.on_dir_list(index, r, &entries_or_none(result)?);
                self.recovery_pump(index, r);
            }
            Phase::Sidecars => {
                r.under_way -= 1;
                self.on_sidecar(index, r, ChunkId(tag), result)?;
                self.recovery_pump(index, r);
            }
            Phase::Journal => self.on_journal_read(index, r, result)?,
            Phase::Redoing => self.on_redone(index, r, result),
            Phase::Tails => self.on_tail_read(index, r, result),
            Phase::Space => {
                self.on_space(index, Ok(result?));
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn on_identity(&mut self, index: u16, r: &mut Recovery, result: DiskResult) -> Result<(), DiskError> {
        let payload = match data_of(result) {
            Ok(payload) => payload,
            Err(DiskError::NotFound) => {
                r.phase = Phase::BlankCheck;
                self.recovery_disk(index, 0, DiskRequest::List(DiskPath::new(index, "chunks")));
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        match Identity::decode(&payload.bytes) {
            Ok(identity) => {
                r.identity = Some(identity);
                r.phase = Phase::Waiting;
            }
            Err(error) => {
                reached!("recovery.identity_damaged");
                let text = format!(
                    "volume {index}: its file {} {error}; restore it, or use an empty directory",
                    names::IDENTITY
                );
                self.out.halt(text, true);
            }
        }
        Ok(())
    }

    /// Continues once every volume's identity is known. Checks that all volumes belong to the same server,
    /// and formats the blank ones.
    fn pass_barrier(&mut self) {
        if self.start.recoveries.is_empty()
            || self.start.recoveries.values().any(|r| r.phase != Phase::Waiting)
        {
            return;
        }
        let known: Vec<(u16, Identity)> =
            self.start.recoveries.iter().filter_map(|(index, r)| Some((*index, r.identity?))).collect();
        for (i, (index, identity)) in known.iter().enumerate() {
            if let Some((other, _)) = known[..i].iter().find(|(_, o)| o.volume == identity.volume) {
                reached!("recovery.copied_volume");
                let text = format!(
                    "volumes {other} and {index} are copies of {}, and neither knows what the other has \
            acknowledged; remove one of them from the configuration",
                    identity.volume
                );
                return self.out.halt(text, true);
            }
            let other_server = self.server.0 != 0 && identity.server != self.server;
            let other_cluster =
                self.cluster.0 != 0 && identity.cluster.0 != 0 && identity.cluster != self.cluster;
            if other_server || other_cluster {
                reached!("recovery.foreign_volume");
                let text = format!(
                    "volume {index} belongs to {} of {}, another one here to {} of {}; give each chunkserver its own directories",
                    identity.server, identity.cluster, self.server, self.cluster
                );
                return self.out.halt(text, true);
            }
            self.server = identity.server;
            if identity.cluster.0 != 0 {
                self.cluster = identity.cluster;
            }
        }
        if let Some(certified) = self.setup.certified.filter(|id| self.server.0 != 0 && *id != self.server) {
            let text = format!(
                "the volumes here belong to {}, but this chunkserver's certificate is for {certified}: \
            use the directories of {certified}, or have {} join the cluster again",
                self.server, self.server
            );
            return self.out.halt(text, true);
        }
        if self.server.0 == 0 {
            let unreadable = self.failed_volumes().next().map(|(_, why)| {
                format!(
                    "{why}. The other volumes are blank, so it is unknown which server this is: make the \
            volume readable, or remove it from the configuration to start as a new server"
                )
            });
            if let Some(text) = unreadable.filter(|_| self.setup.certified.is_none()) {
                return self.out.halt(text, true);
            }
            let drawn = ServerId(self.rng.u64() | 1);
            self.server = self.setup.certified.unwrap_or(drawn);
        }
        for (index, mut r) in core::mem::take(&mut self.start.recoveries) {
            match r.identity {
                Some(identity) => {
                    self.volume_mut(index).identity = identity;
                    self.read_root(index, &mut r);
                }
                None => self.format(index, &mut r),
            }
            self.start.recoveries.insert(index, r);
        }
    }

    fn read_root(&mut self, index: u16, r: &mut Recovery) {
        r.phase = Phase::Root;
        self.recovery_disk(index, 0, DiskRequest::List(DiskPath::new(index, "")));
    }

    /// Formats a blank volume. The identity is written last, so the volume is still blank after a crash
    /// before that.
    fn format(&mut self, index: u16, r: &mut Recovery) {
        let identity =
            Identity { cluster: self.cluster, server: self.server, volume: VolumeId(self.rng.u64() | 1) };
        self.out.note(Level::Info, format!("volume {index} is blank: formatting it as {}", identity.volume));
        for dir in ["chunks", "staging", "quarantine"] {
            r.script.step(DiskRequest::MakeDir(DiskPath::new(index, dir)));
        }
        let (pieces, _) = journal::whole_file(identity.volume, self.setup.boot, 1, &[]);
        r.script.append(journal::install(index, 1, pieces));
        r.script.append(identity.write(index));
        r.identity = Some(identity);
        self.volume_mut(index).identity = identity;
        r.phase = Phase::Formatting;
        self.recovery_script(index, r);
    }

    /// Starts the script's next step, or the next phase if the script is finished.
    pub(super) fn recovery_script(&mut self, index: u16, r: &mut Recovery) {
        match r.script.next() {
            Some(request) => {
                self.schedule_purge(&request);
                self.recovery_disk(index, 0, request);
            }
            None if r.phase == Phase::Formatting => self.read_root(index, r),
            None if r.phase == Phase::Returning => self.read_sidecars(index, r),
            None if r.phase == Phase::Installing => self.repair(index, r),
            None => {
                r.phase = Phase::Space;
                self.recovery_disk(index, 0, DiskRequest::Space { volume: index });
            }
        }
    }

    fn read_memory(&mut self, index: u16, r: &mut Recovery) {
        let Some(name) = r.memories.pop() else { return self.read_staging(index, r) };
        let read = DiskRequest::Read {
            path: DiskPath::new(index, name),
            offset: 0,
            length: known::BYTES_MAX as u32,
        };
        self.recovery_disk(index, 0, read);
    }

    fn read_staging(&mut self, index: u16, r: &mut Recovery) {
        r.phase = Phase::Staging;
        self.recovery_disk(index, 0, DiskRequest::List(DiskPath::new(index, "staging")));
    }

    fn read_sidecars(&mut self, index: u16, r: &mut Recovery) {
        r.phase = Phase::Sidecars;
        r.queue = r.files.iter().filter(|(_, f)| f.meta).map(|(chunk, _)| chunk.0).collect();
        self.recovery_pump(index, r);
    }

    fn on_quarantine_list(&mut self, index: u16, r: &mut Recovery, entries: &[Entry]) {
        let due = self.purge_due();
        let cluster = self.volume(index).identity.cluster;
        for entry in entries {
            let Some((name, number, keep)) = names::parse_quarantined(&entry.name) else { continue };
            if let Some((owner, chunk, meta)) = names::parse(name)
                && owner == cluster
            {
                if meta {
                    r.dropped.insert(chunk);
                }
                if keep {
                    r.set_aside.push(SetAside {
                        chunk,
                        meta,
                        length: entry.length,
                        name: entry.name.clone(),
                    });
                }
            }
            let volume = self.volume_mut(index);
            volume.quarantine_number = volume.quarantine_number.max(number + 1);
            if !keep {
                reached!("recovery.quarantine_left");
                let path = DiskPath::new(index, &format!("quarantine/{}", entry.name));
                self.put_aside(Purge { due, path, bytes: entry.length });
            }
        }
    }

    fn on_dir_list(&mut self, index: u16, r: &mut Recovery, entries: &[Entry]) {
        let cluster = self.volume(index).identity.cluster;
        for entry in entries {
            let Some((owner, chunk, meta)) = names::parse(&entry.name) else { continue };
            if owner != cluster {
                reached!("recovery.foreign_file");
                let text = format!("volume {index}: {} belongs to {owner}; ignoring it", entry.name);
                self.out.note(Level::Alarm, text);
                continue;
            }
            let found = r.files.entry(chunk).or_default();
            if meta {
                found.meta = true;
            } else {
                found.data = Some(entry.length);
            }
        }
    }

    fn on_sidecar(
        &mut self,
        index: u16,
        r: &mut Recovery,
        chunk: ChunkId,
        result: DiskResult,
    ) -> Result<(), DiskError> {
        let Some(found) = r.files.get_mut(&chunk) else { return Ok(()) };
        let payload = match data_of(result) {
            Ok(payload) => payload,
            Err(error @ DiskError::ReadOnly(_)) => return Err(error),
            Err(error) => {
                reached!("recovery.sidecar_unreadable");
                let text = format!("volume {index}: sidecar of {chunk} can't be read: {error}");
                self.out.note(Level::Alarm, text);
                found.unreadable = error != DiskError::NotFound;
                return Ok(());
            }
        };
        match Sidecar::decode(&payload.bytes) {
            Ok(sidecar) if sidecar.sealed.chunk == chunk => {
                if sidecar.cached_by().is_some_and(|boot| boot != self.setup.boot) {
                    r.unverified.insert(chunk);
                }
                found.sidecar = Some(sidecar);
            }
            Ok(_) => {}
            Err(error) => {
                reached!("recovery.sidecar_damaged");
                self.out.note(Level::Alarm, format!("volume {index}: {chunk}: {error}"));
            }
        }
        Ok(())
    }

    /// Starts more directory listings or sidecar reads, or the next phase when all are done.
    fn recovery_pump(&mut self, index: u16, r: &mut Recovery) {
        while (r.under_way as usize) < WIDTH {
            let Some(next) = r.queue.pop() else { break };
            let request = if r.phase == Phase::Dirs {
                DiskRequest::List(DiskPath::new(index, &format!("chunks/{next:02x}")))
            } else {
                let path = names::meta(index, self.volume(index).identity.cluster, ChunkId(next));
                DiskRequest::Read { path, offset: 0, length: MAX_PAYLOAD }
            };
            r.under_way += 1;
            self.recovery_disk(index, next, request);
        }
        if r.under_way > 0 {
            return;
        }
        if r.phase == Phase::Dirs {
            r.phase = Phase::Returning;
            self.plan_returns(index, r);
            return self.recovery_script(index, r);
        }
        r.phase = Phase::Journal;
        match r.journal {
            Some(_) => self.read_journal(index, r),
            None => self.journal_damaged(index, r, "it is missing"),
        }
    }

    /// Starts the repairs once everything has been read. The new journal is installed first.
    pub(super) fn start_repairs(&mut self, index: u16, r: &mut Recovery) {
        r.phase = Phase::Installing;
        self.recovery_script(index, r);
    }

    /// Cleans up after a crash, and makes directory changes durable that may be only in the page cache.
    fn repair(&mut self, index: u16, r: &mut Recovery) {
        r.phase = Phase::Repairs;
        for number in core::mem::take(&mut r.stale_journals) {
            reached!("recovery.stale_journal");
            r.script.attempt(DiskRequest::Remove(names::journal(index, number)));
        }
        self.plan_cuts(index, r);
        self.put_orphans_aside(index, r);
        r.sync_dirs(index);
        for dir in ["staging", "quarantine"] {
            r.script.step(DiskRequest::MakeDir(DiskPath::new(index, dir)));
        }
        for dir in ["chunks", "quarantine", ""] {
            r.script.step(DiskRequest::SyncDir(DiskPath::new(index, dir)));
        }
        self.recovery_script(index, r);
    }

    fn finish_recovery(&mut self, index: u16, mut r: Recovery) {
        let blank = journal::End { offset: HEADER_BYTES, next_index: 1, marked: true };
        let end = r.journal_end.unwrap_or(blank);
        let journal_bytes = self.setup.config.journal_bytes;
        let volume = self.volume_mut(index);
        volume.journal = journal::Journal::new(r.journal.unwrap_or(1), end, journal_bytes);
        volume.dirs = core::mem::take(&mut r.dirs);
        volume.state = VolumeState::Ready;
        let forgotten = core::mem::take(&mut r.forgotten);
        self.install_recovered(index, r);
        // Log only after all replicas are installed, because logging may trigger a journal rewrite from the
        // in-memory state.
        for chunk in forgotten {
            self.forget_in_journal(index, chunk);
        }
        self.start_scrubbing(index);
        self.check_recovered();
    }

    /// Puts a read-only volume into service with its durable, intact sealed replicas. The others are not
    /// reported to the master.
    fn serve_sealed(&mut self, index: u16, mut r: Recovery, why: &str) {
        let marked = core::mem::take(&mut r.replay).damaged;
        let unverified = core::mem::take(&mut r.unverified);
        r.files.retain(|chunk, found| {
            let Some(sealed) = found.sidecar.as_ref().map(|sidecar| sidecar.sealed) else { return false };
            let is_whole = found.data.is_some_and(|data| data >= sealed.length);
            let is_marked = marked.get(chunk).is_some_and(|version| *version <= sealed.version);
            is_whole && !is_marked && !unverified.contains(chunk)
        });
        self.volume_mut(index).state = VolumeState::Ready;
        self.fail_volume(index, "it is not writable", &DiskError::ReadOnly(why.into()));
        self.install_recovered(index, r);
        self.out.disk(DiskRequest::Space { volume: index }, Then::Space { volume: index });
    }

    /// Starts the session with the master once every volume has either recovered or failed.
    fn check_recovered(&mut self) {
        if !self.start.recoveries.is_empty() || self.volumes.iter().any(|v| v.state == VolumeState::Starting)
        {
            return;
        }
        if !self.volumes.iter().any(Volume::serves) {
            return self.out.halt("none of the volumes can be used; see the messages above", true);
        }
        self.open_session();
    }
}

/// Returns the entries of a directory listing. A missing directory counts as empty.
fn entries_or_none(result: DiskResult) -> Result<Vec<Entry>, DiskError> {
    match result {
        Ok(DiskOk::Entries(entries)) => Ok(entries),
        Err(DiskError::NotFound) => Ok(Vec::new()),
        Ok(_) => Err(DiskError::Io("unexpected result of a directory listing".into())),
        Err(error) => Err(error),
    }
}
