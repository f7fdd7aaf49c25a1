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

use super::redo::Redo;
use super::verify::Verification;
use super::{RecoveryContext, abandon, start_disk_op};
use crate::context::Context;
use crate::event::Event;
use crate::journal::{self, Replay};
use crate::master::{addresses, last_leader};
use crate::out::Continuation;
use crate::quarantine::{Purge, purge_due};
use crate::replica::sidecar::Sidecar;
use crate::store::Store;
use crate::volume::identity::Identity;
use crate::volume::names::{ChunkFile, QuarantinedName};
use crate::volume::script::Script;
use crate::volume::{names, read_payload};
use cairn_core_types::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult, Entry};
use cairn_core_types::id::{ChunkId, VolumeId};
use cairn_core_types::limits::Limit;
use cairn_core_types::log::Scan;
use cairn_core_types::machine::Level;
use cairn_core_types::payload::MAX_PAYLOAD;
use cairn_core_types::reached;
use cairn_core_types::violation;

/// The maximum number of directory listings or sidecar reads in flight.
const MAX_IN_FLIGHT: Limit<usize> = Limit::new("recovery.reads_in_flight", 16, 1);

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
    Restoring,
    /// Waiting for the other volumes' directory listings, which reveal duplicate replicas.
    Listed,
    Sidecars,
    Journal,
    /// Writing journaled data back to the chunk files.
    Redoing,
    Verifying,
    /// Installing the new journal.
    Installing,
    /// Rewriting the old journal in place, because there was no space for a new one.
    Rewriting,
    Repairs,
    Space,
}

/// The files found for one chunk.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct ChunkFiles {
    /// Length of the data file.
    pub(super) data: Option<u64>,
    pub(super) meta: bool,
    /// Without its block checksums unless recovery needs them, because they take 4 KiB for a full chunk.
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
    pub(super) files: BTreeMap<ChunkId, ChunkFiles>,
    pub(super) dirs: BTreeSet<u8>,
    /// The highest journal number found. `stale_journals` has the others.
    pub(super) journal: Option<u64>,
    pub(super) stale_journals: Vec<u64>,
    /// The files with master addresses or the log position that are still to be read.
    master_files: Vec<&'static str>,
    pub(super) scan: Option<Scan>,
    pub(super) journal_offset: u64,
    /// How many times the read at `journal_offset` has been repeated.
    pub(super) journal_retries: u8,
    /// The number and end of the journal that was read, if it is intact.
    pub(super) intact_journal: Option<(u64, journal::AppendPosition)>,
    /// The append position of the journal after recovery.
    pub(super) journal_end: Option<journal::AppendPosition>,
    pub(super) replay: Replay,
    pub(super) redo: Redo,
    /// Permanently quarantined files.
    pub(super) retained_files: Vec<RetainedFile>,
    /// Chunks that have a sidecar in the quarantine, because a sealed replica was dropped recently.
    pub(super) dropped: BTreeSet<ChunkId>,
    /// Chunks with obsolete journal records, which are forgotten once the volume is in service.
    pub(super) forgotten: Vec<ChunkId>,
    /// The journal was damaged, so files that it does not mention may still hold acknowledged data.
    pub(super) journal_was_damaged: bool,
    /// Why the journal is damaged, while the sidecars that depended on it are read again.
    pub(super) journal_damage: Option<String>,
    pub(super) verification: Option<Verification>,
    /// Replicas that were sealed only in the page cache of an earlier boot. Their data must be verified.
    pub(super) unverified: BTreeSet<ChunkId>,
    /// Chunks that another volume has too. Their data must be verified before one replica is given up.
    pub(super) duplicated: BTreeSet<ChunkId>,
    /// Replicas that do not hold their acknowledged data, each with the reason.
    pub(super) damage_reasons: BTreeMap<ChunkId, String>,
    /// Replicas that could not be checked or restored because of a disk error.
    pub(super) unreadable_chunks: BTreeSet<ChunkId>,
}

impl Recovery {
    /// Returns whether everything has been read, so that only writes remain.
    pub(super) fn has_read_all(&self) -> bool {
        matches!(self.phase, Phase::Installing | Phase::Rewriting | Phase::Repairs)
    }

