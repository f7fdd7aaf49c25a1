//! Applies block reports and reports of single replicas.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::rows::Replicas;
use super::{Expected, Locations, Quality, Replica, ReportProgress, plain_target, quality};
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{END_OF_REPORT, Medium, RangeDigest, ReplicaReport, ReplicaState, digest_of};
use cairn_core_types::reached;

/// The maximum number of replicas that one page removes by omitting them, which bounds the time for a page.
pub(super) const MAX_OMISSIONS: Limit<usize> = Limit::new("reports.omissions", 10_000, 1);

/// The message in which a server has named replicas.
#[derive(Clone, Copy)]
struct ReportSource {
    server: ServerId,
    /// See [`Replica::required_from_report`]. `None` if every later page was built after this message.
    required_from_report: Option<u64>,
    /// The number of the block report, if that lists all the server's replicas of the chunk.
    complete_in: Option<u64>,
}

/// One message of a block report.
pub(crate) struct BlockReportPart<'a> {
    pub(crate) number: u64,
    pub(crate) replicas: &'a [ReplicaReport],
    pub(crate) last: bool,
}

/// The result of applying a page of a block report.
#[derive(Debug, Default)]
pub(crate) struct PageOutcome {
    /// The reported replicas that may need action.
    pub(crate) to_examine: Vec<ReplicaReport>,
    /// The page omitted too many replicas to remove them one by one. As after the server's death, its other
    /// replicas no longer count either, and it must report again.
    pub(crate) needs_new_report: bool,
}

impl Locations {
    /// Records a replica that its server has reported outside a block report.
    pub(crate) fn set_reported(&mut self, server: ServerId, report: ReplicaReport, expected: Expected) {
        if !self.progress.get(&server).is_some_and(|progress| progress.is_paged) {
            return self.set(server, report, expected);
        }
        let source = ReportSource { server, required_from_report: None, complete_in: None };
        self.record_replicas(source, &[report], |_| expected);
    }

    /// Records a replica that a block report need not contain if it is already in progress.
    pub(crate) fn set(&mut self, server: ServerId, report: ReplicaReport, expected: Expected) {
        let required_from_report = Some(self.progress.get(&server).map_or(0, |p| p.number).saturating_add(2));
        self.record_replicas(
            ReportSource { server, required_from_report, complete_in: None },
            &[report],
            |_| expected,
        );
    }

    /// Starts a report that the master fetches, and returns its number.
    pub(crate) fn begin_paged_report(&mut self, server: ServerId) -> u64 {
        self.digests.merge_small_ranges(server);
        let progress = self.progress.entry(server).or_default();
        progress.number = progress.number.saturating_add(1);
        progress.is_paged = true;
        progress.number
    }

    /// Records that the pages and digests of one report have covered all chunk ids.
    pub(crate) fn finish_paged_report(&mut self, server: ServerId) {
        self.progress.entry(server).or_default().has_full_report = true;
    }

    /// Returns the ranges for a request of the page that begins at `first`.
    pub(crate) fn known_ranges(&self, server: ServerId, first: ChunkId) -> Vec<RangeDigest> {
        self.digests.ranges_from(server, first, self.hinted.contains_key(&server))
    }

    /// Applies one part of a block report that the server has sent unasked. Each part continues the previous
    /// one.
    pub(crate) fn report_part(
        &mut self,
        server: ServerId,
        part: BlockReportPart<'_>,
        expected: impl Fn(ChunkId) -> Expected,
    ) -> PageOutcome {
        let mut progress = self.progress.get(&server).copied().unwrap_or_default();
        if progress.number != part.number {
            let number = part.number;
            progress = ReportProgress { number, reconciled_to: None, began_before_death: false, ..progress };
        }
        progress.has_full_report |= part.last && !progress.began_before_death;
        let highest = part.replicas.iter().map(|replica| replica.chunk).max().unwrap_or_default();
        let upto = if part.last { END_OF_REPORT } else { highest };
        let from = progress.reconciled_to.map_or(ChunkId::MIN, |c| ChunkId(c.0.saturating_add(1)));
        progress.reconciled_to = Some(upto.max(progress.reconciled_to.unwrap_or_default()));
        self.progress.insert(server, progress);
        let ids = from..=upto;
        if self
            .digests
            .get(server, &ids)
            .is_some_and(|known| known == digest_of(part.replicas.iter().copied()))
        {
            reached!("locations.page_unchanged");
            return PageOutcome::default();
        }
        self.report_range(server, ids, part, expected)
    }

