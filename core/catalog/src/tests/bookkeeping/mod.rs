//! Tests of the events, counters and indexes of the catalog, and of the state that it releases.

mod chunks;
mod classes;
mod inheritance;
mod packs;
mod queries;
mod schedules;
mod sessions;
mod stripes;
mod tails;
mod trash;

use super::*;
use cairn_core_types::levels;
use cairn_core_types::message::{Edit, Edited, Keeping, Piece, StorageClass};

/// Applies a change that must succeed, and returns its events.
#[track_caller]
fn events(fixture: &mut Fixture, change: Change) -> Vec<Event> {
    let applied = fixture.apply(change);
    applied.reply.unwrap();
    applied.events
}

fn removed(chunks: &[ChunkId]) -> Event {
    Event::ChunksRemoved { chunks: chunks.to_vec(), at_once: false }
}

fn retargeted(chunks: &[ChunkId]) -> Event {
    Event::TargetsChanged(chunks.to_vec())
}

fn id_of(fixture: &Fixture, path: &str) -> FileId {
    fixture.catalog.file_at(path).unwrap()
}

fn empty_file(fixture: &mut Fixture, path: &str) -> FileId {
    fixture.status_of(create("ann", path, 0o644)).node
}

fn one_chunk(fixture: &mut Fixture, path: &str, length: u64) -> ChunkId {
    fixture.put("ann", path, length, false)[0]
}

/// Moves `path` to the trash, and returns its entry.
fn discard(fixture: &mut Fixture, path: &str) -> TrashId {
    let MasterReply::Trashed(entry) = fixture.ok(delete("ann", path, true)) else { panic!() };
    entry
}

fn reclaim(entry: TrashId) -> Change {
    Change::ReclaimTrash { entry, budget: 100 }
}

/// Deletes and reclaims `path`, and returns the events of reclaiming.
fn erase(fixture: &mut Fixture, path: &str) -> Vec<Event> {
    let entry = discard(fixture, path);
    events(fixture, reclaim(entry))
}

fn purge(entry: TrashId) -> Change {
    Change::PurgeTrash { identity: caller("ann"), entries: vec![entry] }
}

fn expired_now(fixture: &Fixture) -> Vec<TrashId> {
    fixture.catalog.expired_trash(UnixMs(fixture.now), u64::MAX, 100)
}

fn concat(sources: &[&str], to: &str) -> Change {
    let sources = sources.iter().map(|source| source.to_string()).collect();
    Change::Concat {
        identity: caller("ann"),
        sources,
        to: to.into(),
        replace: true,
        mode: 0o644,
        undelete_ms: DAY,
    }
}

fn end_pack(pack: FileId) -> Change {
    Change::EndPack { identity: caller("ann"), pack }
}

fn piece(at: u64, length: u32) -> Piece {
    Piece { at, length, crc: 7 }
}

fn edit(pack: FileId, edits: &[Edit]) -> Change {
    Change::Edit { identity: caller("ann"), pack, edits: edits.to_vec(), undelete_ms: DAY }
}

fn standard(replicas: u8) -> Keeping {
    Keeping { class: StorageClass::Standard, replicas }
}

const SCRATCH: Keeping = Keeping { class: StorageClass::Scratch, replicas: 1 };

fn set_class(path: &str, keeping: Option<Keeping>) -> Change {
    Change::SetClass { identity: caller("ann"), path: path.into(), keeping }
}

fn set_cold(path: &str, after_ms: u64, at_once: bool) -> Change {
    Change::SetCold { identity: caller("ann"), path: path.into(), replicas: 3, after_ms, at_once }
}

/// Applies the record that the class scan logs for `paths`, and returns its events.
fn scan(fixture: &mut Fixture, paths: &[&str]) -> Vec<Event> {
    let files = paths.iter().map(|path| id_of(fixture, path)).collect();
    events(fixture, Change::SetGoals { files, chunks: Vec::new() })
}

fn target(fixture: &Fixture, chunk: ChunkId) -> Keeping {
    fixture.catalog.chunk(chunk).unwrap().keeping()
}

fn snapshot(path: &str) -> Change {
    Change::Snapshot { identity: caller("ann"), path: path.into(), name: "s".into(), by_schedule: false }
}
