//! Serves the list of extents to a compactor, page by page. A request that has waited
//! [`POLL_TIMEOUT`] gets an empty page.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::{GarbageCollector, List, ScanQuery, bytes_of};
use crate::cluster::Cluster;
use crate::compaction::{Compaction, Pace};
use crate::context::outbox::Outbox;
use crate::context::{Context, MAX_PAGE};
use cairn_core_types::id::{ClientId, FileId, Peer, RequestId};
use cairn_core_types::message::{Identity, LivePart, MasterReply, PartPlace};
use cairn_core_types::time::{Span, Time};

/// A compactor that waits for the search or for its next step gets an empty page after this time, and requests
/// again. Its operation timeout therefore limits neither.
const POLL_TIMEOUT: Span = Span::from_ms(1_000);
/// The cursor offset that follows the last page of a truncated list. It requests a new list.
const MORE: u64 = u64::MAX;
/// The cursor that follows an empty page while the search is running.
const SEARCHING: PartPlace = PartPlace { file: FileId(0), offset: MORE - 1 };

/// A request for the next page of the list.
#[derive(Clone, Debug, Hash)]
pub(super) struct PageRequest {
    from: Peer,
    asked: (ClientId, RequestId),
    at: Time,
    after: PartPlace,
    limit: usize,
}

impl GarbageCollector {
    /// Handles [`cairn_core_types::message::MasterRequest::ListParts`].
    pub(crate) fn on_list_parts(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        compaction: &mut Compaction,
        (from, asked): (Peer, (ClientId, RequestId)),
        identity: &Identity,
        (after, limit, dead_percent): (Option<PartPlace>, u32, u8),
        out: &mut Outbox,
    ) {
        if let Err(error) = cx.catalog.require_root(identity) {
            return out.reply(from, asked.1, Err(error));
        }
        cluster.record_compactor(cx, asked.0);
        self.listed = cx.now;
        let limit = limit.clamp(1, MAX_PAGE) as usize;
        let about = ScanQuery::Parts { dead_percent, limit };
        let after = match after {
            Some(SEARCHING) => self.start_of_list(asked.0, &about),
            after => after.filter(|after| after.offset != MORE),
        };
        match after {
            Some(after) => {
                self.serve_page(
                    cx,
                    cluster,
                    compaction,
                    PageRequest { from, asked, at: cx.now, after, limit },
                    out,
                );
            }
            None => self.on_scan_query(cx, from, asked, about, out),
        }
    }

    /// Returns the cursor of the first page, if the search for this query of `client` has finished.
    fn start_of_list(&self, client: ClientId, about: &ScanQuery) -> Option<PartPlace> {
        let is_listed = self.list.query.as_ref().is_some_and(|(owner, its)| *owner == client && its == about);
        is_listed.then_some(PartPlace { file: FileId(self.list.since), offset: 0 })
    }

    /// Sends an empty page to each compactor that has waited [`POLL_TIMEOUT`] for its search.
    pub(super) fn send_empty_pages(&mut self, now: Time, out: &mut Outbox) {
        for query in self.questions.iter_mut().filter(|it| matches!(it.about, ScanQuery::Parts { .. })) {
            if query.unanswered_since.take_if(|since| now >= *since + POLL_TIMEOUT).is_some() {
                query.empty_page_at = now;
                let page = MasterReply::Parts { parts: Vec::new(), next: Some(SEARCHING) };
                out.reply(query.from.clone(), query.asked.1, Ok(page));
            }
        }
    }

    /// Responds with the next page. At the end of a step, this waits until the new stripes allow another one.
    fn serve_page(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        compaction: &mut Compaction,
        request: PageRequest,
        out: &mut Outbox,
    ) {
        let (list, after) = (&self.list, request.after);
        let is_at_step = after.file.0 == list.since && after.offset >= list.released as u64;
        if let Some(next) = list.steps.as_ref().filter(|_| is_at_step).map(|steps| steps.front().copied()) {
            let pace =
                compaction.pace_compaction(cx, cluster, request.asked.0, next, self.has_list_request(), out);
            let list = &mut self.list;
            match pace {
                Pace::Continue => {
                    let step = list.steps.as_mut().and_then(VecDeque::pop_front);
                    list.released = step.map_or(list.released, |step| step.end);
                }
                Pace::Wait if cx.now < request.at + POLL_TIMEOUT => {
                    // A request that is displaced is repeated by its client.
                    self.waiting = Some(request);
                    return;
                }
                Pace::Wait => {}
                Pace::Replan | Pace::Stop => {
                    let has_more = pace == Pace::Replan || list.is_cut && next.is_none();
                    *list = List::default();
                    let next = has_more.then_some(PartPlace { offset: MORE, ..after });
                    let end = MasterReply::Parts { parts: Vec::new(), next };
                    return out.reply(request.from, request.asked.1, Ok(end));
                }
            }
        }
        let page = self.next_extent_page(cx, compaction, after, request.limit);
        out.reply(request.from, request.asked.1, Ok(page));
    }

    pub(crate) fn respond_to_waiting_compactor(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        compaction: &mut Compaction,
        out: &mut Outbox,
    ) {
        if let Some(request) = self.waiting.take() {
            self.serve_page(cx, cluster, compaction, request, out);
        }
    }

    /// Returns a page of the result of [`ScanQuery::Parts`].
    pub(super) fn next_extent_page(
        &mut self,
        cx: &Context,
        compaction: &mut Compaction,
        after: PartPlace,
        limit: usize,
    ) -> MasterReply {
        let list = &mut self.list;
        if after.file.0 != list.since {
            return MasterReply::Parts { parts: Vec::new(), next: None };
        }
        let from = after.offset as usize;
        let parts: Vec<LivePart> =
            list.parts[..list.released].iter().skip(from).take(limit).copied().collect();
        compaction.on_listed(cx.now, &parts);
        let bytes = bytes_of(&parts).min(list.left);
        list.left -= bytes;
        self.handed_out += bytes;
        let (file, end) = (FileId(list.since), from.saturating_add(parts.len()));
        let next = match end < list.parts.len() || list.steps.is_some() {
            true => Some(PartPlace { file, offset: end as u64 }),
            false => (list.is_cut && !parts.is_empty()).then_some(PartPlace { file, offset: MORE }),
        };
        MasterReply::Parts { parts, next }
    }
}
