//! Tracks requests to the masters. A request gets one number and is retried under it, across all masters,
//! until it gets a response or times out.

mod stale;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use self::stale::Staleness;
use super::action::{Context, Origin};
use super::retry::backoff_delay;
use cairn_core_types::config::ms;
use cairn_core_types::error::{ClientError, MasterError, Reason};
use cairn_core_types::id::{Address, ClientId, Peer, RequestId};
use cairn_core_types::limits::Limit;
use cairn_core_types::masters::Masters;
use cairn_core_types::message::{Identity, MasterReply, MasterRequest, Message};
use cairn_core_types::reached;
use cairn_core_types::requests::Stale;
use cairn_core_types::time::{Span, Time, UnixNs};

/// The maximum number of changes started since the oldest unfinished one. A master remembers the outcomes of
/// a client's latest 64 changes, and could not deduplicate the retry of an older one.
const MAX_CHANGES_IN_FLIGHT: Limit<usize> = Limit::new("requests.changes_in_flight", 48, 4);
/// A master that has been silent for this fraction of the request timeout (one second by default) may have
/// failed, so the request also goes to the others.
const SILENCE_DIVISOR: u64 = 5;
/// The other masters are probed one at a time, however many requests wait, at this fraction of the request
/// timeout (250 ms by default).
const PROBE_DIVISOR: u64 = 20;
/// The client refreshes the list of masters after `FIRST_REFRESH_DELAY` and then every `REFRESH_INTERVAL`,
/// because all configured masters may eventually be replaced. Masters of older releases are asked only every
/// `LEGACY_REFRESH_INTERVAL`.
const FIRST_REFRESH_DELAY: Span = Span::from_ms(5_000);
const REFRESH_INTERVAL: Span = Span::from_ms(60_000);
const LEGACY_REFRESH_INTERVAL: Span = Span::from_ms(60 * 60_000);

const NO_DEADLINE: Time = Time(u64::MAX);

