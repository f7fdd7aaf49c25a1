//! The summary of one input: its kind, its sender and a few numbers. It has no room for names, file data or
//! secrets, and making it allocates and formats nothing, because a daemon makes one for every input.

use std::fmt;

use cairn_core::chunkserver::ChunkserverCall;
use cairn_core::disk::{DiskError, DiskOk, DiskResult};
use cairn_core::id::Peer;
use cairn_core::machine::Input;
use cairn_core::master::MasterCall;
use cairn_core::message::{AppendMessage, FromServer, MasterRequest, Message, ReadMessage, ToServer};
use cairn_core::time::Time;

const MAX_VALUES: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Summary {
    now: Time,
    from: Option<Peer>,
    content: Content,
}

#[derive(Clone, Copy, Debug)]
struct Content {
    kind: &'static str,
    labels: &'static [&'static str],
    values: [u64; MAX_VALUES],
}

/// `content!("Fence", chunk = 7, v = 1)` is displayed as `Fence chunk=7 v=1`.
macro_rules! content {
    ($kind:expr $(, $label:ident = $value:expr)*) => {
        Content { kind: $kind, labels: &[$(stringify!($label)),*], values: padded([$($value),*]) }
    };
}

fn padded<const N: usize>(values: [u64; N]) -> [u64; MAX_VALUES] {
    const { assert!(N <= MAX_VALUES) };
    std::array::from_fn(|index| values.get(index).copied().unwrap_or(0))
}

/// A call from the hosting process to a state machine.
pub(crate) trait NamedCall {
    fn name(&self) -> &'static str;
}

impl NamedCall for MasterCall {
    fn name(&self) -> &'static str {
        match self {
            MasterCall::Metrics => "Metrics",
            MasterCall::Shutdown => "Shutdown",
            MasterCall::Clock(_) => "Clock",
            MasterCall::InviteRoot { .. } => "InviteRoot",
            MasterCall::FileOverwritten(_) => "FileOverwritten",
            MasterCall::Encryption(_) => "Encryption",
        }
    }
}

impl NamedCall for ChunkserverCall {
    fn name(&self) -> &'static str {
        match self {
            ChunkserverCall::Metrics => "Metrics",
            ChunkserverCall::Shutdown => "Shutdown",
            ChunkserverCall::RewriteJournal { .. } => "RewriteJournal",
            ChunkserverCall::Encryption { .. } => "Encryption",
        }
    }
}

impl Summary {
    pub(super) fn of(now: Time, input: &Input<impl NamedCall>) -> Summary {
        let (from, content) = match input {
            Input::Wake => (None, content!("Wake")),
            Input::Message { from, message } => (Some(from), of_message(message)),
            Input::DiskDone { op, result } => (None, of_disk_result(op.0, result)),
            Input::Call { call, request } => (None, content!(request.name(), call = call.0)),
            Input::PeerAuthenticated { peer, by } => {
                (Some(peer), content!("PeerAuthenticated", joined = by.joined))
            }
            Input::PeerLost { peer } => (Some(peer), content!("PeerLost")),
        };
        Summary { now, from: from.cloned(), content }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Content { kind, labels, values } = self.content;
        write!(f, "{} ", self.now)?;
        self.from.iter().try_for_each(|from| write!(f, "<- {} ", from.to_string().escape_debug()))?;
        f.write_str(kind)?;
        labels.iter().zip(values).try_for_each(|(label, value)| write!(f, " {label}={value}"))
    }
}

fn of_disk_result(op: u64, result: &DiskResult) -> Content {
    match result {
        Ok(DiskOk::Done | DiskOk::DirectoryStamp(_)) => content!("DiskDone", op = op),
        Ok(DiskOk::Entries(entries)) => content!("DiskDone", op = op, entries = entries.len() as u64),
        Ok(DiskOk::Data(data)) => content!("DiskDone", op = op, at = data.offset, len = data.len()),
        Ok(DiskOk::Space { free, .. }) => content!("DiskDone", op = op, free = *free),
        Err(DiskError::NotFound) => content!("DiskError NotFound", op = op),
        Err(DiskError::NoSpace) => content!("DiskError NoSpace", op = op),
        Err(DiskError::ReadOnly(_)) => content!("DiskError ReadOnly", op = op),
        Err(DiskError::Gone(_)) => content!("DiskError Gone", op = op),
        Err(DiskError::Io(_)) => content!("DiskError Io", op = op),
        Err(DiskError::Locked) => content!("DiskError Locked", op = op),
    }
}

