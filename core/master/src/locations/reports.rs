//! Applies block reports and reports of single replicas.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::rows::{Replicas, Row};
use super::{Expected, Locations, Replica, ReportProgress};
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::message::ReplicaReport;
use cairn_core_types::reached;

/// The message in which a server has named replicas.
#[derive(Clone, Copy)]
struct ReportSource {
    server: ServerId,
    /// See [`Replica::required_from_report`].
    required_from_report: u64,
    /// The number of the block report, if that lists all the server's replicas of the chunk.
    complete_in: Option<u64>,
}

/// One message of a block report.
pub(crate) struct BlockReportPart<'a> {
    pub(crate) number: u64,
    pub(crate) replicas: &'a [ReplicaReport],
    pub(crate) last: bool,
}

impl Locations {
    /// Records a replica that was reported outside a block report. A report that is already in progress need
    /// not contain it.
    pub(crate) fn set(&mut self, server: ServerId, report: ReplicaReport, expected: Expected) {
        let required_from_report = self.progress.get(&server).map_or(0, |p| p.number).saturating_add(2);
        self.record_replicas(
            ReportSource { server, required_from_report, complete_in: None },
            &[report],
            |_| expected,
        );
    }

    /// Applies one part of a block report, which lists replicas in chunk order. Replicas that the report
    /// omits are removed. Returns the reported replicas that may need action.
    pub(crate) fn report_part(
        &mut self,
        server: ServerId,
        part: BlockReportPart<'_>,
        expected: impl Fn(ChunkId) -> Expected,
    ) -> Vec<ReplicaReport> {
        let BlockReportPart { number, replicas, last } = part;
        let mut progress = self.progress.get(&server).copied().unwrap_or_default();
        if progress.number != number {
            progress = ReportProgress { number, reconciled_to: None, began_before_death: false, ..progress };
        }
        progress.has_full_report |= last && !progress.began_before_death;
        let mut replicas = Cow::Borrowed(replicas);
        if !replicas.is_sorted_by_key(|replica| replica.chunk) {
            replicas.to_mut().sort_by_key(|replica| replica.chunk);
        }
        let upto = if last { ChunkId(u64::MAX) } else { replicas.last().map_or(ChunkId(0), |r| r.chunk) };
        let from = progress.reconciled_to.map_or(ChunkId(0), |c| ChunkId(c.0.saturating_add(1)));
        progress.reconciled_to = Some(upto.max(progress.reconciled_to.unwrap_or_default()));
        self.progress.insert(server, progress);
        let reconciles = from <= upto;
        if reconciles {
            let mut reported = replicas.iter().map(|replica| replica.chunk).peekable();
            let is_omitted = |chunk: &ChunkId| {
                while reported.next_if(|next| next < chunk).is_some() {}
                reported.peek() != Some(chunk)
            };
            let known = self.by_server.get(&server).into_iter().flat_map(|chunks| chunks.from(from));
            let omitted: Vec<ChunkId> = known.take_while(|chunk| *chunk <= upto).filter(is_omitted).collect();
            for chunk in omitted {
                let is_retained = |r: &Replica| r.server != server || r.required_from_report > number;
                if self.retain(server, chunk, expected(chunk), is_retained) {
                    reached!("locations.unreported");
                }
            }
        }
        let mut to_examine = Vec::new();
        let source = ReportSource {
            server,
            required_from_report: number.saturating_add(1),
            complete_in: reconciles.then_some(number),
        };
        for reported in replicas.chunk_by(|a, b| a.chunk == b.chunk) {
            if self.record_replicas(source, reported, &expected) {
                to_examine.extend_from_slice(reported);
            }
        }
        to_examine
    }

    /// Records a server's replicas of one chunk. Returns whether the chunk may need action.
    fn record_replicas(
        &mut self,
        source: ReportSource,
        reported: &[ReplicaReport],
        expected: impl Fn(ChunkId) -> Expected,
    ) -> bool {
        let ReportSource { server, complete_in, .. } = source;
        let Some(chunk) = reported.first().map(|report| report.chunk) else { return false };
        let Row { health, mut replicas } = self.rows.get(chunk);
        let mut changed = false;
        if let Some(number) = complete_in {
            let is_reported = |volume| reported.iter().any(|report| report.volume == volume);
            let before = replicas.len();
            replicas.retain(|r| {
                r.server != server || r.required_from_report > number || is_reported(r.report.volume)
            });
            changed = replicas.len() != before;
        }
        if self.unacknowledged_drops.contains(&(server, chunk)) {
            reached!("locations.leaving");
        } else {
            for &report in reported {
                changed |= self.upsert_replica(&mut replicas, source, report);
            }
        }
        if changed {
            self.update_server_index(server, chunk, &replicas);
            self.store(chunk, health, replicas, expected(chunk));
        }
        changed || !health.is_readable() || self.index.needs_replica_cleanup(chunk)
    }

    /// Inserts or updates one replica in `replicas`. Returns whether anything changed.
    fn upsert_replica(&self, replicas: &mut Replicas, source: ReportSource, report: ReplicaReport) -> bool {
        let ReportSource { server, required_from_report, complete_in } = source;
        let in_report = complete_in.is_some();
        let known = replicas.iter_mut().find(|r| r.server == server && r.report.volume == report.volume);
        let required_from_report =
            known.as_ref().map_or(0, |replica| replica.required_from_report).max(required_from_report);
        let current_report = self.progress.get(&server).map_or(0, |progress| progress.number);
        // A replica from one report must be in the next. That is the default, stored as 0.
        let is_default = in_report && required_from_report <= current_report.saturating_add(1);
        let new = Replica {
            server,
            report,
            required_from_report: if is_default { 0 } else { required_from_report },
            confirmed: true,
        };
        match known {
            Some(replica) => core::mem::replace(replica, new) != new,
            None => {
                replicas.push(new);
                true
            }
        }
    }
}
