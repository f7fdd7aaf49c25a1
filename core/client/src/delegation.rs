//! Directory delegations: a state machine between a mount and its client. It sees every call, serves from
//! [memory](memory) those that cannot fail at the master, and sends the changes in the background through the
//! [queue](queue). Design: `docs/internals/delegations.md`.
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

use self::acquire::{DelegationRequest, Streak};
use self::backoff::Backoff;
use self::blocked::Shortage;
use self::clock::Reading;
use self::losses::{Losses, lost};
use self::memory::{Answer, Memory, Reach};
use self::queue::{Queue, QueueCall};
use self::routes::RouteCheck;
pub use self::unsent::{Location, Loss, Operation, QueueReport, Unsent, UnsentFile, describe_attributes};
use crate::{ClientRequest, ClientResponse, ClientResult};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, MasterReply, MasterRequest, Pack, StorageOptions};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time, UnixNs};

/// The first call id used for internal calls.
const FIRST_INTERNAL_CALL: u64 = 1 << 62;

/// How often to renew the delegations, which is also how the mount learns of a recall.
const RENEW_INTERVAL: Span = Span::from_ms(100);

/// How long the mount serves from memory after it sent a renewal. The master waits for
/// `DELEGATION_TIMEOUT` after it received one.
const RENEWAL_TTL: Span = Span::from_ms(8_000);

/// Delegations are returned after this long without a change.
const IDLE_TIMEOUT: Span = Span::from_ms(5_000);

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
    /// Waits until all changes of a file or directory are committed; with `None`, all changes. Fails after an unacknowledged loss.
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
    Ask(u64),
    /// The call then completes with this response.
    Tell(u64, ClientResponse),
    Settle(u64),
    /// Room in the queue, or the return of the delegations.
    Change,
}

/// The purpose of an internal call.
#[derive(Debug)]
enum InternalCall {
    Borrow(Box<DelegationRequest>),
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
    clock: Reading,
    used: Time,
    state: State,
    shortage: Shortage,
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
    own: BTreeMap<CallId, InternalCall>,
    last: u64,
    uses_delegations: bool,
    streak: Streak,
    options: StorageOptions,
    /// Files with a change in flight to the master, and those that had one while the last delegation was
    /// requested. Its listing may show their old state.
    changing: BTreeMap<CallId, FileId>,
    changed_meanwhile: BTreeSet<FileId>,
    /// The paths of deletions in flight that have overtaken a blocked queue.
    deleting: BTreeMap<CallId, String>,
    /// The client's wall clock: see [`ClientRequest::SetClock`].
    pub host_clock: Option<(UnixNs, bool)>,
    /// The log is known to be at [`levels::SAFETY`], so it accepts precise times and escaped names.
    is_upgraded: bool,
    backoff: Backoff,
    losses: Losses,
    out: VecDeque<Out>,
}

impl Delegated {
    pub fn new(host: String, timeout: Span, options: StorageOptions) -> Delegated {
        Delegated { host: Some(host), timeout, last: FIRST_INTERNAL_CALL, options, ..Delegated::default() }
    }

    /// Returns the next action.
    pub fn next_action(&mut self) -> Option<Out> {
        self.out.pop_front()
    }

    /// See [`Client::unsent`](crate::Client::unsent).
    pub fn unsent(&self) -> (u64, u64) {
        (
            self.holding.as_ref().map_or(0, |holding| holding.queue.end() - holding.queue.done()),
            self.losses.count,
        )
    }

    pub(crate) fn next_wake(&self) -> Option<Time> {
        let late = self.waiting.iter().map(|(call, _)| call.since + self.timeout).min();
        let holding = self.holding.iter().filter(|holding| holding.state < State::Ended);
        holding
            .flat_map(|holding| [holding.renew_at, holding.queue.next_wake()])
            .chain([late])
            .flatten()
            .min()
    }

    /// Handles a call from the mount.
    pub fn on_call(&mut self, now: Time, id: CallId, identity: Arc<Identity>, request: ClientRequest) {
        match request {
            ClientRequest::As { identity, request } => {
                return self.on_call(now, id, Arc::new(identity), *request);
            }
            request => self.take(now, Call { id, identity, request, since: now }),
        }
        self.go_on(now);
    }

