//! The two transports of requests to a master. A run mixes clients that have one stream to each master with
//! clients of released versions, which make unary calls.
//!
//! A real master ends a stream on which a call is overdue. The simulated one does not, so a waiter that the
//! state machine forgets to remove stays in its tables, where the checkers find it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::id::{Address, RequestId};
use cairn_core::rng::Rng;
use cairn_core::time::Time;

use crate::event::{Event, LinkId};
use crate::node::NodeIndex;
use crate::world::State;

/// One client in this many makes only unary calls.
const UNARY_CLIENTS: u64 = 4;
/// The others make one call in this many as a unary one, as real clients do with large requests.
const UNARY_CALLS: u64 = 16;

/// The client's state of a connection to a master.
#[derive(Debug)]
pub(super) struct Calls {
    /// A unary call's connection ends with the reply.
    pub(super) is_stream: bool,
    pub(super) unanswered: BTreeSet<RequestId>,
}

#[derive(Debug)]
pub(super) struct CallStreams {
    has_streams: BTreeMap<NodeIndex, bool>,
    /// Each client's latest stream to each master.
    links: BTreeMap<(NodeIndex, Address), LinkId>,
    rng: Rng,
}

impl CallStreams {
    pub(super) fn new(seed: u64) -> CallStreams {
        CallStreams { has_streams: BTreeMap::new(), links: BTreeMap::new(), rng: Rng::stream(seed, "calls") }
    }
}

impl State {
    /// Returns the connection for a request, on which it then counts as unanswered.
    pub(super) fn link_for_call(
        &mut self,
        now: Time,
        from: NodeIndex,
        address: Address,
        request: RequestId,
    ) -> LinkId {
        let CallStreams { has_streams, links, rng } = &mut self.network.call_streams;
        let has_streams = *has_streams.entry(from).or_insert_with(|| !rng.chance(1, UNARY_CLIENTS));
        let is_stream = has_streams && !rng.chance(1, UNARY_CALLS);
        let key = (from, address);
        // Until the client learns that its stream is broken, it keeps using it.
        if let Some(link) = links.get(&key).filter(|_| is_stream)
            && let Some(connection) = self.network.connections.get_mut(link)
            && !connection.ends[0].is_closed
            && connection.ends[0].incarnation == self.nodes[usize::from(from)].incarnation
            && let Some(calls) = &mut connection.calls
        {
            calls.unanswered.insert(request);
            let link = *link;
            let to = connection.ends[1].node;
            // A machine that has forgotten the connection resets it as soon as a segment arrives.
            if connection.broken
                && !self.nodes[usize::from(to)].is_powered_off
                && !self.network.is_blocked_either_way(&self.network.connections[&link])
            {
                let at = now + self.network.latency(from, to) + self.network.latency(to, from);
                self.events.at(at, Event::Lost { link, end: 0 });
            }
            return link;
        }
        let calls = Calls { is_stream, unanswered: BTreeSet::from([request]) };
        let link = self.dial(now, from, key.1.clone(), Some(calls));
        if is_stream {
            self.network.call_streams.links.insert(key, link);
        }
        link
    }
}
