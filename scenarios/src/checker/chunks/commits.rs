//! Checks that the sealed chunk contains everything that a primary declared committed, and that only one
//! process commits in each version (invariant 14).

use std::collections::BTreeMap;

use cairn_core::id::{ChunkId, ChunkVersion, Peer, ProcessId};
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

struct Memory {
    cluster: Cluster,
    committed: BTreeMap<(ChunkId, ChunkVersion), Committed>,
    sealed: BTreeMap<ChunkId, SealedChunk>,
}

impl Memory {
    fn on_committed(
        &mut self,
        server: &str,
        process: ProcessId,
        (chunk, version): (ChunkId, ChunkVersion),
        end: u64,
        violations: &Violations,
    ) {
        let since = self.cluster.world.now();
        let first = Committed { end: 0, server: server.to_owned(), process, since };
        let known = self.committed.entry((chunk, version)).or_insert(first);
        known.end = end.max(known.end);
        if known.server != server || known.process != process {
            let (caller, life) = (&known.server, known.process);
            violations.add(
                NAME,
                format!(
                    "{chunk} {version} is committed by {server} {process}, but earlier by {caller} {life}"
                ),
            );
        }
        self.compare(chunk, violations);
    }

    fn on_sealed(&mut self, sealed: &SealedChunk, violations: &Violations) {
        self.sealed.entry(sealed.chunk).or_insert(*sealed);
        self.compare(sealed.chunk, violations);
    }

    fn compare(&self, chunk: ChunkId, violations: &Violations) {
        let Some(sealed) = self.sealed.get(&chunk) else { return };
        let before = (chunk, ChunkVersion(0))..(chunk, sealed.version);
        for ((_, version), Committed { end, server, since, .. }) in self.committed.range(before) {
            if *end > sealed.length && !self.misled(*since) {
                violations.add(
                    NAME,
                    format!(
                        "{server} committed {end} bytes of {chunk} {version}, but it was sealed at {}",
                        sealed.length
                    ),
                );
            }
        }
    }

    /// Returns whether undetectable journal corruption may have made a replica vote for less than it had
    /// acknowledged.
    fn misled(&self, since: Time) -> bool {
        self.cluster.all_server_names().iter().any(|server| self.cluster.is_journal_torn(server, since))
    }
}

/// Tracks the commits that primaries send, whether or not they arrive, and the seals.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let (committed, sealed) = (BTreeMap::new(), BTreeMap::new());
    let memory = Memory { cluster: cluster.clone(), committed, sealed };
    let memory = std::sync::Arc::new(std::sync::Mutex::new(memory));
    let (seen, found) = (memory.clone(), violations.clone());
    cluster.world.observe_sends(move |_, from, process, to: &Peer, message| {
        if let (
            Message::Append(
                AppendMessage::Committed { chunk, version, end, .. }
                | AppendMessage::Placed { chunk, version, mark: WriterMark { end, .. } },
            ),
            Peer::Conn(_),
        ) = (message, to)
        {
            lock(&seen).on_committed(from, process, (*chunk, *version), *end, &found);
        }
    });
    let found = violations.clone();
    cluster.world.observe_messages(move |_, _, _, message| match message {
        Message::MasterReply {
            result: Ok(MasterReply::Sealed(sealed) | MasterReply::TailEnd { sealed, .. }),
            ..
        }
        | Message::ToServer(ToServer::Seal { sealed, .. } | ToServer::Copy { sealed, .. }) => {
            lock(&memory).on_sealed(sealed, &found);
        }
        _ => {}
    });
}
