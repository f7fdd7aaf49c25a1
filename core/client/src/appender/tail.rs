//! Joins a file's tail, and has it sealed after a failure.

use alloc::format;
use alloc::string::{String, ToString};

use super::{Appender, Phase, Target};
use crate::ClientResponse;
use crate::action::Context;
use crate::retry::backoff_delay;
use cairn_core_types::error::{ChunkError, ClientError, MasterError};
use cairn_core_types::id::{Peer, ServerId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{AppendMessage, Grant, MasterReply};
use cairn_core_types::reached;
use cairn_core_types::time::Span;

impl Appender {
    /// Handles the response to [`MasterRequest::OpenTail`] or [`MasterRequest::SealTail`].
    pub(crate) fn on_tail_reply(&mut self, cx: &mut Context<'_>, result: Result<MasterReply, ClientError>) {
        match (result, &self.phase) {
            (Ok(MasterReply::Tail { grant, offset }), Phase::Unlocated { .. }) => {
                self.on_tail(cx, grant, offset)
            }
            (Ok(MasterReply::TailEnd { sealed, offset, mark }), Phase::Sealing { grant, .. })
                if sealed.chunk == grant.chunk =>
            {
                self.phase = Phase::Unlocated { due: cx.now, is_requested: false };
                self.attempt = 0;
                let number = self.batch.as_ref().map(|batch| batch.number);
                if let Some(mark) = mark.filter(|mark| Some(mark.number) == number) {
                    reached!("client.batch_found_in_tail");
                    self.complete_batch(cx, offset, mark);
                } else {
                    self.on_batch_not_in_tail(cx);
                }
            }
            (Err(ClientError::Master(error)), _) => self.on_refusal(cx, error),
            (Err(error), _) => {
                // The first failure may be long past, so the error also says what the request waited for.
                let error = match self.last_failure.take() {
                    Some(reason) => self.failure_error(format!("{reason}; {error}")),
                    None => error,
                };
                self.fail(cx, error);
            }
            (Ok(reply), phase) => {
                let text = format!("unexpected response in tail state {phase:?}: {reply:?}");
                self.fail(cx, ClientError::Master(MasterError::Protocol(text)));
            }
        }
        self.pump(cx);
    }

    /// Handles a sealed tail that does not contain the batch. Backs off while consecutive tails store
    /// nothing, for example because all chunkservers run a release without record append.
    fn on_batch_not_in_tail(&mut self, cx: &mut Context<'_>) {
        let Some(batch) = &mut self.batch else { return };
        batch.is_sent = false;
        if cx.now >= self.last_progress + cx.timeout()
            && let Some(reason) = self.last_failure.take()
        {
            return self
                .fail(cx, ClientError::WriteRefused(format!("no chunkserver accepts the append: {reason}")));
        }
        if let Some(attempt) = self.empty_tails.checked_sub(1) {
            let due = cx.now + backoff_delay(attempt, cx.config.retry_ms, cx.rng);
            self.phase = Phase::Unlocated { due, is_requested: false };
        }
        self.empty_tails += 1;
    }

    fn on_tail(&mut self, cx: &mut Context<'_>, grant: Grant, base: u64) {
        if grant.addresses.is_empty() {
            let error = MasterError::Protocol(format!("the grant of {} is not usable", grant.chunk));
            return self.fail(cx, ClientError::Master(error));
        }
        if let Some(call) = self.open_call.take() {
            let Target { handle, file, term, .. } = self.target;
            cx.reply(call, Ok(ClientResponse::Appending { handle, file, length: base, term: term.0 }));
        }
        let join = AppendMessage::Join { grant: grant.clone(), writer: self.target.writer };
        cx.send(Peer::Dial(grant.addresses[0].clone()), join);
        self.tail_end = base.saturating_add(grant.capacity);
        self.phase = Phase::Open { grant, base, filled_bytes: 0, has_rejoined: false, resend_at: None };
        if let Some(batch) = &mut self.batch {
            batch.is_sent = false;
        }
    }

    fn on_refusal(&mut self, cx: &mut Context<'_>, error: MasterError) {
        let is_transient =
            matches!(error, MasterError::NotEnoughServers { .. } | MasterError::QuorumLost { .. });
        if !is_transient {
            let error = match (&self.phase, error) {
                (Phase::Sealing { .. }, MasterError::ChunkNotOpen(_)) => {
                    self.failure_error("the tail was sealed too long ago".into())
                }
                (_, error) => ClientError::Master(error),
            };
            return self.fail(cx, error);
        }
        if cx.now >= self.last_progress + cx.timeout() {
            reached!("client.append_refused");
            let error = self.failure_error(error.to_string());
            return self.fail(cx, error);
        }
        if self.last_failure.is_none() {
            cx.note(Level::Info, error.to_string());
        }
        self.last_failure = Some(error.to_string());
        let retry_at = cx.now + backoff_delay(self.attempt, cx.config.retry_ms, cx.rng);
        self.attempt += 1;
        if let Phase::Unlocated { due, is_requested } | Phase::Sealing { due, is_requested, .. } =
            &mut self.phase
        {
            *due = retry_at;
            *is_requested = false;
        }
    }

    /// Handles a failure reported by one of the tail's servers.
    pub(crate) fn on_failed(&mut self, cx: &mut Context<'_>, server: ServerId, error: &ChunkError) {
        let suspect = match error {
            ChunkError::ReplicaLost { server, .. } => Some(*server),
            // The master is sealing the tail, so the reporting server is not at fault.
            ChunkError::Fenced { .. } | ChunkError::WrongVersion { .. } => None,
            _ => Some(server),
        };
        self.end_tail(cx, suspect, error.to_string());
        self.pump(cx);
    }

    /// Stops using the tail. It only has to be sealed if a batch is in flight.
    pub(super) fn end_tail(&mut self, cx: &mut Context<'_>, suspect: Option<ServerId>, reason: String) {
        let unlocated = Phase::Unlocated { due: cx.now, is_requested: false };
        let Phase::Open { grant, .. } = core::mem::replace(&mut self.phase, unlocated) else { return };
        self.suspects.add(cx, suspect);
        if self.batch.is_some() {
            cx.note(Level::Debug, format!("{}: sealing tail {}: {reason}", self.target.path, grant.chunk));
            self.last_failure = Some(reason);
            self.phase = Phase::Sealing { grant, due: cx.now, is_requested: false };
        }
    }

    /// Handles a lost connection to a chunkserver.
    pub(crate) fn on_peer_lost(&mut self, cx: &mut Context<'_>, peer: &Peer) {
        let Phase::Open { grant, has_rejoined, resend_at, .. } = &mut self.phase else { return };
        let is_primary = matches!(peer, Peer::Dial(address) if grant.addresses.first() == Some(address));
        if !is_primary {
            return;
        }
        let primary = grant.members.first().map(|member| member.server);
        if self.batch.is_none() {
            self.phase = Phase::Unlocated { due: cx.now, is_requested: false };
        } else if *has_rejoined {
            reached!("client.tail_primary_lost");
            self.end_tail(cx, primary, format!("connection to {peer} was lost"));
        } else {
            // Only the connection may have failed, which does not justify sealing the tail.
            reached!("client.tail_rejoined");
            *has_rejoined = true;
            *resend_at = Some(cx.now + Span::from_ms(cx.config.retry_ms.min(10)));
            let join = AppendMessage::Join { grant: grant.clone(), writer: self.target.writer };
            cx.send(peer.clone(), join);
        }
        self.pump(cx);
    }
}
