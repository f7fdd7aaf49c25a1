//! Decides when to request a delegation: for each new directory, and for an existing one after a burst of
//! namespace changes.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::backoff::MAX_RECALL_BACKOFF;
use super::blocked::Shortage;
use super::clock::Reading;
use super::memory::{self, Memory};
use super::queue::Queue;
use super::{Call, Delegated, Holding, InternalCall, Out, RENEW_INTERVAL, RENEWAL_TTL, State, Wait};
use crate::{ClientRequest, ClientResponse, ClientResult};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{
    Changed, DelegatedChange, Delegation, FileKind, MasterReply, MasterRequest, Step,
};
use cairn_core_types::path::split_numbered;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time, UnixMs};

/// An existing directory is requested after this many namespace changes within [`BURST_WINDOW`]. The threshold
/// doubles after an unprofitable delegation, up to a rate that a program can still reach with synchronous
/// changes.
const MIN_BURST_CHANGES: u32 = 3;
const MAX_BURST_CHANGES: u32 = 96;
const BURST_WINDOW: Span = Span::from_ms(1_000);

/// A delegation was profitable if it carried `BREAK_EVEN_STEPS` steps, plus one for every `NAMES_PER_STEP`
/// names listed.
const BREAK_EVEN_STEPS: u64 = 8;
const NAMES_PER_STEP: u64 = 100;

/// Counts the recent namespace changes that went to the master.
#[derive(Debug, Default)]
pub(super) struct Streak {
    since: Time,
    /// The time of the latest change.
    last: Time,
    changes: u32,
    doublings: u32,
    /// The next change triggers a request, regardless of the count.
    climbs: bool,
    not_before: Time,
}

impl Streak {
    /// Counts a change. Returns whether to request a delegation on its directory.
    fn count(&mut self, now: Time) -> bool {
        if now >= self.since + BURST_WINDOW {
            (self.since, self.changes) = (now, 0);
        }
        self.changes += 1;
        self.last = now;
        now >= self.not_before && (self.climbs || self.changes >= MIN_BURST_CHANGES << self.doublings)
    }

    fn judge(&mut self, has_paid: bool) {
        let max = (MAX_BURST_CHANGES / MIN_BURST_CHANGES).ilog2();
        self.doublings = if has_paid { 0 } else { max.min(self.doublings + 1) };
    }

    /// Suspends requests because a change of a file got no response and may still be applied.
    pub(super) fn doubt(&mut self, now: Time) {
        self.not_before = now + MAX_RECALL_BACKOFF;
    }

    /// Adjusts the threshold after the delegations were returned.
    pub(super) fn ended(&mut self, holding: &Holding) {
        if let Some(listed) = holding.memory.listed() {
            self.judge(holding.queue.end() >= BREAK_EVEN_STEPS + listed / NAMES_PER_STEP);
        }
    }

    /// Records the removal of a delegated directory. A program that has emptied it is likely to continue with
    /// its siblings.
    pub(super) fn removed(&mut self, holding: &Holding) {
        self.climbs = holding.queue.end() >= BREAK_EVEN_STEPS;
    }
}

/// A request for a delegation.
#[derive(Debug)]
pub(super) struct DelegationRequest {
    /// The call that is waiting for it.
    call: Call,
    holder: FileId,
    sent: Time,
    is_new: bool,
    /// Whether the delegations that the mount holds have served no call since the previous change.
    has_moved_on: bool,
}

/// Returns the directory in which a call changes a name.
fn changed_directory(request: &ClientRequest) -> Option<FileId> {
    let ClientRequest::Master(
        MasterRequest::MakeNode { path, .. }
        | MasterRequest::Unlink { path, .. }
        | MasterRequest::Move { to: path, .. },
    ) = request
    else {
        return None;
    };
    Some(split_numbered(path)?.0)
}

impl Delegated {
    /// Executes a call that cannot be served from memory, first requesting a delegation if that is
    /// worthwhile.
    pub(super) fn ask(&mut self, now: Time, call: Call) {
        let takes_more =
            |holding: &Holding| holding.state == State::Serving && holding.identity == call.identity;
        let may_request_delegation = !self.uses_delegations
            && self.backoff.is_over(now)
            && self.holding.as_ref().is_none_or(takes_more);
        let (Some(host), Some(directory)) =
            (&self.host, changed_directory(&call.request).filter(|_| may_request_delegation))
        else {
            return self.pass_on(call);
        };
        let host = String::from(host);
        let has_moved_on = self.holding.as_ref().is_some_and(|holding| holding.used < self.streak.last);
        if self.streak.count(now) {
            // Delegations never nest.
            if let Some(holding) =
                self.holding.as_mut().filter(|holding| holding.memory.has_delegations_in(directory))
            {
                holding.leave();
                self.streak.climbs = true;
                return self.waiting.push_back((call, Wait::Change));
            }
            (self.streak.changes, self.streak.climbs) = (0, false);
            return self.borrow(now, call, DelegatedChange::BorrowTree { directory, host }, has_moved_on);
        }
        match &call.request {
            ClientRequest::Master(MasterRequest::MakeNode {
                path, mode, kind: FileKind::Regular, ..
            }) if path.ends_with('/') => {
                let change = DelegatedChange::Borrow { path: path.clone(), mode: *mode, host };
                self.borrow(now, call, change, has_moved_on);
            }
            _ => self.pass_on(call),
        }
    }

