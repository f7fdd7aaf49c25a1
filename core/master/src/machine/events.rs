//! Runs a step of a component and carries out the events that it emits, in order. Proposals and replies leave the master here.

use alloc::string::{String, ToString};

use crate::context::outbox::{ComponentEvent, Outbox};
use crate::requests::changes::to_change;
use crate::{Fx, Master};
use cairn_core_catalog::command::{Change, Command};
use cairn_core_catalog::dedup;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ClientId, Peer, RequestId};
use cairn_core_types::machine::{Effect, Level};
use cairn_core_types::message::{MasterReply, Message};
use cairn_core_types::reached;
use cairn_core_types::time::Time;

/// A longer error quotes an oversized request, which every leader rejects.
const MAX_LOGGED_REJECTION_BYTES: usize = 64 << 10;

impl Master {
    /// Proposes a command to the log.
    pub(crate) fn propose(&mut self, now: Time, change: Change) {
        self.propose_for(now, change, None, None);
    }

    /// Proposes a command on behalf of the request `asked`. With `origin`, its outcome is remembered for
    /// retries.
    pub(super) fn propose_for(
        &mut self,
        now: Time,
        change: Change,
        asked: Option<(ClientId, RequestId)>,
        origin: Option<(ClientId, RequestId)>,
    ) {
        let mut command = Command { origin, at: self.cx.wall.at(now), time: None, change };
        command.time = asked.and_then(|asked| self.clients.take_time(asked));
        self.cx.catalog.drop_unusable_times(&mut command);
        self.group.propose_command(command, asked);
    }

    /// Proposes a client's change, unless an earlier attempt of the request, which waited for a seal, already
    /// has. Either way, `from` gets the outcome.
    pub(super) fn propose_once(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        change: Change,
    ) {
        if self.clients.add_waiter(asked, from) == 1 {
            self.propose_for(now, change, Some(asked), Some(asked));
        }
    }

    /// Fails the changes that were not accepted because leadership is moving, so that their clients retry.
    pub(super) fn fail_unaccepted_changes(&mut self, fx: &mut Fx) {
        for asked in core::mem::take(&mut self.group.rejected_requests) {
            let error = MasterError::Unavailable("the masters are electing a leader".to_string());
            self.answer(asked, Err(error), fx);
        }
    }

    /// Closes a connection. No `PeerLost` input follows.
    pub(super) fn hang_up(&mut self, peer: Peer, fx: &mut Fx) {
        self.cx.access.lost(&peer);
        fx.push(Effect::Close { peer });
    }

    /// Responds to all peers that are waiting for a request, once it is applied or has failed.
    pub(super) fn answer(
        &mut self,
        asked: (ClientId, RequestId),
        result: Result<MasterReply, MasterError>,
        fx: &mut Fx,
    ) {
        let peers = self.clients.take_waiters(asked);
        for (n, peer) in peers.iter().enumerate() {
            audit(self.cx.access.on_response(peer, asked.1, n == 0, &result), fx);
        }
        for peer in peers {
            let result = self.with_addresses(result.clone());
            fx.send(peer, Message::MasterReply { request: asked.1, result });
        }
    }

    /// Responds to a request from this master's current state, and audits the response.
    pub(super) fn reply(
        &mut self,
        to: Peer,
        request: RequestId,
        result: Result<MasterReply, MasterError>,
        fx: &mut Fx,
    ) {
        audit(self.cx.access.on_response(&to, request, true, &result), fx);
        self.send_reply(to, request, result, fx);
    }

    pub(super) fn send_reply(
        &mut self,
        to: Peer,
        request: RequestId,
        result: Result<MasterReply, MasterError>,
        fx: &mut Fx,
    ) {
        let result = self.with_addresses(result);
        if let Some((to, message)) = self.group.hold(to, Message::MasterReply { request, result }) {
            fx.send(to, message);
        }
    }

