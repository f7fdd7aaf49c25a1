//! Directory delegations: a state machine between a mount and its client. It sees every call, serves from
//! [memory](memory) those that cannot fail at the master, and sends the changes in the background through the
//! [queue](queue). Design: `docs/internals/delegations.md`.
//!
//! All delegations of a mount have one holder and are returned together. A call that cannot be served from
//! memory goes to the master once all earlier changes are committed. If it would change a delegated
//! namespace, it waits until the delegations are returned.

mod blocked;
mod acquire;
mod losses;
mod memory;
mod queue;
mod unsent;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use self::blocked::Shortage;
use self::acquire::{Borrowing, Streak};
use self::losses::{Losses, lost};
use self::memory::{Answer, Memory, Reach};
use self::queue::{Errand, Queue};
pub use self::unsent::{Location, Loss, Operation, QueueReport, Unsent, UnsentFile};
use crate::client::{ClientRequest, ClientResponse, ClientResult};
use crate::error::{ClientError, MasterError};
use crate::id::{CallId, FileId};
use crate::message::{Identity, MasterReply, MasterRequest, Pack, SKEW_MS, StorageOptions};
use crate::reached;
use crate::time::{Span, Time, UnixMs};

/// The first call id used for internal calls.
const OWN_CALLS: u64 = 1 << 62;

/// How often to renew the delegations, which is also how the mount learns of a recall.
const RENEW: Span = Span::from_ms(100);

/// How long the mount serves from memory after it sent a renewal. The master waits for
/// [`LOAN_SILENCE`](crate::message::LOAN_SILENCE) after it received one.
const HOLDS: Span = Span::from_ms(8_000);

/// Delegations are returned after this long without a change.
const IDLE: Span = Span::from_ms(5_000);

/// How long to request no delegation after a recall. The pause doubles with each recall.
const PAUSE: Span = Span::from_ms(1_000);
const LONGEST_PAUSE: Span = Span::from_ms(64_000);

/// A mount's call about its delegations. → [`ClientResponse::Done`], except for [`LoanCall::Poll`]
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LoanCall {
    /// Enables delegations.
    Begin {
        /// The host name shown to operators.
        host: String,
        /// The mount's storage options for new files.
        options: StorageOptions,
    },
    /// The host's wall clock. Writes carry its time, so new files must too, or they could appear older than earlier writes.
    Clock(UnixMs),
    /// Waits until all changes of a file or directory are committed; with `None`, all changes. Fails after an unacknowledged loss.
    Settle(Option<FileId>),
    /// Reports on the queue. → [`ClientResponse::Queue`]
    Poll {
        /// Return a copy of the queued changes, even if the queue is not blocked.
        copy: bool,
    },
    /// The mount has saved the copy that [`LoanCall::Poll`] returned.
    Saved,
    /// Accepts a loss that [`LoanCall::Poll`] has reported, and allows changes again.
    Acknowledge,
    /// Queues no further changes. Returns at once.
    Stop,
    /// Returns all delegations and requests no more.
    End,
}

/// An action for the client to perform.
#[derive(Debug)]
pub(crate) enum Out {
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
enum Own {
    Borrow(Box<Borrowing>),
    Renew(FileId, Time),
    Queue(FileId, Errand),
    GiveBack(FileId),
}

/// A holder, and all state that ends with it.
#[derive(Debug)]
struct Holding {
    holder: FileId,
    identity: Arc<Identity>,
    memory: Memory,
    queue: Queue,
    answers_until: Time,
    /// `None` while a renewal is in flight.
    renew_at: Option<Time>,
    /// The master's wall clock, and when that reading arrived.
    clock: (UnixMs, Time),
    used: Time,
    state: State,
    shortage: Shortage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Answers,
    /// Flushing the remaining steps.
    Leaves,
    /// The master accepts no more steps from this holder.
    Ended,
    /// The request that returns the delegations is in flight.
    GivesBack,
}

/// The mount's delegation state machine.
#[derive(Debug, Default)]
pub struct Lent {
    /// `None` once the mount requests no more delegations.
    host: Option<String>,
    /// The longest that a call may wait.
    patience: Span,
    holding: Option<Holding>,
    waiting: VecDeque<(Call, Wait)>,
    own: BTreeMap<CallId, Own>,
    last: u64,
    is_borrowing: bool,
    streak: Streak,
    options: StorageOptions,
    /// Files with a change in flight to the master, and those that had one while the last delegation was
    /// requested. Its listing may show their old state.
    changing: BTreeMap<CallId, FileId>,
    changed_meanwhile: BTreeSet<FileId>,
    /// The paths of deletions in flight that have overtaken a blocked queue.
    deleting: BTreeMap<CallId, String>,
    /// The last [`LoanCall::Clock`], and when it came.
    host_clock: Option<(UnixMs, Time)>,
    paused_until: Time,
    pause: Span,
    losses: Losses,
    out: VecDeque<Out>,
}

impl Lent {
    pub(crate) fn new(host: String, patience: Span, options: StorageOptions) -> Lent {
        Lent { host: Some(host), patience, last: OWN_CALLS, options, pause: PAUSE, ..Lent::default() }
    }

