//! Short descriptions of a chunkserver's effects. The files of chunk 5 are `data5` and `meta5`, and paths on
//! volumes other than 0 have a prefix such as `1:`.

use alloc::string::ToString;

use super::*;
use crate::journal::Record;
use crate::volume::names;
use cairn_core_types::log::{FileHeader, HEADER_BYTES, Scan};

fn on_volume(volume: u16, name: &str) -> String {
    if volume == 0 { name.into() } else { format!("{volume}:{name}") }
}

pub(super) fn short_path(path: &DiskPath) -> String {
    let (directory, file) = path.name.rsplit_once('/').unwrap_or(("", &*path.name));
    let chunk = file.split_at_checked(42).and_then(|(name, rest)| Some((names::parse(name)?.1.0, rest)));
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

pub(super) fn range(offset: u64, length: u64) -> String {
    let size =
        |n: u64| if n > 0 && n.is_multiple_of(1024) { format!("{}K", n / 1024) } else { n.to_string() };
    format!("{}+{}", size(offset), size(length))
}

/// Returns the kind of each record in a journal file.
fn record_kinds(file: &[u8]) -> Vec<String> {
    let Ok(header) = FileHeader::decode(file) else { return Vec::new() };
    let mut scan = Scan::new(header.first_index);
    scan.feed(&file[HEADER_BYTES as usize..]);
    let _ = scan.finish();
    let records = core::iter::from_fn(|| scan.next_record().map(|(_, _, bytes)| Record::decode(&bytes)));
    let kind = |text: String| text.chars().take_while(char::is_ascii_alphabetic).collect::<String>();
    records.flatten().map(|record| kind(format!("{record:?}"))).collect()
}

pub(super) fn disk_event(disk: &MemoryDisk, request: &DiskRequest) -> String {
    let path = request.path().map(short_path).unwrap_or_default();
    let with_range = |verb: &str, offset, length| match path.contains("data") {
        true => format!("{verb} {path} {}", range(offset, length)),
        false => format!("{verb} {path}"),
    };
    match request {
        DiskRequest::Write { path: file, offset, data, .. } if path.ends_with("journal") && *offset > 0 => {
            let before = &disk.contents(file)[..*offset as usize];
            let added =
                record_kinds(&[before, &data.concat()].concat()).split_off(record_kinds(before).len());
            let added = if added.is_empty() { "end marker".into() } else { added.join(" ") };
            format!("log {}", on_volume(file.volume, &added))
        }
        DiskRequest::Write { create: true, .. } => format!("create {path}"),
        DiskRequest::Write { offset, data, .. } => with_range("write", *offset, data.concat().len() as u64),
        DiskRequest::Read { offset, length, .. } => with_range("read", *offset, u64::from(*length)),
        DiskRequest::MakeDir(_) => format!("mkdir {path}"),
        DiskRequest::List(_) => format!("list {path}"),
        DiskRequest::Stamp(_) => format!("stamp {path}"),
        DiskRequest::Sync(_) | DiskRequest::SyncDir(_) => format!("sync {path}"),
        DiskRequest::Truncate { length, .. } => format!("truncate {path} {length}"),
        DiskRequest::Rename { from, to } => format!("rename {} {}", short_path(from), short_path(to)),
        DiskRequest::Remove(_) => format!("remove {path}"),
        DiskRequest::SyncAll { volume } => format!("sync volume {volume}"),
        DiskRequest::Space { volume } => format!("space {volume}"),
    }
}

pub(super) fn master_event(to: &str, message: &FromServer) -> String {
    let outcome =
        |error: &Option<String>| error.as_ref().map_or("done".into(), |why| format!("failed: {why}"));
    match message {
        FromServer::Register { knows, .. } if knows & PROBES != 0 => format!("probe {to}"),
        FromServer::Register { .. } => format!("register {to}"),
        FromServer::Heartbeat { sequence, acked, .. } => format!("heartbeat {sequence} acked {acked}"),
        FromServer::BlockReport { report, replicas, .. } => {
            format!("report {report} {:?}", replicas.iter().map(|it| it.chunk.0).collect::<Vec<_>>())
        }
        FromServer::ReplicaChanged(it) => format!("replica {} {:?} {}", it.chunk.0, it.state, it.version),
        FromServer::Vote { vote: Vote::Prefix { length, .. }, .. } => format!("vote {length}"),
        FromServer::Vote { vote: Vote::Superseded { version }, .. } => format!("vote Superseded {version}"),
        FromServer::Vote { vote, .. } => format!("vote {vote:?}"),
        FromServer::CopyDone { error, .. } => format!("copy {}", outcome(error)),
        FromServer::Checked { error, .. } => format!("check {}", outcome(error)),
        FromServer::DropDone { version, dropped, .. } => format!("dropped {version} {dropped}"),
        FromServer::TurnedAway { chunk, others, .. } => format!("rejected {} and {others} more", chunk.0),
        other => format!("{other:?}"),
    }
}
