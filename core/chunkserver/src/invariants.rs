//! The invariants that hold between any two inputs. Tests and the simulator check them after each input.

use super::Chunkserver;
use super::replica::totals::Totals;
use cairn_core_types::id::ChunkId;

/// The number of entries that are checked at each end of a table, which bounds the cost of a check.
const SAMPLE_SIZE: usize = 8;

impl Chunkserver {
    /// Checks that the components agree with each other. Of a large table of replicas, only those with the
    /// lowest and the highest ids are checked.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        assert!(!self.cx.has_events(), "an event was not routed");
        assert!(self.reads.readers() <= self.reads.len(), "a connection without reads is still counted");
        assert_eq!(self.scrubs.stalled_scrubbers(), 0, "a scrubber waits for a check that has ended");
        self.jobs.check_invariants(&self.store.locks);
        for journal in self.store.journals.iter() {
            journal.check_invariants();
        }
        let replicas = &self.store.replicas;
        if replicas.len() <= 2 * SAMPLE_SIZE {
            let mut totals = Totals::default();
            replicas.values().for_each(|replica| totals.add(replica));
            assert_eq!(replicas.totals(), totals, "the totals do not match the replicas");
        }
        for chunk in sample(replicas.keys()).chain(sample(replicas.open().iter())) {
            let replica = replicas.get(&chunk).unwrap_or_else(|| panic!("{chunk} is open without a replica"));
            replica.check_invariants(chunk);
            let is_listed = replicas.open().contains(&chunk);
            assert_eq!(
                replica.has_stream(),
                is_listed,
                "{chunk} must count as open exactly if it has a stream"
            );
        }
    }
}

fn sample<'a>(mut chunks: impl DoubleEndedIterator<Item = &'a ChunkId>) -> impl Iterator<Item = ChunkId> {
    (0..2 * SAMPLE_SIZE)
        .map_while(move |i| if i < SAMPLE_SIZE { chunks.next() } else { chunks.next_back() })
        .copied()
}