    /// Completes a response with replica addresses, tokens, pack keys and write access, which the log does not record.
    fn with_addresses(
        &self,
        mut result: Result<MasterReply, MasterError>,
    ) -> Result<MasterReply, MasterError> {
        if let Ok(MasterReply::Grant(grant) | MasterReply::Tail { grant, .. }) = &mut result {
            self.cluster.fill_addresses(grant);
            self.cx.access.sign_grant(grant);
        }
        if let Ok(reply) = &mut result {
            self.cx.catalog.fill_pack_keys(reply);
            self.cx.catalog.fill_write_access(reply, self.space.is_cluster_full());
        }
        result
    }

    /// Runs one step of a component, then carries out its events.
    pub(super) fn run<R>(&mut self, fx: &mut Fx, step: impl FnOnce(&mut Master, &mut Outbox) -> R) -> R {
        let mut out = Outbox::default();
        let result = step(self, &mut out);
        for event in out.into_events() {
            self.dispatch(self.cx.now, event, fx);
        }
        result
    }

    fn dispatch(&mut self, now: Time, event: ComponentEvent, fx: &mut Fx) {
        // While this attempt was parked, another one on a different connection may have been decided.
        if let ComponentEvent::Reject(parked, _)
        | ComponentEvent::Resume(parked, _)
        | ComponentEvent::CompleteUpload(parked) = &event
            && let (from, asked, identity, body) = parked
            && body.rules().is_deduplicated()
            && !self.run(fx, |m, out| m.clients.is_first_attempt(&m.cx, from, *asked, identity, body, out))
        {
            return;
        }
        match event {
            ComponentEvent::Send(to, message) => fx.send(to, message),
            ComponentEvent::Log(level, text) => fx.note(level, text),
            ComponentEvent::Propose(change) => self.propose(now, change),
            ComponentEvent::ProposeGrant(from, asked, change) => {
                self.clients.add_waiter(asked, from);
                self.propose_for(now, change, Some(asked), None);
            }
            ComponentEvent::Submit(from, asked, change) => self.on_change(now, from, asked, change, fx),
            ComponentEvent::Reply(to, request, result) => self.reply(to, request, result, fx),
            ComponentEvent::Reject((to, asked, ..), error) => self.refuse(to, asked, error, fx),
            ComponentEvent::Resume((from, asked, identity, body), before) => {
                self.execute_request(now, from, asked, &identity, body, before, fx);
            }
            ComponentEvent::CompleteUpload((from, asked, identity, body)) => {
                if let Ok(change) = to_change(&self.cx.catalog, &self.cx.config, &identity, body) {
                    self.on_change(now, from, asked, change, fx);
                }
            }
            ComponentEvent::RespondToRead(read, length_error) => {
                self.respond_to_parked_read(now, read, length_error, fx)
            }
            ComponentEvent::Seal(chunk) => self.want_seal(chunk, fx),
            ComponentEvent::ResumeAfterSeal(request, chunk) => self
                .run(fx, |m, out| m.seals.after_seal(&m.cx, &mut m.cluster, &m.tails, request, chunk, out)),
            ComponentEvent::Recall(holders, by) => drop(self.run(fx, |m, out| {
                m.delegations.recall_delegations(&m.cx, &m.cluster, &m.clients, holders, by, out)
            })),
        }
    }

    /// Rejects a change and remembers that, so that a late duplicate is rejected too.
    pub(super) fn refuse(
        &mut self,
        from: Peer,
        asked: (ClientId, RequestId),
        error: MasterError,
        fx: &mut Fx,
    ) {
        // After any other error the client retries, or reports an unknown outcome.
        let is_final = !matches!(error, MasterError::Unavailable(_) | MasterError::Busy(_));
        if is_final && self.cx.catalog.logs_rejections() {
            let response = dedup::write(asked.1, Err(error.clone())).into_vec();
            if response.len() <= MAX_LOGGED_REJECTION_BYTES {
                reached!("requests.rejection_logged");
                return self.propose_once(self.cx.now, from, asked, Change::Reject { response });
            }
        }
        self.clients.remember(asked, Err(error.clone()));
        self.reply(from, asked.1, Err(error), fx);
    }
}

/// Writes `lines` to the audit log.
pub(super) fn audit(lines: impl IntoIterator<Item = String>, fx: &mut Fx) {
    lines.into_iter().for_each(|line| fx.note(Level::Audit, line));
}
