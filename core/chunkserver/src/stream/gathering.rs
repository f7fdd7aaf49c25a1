//! Decides when the gate of a tail waits for the writers that it has just acknowledged.
//!
//! Writers that send a batch after each acknowledgement split into two groups that take turns: one waits at
//! the gate while the other is committed. Every batch then takes two commits, and the replicas sync twice as
//! often as needed. A short wait after a commit joins the groups. A lone writer never waits, because its own
//! batch is all that the gate expects.

use cairn_core_types::time::{Span, Time};

/// The longest wait, however long a commit has taken.
const MAX_WAIT: Span = Span::from_ms(2);
/// The most commits without a wait that follow a wait in vain.
const MAX_BACKOFF_COMMITS: u32 = 256;

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Gathering {
    /// The number of batches that end the wait.
    expected_batches: usize,
    deadline: Time,
    /// Whether a batch has waited for others since the last commit.
    has_waited: bool,
    /// Writers may not return at all, so each wait in vain doubles the number of commits without one.
    backoff_commits: u32,
    commits_to_skip: u32,
}

impl Gathering {
    /// Starts to expect `batches` batches, after a commit that took `duration`.
    pub(crate) fn on_commit(&mut self, now: Time, duration: Span, batches: usize) {
        self.has_waited = false;
        if self.commits_to_skip > 0 {
            self.commits_to_skip -= 1;
            self.expected_batches = 0;
        } else {
            self.expected_batches = batches;
            // Taking turns costs every batch another commit, and leaves the other group as much time.
            self.deadline = now + (duration + duration).min(MAX_WAIT);
        }
    }

    pub(crate) fn deadline(&self) -> Time {
        self.deadline
    }

    /// Returns whether `batches` queued batches stay at the gate. If not, the wait has ended.
    pub(crate) fn keeps_waiting(&mut self, now: Time, batches: usize) -> bool {
        let is_complete = batches >= self.expected_batches;
        if !is_complete && now < self.deadline {
            self.has_waited = true;
            return true;
        }
        self.expected_batches = 0;
        if core::mem::take(&mut self.has_waited) {
            if is_complete {
                self.backoff_commits /= 2;
            } else {
                self.commits_to_skip = self.backoff_commits;
                self.backoff_commits = (2 * self.backoff_commits).clamp(1, MAX_BACKOFF_COMMITS);
            }
        }
        false
    }
}
