//! Formats each message as one trace line: its name, then its distinguishing fields. Payloads are shown as
//! lengths, and nothing is allocated.

use core::fmt::{self, Display, Formatter};

use super::{
    AppendMessage, ChunkUsers, Deletion, Edited, FromServer, Grant, MasterReply, Message, ReadMessage,
    ReplicaState, SealedChunk, ToServer, WriterMark,
};
use crate::id::{ChunkId, ChunkVersion};

impl Display for Message {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Message::MasterRequest { request, identity, body, .. } => {
                write!(f, "{body} request={} user={}", request.0, identity.user)
            }
            Message::MasterReply { request, result: Ok(reply) } => write!(f, "{reply} request={}", request.0),
            Message::MasterReply { request, result: Err(error) } => {
                write!(f, "MasterError request={} error={error:?}", request.0)
            }
            Message::FromServer(message) => message.fmt(f),
            Message::ToServer(message) => message.fmt(f),
            Message::Append(message) => message.fmt(f),
            Message::Read(message) => message.fmt(f),
            Message::Masters(peer_message) => write!(f, "Masters len={}", peer_message.len()),
        }
    }
}

/// Formats a chunk id and version as `chunk=7 v=1`, which follows the message name in most lines.
pub(super) struct ChunkAtVersion(pub(super) ChunkId, pub(super) ChunkVersion);

impl Display for ChunkAtVersion {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "chunk={} v={}", self.0.0, self.1.0)
    }
}

/// Formats each `WriterMark` as `writer:number@end`.
struct WriterMarks<'a>(&'a [WriterMark]);

impl Display for WriterMarks<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("[")?;
        for (at, mark) in self.0.iter().enumerate() {
            let comma = if at > 0 { "," } else { "" };
            write!(f, "{comma}{:x}:{}@{}", mark.writer.0, mark.number, mark.end)?;
        }
        f.write_str("]")
    }
}

impl Display for SealedChunk {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} len={} crc={:08x}", ChunkAtVersion(self.chunk, self.version), self.length, self.crc)
    }
}

impl Display for Grant {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} w={}/{} {} on",
            ChunkAtVersion(self.chunk, self.version),
            self.quorum,
            self.replication,
            self.durability
        )?;
        self.addresses.iter().try_for_each(|address| write!(f, " {address}"))
    }
}

