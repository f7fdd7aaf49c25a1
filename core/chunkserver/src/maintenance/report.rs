//! Block reports: the server scans its directories for missing files, and then reports its replicas to the
//! master.
//!
//! The leader fetches a report page by page, and only the pages that differ from what it knows. A master of
//! an earlier release is sent all pages at once. See `docs/internals/block-reports.md`.

use core::hash::{Hash, Hasher};
use core::ops::RangeInclusive;

use super::scan::Scanner;
use crate::context::Context;
use crate::event::Event;
use crate::out::ScanTarget;
use crate::replica::changes::Changes;
use crate::store::Store;
use crate::store::status::replica_report;
use cairn_core_types::disk::DiskResult;
use cairn_core_types::id::ChunkId;
use cairn_core_types::limits::REPLICAS_PER_REPORT_PAGE;
use cairn_core_types::message::{
    END_OF_REPORT, FromServer, RangeDigest, ReplicaReport, ReplicaState, answer_page_request,
};

/// The state of block reporting.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reports {
    scanner: Scanner,
    /// Whether the master of this session fetches the pages.
    is_paged: bool,
    /// The number of complete reports in this session.
    completed: u64,
}

impl Reports {
    pub(crate) fn begin_session(&mut self, is_paged: bool) {
        self.is_paged = is_paged;
        self.completed = 0;
    }

    pub(crate) fn fingerprint<H: Hasher>(&self, changes: &Changes, state: &mut H) {
        (self.is_paged, self.completed).hash(state);
        self.scanner.fingerprint(changes, state);
    }

    /// Starts a scan, unless one is running.
    pub(crate) fn start_report(&mut self, cx: &mut Context, store: &mut Store) {
        if self.scanner.start(cx, store) {
            self.on_scanned(cx, store);
        }
    }

    /// Lets a running scan end without a volume that hangs.
    pub(crate) fn skip_hung_volume(&mut self, cx: &mut Context, store: &mut Store, volume: u16) {
        if self.scanner.skip_volume(cx, store, volume) {
            self.on_scanned(cx, store);
        }
    }

    pub(crate) fn on_report_list(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        target: ScanTarget<Option<u8>>,
        result: DiskResult,
    ) {
        if self.scanner.on_list(cx, store, target, result) {
            self.on_scanned(cx, store);
        }
    }

    pub(crate) fn on_report_stamp(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        target: ScanTarget<u8>,
        result: DiskResult,
    ) {
        if self.scanner.on_stamp(cx, store, target, result) {
            self.on_scanned(cx, store);
        }
    }

    fn on_scanned(&mut self, cx: &mut Context, store: &Store) {
        if cx.session_id().is_none() {
            return;
        }
        if self.is_paged {
            return cx.send_to_master(FromServer::ReportReady);
        }
        let report = self.completed + 1;
        let mut remaining = reported_in(store, ChunkId::MIN..=END_OF_REPORT).peekable();
        loop {
            let replicas = remaining.by_ref().take(REPLICAS_PER_REPORT_PAGE.get()).collect();
            let last = remaining.peek().is_none();
            cx.send_to_master(FromServer::BlockReport { report, replicas, last });
            if last {
                return self.on_reported(cx);
            }
        }
    }

    /// Handles [`cairn_core_types::message::ToServer::RequestPage`].
    pub(crate) fn on_page_request(&mut self, cx: &mut Context, store: &Store, request: PageRequest<'_>) {
        let PageRequest { report, first, ranges } = request;
        let page = answer_page_request(report, first, ranges, |ids| reported_in(store, ids));
        let is_last = matches!(page, FromServer::ReportPage { last: END_OF_REPORT, .. });
        cx.send_to_master(page);
        if is_last {
            self.on_reported(cx);
        }
    }

    /// Sends a heartbeat after the first block report of a session. The master's response names the run to
    /// persist.
    fn on_reported(&mut self, cx: &mut Context) {
        self.completed += 1;
        if self.completed == 1 {
            cx.emit(Event::HeartbeatDue);
        }
    }
}

/// The fields of [`cairn_core_types::message::ToServer::RequestPage`].
#[derive(Clone, Copy)]
pub(crate) struct PageRequest<'a> {
    pub(crate) report: u64,
    pub(crate) first: ChunkId,
    pub(crate) ranges: &'a [RangeDigest],
}

/// Handles [`cairn_core_types::message::ToServer::FindReplicas`].
pub(crate) fn find_replicas(cx: &mut Context, store: &Store, chunks: &[ChunkId]) {
    for replica in chunks.iter().flat_map(|chunk| reported_in(store, *chunk..=*chunk)) {
        if matches!(replica.state, ReplicaState::Sealed | ReplicaState::Fenced) {
            cx.send_to_master(FromServer::ReplicaChanged(replica));
        }
    }
}

/// Returns the replicas that a report lists for a range of chunk ids.
fn reported_in(store: &Store, ids: RangeInclusive<ChunkId>) -> impl Iterator<Item = ReplicaReport> {
    let kept = store.replicas.range(ids).filter(|(chunk, _)| is_reported(store, **chunk));
    kept.map(|(chunk, r)| replica_report(*chunk, r, store.volumes[r.volume].identity().volume))
}

fn is_reported(store: &Store, chunk: ChunkId) -> bool {
    !store.locks.is_leaving(chunk) && !store.is_on_hung_volume(chunk)
}