    pub(super) fn pass_on(&mut self, call: Call) {
        self.backoff.on_sent(call.id, &call.request);
        if let Some(file) = memory::changed_file(&call.request) {
            self.changing.insert(call.id, file);
            self.changed_meanwhile.extend(self.uses_delegations.then_some(file));
            // The file may have been delegated while the call waited.
            self.holding.iter_mut().for_each(|holding| holding.memory.forget(file));
        }
        self.out.push_back(Out::Call(call.id, call.identity, call.request));
    }

    fn borrow(&mut self, now: Time, call: Call, change: DelegatedChange, has_moved_on: bool) {
        let holder = self.holding.as_ref().map_or(FileId(0), |holding| holding.holder);
        let (is_new, options) = (matches!(change, DelegatedChange::Borrow { .. }), self.options);
        let steps =
            Vec::from([Step { number: Step::KNOWS_QUOTAS_AND_ACLS, at: UnixMs(0), change, precise: None }]);
        let request = MasterRequest::Changes { holder, pack: FileId(0), first: 0, steps, options };
        self.uses_delegations = true;
        self.changed_meanwhile = self.changing.values().copied().collect();
        let identity = call.identity.clone();
        if !self.is_upgraded {
            let request = ClientRequest::Master(MasterRequest::FeatureLevel);
            self.call(identity.clone(), request, InternalCall::FeatureLevel);
        }
        let borrowing = DelegationRequest { call, holder, sent: now, is_new, has_moved_on };
        self.call(identity, ClientRequest::Master(request), InternalCall::Borrow(Box::new(borrowing)));
    }

    pub(super) fn on_delegation_response(
        &mut self,
        now: Time,
        asked: DelegationRequest,
        result: ClientResult,
    ) {
        self.uses_delegations = false;
        match result {
            Ok(ClientResponse::Master(MasterReply::Changed(changed))) => {
                self.on_granted(now, asked, *changed)
            }
            // The masters do not support delegations.
            Err(ClientError::Master(MasterError::Protocol(_))) => {
                self.backoff.on_unsupported(now);
                self.pass_on(asked.call);
            }
            Err(ClientError::Master(_)) if !asked.is_new => {
                reached!("loans.tree_not_lent");
                // All delegations of a holder are under one quota, so those that it has may be the obstacle.
                if let Some(holding) = self.holding.as_mut().filter(|_| asked.has_moved_on) {
                    holding.leave();
                    self.streak.climbs = true;
                    return self.waiting.push_back((asked.call, Wait::Change));
                }
                self.streak.judge(false);
                self.pass_on(asked.call);
            }
            result => self.out.push_back(Out::Reply(asked.call.id, result)),
        }
    }

    fn on_granted(
        &mut self,
        now: Time,
        asked: DelegationRequest,
        Changed { numbers, clock, loan, recall, .. }: Changed,
    ) {
        let Some(loan @ Delegation { holder, .. }) = loan else {
            let error =
                MasterError::Protocol("the master neither granted nor rejected the delegation".into());
            return self.out.push_back(Out::Reply(asked.call.id, Err(ClientError::Master(error))));
        };
        let status = loan.status.clone();
        if asked.holder == FileId(0) {
            self.holding = Some(Holding {
                holder,
                identity: asked.call.identity.clone(),
                memory: Memory::new(&loan, self.options),
                queue: Queue::new(holder, numbers, loan.options),
                serves_until: asked.sent + RENEWAL_TTL,
                renew_at: Some(now + RENEW_INTERVAL),
                clock: Reading(clock, now),
                used: now,
                state: State::Serving,
                shortage: Shortage::default(),
            });
        }
        if let Some(holding) = self.holding.as_mut().filter(|holding| holding.holder == holder) {
            holding.used = now;
            if holding.memory.borrowed(self.options, loan, asked.is_new).is_none() || recall {
                holding.leave();
            }
            self.changed_meanwhile.iter().for_each(|file| holding.memory.forget(*file));
        }
        if asked.is_new {
            let made = ClientResponse::Master(MasterReply::Status(status));
            return self.out.push_back(Out::Reply(asked.call.id, Ok(made)));
        }
        reached!("loans.tree_lent");
        self.take(now, asked.call);
    }
}
