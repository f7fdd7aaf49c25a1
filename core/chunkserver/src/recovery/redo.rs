//! Redo at startup: writes data and sidecars that are durable only in the journal back to their files.
//!
//! A chunk's bytes never change, so rewriting them is harmless whatever the crash left. A replica whose
//! sidecar agrees with the journal stays sealed. Its sidecar is rewritten too, since it may be only in the
//! page cache. One volume sync then makes all of it durable. If that fails, the journal keeps the data, and
//! the replica comes back unsealed and is sealed again.

use alloc::vec::Vec;
use bytes::Bytes;

use super::scan::{Phase, Recovery, lacks_checksums};
use super::verify::is_sealed;
use super::{RecoveryContext, start_disk_op};
use crate::context::Context;
use crate::journal::Replayed;
use crate::out::SyncMode;
use crate::replica::sidecar::{Sidecar, whole_crc};
use crate::volume::names;
use crate::volume::script::Script;
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::id::{BootId, ChunkId, ClusterId};
use cairn_core_types::invariant_violated;
use cairn_core_types::log::ScanEnd;
use cairn_core_types::machine::Level;
use cairn_core_types::reached;

/// The progress of one volume's redo.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Redo {
    waiting: Vec<ChunkId>,
    /// Rewritten but not yet synced.
    written: Vec<ChunkId>,
    in_flight: Option<ChunkId>,
    /// The volume is being synced.
    is_syncing: bool,
    end: Option<ScanEnd>,
}

impl Recovery {
    /// Returns whether a chunk's files must be rewritten from the journal.
    fn needs_redo(&self, chunk: ChunkId) -> bool {
        let is_logged = |r: &&Replayed| !r.pieces.is_empty() || r.sealed.is_some();
        let Some(replayed) = self.replay.replicas.get(&chunk).filter(is_logged) else { return false };
        let found = self.files.get(&chunk);
        let is_gone = found.is_none_or(|found| !found.meta && found.data.is_none());
        // A damaged sealed replica is rewritten too. It stays marked as damaged until the scrubber has
        // verified it.
        let is_known_damaged = replayed.sealed.is_none() && self.replay.damaged.contains_key(&chunk);
        if is_known_damaged || (is_gone && self.dropped.contains(&chunk)) {
            return false;
        }
        let Some(found) = found.filter(|found| is_sealed(found, Some(replayed))) else { return true };
        // A sidecar with a different length was synced after the data, so no redo is needed.
        let matches_journal = |sidecar: &Sidecar| {
            let sealed = sidecar.sealed;
            sealed.length == replayed.length && whole_crc(&replayed.crcs, replayed.length) == Some(sealed.crc)
        };
        found.sidecar.as_ref().map_or(replayed.sealed.is_some(), matches_journal)
    }

    /// Returns the sidecar of a sealed replica: the one on disk, or else one built from the journal.
    fn redone_sidecar(&self, cluster: ClusterId, chunk: ChunkId) -> Option<Sidecar> {
        let replayed = self.replay.replicas.get(&chunk)?;
        let found = self.files.get(&chunk).filter(|found| is_sealed(found, Some(replayed)));
        if let Some(mut sidecar) = found.and_then(|found| found.sidecar.clone()) {
            if lacks_checksums(&sidecar) {
                // A sealed replica is redone only if the journal's checksums add up to the sidecar's.
                sidecar.blocks = replayed.crcs.clone();
            }
            return Some(sidecar);
        }
        let blocks = replayed.crcs.clone();
        Some(Sidecar { cluster, sealed: replayed.sealed?, blocks, unsynced: None, journaled: false })
    }

    /// Returns the steps that rewrite a chunk's files.
    fn redo_steps(&self, volume: u16, cluster: ClusterId, boot: BootId, chunk: ChunkId) -> Script {
        let mut script = Script::default();
        let Some(replayed) = self.replay.replicas.get(&chunk) else { return script };
        script.step(DiskRequest::MakeDir(names::dir(volume, chunk)));
        for (offset, bytes) in &replayed.pieces {
            let path = names::data(volume, cluster, chunk);
            let offset = *offset;
            let data: Vec<Bytes> = alloc::vec![bytes.clone()];
            script.step(DiskRequest::Write { path, offset, data, create: true });
        }
        // Leave a sidecar alone if the journal could not recreate it: it may be durable already, and a crash
        // during the rewrite would lose it.
        if replayed.sealed.is_some()
            && let Some(sidecar) = self.redone_sidecar(cluster, chunk)
        {
            // Mark the sidecar as unsynced, in case the journal is lost before the volume is synced.
            let sidecar = Sidecar { unsynced: Some(boot), journaled: true, ..sidecar };
            let new = sidecar.stage(&mut script, volume, SyncMode::NoSync);
            script.step(DiskRequest::Rename { from: new, to: names::meta(volume, cluster, chunk) });
        }
        script
    }