    /// Adds the steps that sync all chunk directories.
    pub(super) fn sync_dirs(&mut self, volume: u16) {
        for dir in &self.dirs {
            self.script.step(DiskRequest::SyncDir(DiskPath::new(volume, &format!("chunks/{dir:02x}"))));
        }
    }

    /// Creates a directory that was removed from outside, before the redo or a repair moves a file through
    /// it.
    fn restore_if_removed(&mut self, volume: u16, name: &str, listing: &DiskResult) {
        if *listing == Err(DiskError::NotFound) {
            self.script.step(DiskRequest::MakeDir(DiskPath::new(volume, name)));
            self.script.step(DiskRequest::SyncDir(DiskPath::new(volume, "")));
        }
    }

    /// Handles one disk result. Returns true when the volume's recovery is complete.
    pub(super) fn recovery_step(
        &mut self,
        env: &mut RecoveryContext,
        volume: u16,
        tag: u64,
        result: DiskResult,
    ) -> Result<bool, DiskError> {
        match self.phase {
            Phase::Identity => self.on_identity(env.cx, volume, result)?,
            Phase::BlankCheck => {
                if !entries_or_none(result)?.is_empty() {
                    reached!("recovery.identity_missing");
                    let text = format!(
                        "volume {volume} has chunks but no {} file; restore it, or use an empty directory",
                        names::IDENTITY
                    );
                    env.cx.out.fail(text);
                }
                self.phase = Phase::Waiting;
            }
            Phase::Waiting | Phase::Listed => {
                return Err(abandon(
                    env.cx,
                    violation!("volume {volume} has disk operations while it waits"),
                ));
            }
            Phase::Formatting | Phase::Restoring | Phase::Installing | Phase::Repairs => {
                match self.script.check(&result) {
                    Err(DiskError::NoSpace) if self.may_keep_journal() => self.keep_journal(env.cx, volume),
                    checked => {
                        checked?;
                        self.run_script(env, volume);
                    }
                }
            }
            Phase::Rewriting => self.rewrite_in_place(env, volume, result)?,
            Phase::Root => {
                let entries = entries_or_none(result)?;
                let mut numbers: Vec<u64> =
                    entries.iter().filter_map(|e| names::parse_journal(&e.name)).collect();
                numbers.sort_unstable();
                self.journal = numbers.pop();
                self.stale_journals = numbers;
                let exists = |name: &&str| entries.iter().any(|entry| entry.name == **name);
                self.master_files = [last_leader::FILE, addresses::FILE].into_iter().filter(exists).collect();
                self.phase = Phase::MasterFiles;
                self.read_master_file(env.cx, volume);
            }
            Phase::MasterFiles => {
                if let Ok(payload) = read_payload(result) {
                    env.cx.emit(Event::MasterFileRead(payload.bytes));
                }
                self.read_master_file(env.cx, volume);
            }
            Phase::Staging => {
                self.restore_if_removed(volume, "staging", &result);
                for entry in entries_or_none(result)? {
                    reached!("recovery.staging_left");
                    let path = DiskPath::new(volume, &format!("staging/{}", entry.name));
                    self.script.step_if_present(DiskRequest::Remove(path));
                }
                self.phase = Phase::Quarantine;
                start_disk_op(env.cx, volume, 0, DiskRequest::List(DiskPath::new(volume, "quarantine")));
            }
            Phase::Quarantine => {
                self.restore_if_removed(volume, "quarantine", &result);
                self.on_quarantine_list(env, volume, &entries_or_none(result)?);
                self.phase = Phase::Chunks;
                start_disk_op(env.cx, volume, 0, DiskRequest::List(DiskPath::new(volume, "chunks")));
            }
            Phase::Chunks => {
                self.restore_if_removed(volume, "chunks", &result);
                for entry in entries_or_none(result)? {
                    if let (true, Ok(dir)) = (entry.directory, u8::from_str_radix(&entry.name, 16)) {
                        self.dirs.insert(dir);
                    }
                }
                self.queue = self.dirs.iter().map(|dir| u64::from(*dir)).collect();
                self.phase = Phase::Dirs;
                self.start_reads(env, volume);
            }
            Phase::Dirs => {
                self.in_flight -= 1;
                self.on_dir_list(env.cx, env.store, volume, &entries_or_none(result)?);
                self.start_reads(env, volume);
            }
            Phase::Sidecars => {
                self.in_flight -= 1;
                self.on_sidecar(env.cx, volume, ChunkId(tag), result)?;
                self.start_reads(env, volume);
            }
            Phase::Journal => self.on_journal_read(env, volume, result)?,
            Phase::Redoing => self.on_redo_step(env, volume, result),
            Phase::Verifying => self.on_verification_read(env, volume, result)?,
            Phase::Space => {
                env.store.volumes.on_space(env.cx, volume, Ok(result?));
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn on_identity(&mut self, cx: &mut Context, volume: u16, result: DiskResult) -> Result<(), DiskError> {
        let payload = match read_payload(result) {
            Ok(payload) => payload,
            Err(DiskError::NotFound) => {
                self.phase = Phase::BlankCheck;
                start_disk_op(cx, volume, 0, DiskRequest::List(DiskPath::new(volume, "chunks")));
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
                    "volume {volume}: its file {} {error}; restore it, or use an empty directory",
                    names::IDENTITY
                );
                cx.out.fail(text);
            }
        }
        Ok(())
    }

    pub(super) fn read_root(&mut self, cx: &mut Context, volume: u16) {
        self.phase = Phase::Root;
        start_disk_op(cx, volume, 0, DiskRequest::List(DiskPath::new(volume, "")));
    }

    /// Formats a blank volume. The identity is written last, so the volume is still blank after a crash
    /// before that.
    pub(super) fn format(&mut self, env: &mut RecoveryContext, volume: u16) {
        let identity = Identity {
            cluster: env.cx.cluster,
            server: env.cx.server,
            volume: VolumeId(env.cx.rng.u64() | 1),
        };
        env.cx
            .out
            .note(Level::Info, format!("volume {volume} is blank: formatting it as {}", identity.volume));
        for dir in ["chunks", "staging", "quarantine"] {
            self.script.step(DiskRequest::MakeDir(DiskPath::new(volume, dir)));
        }
        let (pieces, _) = journal::encode_journal_file(identity.volume, env.cx.setup.boot, 1, &[]);
        self.script.append(journal::install(volume, 1, pieces));
        self.script.append(identity.write(volume));
        self.identity = Some(identity);
        env.store.volumes[volume].set_identity(identity);
        self.phase = Phase::Formatting;
        self.run_script(env, volume);
    }

    /// Starts the script's next step, or the next phase if the script is finished.
    pub(super) fn run_script(&mut self, env: &mut RecoveryContext, volume: u16) {
        match self.script.next() {
            Some(request) => start_disk_op(env.cx, volume, 0, request),
            None if self.phase == Phase::Formatting => self.read_root(env.cx, volume),
            None if self.phase == Phase::Restoring => self.phase = Phase::Listed,
            None if self.phase == Phase::Installing => self.repair(env, volume),
            None => {
                self.phase = Phase::Space;
                start_disk_op(env.cx, volume, 0, DiskRequest::Space { volume });
            }
        }
    }

    fn read_master_file(&mut self, cx: &mut Context, volume: u16) {
        let Some(name) = self.master_files.pop() else { return self.read_staging(cx, volume) };
        let read = DiskRequest::Read {
            path: DiskPath::new(volume, name),
            offset: 0,
            length: addresses::MAX_FILE_BYTES as u32,
        };
        start_disk_op(cx, volume, 0, read);
    }

    fn read_staging(&mut self, cx: &mut Context, volume: u16) {
        self.phase = Phase::Staging;
        start_disk_op(cx, volume, 0, DiskRequest::List(DiskPath::new(volume, "staging")));
    }

    pub(super) fn read_sidecars(&mut self, env: &mut RecoveryContext, volume: u16) {
        self.phase = Phase::Sidecars;
        self.queue = self.files.iter().filter(|(_, f)| f.meta).map(|(chunk, _)| chunk.0).collect();
        self.start_reads(env, volume);
    }

    /// Starts to read the journaled sidecars again whose block checksums were discarded. Without the journal,
    /// they must be rewritten and their data verified. Returns whether there are any.
    pub(super) fn reread_journaled_sidecars(
        &mut self,
        env: &mut RecoveryContext,
        volume: u16,
        reason: &str,
    ) -> bool {
        for (chunk, found) in &mut self.files {
            if found.sidecar.take_if(|sidecar| sidecar.journaled && lacks_checksums(sidecar)).is_some() {
                self.queue.push(chunk.0);
            }
        }
        if self.queue.is_empty() {
            return false;
        }
        self.journal_damage = Some(reason.into());
        self.phase = Phase::Sidecars;
        self.start_reads(env, volume);
        true
    }

    fn on_quarantine_list(&mut self, env: &mut RecoveryContext, volume: u16, entries: &[Entry]) {
        let due = purge_due(env.cx);
        let cluster = env.store.volumes[volume].identity().cluster;
        for entry in entries {
            let Some(QuarantinedName { original: name, number, is_permanent: keep }) =
                names::parse_quarantined(&entry.name)
            else {
                continue;
            };
            if let Some(ChunkFile { cluster: owner, chunk, is_sidecar: meta }) = names::parse(name)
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
            env.store.volumes[volume].reserve_quarantine_number(number);
            if !keep {
                reached!("recovery.quarantine_left");
                let path = DiskPath::new(volume, &format!("quarantine/{}", entry.name));
                env.quarantine.queue_purge(env.store, Purge { due, path, bytes: entry.length });
            }
        }
    }

    fn on_dir_list(&mut self, cx: &mut Context, store: &Store, volume: u16, entries: &[Entry]) {
        let cluster = store.volumes[volume].identity().cluster;
        for entry in entries {
            let Some(ChunkFile { cluster: owner, chunk, is_sidecar: meta }) = names::parse(&entry.name)
            else {
                continue;
            };
            if owner != cluster {
                reached!("recovery.foreign_file");
                let text = format!("volume {volume}: {} belongs to {owner}; ignoring it", entry.name);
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
        volume: u16,
        chunk: ChunkId,
        result: DiskResult,
    ) -> Result<(), DiskError> {
        let Some(found) = self.files.get_mut(&chunk) else {
            return Err(abandon(cx, violation!("the sidecar of {chunk} was read but never listed")));
        };
        let payload = match read_payload(result) {
            Ok(payload) => payload,
            Err(error @ DiskError::ReadOnly(_)) => return Err(error),
            Err(error) => {
                reached!("recovery.sidecar_unreadable");
                let text = format!("volume {volume}: sidecar of {chunk} can't be read: {error}");
                cx.out.note(Level::Alarm, text);
                found.unreadable = error != DiskError::NotFound;
                return Ok(());
            }
        };
        match Sidecar::decode(&payload.bytes) {
            Ok(mut sidecar) if sidecar.sealed.chunk == chunk => {
                if sidecar.cached_by().is_some_and(|boot| boot != cx.setup.boot) {
                    self.unverified.insert(chunk);
                }
                let is_verified = self.unverified.contains(&chunk) || self.duplicated.contains(&chunk);
                if !is_verified && self.journal_damage.is_none() {
                    sidecar.blocks = Vec::new();
                }
                found.sidecar = Some(sidecar);
            }
            Ok(_) => {}
            Err(error) => {
                reached!("recovery.sidecar_damaged");
                cx.out.note(Level::Alarm, format!("volume {volume}: {chunk}: {error}"));
            }
        }
        Ok(())
    }

    /// Starts more directory listings or sidecar reads, or the next phase when all are done.
    fn start_reads(&mut self, env: &mut RecoveryContext, volume: u16) {
        while (self.in_flight as usize) < MAX_IN_FLIGHT.get() {
            let Some(next) = self.queue.pop() else { break };
            let request = if self.phase == Phase::Dirs {
                DiskRequest::List(DiskPath::new(volume, &format!("chunks/{next:02x}")))
            } else {
                let path = names::meta(volume, env.store.volumes[volume].identity().cluster, ChunkId(next));
                DiskRequest::Read { path, offset: 0, length: MAX_PAYLOAD }
            };
            self.in_flight += 1;
            start_disk_op(env.cx, volume, next, request);
        }
        if self.in_flight > 0 {
            return;
        }
        if self.phase == Phase::Dirs {
            self.phase = Phase::Restoring;
            self.plan_restores(env.store, volume);
            return self.run_script(env, volume);
        }
        if let Some(reason) = self.journal_damage.take() {
            return self.journal_damaged(env, volume, &reason);
        }
        self.phase = Phase::Journal;
        match self.journal {
            Some(_) => self.read_journal(env.cx, volume),
            None => self.journal_damaged(env, volume, "it is missing"),
        }
    }

    /// Starts the repairs once everything has been read. The new journal is installed first.
    pub(super) fn install_journal(&mut self, env: &mut RecoveryContext, volume: u16) {
        self.phase = Phase::Installing;
        self.run_script(env, volume);
    }

    /// Cleans up after a crash, and makes directory changes durable that may be only in the page cache.
    fn repair(&mut self, env: &mut RecoveryContext, volume: u16) {
        self.phase = Phase::Repairs;
        for number in core::mem::take(&mut self.stale_journals) {
            reached!("recovery.stale_journal");
            self.script.step_if_present(DiskRequest::Remove(names::journal(volume, number)));
        }
        self.plan_truncations(env.store, volume);
        self.quarantine_orphans(env.store, volume);
        self.sync_dirs(volume);
        for dir in ["staging", "quarantine"] {
            self.script.step(DiskRequest::MakeDir(DiskPath::new(volume, dir)));
        }
        for dir in ["chunks", "quarantine", ""] {
            self.script.step(DiskRequest::SyncDir(DiskPath::new(volume, dir)));
        }
        self.run_script(env, volume);
    }

    pub(super) fn finish_recovery(mut self, env: &mut RecoveryContext, volume: u16) -> Result<(), DiskError> {
        let (Some(number), Some(end)) = (self.journal, self.journal_end) else {
            return Err(abandon(env.cx, violation!("volume {volume} was recovered without a journal")));
        };
        let journal_bytes = env.cx.setup.config.journal_bytes;
        env.store.journals[volume].resume(number, end, journal_bytes);
        env.store.volumes[volume].set_dirs(core::mem::take(&mut self.dirs));
        env.store.volumes[volume].set_ready();
        let forgotten = core::mem::take(&mut self.forgotten);
        self.install_recovered(env, volume);
        // Log only after all replicas are installed, because logging may trigger a journal rewrite from the
        // in-memory state.
        for chunk in forgotten {
            env.store.forget_in_journal(env.cx, volume, chunk);
        }
        Ok(())
    }

    /// Puts a read-only volume into service with its durable, intact sealed replicas. The others are not
    /// reported to the master.
    pub(super) fn serve_sealed(&mut self, cx: &mut Context, store: &mut Store, volume: u16, reason: &str) {
        let damage_records = core::mem::take(&mut self.replay).damaged;
        let unverified = core::mem::take(&mut self.unverified);
        self.files.retain(|chunk, found| {
            let Some(sealed) = found.sidecar.as_ref().map(|sidecar| sidecar.sealed) else { return false };
            let has_full_length = found.data.is_some_and(|data| data >= sealed.length);
            let has_damage_record =
                damage_records.get(chunk).is_some_and(|version| *version <= sealed.version);
            has_full_length && !has_damage_record && !unverified.contains(chunk)
        });
        store.volumes[volume].set_ready();
        cx.fail_volume(volume, "it is not writable", &DiskError::ReadOnly(reason.into()));
    }

    /// Starts to serve the replicas of a read-only volume. The caller must have routed the volume's failure
    /// first.
    pub(crate) fn install_read_only(self, env: &mut RecoveryContext, volume: u16) {
        self.install_recovered(env, volume);
        env.cx.out.disk(DiskRequest::Space { volume }, Continuation::Space { volume });
    }
}

/// Returns whether recovery has discarded a sidecar's block checksums.
pub(super) fn lacks_checksums(sidecar: &Sidecar) -> bool {
    sidecar.blocks.is_empty() && sidecar.sealed.length > 0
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
