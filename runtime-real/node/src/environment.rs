//! The tokio environment of a state machine: its clock, its mailbox, and the routing of its effects to disks,
//! connections and callers.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Instant;

use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::driver::{Environment, Next, drive};
use cairn_core_types::id::{Address, CallId, ConnId, OpId, Peer};
use cairn_core_types::machine::{Effect, Effects, Halt, Input, Level, Machine};
use cairn_core_types::message::{FromServer, Message};
use cairn_core_types::time::{Time, UnixMs, WallClock};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Sleep, sleep_until};

use super::connection::Budget;
use super::dialer::Dialer;
use super::log_limit::RecentLines;
use super::mailbox::{Event, Mailbox, Sink, mailbox};
use super::membership::Membership;
use super::outgoing::{Inbox, Outgoing};
use super::silence::Silence;
use super::step_observer::StepObserver;

/// After this many consecutive inputs, a due timer and the runtime's other tasks get to run.
const MAX_CONSECUTIVE_INPUTS: u32 = 64;
/// Smaller changes of the wall clock are not reported to the state machine.
const CLOCK_STEP_MS: u64 = 20;

/// The node's monotonic clock, starting at zero with the node.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    pub fn now(self) -> Time {
        Time(self.0.elapsed().as_nanos() as u64)
    }

    fn instant(self, at: Time) -> tokio::time::Instant {
        tokio::time::Instant::from_std(self.0 + std::time::Duration::from_nanos(at.0))
    }

    /// Returns the mapping from this clock to wall-clock time.
    pub fn wall(self) -> WallClock {
        let unix = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let now = self.now().0 / 1_000_000;
        WallClock { at_zero: UnixMs((unix.as_millis() as u64).saturating_sub(now)) }
    }
}

/// Executes disk operations, and posts each result to the node's mailbox.
type Disk<M> = Box<dyn FnMut(&mut Vec<(OpId, DiskRequest)>, &M) + Send>;

/// Notifies the state machine of a wall-clock adjustment, before any later input.
struct WallWatch<M: Machine> {
    reported: WallClock,
    make_request: fn(WallClock) -> M::Request,
}

type Listener = Box<dyn Fn(&str) + Send>;

struct Link {
    number: u64,
    sink: Sink,
}

/// The environment of one machine. See [`run`].
pub struct Node<M: Machine> {
    name: String,
    pub clock: Clock,
    pub mailbox: Mailbox<M>,
    events: mpsc::UnboundedReceiver<Event<M>>,
    /// The rest of the disk results that arrived together.
    disk_results: std::vec::IntoIter<(OpId, DiskResult)>,
    consecutive_inputs: u32,
    /// Most inputs postpone the state machine's timer. This one then fires early and is set again, which is
    /// cheaper.
    timer: Option<Pin<Box<Sleep>>>,
    wall: Option<WallWatch<M>>,
    /// The input that is held back while a clock update is delivered.
    deferred: Option<Next<M::Request>>,
    conns: HashMap<ConnId, (Option<SocketAddr>, Sink)>,
    /// The remote address of the input being handled, if it came over the network.
    remote_addr: Option<SocketAddr>,
    links: HashMap<Address, Link>,
    next_link: u64,
    calls: HashMap<CallId, oneshot::Sender<M::Response>>,
    next_call: u64,
    disk: Option<Disk<M>>,
    batch: Vec<(OpId, DiskRequest)>,
    dialer: Dialer,
    control: Outgoing<Mailbox<M>>,
    recent_warnings: RecentLines,
    /// Receives `Info` messages, which say what an operation is waiting for.
    listener: Option<Listener>,
    /// Receives audit messages.
    auditor: Option<Listener>,
    observers: Vec<Box<dyn StepObserver<M>>>,
}

