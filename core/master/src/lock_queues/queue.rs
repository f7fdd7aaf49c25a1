//! Decides whose turn it is among the waiters for one file.

use alloc::vec::Vec;

use cairn_core_types::id::FileId;
use cairn_core_types::message::Lock;
use cairn_core_types::time::{Span, Time};

/// How long a waiter delays others after its last request: a poll, and the time to send the next one.
const PRESENCE: Span = Span::from_ms(1_500);
/// How long a [`Gate`] stays closed at first, and at most.
const MIN_CLOSED_TIME: Span = Span::from_ms(2_000);
const MAX_CLOSED_TIME: Span = Span::from_ms(64_000);

/// A holder, and its number for the call.
pub(super) type WaiterId = (FileId, u64);
/// A holder, and its number for the owner.
type OwnerId = (FileId, u64);
/// The locks on the file, each with its holder.
type Held<'a> = &'a [(FileId, Lock)];

/// Whether later requests stay behind a blocked waiter although their own locks are free.
///
/// If they never did, overlapping readers would starve a writer. If they always did, a holder that waits for
/// such a request, as a parent does for its child, would deadlock. The master cannot see that dependency, so
/// it opens the gate when waiting has not helped.
#[derive(Clone, Copy, Debug, Hash)]
enum Gate {
    /// Closed, and no request waits at it.
    Idle,
    ClosedUntil(Time),
    /// Open for as long as this owner blocks the waiter, which loses nothing until then.
    OpenDuring(OwnerId),
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Waiter {
    id: WaiterId,
    lock: Lock,
    /// When the call began, in nanoseconds. That can precede the start of this master's clock.
    arrival: i128,
    last_seen: Time,
    /// Its lock is reserved for it.
    has_turn: bool,
    gate: Gate,
    closed_time: Span,
}

impl Waiter {
    pub(super) fn new(id: WaiterId, lock: Lock, now: Time, waited_ms: u64) -> Waiter {
        let arrival = i128::from(now.0) - i128::from(waited_ms) * 1_000_000;
        Waiter {
            id,
            lock,
            arrival,
            last_seen: now,
            has_turn: false,
            gate: Gate::Idle,
            closed_time: MIN_CLOSED_TIME,
        }
    }

    fn owner(&self) -> OwnerId {
        (self.id.0, self.lock.owner)
    }

    fn is_present(&self, now: Time) -> bool {
        now < self.last_seen + PRESENCE
    }

    fn conflicts_with(&self, holder: FileId, lock: &Lock) -> bool {
        self.owner() != (holder, lock.owner) && self.lock.excludes(lock)
    }

    /// Returns the owners whose locks it waits for.
    fn blockers(&self, held: Held<'_>) -> impl Iterator<Item = OwnerId> {
        held.iter()
            .filter(|(holder, lock)| self.conflicts_with(*holder, lock))
            .map(|(holder, lock)| (*holder, lock.owner))
    }

    /// Closes the gate again once the owner that outlasted it is gone. The holders may only be slow, so it
    /// stays closed for longer.
    fn update_gate(&mut self, held: Held<'_>) {
        if let Gate::OpenDuring(owner) = self.gate
            && !self.blockers(held).any(|blocker| blocker == owner)
        {
            self.gate = Gate::Idle;
            self.closed_time = (self.closed_time + self.closed_time).min(MAX_CLOSED_TIME);
        }
    }

    /// Returns whether a request that reaches the gate now may pass.
    fn opens_gate(&mut self, now: Time, held: Held<'_>) -> bool {
        self.update_gate(held);
        match self.gate {
            Gate::Idle => self.gate = Gate::ClosedUntil(now + self.closed_time),
            Gate::ClosedUntil(end) if now >= end => {
                let blocker = self.blockers(held).next();
                if let Some(owner) = blocker {
                    self.gate = Gate::OpenDuring(owner);
                }
            }
            Gate::ClosedUntil(_) | Gate::OpenDuring(_) => {}
        }
        matches!(self.gate, Gate::OpenDuring(_))
    }
}

/// The waiters for one file, oldest first.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Queue(Vec<Waiter>);

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn contains(&self, id: WaiterId) -> bool {
        self.0.iter().any(|waiter| waiter.id == id)
    }

