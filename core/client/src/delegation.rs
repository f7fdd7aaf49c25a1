//! Directory delegations: a state machine between a mount and its client. It sees every call, serves from
//! `memory` those that cannot fail at the master, and sends the changes in the background through the
//! `queue`. Design: `docs/internals/delegations.md`.
//!
//! All delegations of a mount have one holder and are returned together. A call that cannot be served from
//! memory goes to the master once all earlier changes are committed. If it would change a delegated
//! namespace, it waits until the delegations are returned.

mod acquire;
mod backoff;
mod blocked;
mod clock;
mod losses;
mod memory;
mod queue;
mod routes;
mod unsent;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use self::acquire::{Burst, DelegationRequest};
use self::backoff::Backoff;
use self::blocked::SpaceShortage;
use self::clock::ClockReading;
use self::losses::{Losses, loss_error};
use self::memory::{Dependency, LocalOutcome, Memory};
use self::queue::{Queue, QueueCall, QueueRequest};
use self::routes::RouteCheck;
pub use self::unsent::{Location, Loss, Operation, QueueReport, Unsent, UnsentFile, describe_attributes};
use crate::action::internal_error;
use crate::{ClientRequest, ClientResponse, ClientResult, call_ids};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, FileId};
use cairn_core_types::invariant::Violation;
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, MasterReply, MasterRequest, Pack, StorageOptions};
use cairn_core_types::time::{Span, Time, UnixNs};
use cairn_core_types::{reached, violation};

/// How often to renew the delegations, which is also how the mount learns of a recall.
const RENEW_INTERVAL: Span = Span::from_ms(100);

/// How long the mount serves from memory after it sent a renewal. The master waits for
/// `DELEGATION_TIMEOUT` after it received one.
const RENEWAL_TTL: Span = Span::from_ms(8_000);

