//! Finds the chunk that a message, a disk operation or a text is about.

use cairn_core::disk::DiskRequest;
use cairn_core::id::{ChunkId, ChunkUuid};
use cairn_core::message::{FromServer, MasterReply, Message, ToServer};

/// Returns the chunk that a message between a chunkserver and another node names.
pub fn chunk_of_message(message: &Message) -> Option<ChunkId> {
    Some(match message {
        Message::Append(append) => append.chunk(),
        Message::FromServer(FromServer::ReplicaChanged(replica)) => replica.chunk,
        Message::FromServer(
            FromServer::Vote { chunk, .. }
            | FromServer::DropDone { chunk, .. }
            | FromServer::Measured { chunk, .. }
            | FromServer::Retire { chunk, .. },
        ) => *chunk,
        Message::FromServer(FromServer::CopyDone { target, .. }) => target.chunk,
        Message::ToServer(
            ToServer::Fence { chunk, .. }
            | ToServer::Complete { chunk, .. }
            | ToServer::Verify { chunk, .. }
            | ToServer::Measure { chunk, .. }
            | ToServer::Drop { chunk, .. },
        ) => *chunk,
        Message::ToServer(
            ToServer::Seal { sealed, .. }
            | ToServer::Copy { sealed, .. }
            | ToServer::Derive { sealed, .. }
            | ToServer::Try { sealed, .. },
        ) => sealed.chunk,
        _ => return None,
    })
}

/// Returns the chunk that a reply grants or reports as sealed.
pub fn chunk_of_reply(reply: &MasterReply) -> Option<ChunkId> {
    match reply {
        MasterReply::Grant(grant) | MasterReply::Tail { grant, .. } => Some(grant.chunk),
        MasterReply::Sealed(sealed) | MasterReply::TailEnd { sealed, .. } => Some(sealed.chunk),
        _ => None,
    }
}

/// Returns the chunk whose file a disk operation names.
pub fn chunk_of_disk(request: &DiskRequest) -> Option<ChunkId> {
    chunks_in(&request.path()?.name).first().copied()
}

/// Chunks that a text names, as `chunk-7`, `chunk=7`, `ChunkId(7)` or by a file's name.
pub fn chunks_in(text: &str) -> Vec<ChunkId> {
    let mut chunks = Vec::new();
    for prefix in ["chunk-", "chunk=", "ChunkId("] {
        for (at, _) in text.match_indices(prefix) {
            let rest = &text[at + prefix.len()..];
            let uuid = rest.get(..36).and_then(ChunkUuid::parse).and_then(ChunkUuid::parts);
            let digits = &rest[..rest.len() - rest.trim_start_matches(|c: char| c.is_ascii_digit()).len()];
            let chunk = uuid.map(|(_, chunk)| chunk).or_else(|| digits.parse().ok().map(ChunkId));
            chunks.extend(chunk.filter(|chunk| !chunks.contains(chunk)));
        }
    }
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core::id::ClusterId;

    #[test]
    fn chunk_ids_are_found_in_every_notation() {
        let file = format!("chunks/07/chunk-{}.meta", ChunkUuid::new(ClusterId(5), ChunkId(7)));
        assert_eq!(chunks_in(&file), [ChunkId(7)]);
        assert_eq!(chunks_in("chunk-12 has, chunk=3 v=1, NoReplica(ChunkId(12))"), [ChunkId(12), ChunkId(3)]);
        assert_eq!(chunks_in("no chunk-s"), []);
    }
}
