//! The last sequence number of each writer of a file's tail. It identifies a retried batch, both here and
//! after the seal (chunk protocol, rule 15).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use cairn_core_types::id::WriterId;
use cairn_core_types::message::MAX_WRITER_SEQUENCES;
use cairn_core_types::message::WriterMark;

/// The number of writers to remember. This exceeds what a vote reports, because a seal may truncate the
/// latest batches.
const RETAINED_WRITERS: usize = 4 * MAX_WRITER_SEQUENCES;

/// The last batch of each writer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct WriterSequences {
    /// The batch's sequence number and end offset.
    last: BTreeMap<WriterId, (u64, u64)>,
}

impl WriterSequences {
    pub(crate) fn record(&mut self, marks: &[WriterMark]) {
        for mark in marks {
            self.last.insert(mark.writer, (mark.number, mark.end));
        }
        if self.last.len() > 2 * RETAINED_WRITERS {
            let mut ends: Vec<u64> = self.last.values().map(|(_, end)| *end).collect();
            let (_, oldest, _) = ends.select_nth_unstable_by(RETAINED_WRITERS, |a, b| b.cmp(a));
            let oldest = *oldest;
            self.last.retain(|_, (_, end)| *end > oldest);
        }
    }

    pub(crate) fn last_batch(&self, writer: WriterId) -> Option<WriterMark> {
        self.last.get(&writer).map(|&(number, end)| WriterMark { writer, number, end })
    }

    pub(crate) fn all(&self) -> Vec<WriterMark> {
        self.last.iter().map(|(&writer, &(number, end))| WriterMark { writer, number, end }).collect()
    }

    /// Returns the batches that end within the first `length` bytes, latest first, up to the limit for a
    /// vote.
    pub(crate) fn within(&self, length: u64) -> Vec<WriterMark> {
        let mut marks = self.all();
        marks.retain(|mark| mark.end <= length);
        marks.sort_unstable_by_key(|mark| core::cmp::Reverse((mark.end, mark.writer)));
        marks.truncate(MAX_WRITER_SEQUENCES);
        marks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_stays_bounded_and_keeps_the_latest_writers() {
        let mut marks = WriterSequences::default();
        let mark = |n: u64| WriterMark { writer: WriterId(n % 20_000), number: n, end: n * 10 };
        for n in 1..=50_000 {
            marks.record(&[mark(n)]);
            assert!(marks.last.len() <= 2 * RETAINED_WRITERS);
        }
        assert_eq!(marks.last_batch(WriterId(50_000 % 20_000)), Some(mark(50_000)));
        let within = marks.within(499_000);
        assert_eq!(within.len(), MAX_WRITER_SEQUENCES);
        assert_eq!(within[0], mark(49_900));
        assert_eq!(within[MAX_WRITER_SEQUENCES - 1], mark(49_900 - MAX_WRITER_SEQUENCES as u64 + 1));
    }
}