impl<M: Machine<Request: Send, Response: Send> + 'static> Node<M> {
    /// Creates a node without a disk, which connects to others with the credentials in `membership`. Incoming
    /// payloads count against `budget`.
    pub fn new(name: String, budget: Budget, membership: Membership) -> Node<M> {
        let (mailbox, events) = mailbox();
        Node {
            name,
            clock: Clock(Instant::now()),
            control: Outgoing::of(mailbox.clone(), membership.clone()),
            mailbox,
            events,
            disk_results: Vec::new().into_iter(),
            consecutive_inputs: 0,
            timer: None,
            wall: None,
            deferred: None,
            conns: HashMap::new(),
            remote_addr: None,
            links: HashMap::new(),
            next_link: 1,
            calls: HashMap::new(),
            next_call: 1,
            disk: None,
            batch: Vec::new(),
            dialer: Dialer { budget, membership, exhaustion_log: Default::default() },
            recent_warnings: RecentLines::default(),
            listener: None,
            auditor: None,
            observers: Vec::new(),
        }
    }

    /// Returns the tracker of how long this node's requests have gone unanswered.
    pub fn silence(&self) -> Silence {
        self.control.silence.clone()
    }

    /// Sets the executor that drains the disk operations of each input, of which there may be none.
    pub fn with_disk(mut self, disk: Disk<M>) -> Node<M> {
        self.disk = Some(disk);
        self
    }

    /// Sets a callback for messages that say what an operation is waiting for.
    pub fn with_listener(mut self, listener: impl Fn(&str) + Send + 'static) -> Node<M> {
        self.listener = Some(Box::new(listener));
        self
    }

    /// Sets a callback for audit messages about accepted and rejected peers.
    pub fn audited(mut self, auditor: impl Fn(&str) + Send + 'static) -> Node<M> {
        self.auditor = Some(Box::new(auditor));
        self
    }

    /// Adds an observer of the state machine's steps.
    pub fn add_observer(&mut self, observer: impl StepObserver<M> + 'static) {
        self.observers.push(Box::new(observer));
    }

    /// Reports wall-clock adjustments to the state machine, whose current setting is `reported`.
    pub fn with_wall_clock(
        mut self,
        reported: WallClock,
        make_request: fn(WallClock) -> M::Request,
    ) -> Node<M> {
        self.wall = Some(WallWatch { reported, make_request });
        self
    }

    /// Returns `next`, or a clock update first if the wall clock was adjusted.
    fn with_clock_update(&mut self, next: Next<M::Request>) -> Next<M::Request> {
        let Some(watch) = &mut self.wall else { return next };
        let wall = self.clock.wall();
        if wall.at_zero.0.abs_diff(watch.reported.at_zero.0) < CLOCK_STEP_MS {
            return next;
        }
        watch.reported = wall;
        let request = (watch.make_request)(wall);
        self.deferred = Some(next);
        let call = CallId(self.next_call);
        self.next_call += 1;
        Next::Input(Input::Call { call, request })
    }

    /// Converts an event into an input for the state machine. Returns `None` if it concerns only the
    /// environment.
    fn admit(&mut self, event: Event<M>) -> Option<Next<M::Request>> {
        let input = match event {
            Event::Input(Input::Message { from, message }) => {
                if let Peer::Conn(conn) = &from
                    && !self.conns.contains_key(conn)
                {
                    return None; // closed by the machine
                }
                Input::Message { from, message }
            }
            Event::Input(Input::PeerLost { peer }) => {
                if let Peer::Conn(conn) = &peer
                    && self.conns.remove(conn).is_none()
                {
                    return None;
                }
                Input::PeerLost { peer }
            }
            Event::Input(Input::PeerAuthenticated { peer: Peer::Conn(conn), .. })
                if !self.conns.contains_key(&conn) =>
            {
                return None;
            }
            Event::Input(input) => input,
            Event::DiskDone(results) => {
                self.disk_results = results.into_iter();
                return self.next_disk_result();
            }
            Event::Call { request, reply } => {
                let call = CallId(self.next_call);
                self.next_call += 1;
                self.calls.insert(call, reply);
                Input::Call { call, request }
            }
            Event::Opened { conn, from, sink } => {
                self.conns.insert(conn, (from, sink));
                return None;
            }
            Event::LinkLost { address, link } => {
                if self.links.get(&address).is_none_or(|known| known.number != link) {
                    return None;
                }
                self.links.remove(&address);
                Input::PeerLost { peer: Peer::Dial(address) }
            }
            Event::Reached(_) => return None,
            Event::Stop => return Some(Next::Stop),
        };
        Some(Next::Input(input))
    }

    fn next_disk_result(&mut self) -> Option<Next<M::Request>> {
        self.disk_results.next().map(|(op, result)| Next::Input(Input::DiskDone { op, result }))
    }

    /// Waits for the next mailbox event or for the timer.
    async fn wait(&mut self, wake: Option<Time>) -> Next<M::Request> {
        if let Some(next) = self.next_disk_result() {
            return next;
        }
        loop {
            if self.consecutive_inputs < MAX_CONSECUTIVE_INPUTS {
                match self.events.try_recv() {
                    Ok(event) => {
                        self.consecutive_inputs += 1;
                        match self.admit(event) {
                            Some(next) => return next,
                            None => continue,
                        }
                    }
                    Err(mpsc::error::TryRecvError::Empty) => {}
                    Err(mpsc::error::TryRecvError::Disconnected) => return Next::Stop,
                }
            } else {
                tokio::task::yield_now().await;
            }
            self.consecutive_inputs = 0;
            if wake.is_some_and(|at| at <= self.clock.now()) {
                // A busy state machine is due again immediately. Yield, because the callers that it has
                // answered may need this thread.
                tokio::task::yield_now().await;
                return Next::Due;
            }
            let event = match wake {
                Some(at) => {
                    let deadline = self.clock.instant(at);
                    let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
                    if timer.is_elapsed() || timer.deadline() > deadline {
                        timer.as_mut().reset(deadline);
                    }
                    tokio::select! {
                                            biased;
                                            event = self.events.recv() => event,
                                            () = timer.as_mut() => if timer.deadline() < deadline {continue;
                    } else {return Next::Due;
                    },
                                        }
                }
                None => self.events.recv().await,
            };
            match event.map(|event| self.admit(event)) {
                Some(Some(next)) => return next,
                Some(None) => {}
                None => return Next::Stop,
            }
        }
    }

    fn send(&mut self, to: Peer, mut message: Message) {
        if let (Message::FromServer(FromServer::TurnedAway { peer, .. }), Some(from)) =
            (&mut message, self.remote_addr)
        {
            // The state machine knows only a connection number. The audit log needs the address.
            *peer = from.to_string();
        }
        match to {
            Peer::Conn(conn) => {
                if let Some((_, sink)) = self.conns.get_mut(&conn) {
                    sink(message);
                }
            }
            Peer::Dial(address) => match message {
                Message::Append(_) | Message::Read(_) => {
                    let expected_server = message.private_to();
                    let link = self.links.entry(address).or_insert_with_key(|address| {
                        let number = self.next_link;
                        self.next_link += 1;
                        let inbox = self.mailbox.clone();
                        let mailbox = self.mailbox.clone();
                        let peer = Peer::Dial(address.clone());
                        let deliver = Box::new(move |message| inbox.message(peer.clone(), message));
                        let on_lost = Box::new(move |address| mailbox.link_lost(address, number));
                        Link {
                            number,
                            sink: self.dialer.dial(address.clone(), expected_server, deliver, on_lost),
                        }
                    });
                    (link.sink)(message);
                }
                message => self.control.send(address, message),
            },
        }
    }

    fn note(&mut self, level: Level, text: &str) {
        // A state machine repeats its warning with every retry, so demote the repeats.
        let is_repeat = level == Level::Warn && self.recent_warnings.is_duplicate(text, self.clock.now());
        let level = if is_repeat { Level::Debug } else { level };
        if level == Level::Info
            && let Some(listener) = &self.listener
        {
            listener(text);
        }
        if level == Level::Audit {
            let text = match self.remote_addr {
                Some(from) => format!("{text} [from {from}]"),
                None => text.to_owned(),
            };
            tracing::info!(node = self.name, audit = true, "{text}");
            if let Some(auditor) = &self.auditor {
                auditor(&text);
            }
            return;
        }
        let node = self.name.as_str();
        match level {
            Level::Debug => tracing::debug!(node, "{text}"),
            Level::Info | Level::Audit => tracing::info!(node, "{text}"),
            Level::Warn => tracing::warn!(node, "{text}"),
            Level::Alarm => tracing::error!(node, alarm = true, "{text}"),
        }
    }

    fn perform_effect(&mut self, effect: Effect<M::Response>) {
        match effect {
            Effect::Send { to, message } => self.send(to, message),
            Effect::Close { peer: Peer::Conn(conn) } => {
                self.conns.remove(&conn);
            }
            Effect::Close { peer: Peer::Dial(address) } => {
                self.links.remove(&address);
                self.control.close(&address);
            }
            Effect::Disk { op, request } => {
                if self.disk.is_some() {
                    self.batch.push((op, request));
                } else {
                    self.mailbox.disk_done(vec![(op, Err(DiskError::Io("this node has no disk".into())))]);
                }
            }
            Effect::Reply { call, response } => {
                if let Some(reply) = self.calls.remove(&call) {
                    // The caller may be gone.
                    let _ = reply.send(response);
                }
            }
            Effect::Note { level, text } => self.note(level, &text),
            Effect::Halt { .. } => unreachable!("the driver handles halts itself"),
        }
    }
}

