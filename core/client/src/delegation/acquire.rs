//! Decides when to request a delegation: for each new directory, and for an existing one after a burst of
//! namespace changes.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::backoff::MAX_RECALL_BACKOFF;
use super::blocked::SpaceShortage;
use super::clock::ClockReading;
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
use cairn_core_types::time::{Span, Time, UnixMs};
use cairn_core_types::{reached, violation};

/// An existing directory is requested after this many namespace changes within [`BURST_WINDOW`]. The
/// threshold doubles after an unprofitable delegation, up to a rate that a program can still reach with
/// synchronous changes.
const MIN_BURST_CHANGES: u32 = 3;
const MAX_BURST_CHANGES: u32 = 96;
const BURST_WINDOW: Span = Span::from_ms(1_000);

/// A delegation was profitable if it carried `BREAK_EVEN_STEPS` steps, plus one for every `NAMES_PER_STEP`
/// names listed.
const BREAK_EVEN_STEPS: u64 = 8;
const NAMES_PER_STEP: u64 = 100;

/// Whether a delegation saved more requests than it cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Payoff {
    Profit,
    Loss,
}

/// Counts the recent namespace changes that went to the master.
#[derive(Debug, Default)]
pub(super) struct Burst {
    since: Time,
    last_change: Time,
    changes: u32,
    doublings: u32,
    /// The next change triggers a request, regardless of the count.
    requests_on_next_change: bool,
    not_before: Time,
}

impl Burst {
    /// Counts a change. Returns whether to request a delegation on its directory.
    fn record_change(&mut self, now: Time) -> bool {
        if now >= self.since + BURST_WINDOW {
            self.since = now;
            self.changes = 0;
        }
        self.changes += 1;
        self.last_change = now;
        now >= self.not_before
            && (self.requests_on_next_change || self.changes >= MIN_BURST_CHANGES << self.doublings)
    }

    fn adjust_threshold(&mut self, payoff: Payoff) {
        let max = (MAX_BURST_CHANGES / MIN_BURST_CHANGES).ilog2();
        self.doublings = if payoff == Payoff::Profit { 0 } else { max.min(self.doublings + 1) };
    }

    /// Suspends requests because a change of a file got no response and may still be applied.
    pub(super) fn on_unknown_outcome(&mut self, now: Time) {
        self.not_before = now + MAX_RECALL_BACKOFF;
    }

    /// Adjusts the threshold after the delegations were returned.
    pub(super) fn on_returned(&mut self, holding: &Holding) {
        if let Some(listed_ids) = holding.memory.listed_ids() {
            let payoff = if holding.queue.total_steps() >= BREAK_EVEN_STEPS + listed_ids / NAMES_PER_STEP {
                Payoff::Profit
            } else {
                Payoff::Loss
            };
            self.adjust_threshold(payoff);
        }
    }

    /// Records the removal of a delegated directory. A program that has emptied it is likely to continue with
    /// its siblings.
    pub(super) fn on_directory_removed(&mut self, holding: &Holding) {
        self.requests_on_next_change = holding.queue.total_steps() >= BREAK_EVEN_STEPS;
    }
}

/// A request for a delegation.
#[derive(Debug)]
pub(super) struct DelegationRequest {
    /// The call that is waiting for it.
    call: Call,
    holder: Option<FileId>,
    sent_at: Time,
    is_new: bool,
    /// Whether the delegations that the mount holds have served no call since the previous change.
    are_held_trees_unused: bool,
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
    pub(super) fn forward_or_request_delegation(&mut self, now: Time, call: Call) {
        let may_add_tree =
            |holding: &Holding| holding.state == State::Serving && holding.identity == call.identity;
        let may_request_delegation = !self.is_requesting
            && self.backoff.is_over(now)
            && self.holding.as_ref().is_none_or(may_add_tree);
        if !may_request_delegation {
            return self.forward(call);
        }
        let (Some(host), Some(directory)) = (&self.host, changed_directory(&call.request)) else {
            return self.forward(call);
        };
        let host = String::from(host);
        let are_held_trees_unused =
            self.holding.as_ref().is_some_and(|holding| holding.last_used < self.burst.last_change);
        if self.burst.record_change(now) {
            // Delegations never nest.
            if let Some(holding) =
                self.holding.as_mut().filter(|holding| holding.memory.has_delegations_in(directory))
            {
                holding.stop_serving();
                self.burst.requests_on_next_change = true;
                return self.waiting.push_back((call, Wait::Redispatch));
            }
            self.burst.changes = 0;
            self.burst.requests_on_next_change = false;
            return self.request_delegation(
                now,
                call,
                DelegatedChange::BorrowTree { directory, host },
                are_held_trees_unused,
            );
        }
        match &call.request {
            ClientRequest::Master(MasterRequest::MakeNode {
                path, mode, kind: FileKind::Regular, ..
            }) if path.ends_with('/') => {
                let change = DelegatedChange::Borrow { path: path.clone(), mode: *mode, host };
                self.request_delegation(now, call, change, are_held_trees_unused);
            }
            _ => self.forward(call),
        }
    }

