//! The part of the token checker that follows decode tickets (invariant 76). A decoder's read tokens never
//! appear in a message of the master, so the checker learns them when the decoder uses them, and only if a
//! ticket that the decoder was entitled to accept names that shard and that source.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cairn_core::access::{Ticket, Token};
use cairn_core::id::{Address, ChunkId};
use cairn_core::time::Time;

/// A decoder's permission to read a shard at an address.
type Permit = (String, ChunkId, Address);

#[derive(Default)]
pub(super) struct Tickets {
    /// The tokens inside tickets, as clients see them.
    encrypted: BTreeSet<Token>,
    /// For each permit, the byte ranges, and when the master last issued each.
    permits: BTreeMap<Permit, BTreeMap<(u64, u64), Time>>,
}

impl Tickets {
    /// The master sends a ticket to a client.
    pub(super) fn on_issued(&mut self, ticket: &Ticket) {
        self.encrypted
            .extend(ticket.shards.iter().flat_map(|shard| &shard.sources).filter_map(|source| source.token));
    }

    /// `decoder` receives a genuine ticket for `bytes`, which the master issued at `issued`.
    pub(super) fn on_ticket_presented(
        &mut self,
        decoder: &str,
        ticket: &Ticket,
        bytes: &Range<u64>,
        issued: Time,
    ) {
        for shard in &ticket.shards {
            for source in &shard.sources {
                let permit = (decoder.to_owned(), shard.chunk, ticket.server(source).1.clone());
                let latest = self.permits.entry(permit).or_default().entry((bytes.start, bytes.end));
                latest.and_modify(|at| *at = issued.max(*at)).or_insert(issued);
            }
        }
    }

    /// Whether clients have seen this token in a ticket.
    pub(super) fn is_visible_to_clients(&self, token: &Token) -> bool {
        self.encrypted.contains(token)
    }

    /// If a ticket explains why a chunkserver has this token: the bytes that it may open, and when it was
    /// issued.
    pub(super) fn permitted_range(&self, permit: &Permit, token: &Token) -> Option<(Range<u64>, Time)> {
        let ranges = self.permits.get(permit)?;
        match token.window() {
            Some(window) => {
                let start = window.start.into();
                let end = window.end.into();
                Some((start..end, *ranges.get(&(start, end))?))
            }
            None => Some((0..u64::MAX, *ranges.values().max()?)),
        }
    }
}
