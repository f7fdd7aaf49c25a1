//! A memoized depth-first search for an order of calls that explains every response.
//!
//! A situation is the set of calls linearized so far, and the resulting state. If two situations differ only
//! in which calls with an unknown outcome they have used, the one that used a subset dominates the other,
//! which is skipped. This keeps the search small for histories with many lost responses.

use std::collections::HashMap;
use std::ops::ControlFlow;

use super::{Entry, Specification, Verdict};

/// The step limit of a search, which takes about a second.
pub const MAX_SEARCH_STEPS: u64 = 2_000_000;

/// Decides whether a valid order exists, trying at most `max_steps` calls.
pub fn search<S: Specification>(spec: &S, entries: &[Entry<S::Call>], max_steps: u64) -> Verdict {
    let mut found = false;
    let finished = visit_final_states(spec, entries, max_steps, |_| {
        found = true;
        ControlFlow::Break(())
    });
    match (found, finished) {
        (true, _) => Verdict::Linearizable,
        (false, true) => Verdict::Violated,
        (false, false) => Verdict::TooLarge,
    }
}

/// Calls `visit` with each state in which all completed calls are linearized, possibly more than once.
/// Returns false if the step limit was exceeded.
pub fn visit_final_states<S: Specification>(
    spec: &S,
    entries: &[Entry<S::Call>],
    max_steps: u64,
    mut visit: impl FnMut(&S::State) -> ControlFlow<()>,
) -> bool {
    let calls = Calls::new(entries);
    let mut visited: Visited<S::State> = Visited::default();
    let first = SearchNode {
        state: spec.initial(),
        completed: BitSet::new(calls.completed.len()),
        first_unplaced: 0,
        applied_lost: BitSet::new(calls.lost.len()),
    };
    visited.insert(&first);
    let mut stack = vec![first];
    let mut steps = 0;
    while let Some(node) = stack.pop() {
        if node.first_unplaced == calls.completed.len() && visit(&node.state).is_break() {
            return true;
        }
        let (ready, deadline) = calls.ready(&node);
        // The last push is tried first: the call that completed earliest, and calls with lost responses only
        // as a last resort.
        for i in (0..calls.lost.len()).rev() {
            let call = calls.lost[i];
            if call.invoked >= deadline || node.applied_lost.contains(i) {
                continue;
            }
            steps += 1;
            if let Some(state) = spec.apply_unacknowledged(&node.state, &call.call) {
                let next = SearchNode { state, applied_lost: node.applied_lost.with(i), ..node.clone() };
                if visited.insert(&next) {
                    stack.push(next);
                }
            }
        }
        for i in ready {
            steps += 1;
            if let Some(state) = spec.apply_completed(&node.state, &calls.completed[i].call) {
                let completed = node.completed.with(i);
                let mut first_unplaced = node.first_unplaced;
                while first_unplaced < calls.completed.len() && completed.contains(first_unplaced) {
                    first_unplaced += 1;
                }
                let next =
                    SearchNode { state, completed, first_unplaced, applied_lost: node.applied_lost.clone() };
                if visited.insert(&next) {
                    stack.push(next);
                }
            }
        }
        if steps > max_steps {
            return false;
        }
    }
    true
}

/// The calls in invocation order, split by whether they got a response.
struct Calls<'a, C> {
    completed: Vec<&'a Entry<C>>,
    lost: Vec<&'a Entry<C>>,
}

impl<'a, C> Calls<'a, C> {
    fn new(entries: &'a [Entry<C>]) -> Calls<'a, C> {
        let (mut completed, mut lost): (Vec<_>, Vec<_>) =
            entries.iter().partition(|entry| entry.returned.is_some());
        completed.sort_by_key(|entry| entry.invoked);
        lost.sort_by_key(|entry| entry.invoked);
        Calls { completed, lost }
    }

    /// Returns the completed calls that may be linearized next, with the earliest response last. Also returns
    /// the earliest remaining response time, before which the next call must have been invoked.
    fn ready<S>(&self, node: &SearchNode<S>) -> (Vec<usize>, u64) {
        let mut deadline = u64::MAX;
        let mut ready = Vec::new();
        for (i, call) in self.completed.iter().enumerate().skip(node.first_unplaced) {
            if call.invoked >= deadline {
                break;
            }
            if !node.completed.contains(i) {
                deadline = deadline.min(call.returned.unwrap_or(u64::MAX));
                ready.push(i);
            }
        }
        ready.retain(|i| self.completed[*i].invoked < deadline);
        ready.sort_by_key(|i| std::cmp::Reverse(self.completed[*i].returned));
        (ready, deadline)
    }
}

#[derive(Clone)]
struct SearchNode<S> {
    state: S,
    completed: BitSet,
    /// All completed calls before this index are linearized.
    first_unplaced: usize,
    applied_lost: BitSet,
}

/// The visited situations. The map is never iterated, so its order cannot affect determinism.
struct Visited<S>(HashMap<(BitSet, S), Vec<BitSet>>);

impl<S> Default for Visited<S> {
    fn default() -> Self {
        Visited(HashMap::new())
    }
}

impl<S: Clone + Eq + std::hash::Hash> Visited<S> {
    /// Records a situation. Returns false if one that dominates it was already visited.
    fn insert(&mut self, node: &SearchNode<S>) -> bool {
        let known = self.0.entry((node.completed.clone(), node.state.clone())).or_default();
        if known.iter().any(|applied_lost| applied_lost.is_subset_of(&node.applied_lost)) {
            return false;
        }
        known.retain(|applied_lost| !node.applied_lost.is_subset_of(applied_lost));
        known.push(node.applied_lost.clone());
        true
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct BitSet(Box<[u64]>);

impl BitSet {
    fn new(size: usize) -> BitSet {
        BitSet(vec![0; size.div_ceil(64)].into())
    }

    fn contains(&self, i: usize) -> bool {
        self.0[i / 64] & 1 << (i % 64) != 0
    }

    fn with(&self, i: usize) -> BitSet {
        let mut set = self.clone();
        set.0[i / 64] |= 1 << (i % 64);
        set
    }

    fn is_subset_of(&self, other: &BitSet) -> bool {
        self.0.iter().zip(&other.0).all(|(a, b)| a & !b == 0)
    }
}
