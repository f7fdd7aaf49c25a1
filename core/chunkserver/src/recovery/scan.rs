//! Drives the recovery of each volume: it reads the identity, the directories, the sidecars and the journal,
//! and then verifies the data of unsealed replicas.
//!
//! Recovery relies only on durable state. A dead process may have left the journal and directories in the
//! page cache, so they are made durable before the volume is used. A replica that was open comes back fenced
//! (chunk protocol, rule 4), with exactly the acknowledged length in the journal, and any bytes beyond that
//! are truncated. Missing or corrupt bytes below that length make the replica damaged, never shorter (rule
//! 6). A replica that was sealed in the page cache of an earlier boot is accepted only if every byte
//! verifies.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::recovery_disk;
use super::redo::Redo;
use crate::context::Context;
use crate::event::Event;
use crate::journal::{self, Replay};
use crate::master::{addresses, last_leader};
use crate::out::Then;
use crate::quarantine::{Purge, Quarantine, purge_due};
use crate::replica::sidecar::Sidecar;
use crate::store::Store;
use crate::volume::identity::Identity;
use crate::volume::script::Script;
use crate::volume::{names, read_payload};
use cairn_core_types::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult, Entry};
use cairn_core_types::id::{ChunkId, VolumeId};
use cairn_core_types::log::{HEADER_BYTES, Scan};
use cairn_core_types::machine::Level;
use cairn_core_types::payload::MAX_PAYLOAD;
use cairn_core_types::reached;

/// The maximum number of directory listings or sidecar reads in flight.
const MAX_IN_FLIGHT: usize = 16;

/// The phase of a volume's recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    #[default]
    Identity,
    /// The identity file is missing: checking that the volume has no chunks.
    BlankCheck,
    /// Waiting for the other volumes' identities.
    Waiting,
    Formatting,
    Root,
    /// Reading the stored master addresses and log position.
    MasterFiles,
    Staging,
    Quarantine,
    Chunks,
    Dirs,
    /// Restoring replicas that were quarantined permanently.
    Returning,
    /// Waiting for the other volumes' directory listings, which reveal duplicate replicas.
    Listed,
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
pub(super) struct Found {
    /// Length of the data file.
    pub(super) data: Option<u64>,
    pub(super) meta: bool,
    pub(super) sidecar: Option<Sidecar>,
    /// Reading the sidecar failed with an error that may be transient.
    pub(super) unreadable: bool,
}

/// A file in the quarantine that is never purged.
#[derive(Clone, Debug, Hash)]
pub(super) struct RetainedFile {
    pub(super) chunk: ChunkId,
    pub(super) meta: bool,
    pub(super) length: u64,
    pub(super) name: String,
}

/// One volume's recovery.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Recovery {
    pub(super) phase: Phase,
    pub(super) identity: Option<Identity>,
    pub(super) script: Script,
    in_flight: u32,
    queue: Vec<u64>,
    pub(super) files: BTreeMap<ChunkId, Found>,
    pub(super) dirs: BTreeSet<u8>,
    /// The highest journal number found. `stale_journals` has the others.
    pub(super) journal: Option<u64>,
    pub(super) stale_journals: Vec<u64>,
    /// The files with master addresses or the log position that are still to be read.
    master_files: Vec<&'static str>,
    pub(super) scan: Option<Scan>,
    pub(super) journal_at: u64,
    /// How many times the read at `journal_at` has been repeated.
    pub(super) journal_retries: u8,
    /// The number and end of the journal that was read, if it is intact.
    pub(super) sound: Option<(u64, journal::End)>,
    /// The append position of the journal after recovery.
    pub(super) journal_end: Option<journal::End>,
    pub(super) replay: Replay,
    pub(super) redo: Redo,
    /// Permanently quarantined files.
    pub(super) retained_files: Vec<RetainedFile>,
    /// Chunks that have a sidecar in the quarantine, because a sealed replica was dropped recently.
    pub(super) dropped: BTreeSet<ChunkId>,
    /// Chunks with obsolete journal records, which are forgotten once the volume is in service.
    pub(super) forgotten: Vec<ChunkId>,
    /// The journal was damaged, so files that it does not mention may still hold acknowledged data.
    pub(super) distrusted: bool,
    pub(super) tail: Option<super::tail::Tail>,
    /// Replicas that were sealed only in the page cache of an earlier boot. Their data must be verified.
    pub(super) unverified: BTreeSet<ChunkId>,
    /// Chunks that another volume has too. Their data must be verified before one replica is given up.
    pub(super) duplicated: BTreeSet<ChunkId>,
    /// Replicas that do not hold their acknowledged data, each with the reason.
    pub(super) broken: BTreeMap<ChunkId, String>,
    /// Replicas that could not be checked or restored because of a disk error.
    pub(super) unread: BTreeSet<ChunkId>,
}

