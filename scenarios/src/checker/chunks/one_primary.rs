//! Checks that only one server commits in each version of a chunk: the primary of its grant (invariant 19).

use std::collections::BTreeMap;

use cairn_core::id::{ChunkId, ChunkVersion, ServerId};
use cairn_core::message::{AppendMessage, Grant, Message};

use crate::cluster::Cluster;
use crate::cluster::grants::grant_in;
use crate::violation::Violations;

const NAME: &str = "one-primary";

#[derive(Default)]
struct State {
    /// The primary of each version, as granted.
    granted: BTreeMap<(ChunkId, ChunkVersion), ServerId>,
    /// Which node was opened as the primary of a version, or committed in it.
    acting_primaries: BTreeMap<(ChunkId, ChunkVersion), String>,
}

impl State {
    fn on_grant(&mut self, grant: &Grant) -> Result<(), String> {
        let chunk_version = (grant.chunk, grant.version);
        let primary = grant
            .members
            .first()
            .ok_or_else(|| format!("{} was granted without replicas", grant.chunk))?
            .server;
        let first = *self.granted.entry(chunk_version).or_insert(primary);
        if first == primary {
            return Ok(());
        }
        Err(format!(
            "{} {} was granted to {first} as its primary, and then to {primary}",
            chunk_version.0, chunk_version.1
        ))
    }

    fn on_primary_action(
        &mut self,
        chunk_version: (ChunkId, ChunkVersion),
        node: &str,
    ) -> Result<(), String> {
        let first = self.acting_primaries.entry(chunk_version).or_insert_with(|| node.to_owned());
        if first == node {
            return Ok(());
        }
        Err(format!("{first} and {node} both act as the primary of {} {}", chunk_version.0, chunk_version.1))
    }
}

/// Tracks every grant, pipeline open and commit.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let violations = violations.clone();
    let mut state = State::default();
    cluster.world.observe_messages(move |_, from, to, message| {
        let result = match message {
            Message::Append(
                AppendMessage::Open { grant, position: 0, .. } | AppendMessage::Join { grant, .. },
            ) => state.on_primary_action((grant.chunk, grant.version), to),
            // For a file's tail, the other replicas relay the primary's commits, so only those sent to a
            // client count.
            Message::Append(
                AppendMessage::Committed { chunk, version, .. }
                | AppendMessage::Placed { chunk, version, .. },
            ) if to.starts_with("client") => state.on_primary_action((*chunk, *version), from),
            _ => grant_in(message).map_or(Ok(()), |grant| state.on_grant(grant)),
        };
        violations.add_err(NAME, result);
    });
}
