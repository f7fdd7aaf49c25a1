//! The operations on a write stream that both the pipeline and jobs need: acknowledging written records, and
//! stopping the stream.

use alloc::format;
use alloc::vec::Vec;

use super::Store;
use crate::context::Context;
use crate::journal::Record;
use crate::replica::Replica;
use crate::replica::records::JournalEntry;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, ChunkVersion};
use cairn_core_types::invariant;
use cairn_core_types::machine::Level;

impl Store {
    /// Extends a replica's acknowledged prefix by the written records up to `end`, and returns the journal
    /// records for that.
    pub(crate) fn extend_prefix(
        &mut self,
        cx: &Context,
        chunk: ChunkId,
        end: u64,
        journaled: JournalEntry,
    ) -> Vec<Record> {
        let Some(replica) = self.replicas.get_mut(&chunk) else { return Vec::new() };
        let before = replica.length;
        let records = replica.extend_prefix(end, journaled);
        let volume = replica.volume;
        let added_bytes = replica.length.saturating_sub(before);
        self.volumes.charge_bytes(volume, added_bytes);
        if journaled == JournalEntry::Data && !records.is_empty() {
            self.write_back_later(cx, volume, chunk, added_bytes);
        }
        records
    }

    /// Excludes the chunk from a running block report scan, whose listing may show less than the new
    /// acknowledged length.
    pub(crate) fn exclude_from_report_scan(&mut self, chunk: ChunkId) {
        self.changes.touch(chunk);
    }

    /// Stops the stream and reports the error to its writers.
    pub(crate) fn fail_stream(&mut self, cx: &mut Context, chunk: ChunkId, error: ChunkError) {
        let Some(replica) = self.replicas.get_mut(&chunk) else { return };
        let version = replica.version;
        let Some(stream) = replica.stream().filter(|stream| !stream.stopped) else { return };
        let upstream = stream.upstream.clone();
        let gate = stream.gate.take();
        stream.stop();
        cx.out.note(Level::Info, format!("{chunk} {version}: stream stopped: {error}"));
        match gate {
            Some(gate) => gate.close(cx, chunk, version, &error),
            None => cx.send_failed(upstream, chunk, version, error),
        }
    }

    /// Fences the replica in memory. Returns true if its stream has no disk operation in flight.
    pub(crate) fn fence_in_memory(
        &mut self,
        cx: &mut Context,
        chunk: ChunkId,
        version: ChunkVersion,
    ) -> bool {
        let Some(replica) = self.replicas.get_mut(&chunk) else { return true };
        replica.mark_fenced();
        let Some(unsealed) = replica.unsealed.as_mut() else { return true };
        if unsealed.fence < Some(version) {
            unsealed.fence = Some(version);
            unsealed.fence_logged = false;
        }
        let Some(stream) = unsealed.stream.as_mut() else { return true };
        let is_idle = stream.stop();
        if let Some(gate) = stream.gate.take() {
            gate.close(cx, chunk, version, &ChunkError::Fenced { chunk, version });
        }
        is_idle
    }

    /// Ends the stream and adds its written data to the acknowledged prefix. That data must be synced
    /// already, or small enough to be journaled. Returns the records to log.
    pub(crate) fn end_stream(&mut self, cx: &Context, chunk: ChunkId) -> Vec<Record> {
        invariant!(
            self.replicas.get(&chunk).is_none_or(Replica::is_quiesced),
            "{chunk} is still being written"
        );
        let is_synced = self
            .replicas
            .get_mut(&chunk)
            .and_then(|r| r.stream())
            .is_some_and(|stream| stream.synced_after_stop);
        let with_bytes = !is_synced && self.can_journal_data(cx, chunk);
        let journaled = if with_bytes { JournalEntry::Data } else { JournalEntry::LengthOnly };
        let records = self.extend_prefix(cx, chunk, u64::MAX, journaled);
        if !records.is_empty() {
            self.exclude_from_report_scan(chunk);
        }
        if let Some(replica) = self.replicas.get_mut(&chunk)
            && let Some(unsealed) = replica.unsealed.as_mut()
            && let Some(stream) = unsealed.stream.take()
        {
            unsealed.has_surplus = stream.staged_end > replica.length;
            unsealed.is_journal_ahead = stream.early.is_some_and(|early| early.end > replica.length);
        }
        self.replicas.remove_open(chunk);
        records
    }
}