fn of_message(message: &Message) -> Content {
    match message {
        Message::MasterRequest { client, request, body, .. } => of_request(client.0, request.0, body),
        Message::MasterReply { request, .. } => content!("MasterReply", request = request.0),
        Message::Masters(bytes) => content!("Masters", len = bytes.len() as u64),
        Message::FromServer(message) => of_report(message),
        Message::ToServer(message) => of_order(message),
        Message::Append(message) => of_append(message),
        Message::Read(message) => of_read(message),
    }
}

fn of_request(client: u64, request: u64, body: &MasterRequest) -> Content {
    use MasterRequest::*;
    let kind = body.name();
    match body {
        SealChunk { chunk, version, .. }
        | SealTail { chunk, version, .. }
        | ReportBadReplica { chunk, version, .. } => {
            content!(kind, client = client, request = request, chunk = chunk.0, v = version.0.into())
        }
        OpenChunk { upload, .. } | CompleteUpload { upload, .. } | AbortUpload { upload } => {
            content!(kind, client = client, request = request, upload = upload.0)
        }
        OpenTail { file, .. }
        | TakeTail { file, .. }
        | ReleaseTail { file, .. }
        | LocateFile { file, .. } => {
            content!(kind, client = client, request = request, file = file.0)
        }
        Edit { pack, .. } | EndPack { pack, .. } | Changes { pack, .. } => {
            content!(kind, client = client, request = request, pack = pack.0)
        }
        _ => content!(kind, client = client, request = request),
    }
}

fn of_report(message: &FromServer) -> Content {
    use FromServer::*;
    match message {
        Register { server, volumes, .. } => {
            content!("Register", server = server.0, volumes = volumes.len() as u64)
        }
        Heartbeat { sequence, .. } => content!("Heartbeat", seq = *sequence),
        BlockReport { report, replicas, .. } => {
            content!("BlockReport", report = *report, replicas = replicas.len() as u64)
        }
        ReportReady => content!("ReportReady"),
        ReportPage { report, last, replicas, .. } => {
            content!("ReportPage", report = *report, to = last.0, replicas = replicas.len() as u64)
        }
        ReplicaChanged(replica) => {
            content!(
                "ReplicaChanged",
                chunk = replica.chunk.0,
                v = replica.version.0.into(),
                len = replica.length
            )
        }
        Vote { chunk, version, .. } => content!("Vote", chunk = chunk.0, v = version.0.into()),
        Measured { chunk, version, .. } => content!("Measured", chunk = chunk.0, v = version.0.into()),
        Retire { chunk, version } => content!("Retire", chunk = chunk.0, v = version.0.into()),
        CopyDone { target, error } => {
            content!("CopyDone", chunk = target.chunk.0, failed = error.is_some().into())
        }
        Checked { chunk, error, .. } => content!("Checked", chunk = chunk.0, failed = error.is_some().into()),
        DropDone { chunk, dropped, .. } => content!("DropDone", chunk = chunk.0, dropped = (*dropped).into()),
        TurnedAway { chunk, .. } => content!("TurnedAway", chunk = chunk.0),
    }
}

