//! Records the history of the clients' invocations and responses.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_core::time::Time;

use super::Entry;
use crate::operation::{Operation, Outcome};

/// A client's call and its outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    /// The name of the client.
    pub caller: String,
    pub operation: Operation,
    pub outcome: Outcome,
    /// The invocation time, for display only.
    pub invoked_at: Time,
}

/// Records the calls of any number of users in one history.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Arc<Mutex<History>>);

#[derive(Debug, Default)]
struct History {
    last_timestamp: u64,
    entries: Vec<Entry<Call>>,
}

impl History {
    fn next_timestamp(&mut self) -> u64 {
        self.last_timestamp += 1;
        self.last_timestamp
    }
}

/// A handle to a call that is still pending.
#[derive(Debug)]
pub struct PendingCall(usize);

impl Recorder {
    /// Records an invocation; call this before sending it. A call that never gets a response keeps an unknown
    /// outcome.
    pub fn record_invocation(&self, caller: &str, operation: &Operation, now: Time) -> PendingCall {
        let mut history = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let invoked = history.next_timestamp();
        let outcome = Outcome::Unknown(cairn_core::error::ClientError::Timeout("never answered".into()));
        let call = Call { caller: caller.to_owned(), operation: operation.clone(), outcome, invoked_at: now };
        history.entries.push(Entry { call, invoked, returned: None });
        PendingCall(history.entries.len() - 1)
    }

    /// Records the response; call this after it has arrived.
    pub fn record_response(&self, pending: PendingCall, outcome: &Outcome) {
        let mut history = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let timestamp = history.next_timestamp();
        let entry = &mut history.entries[pending.0];
        entry.call.outcome = outcome.clone();
        entry.returned = if matches!(outcome, Outcome::Unknown(_)) { None } else { Some(timestamp) };
    }

    /// Returns the history so far.
    pub fn history(&self) -> Vec<Entry<Call>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entries.clone()
    }
}

/// Shows the time, the client, the operation and its outcome.
impl fmt::Display for Entry<Call> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Call { caller, operation, outcome, invoked_at } = &self.call;
        write!(f, "{invoked_at} {caller} {} → {}", operation.brief(), outcome.brief())?;
        match self.returned {
            Some(returned) => write!(f, " [{}–{returned}]", self.invoked),
            None => write!(f, " [{}–?]", self.invoked),
        }
    }
}
