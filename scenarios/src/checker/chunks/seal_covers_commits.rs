//! Checks that the sealed chunk contains everything that a primary declared committed, and that only one
//! process commits in each version (invariant 14). Of a pack that had ended, the chunk must contain the
//! committed bytes that files refer to.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::id::{ChunkId, ChunkVersion, FileId, Peer, ProcessId};
use cairn_core::master::Master;
use cairn_core::message::{AppendMessage, MasterReply, Message, SealedChunk, ToServer, WriterMark};
use cairn_core::time::Time;

use crate::cluster::{Cluster, lock};
use crate::violation::Violations;

const NAME: &str = "commits";

/// The committed length of one version of a chunk.
struct Committed {
    end: u64,
    /// The server and process that committed first, and when.
    server: String,
    process: ProcessId,
    since: Time,
}

struct State {
    cluster: Cluster,
    violations: Violations,
    committed: BTreeMap<(ChunkId, ChunkVersion), Committed>,
    sealed: BTreeMap<ChunkId, SealedChunk>,
    /// The chunks whose pack had ended when their seal was proposed.
    ended_pack_tails: BTreeSet<ChunkId>,
}

impl State {
    fn on_committed(
        &mut self,
        server: &str,
        process: ProcessId,
        chunk: ChunkId,
        version: ChunkVersion,
        end: u64,
    ) {
        let since = self.cluster.world.now();
        let first = Committed { end: 0, server: server.to_owned(), process, since };
        let committed = self.committed.entry((chunk, version)).or_insert(first);
        committed.end = end.max(committed.end);
        if committed.server != server || committed.process != process {
            let first_server = &committed.server;
            let first_process = committed.process;
            self.violations.add(
                NAME,
                format!(
                    "{chunk} {version} is committed by {server} {process}, but earlier by {first_server} {first_process}"
                ),
            );
        }
        self.compare(chunk);
    }

    fn on_sealed(&mut self, sealed: &SealedChunk) {
        self.sealed.entry(sealed.chunk).or_insert(*sealed);
        self.compare(sealed.chunk);
    }

    fn compare(&self, chunk: ChunkId) {
        let Some(sealed) = self.sealed.get(&chunk) else { return };
        let earlier_versions = (chunk, ChunkVersion(0))..(chunk, sealed.version);
        for ((_, version), Committed { end, server, since, .. }) in self.committed.range(earlier_versions) {
            if *end > sealed.length
                && !self.is_rest_unused(chunk)
                && !self.may_have_torn_journal(chunk, *since)
            {
                self.violations.add(
                    NAME,
                    format!(
                        "{server} committed {end} bytes of {chunk} {version}, but it was sealed at {}",
                        sealed.length
                    ),
                );
            }
        }
    }

    /// Returns whether the chunk belongs to an ended pack, and no file has an extent beyond its sealed
    /// length.
    fn is_rest_unused(&self, chunk: ChunkId) -> bool {
        let truncates_a_file = || {
            self.cluster.catalog(|catalog| {
                let page = |first| catalog.files_with_missing_data(first, usize::MAX, |_, _| true);
                let pages = std::iter::successors(Some(page(FileId(0))), |(_, next)| next.map(page));
                pages.flat_map(|(files, _)| files).any(|(_, damaged_chunk)| damaged_chunk == chunk)
            })
        };
        self.ended_pack_tails.contains(&chunk) && truncates_a_file() != Some(true)
    }

    /// Returns whether undetectable journal corruption may have made a replica vote for less than it had
    /// acknowledged.
    fn may_have_torn_journal(&self, chunk: ChunkId, since: Time) -> bool {
        self.cluster.servers_given(chunk).iter().any(|server| self.cluster.is_journal_torn(server, since))
    }
}

/// Tracks the commits that primaries send, whether or not they arrive, and the seals.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let state = State {
        cluster: cluster.clone(),
        violations: violations.clone(),
        committed: BTreeMap::new(),
        sealed: BTreeMap::new(),
        ended_pack_tails: BTreeSet::new(),
    };
    let state = std::sync::Arc::new(std::sync::Mutex::new(state));
    let state_handle = state.clone();
    cluster.world.observe(move |_, _, master: &Master| {
        for (chunk, _) in
            master.proposed_seals().filter(|(chunk, _)| master.catalog().is_tail_of_ended_pack(*chunk))
        {
            lock(&state_handle).ended_pack_tails.insert(chunk);
        }
    });
    let state_handle = state.clone();
    cluster.world.observe_sends(move |_, from, process, to: &Peer, message| {
        if let (
            Message::Append(
                AppendMessage::Committed { chunk, version, end, .. }
                | AppendMessage::Placed { chunk, version, mark: WriterMark { end, .. } },
            ),
            Peer::Conn(_),
        ) = (message, to)
        {
            lock(&state_handle).on_committed(from, process, *chunk, *version, *end);
        }
    });

    cluster.world.observe_messages(move |_, _, _, message| match message {
        Message::MasterReply {
            result: Ok(MasterReply::Sealed(sealed) | MasterReply::TailEnd { sealed, .. }),
            ..
        }
        | Message::ToServer(ToServer::Seal { sealed, .. } | ToServer::Copy { sealed, .. }) => {
            lock(&state).on_sealed(sealed);
        }
        _ => {}
    });
}
