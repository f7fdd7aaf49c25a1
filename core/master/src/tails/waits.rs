//! Tells readers why they wait for the length of a tail. See [`Obstacle`].

use alloc::collections::BTreeSet;
use alloc::string::String;

use super::{LengthQuery, OpenTails};
use crate::caller::{Obstacle, Parked};
use crate::context::Context;
use crate::context::outbox::{ComponentEvent, Outbox};
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::routed::ReadRequest;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The obstacle that a reader was last told about.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Explained {
    obstacle: Obstacle,
    /// Set until the retry arrives. The query then gets no response, and only preserves the time of arrival.
    awaits_retry_until: Option<Time>,
}

impl Explained {
    pub(super) fn after_retry(self) -> Explained {
        Explained { awaits_retry_until: None, ..self }
    }
}

impl LengthQuery {
    pub(crate) fn new(
        request: Parked<ReadRequest>,
        arrived_at: Time,
        pending_tails: BTreeSet<ChunkId>,
    ) -> LengthQuery {
        LengthQuery { request, arrived_at, pending_tails, explained: None }
    }

    pub(super) fn is_listing(&self) -> bool {
        matches!(
            self.request.body,
            ReadRequest::List { .. }
                | ReadRequest::ListLocated { .. }
                | ReadRequest::ListVersions { .. }
                | ReadRequest::OpenDirectory { .. }
        )
    }

    fn retry_deadline(&self) -> Option<Time> {
        self.explained?.awaits_retry_until
    }

    pub(super) fn awaits_retry(&self) -> bool {
        self.retry_deadline().is_some()
    }

    pub(super) fn respond(self, length_error: Option<MasterError>, out: &mut Outbox) {
        if !self.awaits_retry() {
            out.push(ComponentEvent::RespondToRead(self.request, length_error));
        }
    }
}

impl OpenTails {
    /// The tails for whose lengths requests wait.
    pub(crate) fn awaited(&self) -> BTreeSet<ChunkId> {
        self.length_queries.values().flat_map(|query| &query.pending_tails).copied().collect()
    }

    /// Lets the listings that wait for this tail use its last known length.
    pub(crate) fn release_listings(&mut self, chunk: ChunkId, out: &mut Outbox) {
        self.stop_waiting_for_tail(chunk, LengthQuery::is_listing, out);
    }

    /// `explain` returns the obstacle, if any, of a tail for which a request has waited for the given time.
    pub(crate) fn explain_waits(
        &mut self,
        cx: &Context,
        explain: impl Fn(ChunkId, Span) -> Option<(Obstacle, String)>,
        out: &mut Outbox,
    ) {
        self.length_queries
            .retain(|_, query| query.retry_deadline().is_none_or(|deadline| cx.now < deadline));
        for query in self.length_queries.values_mut().filter(|query| !query.awaits_retry()) {
            let waited = cx.now.since(query.arrived_at);
            if let Some((obstacle, text)) = query.pending_tails.iter().find_map(|tail| explain(*tail, waited))
                && query.explained.is_none_or(|explained| explained.obstacle != obstacle)
            {
                reached!("growing.wait_explained");
                let awaits_retry_until = Some(cx.now + ms(cx.config.seal_timeout_ms));
                query.explained = Some(Explained { obstacle, awaits_retry_until });
                out.respond(&query.request.caller, Err(MasterError::Busy(text)));
            }
        }
    }
}
