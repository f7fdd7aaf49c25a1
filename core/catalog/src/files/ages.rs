//! Decides when chunks of class `cold` are old enough for erasure coding. Chunk ids are sequential, so a
//! chunk's age follows from a few samples of the next id over time.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::time::UnixMs;

/// The minimum spacing of samples.
const MIN_SAMPLE_INTERVAL_MS: u64 = 1_000;
/// Older samples are spaced by at most their age divided by this. A few hundred then cover decades, and
/// encoding is late by at most a sixteenth of a chunk's age.
const SAMPLE_AGE_DIVISOR: u64 = 16;

/// The `cold` age setting of a file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ColdAge {
    pub(crate) after_ms: u64,
    /// Chunks below this id count as old enough already.
    pub(crate) before: ChunkId,
}

/// All age settings, and the samples. Sampling starts when the class `cold` is first set.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Ages {
    pub(crate) assigned: BTreeMap<FileId, ColdAge>,
    /// Samples: at each time, all chunks below the given id existed.
    samples: Vec<(UnixMs, ChunkId)>,
}

impl Ages {
    pub(crate) fn is_used(&self) -> bool {
        !self.samples.is_empty()
    }

    /// Records that `next` is the next chunk id at time `now`.
    pub(crate) fn record_sample(&mut self, now: UnixMs, next: ChunkId) {
        // Samples from a clock that was ahead must not keep chunks young.
        self.samples.iter_mut().rev().take_while(|(at, _)| *at > now).for_each(|(at, _)| *at = now);
        match self.samples.last_mut() {
            Some((_, last)) if *last == next => {}
            Some(last) if last.0.0 / MIN_SAMPLE_INTERVAL_MS == now.0 / MIN_SAMPLE_INTERVAL_MS => {
                *last = (now, next)
            }
            _ => {
                self.thin_out(now);
                self.samples.push((now, next));
            }
        }
    }

    /// Drops samples that are too close together. The chunks of a dropped sample get the time of the next
    /// one.
    fn thin_out(&mut self, now: UnixMs) {
        let mut thinned: Vec<(UnixMs, ChunkId)> = Vec::with_capacity(self.samples.len() + 1);
        for sample in self.samples.drain(..) {
            if let [.., before, _] = thinned[..]
                && sample.0.0 - before.0.0 <= (now.0 - sample.0.0) / SAMPLE_AGE_DIVISOR
            {
                thinned.pop();
            }
            thinned.push(sample);
        }
        self.samples = thinned;
    }

    /// Returns the first chunk id that is too young for encoding, for a file that was last written at
    /// `modified` and gets its class from the node `assigned`.
    pub(crate) fn first_too_young(&self, assigned: FileId, modified: UnixMs, now: UnixMs) -> ChunkId {
        let Some(ColdAge { after_ms, before }) = self.assigned.get(&assigned).copied() else {
            return ChunkId::MIN;
        };
        let is_old = |at: UnixMs| now.0.saturating_sub(at.0) >= after_ms;
        if is_old(modified) {
            return ChunkId::MAX;
        }
        let old = &self.samples[..self.samples.partition_point(|(at, _)| is_old(*at))];
        old.last().map_or(before, |(_, next)| before.max(*next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const YEAR: u64 = 365 * 24;

    fn first_too_young(ages: &mut Ages, after_hours: u64, hour: u64) -> u64 {
        ages.assigned.insert(FileId(1), ColdAge { after_ms: after_hours * HOUR, before: ChunkId(0) });
        ages.first_too_young(FileId(1), UnixMs(hour * HOUR), UnixMs(hour * HOUR)).0
    }

    #[test]
    fn a_year_needs_few_samples_and_chunk_ages_stay_accurate() {
        let mut ages = Ages::default();
        // Chunk n is allocated in hour n.
        (1..=YEAR).for_each(|hour| ages.record_sample(UnixMs(hour * HOUR), ChunkId(hour + 1)));
        assert!(ages.samples.len() < 300, "{}", ages.samples.len());
        for after in [1, 24, 30 * 24, 300 * 24] {
            let youngest_old = first_too_young(&mut ages, after, YEAR) - 1;
            assert!((after..=after + after / 14).contains(&(YEAR - youngest_old)), "{after}: {youngest_old}");
        }
    }

    #[test]
    fn chunks_allocated_while_the_clock_was_ahead_still_age() {
        let mut ages = Ages::default();
        ages.record_sample(UnixMs(HOUR), ChunkId(1));
        ages.record_sample(UnixMs(YEAR * HOUR), ChunkId(9));
        ages.record_sample(UnixMs(2 * HOUR), ChunkId(9));
        assert_eq!([25, 26].map(|hour| first_too_young(&mut ages, 24, hour)), [1, 9]);
    }
}
