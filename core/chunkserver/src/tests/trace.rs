//! The notation of a chunkserver's effects in tests.
//!
//! | Example | Meaning |
//! |---|---|
//! | `write data5 0..3`, `read meta5` | An operation on the data file or the sidecar of chunk 5 |
//! | `sync 1:chunks/05` | The same on volume 1. Volume 0 has no prefix |
//! | `log Opened Ready` | A batch of journal records |
//! | `vote 3`, `replica 5 Sealed v2` | A message to the master |
//! | `c1 ready [3]`, `cs2 open 2` | A message on connection 1, or to a dialed address |
//! | `fetch cs2 0..3` | A read from another chunkserver |
//! | `Warn: …`, `Alarm: …`, `close m1`, `exit: …`, `fatal: …` | A log message, a closed connection or a halt |

use alloc::string::ToString;

use super::*;
use crate::ChunkserverCallReply;
use crate::journal::Record;
use crate::volume::names;
use cairn_core_types::log::{OP_BATCH, RECORD_OVERHEAD};

/// Describes an effect of the server `own`. Informational log messages and replies to calls are not traced.
pub(super) fn describe(effect: &Effect<ChunkserverCallReply>, own: ServerId) -> Option<String> {
    Some(match effect {
        Effect::Disk { request, .. } => disk_event(request),
        Effect::Send { to, message } => message_event(&short_peer(to), message, own),
        Effect::Close { peer } => format!("close {}", short_peer(peer)),
        Effect::Note { level: level @ (Level::Warn | Level::Alarm), text } => format!("{level:?}: {text}"),
        Effect::Halt { reason, failed } => format!("{}: {reason}", if *failed { "fatal" } else { "exit" }),
        Effect::Note { .. } | Effect::Reply { .. } => return None,
    })
}

fn short_peer(peer: &Peer) -> String {
    match peer {
        Peer::Conn(conn) => format!("c{}", conn.0),
        Peer::Dial(address) => address.to_string(),
    }
}

fn range(offset: u64, length: u64) -> String {
    format!("{offset}..{}", offset + length)
}

fn on_volume(volume: u16, name: &str) -> String {
    if volume == 0 { name.into() } else { format!("{volume}:{name}") }
}

pub(super) fn short_path(path: &DiskPath) -> String {
    let (directory, file) = path.name.rsplit_once('/').unwrap_or(("", &*path.name));
    let chunk = file.split_at_checked(42).and_then(|(name, rest)| Some((names::parse(name)?.chunk.0, rest)));
    let name = match chunk {
        Some((chunk, rest)) => {
            let (kind, rest) = rest.strip_prefix(".meta").map_or(("data", rest), |rest| ("meta", rest));
            let directory = if directory.starts_with("chunks") { "".into() } else { format!("{directory}/") };
            format!("{directory}{kind}{chunk}{rest}")
        }
        None if file.starts_with("journal-") => "journal".into(),
        None if file.is_empty() => "root".into(),
        None => path.name.to_string(),
    };
    on_volume(path.volume, &name)
}

/// Returns the name of an enum variant.
fn variant(value: &impl core::fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// Decodes consecutive journal batches. Returns `None` if the bytes start or end inside a record.
fn try_records_in(mut bytes: &[u8]) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while let Some((op, rest)) = bytes.split_first() {
        let (length, rest) = rest.split_first_chunk()?;
        let length = u32::from_le_bytes(*length) as usize;
        if *op != OP_BATCH {
            records.push(Record::decode(rest.get(..length)?).ok()?);
        }
        bytes = bytes.get(length + RECORD_OVERHEAD..)?;
    }
    Some(records)
}

pub(super) fn records_in(bytes: &[u8]) -> Vec<Record> {
    try_records_in(bytes).expect("whole journal batches")
}

pub(super) fn record_kinds(records: &[Record]) -> String {
    records.iter().map(variant).collect::<Vec<_>>().join(" ")
}

pub(super) fn disk_event(request: &DiskRequest) -> String {
    let path = request.path().map(short_path).unwrap_or_default();
    let with_range = |verb: &str, offset, length| {
        if path.contains("data") {
            format!("{verb} {path} {}", range(offset, length))
        } else {
            format!("{verb} {path}")
        }
    };
    match request {
        DiskRequest::Write { path: file, offset: 1.., data, .. } if path.ends_with("journal") => {
            match try_records_in(&data.concat()).as_deref() {
                None => format!("write {path}"),
                Some([]) => format!("log {}", on_volume(file.volume, "end marker")),
                Some(records) => format!("log {}", on_volume(file.volume, &record_kinds(records))),
            }
        }
        DiskRequest::Write { create: true, .. } => format!("create {path}"),
        DiskRequest::Write { offset, data, .. } => with_range("write", *offset, data.concat().len() as u64),
        DiskRequest::Read { offset, length, .. } => with_range("read", *offset, u64::from(*length)),
        DiskRequest::MakeDir(_) => format!("mkdir {path}"),
        DiskRequest::List(_) => format!("list {path}"),
        DiskRequest::DirectoryStamp(_) => format!("stamp {path}"),
        DiskRequest::Sync(_) | DiskRequest::SyncDir(_) => format!("sync {path}"),
        DiskRequest::Truncate { length, .. } => format!("truncate {path} {length}"),
        DiskRequest::Rename { from, to } => format!("rename {} {}", short_path(from), short_path(to)),
        DiskRequest::Remove(_) => format!("remove {path}"),
        DiskRequest::SyncAll { volume } => format!("sync volume {volume}"),
        DiskRequest::Space { volume } => format!("space {volume}"),
    }
}

