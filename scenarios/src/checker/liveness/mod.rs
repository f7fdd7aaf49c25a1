//! Checks the pace of the leader's background work: repair, draining, erasure coding, deletion and balancing.
//! Work that can start does so within a bound (invariant 80), and none starts too early, out of turn or
//! beyond a limit (invariant 81).
//!
//! The leader is judged by what it knows, on its own clock and in its own background steps. The bounds
//! therefore also hold while faults are active: a paused leader takes no steps, and a leader that knows of no
//! source or target has no duty. Other checkers verify that its knowledge is true. This one only observes, so
//! it does not change a run.

mod bandwidth;
mod duties;
mod moves;
mod orders;
mod stripes;
mod timers;
mod view;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cairn_core::config::ms;
use cairn_core::id::ChunkId;
use cairn_core::master::{Background, Master};
use cairn_core::message::Message;
use cairn_core::time::{Span, Time};

use self::duties::Duty;
use self::orders::{Order, Orders};
use self::timers::Timers;
use self::view::View;
use crate::cluster::masters::is_master;
use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, lock};
use crate::violation::Violations;

/// The checker name for work that is late.
const LIVENESS: &str = "liveness";
/// The checker name for work that is early, out of turn or beyond a limit.
const THROTTLES: &str = "throttles";

/// To keep the checker cheap, it samples `SAMPLE_CHUNKS` chunks and one stripe in every `SAMPLE_INTERVAL`
/// steps. A chunk that has a duty is then examined at every step.
const SAMPLE_CHUNKS: usize = 4;
const SAMPLE_INTERVAL: u64 = 4;
/// The number of chunks that each step takes from the head of each of the master's work queues.
const QUEUE_HEAD: usize = 2;
/// No further chunks are sampled while this many have duties.
const MAX_WATCHED: usize = 12;
/// The number of steps between two searches for chunks to encode, each of which reads the whole chunk table.
const ENCODING_SEARCH_INTERVAL: u64 = 32;
/// A new leader waits for block reports for at most this multiple of `startup_grace_ms`.
const MAX_REPORT_WAIT: u64 = 30;

/// Checks every order and every background step of each leader.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let sent: Arc<Mutex<Vec<Order>>> = Arc::default();
    let sent_handle = sent.clone();
    cluster.world.observe_sends(move |_, from, _, to, message| {
        if let Message::ToServer(message) = message
            && let Some(order) = Order::of(to, message)
            && is_master(from)
        {
            lock(&sent_handle).push(order);
        }
    });
    let violations = violations.clone();
    let mut terms = PerNode::<Option<Term>>::default();
    // This runs right after the sends of the same input.
    cluster.world.observe::<Master>(move |_, name, master| {
        let sent = std::mem::take(&mut *lock(&sent));
        let term = terms.of(name);
        if !master.is_ready() {
            *term = None;
            return;
        }
        let leader = Background(master);
        let term = term.get_or_insert_with(|| Term::new(leader));
        violations.add_err(THROTTLES, term.check_orders(leader, &sent));
        violations.add_err(LIVENESS, term.check_step(leader));
    });
}

/// The checker's state for one period in which a master leads.
struct Term {
    grace_ends: Time,
    /// Whether the leader may still be waiting for its first block reports.
    awaits_reports: bool,
    next_step: Time,
    steps: u64,
    orders: Orders,
    timers: Timers<Duty>,
    chunk_cursor: ChunkId,
    stripe_cursor: ChunkId,
}

impl Term {
    fn new(leader: Background<'_>) -> Term {
        Term {
            grace_ends: leader.serving_since().unwrap_or(leader.now()) + ms(leader.config().startup_grace_ms),
            awaits_reports: true,
            next_step: leader.next_step(),
            steps: 0,
            orders: Orders::default(),
            timers: Timers::default(),
            chunk_cursor: ChunkId(0),
            stripe_cursor: ChunkId(0),
        }
    }

