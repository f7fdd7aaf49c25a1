//! Handles the response to a read from a chunkserver, or the lack of one.

use alloc::format;
use alloc::string::ToString;

use super::degraded_read::{DegradedRead, ShardRead};
use super::piece::Piece;
use super::sources::Sources;
use super::{FlightId, ReadCall, ReadFailure, ReadReply};
use crate::action::{Context, Origin};
use cairn_core_types::config::ms;
use cairn_core_types::error::{ChunkError, ClientError};
use cairn_core_types::message::MasterRequest;
use cairn_core_types::payload::Payload;
use cairn_core_types::reached;

impl ReadCall {
    /// Handles a chunkserver's response.
    pub(crate) fn on_read_reply(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        reply: ReadReply<'_>,
    ) {
        let ReadReply { from, read, result } = reply;
        let has_read = |piece: &Piece| piece.find_read(|flight| flight.read == read).is_some();
        let Some(index) = self.pieces.iter().position(has_read) else { return };
        let id = FlightId { index, read };
        let piece = &self.pieces[index];
        let is_shard =
            piece.degraded.iter().flat_map(DegradedRead::flights).any(|flight| flight.read == read);
        let is_decode = piece.decoding.flights.iter().any(|flight| flight.read == read);
        match result {
            Ok(payload) if is_shard => self.on_shard_reply(cx, sources, id, Ok(payload)),
            Ok(payload)
                if payload.offset == piece.chunk_offset() && payload.len() == u64::from(piece.length) =>
            {
                let mut piece = self.pieces.swap_remove(index);
                if let Some(flight) =
                    piece.remove_direct_flight(read).or_else(|| piece.decoding.remove_flight(read))
                {
                    sources.finish_read(read, &flight.replica);
                    sources.on_delivery(cx.now, flight.replica.server);
                    if is_decode {
                        reached!("client.read_decoded");
                        sources.record_decode_latency(cx.now.since(flight.sent_at));
                    } else {
                        sources.record_read_latency(cx.now.since(flight.sent_at));
                    }
                    piece.abandon_others(cx, sources, &flight);
                }
                self.last_progress = cx.now;
                self.attempt = 0;
                self.received.insert(piece.file_offset, payload.bytes);
            }
            Ok(payload) => {
                let text =
                    format!("{from} unexpectedly sent {} bytes at offset {}", payload.len(), payload.offset);
                self.fail_over(cx, sources, id, ReadFailure::of_server(text));
            }
            Err(error) if is_decode => {
                // The decoder itself works, so it is not avoided for the shards that it holds.
                self.pieces[index].decoding.rejections += 1;
                self.fail_over(
                    cx,
                    sources,
                    id,
                    ReadFailure { reason: error.to_string(), is_server_suspect: false },
                );
            }
            Err(error) => {
                let is_corrupt = matches!(error, ChunkError::DataCorrupt { .. });
                if is_corrupt && !is_shard {
                    self.report_bad_replica(cx, index, read);
                }
                self.pieces[index].was_busy = !is_shard && matches!(error, ChunkError::Busy(_));
                let is_server_suspect = !matches!(error, ChunkError::Busy(_)) && !is_corrupt;
                self.fail_over(cx, sources, id, ReadFailure { reason: error.to_string(), is_server_suspect });
            }
        }
        self.pump(cx, sources);
    }

    /// Handles the data from another shard of the piece's stripe, or the failure to read it.
    fn on_shard_reply(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        id: FlightId,
        result: Result<Payload, ReadFailure>,
    ) {
        let FlightId { index, read } = id;
        let is_server_suspect = result.as_ref().err().is_none_or(|failure| failure.is_server_suspect);
        let Piece { extent, degraded: Some(degraded), .. } = &mut self.pieces[index] else { return };
        let Some(ShardRead { flight: shard_read, has_arrived }) =
            degraded.finish_read(sources, read, result.ok())
        else {
            return;
        };
        let Some(stripe) = &extent.group else { return };
        if has_arrived {
            sources.on_delivery(cx.now, shard_read.replica.server);
            sources.record_read_latency(cx.now.since(shard_read.sent_at));
            self.last_progress = cx.now;
        } else if is_server_suspect {
            sources.suspect(shard_read.replica.server, cx.now + ms(2 * cx.config.read_timeout_ms));
        }
        let decoded = if has_arrived { degraded.decode(sources, stripe) } else { None };
        let Some(bytes) = decoded else {
            if degraded.request_shards(cx, sources, self.call, stripe) {
                self.hedge(cx, sources, index);
            }
            return;
        };
        reached!("client.read_added_up");
        let piece = self.pieces.swap_remove(index);
        piece.abandon_others(cx, sources, &shard_read);
        self.attempt = 0;
        self.received.insert(piece.file_offset, bytes);
    }

    /// Records that a piece's replica failed. [`ReadCall::pump`] then tries another one.
    pub(super) fn fail_over(
        &mut self,
        cx: &mut Context<'_>,
        sources: &mut Sources,
        id: FlightId,
        failure: ReadFailure,
    ) {
        let FlightId { index, read } = id;
        let piece = &mut self.pieces[index];
        let is_direct = piece.direct.iter().any(|flight| flight.read == read);
        let Some(flight) = piece.remove_direct_flight(read).or_else(|| piece.decoding.remove_flight(read))
        else {
            return self.on_shard_reply(cx, sources, id, Err(failure));
        };
        reached!("client.read_failed_over");
        sources.finish_read(flight.read, &flight.replica);
        sources.failovers += 1;
        if failure.is_server_suspect {
            sources.suspect(flight.replica.server, cx.now + ms(2 * cx.config.read_timeout_ms));
        }

        let chunk = piece.extent.chunk.chunk;
        // The failure of the shard itself says more than that of a decoder.
        if is_direct {
            piece.tried.push(flight.replica.server);
            self.last_failure = Some(ClientError::Unreadable {
                chunk,
                tried: piece.tried.len() as u32,
                last: failure.reason,
            });
        }
        if !self.pieces[index].is_waiting() {
            self.hedge(cx, sources, index);
        }
    }

    fn report_bad_replica(&self, cx: &mut Context<'_>, index: usize, read: u64) {
        reached!("client.bad_replica_reported");
        let piece = &self.pieces[index];
        let Some(flight) = piece.flights().find(|flight| flight.read == read) else { return };
        let body = MasterRequest::ReportBadReplica {
            chunk: piece.extent.chunk.chunk,
            version: piece.extent.chunk.version,
            server: flight.replica.server,
        };
        cx.request_master(body, Origin::Ignored, cx.now + cx.timeout());
    }
}
