//! Searches the state space breadth first, so that the first counterexample is a shortest one.

use std::collections::HashSet;
use std::time::Instant;

use serde::Serialize;

use super::fingerprint::{PassThrough, fingerprint};
use super::invariant::{DurableBytesCache, Violation};
use super::scope::Scope;
use super::state::State;
use super::step::Explorer;
use scenarios::defects::{Defect, switch};

/// A shortest path to a violation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Counterexample {
    /// The violation at the end of the path.
    pub(crate) broken: Violation,
    /// A description of each step.
    pub(crate) steps: Vec<String>,
}

/// The result of checking a model.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Outcome {
    /// The model's name.
    pub(crate) scope: &'static str,
    /// The number of distinct states visited.
    pub(crate) states: u64,
    /// The number of steps taken.
    pub(crate) transitions: u64,
    /// The number of steps from the initial state to the farthest one.
    pub(crate) depth: u32,
    /// The number of distinct states of single nodes.
    pub(crate) node_states: u64,
    /// Whether every state reachable within the model's bounds was visited.
    pub(crate) exhausted: bool,
    /// How long it took, in milliseconds.
    pub(crate) wall_ms: u64,
    /// The first violation, if any.
    pub(crate) counterexample: Option<Counterexample>,
}

/// All visited states, and how each was first reached.
#[derive(Default)]
struct Visited {
    fingerprints: HashSet<u128, PassThrough>,
    /// Each state's parent, and the index of the step among the parent's successors.
    parents: Vec<(u32, u16)>,
}

/// The encoded states of one depth, stored contiguously.
#[derive(Default)]
struct Level {
    words: Vec<u32>,
    ends: Vec<usize>,
    first: u32,
}

impl Level {
    fn len(&self) -> usize {
        self.ends.len()
    }

    fn get(&self, at: usize) -> State {
        let start = if at == 0 { 0 } else { self.ends[at - 1] };
        State::decode(&self.words[start..self.ends[at]])
    }
}

/// Explores a model until it is exhausted, an invariant is violated, or `limit` states have been visited.
pub(crate) fn explore(scope: &Scope, defect: Option<Defect>, limit: u64) -> Outcome {
    let started = Instant::now();
    switch(defect);
    let (mut explorer, start) = Explorer::start(*scope);
    let mut outcome = Outcome {
        scope: scope.name,
        states: 0,
        transitions: 0,
        depth: 0,
        node_states: 0,
        exhausted: false,
        wall_ms: 0,
        counterexample: None,
    };
    let mut visited = Visited::default();
    let finding = run(&mut explorer, start.clone(), limit, &mut outcome, &mut visited);
    outcome.states = visited.parents.len() as u64;
    outcome.counterexample = finding.map(|(at, last, violation)| {
        let steps = retrace(&mut explorer, start, &visited, at, last);
        Counterexample { broken: violation, steps }
    });
    switch(None);
    outcome.node_states = explorer.world.node_count() as u64;
    outcome.wall_ms = started.elapsed().as_millis() as u64;
    outcome
}

/// A violation, with its state and, if a step caused it, that step.
type Finding = (u32, Option<u16>, Violation);

fn run(
    explorer: &mut Explorer,
    mut start: State,
    limit: u64,
    outcome: &mut Outcome,
    visited: &mut Visited,
) -> Option<Finding> {
    let mut cache = DurableBytesCache::default();
    let mut level = Level::default();
    let mut next = Level::default();
    start.encode(&mut level.words);
    level.ends.push(level.words.len());
    visited.fingerprints.insert(fingerprint(&level.words[..]));
    visited.parents.push((0, 0));
    while level.len() > 0 {
        next.first = visited.parents.len() as u32;
        for at in 0..level.len() {
            let state = level.get(at);
            let number = level.first + at as u32;
            for (step_index, mut successor) in explorer.successors(&state).into_iter().enumerate() {
                outcome.transitions += 1;
                let step_index = step_index as u16;
                if let Some(fault) = successor.fault {
                    let violation = Violation {
                        invariant: "state machines never panic or halt",
                        text: fault.to_string(),
                    };
                    outcome.depth += 1;
                    return Some((number, Some(step_index), violation));
                }
                let before = next.words.len();
                successor.state.encode(&mut next.words);
                if !visited.fingerprints.insert(fingerprint(&next.words[before..])) {
                    next.words.truncate(before);
                    continue;
                }
                next.ends.push(next.words.len());
                visited.parents.push((number, step_index));
                if let Some(violation) = explorer.check(&mut cache, &successor.state) {
                    outcome.depth += 1;
                    return Some((visited.parents.len() as u32 - 1, None, violation));
                }
            }
            if visited.parents.len() as u64 >= limit {
                return None;
            }
        }
        std::mem::swap(&mut level, &mut next);
        next.words.clear();
        next.ends.clear();
        outcome.depth += u32::from(level.len() > 0);
    }
    outcome.exhausted = true;
    None
}

/// Describes the steps that lead to a state.
fn retrace(
    explorer: &mut Explorer,
    start: State,
    visited: &Visited,
    at: u32,
    last: Option<u16>,
) -> Vec<String> {
    let mut step_indexes: Vec<u16> = last.into_iter().collect();
    let mut at = at;
    while at != 0 {
        let (parent, step_index) = visited.parents[at as usize];
        step_indexes.push(step_index);
        at = parent;
    }
    let mut state = start;
    let mut steps = Vec::new();
    for step_index in step_indexes.into_iter().rev() {
        // Step indexes refer to the state's canonical encoding, so re-encode it first.
        let mut words = Vec::new();
        state.encode(&mut words);
        state = State::decode(&words);
        let Some(next) = explorer.successors(&state).into_iter().nth(usize::from(step_index)) else { break };
        steps.push(explorer.describe(&state, &next));
        state = next.state;
    }
    steps
}
