//! What a volume's files say after a start: identity, lists, sidecars, journal, then the tails of unsealed replicas.
//!
//! Nothing is believed before it is durable: what was only in the page cache of a process that died is synced again
//! (journal, directories) before the volume is used. A replica that was open comes back fenced (chunk protocol, rule 4), with
//! exactly the prefix that the journal promised; bytes beyond it were never promised and are cut. Bytes missing or wrong
//! below it make the replica damaged, never shorter (rule 6). A replica that was sealed in the page cache of another boot
//! counts only if each of its bytes is there.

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

/// Directory lists and sidecar reads under way at once.
const WIDTH: usize = 16;

/// Where a volume's recovery is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::chunkserver) enum Phase {
    #[default]
    Identity,
    /// No identity: whether there are chunks all the same.
    BlankCheck,
    /// The other volumes' identities are being read.
    Waiting,
    Formatting,
    Root,
    /// What the last master told.
    Memories,
    Staging,
    Quarantine,
    Chunks,
    Dirs,
    /// What was kept in the quarantine takes its old names again.
    Returning,
    Sidecars,
    Journal,
    /// What only the journal has is being written into files.
    Redoing,
    Tails,
    /// The new journal takes over.
    Installing,
    /// There was no room for it: the old one is written again in its place.
    Rewriting,
    Repairs,
    Space,
}

/// A chunk's files.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct Found {
    /// Length of the data file.
    pub(in crate::chunkserver) data: Option<u64>,
    pub(in crate::chunkserver) meta: bool,
    pub(in crate::chunkserver) sidecar: Option<Sidecar>,
    /// The disk would not read the sidecar, and may do so again.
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
    /// Highest journal and the others.
    pub(in crate::chunkserver) journal: Option<u64>,
    pub(in crate::chunkserver) stale_journals: Vec<u64>,
    /// Files with what the last master told that are still to be read.
    memories: Vec<&'static str>,
    pub(in crate::chunkserver) scan: Option<Scan>,
    pub(in crate::chunkserver) journal_at: u64,
    /// Number of the journal that was read, if it is sound, and where it ends.
    pub(in crate::chunkserver) sound: Option<(u64, journal::End)>,
    /// Where the journal is to go on.
    pub(in crate::chunkserver) journal_end: Option<journal::End>,
    pub(in crate::chunkserver) replay: Replay,
    pub(in crate::chunkserver) redo: Redo,
    /// What lies in the quarantine for good.
    pub(in crate::chunkserver) set_aside: Vec<SetAside>,
    /// Chunks whose sealed replicas were moved to the quarantine not long ago.
    pub(in crate::chunkserver) dropped: BTreeSet<ChunkId>,
    /// Those of them of which the journal that goes on still tells.
    pub(in crate::chunkserver) forgotten: Vec<ChunkId>,
    /// The journal was damaged: what it does not know of may have been promised all the same.
    pub(in crate::chunkserver) distrusted: bool,
    pub(in crate::chunkserver) tail: Option<super::tail::Tail>,
    /// Sealed replicas that a power cut found in the page cache: what there is of them must be read.
    pub(in crate::chunkserver) unverified: BTreeSet<ChunkId>,
    /// Replicas whose promise is not kept, and why.
    pub(in crate::chunkserver) broken: BTreeMap<ChunkId, String>,
    /// Those of them that the disk would not read.
    pub(in crate::chunkserver) unread: BTreeSet<ChunkId>,
}

impl Recovery {
    /// Whether all that the volume has is known, and only writing is left.
    fn has_read_all(&self) -> bool {
        matches!(self.phase, Phase::Installing | Phase::Rewriting | Phase::Repairs)
    }

    /// Makes the names in all directories of chunks durable.
    pub(super) fn sync_dirs(&mut self, index: u16) {
        for dir in &self.dirs {
            self.script.step(DiskRequest::SyncDir(DiskPath::new(index, &format!("chunks/{dir:02x}"))));
        }
    }
}

impl Chunkserver {
    /// First wake: reads all identities.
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

    /// True when the volume's recovery is complete.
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
                    // Each knows its own by how they begin.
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

    /// When every volume's identity is known: all must be one server's; blank ones are formatted as this server's.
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
                    "volumes {other} and {index} are copies of {}: what one promised the other does not know; take one of \
                     them out of the configuration",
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
                "the volumes here belong to {}, but this chunkserver's certificate is for {certified}: give it the directories of \
                 {certified}, or have {} join the cluster again",
                self.server, self.server
            );
            return self.out.halt(text, true);
        }
        if self.server.0 == 0 {
            let unreadable = self.failed_volumes().next().map(|(_, why)| {
                format!(
                    "{why}. The others are blank, so nobody knows which server this is: make it readable, or take it out of \
                     the configuration to start as a new server"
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

    /// The identity comes last, so a crash before it leaves a blank volume again.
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

    /// A script's next step, or what follows.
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
                let text = format!("volume {index}: {} belongs to {owner}; it is left alone", entry.name);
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

    /// Starts more lists or sidecar reads, or the next phase when all are done.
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

    /// Everything is read: the new journal comes first.
    pub(super) fn start_repairs(&mut self, index: u16, r: &mut Recovery) {
        r.phase = Phase::Installing;
        self.recovery_script(index, r);
    }

    /// Mends what a crash left behind, and makes durable what was only in the page cache.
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
        // Not before every replica is in its place: a group may have the journal rewritten from what is in memory.
        for chunk in forgotten {
            self.forget_in_journal(index, chunk);
        }
        self.start_scrubbing(index);
        self.check_recovered();
    }

    /// A volume that takes no writes: what was sealed on it durably, and is whole, is served. Nobody hears of the rest.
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
        self.fail_volume(index, "it takes no writes", &DiskError::ReadOnly(why.into()));
        self.install_recovered(index, r);
        self.out.disk(DiskRequest::Space { volume: index }, Then::Space { volume: index });
    }

    /// When the last volume is ready or failed, the server starts to talk.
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

/// A directory's entries; none if it is not there.
fn entries_or_none(result: DiskResult) -> Result<Vec<Entry>, DiskError> {
    match result {
        Ok(DiskOk::Entries(entries)) => Ok(entries),
        Err(DiskError::NotFound) => Ok(Vec::new()),
        Ok(_) => Err(DiskError::Io("the list yielded no entries".into())),
        Err(error) => Err(error),
    }
}
