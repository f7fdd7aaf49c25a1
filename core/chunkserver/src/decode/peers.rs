//! Recent observations of degraded reads about their sources, so that only the first read waits for a hung
//! chunkserver or searches for a shard.

use alloc::collections::BTreeMap;

use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::limits::Limit;
use cairn_core_types::time::{Span, Time};

/// The most entries in each table. In an insecure cluster, clients choose the ids.
const MAX_ENTRIES: Limit<usize> = Limit::new("decode.peers", 1_024, 1);

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Peers {
    /// When each source last replied.
    replies: BTreeMap<ServerId, Time>,
    /// Sources that were late or unreachable, and when. They are read from last.
    suspects: BTreeMap<ServerId, Time>,
    /// Where a search found each shard, and when.
    holders: BTreeMap<ChunkId, (ServerId, Time)>,
    /// The moving average of the duration of a shard read.
    average_read_time: Option<Span>,
}

impl Peers {
    /// The sizes of the tables of sources and of shard locations.
    pub(super) fn sizes(&self) -> (usize, usize) {
        (self.replies.len().max(self.suspects.len()), self.holders.len())
    }

    pub(super) fn record_reply(&mut self, now: Time, server: ServerId) {
        insert_bounded(&mut self.replies, server, now);
        self.suspects.remove(&server);
    }

    pub(super) fn last_reply(&self, server: ServerId) -> Time {
        self.replies.get(&server).copied().unwrap_or(Time::ZERO)
    }

    pub(super) fn suspect(&mut self, now: Time, server: ServerId) {
        insert_bounded(&mut self.suspects, server, now);
    }

    pub(super) fn is_suspect(&self, server: ServerId) -> bool {
        self.suspects.contains_key(&server)
    }

    pub(super) fn record_holder(&mut self, now: Time, chunk: ChunkId, server: ServerId) {
        insert_bounded(&mut self.holders, chunk, (server, now));
    }

    pub(super) fn holder(&self, chunk: ChunkId) -> Option<ServerId> {
        self.holders.get(&chunk).map(|(server, _)| *server)
    }

    /// A shard read succeeded after this time.
    pub(super) fn record_read_time(&mut self, duration: Span) {
        self.average_read_time = Some(Span(
            self.average_read_time.map_or(duration.0, |average| average.0 - average.0 / 8 + duration.0 / 8),
        ));
    }

    /// When a shard read is late. With the default timeouts, this equals the time after which a client tries
    /// a second replica.
    pub(super) fn late_after(&self, timeout: Span) -> Span {
        let late = self.average_read_time.map_or(timeout.0 / 200, |average| average.0 * 4);
        Span(late.clamp(timeout.0 / 2_000, timeout.0 / 40))
    }

    pub(super) fn forget_older_than(&mut self, now: Time, age: Span) {
        self.replies.retain(|_, at| now < *at + age);
        self.suspects.retain(|_, at| now < *at + age);
        self.holders.retain(|_, (_, at)| now < *at + age);
    }
}

fn insert_bounded<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, value: V) {
    if table.len() >= MAX_ENTRIES.get() && !table.contains_key(&key) {
        table.pop_first();
    }
    table.insert(key, value);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_evicts_an_entry_only_for_a_new_key() {
        let mut peers = Peers::default();
        let last = MAX_ENTRIES.get() as u64;
        (1..=last).chain([last]).for_each(|server| peers.suspect(Time::ZERO, ServerId(server)));
        assert!(peers.is_suspect(ServerId(1)));
        peers.suspect(Time::ZERO, ServerId(last + 1));
        assert!(peers.is_suspect(ServerId(last + 1)) && !peers.is_suspect(ServerId(1)));
        assert_eq!(peers.sizes(), (MAX_ENTRIES.get(), 0));
    }
}