impl Display for MasterReply {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            MasterReply::Done => f.write_str("Done"),
            MasterReply::Entries { entries, more } => {
                write!(f, "Entries count={} more={more}", entries.len())
            }
            MasterReply::Status(status) => {
                write!(f, "Status path={:?} len={} id={}", status.path, status.length, status.id.0)
            }
            MasterReply::Trashed(entry) => write!(f, "Trashed entry={}", entry.0),
            MasterReply::Deleted { files } => {
                let trashed = files.iter().filter(|file| matches!(file, Deletion::Trashed(_))).count();
                write!(f, "Deleted count={trashed} of={}", files.len())
            }
            MasterReply::Trash { entries, more } => write!(f, "Trash count={} more={more}", entries.len()),
            MasterReply::Restored(path) => write!(f, "Restored path={path:?}"),
            MasterReply::Upload { upload, options } => write!(
                f,
                "Upload upload={} n={} w={} {}",
                upload.0, options.replication, options.quorum, options.durability
            ),
            MasterReply::Grant(grant) => write!(f, "Grant {grant}"),
            MasterReply::Sealed(sealed) => write!(f, "Sealed {sealed}"),
            MasterReply::Located(plan) => {
                write!(f, "Located file={} len={} extents={}", plan.file.0, plan.length, plan.extents.len())
            }
            MasterReply::Tail { grant, offset } => write!(f, "Tail {grant} at={offset}"),
            MasterReply::TailEnd { sealed, offset, mark } => {
                write!(f, "TailEnd {sealed} at={offset} mark={}", WriterMarks(mark.as_slice()))
            }
            MasterReply::Taken(term) => write!(f, "Taken term={}", term.0),
            MasterReply::Cluster(status) => write!(
                f,
                "Cluster servers={} chunks={} under={} missing={}",
                status.servers.len(),
                status.chunks,
                status.under_replicated,
                status.missing
            ),
            MasterReply::Findings { findings, next } => {
                write!(f, "Findings count={} next={}", findings.len(), next.map_or(0, |chunk| chunk.0))
            }
            MasterReply::Strays { strays, next } => {
                write!(f, "Strays count={} next={}", strays.len(), next.map_or(0, |chunk| chunk.0))
            }
            MasterReply::Users(ChunkUsers { length, needed, count, .. }) => {
                write!(f, "Users len={length} needed={needed} count={count}")
            }
            MasterReply::Weight { bytes } => write!(f, "Weight bytes={bytes}"),
            MasterReply::Differences { differences, next } => {
                write!(f, "Differences count={} more={}", differences.len(), next.is_some())
            }
            MasterReply::Changed(changed) => match &changed.loan {
                Some(delegation) => {
                    write!(f, "Changed lent={} holder={}", delegation.status.node.0, delegation.holder.0)
                }
                None => write!(f, "Changed done={} refusal={:?}", changed.done, changed.refusal),
            },
            MasterReply::Usage(usage) => write!(f, "Usage bytes={} inodes={}", usage.bytes, usage.inodes()),
            MasterReply::Quotas { quotas, next } => {
                write!(f, "Quotas count={} more={}", quotas.len(), next.is_some())
            }
            MasterReply::FileSystem(status) => write!(f, "FileSystem available={}", status.available_bytes),
            MasterReply::FeatureLevel { level } => write!(f, "FeatureLevel {level}"),
            MasterReply::Feeds { feeds } => write!(f, "Feeds count={}", feeds.len()),
            MasterReply::FeedPage(page) => {
                write!(f, "FeedPage count={} next={}", page.events.len(), page.next)
            }
            MasterReply::Standbys { standbys, .. } => write!(f, "Standbys count={}", standbys.len()),
            MasterReply::ChangedNodes { nodes, next } => {
                write!(f, "ChangedNodes count={} more={}", nodes.len(), next.is_some())
            }
            MasterReply::LostFiles { paths, next } => {
                write!(f, "LostFiles count={} more={}", paths.len(), next.is_some())
            }
            MasterReply::SettingPaths { .. } => f.write_str("SettingPaths"),
            MasterReply::HardLinks { paths, next } => {
                write!(f, "HardLinks count={} more={}", paths.len(), next.is_some())
            }
            MasterReply::Compaction(task) => {
                write!(f, "Compaction task={} dead={:?} keep={}", task.id, task.dead_percent, task.keep)
            }
            MasterReply::LogRecovery(state) => {
                write!(f, "LogRecovery longest={:?} sealed={:?}", state.longest, state.sealed)
            }
            MasterReply::VersionsChanged { outcomes } => {
                write!(f, "VersionsChanged count={}", outcomes.len())
            }
            MasterReply::LocatedEntries(page) => {
                write!(f, "LocatedEntries count={} more={}", page.entries.len(), page.more)
            }
            MasterReply::SmallFiles(found) => {
                write!(f, "SmallFiles count={} extents={}", found.files.len(), found.plan.extents.len())
            }
            MasterReply::Held { refused } => write!(f, "Held refused={}", refused.len()),
            MasterReply::Renewed { back, .. } => write!(f, "Renewed back={back}"),
            MasterReply::ClassProgress(progress) => {
                write!(f, "ClassProgress pending={} more={}", progress.pending, progress.next.is_some())
            }
            MasterReply::Joined { proof, .. } => write!(f, "Joined {proof} since={}", proof.joined),
            MasterReply::Members { members, more, invitations } => {
                write!(f, "Members count={} more={more} invitations={}", members.len(), invitations.len())
            }
            MasterReply::Masters { masters } => write!(f, "Masters count={}", masters.len()),
            MasterReply::Xattrs { attributes } => write!(f, "Xattrs count={}", attributes.len()),
            MasterReply::Snapshots { snapshots, .. } => write!(f, "Snapshots count={}", snapshots.len()),
            MasterReply::Classes { classes } => write!(f, "Classes count={}", classes.len()),
            MasterReply::Lock(lock) => write!(f, "Lock {lock:?}"),
            MasterReply::Pack(pack) => write!(f, "Pack file={} alone={}", pack.file.0, pack.alone),
            MasterReply::Parts { parts, next } => {
                write!(f, "Parts count={} more={}", parts.len(), next.is_some())
            }
            MasterReply::Edited { edits } => {
                let refused = edits.iter().filter(|edit| matches!(edit, Edited::Refused(_))).count();
                write!(f, "Edited count={} refused={refused}", edits.len())
            }
        }
    }
}

fn write_unsealed(f: &mut Formatter<'_>, replicas: &[super::ReplicaReport]) -> fmt::Result {
    replicas.iter().filter(|replica| replica.state != ReplicaState::Sealed).try_for_each(|replica| {
        write!(
            f,
            " {:?} {} len={}",
            replica.state,
            ChunkAtVersion(replica.chunk, replica.version),
            replica.length
        )
    })
}