fn of_order(message: &ToServer) -> Content {
    use ToServer::*;
    let of_sealed = |kind, sealed: &cairn_core::message::SealedChunk| {
        content!(kind, chunk = sealed.chunk.0, v = sealed.version.0.into(), len = sealed.length)
    };
    match message {
        Registered { .. } => content!("Registered"),
        Keys { keys, .. } => content!("Keys", count = keys.len() as u64),
        Refused { .. } => content!("Refused"),
        Declined { .. } => content!("Declined"),
        HeartbeatAck { sequence, lease_ms, .. } => {
            content!("HeartbeatAck", seq = *sequence, lease_ms = *lease_ms)
        }
        RequestReport => content!("RequestReport"),
        RequestPage { report, first, .. } => content!("RequestPage", report = *report, from = first.0),
        FindReplicas { chunks } => content!("FindReplicas", chunks = chunks.len() as u64),
        EmptyQuarantine => content!("EmptyQuarantine"),
        Fence { chunk, version, .. } => content!("Fence", chunk = chunk.0, v = version.0.into()),
        Complete { chunk, version, length, .. } => {
            content!("Complete", chunk = chunk.0, v = version.0.into(), len = *length)
        }
        Measure { chunk, version, .. } => content!("Measure", chunk = chunk.0, v = version.0.into()),
        Verify { chunk, version } => content!("Verify", chunk = chunk.0, v = version.0.into()),
        Drop { chunk, version, volume, .. } => {
            content!("Drop", chunk = chunk.0, v = version.0.into(), volume = volume.0)
        }
        Seal { sealed, .. } => of_sealed("Seal", sealed),
        Copy { sealed, .. } => of_sealed("Copy", sealed),
        Derive { sealed, .. } => of_sealed("Derive", sealed),
        Try { sealed, .. } => of_sealed("Try", sealed),
        Confirm { sealed, .. } => of_sealed("Confirm", sealed),
    }
}

fn of_append(message: &AppendMessage) -> Content {
    use AppendMessage::*;
    let chunk = message.chunk().0;
    match message {
        Open { grant, position, .. } => {
            content!("ChunkOpen", chunk = chunk, v = grant.version.0.into(), position = (*position).into())
        }
        OpenTail { grant, position } => {
            content!("TailOpen", chunk = chunk, v = grant.version.0.into(), position = (*position).into())
        }
        Join { grant, writer } => {
            content!("TailJoin", chunk = chunk, v = grant.version.0.into(), writer = writer.0)
        }
        Data { version, payload, .. } => {
            content!(
                "ChunkAppend",
                chunk = chunk,
                v = version.0.into(),
                at = payload.offset,
                len = payload.len()
            )
        }
        Merged { version, payload, .. } => {
            content!(
                "TailAppend",
                chunk = chunk,
                v = version.0.into(),
                at = payload.offset,
                len = payload.len()
            )
        }
        Batch { writer, number, payload, .. } => {
            content!("TailBatch", chunk = chunk, writer = writer.0, number = *number, len = payload.len())
        }
        Ready { version, ends, .. } => {
            content!(
                "ChunkReady",
                chunk = chunk,
                v = version.0.into(),
                end = ends.first().copied().unwrap_or(0)
            )
        }
        Committed { version, end, .. } => {
            content!("ChunkCommitted", chunk = chunk, v = version.0.into(), end = *end)
        }
        Failed { version, server, .. } => {
            content!("ChunkFailed", chunk = chunk, v = version.0.into(), server = server.0)
        }
        Placed { mark, .. } => content!("TailPlaced", chunk = chunk, number = mark.number, end = mark.end),
        Declined { number, .. } => content!("TailDeclined", chunk = chunk, number = *number),
    }
}

fn of_read(message: &ReadMessage) -> Content {
    use ReadMessage::*;
    match message {
        Request { read, chunk, offset, length, .. } => {
            content!("ChunkRead", chunk = chunk.0, at = *offset, len = (*length).into(), read = *read)
        }
        Next { read, chunk, offset, length, .. } => {
            content!("ChunkNext", chunk = chunk.0, at = *offset, len = (*length).into(), read = *read)
        }
        Decode { read, offset, length, .. } => {
            content!("ChunkDecode", at = *offset, len = (*length).into(), read = *read)
        }
        Reply { read, result: Ok(data) } => {
            content!("ChunkData", at = data.offset, len = data.len(), read = *read)
        }
        Reply { read, result: Err(_) } => content!("ChunkUnreadable", read = *read),
    }
}