    /// Serves a call from memory, forwards it, or makes it wait.
    fn take(&mut self, now: Time, call: Call) {
        if let ClientRequest::Delegations(asked) = &call.request {
            return self.on_delegation_call(asked.clone(), call);
        }
        if let Err(error) = self.losses.check()
            && memory::depends_on_earlier_changes(&call.request)
        {
            return self.out.push_back(Out::Reply(call.id, Err(error)));
        }
        let at = self.moment(now);
        let Some(holding) = &mut self.holding else { return self.ask(now, call) };
        if holding.is_blocked() {
            return self.take_while_blocked(now, call);
        }
        if now >= holding.serves_until {
            holding.leave();
        }
        if holding.state == State::Serving && call.identity == holding.identity {
            match holding.memory.answer(&call.request, holding.queue.room(), at) {
                Some(Answer::Known(result)) => return self.out.push_back(Out::Reply(call.id, result)),
                Some(Answer::Done { response, entry, removes_permissions }) => {
                    holding.used = now;
                    holding.queue.push(now, entry);
                    return match removes_permissions {
                        true => self.waiting.push_back((call, Wait::Tell(holding.queue.end(), response))),
                        false => self.out.push_back(Out::Reply(call.id, Ok(response))),
                    };
                }
                Some(Answer::NoRoom) => return self.waiting.push_back((call, Wait::Change)),
                None => {}
            }
        }
        if let Some(call) = self.check_route(call, 0) {
            self.forward(now, call);
        }
    }

    /// Sends a call to the master as soon as the queue allows.
    fn forward(&mut self, now: Time, call: Call) {
        let Some(holding) = &mut self.holding else { return self.ask(now, call) };
        match holding.memory.reach(&call.request) {
            Reach::Apart => self.ask(now, call),
            Reach::Behind => self.waiting.push_back((call, Wait::Ask(holding.queue.end()))),
            Reach::Names => {
                if holding.state == State::Serving && holding.memory.is_delegation_removed_by(&call.request) {
                    self.streak.removed(holding);
                }
                holding.leave();
                self.waiting.push_back((call, Wait::Change));
            }
        }
    }

    fn on_delegation_call(&mut self, asked: DelegationCall, call: Call) {
        let mut result = Ok(ClientResponse::Done);
        match asked {
            DelegationCall::Begin { host, options } => (self.host, self.options) = (Some(host), options),
            DelegationCall::Poll { copy } => result = Ok(ClientResponse::Queue(self.report(copy))),
            DelegationCall::Saved => self
                .holding
                .iter_mut()
                .for_each(|holding| holding.shortage.is_saved = holding.state > State::Serving),
            DelegationCall::Acknowledge => result = self.losses.acknowledge().and(result),
            DelegationCall::Settle(file) => {
                let holding = self
                    .holding
                    .as_ref()
                    .filter(|holding| file.is_none_or(|file| holding.memory.may_have(file)));
                let end = holding.map_or(0, |holding| holding.queue.end());
                return self.waiting.push_back((call, Wait::Settle(end)));
            }
            DelegationCall::Stop => self.stop(),
            DelegationCall::End => {
                self.stop();
                if self.holding.is_some() {
                    return self.waiting.push_back((call, Wait::Change));
                }
                result = self.losses.check().and(result);
            }
        }
        self.out.push_back(Out::Reply(call.id, result));
    }

    fn stop(&mut self) {
        self.host = None;
        self.holding.iter_mut().for_each(Holding::leave);
    }

    fn report(&mut self, copy: bool) -> QueueReport {
        if let Some(loss) = self.losses.report() {
            return QueueReport::Lost(loss);
        }
        match self.holding.as_ref().filter(|holding| holding.queue.done() < holding.queue.end()) {
            None => QueueReport::Empty,
            Some(holding) if copy || holding.needs_copy() => QueueReport::Copy(holding.unsent()),
            Some(_) => QueueReport::Pending,
        }
    }

    fn number(&mut self, own: InternalCall) -> CallId {
        self.last += 1;
        self.own.insert(CallId(self.last), own);
        CallId(self.last)
    }