    /// Returns the next action.
    pub(crate) fn next(&mut self) -> Option<Out> {
        self.out.pop_front()
    }

    /// See [`Client::unsent`](crate::client::Client::unsent).
    pub(crate) fn unsent(&self) -> (u64, u64) {
        (
            self.holding.as_ref().map_or(0, |holding| holding.queue.end() - holding.queue.done()),
            self.losses.count,
        )
    }

    pub(crate) fn next_wake(&self) -> Option<Time> {
        let late = self.waiting.iter().map(|(call, _)| call.since + self.patience).min();
        let holding = self.holding.iter().filter(|holding| holding.state < State::Ended);
        holding
            .flat_map(|holding| [holding.renew_at, holding.queue.next_wake()])
            .chain([late])
            .flatten()
            .min()
    }

    /// Handles a call from the mount.
    pub(crate) fn on_call(&mut self, now: Time, id: CallId, identity: Arc<Identity>, request: ClientRequest) {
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
        if let ClientRequest::Loans(asked) = &call.request {
            return self.on_loan_call(now, asked.clone(), call);
        }
        if let Err(error) = self.losses.check()
            && memory::goes_on_with(&call.request)
        {
            return self.out.push_back(Out::Reply(call.id, Err(error)));
        }
        let at = self.time_of_change(now);
        let Some(holding) = &mut self.holding else { return self.ask(now, call) };
        if holding.is_blocked() {
            return self.take_while_blocked(now, call);
        }
        if now >= holding.answers_until {
            holding.leave();
        }
        if holding.state == State::Answers && call.identity == holding.identity {
            match holding.memory.answer(&call.request, holding.queue.room(), at) {
                Some(Answer::Known(result)) => return self.out.push_back(Out::Reply(call.id, result)),
                Some(Answer::Done { response, entry, takes_rights }) => {
                    holding.used = now;
                    holding.queue.push(now, entry);
                    return match takes_rights {
                        true => self.waiting.push_back((call, Wait::Tell(holding.queue.end(), response))),
                        false => self.out.push_back(Out::Reply(call.id, Ok(response))),
                    };
                }
                Some(Answer::NoRoom) => return self.waiting.push_back((call, Wait::Change)),
                None => {}
            }
        }
        match holding.memory.reach(&call.request) {
            Reach::Apart => self.ask(now, call),
            Reach::Behind => self.waiting.push_back((call, Wait::Ask(holding.queue.end()))),
            Reach::Names => {
                if holding.state == State::Answers && holding.memory.is_loan_removed_by(&call.request) {
                    self.streak.removed(holding);
                }
                holding.leave();
                self.waiting.push_back((call, Wait::Change));
            }
        }
    }

    /// The time of a change made now: by the host's clock, unless the master would reject that as too far off.
    fn time_of_change(&self, now: Time) -> UnixMs {
        let masters = self.holding.as_ref().map_or(UnixMs(0), |holding| advanced(holding.clock, now));
        let hosts = self.host_clock.map(|clock| advanced(clock, now));
        hosts.filter(|hosts| hosts.0.abs_diff(masters.0) <= SKEW_MS).unwrap_or(masters)
    }