impl Display for FromServer {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            FromServer::Register { server, address, volumes, .. } => {
                write!(f, "Register {server} at={address} volumes={}", volumes.len())
            }
            FromServer::Heartbeat { sequence, load, .. } => write!(f, "Heartbeat seq={sequence} load={load}"),
            FromServer::BlockReport { report, replicas, last } => {
                write!(f, "BlockReport report={report} replicas={} last={last}", replicas.len())?;
                write_unsealed(f, replicas)
            }
            FromServer::ReportReady => f.write_str("ReportReady"),
            FromServer::ReportPage { report, first: None, last, .. } => {
                write!(f, "ReportPage report={report} unchanged to={}", last.0)
            }
            FromServer::ReportPage { report, first: Some(first), last, replicas } => {
                write!(
                    f,
                    "ReportPage report={report} from={} to={} replicas={}",
                    first.0,
                    last.0,
                    replicas.len()
                )?;
                write_unsealed(f, replicas)
            }
            FromServer::ReplicaChanged(replica) => write!(
                f,
                "ReplicaChanged {} len={} crc={:08x} {:?}",
                ChunkAtVersion(replica.chunk, replica.version),
                replica.length,
                replica.crc,
                replica.state
            ),
            FromServer::Vote { chunk, version, vote, .. } => {
                write!(f, "Vote {} {vote:?}", ChunkAtVersion(*chunk, *version))
            }
            FromServer::Measured { chunk, version, committed, .. } => {
                write!(f, "Measured {} committed={committed:?}", ChunkAtVersion(*chunk, *version))
            }
            FromServer::Retire { chunk, version } => write!(f, "Retire {}", ChunkAtVersion(*chunk, *version)),
            FromServer::CopyDone { target, error } => write!(f, "CopyDone {target} error={error:?}"),
            FromServer::Checked { group, chunk, error } => {
                write!(f, "Checked {chunk} for={group} error={error:?}")
            }
            FromServer::DropDone { chunk, version, dropped } => {
                write!(f, "DropDone {} dropped={dropped}", ChunkAtVersion(*chunk, *version))
            }
            FromServer::TurnedAway { peer, chunk, reason, others } => {
                write!(f, "TurnedAway {peer} {chunk} reason={reason:?} others={others}")
            }
        }
    }
}

impl Display for ToServer {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            ToServer::Registered { cluster, session, .. } => {
                write!(f, "Registered {cluster} session={:x}", session.0)
            }
            ToServer::Keys { keys, closed } => write!(f, "Keys {} closed={closed}", keys.len()),
            ToServer::Refused { reason } => write!(f, "Refused reason={reason:?}"),
            ToServer::Declined { reason } => write!(f, "Declined reason={reason:?}"),
            ToServer::HeartbeatAck { sequence, lease_ms, .. } => {
                write!(f, "HeartbeatAck seq={sequence} lease_ms={lease_ms}")
            }
            ToServer::RequestReport => f.write_str("RequestReport"),
            ToServer::RequestPage { report, first, ranges } => {
                write!(f, "RequestPage report={report} from={} ranges={}", first.0, ranges.len())
            }
            ToServer::FindReplicas { chunks } => write!(f, "FindReplicas chunks={}", chunks.len()),
            ToServer::EmptyQuarantine => f.write_str("EmptyQuarantine"),
            ToServer::Fence { chunk, version, .. } => write!(f, "Fence {}", ChunkAtVersion(*chunk, *version)),
            ToServer::Complete { chunk, version, length, crc, sources, .. } => {
                write!(
                    f,
                    "Complete {} len={length} crc={crc:08x} sources={}",
                    ChunkAtVersion(*chunk, *version),
                    sources.len()
                )
            }
            ToServer::Measure { chunk, version, .. } => {
                write!(f, "Measure {}", ChunkAtVersion(*chunk, *version))
            }
            ToServer::Seal { base, sealed } => write!(f, "Seal {sealed} base={}", base.0),
            ToServer::Copy { sealed, sources, volume, moves, .. } => {
                let verb = if *moves { "Move" } else { "Copy" };
                write!(f, "{verb} {sealed} sources={} to={volume}", sources.len())
            }
            ToServer::Derive { sealed, is_new, terms, volume, .. } => {
                write!(f, "Derive {sealed} new={is_new} terms={} to={volume}", terms.len())
            }
            ToServer::Try { group, sealed, terms } => {
                write!(f, "Try {sealed} for={group} terms={}", terms.len())
            }
            ToServer::Confirm { group, sealed } => write!(f, "Confirm {sealed} for={group}"),
            ToServer::Verify { chunk, version } => write!(f, "Verify {}", ChunkAtVersion(*chunk, *version)),
            ToServer::Drop { chunk, version, volume, reason } => {
                write!(f, "Drop {} on={volume} {reason:?}", ChunkAtVersion(*chunk, *version))
            }
        }
    }
}

