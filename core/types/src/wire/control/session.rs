//! Protobuf conversions of the session messages between chunkserver and master.

use super::{ConvertError, Wire, record, required, variants};
use crate::message::{FromServer, RangeDigest, ScrubProgress, ToServer};
use crate::wire::proto;

record!(RangeDigest = proto::RangeDigest { last, digest });
record!(ScrubProgress = proto::ScrubProgress { volume, steps, pause_ms });

variants! {
    FromServer = proto::FromServer, proto::from_server::Body;
    unit ReportReady;
    value ReplicaChanged;
    Register(proto::from_server::Register) { server, cluster, boot, process, address, rack, volumes, obeyed, knows, paths, lineage }
    Heartbeat(proto::from_server::Heartbeat) { sequence, acked, volumes, load, traffic, written, pace, scrubs }
    BlockReport(proto::from_server::BlockReport) { report, replicas, last }
    ReportPage(proto::from_server::ReportPage) { report, first, last, replicas }
    Vote(proto::from_server::FenceVote) { chunk, version, incarnation, vote, marks }
    Measured(proto::from_server::Measured) { chunk, version, question, committed, idle_ms }
    Retire(proto::from_server::Retire) { chunk, version }
    CopyDone(proto::from_server::CopyDone) { target, error }
    DropDone(proto::from_server::DropDone) { chunk, version, dropped }
    Checked(proto::from_server::Checked) { group, chunk, error }
    TurnedAway(proto::from_server::TurnedAway) { peer, chunk, reason, others }
}

variants! {
    ToServer = proto::ToServer, proto::to_server::Body;
    unit RequestReport, EmptyQuarantine;
    value ;
    Registered(proto::to_server::Registered) { cluster, session, heartbeat_ms, block_report_ms, paged_reports }
    Keys(proto::to_server::Keys) { keys, closed }
    Refused(proto::to_server::Refused) { reason }
    Declined(proto::to_server::Declined) { reason }
    HeartbeatAck(proto::to_server::HeartbeatAck) { sequence, lease_ms, position, masters, lineage, probe }
    Fence(proto::to_server::Fence) { chunk, version, incarnation, durability, awaits }
    Complete(proto::to_server::Complete) { chunk, version, incarnation, length, crc, sources, marks, tokens }
    Measure(proto::to_server::Measure) { chunk, version, question }
    Seal(proto::to_server::Seal) { base, sealed }
    Copy(proto::to_server::Copy) { sealed, sources, volume, tokens, moves }
    Derive(proto::to_server::Derive) { sealed, is_new, terms, trailer, volume }
    Try(proto::to_server::Try) { group, sealed, terms }
    Confirm(proto::to_server::Confirm) { group, sealed }
    RequestPage(proto::to_server::RequestPage) { report, first, ranges }
    FindReplicas(proto::to_server::FindReplicas) { chunks }
    Verify(proto::to_server::Verify) { chunk, version }
    Drop(proto::to_server::Drop) { chunk, version, volume, reason }
}