/// Delegations are returned after this long without a change.
const IDLE_TIMEOUT: Span = Span::from_ms(5_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueCopy {
    Always,
    IfNeeded,
}

/// A mount's call about its delegations. → [`ClientResponse::Done`], except for [`DelegationCall::Poll`]
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DelegationCall {
    /// Enables delegations.
    Begin {
        /// The host name shown to operators.
        host: String,
        /// The mount's storage options for new files.
        options: StorageOptions,
    },
    /// Waits until all changes of a file or directory are committed; with `None`, all changes. Fails after an
    /// unacknowledged loss.
    Settle(Option<FileId>),
    /// Reports on the queue. → [`ClientResponse::Queue`]
    Poll {
        /// Return a copy of the queued changes, even if the queue is not blocked.
        copy: bool,
    },
    /// The mount has saved the copy that [`DelegationCall::Poll`] returned.
    Saved,
    /// Accepts a loss that [`DelegationCall::Poll`] has reported, and allows changes again.
    Acknowledge,
    /// Queues no further changes. Returns at once.
    Stop,
    /// Returns all delegations and requests no more.
    End,
}

/// An action for the client to perform.
#[derive(Debug)]
pub enum Out {
    /// Make a call to the client.
    Call(CallId, Arc<Identity>, ClientRequest),
    /// Open a pack for appends. → [`ClientResponse::Appending`]
    Open(CallId, Arc<Identity>, Pack),
    Reply(CallId, ClientResult),
}

/// A call from the mount.
#[derive(Debug)]
struct Call {
    id: CallId,
    identity: Arc<Identity>,
    request: ClientRequest,
    since: Time,
}

/// What a call is waiting for. The numbers are counts of steps that must be committed first.
#[derive(Debug)]
enum Wait {
    /// The call is then forwarded to the client.
    Forward(u64),
    /// The call then completes with this response.
    Respond(u64, ClientResponse),
    Settle(u64),
    /// Room in the queue, or the return of the delegations.
    Redispatch,
}

/// The purpose of an internal call.
#[derive(Debug)]
enum InternalCall {
    RequestDelegation(Box<DelegationRequest>),
    FeatureLevel,
    Route(Box<RouteCheck>),
    Renew(FileId, Time),
    Queue(FileId, QueueCall),
    ReturnDelegation(FileId),
}

/// A holder, and all state that ends with it.
#[derive(Debug)]
struct Holding {
    holder: FileId,
    identity: Arc<Identity>,
    memory: Memory,
    queue: Queue,
    serves_until: Time,
    /// `None` while a renewal is in flight.
    renew_at: Option<Time>,
    /// The master's wall clock.
    clock: ClockReading,
    last_used: Time,
    state: State,
    shortage: SpaceShortage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Serving,
    /// Flushing the remaining steps.
    Flushing,
    /// The master accepts no more steps from this holder.
    Ended,
    /// The request that returns the delegations is in flight.
    Returning,
}

/// The mount's delegation state machine.
#[derive(Debug, Default)]
pub struct Delegated {
    /// `None` once the mount requests no more delegations.
    host: Option<String>,
    /// The longest that a call may wait.
    timeout: Span,
    holding: Option<Holding>,
    waiting: VecDeque<(Call, Wait)>,
    internal_calls: BTreeMap<CallId, InternalCall>,
    last_call: u64,
    is_requesting: bool,
    burst: Burst,
    options: StorageOptions,
    /// Files with a change in flight to the master, and those that had one while the last delegation was
    /// requested. Its listing may show their old state.
    changes_in_flight: BTreeMap<CallId, FileId>,
    changed_during_request: BTreeSet<FileId>,
    /// The paths of deletions in flight that have overtaken a blocked queue.
    deletions_in_flight: BTreeMap<CallId, String>,
    /// The client's wall clock: see [`ClientRequest::SetClock`].
    pub host_clock: Option<(UnixNs, bool)>,
    /// The log is known to be at [`levels::PRECISE_TIMES`], so it accepts precise times and escaped names.
    is_log_upgraded: bool,
    backoff: Backoff,
    losses: Losses,
    /// Alarms that the client has yet to raise.
    violations: Vec<Violation>,
    out: VecDeque<Out>,
}

impl Delegated {
    pub fn new(host: String, timeout: Span, options: StorageOptions) -> Delegated {
        Delegated {
            host: Some(host),
            timeout,
            last_call: call_ids::DELEGATIONS.start,
            options,
            ..Delegated::default()
        }
    }

    /// Returns the next action.
    pub fn next_action(&mut self) -> Option<Out> {
        self.out.pop_front()
    }

    pub(crate) fn take_violations(&mut self) -> Vec<Violation> {
        core::mem::take(&mut self.violations)
    }

    /// Fails a call that has run into an impossible state.
    fn abandon(&mut self, call: &Call, violation: Violation) {
        self.violations.push(violation.clone());
        self.out.push_back(Out::Reply(call.id, Err(internal_error(violation))));
    }

    /// See [`Client::unsent`](crate::Client::unsent).
    pub fn unsent(&self) -> (u64, u64) {
        (
            self.holding
                .as_ref()
                .map_or(0, |holding| holding.queue.total_steps() - holding.queue.committed_steps()),
            self.losses.count,
        )
    }

    pub(crate) fn next_wake(&self) -> Option<Time> {
        let first_timeout = self.waiting.iter().map(|(call, _)| call.since + self.timeout).min();
        let holding = self.holding.iter().filter(|holding| holding.state < State::Ended);
        holding
            .flat_map(|holding| [holding.renew_at, holding.queue.next_wake()])
            .chain([first_timeout])
            .flatten()
            .min()
    }

    /// Handles a call from the mount.
    pub fn on_call(&mut self, now: Time, id: CallId, identity: Arc<Identity>, request: ClientRequest) {
        match request {
            ClientRequest::As { identity, request } => {
                return self.on_call(now, id, Arc::new(identity), *request);
            }
            request => self.dispatch(now, Call { id, identity, request, since: now }),
        }
        self.make_progress(now);
    }

    /// Serves a call from memory, forwards it, or makes it wait.
    fn dispatch(&mut self, now: Time, call: Call) {
        if let ClientRequest::Delegations(request) = &call.request {
            return self.on_delegation_call(request.clone(), call);
        }
        if let Err(error) = self.losses.check()
            && memory::depends_on_earlier_changes(&call.request)
        {
            return self.out.push_back(Out::Reply(call.id, Err(error)));
        }
        let moment = self.moment(now);
        let Some(holding) = &mut self.holding else { return self.forward_or_request_delegation(now, call) };
        if holding.is_blocked() {
            return self.dispatch_while_blocked(now, call);
        }
        if now >= holding.serves_until {
            holding.stop_serving();
        }
        if holding.state == State::Serving && call.identity == holding.identity {
            match holding.memory.execute(&call.request, holding.queue.next_free_id(), moment) {
                Some(LocalOutcome::Known(result)) => return self.out.push_back(Out::Reply(call.id, result)),
                Some(LocalOutcome::Applied { response, entry, removes_permissions }) => {
                    holding.last_used = now;
                    holding.queue.push(now, entry);
                    return if removes_permissions {
                        self.waiting.push_back((call, Wait::Respond(holding.queue.total_steps(), response)))
                    } else {
                        self.out.push_back(Out::Reply(call.id, Ok(response)))
                    };
                }
                Some(LocalOutcome::QueueFull) => return self.waiting.push_back((call, Wait::Redispatch)),
                None => {}
            }
        }
        if let Some(call) = self.check_route(call, 0) {
            self.forward_in_order(now, call);
        }
    }

    /// Sends a call to the master as soon as the queue allows.
    fn forward_in_order(&mut self, now: Time, call: Call) {
        let Some(holding) = &mut self.holding else { return self.forward_or_request_delegation(now, call) };
        match holding.memory.dependency(&call.request) {
            Dependency::Independent => self.forward_or_request_delegation(now, call),
            Dependency::EarlierChanges => {
                self.waiting.push_back((call, Wait::Forward(holding.queue.total_steps())))
            }
            Dependency::DelegationReturn => {
                if holding.state == State::Serving && holding.memory.is_delegation_removed_by(&call.request) {
                    self.burst.on_directory_removed(holding);
                }
                holding.stop_serving();
                self.waiting.push_back((call, Wait::Redispatch));
            }
        }
    }

    fn on_delegation_call(&mut self, request: DelegationCall, call: Call) {
        let mut result = Ok(ClientResponse::Done);
        match request {
            DelegationCall::Begin { host, options } => (self.host, self.options) = (Some(host), options),
            DelegationCall::Poll { copy } => {
                let copy = if copy { QueueCopy::Always } else { QueueCopy::IfNeeded };
                result = Ok(ClientResponse::Queue(self.report(copy)));
            }
            DelegationCall::Saved => {
                if let Some(holding) = &mut self.holding {
                    holding.shortage.is_saved = holding.state > State::Serving;
                }
            }
            DelegationCall::Acknowledge => result = self.losses.acknowledge().and(result),
            DelegationCall::Settle(file) => {
                let holding = self
                    .holding
                    .as_ref()
                    .filter(|holding| file.is_none_or(|file| holding.memory.may_contain(file)));
                let end = holding.map_or(0, |holding| holding.queue.total_steps());
                return self.waiting.push_back((call, Wait::Settle(end)));
            }
            DelegationCall::Stop => self.stop(),
            DelegationCall::End => {
                self.stop();
                if self.holding.is_some() {
                    return self.waiting.push_back((call, Wait::Redispatch));
                }
                result = self.losses.check().and(result);
            }
        }
        self.out.push_back(Out::Reply(call.id, result));
    }

    fn stop(&mut self) {
        self.host = None;
        self.holding.iter_mut().for_each(Holding::stop_serving);
    }

    pub(crate) fn report(&mut self, copy: QueueCopy) -> QueueReport {
        if let Some(loss) = self.losses.report() {
            return QueueReport::Lost(loss);
        }
        match self.holding.as_ref().filter(|holding| !holding.queue.is_empty()) {
            None => QueueReport::Empty,
            Some(holding) if copy == QueueCopy::Always || holding.needs_copy() => {
                QueueReport::Copy(holding.unsent())
            }
            Some(_) => QueueReport::Pending,
        }
    }

    fn register_call(&mut self, purpose: InternalCall) -> CallId {
        self.last_call += 1;
        self.internal_calls.insert(CallId(self.last_call), purpose);
        CallId(self.last_call)
    }

    fn call(&mut self, identity: Arc<Identity>, request: ClientRequest, purpose: InternalCall) {
        let id = self.register_call(purpose);
        self.out.push_back(Out::Call(id, identity, request));
    }

    /// Handles the result of a call to the client.
    pub fn on_reply(&mut self, now: Time, id: CallId, result: ClientResult) {
        let Some(purpose) = self.internal_calls.remove(&id) else {
            self.backoff.on_reply(id);
            let is_outcome_unknown = matches!(
                result,
                Err(ClientError::Timeout(_) | ClientError::Master(MasterError::Unavailable(_)))
            );
            if self.changes_in_flight.remove(&id).is_some() && is_outcome_unknown {
                self.burst.on_unknown_outcome(now);
            }
            if let Some((path, holding)) = self.deletions_in_flight.remove(&id).zip(self.holding.as_mut())
                && result.is_ok()
            {
                holding.memory.remove(&path);
            }
            return self.out.push_back(Out::Reply(id, result));
        };
        match (purpose, &mut self.holding) {
            (InternalCall::RequestDelegation(request), _) => {
                self.on_delegation_response(now, *request, result)
            }
            (InternalCall::FeatureLevel, _) => {
                if let Ok(ClientResponse::Master(MasterReply::FeatureLevel { level })) = result {
                    self.is_log_upgraded |= level >= levels::PRECISE_TIMES;
                }
            }
            (InternalCall::Route(check), _) => self.on_route_checked(now, *check, result),
            (InternalCall::Renew(holder, sent_at), Some(holding)) if holding.holder == holder => {
                if holding.on_renewed(now, sent_at, result) {
                    reached!("loans.recalled");
                    self.backoff.on_recall(now);
                }
            }
            (InternalCall::Queue(holder, purpose), Some(holding)) if holding.holder == holder => {
                let is_recall = matches!(&result, Ok(ClientResponse::Master(MasterReply::Changed(changed))) if changed.recall);
                if holding.queue.on_reply(now, purpose, result).is_err() {
                    holding.state = holding.state.max(State::Ended);
                } else if is_recall && holding.state == State::Serving {
                    // The reply has made room in the queue, but not in the allowance.
                    reached!("loans.recalled_for_quota");
                    holding.stop_serving();
                    self.backoff.on_recall(now);
                }
            }
            // The master may still have the holder, whose delegations would then block this mount's own
            // changes.
            (InternalCall::ReturnDelegation(holder), Some(holding))
                if holding.holder == holder
                    && self.host.is_some()
                    && matches!(result, Err(ClientError::Timeout(_))) =>
            {
                let identity = holding.identity.clone();
                let request = ClientRequest::Master(MasterRequest::EndPack { pack: holder });
                self.call(identity, request, InternalCall::ReturnDelegation(holder));
            }
            // If a stopping mount did not reach the master, that revokes the delegations when a client needs
            // them.
            (InternalCall::ReturnDelegation(holder), _) => {
                self.on_returned(holder);
            }
            (InternalCall::Renew(..) | InternalCall::Queue(..), _) => {}
        }
        self.make_progress(now);
    }

    fn on_returned(&mut self, holder: FileId) {
        let Some(holding) = self.holding.as_mut().filter(|holding| holding.holder == holder) else { return };
        if !holding.queue.is_empty() {
            // Dropping the queue would lose its changes silently. This way they are rescued and reported.
            self.violations.push(violation!("the delegations of {holder} were returned with queued steps"));
            holding.state = State::Ended;
            return;
        }
        self.burst.on_returned(holding);
        self.backoff.on_returned();
        self.holding = None;
    }

    /// Makes all progress that is currently possible.
    pub fn make_progress(&mut self, now: Time) {
        if self
            .holding
            .as_ref()
            .is_some_and(|holding| holding.state == State::Ended && !holding.queue.is_sending())
        {
            self.lose_queue();
        }
        self.holding.iter_mut().for_each(|holding| holding.update_shortage(now));
        let is_blocked = self.holding.as_ref().is_some_and(Holding::is_blocked);
        for (call, wait) in core::mem::take(&mut self.waiting) {
            let is_committed =
                |end: &u64| self.holding.as_ref().is_none_or(|holding| holding.queue.has_committed(*end));
            let result = match wait {
                Wait::Respond(end, response) if is_committed(&end) => Ok(response),
                Wait::Settle(end) if is_committed(&end) => self.losses.check().map(|()| ClientResponse::Done),
                Wait::Forward(end) if is_committed(&end) => {
                    self.forward_or_request_delegation(now, call);
                    continue;
                }
                _ if now >= call.since + self.timeout => Err(self.timeout_error()),
                Wait::Forward(_) if is_blocked => {
                    self.dispatch(now, call);
                    continue;
                }
                Wait::Redispatch => {
                    self.dispatch(now, call);
                    continue;
                }
                wait => {
                    self.waiting.push_back((call, wait));
                    continue;
                }
            };
            self.out.push_back(Out::Reply(call.id, result));
        }
        self.drive_holding(now);
    }

    /// The error of a call that has waited for the queue for too long.
    fn timeout_error(&self) -> ClientError {
        let holding = self.holding.as_ref();
        if let Some(no_space) = holding.and_then(|holding| holding.shortage.error.clone()) {
            return ClientError::Master(no_space);
        }
        let last_failure = holding.and_then(|holding| holding.queue.last_failure());
        let reason = last_failure.as_deref().unwrap_or("the cluster has not responded");
        ClientError::Timeout(format!("earlier changes of this mount are not stored yet: {reason}"))
    }

    /// The master accepts no further steps. The rest of the queue is lost, and so are the changes that wait
    /// behind it.
    fn lose_queue(&mut self) {
        let Some(holding) = self.holding.as_mut().filter(|holding| !holding.queue.is_empty()) else {
            return;
        };
        reached!("loans.changes_lost");
        let committed = holding.queue.committed_steps();
        let unsent = holding.unsent();
        let reason =
            holding.queue.last_failure().unwrap_or_else(|| "the master has ended the delegation".into());
        self.losses.add(Loss { reason, affected: holding.queue.discard(), unsent });
        for (call, wait) in core::mem::take(&mut self.waiting) {
            match wait {
                Wait::Respond(end, _) if end > committed => {
                    self.out.push_back(Out::Reply(call.id, Err(loss_error())))
                }
                Wait::Forward(_) | Wait::Redispatch if memory::depends_on_earlier_changes(&call.request) => {
                    self.out.push_back(Out::Reply(call.id, Err(loss_error())));
                }
                wait => self.waiting.push_back((call, wait)),
            }
        }
    }

    /// Flushes the queue, renews the delegations and returns them when due.
    fn drive_holding(&mut self, now: Time) {
        let Some(holding) = self.holding.as_mut().filter(|holding| holding.state != State::Returning) else {
            return;
        };
        if holding.state == State::Serving
            && (now >= holding.last_used + IDLE_TIMEOUT || holding.memory.is_full())
        {
            self.backoff.reset();
            holding.stop_serving();
        }
        let holder = holding.holder;
        let identity = holding.identity.clone();
        let mut holder_request = None;
        let is_awaited = holding.state > State::Serving || !self.waiting.is_empty();
        let mut actions =
            if holding.state < State::Ended { holding.queue.actions(now, is_awaited) } else { Vec::new() };
        if holding.state > State::Serving && holding.queue.has_committed(holding.queue.total_steps()) {
            holding.state = State::Returning;
            holder_request =
                Some((MasterRequest::EndPack { pack: holder }, InternalCall::ReturnDelegation(holder)));
            actions.extend(holding.queue.end_pack());
        } else if holding.state < State::Ended && holding.renew_at.take_if(|at| *at <= now).is_some() {
            holder_request = Some((MasterRequest::Renew { holder }, InternalCall::Renew(holder, now)));
        }
        self.violations.append(&mut holding.queue.violations);
        if let Some((request, purpose)) = holder_request {
            self.call(identity.clone(), ClientRequest::Master(request), purpose);
        }
        for (purpose, request) in actions {
            let id = self.register_call(InternalCall::Queue(holder, purpose));
            self.out.push_back(match request {
                QueueRequest::Call(request) => Out::Call(id, identity.clone(), request),
                QueueRequest::OpenPack(pack) => Out::Open(id, identity.clone(), pack),
            });
        }
    }
}

impl Holding {
    /// Stops serving from memory. The delegations are returned once the queue is flushed.
    fn stop_serving(&mut self) {
        self.state = self.state.max(State::Flushing);
    }

    /// Handles the response to a renewal. Returns whether the master has just recalled the delegations.
    fn on_renewed(&mut self, now: Time, sent_at: Time, result: ClientResult) -> bool {
        self.renew_at = Some(now + RENEW_INTERVAL);
        self.shortage.error = None;
        match result {
            Ok(ClientResponse::Master(MasterReply::Renewed { back: false, clock })) => {
                self.serves_until = sent_at + RENEWAL_TTL;
                self.clock = self.clock.updated(clock, now);
                false
            }
            Ok(_) => {
                let is_new_recall = self.state == State::Serving;
                self.stop_serving();
                is_new_recall
            }
            Err(ClientError::Master(MasterError::UploadGone(_))) => {
                self.state = self.state.max(State::Ended);
                false
            }
            Err(ClientError::Master(no_space @ MasterError::NotEnoughServers { .. })) => {
                self.shortage.error = Some(no_space);
                self.stop_serving();
                false
            }
            Err(_) => false,
        }
    }
}

#[cfg(test)]
mod tests;