    pub(super) fn forward(&mut self, call: Call) {
        self.backoff.on_sent(call.id, &call.request);
        if let Some(file) = memory::file_changed_by(&call.request) {
            self.changes_in_flight.insert(call.id, file);
            if self.is_requesting {
                self.changed_during_request.insert(file);
            }
            // The file may have been delegated while the call waited.
            self.holding.iter_mut().for_each(|holding| holding.memory.invalidate_status(file));
        }
        self.out.push_back(Out::Call(call.id, call.identity, call.request));
    }

    fn request_delegation(
        &mut self,
        now: Time,
        call: Call,
        change: DelegatedChange,
        are_held_trees_unused: bool,
    ) {
        let holder = self.holding.as_ref().map(|holding| holding.holder);
        let is_new = matches!(change, DelegatedChange::Borrow { .. });
        let steps =
            Vec::from([Step { number: Step::KNOWS_QUOTAS_AND_ACLS, at: UnixMs(0), change, precise: None }]);
        let request = MasterRequest::Changes {
            holder: holder.unwrap_or(FileId::NONE),
            pack: FileId::NONE,
            first: 0,
            steps,
            options: self.options,
        };
        self.is_requesting = true;
        self.changed_during_request = self.changes_in_flight.values().copied().collect();
        let identity = call.identity.clone();
        if !self.is_log_upgraded {
            let request = ClientRequest::Master(MasterRequest::FeatureLevel);
            self.call(identity.clone(), request, InternalCall::FeatureLevel);
        }
        let pending = DelegationRequest { call, holder, sent_at: now, is_new, are_held_trees_unused };
        self.call(
            identity,
            ClientRequest::Master(request),
            InternalCall::RequestDelegation(Box::new(pending)),
        );
    }

    pub(super) fn on_delegation_response(
        &mut self,
        now: Time,
        pending: DelegationRequest,
        result: ClientResult,
    ) {
        self.is_requesting = false;
        match result {
            Ok(ClientResponse::Master(MasterReply::Changed(changed))) => {
                self.on_granted(now, pending, *changed)
            }
            // The masters do not support delegations.
            Err(ClientError::Master(MasterError::Protocol(_))) => {
                self.backoff.on_unsupported(now);
                self.forward(pending.call);
            }
            Err(ClientError::Master(_)) if !pending.is_new => {
                reached!("loans.tree_not_lent");
                // All delegations of a holder are under one quota, so those that it has may be the obstacle.
                if pending.are_held_trees_unused
                    && let Some(holding) = &mut self.holding
                {
                    holding.stop_serving();
                    self.burst.requests_on_next_change = true;
                    return self.waiting.push_back((pending.call, Wait::Redispatch));
                }
                self.burst.adjust_threshold(Payoff::Loss);
                self.forward(pending.call);
            }
            result => self.out.push_back(Out::Reply(pending.call.id, result)),
        }
    }

    fn on_granted(&mut self, now: Time, pending: DelegationRequest, changed: Changed) {
        let Changed { numbers, clock, recall, .. } = changed;
        let granted = changed.loan.filter(|delegation| delegation.holder.non_zero().is_some());
        let Some(delegation @ Delegation { holder, .. }) = granted else {
            let error =
                MasterError::Protocol("the master neither granted nor rejected the delegation".into());
            return self.out.push_back(Out::Reply(pending.call.id, Err(ClientError::Master(error))));
        };
        let status = delegation.status.clone();
        if pending.holder.is_none() {
            if self.holding.is_some() {
                return self.abandon(
                    &pending.call,
                    violation!("{holder} would replace another holder and its queue"),
                );
            }
            self.holding = Some(Holding {
                holder,
                identity: pending.call.identity.clone(),
                memory: Memory::new(&delegation, self.options),
                queue: Queue::new(holder, numbers, delegation.options),
                serves_until: pending.sent_at + RENEWAL_TTL,
                renew_at: Some(now + RENEW_INTERVAL),
                clock: ClockReading(clock, now),
                last_used: now,
                state: State::Serving,
                shortage: SpaceShortage::default(),
            });
        }
        if let Some(holding) = self.holding.as_mut().filter(|holding| holding.holder == holder) {
            holding.last_used = now;
            if !holding.memory.add_tree(self.options, delegation, pending.is_new) || recall {
                holding.stop_serving();
            }
            self.changed_during_request.iter().for_each(|file| holding.memory.invalidate_status(*file));
        }
        if pending.is_new {
            let response = ClientResponse::Master(MasterReply::Status(status));
            return self.out.push_back(Out::Reply(pending.call.id, Ok(response)));
        }
        reached!("loans.tree_lent");
        self.dispatch(now, pending.call);
    }
}