    fn check_orders(&mut self, leader: Background<'_>, sent: &[Order]) -> Result<(), String> {
        for copied in sent.iter().filter_map(Order::copied_chunk) {
            // With a backlog beyond one step's budget, the master rotates through it, and a chunk may lose
            // its turn to any other.
            let is_rotating = leader.endangered_count() > leader.config().step_budget.into();
            self.timers.restart(|duty| {
                duty.chunk() == Some(copied) || is_rotating && matches!(duty, Duty::Repair(_))
            });
        }
        self.orders.check(leader, self.grace_ends, sent)
    }

    /// If the last input ran a background step, checks that no duty is overdue.
    fn check_step(&mut self, leader: Background<'_>) -> Result<(), String> {
        if std::mem::replace(&mut self.next_step, leader.next_step()) == self.next_step {
            return Ok(());
        }
        let now = leader.now();
        let pause = self.next_step.since(leader.now());
        if pause > step_interval(leader) {
            return Err(format!("the next background step is {} ms away", pause.as_ms()));
        }
        self.steps += 1;
        if self.awaits_reports && now >= self.grace_ends {
            let deadline = self.grace_ends + ms(leader.config().startup_grace_ms * (MAX_REPORT_WAIT - 1));
            self.awaits_reports = now < deadline
                && leader.servers().iter().any(|server| server.is_connected && !server.has_reported);
        }
        if now < self.grace_ends || !leader.is_indexed() || !leader.is_trusted() {
            self.timers.restart(|_| true);
            return Ok(());
        }
        let mut due_duties = Vec::new();
        duties::add_cluster_duties(leader, &mut due_duties);
        let chunks = self.chunks_to_examine(leader);
        let searches_encodings = leader.0.catalog().has_cold()
            && (self.steps.is_multiple_of(ENCODING_SEARCH_INTERVAL)
                || self.timers.keys().any(|duty| matches!(duty, Duty::Encode { .. })));
        if searches_encodings || !chunks.is_empty() {
            let view = View::new(leader);
            let may_move = moves::is_idle(&view, self.orders.bandwidth());
            for chunk in chunks {
                duties::add_chunk_duties(
                    &view,
                    chunk,
                    self.orders.was_copied(chunk),
                    may_move,
                    &mut due_duties,
                );
            }
            if searches_encodings && may_move {
                due_duties.extend(stripes::encoding(&view));
            }
        }
        if self.awaits_reports {
            due_duties.retain(|(duty, _)| {
                !matches!(duty, Duty::Repair(_) | Duty::Reconstruct { .. } | Duty::SpreadOverRacks(_))
            });
        }
        match self.timers.step(now, due_duties) {
            Some(overdue) => Err(format!(
                "the master has not {}, although it could for {} background steps ({} ms)",
                overdue.key,
                overdue.steps,
                overdue.time.as_ms()
            )),
            None => Ok(()),
        }
    }

    /// Returns the chunks that had a duty at the last step, and some others.
    fn chunks_to_examine(&mut self, leader: Background<'_>) -> BTreeSet<ChunkId> {
        let mut chunks: BTreeSet<ChunkId> = self.timers.keys().filter_map(Duty::chunk).collect();
        let is_sampling = self.steps.is_multiple_of(SAMPLE_INTERVAL) && chunks.len() < MAX_WATCHED;
        chunks.extend(leader.endangered().take(QUEUE_HEAD));
        chunks.extend(leader.over_replicated().take(QUEUE_HEAD));
        if is_sampling {
            let sample: Vec<ChunkId> = leader.reported_after(self.chunk_cursor).take(SAMPLE_CHUNKS).collect();
            self.chunk_cursor = sample.get(SAMPLE_CHUNKS - 1).copied().unwrap_or_default();
            chunks.extend(sample);
            let name = leader.0.catalog().stripes_after(self.stripe_cursor).next();
            self.stripe_cursor = name.unwrap_or_default();
            chunks.extend(name.and_then(|name| stripes::first_lost_shard(leader, name)));
        }
        chunks
    }
}

/// Returns the documented interval between background steps.
fn step_interval(leader: Background<'_>) -> Span {
    ms((leader.config().heartbeat_ms / 4).clamp(20, 1_000))
}
