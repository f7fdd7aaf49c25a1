//! Serves the list of extents to a compactor, page by page. A request that has waited
//! [`POLL_TIMEOUT`] gets an empty page.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::{ExtentList, GarbageCollector, GcEnv, ScanQuery, bytes_of};
use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::compaction::{Compaction, Pace, StepRequest};
use crate::context::outbox::Outbox;
use crate::context::{Context, MAX_PAGE};
use cairn_core_types::id::{ClientId, FileId};
use cairn_core_types::message::{LivePart, MasterReply, PartPlace};
use cairn_core_types::time::{Span, Time};

/// A compactor that waits for the search or for its next step gets an empty page after this time, and
/// requests again. Its operation timeout therefore limits neither.
const POLL_TIMEOUT: Span = Span::from_ms(1_000);
/// The cursor offset that follows the last page of a truncated list. It requests a new list.
const NEXT_LIST_OFFSET: u64 = u64::MAX;
/// The cursor that follows an empty page while the search is running.
const SEARCHING: PartPlace = PartPlace { file: FileId::NONE, offset: NEXT_LIST_OFFSET - 1 };

/// A request for the next page of the list.
#[derive(Clone, Debug, Hash)]
pub(super) struct PageRequest {
    caller: Caller,
    at: Time,
    after: PartPlace,
    limit: usize,
}

/// See [`cairn_core_types::message::MasterRequest::ListParts`].
pub(crate) struct ListPartsArgs {
    pub(crate) after: Option<PartPlace>,
    pub(crate) limit: u32,
    pub(crate) dead_percent: u8,
}

impl GarbageCollector {
    pub(crate) fn on_list_parts(
        &mut self,
        env: &mut GcEnv<'_>,
        cluster: &mut Cluster,
        caller: Caller,
        args: ListPartsArgs,
    ) {
        let ListPartsArgs { after, limit, dead_percent } = args;
        let cx = env.cx;
        if let Err(error) = cx.catalog.require_root(&caller.identity) {
            return env.out.respond(&caller, Err(error));
        }
        cluster.record_compactor(cx, caller.key.client);
        self.last_page_request = cx.now;
        let limit = limit.clamp(1, MAX_PAGE.get()) as usize;
        let subject = ScanQuery::Parts { dead_percent, limit };
        let after = match after {
            Some(SEARCHING) => self.start_of_list(caller.key.client, &subject),
            after => after.filter(|after| after.offset != NEXT_LIST_OFFSET),
        };
        match after {
            Some(after) => {
                self.serve_page(env, cluster, PageRequest { caller, at: cx.now, after, limit });
            }
            None => self.on_scan_query(cx, caller, subject, env.out),
        }
    }

    /// Returns the cursor of the first page, if the search for this query of `client` has finished.
    fn start_of_list(&self, client: ClientId, subject: &ScanQuery) -> Option<PartPlace> {
        let is_listed = self
            .list
            .query
            .as_ref()
            .is_some_and(|(owner, listed_subject)| *owner == client && listed_subject == subject);
        is_listed.then_some(PartPlace { file: FileId(self.list.since), offset: 0 })
    }

    /// Sends an empty page to each compactor that has waited [`POLL_TIMEOUT`] for its search.
    pub(super) fn send_empty_pages(&mut self, now: Time, out: &mut Outbox) {
        for query in self.queries.iter_mut().filter(|query| matches!(query.subject, ScanQuery::Parts { .. }))
        {
            if query.unanswered_since.take_if(|since| now >= *since + POLL_TIMEOUT).is_some() {
                query.empty_page_at = now;
                let page = MasterReply::Parts { parts: Vec::new(), next: Some(SEARCHING) };
                out.respond(&query.caller, Ok(page));
            }
        }
    }

    /// Responds with the next page. At the end of a step, this waits until the new stripes allow another one.
    fn serve_page(&mut self, env: &mut GcEnv<'_>, cluster: &Cluster, request: PageRequest) {
        let cx = env.cx;
        let list = &self.list;
        let after = request.after;
        let is_at_step = after.file.0 == list.since && after.offset >= list.released as u64;
        if is_at_step && let Some(steps) = &list.steps {
            let next = steps.front().copied();
            let pace = env.compaction.pace_compaction(
                cx,
                cluster,
                StepRequest {
                    compactor: request.caller.key.client,
                    next_step: next,
                    has_list_request: self.has_list_request(),
                },
                env.out,
            );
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
                    *list = ExtentList::default();
                    let next = has_more.then_some(PartPlace { offset: NEXT_LIST_OFFSET, ..after });
                    let end = MasterReply::Parts { parts: Vec::new(), next };
                    return env.out.respond(&request.caller, Ok(end));
                }
            }
        }
        let page = self.next_extent_page(cx, env.compaction, after, request.limit);
        env.out.respond(&request.caller, Ok(page));
    }

    pub(crate) fn respond_to_waiting_compactor(&mut self, env: &mut GcEnv<'_>, cluster: &Cluster) {
        if let Some(request) = self.waiting.take() {
            self.serve_page(env, cluster, request);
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
        let bytes = bytes_of(&parts).min(list.unsent_bytes);
        list.unsent_bytes -= bytes;
        self.sent_bytes += bytes;
        let file = FileId(list.since);
        let end = from.saturating_add(parts.len());
        let next = if end < list.parts.len() || list.steps.is_some() {
            Some(PartPlace { file, offset: end as u64 })
        } else {
            (list.is_cut && !parts.is_empty()).then_some(PartPlace { file, offset: NEXT_LIST_OFFSET })
        };
        MasterReply::Parts { parts, next }
    }
}