    fn on_loan_call(&mut self, now: Time, asked: LoanCall, call: Call) {
        let mut result = Ok(ClientResponse::Done);
        match asked {
            LoanCall::Begin { host, options } => (self.host, self.options) = (Some(host), options),
            LoanCall::Clock(clock) => self.host_clock = Some((clock, now)),
            LoanCall::Poll { copy } => result = Ok(ClientResponse::Queue(self.report(copy))),
            LoanCall::Saved => self
                .holding
                .iter_mut()
                .for_each(|holding| holding.shortage.is_saved = holding.state > State::Answers),
            LoanCall::Acknowledge => result = self.losses.acknowledge().and(result),
            LoanCall::Settle(file) => {
                let holding = self
                    .holding
                    .as_ref()
                    .filter(|holding| file.is_none_or(|file| holding.memory.may_have(file)));
                let end = holding.map_or(0, |holding| holding.queue.end());
                return self.waiting.push_back((call, Wait::Settle(end)));
            }
            LoanCall::Stop => self.stop(),
            LoanCall::End => {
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

    fn number(&mut self, own: Own) -> CallId {
        self.last += 1;
        self.own.insert(CallId(self.last), own);
        CallId(self.last)
    }

    fn call(&mut self, identity: Arc<Identity>, request: ClientRequest, own: Own) {
        let id = self.number(own);
        self.out.push_back(Out::Call(id, identity, request));
    }

    /// Handles the result of a call to the client.
    pub(crate) fn on_reply(&mut self, now: Time, id: CallId, result: ClientResult) {
        let Some(own) = self.own.remove(&id) else {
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
            (Own::Borrow(asked), _) => self.on_borrowed(now, *asked, result),
            (Own::Renew(holder, sent), Some(holding)) if holding.holder == holder => {
                if holding.on_renewed(now, sent, result) {
                    reached!("loans.recalled");
                    self.paused_until = now + self.pause;
                    self.pause = (self.pause + self.pause).min(LONGEST_PAUSE);
                }
            }
            (Own::Queue(holder, errand), Some(holding)) if holding.holder == holder => {
                if holding.queue.on_reply(now, errand, result).is_err() {
                    holding.state = holding.state.max(State::Ended);
                }
            }
            // If the master was not reached, it revokes the delegations when another client needs them.
            (Own::GiveBack(holder), _) => {
                if let Some(holding) = self.holding.take_if(|holding| holding.holder == holder) {
                    self.streak.ended(&holding);
                }
            }
            (Own::Renew(..) | Own::Queue(..), _) => {}
        }
        self.go_on(now);
    }

    /// Makes all progress that is currently possible.
    pub(crate) fn go_on(&mut self, now: Time) {
        if self
            .holding
            .as_ref()
            .is_some_and(|holding| holding.state == State::Ended && !holding.queue.is_sending())
        {
            self.lose();
        }
        self.holding.iter_mut().for_each(|holding| holding.note_shortage(now));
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
                _ if now >= call.since + self.patience => Err(self.timeout()),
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
        let trouble = holding.and_then(|holding| holding.queue.trouble());
        let why = trouble.as_deref().unwrap_or("the cluster has not responded");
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
        let reason = holding.queue.trouble().unwrap_or_else(|| "the master has ended the delegation".into());
        self.losses.add(Loss { reason, affected: holding.queue.give_up(), unsent });
        for (call, wait) in core::mem::take(&mut self.waiting) {
            match wait {
                Wait::Tell(end, _) if end > sent => self.out.push_back(Out::Reply(call.id, Err(lost()))),
                Wait::Ask(_) | Wait::Change if memory::goes_on_with(&call.request) => {
                    self.out.push_back(Out::Reply(call.id, Err(lost())));
                }
                wait => self.waiting.push_back((call, wait)),
            }
        }
    }

    /// Flushes the queue, renews the delegations and returns them when due.
    fn tend(&mut self, now: Time) {
        let Some(holding) = self.holding.as_mut().filter(|holding| holding.state != State::GivesBack) else {
            return;
        };
        if holding.state == State::Answers && (now >= holding.used + IDLE || holding.memory.is_full()) {
            self.pause = PAUSE;
            holding.leave();
        }
        let (holder, identity, mut own) = (holding.holder, holding.identity.clone(), None);
        let is_awaited = holding.state > State::Answers || !self.waiting.is_empty();
        let mut wishes =
            if holding.state < State::Ended { holding.queue.wishes(now, is_awaited) } else { Vec::new() };
        if holding.state > State::Answers && holding.queue.has_sent(holding.queue.end()) {
            holding.state = State::GivesBack;
            own = Some((MasterRequest::EndPack { pack: holder }, Own::GiveBack(holder)));
            wishes.extend(holding.queue.end_pack());
        } else if holding.state < State::Ended && holding.renew_at.take_if(|at| *at <= now).is_some() {
            own = Some((MasterRequest::Renew { holder }, Own::Renew(holder, now)));
        }
        if let Some((request, own)) = own {
            self.call(identity.clone(), ClientRequest::Master(request), own);
        }
        for (errand, request) in wishes {
            let id = self.number(Own::Queue(holder, errand));
            self.out.push_back(match request {
                Ok(request) => Out::Call(id, identity.clone(), request),
                Err(pack) => Out::Open(id, identity.clone(), pack),
            });
        }
    }
}

/// What a clock shows by now, given one reading and the time of that reading.
fn advanced((shown, heard): (UnixMs, Time), now: Time) -> UnixMs {
    UnixMs(shown.0.saturating_add(now.since(heard).as_ms()))
}

impl Holding {
    /// Stops serving from memory. The delegations are returned once the queue is flushed.
    fn leave(&mut self) {
        self.state = self.state.max(State::Leaves);
    }

    /// Handles the response to a renewal. Returns whether the master has just recalled the delegations.
    fn on_renewed(&mut self, now: Time, sent: Time, result: ClientResult) -> bool {
        self.renew_at = Some(now + RENEW);
        self.shortage.error = None;
        match result {
            Ok(ClientResponse::Master(MasterReply::Renewed { back: false, clock })) => {
                // A delayed clock reading must not give later files earlier timestamps.
                (self.answers_until, self.clock) =
                    (sent + HOLDS, (clock.max(advanced(self.clock, now)), now));
                false
            }
            Ok(_) => {
                let is_news = self.state == State::Answers;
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