/// The result of a request, and its recipient.
pub(super) type Outcome = (Origin, Result<MasterReply, ClientError>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetryAt {
    NextMaster,
    SameMaster,
}

fn request_timeout(cx: &Context<'_>) -> Span {
    ms(cx.config.request_timeout_ms.max(1))
}

fn silence_threshold(cx: &Context<'_>) -> Span {
    Span(request_timeout(cx).0 / SILENCE_DIVISOR)
}

/// All requests in flight.
#[derive(Debug, Default)]
pub(super) struct Requests {
    client: ClientId,
    masters: Masters,
    /// The master to which requests currently go.
    current: Option<Address>,
    /// The masters that have been contacted.
    silence: BTreeMap<Address, Silence>,
    last_probed: Option<Address>,
    next_probe_at: Time,
    last_request: RequestId,
    pending: BTreeMap<RequestId, Pending>,
    /// The changes from the oldest unfinished one onwards, in order, and whether each is still in flight.
    changes: VecDeque<(RequestId, bool)>,
    /// Changes that are waiting for room in `changes`.
    queue: VecDeque<Queued>,
    /// The next timer of each entry of `pending`.
    timers: BTreeSet<(Time, RequestId)>,
    /// When to refresh the list of masters. Set after the first response.
    refresh_masters_at: Option<Time>,
    /// The number of times that a request was resent.
    pub(super) resent: u64,
    pub(super) stale: Staleness,
    /// See [`ClientRequest::SetClock`](super::ClientRequest::SetClock).
    pub(super) clock: Option<(UnixNs, bool)>,
    /// The names of the host that is to have a replica of each new chunk, if any.
    pub(super) writer_hosts: Vec<String>,
}

/// Since when a master has been silent, and whether it has an unanswered request.
#[derive(Clone, Copy, Debug)]
struct Silence {
    since: Time,
    awaits_response: bool,
}

#[derive(Debug)]
struct Queued {
    identity: Arc<Identity>,
    body: MasterRequest,
    origin: Origin,
    deadline: Time,
}

#[derive(Debug)]
struct Pending {
    identity: Arc<Identity>,
    body: MasterRequest,
    origin: Origin,
    deadline: Time,
    first_sent: Time,
    attempt: u32,
    /// The master to which the request was sent, and when; `None` during backoff.
    sent_to: Option<(Address, Time)>,
    /// Whether that master was reached through a redirect. The next rejection then causes a backoff.
    is_redirected: bool,
    timer: Time,
    last_error: Option<MasterError>,
    /// The age of the catalog that serves this request, if it is a stale read made while there is no leader.
    age_ms: Option<u64>,
}

impl Pending {
    /// Returns whether a stale read is acceptable. It never is for a lookup that precedes a change.
    fn may_be_stale(&self, cx: &Context<'_>) -> bool {
        let only_reads = matches!(self.origin, Origin::Call(_) | Origin::Open { .. } | Origin::Locate { .. });
        cx.config.stale_ms > 0 && only_reads && self.body.rules().stale != Stale::No
    }
}

impl Requests {
    pub(super) fn new(client: ClientId, masters: Vec<Address>) -> Requests {
        Requests { client, masters: Masters::new(masters), ..Requests::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len().max(self.timers.len()) + self.queue.len()
    }

    /// Starts a request under the context's identity. A change may be queued first.
    pub(super) fn start(
        &mut self,
        cx: &mut Context<'_>,
        body: MasterRequest,
        origin: Origin,
        deadline: Time,
    ) {
        self.begin_or_queue(cx, Queued { identity: cx.identity.clone(), body, origin, deadline });
    }

    fn begin_or_queue(&mut self, cx: &mut Context<'_>, queued: Queued) {
        if queued.body.rules().is_deduplicated() {
            if self.changes.len() >= MAX_CHANGES_IN_FLIGHT.get() {
                return self.queue.push_back(queued);
            }
            self.changes.push_back((RequestId(self.last_request.0 + 1), true));
        }
        self.begin(cx, queued);
    }

    /// Records that a request has completed or timed out, and starts queued changes.
    fn on_finished(&mut self, cx: &mut Context<'_>, request: RequestId) {
        if let Ok(at) = self.changes.binary_search_by_key(&request, |(id, _)| *id) {
            self.changes[at].1 = false;
        }
        while self.changes.pop_front_if(|(_, is_in_flight)| !*is_in_flight).is_some() {}
        while self.changes.len() < MAX_CHANGES_IN_FLIGHT.get()
            && let Some(queued) = self.queue.pop_front()
        {
            self.begin_or_queue(cx, queued);
        }
    }

    fn begin(&mut self, cx: &mut Context<'_>, queued: Queued) {
        self.last_request.0 += 1;
        let timer = cx.now;
        let Queued { identity, body, origin, deadline } = queued;
        let deadline = if matches!(origin, Origin::Flushed { .. }) { NO_DEADLINE } else { deadline };

        let pending = Pending {
            identity,
            body,
            origin,
            deadline,
            first_sent: cx.now,
            attempt: 0,
            sent_to: None,
            is_redirected: false,
            timer,
            last_error: None,
            age_ms: None,
        };
        self.timers.insert((timer, self.last_request));
        self.pending.insert(self.last_request, pending);
        self.send(cx, self.last_request);
    }

    /// Handles a response. Returns `None` if the request will be retried, or if the response is late or a
    /// duplicate.
    pub(super) fn on_master_reply(
        &mut self,
        cx: &mut Context<'_>,
        from: &Peer,
        request: RequestId,
        result: Result<MasterReply, MasterError>,
    ) -> Option<Outcome> {
        self.end_silence(cx.now, from);
        let Peer::Dial(master) = from else { return None };
        match result {
            Err(error @ MasterError::Behind(age_ms)) => {
                // Search long enough to try every master, even if one is silent.
                self.stale.on_leaderless_reply(cx.now, master, age_ms, Span(silence_threshold(cx).0 * 3 / 2));
                if self.stale.usable_fallback(cx.now).is_some() && self.pending.contains_key(&request) {
                    self.send(cx, request)
                } else {
                    self.on_rejected(cx, from, request, error)
                }
                None
            }
            Err(error @ (MasterError::Unavailable(_) | MasterError::Busy(_)))
                if error.reason() != Some(Reason::OutcomeUnknown) =>
            {
                if self.pending.get_mut(&request).and_then(|pending| pending.age_ms.take()).is_some() {
                    self.stale.forget(Some(master));
                }
                self.on_rejected(cx, from, request, error);
                None
            }
            // An error from an additionally probed master says nothing about the leader.
            Err(MasterError::Outdated(_) | MasterError::Protocol(_)) if self.is_hedged_to(from, request) => {
                None
            }
            // A master that was removed or has the wrong disk does not know of the serving ones, so try those
            // first.
            Err(error @ MasterError::Outdated(_))
                if self.is_first_round(request) || self.needs_outcome(request) =>
            {
                self.on_rejected(cx, from, request, error);
                None
            }
            result => {
                let pending = self.pending.remove(&request)?;
                self.timers.remove(&(pending.timer, request));
                self.on_finished(cx, request);
                self.switch_from_silent_master(cx, master);
                match pending.age_ms {
                    None => self.stale.forget(None),
                    age_ms => self.stale.oldest_ms = self.stale.oldest_ms.max(age_ms),
                }
                if pending.body.rules().changes {
                    self.stale.on_changed(cx.now);
                }
                if cx.now >= *self.refresh_masters_at.get_or_insert(cx.now + FIRST_REFRESH_DELAY) {
                    self.refresh_masters_at = Some(cx.now + REFRESH_INTERVAL);
                    self.start(cx, MasterRequest::Masters, Origin::Masters, cx.now + REFRESH_INTERVAL);
                }
                Some((pending.origin, result.map_err(ClientError::from_response)))
            }
        }
    }

    /// Handles the response to a request for the list of masters.
    pub(super) fn on_masters(&mut self, now: Time, result: Result<MasterReply, ClientError>) {
        match result {
            Ok(MasterReply::Masters { masters }) => drop(self.masters.learn(masters)),
            Err(ClientError::Master(_)) => self.refresh_masters_at = Some(now + LEGACY_REFRESH_INTERVAL),
            _ => {}
        }
    }

    fn end_silence(&mut self, now: Time, from: &Peer) {
        if let Peer::Dial(master) = from
            && let Some(silence) = self.silence.get_mut(master)
        {
            *silence = Silence { since: now, awaits_response: false };
        }
    }

    /// Returns whether the request went to `from` only because another master is silent.
    fn is_hedged_to(&self, from: &Peer, request: RequestId) -> bool {
        let sent_to = self.pending.get(&request).and_then(|pending| pending.sent_to.as_ref());
        sent_to.is_some_and(|(addressee, _)| *from != Peer::Dial(addressee.clone()))
    }

    fn needs_outcome(&self, request: RequestId) -> bool {
        self.pending.get(&request).is_some_and(|pending| pending.deadline == NO_DEADLINE)
    }

    /// Whether a master is left that this request has not been sent to.
    fn is_first_round(&self, request: RequestId) -> bool {
        let attempt = self.pending.get(&request).map_or(0, |pending| pending.attempt as usize);
        attempt + 1 < self.masters.len()
    }

    fn on_rejected(&mut self, cx: &mut Context<'_>, from: &Peer, request: RequestId, error: MasterError) {
        let leader = error.leader();
        // A master that is about to become leader names itself.
        let names_itself = leader.as_ref().is_some_and(|leader| *from == Peer::Dial(leader.clone()));
        let rotate =
            matches!(error, MasterError::Unavailable(_) | MasterError::Outdated(_) | MasterError::Behind(_))
                && !names_itself;
        let leader = leader.filter(|leader| !self.is_silent(cx, leader));
        let Some(pending) = self.pending.get_mut(&request) else { return };
        pending.last_error = Some(error);
        let Some((addressee, _)) = &pending.sent_to else { return };
        let is_from_addressee = *from == Peer::Dial(addressee.clone());
        match leader.filter(|leader| leader != addressee && !pending.is_redirected) {
            Some(leader) => {
                pending.is_redirected = true;
                self.masters.add(&leader);
                self.current = Some(leader);
                self.send(cx, request);
            }
            None if is_from_addressee => self.retry_later(cx, request, rotate),
            // The master that was asked first may still respond.
            None => {}
        }
    }

    /// Treats `master`, which has responded, as the leader. If another master is silent, resends its requests
    /// to this one.
    fn switch_from_silent_master(&mut self, cx: &mut Context<'_>, master: &Address) {
        let is_silent =
            |silence: &Silence| silence.awaits_response && cx.now >= silence.since + silence_threshold(cx);
        let mut others = self.silence.iter_mut().filter(|(other, _)| *other != master);
        let Some((silent, silence)) = others.find(|(_, silence)| is_silent(silence)) else { return };
        reached!("client.another_master_answered");
        silence.awaits_response = false;
        let silent = silent.clone();
        self.current = Some(master.clone());
        self.retry_requests_sent_to(cx, &silent, RetryAt::SameMaster);
    }

    /// Handles a lost connection to a master by retrying the requests sent there.
    pub(super) fn on_peer_lost(&mut self, cx: &mut Context<'_>, peer: &Peer) {
        self.end_silence(cx.now, peer);
        if let Peer::Dial(master) = peer {
            self.retry_requests_sent_to(cx, master, RetryAt::NextMaster);
        }
    }

    fn retry_requests_sent_to(&mut self, cx: &mut Context<'_>, master: &Address, target: RetryAt) {
        let is_sent_to_master =
            |pending: &Pending| pending.sent_to.as_ref().is_some_and(|(addressee, _)| addressee == master);
        let requests: Vec<RequestId> = self
            .pending
            .iter()
            .filter(|(_, pending)| is_sent_to_master(pending))
            .map(|(id, _)| *id)
            .collect();
        for request in requests {
            self.retry_later(cx, request, target == RetryAt::NextMaster);
        }
    }

    /// Resends the requests that are due, and returns those that have timed out.
    pub(super) fn on_wake(&mut self, cx: &mut Context<'_>) -> Vec<Outcome> {
        let mut timed_out = Vec::new();
        // The queue is ordered by arrival, so the oldest entries expire first.
        while let Some(expired) = self.queue.pop_front_if(|queued| queued.deadline <= cx.now) {
            let text = format!(
                "not started within {} ms: queued behind other changes",
                cx.config.operation_deadline_ms
            );
            timed_out.push((expired.origin, Err(ClientError::Timeout(text))));
        }
        while let Some(&(at, request)) = self.timers.first() {
            if at > cx.now {
                break;
            }
            let Some(pending) = self.pending.get(&request) else {
                self.timers.remove(&(at, request));
                continue;
            };
            if pending.deadline <= cx.now {
                timed_out.extend(self.time_out(cx, request));
                continue;
            }
            if let Some((addressee, sent_at)) = pending.sent_to.clone() {
                if cx.now < sent_at + request_timeout(cx) {
                    self.hedge_to_another_master(cx, request, &addressee, sent_at);
                    continue;
                }
                reached!("client.request_timed_out");
                self.stale.forget(Some(&addressee));
                self.rotate_from(&addressee);
            }
            self.send(cx, request);
        }
        timed_out
    }

    /// When to call [`Requests::on_wake`].
    pub(super) fn next_wake(&self) -> Option<Time> {
        let queued = self.queue.front().map(|queued| queued.deadline);
        self.timers.first().map(|(at, _)| *at).into_iter().chain(queued).min()
    }

    fn time_out(&mut self, cx: &mut Context<'_>, request: RequestId) -> Option<Outcome> {
        let pending = self.pending.remove(&request)?;
        self.timers.remove(&(pending.timer, request));
        self.on_finished(cx, request);
        reached!("client.request_gave_up");
        let deadline_ms = cx.config.operation_deadline_ms;
        let text = match &pending.last_error {
            // The master has responded, and said what the request waits for.
            Some(MasterError::Busy(reason)) => format!("gave up after {deadline_ms} ms: {reason}"),
            Some(error) => format!("master did not respond within {deadline_ms} ms, last error: {error}"),
            None => format!("master did not respond within {deadline_ms} ms, last error: no response"),
        };
        Some((pending.origin, Err(ClientError::Timeout(text))))
    }

    fn retry_later(&mut self, cx: &mut Context<'_>, request: RequestId, rotate: bool) {
        let Some(pending) = self.pending.get_mut(&request) else { return };
        // Ignore a response to an earlier attempt while the request is backing off.
        let Some((addressee, _)) = pending.sent_to.take() else { return };
        pending.is_redirected = false;
        // Another master may be the leader, so the backoff only grows after a full round.
        let round = pending.attempt / (self.masters.len().max(1) as u32);
        let at = (cx.now + backoff_delay(round, cx.config.retry_ms, cx.rng)).min(pending.deadline);
        pending.attempt += 1;
        if rotate {
            self.rotate_from(&addressee);
        }
        self.set_timer(request, at);
    }

    fn rotate_from(&mut self, failed: &Address) {
        if self.current.as_ref() == Some(failed) {
            self.current = self.masters.after(failed).cloned();
        }
    }

    fn is_silent(&self, cx: &Context<'_>, master: &Address) -> bool {
        self.silence
            .get(master)
            .is_some_and(|silence| silence.awaits_response && cx.now >= silence.since + silence_threshold(cx))
    }

    fn send(&mut self, cx: &mut Context<'_>, request: RequestId) {
        if self.pending.get(&request).is_some_and(|pending| pending.may_be_stale(cx)) {
            let fallback_master = self.stale.usable_fallback(cx.now).map(|(master, _)| master);
            // Spread stale reads over all masters.
            let random_master = || cx.rng.pick(&self.masters.iter().collect::<Vec<_>>()).copied();
            self.current = fallback_master.or(self.current.as_ref()).or_else(random_master).cloned();
        }
        let Some(master) = self.current.clone().or_else(|| self.masters.iter().next().cloned()) else {
            // No master is known, so the request will time out.
            return self.set_timer(request, cx.now + request_timeout(cx));
        };
        self.current = Some(master.clone());
        let Some(pending) = self.pending.get_mut(&request) else { return };
        if pending.attempt > 0 || pending.sent_to.is_some() {
            self.resent += 1;
        }
        pending.sent_to = Some((master.clone(), cx.now));
        let silence =
            self.silence.entry(master.clone()).or_insert(Silence { since: cx.now, awaits_response: false });
        if !silence.awaits_response {
            *silence = Silence { since: cx.now, awaits_response: true };
        }
        let due = silence.since + silence_threshold(cx);
        self.set_response_timer(cx, request, cx.now, due);
        self.transmit(cx, request, master);
    }

    /// Sends a request to another master as well, because the first one has been silent for a while. The
    /// request number prevents double execution, and a master that is not the leader rejects the request.
    fn hedge_to_another_master(
        &mut self,
        cx: &mut Context<'_>,
        request: RequestId,
        addressee: &Address,
        since: Time,
    ) {
        let silent_since = self.silence.get(addressee).map_or(since, |silence| silence.since);
        let due = (silent_since + silence_threshold(cx)).max(self.next_probe_at);
        if cx.now < due {
            return self.set_response_timer(cx, request, since, due);
        }
        reached!("client.asks_another_master");
        let probe_interval = Span(request_timeout(cx).0 / PROBE_DIVISOR);
        let last = self.last_probed.as_ref().unwrap_or(addressee);
        let next = self
            .masters
            .after(last)
            .filter(|next| *next != addressee)
            .or_else(|| self.masters.after(addressee));
        let next = next.cloned();
        self.last_probed = next.clone();
        self.next_probe_at = cx.now + probe_interval;
        self.set_response_timer(cx, request, since, cx.now + probe_interval);
        if let Some(next) = next {
            self.resent += 1;
            self.transmit(cx, request, next);
        }
    }

    /// Sets a request's timer to its timeout, or to `hedge_at` if that is earlier and there are other
    /// masters.
    fn set_response_timer(&mut self, cx: &Context<'_>, request: RequestId, sent_at: Time, hedge_at: Time) {
        let Some(pending) = self.pending.get(&request) else { return };
        let mut at = (sent_at + request_timeout(cx)).min(pending.deadline);
        if self.masters.len() > 1 {
            at = at.min(hedge_at);
        }
        self.set_timer(request, at);
    }

    fn transmit(&mut self, cx: &mut Context<'_>, request: RequestId, master: Address) {
        let Some(pending) = self.pending.get_mut(&request) else { return };
        let (stale_ms, age_ms) = if pending.may_be_stale(cx) {
            self.stale.staleness_for(cx.now, &master, cx.config.stale_ms)
        } else {
            (0, None)
        };
        pending.age_ms = pending.age_ms.max(age_ms);
        let clock = if pending.body.rules().changes { self.clock } else { None };
        let time = clock.map(|(at_zero, is_precise)| {
            let time = UnixNs::from_nanos(at_zero.as_nanos() + i128::from(cx.now.0));
            if is_precise { time } else { time.to_ms().into() }
        });
        let is_deduplicated = pending.body.rules().is_deduplicated();
        let opens_chunk =
            matches!(pending.body, MasterRequest::OpenChunk { .. } | MasterRequest::OpenTail { .. });
        let message = Message::MasterRequest {
            client: self.client,
            request,
            identity: (*pending.identity).clone(),
            stale_ms,
            time,
            age_ms: if is_deduplicated { cx.now.since(pending.first_sent).as_ms() } else { 0 },
            writer_hosts: if opens_chunk { self.writer_hosts.clone() } else { Vec::new() },
            body: pending.body.clone(),
        };
        cx.send(Peer::Dial(master), message);
    }

    fn set_timer(&mut self, request: RequestId, at: Time) {
        let Some(pending) = self.pending.get_mut(&request) else { return };
        self.timers.remove(&(pending.timer, request));
        pending.timer = at;
        self.timers.insert((at, request));
    }
}