impl Display for AppendMessage {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            AppendMessage::Open { grant, position, writer } => {
                write!(f, "ChunkOpen {grant} position={position} {writer}")
            }
            AppendMessage::Data { chunk, version, record, committed, payload, .. } => write!(
                f,
                "ChunkAppend {} record={record} at={} len={} committed={committed}",
                ChunkAtVersion(*chunk, *version),
                payload.offset,
                payload.len()
            ),
            AppendMessage::Ready { chunk, version, ends } => {
                write!(f, "ChunkReady {} ends={ends:?}", ChunkAtVersion(*chunk, *version))
            }
            AppendMessage::Committed { chunk, version, end, record, everywhere } => {
                write!(
                    f,
                    "ChunkCommitted {} record={record} end={end} everywhere={everywhere}",
                    ChunkAtVersion(*chunk, *version)
                )
            }
            AppendMessage::Failed { chunk, version, server, error } => {
                write!(f, "ChunkFailed {} on={server} error={error:?}", ChunkAtVersion(*chunk, *version))
            }
            AppendMessage::Join { grant, writer } => write!(f, "TailJoin {grant} {writer}"),
            AppendMessage::OpenTail { grant, position } => write!(f, "TailOpen {grant} position={position}"),
            AppendMessage::Batch { chunk, version, writer, number, length, payload, .. } => write!(
                f,
                "TailBatch {} {writer} number={number} part={}+{}/{length}",
                ChunkAtVersion(*chunk, *version),
                payload.offset,
                payload.len()
            ),
            AppendMessage::Merged { chunk, version, record, committed, marks, payload } => write!(
                f,
                "TailAppend {} record={record} at={} len={} committed={committed} marks={}",
                ChunkAtVersion(*chunk, *version),
                payload.offset,
                payload.len(),
                WriterMarks(marks)
            ),
            AppendMessage::Placed { chunk, version, mark } => {
                write!(f, "TailPlaced {} mark={}", ChunkAtVersion(*chunk, *version), WriterMarks(&[*mark]))
            }
            AppendMessage::Declined { chunk, version, writer, number, error } => {
                write!(
                    f,
                    "TailDeclined {} {writer} number={number} error={error:?}",
                    ChunkAtVersion(*chunk, *version)
                )
            }
        }
    }
}

impl Display for ReadMessage {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            ReadMessage::Request { read, chunk, version, offset, length, .. } => {
                write!(
                    f,
                    "ChunkRead {} at={offset} len={length} read={read}",
                    ChunkAtVersion(*chunk, *version)
                )
            }
            ReadMessage::Next { read, chunk, version, offset, length, .. } => {
                write!(
                    f,
                    "ChunkNext {} at={offset} len={length} read={read}",
                    ChunkAtVersion(*chunk, *version)
                )
            }
            ReadMessage::Decode { read, offset, length, ticket, .. } => {
                let shard = ticket.wanted_shard();
                write!(
                    f,
                    "ChunkDecode {} at={offset} len={length} read={read}",
                    ChunkAtVersion(shard.chunk, shard.version)
                )
            }
            ReadMessage::Reply { read, result: Ok(payload) } => {
                write!(f, "ChunkData at={} len={} read={read}", payload.offset, payload.len())
            }
            ReadMessage::Reply { read, result: Err(error) } => {
                write!(f, "ChunkUnreadable read={read} error={error:?}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::WriterId;
    use crate::payload::Payload;
    use alloc::string::ToString;
    use bytes::Bytes;

    #[test]
    fn trace_line_shows_message_name_and_position() {
        let message: Message = AppendMessage::Data {
            chunk: ChunkId(7),
            version: ChunkVersion(1),
            writer: WriterId(9),
            record: 3,
            committed: 131_072,
            payload: Payload::new(196_608, Bytes::from_static(&[0; 65_536])),
        }
        .into();
        assert_eq!(
            message.to_string(),
            "ChunkAppend chunk=7 v=1 record=3 at=196608 len=65536 committed=131072"
        );
        let message: Message = ToServer::Fence {
            chunk: ChunkId(7),
            version: ChunkVersion(1),
            incarnation: crate::id::Incarnation::default(),
            durability: crate::id::Durability::Sync,
            awaits: 0,
        }
        .into();
        assert_eq!(message.to_string(), "Fence chunk=7 v=1");
    }
}
