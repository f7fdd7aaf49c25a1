//! A range of an erasure-coded chunk that a chunkserver decodes, for a reader that may not read the other shards of the stripe.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::sources::{Flight, Sources};
use crate::action::Context;
use cairn_core_types::id::{CallId, ServerId};
use cairn_core_types::message::{DecodePlan, ReadMessage, ReplicaPlace};

/// After this many decoders have returned an error, the ticket is probably outdated, and the reader asks the master for a new one.
const MAX_REJECTIONS: u32 = 3;

/// The decode requests for one piece.
#[derive(Debug, Default)]
pub(super) struct Decoding {
    pub(super) flights: Vec<Flight>,
    /// Decoders that were sent the current ticket.
    tried: Vec<ServerId>,
    pub(super) rejections: u32,
}

impl Decoding {
    /// Sends the request to another decoder, unless one is working on it and is not late. Returns whether a request is in flight.
    pub(super) fn ask(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        call: CallId,
        plan: &DecodePlan,
        (offset, length): (u64, u32),
    ) -> bool {
        if self.flights.iter().all(Flight::is_late) && self.rejections < MAX_REJECTIONS {
            let places: Vec<ReplicaPlace> = plan.decoders.iter().map(|it| it.place.clone()).collect();
            let chosen = sources.choose(cx, &places, &self.tried).map(|place| place.server);
            if let Some(decoder) = plan.decoders.iter().find(|it| Some(it.place.server) == chosen) {
                self.tried.push(decoder.place.server);
                let (token, key) = (decoder.place.token, decoder.key.clone());
                let ticket = Box::new(plan.ticket.clone());
                let request = |read| ReadMessage::Decode { read, offset, length, token, key, ticket };
                let flight = sources.send(cx, call, decoder.place.clone(), request);
                let late_at = Some(cx.now + sources.decode_late_after(cx.config));
                self.flights.push(Flight { late_at, ..flight });
            }
        }
        !self.flights.is_empty()
    }

    /// Removes the request with this number.
    pub(super) fn end(&mut self, read: u64) -> Option<Flight> {
        self.flights.extract_if(.., |flight| flight.read == read).next()
    }
}
