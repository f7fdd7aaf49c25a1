//! The simulator's main loop, and the only task that advances time. It executes the due events, runs the
//! processes that have work, and then jumps to the next event. While a test task is runnable, it yields to
//! madsim's executor until all of them are blocked again. madsim's clock follows the simulated one.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use cairn_core::disk::DiskRequest;
use cairn_core::time::Time;
use madsim::time::{Instant, Sleep};

use crate::conditions;
use crate::disk::{ExecContext, IoError};
use crate::event::Event;
use crate::node::{MailboxItem, NodeIndex, NodeState};
use crate::world::{State, World};

/// An upper bound on how far the executor's clock advances when it runs one task.
const MAX_TASK_TURN: Duration = Duration::from_nanos(100);

/// Why the pump stopped advancing time.
enum Pause {
    /// A test task is runnable.
    TestRunnable,
    /// No event is pending, so only the test can cause one.
    Idle,
    /// The world is shutting down.
    End,
}

/// Runs until the world stops.
pub(crate) async fn pump(world: World) {
    let origin = Instant::now() - Duration::from_nanos(world.now().0);
    let mut sleep = Box::pin(madsim::time::sleep(Duration::ZERO));
    loop {
        // After the sleep, either a test task has run and set the flag again, or none was runnable.
        while world.runnable().take() {
            let soon = Instant::now() + MAX_TASK_TURN;
            Sleep::reset(sleep.as_mut(), soon.max(origin + Duration::from_nanos(world.now().0)));
            sleep.as_mut().await;
        }
        match world.advance() {
            Pause::TestRunnable => {}
            Pause::End => return,
            Pause::Idle => world.wait_for_work().await,
        }
    }
}

impl World {
    /// Advances time until the pump has to pause.
    fn advance(&self) -> Pause {
        loop {
            let mut state = self.lock();
            if state.stopping {
                return Pause::End;
            }
            if self.runnable().is_set() {
                return Pause::TestRunnable;
            }
            let now = self.now();
            if let Some(event) = state.events.pop_due(now) {
                state.handle_event(now, event);
                if !state.due_crashes.is_empty() {
                    drop(state);
                    self.run_due_crashes();
                }
            } else if let Some(node) = state.ready.pop_front() {
                drop(state);
                self.run_process(node);
            } else if let Some(next) = state.events.next_at() {
                let limit = state.options.simulated_limit;
                if next > limit.0 {
                    state.limit_exceeded = true;
                    drop(state);
                    panic!("the run did not finish within {} simulated seconds", limit.as_ms() / 1_000);
                }
                // Inputs sample the conditions too, but there are none while every node is down.
                let State { trace, nodes, network, options, .. } = &mut *state;
                if let Some(recorder) = &mut trace.recorder {
                    conditions::sample(recorder, nodes, network, options);
                }
                self.set_now(Time(next));
            } else {
                return Pause::Idle;
            }
        }
    }

    async fn wait_for_work(&self) {
        poll_fn(|context| {
            let mut state = self.lock();
            if state.stopping || !state.ready.is_empty() || state.events.next_at().is_some() {
                return Poll::Ready(());
            }
            state.events.pump = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Lets a process handle its pending inputs.
    fn run_process(&self, index: NodeIndex) {
        let (incarnation, mut process) = {
            let mut state = self.lock();
            let node = &mut state.nodes[usize::from(index)];
            node.is_ready = false;
            if node.state != NodeState::Up {
                return;
            }
            let Some(process) = node.future.take() else { return };
            (node.incarnation, process)
        };
        // No waker is needed: new work puts the node into the ready queue.
        let has_ended = Pin::as_mut(&mut process).poll(&mut Context::from_waker(Waker::noop())).is_ready();
        let mut state = self.lock();
        let node = &mut state.nodes[usize::from(index)];
        if !has_ended && node.incarnation == incarnation {
            node.future = Some(process);
        }
    }
}

impl State {
    fn handle_event(&mut self, now: Time, event: Event) {
        match event {
            Event::Arrive { link, from } => self.on_arrive(now, link, from),
            Event::Release { link, from } => self.on_release(now, link, from),
            Event::Connect { link } => self.on_connect(now, link),
            Event::Lost { link, end } => self.on_lost(link, end),
            Event::Timeout { link } => self.on_timeout(now, link),
            Event::Disk { node, incarnation, op } => self.on_disk(now, node, incarnation, op),
            Event::Wake { node, incarnation, timer_number } => self.on_wake(node, incarnation, timer_number),
            Event::Sleeper { number } => {
                if let Some(waker) = self.sleepers.remove(&number) {
                    waker.wake();
                }
            }
        }
    }

    fn on_disk(&mut self, now: Time, index: NodeIndex, incarnation: u64, op: u64) {
        let node = &mut self.nodes[usize::from(index)];
        if node.incarnation != incarnation {
            return;
        }
        let Some(pending) = node.in_flight.get(&op) else { return };
        if node.hangs(&pending.request) {
            node.stuck_ops.push(op);
            self.faults.stuck_syncs += 1;
            return;
        }
        let Some(in_flight) = node.in_flight.remove(&op) else { return };
        let volume = crate::world::volume_of(&in_flight.request);
        let Some(disk) = node.volumes.get_mut(usize::from(volume)) else {
            panic!("{} has no volume {volume}", node.name);
        };
        let is_list = matches!(in_flight.request, DiskRequest::List(_));
        let creates_name = match &in_flight.request {
            DiskRequest::Write { create, .. } => *create,
            request => matches!(request, DiskRequest::MakeDir(_) | DiskRequest::Rename { .. }),
        };
        let mut context = ExecContext::new(&mut node.disk_rng, &mut self.faults);
        let result = disk.execute(in_flight.request, in_flight.sync_horizon, &mut context);
        let sync_lost_writes = context.sync_lost_writes;
        if let Some(request) = context.failed {
            self.io_errors.push((index, IoError { at: now, process: node.process, volume, request }));
        }
        if let Some(crash_point) = &mut node.crash_point
            && (creates_name || !crash_point.counts_only_creations)
        {
            crash_point.operations_left -= 1;
            if crash_point.operations_left == 0 {
                self.due_crashes.push((index, crash_point.power));
                node.crash_point = None;
            }
        }
        let item = MailboxItem::Disk { op: in_flight.op, result, start_event: in_flight.start_event };
        if is_list && node.lists_hang(volume) && node.disk_rng.chance(1, 2) {
            node.stuck_lists.push((volume, item));
            self.faults.stuck_lists += 1;
        } else {
            self.deliver(index, item);
        }
        if sync_lost_writes {
            self.record_sync_loss(now, index, volume);
        }
    }

    fn on_wake(&mut self, index: NodeIndex, incarnation: u64, timer_number: u64) {
        let node = &mut self.nodes[usize::from(index)];
        if node.incarnation == incarnation && node.timer_number == timer_number {
            node.timer_at = None;
            self.make_ready(index);
        }
    }

    /// Puts an item into a node's mailbox.
    pub(crate) fn deliver(&mut self, index: NodeIndex, item: MailboxItem) {
        self.nodes[usize::from(index)].mailbox.push_back(item);
        self.make_ready(index);
    }

    /// Queues a node's process to be polled.
    pub(crate) fn make_ready(&mut self, index: NodeIndex) {
        let node = &mut self.nodes[usize::from(index)];
        if !node.is_ready {
            node.is_ready = true;
            self.ready.push_back(index);
            self.events.wake_pump();
        }
    }
}