    fn call(&mut self, identity: Arc<Identity>, request: ClientRequest, own: InternalCall) {
        let id = self.number(own);
        self.out.push_back(Out::Call(id, identity, request));
    }

    /// Handles the result of a call to the client.
    pub fn on_reply(&mut self, now: Time, id: CallId, result: ClientResult) {
        let Some(own) = self.own.remove(&id) else {
            self.backoff.on_reply(id);
            let is_open = matches!(
                result,
                Err(ClientError::Timeout(_) | ClientError::Master(MasterError::Unavailable(_)))
            );
            if self.changing.remove(&id).is_some() && is_open {
                self.streak.doubt(now);
            }
            if let Some((path, holding)) = self.deleting.remove(&id).zip(self.holding.as_mut())
                && result.is_ok()
            {
                holding.memory.remove(&path);
            }
            return self.out.push_back(Out::Reply(id, result));
        };
        match (own, &mut self.holding) {
            (InternalCall::Borrow(asked), _) => self.on_delegation_response(now, *asked, result),
            (InternalCall::FeatureLevel, _) => {
                if let Ok(ClientResponse::Master(MasterReply::FeatureLevel { level })) = result {
                    self.is_upgraded |= level >= levels::SAFETY;
                }
            }
            (InternalCall::Route(check), _) => self.on_route_checked(now, *check, result),
            (InternalCall::Renew(holder, sent), Some(holding)) if holding.holder == holder => {
                if holding.on_renewed(now, sent, result) {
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
                    holding.leave();
                    self.backoff.on_recall(now);
                }
            }
            // The master may still have the holder, whose delegations would then block this mount's own changes.
            (InternalCall::ReturnDelegation(holder), Some(holding))
                if holding.holder == holder
                    && self.host.is_some()
                    && matches!(result, Err(ClientError::Timeout(_))) =>
            {
                let identity = holding.identity.clone();
                let request = ClientRequest::Master(MasterRequest::EndPack { pack: holder });
                self.call(identity, request, InternalCall::ReturnDelegation(holder));
            }
            // If a stopping mount did not reach the master, that revokes the delegations when a client needs them.
            (InternalCall::ReturnDelegation(holder), _) => {
                if let Some(holding) = self.holding.take_if(|holding| holding.holder == holder) {
                    self.streak.ended(&holding);
                    self.backoff.on_returned();
                }
            }
            (InternalCall::Renew(..) | InternalCall::Queue(..), _) => {}
        }
        self.go_on(now);
    }

    /// Makes all progress that is currently possible.
    pub fn go_on(&mut self, now: Time) {
        if self
            .holding
            .as_ref()
            .is_some_and(|holding| holding.state == State::Ended && !holding.queue.is_sending())
        {
            self.lose();
        }
        self.holding.iter_mut().for_each(|holding| holding.update_shortage(now));
        let is_blocked = self.holding.as_ref().is_some_and(Holding::is_blocked);
        for (call, wait) in core::mem::take(&mut self.waiting) {
            let is_sent =
                |end: &u64| self.holding.as_ref().is_none_or(|holding| holding.queue.has_sent(*end));
            let result = match wait {
                Wait::Tell(end, response) if is_sent(&end) => Ok(response),
                Wait::Settle(end) if is_sent(&end) => self.losses.check().map(|()| ClientResponse::Done),
                Wait::Ask(end) if is_sent(&end) => {
                    self.ask(now, call);
                    continue;
                }
                _ if now >= call.since + self.timeout => Err(self.timeout()),
                Wait::Ask(_) if is_blocked => {
                    self.take(now, call);
                    continue;
                }
                Wait::Change => {
                    self.take(now, call);
                    continue;
                }
                wait => {
                    self.waiting.push_back((call, wait));
                    continue;
                }
            };
            self.out.push_back(Out::Reply(call.id, result));
        }
        self.tend(now);
    }