    pub(super) fn remove(&mut self, id: WaiterId) {
        self.0.retain(|waiter| waiter.id != id);
    }

    /// Returns the waiters that have asked for this lock of this holder.
    pub(super) fn satisfied_by(&self, set: (FileId, &Lock)) -> Vec<WaiterId> {
        self.0.iter().filter(|waiter| (waiter.id.0, &waiter.lock) == set).map(|waiter| waiter.id).collect()
    }

    /// Adds or renews a waiter, and returns whether it has its turn.
    pub(super) fn enter(&mut self, now: Time, held: Held<'_>, waiter: Waiter) -> bool {
        self.0.retain(|other| other.id != waiter.id || other.lock == waiter.lock);
        let index = self.0.iter().position(|other| other.id == waiter.id).unwrap_or_else(|| {
            let index = self.0.partition_point(|other| other.arrival <= waiter.arrival);
            self.0.insert(index, waiter);
            index
        });
        self.0[index].last_seen = now;
        self.update_turn(now, held, index)
    }

    /// Returns whether a request that has no place in the queue may take its lock.
    pub(super) fn lets_pass(
        &mut self,
        now: Time,
        held: Held<'_>,
        request: &Waiter,
        is_blocking: bool,
    ) -> bool {
        if is_blocking {
            self.is_next(now, held, request, self.0.len())
        } else {
            // Such a call may fail only because of a lock, which a waiter that has its turn is about to hold.
            !self.rivals(now, request, self.0.len()).any(|rival| rival.has_turn)
        }
    }

    /// Returns the waiters that have their turn after a change of the locks or of the queue.
    pub(super) fn advance(&mut self, now: Time, held: Held<'_>) -> Vec<WaiterId> {
        let mut turns = Vec::new();
        for index in 0..self.0.len() {
            self.0[index].update_gate(held);
            if self.update_turn(now, held, index) {
                turns.push(self.0[index].id);
            }
        }
        turns
    }

    fn update_turn(&mut self, now: Time, held: Held<'_>, index: usize) -> bool {
        let waiter = self.0[index].clone();
        let has_turn = waiter.is_present(now) && self.is_next(now, held, &waiter, index);
        self.0[index].has_turn = has_turn;
        has_turn
    }

    /// Returns those of the first `ahead` waiters that a request would delay.
    fn rivals(&mut self, now: Time, request: &Waiter, ahead: usize) -> impl Iterator<Item = &mut Waiter> {
        let is_rival = move |other: &&mut Waiter| {
            other.is_present(now) && other.conflicts_with(request.id.0, &request.lock)
        };
        self.0[..ahead].iter_mut().filter(is_rival)
    }

    fn is_next(&mut self, now: Time, held: Held<'_>, request: &Waiter, ahead: usize) -> bool {
        if self.rivals(now, request, ahead).any(|rival| rival.has_turn)
            || request.blockers(held).next().is_some()
        {
            return false;
        }
        self.rivals(now, request, ahead).next().is_none()
            || self.is_awaited(held, request.owner())
            || self.rivals(now, request, ahead).all(|rival| rival.opens_gate(now, held))
    }

    /// Returns whether anyone waits for a lock of this owner, which must then be able to finish its work.
    fn is_awaited(&self, held: Held<'_>, owner: OwnerId) -> bool {
        let mut own = held.iter().filter(|(holder, lock)| (*holder, lock.owner) == owner);
        own.any(|(holder, lock)| self.0.iter().any(|waiter| waiter.conflicts_with(*holder, lock)))
    }
}
