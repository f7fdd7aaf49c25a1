//! A brute-force linearizability check that tries every order of every subset of lost calls, and a generator
//! of random histories.

use cairn_core::rng::Rng;

use super::super::{Entry, Specification};

/// Returns whether any order of calls explains the history. Takes exponential time.
pub(super) fn is_linearizable<S: Specification>(spec: &S, entries: &[Entry<S::Call>]) -> bool {
    fn can_order<S: Specification>(
        spec: &S,
        entries: &[Entry<S::Call>],
        remaining: &[usize],
        state: &S::State,
    ) -> bool {
        if remaining.iter().all(|i| entries[*i].returned.is_none()) {
            return true;
        }
        remaining.iter().any(|i| {
            let entry = &entries[*i];
            // No remaining call completed before this one began.
            let may_be_next =
                remaining.iter().all(|j| entries[*j].returned.is_none_or(|at| at > entry.invoked));
            let next = match entry.returned {
                Some(_) => spec.apply_completed(state, &entry.call),
                None => spec.apply_unacknowledged(state, &entry.call),
            };
            let rest: Vec<usize> = remaining.iter().copied().filter(|j| j != i).collect();
            may_be_next && next.is_some_and(|next| can_order(spec, entries, &rest, &next))
        })
    }
    let all: Vec<usize> = (0..entries.len()).collect();
    can_order(spec, entries, &all, &spec.initial())
}

/// A register that can be written, created if absent, removed and read. It is small enough for brute force,
/// and can reject operations.
#[derive(Clone, Debug)]
pub(super) struct Register;

/// An operation on the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Op {
    Write(u8),
    Create(u8),
    Remove,
    Read,
}

/// The result of an operation. The value 0 means absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Ret {
    Ok,
    Refused,
    Value(u8),
}

impl Register {
    pub(super) fn invoke(state: &mut u8, op: Op) -> Ret {
        match op {
            Op::Read => Ret::Value(*state),
            Op::Create(_) if *state != 0 => Ret::Refused,
            Op::Remove if *state == 0 => Ret::Refused,
            Op::Write(value) | Op::Create(value) => {
                *state = value;
                Ret::Ok
            }
            Op::Remove => {
                *state = 0;
                Ret::Ok
            }
        }
    }
}

impl Specification for Register {
    type State = u8;
    type Call = (Op, Ret);

    fn initial(&self) -> u8 {
        0
    }

    fn apply_completed(&self, state: &u8, call: &(Op, Ret)) -> Option<u8> {
        let (op, ret) = call;
        let mut next = *state;
        (Register::invoke(&mut next, *op) == *ret).then_some(next)
    }

    fn apply_unacknowledged(&self, state: &u8, call: &(Op, Ret)) -> Option<u8> {
        let (op, _) = call;
        let mut next = *state;
        Register::invoke(&mut next, *op);
        (next != *state).then_some(next)
    }
}

/// Generates a linearizable history of one register, in which some responses are lost. Each call comes with
/// its thread, and a thread stops after a lost response.
pub(super) fn linearizable_history(
    rng: &mut Rng,
    calls: usize,
    threads: usize,
) -> Vec<(usize, Entry<(Op, Ret)>)> {
    #[derive(Clone, Copy)]
    enum ThreadState {
        Idle,
        Invoked { op: Op, invoked: u64 },
        Executed { op: Op, ret: Ret, invoked: u64 },
        Stopped,
    }
    let mut state = 0;
    let mut thread_states = vec![ThreadState::Idle; threads];
    let mut history = Vec::new();
    let mut invoked_count = 0;
    for timestamp in 1.. {
        let is_busy = thread_states.iter().any(|thread_state| {
            matches!(thread_state, ThreadState::Invoked { .. } | ThreadState::Executed { .. })
        });
        let can_invoke = invoked_count < calls
            && thread_states.iter().any(|thread_state| matches!(thread_state, ThreadState::Idle));
        if !is_busy && !can_invoke {
            break;
        }
        let thread = rng.below(threads as u64) as usize;
        thread_states[thread] = match thread_states[thread] {
            ThreadState::Idle if invoked_count < calls => {
                invoked_count += 1;
                let value = 1 + rng.below(4) as u8;
                let op = match rng.below(6) {
                    0 | 1 => Op::Write(value),
                    2 => Op::Create(value),
                    3 => Op::Remove,
                    _ => Op::Read,
                };
                ThreadState::Invoked { op, invoked: timestamp }
            }
            ThreadState::Invoked { op, invoked } if rng.chance(1, 12) => {
                // The response is lost; half of these calls take effect.
                let mut after = state;
                let ret = Register::invoke(&mut after, op);
                if rng.chance(1, 2) {
                    state = after;
                }
                history.push((thread, Entry { call: (op, ret), invoked, returned: None }));
                ThreadState::Stopped
            }
            ThreadState::Invoked { op, invoked } => {
                let ret = Register::invoke(&mut state, op);
                ThreadState::Executed { op, ret, invoked }
            }
            ThreadState::Executed { op, ret, invoked } => {
                history.push((thread, Entry { call: (op, ret), invoked, returned: Some(timestamp) }));
                ThreadState::Idle
            }
            other => other,
        };
    }
    history
}

/// Changes one response, which may make the history non-linearizable.
pub(super) fn corrupt_response(rng: &mut Rng, history: &mut [(usize, Entry<(Op, Ret)>)]) {
    let at = rng.below(history.len() as u64) as usize;
    let (op, ret) = &mut history[at].1.call;
    *ret = match op {
        Op::Read => Ret::Value(rng.below(5) as u8),
        _ if *ret == Ret::Ok => Ret::Refused,
        _ => Ret::Ok,
    };
}
