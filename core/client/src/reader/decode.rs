//! A range of an erasure-coded chunk that a chunkserver decodes, for a reader that may not read the other
//! shards of the stripe.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::ByteRange;
use super::piece::Piece;
use super::sources::{Flight, Sources};
use crate::action::Context;
use cairn_core_types::id::{CallId, ServerId};
use cairn_core_types::message::{ReadMessage, ReplicaPlace};

/// After this many decoders have returned an error, the ticket is probably outdated, and the reader asks the
/// master for a new one.
const MAX_REJECTIONS: u32 = 3;

/// The decode requests for one piece.
#[derive(Debug, Default)]
pub(super) struct Decoding {
    pub(super) flights: Vec<Flight>,
    /// Decoders that were sent the current ticket.
    tried: Vec<ServerId>,
    pub(super) rejections: u32,
}

impl Piece {
    /// Sends the request to another decoder, unless one is working on it and is not late. Returns whether a
    /// request is in flight.
    pub(super) fn request_decode(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        call: CallId,
    ) -> bool {
        let ByteRange { offset, length } = self.chunk_range();
        let decoding = &mut self.decoding;
        if let Some(plan) = &self.extent.decode
            && decoding.flights.iter().all(Flight::is_late)
            && decoding.rejections < MAX_REJECTIONS
        {
            let candidates: Vec<ReplicaPlace> =
                plan.decoders.iter().map(|decoder| decoder.place.clone()).collect();
            let chosen = sources.choose(cx, &candidates, &decoding.tried).map(|replica| replica.server);
            if let Some(decoder) = plan.decoders.iter().find(|decoder| Some(decoder.place.server) == chosen) {
                decoding.tried.push(decoder.place.server);
                let request = |read| ReadMessage::Decode {
                    read,
                    offset,
                    length,
                    token: decoder.place.token,
                    key: decoder.key.clone(),
                    ticket: Box::new(plan.ticket.clone()),
                };
                let flight = sources.send(cx, call, decoder.place.clone(), request);
                let late_at = Some(cx.now + sources.decode_late_after(cx.config));
                decoding.flights.push(Flight { late_at, ..flight });
            }
        }
        !decoding.flights.is_empty()
    }
}

impl Decoding {
    pub(super) fn remove_flight(&mut self, read: u64) -> Option<Flight> {
        self.flights.extract_if(.., |flight| flight.read == read).next()
    }
}