fn message_event(to: &str, message: &Message, own: ServerId) -> String {
    match message {
        Message::FromServer(message) => master_event(to, message),
        Message::Append(message) => format!("{to} {}", append_event(message, own)),
        Message::Read(ReadMessage::Reply { read, result: Ok(payload) }) => {
            format!("{to} reply {read} {}", range(payload.offset, payload.len()))
        }
        Message::Read(ReadMessage::Reply { read, result: Err(error) }) => {
            format!("{to} reply {read}: {}", short_error(error))
        }
        Message::Read(ReadMessage::Request { offset, length, .. }) => {
            format!("fetch {to} {}", range(*offset, u64::from(*length)))
        }
        other => format!("{to} {}", variant(other)),
    }
}

fn master_event(to: &str, message: &FromServer) -> String {
    let outcome =
        |error: &Option<String>| error.as_ref().map_or("done".into(), |reason| format!("failed: {reason}"));
    match message {
        FromServer::Register { knows, .. } if knows & PROBES != 0 => format!("probe {to}"),
        FromServer::Register { .. } => format!("register {to}"),
        FromServer::Heartbeat { sequence, acked, .. } => format!("heartbeat {sequence} acked {acked}"),
        FromServer::BlockReport { report, replicas, .. } => {
            format!(
                "report {report} {:?}",
                replicas.iter().map(|replica| replica.chunk.0).collect::<Vec<_>>()
            )
        }
        FromServer::ReportReady => "report ready".into(),
        FromServer::ReportPage { report, replicas, .. } => {
            format!("page {report} {:?}", replicas.iter().map(|replica| replica.chunk.0).collect::<Vec<_>>())
        }
        FromServer::ReplicaChanged(replica) => {
            format!("replica {} {:?} {}", replica.chunk.0, replica.state, replica.version)
        }
        FromServer::Vote { vote: Vote::Prefix { length, .. }, .. } => format!("vote {length}"),
        FromServer::Vote { vote: Vote::Superseded { version }, .. } => format!("vote Superseded {version}"),
        FromServer::Vote { vote, .. } => format!("vote {vote:?}"),
        FromServer::CopyDone { error, .. } => format!("copy {}", outcome(error)),
        FromServer::Checked { error, .. } => format!("check {}", outcome(error)),
        FromServer::DropDone { version, dropped, .. } => format!("dropped {version} {dropped}"),
        FromServer::TurnedAway { chunk, others, .. } => format!("rejected {} and {others} more", chunk.0),
        FromServer::Retire { chunk, .. } => format!("retire {}", chunk.0),
        FromServer::Measured { committed, idle_ms, .. } => format!("measured {committed:?} idle {idle_ms}"),
    }
}

fn append_event(message: &AppendMessage, own: ServerId) -> String {
    match message {
        AppendMessage::Open { position, .. } => format!("open {position}"),
        AppendMessage::OpenTail { position, .. } => format!("open tail {position}"),
        AppendMessage::Data { record, committed, payload, .. } => {
            format!("data {record} {}..{} committed {committed}", payload.offset, payload.end())
        }
        AppendMessage::Merged { record, committed, marks, payload, .. } => {
            let marks = marks.iter().map(short_mark).collect::<Vec<_>>().join(" ");
            format!("merged {record} {}..{} committed {committed} [{marks}]", payload.offset, payload.end())
        }
        AppendMessage::Ready { ends, .. } => format!("ready {ends:?}"),
        AppendMessage::Committed { end, record, everywhere, .. } => {
            format!("committed {end} record {record} everywhere {everywhere}")
        }
        AppendMessage::Failed { server, error, .. } if *server == own => {
            format!("failed: {}", short_error(error))
        }
        AppendMessage::Failed { server, error, .. } => format!("{server} failed: {}", short_error(error)),
        AppendMessage::Placed { mark, .. } => format!("placed {}", short_mark(mark)),
        AppendMessage::Declined { writer, number, error, .. } => {
            format!("declined {}.{number}: {}", writer.0, short_error(error))
        }
        other => variant(other),
    }
}

fn short_error(error: &ChunkError) -> String {
    match error {
        ChunkError::Gap { expected, .. } => format!("Gap, expected {expected}"),
        ChunkError::WrongVersion { asked: requested, have, .. } => {
            format!("asked {}, have {}", requested.0, have.0)
        }
        ChunkError::DataCorrupt { offset, .. } => format!("DataCorrupt at {offset}"),
        ChunkError::BeyondEnd { length, .. } => format!("BeyondEnd of {length}"),
        ChunkError::EndsElsewhere { end, .. } => format!("EndsElsewhere at {end}"),
        other => variant(other),
    }
}

/// Formats a batch as `writer.sequence@end`.
fn short_mark(mark: &WriterMark) -> String {
    format!("{}.{}@{}", mark.writer.0, mark.number, mark.end)
}