impl<M: Machine<Request: Send, Response: Send> + 'static> Environment<M> for Node<M> {
    fn now(&self) -> Time {
        self.clock.now()
    }

    async fn next(&mut self, wake: Option<Time>) -> Next<M::Request> {
        if let Some(next) = self.deferred.take() {
            return next;
        }
        let next = self.wait(wake).await;
        self.with_clock_update(next)
    }

    fn observe(&mut self, now: Time, input: &Input<M::Request>) {
        self.observers.iter_mut().for_each(|observer| observer.on_input(now, input));
        self.remote_addr = match input {
            Input::Message { from: Peer::Conn(conn), .. } => self.conns.get(conn).and_then(|(from, _)| *from),
            _ => None,
        };
        if tracing::enabled!(tracing::Level::TRACE) {
            match input {
                Input::Wake => tracing::trace!(node = self.name, "{now} wake"),
                Input::Message { from, message } => {
                    tracing::trace!(node = self.name, "{now} <- {from} {message}");
                }
                Input::DiskDone { op, .. } => tracing::trace!(node = self.name, "{now} disk done {op}"),
                Input::Call { call, .. } => tracing::trace!(node = self.name, "{now} {call}"),
                Input::PeerAuthenticated { peer, by } => {
                    tracing::trace!(node = self.name, "{now} {peer} is {by}")
                }
                Input::PeerLost { peer } => tracing::trace!(node = self.name, "{now} lost {peer}"),
            }
        }
    }

    fn perform(&mut self, effects: &mut Effects<M::Response>, machine: &M) {
        self.observers.iter_mut().for_each(|observer| observer.on_effects(effects.as_slice()));
        effects.drain().for_each(|effect| self.perform_effect(effect));
        if let Some(disk) = &mut self.disk {
            disk(&mut self.batch, machine);
        }
    }
}

