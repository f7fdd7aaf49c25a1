//! Explains why a history is not linearizable: finds the first response that no order allows, and the states
//! that were possible just before it.

use std::ops::ControlFlow;

use super::search::{search, visit_final_states};
use super::{Entry, Specification, Verdict};

/// Maximum number of states reported.
const MAX_REPORTED_STATES: usize = 6;

/// The shortest prefix of a history that is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contradiction<S> {
    /// The index of the call whose response contradicts the earlier ones.
    pub call: usize,
    /// The indexes of the calls that were invoked before that response, in invocation order.
    pub prefix: Vec<usize>,
    /// Some of the states that were possible before that response.
    pub states: Vec<S>,
}

/// Finds the first impossible response. Returns `None` if the history is linearizable or too large to decide.
pub fn contradiction<S: Specification>(
    spec: &S,
    entries: &[Entry<S::Call>],
    max_steps: u64,
) -> Option<Contradiction<S::State>>
where
    S::Call: Clone,
{
    let mut completed: Vec<usize> = (0..entries.len()).filter(|i| entries[*i].returned.is_some()).collect();
    completed.sort_by_key(|i| entries[*i].returned);
    if search(spec, entries, max_steps) != Verdict::Violated {
        return None;
    }
    // Linearizability is prefix-closed, so a binary search finds the first impossible response.
    let mut valid_count = 0;
    let mut invalid_count = completed.len();
    while invalid_count - valid_count > 1 {
        let middle = valid_count + (invalid_count - valid_count) / 2;
        let (prefix, _) = prefix(entries, completed[middle - 1]);
        match search(spec, &prefix, max_steps) {
            Verdict::Violated => invalid_count = middle,
            Verdict::Linearizable | Verdict::TooLarge => valid_count = middle,
        }
    }
    let call = *completed.get(invalid_count.checked_sub(1)?)?;
    let (mut unanswered, prefix) = prefix(entries, call);
    for (entry, index) in unanswered.iter_mut().zip(&prefix) {
        if *index == call {
            entry.returned = None;
        }
    }
    let mut states: Vec<S::State> = Vec::new();
    visit_final_states(spec, &unanswered, max_steps, |state| {
        if !states.contains(state) {
            states.push(state.clone());
        }
        if states.len() < MAX_REPORTED_STATES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    Some(Contradiction { call, prefix, states })
}

/// Returns the history as of the response to call `last`, with later responses still pending. The entries are
/// in invocation order, and come with their original indexes.
fn prefix<C: Clone>(entries: &[Entry<C>], last: usize) -> (Vec<Entry<C>>, Vec<usize>) {
    let end = entries[last].returned.unwrap_or(u64::MAX);
    let mut indices: Vec<usize> = (0..entries.len()).filter(|i| entries[*i].invoked < end).collect();
    indices.sort_by_key(|i| entries[*i].invoked);
    let truncated = |i: &usize| {
        let entry = &entries[*i];
        Entry { returned: entry.returned.filter(|at| *at <= end), ..entry.clone() }
    };
    (indices.iter().map(truncated).collect(), indices)
}
