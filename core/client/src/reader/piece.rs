//! One piece of a read, and the requests that are in flight for it.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::ByteRange;
use super::decode::Decoding;
use super::degraded_read::DegradedRead;
use super::sources::{Flight, Sources};
use crate::action::Context;
use cairn_core_types::config::ms;
use cairn_core_types::id::ServerId;
use cairn_core_types::message::ExtentPlan;
use cairn_core_types::reached;

/// Consecutive bytes of one extent. A piece with no read in flight is waiting for a fresh location.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) file_offset: u64,
    pub(super) length: u32,
    pub(super) extent: Arc<ExtentPlan>,
    pub(super) tried: Vec<ServerId>,
    /// Reads of its replicas, oldest first. There are several if the earlier ones are late.
    pub(super) direct: Vec<Flight>,
    /// The degraded read of the other shards, started because the replica is late or failed.
    pub(super) degraded: Option<DegradedRead>,
    /// Takes the place of `degraded` if a chunkserver has to decode.
    pub(super) decoding: Decoding,
    /// The last replica was overloaded. Do not start a degraded read at once, which would cause k times the
    /// load.
    pub(super) was_busy: bool,
}

impl Piece {
    pub(super) fn new(file_offset: u64, length: u32, extent: Arc<ExtentPlan>) -> Piece {
        Piece {
            file_offset,
            length,
            extent,
            tried: Vec::new(),
            direct: Vec::new(),
            degraded: None,
            decoding: Decoding::default(),
            was_busy: false,
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.flights().next().is_none()
    }

    /// Whether its chunk is part of a stripe.
    pub(super) fn is_in_stripe(&self) -> bool {
        self.extent.group.is_some() || self.extent.decode.is_some()
    }

    pub(super) fn chunk_offset(&self) -> u64 {
        self.extent.chunk_offset + (self.file_offset - self.extent.file_offset)
    }

    pub(super) fn chunk_range(&self) -> ByteRange {
        ByteRange { offset: self.chunk_offset(), length: self.length }
    }

    pub(super) fn flights(&self) -> impl Iterator<Item = &Flight> {
        self.direct
            .iter()
            .chain(&self.decoding.flights)
            .chain(self.degraded.iter().flat_map(DegradedRead::flights))
    }

    /// The number of the first read in flight that matches.
    pub(super) fn find_read(&self, matches: impl Fn(&Flight) -> bool) -> Option<u64> {
        self.flights().find(|flight| matches(flight)).map(|flight| flight.read)
    }

    pub(super) fn remove_direct_flight(&mut self, read: u64) -> Option<Flight> {
        self.direct.extract_if(.., |flight| flight.read == read).next()
    }

    /// Marks the overdue reads for which another source may be tried now, and returns whether there are any.
    /// The others are checked again later.
    pub(super) fn mark_late(&mut self, cx: &Context<'_>, sources: &mut Sources) -> bool {
        let shard_reads = self.degraded.iter_mut().flat_map(DegradedRead::flights_mut);
        let replica_reads = self.direct.iter_mut().chain(shard_reads).map(|flight| (flight, false));
        let flights = replica_reads.chain(self.decoding.flights.iter_mut().map(|flight| (flight, true)));
        let mut has_late_read = false;
        for (flight, is_decode) in flights.filter(|(flight, _)| flight.late_at.is_some_and(|at| at <= cx.now))
        {
            let may_hedge = sources.may_hedge(cx, flight, is_decode);
            flight.late_at = (!may_hedge).then(|| cx.now + sources.late_after(cx.config));
            has_late_read |= may_hedge;
        }
        has_late_read
    }

    /// `winner` has completed the piece. Ends the remaining reads, and suspects the servers whose late reads
    /// it overtook.
    pub(super) fn abandon_others(&self, cx: &Context<'_>, sources: &mut Sources, winner: &Flight) {
        let until = cx.now + ms(cx.config.read_timeout_ms);
        for other in self.flights() {
            sources.finish_read(other.read, &other.replica);
            if other.is_late() && other.read < winner.read {
                reached!("client.second_read_won");
                if self.is_in_stripe() {
                    sources.suspect_until_reply(other, until)
                } else {
                    sources.suspect(other.replica.server, until)
                }
            }
        }
    }
}
