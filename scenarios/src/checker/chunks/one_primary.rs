//! Checks that only one server commits in each version of a chunk: the primary of its grant (invariant 19).

use std::collections::BTreeMap;

use cairn_core::id::{ChunkId, ChunkVersion, ServerId};
use cairn_core::message::{AppendMessage, Grant, Message};

use super::grants::granted;
use crate::cluster::Cluster;
use crate::violation::Violations;

const NAME: &str = "one-primary";

#[derive(Default)]
struct Memory {
    /// The primary of each version, as granted.
    granted: BTreeMap<(ChunkId, ChunkVersion), ServerId>,
    /// Which node was opened as the primary of a version, or committed in it.
    acting: BTreeMap<(ChunkId, ChunkVersion), String>,
}

impl Memory {
    fn on_grant(&mut self, grant: &Grant) -> Result<(), String> {
        let what = (grant.chunk, grant.version);
        let primary = grant
            .members
            .first()
            .ok_or_else(|| format!("{} was granted without replicas", grant.chunk))?
            .server;
        let first = *self.granted.entry(what).or_insert(primary);
        if first == primary {
            return Ok(());
        }
        Err(format!("{} {} was granted to {first} as its primary, and then to {primary}", what.0, what.1))
    }

    fn on_act(&mut self, what: (ChunkId, ChunkVersion), node: &str) -> Result<(), String> {
        let first = self.acting.entry(what).or_insert_with(|| node.to_owned());
        if first == node {
            return Ok(());
        }
        Err(format!("{first} and {node} both act as the primary of {} {}", what.0, what.1))
    }
}

/// Tracks every grant, pipeline open and commit.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let violations = violations.clone();
    let mut memory = Memory::default();
    cluster.world.observe_messages(move |_, from, to, message| {
        let result = match message {
            Message::Append(
                AppendMessage::Open { grant, position: 0, .. } | AppendMessage::Join { grant, .. },
            ) => memory.on_act((grant.chunk, grant.version), to),
            // For a file's tail, the other replicas relay the primary's commits, so only those sent to a
            // client count.
            Message::Append(
                AppendMessage::Committed { chunk, version, .. }
                | AppendMessage::Placed { chunk, version, .. },
            ) if to.starts_with("client") => memory.on_act((*chunk, *version), from),
            _ => granted(message).map_or(Ok(()), |grant| memory.on_grant(grant)),
        };
        violations.add_err(NAME, result);
    });
}
