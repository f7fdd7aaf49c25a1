//! Network fault injection. The header of `network.rs` specifies the faults.

use cairn_core::id::ChunkId;
use cairn_core::time::Span;

use super::{State, World};
use crate::fault_text;
use crate::node::NodeIndex;
use crate::options::Link;

impl State {
    fn indexes_of(&self, names: &[impl AsRef<str>]) -> Vec<NodeIndex> {
        names.iter().map(|name| self.index_of(name.as_ref())).collect()
    }
}

fn join_names(names: &[impl AsRef<str>]) -> String {
    names.iter().map(AsRef::as_ref).collect::<Vec<&str>>().join(",")
}

impl World {
    /// Cuts both directions between each of `a` and each of `b`.
    pub fn partition(&self, a: &[impl AsRef<str>], b: &[impl AsRef<str>]) {
        self.cut(a, b, true);
    }

    /// Cuts the direction from each of `from` to each of `to`.
    pub fn partition_one_way(&self, from: &[impl AsRef<str>], to: &[impl AsRef<str>]) {
        self.cut(from, to, false);
    }

    fn cut(&self, from: &[impl AsRef<str>], to: &[impl AsRef<str>], both_ways: bool) {
        let arrow = if both_ways { "</>" } else { "-/>" };
        let mut state =
            self.lock_and_trace(format_args!("partition {} {arrow} {}", join_names(from), join_names(to)));
        state.faults.partitions += 1;
        for a in state.indexes_of(from) {
            for b in state.indexes_of(to) {
                if a != b {
                    state.network.cut.insert((a, b));
                    if both_ways {
                        state.network.cut.insert((b, a));
                    }
                }
            }
        }
    }

    /// Heals both directions between each of `a` and each of `b`.
    pub fn heal(&self, a: &[impl AsRef<str>], b: &[impl AsRef<str>]) {
        let mut state = self.lock_and_trace(format_args!("heal {} <-> {}", join_names(a), join_names(b)));
        for a in state.indexes_of(a) {
            for b in state.indexes_of(b) {
                state.network.cut.remove(&(a, b));
                state.network.cut.remove(&(b, a));
            }
        }
        state.release_held(self.now());
    }

    /// Drops all traffic on the connections that other nodes open to `name`, until [`World::unblock_port`].
    pub fn block_port(&self, name: &str) {
        let mut state = self.lock_and_trace(format_args!("the port of {name} is blocked"));
        let index = state.index_of(name);
        state.network.blocked.insert(index);
    }

    /// Unblocks a port and delivers the held messages.
    pub fn unblock_port(&self, name: &str) {
        let mut state = self.lock_and_trace(format_args!("the port of {name} is unblocked"));
        let index = state.index_of(name);
        state.network.blocked.remove(&index);
        state.release_held(self.now());
    }

    /// Ends all partitions and restores all links.
    pub fn heal_all(&self) {
        let mut state = self.lock_and_trace("heal all links");
        state.network.cut.clear();
        state.network.blocked.clear();
        state.network.links.clear();
        state.network.corrupt_next.clear();
        state.network.default_link.corrupt_per_million = 0;
        state.network.default_link.loss_per_million = 0;
        state.network.default_link.repeat_per_million = 0;
        state.network.default_link.omit_per_million = 0;
        state.end_stalls(None);
        state.release_held(self.now());
    }

    /// Drops the orders to fence one chunk, or none. That chunk then cannot be sealed, as if its servers were
    /// gone, while all others can.
    pub fn withhold_fences(&self, chunk: Option<ChunkId>) {
        self.lock_and_trace(format_args!("withhold fences of {chunk:?}")).network.unfenceable = chunk;
    }

    /// Resets all connections between two nodes.
    pub fn reset_connections(&self, a: &str, b: &str) {
        let mut state = self.lock_and_trace(format_args!("reset {a} - {b}"));
        let a = state.index_of(a);
        let b = state.index_of(b);
        state.reset(self.now(), a, b);
    }

    /// Stalls what `from` sends to `to` on existing connections until [`World::end_stall`]. New connections
    /// work.
    pub fn stall(&self, from: &str, to: &str) {
        let mut state = self.lock_and_trace(format_args!("{from} -> {to} stalls"));
        let from = state.index_of(from);
        let to = state.index_of(to);
        state.stall(from, to);
    }

    /// Ends a stall and delivers the held messages.
    pub fn end_stall(&self, from: &str, to: &str) {
        let mut state = self.lock_and_trace(format_args!("{from} -> {to} goes on"));
        let pair = (state.index_of(from), state.index_of(to));
        state.end_stalls(Some(pair));
        state.release_held(self.now());
    }

    /// Makes `from` lose its connections to `to`. Its earlier messages still arrive, and only then does `to`
    /// lose the connections.
    pub fn abandon_connections(&self, from: &str, to: &str) {
        let mut state = self.lock_and_trace(format_args!("{from} abandons its connections to {to}"));
        let from = state.index_of(from);
        let to = state.index_of(to);
        state.abandon(self.now(), from, to);
    }

    /// Replays to `to` the open message and the first `records` records of a chunk, on a new connection that
    /// discards responses and closes after `linger`. It picks the `recency`-th most recent stream, restricted
    /// to `chunk` if given. Returns false if none is recorded.
    pub fn replay_writer(
        &self,
        to: &str,
        chunk: Option<ChunkId>,
        recency: usize,
        records: usize,
        linger: Span,
    ) -> bool {
        let now = self.now();
        let mut state = self.lock();
        let index = state.index_of(to);
        let Some((from, chunk, count)) = state.replay(now, index, chunk, recency, records, linger) else {
            return false;
        };
        let from = state.nodes[usize::from(from)].name.clone();
        state.trace.line(
            now,
            "world",
            format_args!("! {count} messages from {from} for {chunk} are replayed to {to}"),
        );
        true
    }

    /// Makes an intruder try to read and open chunks at `to` with captured tokens. Returns the number of
    /// attempts.
    pub fn intrude(&self, to: &str) -> usize {
        let now = self.now();
        let mut state = self.lock();
        let index = state.index_of(to);
        let attempts = state.intrude(now, index);
        state.trace.line(now, "world", format_args!("! an intruder makes {attempts} attempts at {to}"));
        attempts
    }

    /// Replays up to `count` mutating requests to the master `to`, starting at the `recency`-th most recent.
    /// Responses are discarded. Returns the number replayed.
    pub fn repeat_requests(&self, to: &str, recency: usize, count: usize) -> usize {
        let now = self.now();
        let mut state = self.lock();
        let index = state.index_of(to);
        let replayed = state.repeat_requests(now, index, recency, count);
        for (from, request) in &replayed {
            let from = state.nodes[usize::from(*from)].name.clone();
            state.trace.line(now, "world", format_args!("! {request} from {from} is replayed to {to}"));
        }
        replayed.len()
    }

    /// Sets one direction's properties.
    pub fn set_link(&self, from: &str, to: &str, link: Link) {
        let text = fault_text::link(from, to, &link, &self.lock().options.link);
        let mut state = self.lock_and_trace(text);
        let pair = (state.index_of(from), state.index_of(to));
        state.network.links.insert(pair, link);
    }

    /// Flips a bit of the next data frame in this direction.
    pub fn corrupt_next_frame(&self, from: &str, to: &str) {
        let mut state = self.lock();
        let pair = (state.index_of(from), state.index_of(to));
        state.network.corrupt_next.insert(pair);
    }
}