    /// The error of a call that has waited for the queue for too long.
    fn timeout(&self) -> ClientError {
        let holding = self.holding.as_ref();
        if let Some(full) = holding.and_then(|holding| holding.shortage.error.clone()) {
            return ClientError::Master(full);
        }
        let last_failure = holding.and_then(|holding| holding.queue.last_failure());
        let why = last_failure.as_deref().unwrap_or("the cluster has not responded");
        ClientError::Timeout(format!("earlier changes of this mount are not stored yet: {why}"))
    }

    /// The master accepts no further steps. The rest of the queue is lost, and so are the changes that wait behind it.
    fn lose(&mut self) {
        let Some(holding) =
            self.holding.as_mut().filter(|holding| holding.queue.done() < holding.queue.end())
        else {
            return;
        };
        reached!("loans.changes_lost");
        let (sent, unsent) = (holding.queue.done(), holding.unsent());
        let reason =
            holding.queue.last_failure().unwrap_or_else(|| "the master has ended the delegation".into());
        self.losses.add(Loss { reason, affected: holding.queue.give_up(), unsent });
        for (call, wait) in core::mem::take(&mut self.waiting) {
            match wait {
                Wait::Tell(end, _) if end > sent => self.out.push_back(Out::Reply(call.id, Err(lost()))),
                Wait::Ask(_) | Wait::Change if memory::depends_on_earlier_changes(&call.request) => {
                    self.out.push_back(Out::Reply(call.id, Err(lost())));
                }
                wait => self.waiting.push_back((call, wait)),
            }
        }
    }

    /// Flushes the queue, renews the delegations and returns them when due.
    fn tend(&mut self, now: Time) {
        let Some(holding) = self.holding.as_mut().filter(|holding| holding.state != State::Returning) else {
            return;
        };
        if holding.state == State::Serving && (now >= holding.used + IDLE_TIMEOUT || holding.memory.is_full())
        {
            self.backoff.reset();
            holding.leave();
        }
        let (holder, identity, mut own) = (holding.holder, holding.identity.clone(), None);
        let is_awaited = holding.state > State::Serving || !self.waiting.is_empty();
        let mut actions =
            if holding.state < State::Ended { holding.queue.actions(now, is_awaited) } else { Vec::new() };
        if holding.state > State::Serving && holding.queue.has_sent(holding.queue.end()) {
            holding.state = State::Returning;
            own = Some((MasterRequest::EndPack { pack: holder }, InternalCall::ReturnDelegation(holder)));
            actions.extend(holding.queue.end_pack());
        } else if holding.state < State::Ended && holding.renew_at.take_if(|at| *at <= now).is_some() {
            own = Some((MasterRequest::Renew { holder }, InternalCall::Renew(holder, now)));
        }
        if let Some((request, own)) = own {
            self.call(identity.clone(), ClientRequest::Master(request), own);
        }
        for (purpose, request) in actions {
            let id = self.number(InternalCall::Queue(holder, purpose));
            self.out.push_back(match request {
                Ok(request) => Out::Call(id, identity.clone(), request),
                Err(pack) => Out::Open(id, identity.clone(), pack),
            });
        }
    }
}

impl Holding {
    /// Stops serving from memory. The delegations are returned once the queue is flushed.
    fn leave(&mut self) {
        self.state = self.state.max(State::Flushing);
    }

    /// Handles the response to a renewal. Returns whether the master has just recalled the delegations.
    fn on_renewed(&mut self, now: Time, sent: Time, result: ClientResult) -> bool {
        self.renew_at = Some(now + RENEW_INTERVAL);
        self.shortage.error = None;
        match result {
            Ok(ClientResponse::Master(MasterReply::Renewed { back: false, clock })) => {
                (self.serves_until, self.clock) = (sent + RENEWAL_TTL, self.clock.updated(clock, now));
                false
            }
            Ok(_) => {
                let is_news = self.state == State::Serving;
                self.leave();
                is_news
            }
            Err(ClientError::Master(MasterError::UploadGone(_))) => {
                self.state = self.state.max(State::Ended);
                false
            }
            Err(ClientError::Master(full @ MasterError::NotEnoughServers { .. })) => {
                self.shortage.error = Some(full);
                self.leave();
                false
            }
            Err(_) => false,
        }
    }
}

#[cfg(test)]
mod tests;
