//! One-line summaries of messages and disk operations, for compact assertions.

use alloc::string::ToString;

use super::*;
use crate::journal::Record;
use crate::volume::names;
use cairn_core_types::log::{OP_BATCH, RECORD_OVERHEAD};

/// Returns the name of an enum variant.
pub(super) fn variant(value: &impl core::fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

fn of_error(error: &ChunkError) -> String {
    match error {
        ChunkError::Gap { expected, .. } => format!("Gap, expected {expected}"),
        ChunkError::WrongVersion { asked, have, .. } => format!("asked {}, have {}", asked.0, have.0),
        ChunkError::DataCorrupt { offset, .. } => format!("DataCorrupt at {offset}"),
        ChunkError::BeyondEnd { length, .. } => format!("BeyondEnd of {length}"),
        ChunkError::EndsElsewhere { end, .. } => format!("EndsElsewhere at {end}"),
        other => variant(other),
    }
}

/// Formats a batch as `writer.sequence@end`.
fn of_mark(mark: &WriterMark) -> String {
    format!("{}.{}@{}", mark.writer.0, mark.number, mark.end)
}

fn of_append(message: &AppendMessage, own: ServerId) -> String {
    match message {
        AppendMessage::Open { position, .. } => format!("open {position}"),
        AppendMessage::OpenTail { position, .. } => format!("open tail {position}"),
        AppendMessage::Data { record, committed, payload, .. } => {
            format!("data {record} {}..{} committed {committed}", payload.offset, payload.end())
        }
        AppendMessage::Merged { record, committed, marks, payload, .. } => {
            let marks = marks.iter().map(of_mark).collect::<Vec<_>>().join(" ");
            format!("merged {record} {}..{} committed {committed} [{marks}]", payload.offset, payload.end())
        }
        AppendMessage::Ready { ends, .. } => format!("ready {ends:?}"),
        AppendMessage::Committed { end, record, everywhere, .. } => {
            format!("committed {end} record {record} everywhere {everywhere}")
        }
        AppendMessage::Failed { server, error, .. } if *server == own => {
            format!("failed: {}", of_error(error))
        }
        AppendMessage::Failed { server, error, .. } => format!("{server} failed: {}", of_error(error)),
        AppendMessage::Placed { mark, .. } => format!("placed {}", of_mark(mark)),
        AppendMessage::Declined { writer, number, error, .. } => {
            format!("declined {}.{number}: {}", writer.0, of_error(error))
        }
        other => variant(other),
    }
}

fn of_report(message: &FromServer) -> String {
    match message {
        FromServer::ReplicaChanged(report) => format!("{:?} {}", report.state, report.chunk.0),
        FromServer::Retire { chunk, .. } => format!("retire {}", chunk.0),
        FromServer::Vote { vote: Vote::Prefix { length, .. }, .. } => format!("vote {length}"),
        FromServer::Vote { vote, .. } => format!("vote {}", variant(vote)),
        FromServer::Measured { committed, idle_ms, .. } => format!("measured {committed:?} idle {idle_ms}"),
        FromServer::Checked { error, .. } => format!("checked: {}", error.as_deref().unwrap_or("ok")),
        other => variant(other),
    }
}

/// Starts with the recipient: `c1` for connection 1, or the dialed address.
pub(super) fn of_message(to: &Peer, message: &Message, own: ServerId) -> String {
    let text = match message {
        Message::Append(message) => of_append(message, own),
        Message::FromServer(message) => of_report(message),
        Message::Read(ReadMessage::Reply { read, result: Ok(payload) }) => {
            format!("reply {read} {}..{}", payload.offset, payload.end())
        }
        Message::Read(ReadMessage::Reply { read, result: Err(error) }) => {
            format!("reply {read}: {}", of_error(error))
        }
        Message::Read(ReadMessage::Request { chunk, offset, length, .. }) => {
            format!("read {} {offset}..{}", chunk.0, offset + u64::from(*length))
        }
        other => variant(other),
    };
    match to {
        Peer::Conn(conn) => format!("c{} {text}", conn.0),
        Peer::Dial(address) => format!("{address} {text}"),
    }
}

/// Decodes the records of consecutive journal batches.
pub(super) fn records_in(mut bytes: &[u8]) -> Vec<Record> {
    let mut records = Vec::new();
    while let Some(op) = bytes.first() {
        let length = u32::from_le_bytes(bytes[1..5].try_into().unwrap()) as usize;
        if *op != OP_BATCH {
            records.push(Record::decode(&bytes[5..][..length]).unwrap());
        }
        bytes = &bytes[length + RECORD_OVERHEAD..];
    }
    records
}

pub(super) fn of_records(records: &[Record]) -> String {
    records.iter().map(variant).collect::<Vec<_>>().join(" ")
}

/// Names a replica's files `5` and `5.meta`, and the current journal `journal`.
fn of_path(path: &DiskPath) -> String {
    match path.name.strip_prefix("chunks/").and_then(|name| names::parse(name.get(3..)?)) {
        Some((_, chunk, is_meta)) => format!("{}{}", chunk.0, if is_meta { ".meta" } else { "" }),
        None if path.name.starts_with("journal-") => "journal".into(),
        None => path.name.to_string(),
    }
}

pub(super) fn of_operation(request: &DiskRequest) -> String {
    let file = request.path().map_or("volume".into(), of_path);
    let is_data = file.parse::<u64>().is_ok();
    let text = match request {
        DiskRequest::Write { data, .. } if file == "journal" => match &records_in(&data.concat())[..] {
            [] => "end marker".into(),
            records => format!("log {}", of_records(records)),
        },
        DiskRequest::Write { data, create: true, .. } if data.is_empty() => format!("create {file}"),
        DiskRequest::Write { offset, data, .. } if is_data => {
            format!("write {file} {offset}..{}", offset + data.iter().map(|d| d.len() as u64).sum::<u64>())
        }
        DiskRequest::Read { offset, length, .. } if is_data => {
            format!("read {file} {offset}..{}", offset + u64::from(*length))
        }
        DiskRequest::Write { .. } => format!("write {file}"),
        DiskRequest::SyncAll { .. } => "sync volume".into(),
        other => format!("{} {file}", variant(other).to_lowercase()),
    };
    let volume = match request {
        DiskRequest::SyncAll { volume } | DiskRequest::Space { volume } => *volume,
        other => other.path().unwrap().volume,
    };
    if volume == 0 { text } else { format!("{text} on {volume}") }
}
