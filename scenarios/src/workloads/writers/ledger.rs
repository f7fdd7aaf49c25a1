//! Records the calls on one file with their results, and compares the file's stored bytes with them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_core::error::{ClientError, MasterError, Reason};
use cairn_core::mount::write_path::LostFile;

/// Each write is one record, which holds the number of its call.
pub(super) const RECORD_BYTES: u64 = 8;

/// The record of an exclusive writer.
pub(super) const FOREIGN_RECORD: u64 = u64::MAX;

/// A position in the order of a file's events. A call has the number of its start.
pub(super) type Moment = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Writes the record with this index, or appends one.
    Write(Option<u64>),
    /// Leaves this many records.
    Truncate(u64),
    Sync,
    Acknowledge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    /// It must have had no effect.
    Refused,
    /// It is still running, or has failed in a way that leaves its effect open.
    Unknown,
}

#[derive(Debug)]
struct Call {
    action: Action,
    outcome: Outcome,
    ended: Moment,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    clock: Moment,
    calls: BTreeMap<Moment, Call>,
    rescued: BTreeSet<Moment>,
    losses: Vec<Moment>,
    /// The causes of loss that the run has brought about.
    pub(super) was_locked: bool,
    pub(super) was_revoked: bool,
    pub(super) was_stopped: bool,
    pub(super) was_taken: bool,
    /// The indexes of the records of exclusive writers that have made the mount's flush fail. No write that
    /// was accepted before the given moment may replace such a record.
    pub(super) protected: Vec<(u64, Moment)>,
    /// Everything that was accepted before this has been confirmed as stored.
    pub(super) confirmed: Moment,
}

pub(super) fn record(call: Moment) -> Bytes {
    Bytes::copy_from_slice(&call.to_le_bytes())
}

fn records(bytes: &[u8]) -> impl Iterator<Item = Moment> {
    bytes.as_chunks().0.iter().map(|record| u64::from_le_bytes(*record))
}

impl Ledger {
    pub(super) fn now(&mut self) -> Moment {
        self.clock += 1;
        self.clock
    }

    pub(super) fn begin(&mut self, action: Action) -> Moment {
        let call = self.now();
        self.calls.insert(call, Call { action, outcome: Outcome::Unknown, ended: Moment::MAX });
        call
    }

    /// Records the result of a call through a descriptor that was opened at `opened`.
    pub(super) fn end(&mut self, call: Moment, outcome: Outcome, opened: Moment) -> Result<(), String> {
        let ended = self.now();
        let entry = self.calls.get_mut(&call).expect("the call has begun");
        entry.outcome = outcome;
        entry.ended = ended;
        let action = entry.action;
        for loss in self.losses.iter().filter(|loss| **loss < call && outcome == Outcome::Succeeded) {
            if opened < *loss {
                return Err(format!("{action:?} succeeded through a descriptor that was open during a loss"));
            }
            let may_clear = |other: &Call| match other.action {
                Action::Sync => other.outcome != Outcome::Succeeded && other.ended > *loss,
                Action::Truncate(0) | Action::Acknowledge => {
                    other.outcome == Outcome::Unknown || other.ended > *loss
                }
                _ => false,
            };
            if action == Action::Sync && !self.calls.values().any(may_clear) {
                return Err("fsync succeeded after a loss that nothing had reported".to_owned());
            }
        }
        Ok(())
    }

    /// Records what the mount saves in its rescue directory, and checks that the data could never have been
    /// stored.
    pub(super) fn rescue(&mut self, lost: &LostFile) -> Result<(), String> {
        let now = self.now();
        self.losses.push(now);
        let writes = lost.unsent.files.iter().flat_map(|file| &file.writes);
        self.rescued.extend(writes.flat_map(|(_, data)| records(data)));
        let is_justified = match &lost.cause {
            // Mapped pages are also lost behind a descriptor that an earlier loss has invalidated.
            ClientError::Master(MasterError::Taken { term: 0, .. }) => {
                self.was_locked || self.losses.len() > 1
            }
            ClientError::Master(MasterError::Taken { .. }) => self.was_taken,
            ClientError::Master(MasterError::PermissionDenied { .. }) => self.was_revoked,
            ClientError::Closed => self.was_stopped,
            // The master has forgotten this client.
            other => other.reason() == Some(Reason::OutcomeUnknown),
        };
        if is_justified { Ok(()) } else { Err(format!("the mount gave up data because of: {}", lost.cause)) }
    }

    /// Checks that each write that was accepted before `until` is in the `stored` bytes exactly once,
    /// superseded or rescued.
    pub(super) fn verify(&self, stored: &[u8], until: Moment) -> Result<(), String> {
        if !(stored.len() as u64).is_multiple_of(RECORD_BYTES) {
            return Err(format!("a write is torn: the file has {} bytes", stored.len()));
        }
        let stored: Vec<Moment> = records(stored).collect();
        let mut stored_calls = BTreeSet::new();
        for &(index, taken) in &self.protected {
            let call = stored.get(index as usize).and_then(|number| self.calls.get(number));
            let was_refused = |call: &&Call| {
                call.action == Action::Write(Some(index))
                    && call.outcome == Outcome::Succeeded
                    && call.ended < taken
            };
            if let Some(call) = call.filter(was_refused) {
                return Err(format!(
                    "{call:?} was refused for an exclusive writer, but has replaced its record"
                ));
            }
        }
        for (index, number) in
            stored.iter().enumerate().filter(|(_, number)| ![0, FOREIGN_RECORD].contains(number))
        {
            let call = self.calls.get(number).ok_or_else(|| format!("record {index} was never written"))?;
            let is_in_place = match call.action {
                Action::Write(None) => stored_calls.last().is_none_or(|latest| *latest < call.ended),
                action => action == Action::Write(Some(index as u64)),
            };
            if call.outcome == Outcome::Refused || !is_in_place || !stored_calls.insert(*number) {
                return Err(format!("write {number} ({call:?}) must not be record {index} of {stored:?}"));
            }
        }
        for (number, call) in &self.calls {
            let Action::Write(index) = call.action else { continue };
            let supersedes = |(other_number, other): (&Moment, &Call)| {
                let removes = match other.action {
                    Action::Truncate(records) => {
                        other.outcome != Outcome::Refused && index.unwrap_or(0) >= records
                    }
                    Action::Write(Some(_)) => {
                        // A mapped page replaces a buffered write in place, so only the page is rescued.
                        other.action == call.action
                            && (stored_calls.contains(other_number) || self.rescued.contains(other_number))
                    }
                    _ => false,
                };
                removes && other.ended > *number
            };
            let is_due = call.outcome == Outcome::Succeeded && call.ended < until;
            if is_due
                && !stored_calls.contains(number)
                && !self.rescued.contains(number)
                && !self.calls.iter().any(supersedes)
            {
                return Err(format!(
                    "write {number} ({call:?}) was accepted, but is neither rescued nor in {stored:?}"
                ));
            }
        }
        Ok(())
    }
}