/// How a node ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// It was stopped externally.
    Stopped,
    /// Its state machine halted.
    Halted { reason: String, failed: bool },
}

/// Runs `machine` until it stops or halts.
pub async fn run<M>(mut machine: M, mut node: Node<M>) -> End
where
    M: Machine<Request: Send, Response: Send> + 'static,
{
    let end = drive(&mut machine, &mut node).await;
    let mut observers = std::mem::take(&mut node.observers);
    if end.is_some() {
        observers.iter_mut().for_each(|observer| observer.on_halt());
    }
    // Close the connections and stop the disk threads before the end is reported. The connections need this
    // thread, so it must not wait for a slow disk.
    let disk = node.disk.take();
    drop(node);
    if disk.is_some() || !observers.is_empty() {
        let _ = tokio::task::spawn_blocking(move || drop((observers, disk))).await;
    }
    match end {
        None => End::Stopped,
        Some(Halt { reason, failed }) => End::Halted { reason, failed },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;

    /// A state machine whose timer is always due.
    struct Busy;

    impl Machine for Busy {
        type Request = ();
        type Response = ();

        fn handle(&mut self, _: Time, input: Input<()>, effects: &mut Effects<()>) {
            if let Input::Call { call, .. } = input {
                effects.reply(call, ());
            }
        }

        fn next_wake(&self) -> Option<(Time, cairn_core_types::machine::WakeReason)> {
            Some((Time::ZERO, "always"))
        }
    }

    #[test]
    fn busy_machine_does_not_starve_other_tasks() {
        let (result_tx, result_rx) = channel();
        std::thread::spawn(move || {
            // Use one thread, so that the caller competes with the state machine for it.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let node = Node::new("busy".into(), Budget::unlimited(), Membership::None);
                let mailbox = node.mailbox.clone();
                let machine = tokio::spawn(run(Busy, node));
                let answered = mailbox.call(()).await.is_ok();
                mailbox.stop();
                machine.await.unwrap();
                result_tx.send(answered).unwrap();
            });
        });
        assert_eq!(
            result_rx.recv_timeout(Duration::from_secs(30)),
            Ok(true),
            "the state machine starved the other tasks"
        );
    }
}