impl Recovery {
    /// Returns whether everything has been read, so that only writes remain.
    pub(super) fn has_read_all(&self) -> bool {
        matches!(self.phase, Phase::Installing | Phase::Rewriting | Phase::Repairs)
    }

    /// Adds the steps that sync all chunk directories.
    pub(super) fn sync_dirs(&mut self, index: u16) {
        for dir in &self.dirs {
            self.script.step(DiskRequest::SyncDir(DiskPath::new(index, &format!("chunks/{dir:02x}"))));
        }
    }

    /// Handles one disk result. Returns true when the volume's recovery is complete.
    pub(super) fn recovery_step(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
        tag: u64,
        result: DiskResult,
    ) -> Result<bool, DiskError> {
        match self.phase {
            Phase::Identity => self.on_identity(cx, index, result)?,
            Phase::BlankCheck => {
                if !entries_or_none(result)?.is_empty() {
                    reached!("recovery.identity_missing");
                    let text = format!(
                        "volume {index} has chunks but no {} file; restore it, or use an empty directory",
                        names::IDENTITY
                    );
                    cx.out.halt(text, true);
                }
                self.phase = Phase::Waiting;
            }
            Phase::Waiting | Phase::Listed => {}
            Phase::Formatting | Phase::Returning | Phase::Installing | Phase::Repairs => {
                match self.script.check(&result) {
                    Err(DiskError::NoSpace) if self.may_keep_journal() => self.keep_journal(cx, index),
                    checked => {
                        checked?;
                        self.recovery_script(cx, store, quarantine, index);
                    }
                }
            }
            Phase::Rewriting => self.rewrite_in_place(cx, store, quarantine, index, result)?,
            Phase::Root => {
                let entries = entries_or_none(result)?;
                let mut numbers: Vec<u64> =
                    entries.iter().filter_map(|e| names::parse_journal(&e.name)).collect();
                numbers.sort_unstable();
                self.journal = numbers.pop();
                self.stale_journals = numbers;
                let is_there = |name: &&str| entries.iter().any(|entry| entry.name == **name);
                self.master_files =
                    [last_leader::FILE, addresses::FILE].into_iter().filter(is_there).collect();
                self.phase = Phase::MasterFiles;
                self.read_master_file(cx, index);
            }
            Phase::MasterFiles => {
                if let Ok(payload) = read_payload(result) {
                    cx.emit(Event::MasterFileRead(payload.bytes));
                }
                self.read_master_file(cx, index);
            }
            Phase::Staging => {
                for entry in entries_or_none(result)? {
                    reached!("recovery.staging_left");
                    let path = DiskPath::new(index, &format!("staging/{}", entry.name));
                    self.script.attempt(DiskRequest::Remove(path));
                }
                self.phase = Phase::Quarantine;
                recovery_disk(cx, index, 0, DiskRequest::List(DiskPath::new(index, "quarantine")));
            }
            Phase::Quarantine => {
                self.on_quarantine_list(cx, store, quarantine, index, &entries_or_none(result)?);
                self.phase = Phase::Chunks;
                recovery_disk(cx, index, 0, DiskRequest::List(DiskPath::new(index, "chunks")));
            }
            Phase::Chunks => {
                for entry in entries_or_none(result)? {
                    if let (true, Ok(dir)) = (entry.directory, u8::from_str_radix(&entry.name, 16)) {
                        self.dirs.insert(dir);
                    }
                }
                self.queue = self.dirs.iter().map(|dir| u64::from(*dir)).collect();
                self.phase = Phase::Dirs;
                self.recovery_pump(cx, store, quarantine, index);
            }
            Phase::Dirs => {
                self.in_flight -= 1;
                self.on_dir_list(cx, store, index, &entries_or_none(result)?);
                self.recovery_pump(cx, store, quarantine, index);
            }
            Phase::Sidecars => {
                self.in_flight -= 1;
                self.on_sidecar(cx, index, ChunkId(tag), result)?;
                self.recovery_pump(cx, store, quarantine, index);
            }
            Phase::Journal => self.on_journal_read(cx, store, quarantine, index, result)?,
            Phase::Redoing => self.on_redone(cx, store, quarantine, index, result),
            Phase::Tails => self.on_tail_read(cx, store, quarantine, index, result),
            Phase::Space => {
                store.volumes.on_space(cx, index, Ok(result?));
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn on_identity(&mut self, cx: &mut Context, index: u16, result: DiskResult) -> Result<(), DiskError> {
        let payload = match read_payload(result) {
            Ok(payload) => payload,
            Err(DiskError::NotFound) => {
                self.phase = Phase::BlankCheck;
                recovery_disk(cx, index, 0, DiskRequest::List(DiskPath::new(index, "chunks")));
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        match Identity::decode(&payload.bytes) {
            Ok(identity) => {
                self.identity = Some(identity);
                self.phase = Phase::Waiting;
            }
            Err(error) => {
                reached!("recovery.identity_damaged");
                let text = format!(
                    "volume {index}: its file {} {error}; restore it, or use an empty directory",
                    names::IDENTITY
                );
                cx.out.halt(text, true);
            }
        }
        Ok(())
    }

    pub(super) fn read_root(&mut self, cx: &mut Context, index: u16) {
        self.phase = Phase::Root;
        recovery_disk(cx, index, 0, DiskRequest::List(DiskPath::new(index, "")));
    }

    /// Formats a blank volume. The identity is written last, so the volume is still blank after a crash
    /// before that.
    pub(super) fn format(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
    ) {
        let identity =
            Identity { cluster: cx.cluster, server: cx.server, volume: VolumeId(cx.rng.u64() | 1) };
        cx.out.note(Level::Info, format!("volume {index} is blank: formatting it as {}", identity.volume));
        for dir in ["chunks", "staging", "quarantine"] {
            self.script.step(DiskRequest::MakeDir(DiskPath::new(index, dir)));
        }
        let (pieces, _) = journal::encode_journal_file(identity.volume, cx.setup.boot, 1, &[]);
        self.script.append(journal::install(index, 1, pieces));
        self.script.append(identity.write(index));
        self.identity = Some(identity);
        store.volumes[index].set_identity(identity);
        self.phase = Phase::Formatting;
        self.recovery_script(cx, store, quarantine, index);
    }

    /// Starts the script's next step, or the next phase if the script is finished.
    pub(super) fn recovery_script(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
    ) {
        match self.script.next() {
            Some(request) => {
                quarantine.schedule_purge(cx, store, &request);
                recovery_disk(cx, index, 0, request);
            }
            None if self.phase == Phase::Formatting => self.read_root(cx, index),
            None if self.phase == Phase::Returning => self.phase = Phase::Listed,
            None if self.phase == Phase::Installing => self.repair(cx, store, quarantine, index),
            None => {
                self.phase = Phase::Space;
                recovery_disk(cx, index, 0, DiskRequest::Space { volume: index });
            }
        }
    }

    fn read_master_file(&mut self, cx: &mut Context, index: u16) {
        let Some(name) = self.master_files.pop() else { return self.read_staging(cx, index) };
        let read = DiskRequest::Read {
            path: DiskPath::new(index, name),
            offset: 0,
            length: addresses::MAX_FILE_BYTES as u32,
        };
        recovery_disk(cx, index, 0, read);
    }

    fn read_staging(&mut self, cx: &mut Context, index: u16) {
        self.phase = Phase::Staging;
        recovery_disk(cx, index, 0, DiskRequest::List(DiskPath::new(index, "staging")));
    }

    pub(super) fn read_sidecars(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
    ) {
        self.phase = Phase::Sidecars;
        self.queue = self.files.iter().filter(|(_, f)| f.meta).map(|(chunk, _)| chunk.0).collect();
        self.recovery_pump(cx, store, quarantine, index);
    }

    fn on_quarantine_list(
        &mut self,
        cx: &Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
        entries: &[Entry],
    ) {
        let due = purge_due(cx);
        let cluster = store.volumes[index].identity().cluster;
        for entry in entries {
            let Some((name, number, keep)) = names::parse_quarantined(&entry.name) else { continue };
            if let Some((owner, chunk, meta)) = names::parse(name)
                && owner == cluster
            {
                if meta {
                    self.dropped.insert(chunk);
                }
                if keep {
                    self.retained_files.push(RetainedFile {
                        chunk,
                        meta,
                        length: entry.length,
                        name: entry.name.clone(),
                    });
                }
            }
            store.volumes[index].reserve_quarantine_number(number);
            if !keep {
                reached!("recovery.quarantine_left");
                let path = DiskPath::new(index, &format!("quarantine/{}", entry.name));
                quarantine.queue_purge(store, Purge { due, path, bytes: entry.length });
            }
        }
    }

    fn on_dir_list(&mut self, cx: &mut Context, store: &Store, index: u16, entries: &[Entry]) {
        let cluster = store.volumes[index].identity().cluster;
        for entry in entries {
            let Some((owner, chunk, meta)) = names::parse(&entry.name) else { continue };
            if owner != cluster {
                reached!("recovery.foreign_file");
                let text = format!("volume {index}: {} belongs to {owner}; ignoring it", entry.name);
                cx.out.note(Level::Alarm, text);
                continue;
            }
            let found = self.files.entry(chunk).or_default();
            if meta {
                found.meta = true;
            } else {
                found.data = Some(entry.length);
            }
        }
    }

    fn on_sidecar(
        &mut self,
        cx: &mut Context,
        index: u16,
        chunk: ChunkId,
        result: DiskResult,
    ) -> Result<(), DiskError> {
        let Some(found) = self.files.get_mut(&chunk) else { return Ok(()) };
        let payload = match read_payload(result) {
            Ok(payload) => payload,
            Err(error @ DiskError::ReadOnly(_)) => return Err(error),
            Err(error) => {
                reached!("recovery.sidecar_unreadable");
                let text = format!("volume {index}: sidecar of {chunk} can't be read: {error}");
                cx.out.note(Level::Alarm, text);
                found.unreadable = error != DiskError::NotFound;
                return Ok(());
            }
        };
        match Sidecar::decode(&payload.bytes) {
            Ok(sidecar) if sidecar.sealed.chunk == chunk => {
                if sidecar.cached_by().is_some_and(|boot| boot != cx.setup.boot) {
                    self.unverified.insert(chunk);
                }
                found.sidecar = Some(sidecar);
            }
            Ok(_) => {}
            Err(error) => {
                reached!("recovery.sidecar_damaged");
                cx.out.note(Level::Alarm, format!("volume {index}: {chunk}: {error}"));
            }
        }
        Ok(())
    }

    /// Starts more directory listings or sidecar reads, or the next phase when all are done.
    fn recovery_pump(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
    ) {
        while (self.in_flight as usize) < MAX_IN_FLIGHT {
            let Some(next) = self.queue.pop() else { break };
            let request = if self.phase == Phase::Dirs {
                DiskRequest::List(DiskPath::new(index, &format!("chunks/{next:02x}")))
            } else {
                let path = names::meta(index, store.volumes[index].identity().cluster, ChunkId(next));
                DiskRequest::Read { path, offset: 0, length: MAX_PAYLOAD }
            };
            self.in_flight += 1;
            recovery_disk(cx, index, next, request);
        }
        if self.in_flight > 0 {
            return;
        }
        if self.phase == Phase::Dirs {
            self.phase = Phase::Returning;
            self.plan_returns(store, index);
            return self.recovery_script(cx, store, quarantine, index);
        }
        self.phase = Phase::Journal;
        match self.journal {
            Some(_) => self.read_journal(cx, index),
            None => self.journal_damaged(cx, store, quarantine, index, "it is missing"),
        }
    }

    /// Starts the repairs once everything has been read. The new journal is installed first.
    pub(super) fn start_repairs(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
    ) {
        self.phase = Phase::Installing;
        self.recovery_script(cx, store, quarantine, index);
    }

    /// Cleans up after a crash, and makes directory changes durable that may be only in the page cache.
    fn repair(&mut self, cx: &mut Context, store: &mut Store, quarantine: &mut Quarantine, index: u16) {
        self.phase = Phase::Repairs;
        for number in core::mem::take(&mut self.stale_journals) {
            reached!("recovery.stale_journal");
            self.script.attempt(DiskRequest::Remove(names::journal(index, number)));
        }
        self.plan_cuts(store, index);
        self.quarantine_orphans(store, index);
        self.sync_dirs(index);
        for dir in ["staging", "quarantine"] {
            self.script.step(DiskRequest::MakeDir(DiskPath::new(index, dir)));
        }
        for dir in ["chunks", "quarantine", ""] {
            self.script.step(DiskRequest::SyncDir(DiskPath::new(index, dir)));
        }
        self.recovery_script(cx, store, quarantine, index);
    }

    pub(super) fn finish_recovery(
        mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
    ) {
        let blank = journal::End { offset: HEADER_BYTES, next_index: 1, marked: true };
        let end = self.journal_end.unwrap_or(blank);
        let journal_bytes = cx.setup.config.journal_bytes;
        store.journals[index].resume(self.journal.unwrap_or(1), end, journal_bytes);
        store.volumes[index].set_dirs(core::mem::take(&mut self.dirs));
        store.volumes[index].set_ready();
        let forgotten = core::mem::take(&mut self.forgotten);
        self.install_recovered(cx, store, quarantine, index);
        // Log only after all replicas are installed, because logging may trigger a journal rewrite from the
        // in-memory state.
        for chunk in forgotten {
            store.forget_in_journal(cx, index, chunk);
        }
    }

    /// Puts a read-only volume into service with its durable, intact sealed replicas. The others are not
    /// reported to the master.
    pub(super) fn serve_sealed(&mut self, cx: &mut Context, store: &mut Store, index: u16, why: &str) {
        let marked = core::mem::take(&mut self.replay).damaged;
        let unverified = core::mem::take(&mut self.unverified);
        self.files.retain(|chunk, found| {
            let Some(sealed) = found.sidecar.as_ref().map(|sidecar| sidecar.sealed) else { return false };
            let is_whole = found.data.is_some_and(|data| data >= sealed.length);
            let is_marked = marked.get(chunk).is_some_and(|version| *version <= sealed.version);
            is_whole && !is_marked && !unverified.contains(chunk)
        });
        store.volumes[index].set_ready();
        cx.fail_volume(index, "it is not writable", &DiskError::ReadOnly(why.into()));
    }

    /// Starts to serve the replicas of a read-only volume. The caller must have routed the volume's failure first.
    pub(crate) fn install_read_only(
        self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
    ) {
        self.install_recovered(cx, store, quarantine, index);
        cx.out.disk(DiskRequest::Space { volume: index }, Then::Space { volume: index });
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
