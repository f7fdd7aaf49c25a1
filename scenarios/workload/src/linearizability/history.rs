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
    pub asked: Time,
}

/// Records the calls of any number of users in one history.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Arc<Mutex<Record>>);

#[derive(Debug, Default)]
struct Record {
    moments: u64,
    entries: Vec<Entry<Call>>,
}

impl Record {
    fn moment(&mut self) -> u64 {
        self.moments += 1;
        self.moments
    }
}

/// A handle to a call that is still pending.
#[derive(Debug)]
pub struct Asked(usize);

impl Recorder {
    /// Records an invocation; call this before sending it. A call that never gets a response keeps an unknown
    /// outcome.
    pub fn ask(&self, caller: &str, operation: &Operation, now: Time) -> Asked {
        let mut record = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let invoked = record.moment();
        let outcome = Outcome::Unknown(cairn_core::error::ClientError::Timeout("never answered".into()));
        let call = Call { caller: caller.to_owned(), operation: operation.clone(), outcome, asked: now };
        record.entries.push(Entry { call, invoked, returned: None });
        Asked(record.entries.len() - 1)
    }

    /// Records the response; call this after it has arrived.
    pub fn answer(&self, asked: Asked, outcome: &Outcome) {
        let mut record = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let moment = record.moment();
        let entry = &mut record.entries[asked.0];
        entry.call.outcome = outcome.clone();
        entry.returned = (!matches!(outcome, Outcome::Unknown(_))).then_some(moment);
    }

    /// Returns the history so far.
    pub fn history(&self) -> Vec<Entry<Call>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entries.clone()
    }
}

/// Shows the time, the client, the operation and its outcome.
impl fmt::Display for Entry<Call> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Call { caller, operation, outcome, asked } = &self.call;
        write!(f, "{asked} {caller} {} → {}", operation.brief(), outcome.brief())?;
        match self.returned {
            Some(returned) => write!(f, " [{}–{returned}]", self.invoked),
            None => write!(f, " [{}–?]", self.invoked),
        }
    }
}