    /// Starts the redo, after the journal has been replayed and before any chunk file is verified.
    pub(super) fn start_redo(&mut self, env: &mut RecoveryContext, volume: u16, end: ScanEnd) {
        for (chunk, replayed) in &mut self.replay.replicas {
            let found = self.files.get(chunk);
            let sidecar =
                found.filter(|found| is_sealed(found, Some(replayed))).and_then(|f| f.sidecar.as_ref());
            let is_own_sidecar =
                |sidecar: &&Sidecar| sidecar.journaled && sidecar.sealed.length == replayed.length;
            if let Some(sidecar) = sidecar.filter(is_own_sidecar)
                && replayed.sealed.is_none()
            {
                // The process died before the seal was journaled. The sidecar may be in pages that no sync
                // will ever write, so it must be redone too.
                reached!("recovery.seal_unlogged");
                replayed.sealed = Some(sidecar.sealed);
            }
            if !replayed.leaves_no_hole(found.and_then(|found| found.data).unwrap_or(0)) {
                // The file was removed or truncated from outside. A redo would leave a hole, and the file
                // would appear complete.
                reached!("recovery.redo_gap");
                replayed.pieces = Vec::new();
                replayed.sealed = None;
            }
        }
        for sidecar in self.files.values_mut().filter_map(|found| found.sidecar.as_mut()) {
            if sidecar.journaled {
                // A replica that is no longer in the journal has been synced.
                sidecar.unsynced = None;
                sidecar.journaled = false;
            }
        }
        let waiting = self.replay.replicas.keys().copied().filter(|chunk| self.needs_redo(*chunk)).collect();
        self.redo = Redo { waiting, end: Some(end), ..Redo::default() };
        self.phase = Phase::Redoing;
        self.next_redo(env, volume);
    }

    fn next_redo(&mut self, env: &mut RecoveryContext, volume: u16) {
        loop {
            if let Some(request) = self.script.next() {
                return start_disk_op(env.cx, volume, 0, request);
            }
            self.redo.written.extend(self.redo.in_flight.take());
            let Some(chunk) = self.redo.waiting.pop() else { break };
            reached!("recovery.redone");
            self.redo.in_flight = Some(chunk);
            self.script = self.redo_steps(
                volume,
                env.store.volumes[volume].identity().cluster,
                env.cx.setup.boot,
                chunk,
            );
        }
        if !self.redo.written.is_empty() && !self.redo.is_syncing {
            self.redo.is_syncing = true;
            return start_disk_op(env.cx, volume, 0, DiskRequest::SyncAll { volume });
        }
        let cluster = env.store.volumes[volume].identity().cluster;
        for chunk in core::mem::take(&mut self.redo.written) {
            let sidecar = self.redone_sidecar(cluster, chunk);
            let Some(replayed) = self.replay.replicas.get_mut(&chunk) else { continue };
            let ends = replayed.pieces.drain(..).map(|(offset, bytes)| offset + bytes.len() as u64);
            let found = self.files.entry(chunk).or_default();
            found.data = found.data.max(ends.max());
            if sidecar.is_some() {
                found.meta = true;
                found.unreadable = false;
                found.sidecar = sidecar;
            }
            self.dirs.insert(chunk.0 as u8);
        }
        let Some(end) = self.redo.end.take() else {
            return invariant_violated!(env.cx.out, "the redo of volume {volume} has ended twice");
        };
        self.renew_journal(env, volume, &end);
    }

    pub(super) fn on_redo_step(&mut self, env: &mut RecoveryContext, volume: u16, result: DiskResult) {
        let checked = if self.redo.is_syncing { result.map(drop) } else { self.script.check(&result) };
        if let Err(error) = checked {
            reached!("recovery.not_redone");
            self.script = Script::default();
            let failed =
                if self.redo.is_syncing { core::mem::take(&mut self.redo.written) } else { Vec::new() };
            for chunk in failed.into_iter().chain(self.redo.in_flight.take()) {
                self.on_redo_failed(env.cx, volume, chunk, &error);
            }
        }
        self.next_redo(env, volume);
    }

    /// Handles a failed redo: the journal remains the only durable copy of the data.
    fn on_redo_failed(&mut self, cx: &mut Context, volume: u16, chunk: ChunkId, error: &DiskError) {
        let text = alloc::format!("volume {volume}: {chunk} could not be written from the journal: {error}");
        cx.out.note(Level::Warn, text);
        if let Some(found) = self.files.get_mut(&chunk) {
            found.sidecar = None;
        }
        // Do not persist damage for this replica, because the next startup's redo may succeed.
        self.unreadable_chunks.insert(chunk);
    }
}
