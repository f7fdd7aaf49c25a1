//! The `raft` crate's view of the log: the most recent entries, in memory. Entries that a checkpoint covers
//! are discarded.

use std::collections::VecDeque;

use protobuf::Message;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

/// The in-memory suffix of the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogTail {
    /// Index and term of the last discarded entry.
    pub(crate) compacted: (u64, u64),
    pub(crate) entries: VecDeque<Entry>,
    pub(crate) hard_state: HardState,
    pub(crate) members: ConfState,
    /// Index and term of the last applied entry. A follower that needs discarded entries gets a checkpoint at
    /// this position.
    pub(crate) applied: (u64, u64),
}

impl LogTail {
    fn last(&self) -> u64 {
        self.compacted.0 + self.entries.len() as u64
    }

    fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.compacted.0 {
            return Some(self.compacted.1);
        }
        let at = index.checked_sub(self.compacted.0 + 1)?;
        self.entries.get(at as usize).map(|entry| entry.term)
    }

    /// Appends entries, replacing any existing ones from the first new index on.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.entries.truncate(first.index.saturating_sub(self.compacted.0 + 1) as usize);
        self.entries.extend(entries.iter().cloned());
    }

    /// Discards applied entries up to `index`.
    pub(crate) fn forget(&mut self, index: u64) {
        let index = index.min(self.applied.0);
        if index > self.compacted.0
            && let Some(term) = self.term_of(index)
        {
            self.entries.drain(..(index - self.compacted.0) as usize);
            self.compacted = (index, term);
        }
    }

    pub(crate) fn on_applied(&mut self, index: u64) {
        if let Some(term) = self.term_of(index) {
            self.applied = (index, term);
        }
    }
}

impl Storage for LogTail {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState { hard_state: self.hard_state.clone(), conf_state: self.members.clone() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low <= self.compacted.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        let range = (low - self.compacted.0 - 1) as usize..(high - self.compacted.0 - 1) as usize;
        // For a follower that is far behind, the `raft` crate requests all missing entries but sends only one
        // message's worth. Copy no more than that.
        let max = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0;
        let fits = |entry: &&Entry| {
            let is_first = size == 0;
            size += u64::from(entry.compute_size()).max(1);
            is_first || size <= max
        };
        Ok(self.entries.range(range).take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> Result<u64> {
        let error =
            if index < self.compacted.0 { StorageError::Compacted } else { StorageError::Unavailable };
        self.term_of(index).ok_or(Error::Store(error))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.compacted.0 + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, at_least: u64, _: u64) -> Result<Snapshot> {
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = self.applied;
        metadata.set_conf_state(self.members.clone());
        if self.applied.0 < at_least {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_limited_to_the_message_size() {
        let entry = |index| Entry { index, term: 1, data: vec![7; 100].into(), ..Entry::default() };
        let mut log_tail = LogTail::default();
        log_tail.append(&(1..=1_000).map(entry).collect::<Vec<_>>());
        let count = |low, high, max| {
            let context = GetEntriesContext::empty(false);
            log_tail.entries(low, high, max, context).unwrap().len()
        };
        assert_eq!((count(1, 1_001, None), count(5, 6, Some(0))), (1_000, 1));
        let limited = count(1, 1_001, Some(1_100));
        assert!((5..=10).contains(&limited), "{limited}");
    }
}