    /// Applies a page that lists all of a server's replicas with the chunk ids `ids`. Those that it omits are
    /// removed.
    pub(crate) fn report_range(
        &mut self,
        server: ServerId,
        ids: RangeInclusive<ChunkId>,
        part: BlockReportPart<'_>,
        expected: impl Fn(ChunkId) -> Expected,
    ) -> PageOutcome {
        self.progress.entry(server).or_default().pages += 1;
        let number = part.number;
        let mut replicas = Cow::Borrowed(part.replicas);
        if !replicas.is_sorted_by_key(|replica| replica.chunk) {
            replicas.to_mut().sort_by_key(|replica| replica.chunk);
        }
        let mut outcome = PageOutcome::default();
        if !ids.is_empty() {
            let mut omitted = self.omitted(server, &ids, &replicas);
            if omitted.len() > MAX_OMISSIONS.get() {
                self.server_died(server);
                omitted.clear();
                outcome.needs_new_report = true;
            }
            let held = self.by_server.get(&server).into_iter().flat_map(|chunks| chunks.from(*ids.start()));
            let rows = held.take_while(|chunk| chunk <= ids.end()).map(|chunk| self.rows.get(chunk));
            self.digests.define(server, &ids, rows);
            // Replicas that were reported before the first fetch got a grace, in case the server sends pages
            // unasked.
            let is_first_fetched =
                number == 1 && self.progress.get(&server).is_some_and(|progress| progress.is_paged);
            let due = number + u64::from(is_first_fetched);
            for chunk in omitted {
                let is_retained = |r: &Replica| r.server != server || r.required_from() > due;
                if self.retain(server, chunk, expected(chunk), is_retained) {
                    reached!("locations.unreported");
                }
            }
        }
        let source = ReportSource {
            server,
            required_from_report: Some(number.saturating_add(1)),
            complete_in: (!ids.is_empty()).then_some(number),
        };
        let is_ordinary = !ids.is_empty()
            && self.progress.get(&server).is_some_and(|progress| number <= progress.number)
            && !self.index.is_draining(server)
            && !self.is_dropping(server);
        for reported in replicas.chunk_by(|a, b| a.chunk == b.chunk) {
            if is_ordinary
                && let [report] = reported
                && self.add_good_replica(server, report, &expected)
            {
                continue;
            }
            if self.record_replicas(source, reported, &expected) {
                outcome.to_examine.extend_from_slice(reported);
            }
        }
        outcome
    }

    /// Records a listed replica if it is new, good and counts, like all others of its chunk. Returns whether it
    /// did. Nearly every replica of a first report takes this shortcut past [`Self::record_replicas`].
    fn add_good_replica(
        &mut self,
        server: ServerId,
        report: &ReplicaReport,
        expected: impl Fn(ChunkId) -> Expected,
    ) -> bool {
        if report.state != ReplicaState::Sealed
            || self.read_only_volumes.contains(&report.volume)
            || self.media.get(&report.volume) == Some(&Medium::Ram)
        {
            return false;
        }
        let chunk = report.chunk;
        let plain_target = || {
            let expected = expected(chunk);
            if quality(report, expected) == Quality::Good { plain_target(expected) } else { 0 }
        };
        let Some((old, new)) = self.rows.append(server, report, plain_target) else { return false };
        self.index.reclassify(chunk, old, new);
        self.by_server.entry(server).or_default().insert(chunk);
        self.digests.add_settled(server, report);
        self.note_change(chunk);
        true
    }

    /// Returns the server's known chunks among `ids` that `listed` lacks. It stops after [`MAX_OMISSIONS`]
    /// and one.
    fn omitted(
        &self,
        server: ServerId,
        ids: &RangeInclusive<ChunkId>,
        listed: &[ReplicaReport],
    ) -> Vec<ChunkId> {
        let mut reported = listed.iter().map(|replica| replica.chunk).peekable();
        let is_omitted = |chunk: &ChunkId| {
            while reported.next_if(|next| next < chunk).is_some() {}
            // The chunks of a lost volume stay in `by_server` until they are reindexed.
            reported.peek() != Some(chunk)
                && self.rows.get(*chunk).replicas.iter().any(|replica| replica.server == server)
        };
        let known = self.by_server.get(&server).into_iter().flat_map(|chunks| chunks.from(*ids.start()));
        known
            .take_while(|chunk| chunk <= ids.end())
            .filter(is_omitted)
            .take(MAX_OMISSIONS.get() + 1)
            .collect()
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
        let old = self.rows.get(chunk);
        let health = old.health;
        let mut replicas = old.replicas.clone();
        let mut changed = false;
        if let Some(number) = complete_in {
            let is_reported = |volume| reported.iter().any(|report| report.volume == volume);
            let before = replicas.len();
            replicas
                .retain(|r| r.server != server || r.required_from() > number || is_reported(r.report.volume));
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
            self.store(chunk, &old, replicas, expected(chunk));
        }
        changed || !health.is_readable() || self.index.needs_replica_cleanup(chunk)
    }

    /// Inserts or updates one replica in `replicas`. Returns whether anything changed.
    fn upsert_replica(&self, replicas: &mut Replicas, source: ReportSource, report: ReplicaReport) -> bool {
        let ReportSource { server, required_from_report, complete_in } = source;
        let in_report = complete_in.is_some();
        let known = replicas.iter_mut().find(|r| r.server == server && r.report.volume == report.volume);
        let required_before = known.as_ref().map_or(0, |replica| replica.required_from());
        let required_from_report = required_from_report.map_or(0, |number| number.max(required_before));
        let current_report = self.progress.get(&server).map_or(0, |progress| progress.number);
        // A replica from one report must be in the next. That is the default, stored as 0.
        let is_default = in_report && required_from_report <= current_report.saturating_add(1);
        let new = Replica {
            server,
            report,
            required_from_report: if is_default { 0 } else { required_from_report },
            confirmed: true,
            is_hint: false,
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
