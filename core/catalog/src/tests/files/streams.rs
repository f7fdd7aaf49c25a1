//! Tests of the leases of streams.

use super::*;
use cairn_core_types::message::StreamOpening::{self, Append, Create, Replace};

const FIRST: ExclusiveWriter = ExclusiveWriter(ExclusiveWriter::STREAM.0 | 1);
const SECOND: ExclusiveWriter = ExclusiveWriter(ExclusiveWriter::STREAM.0 | 2);
const TAKEN: &str = "is being written by another client";
const FENCED: &str = "has expired or is held";

fn open(user: &str, opening: StreamOpening, holder: FileId, term: ExclusiveWriter) -> Change {
    let identity = caller(user);
    Change::OpenStream {
        identity,
        path: "/f".into(),
        opening,
        mode: 0o644,
        options: OPTIONS,
        holder,
        term,
        undelete_ms: DAY,
    }
}

fn close(user: &str, file: FileId, term: ExclusiveWriter) -> Change {
    Change::CloseStream { identity: caller(user), file, term }
}

fn tail(file: FileId, term: ExclusiveWriter) -> Change {
    Change::GrantTail { identity: caller("ann"), file, term, members: vec![member(1), member(2)] }
}

/// Returns a catalog in which `ann` has the stream `FIRST` on `/f`, with its holder and its file.
fn with_stream() -> (Fixture, FileId, FileId) {
    let mut fixture = Fixture::at_latest_level();
    let holder = fixture.pack("ann");
    let file = fixture.status_of(open("ann", Create, holder, FIRST)).node;
    (fixture, holder, file)
}

#[test]
fn a_lease_keeps_other_writers_out_until_its_stream_is_closed() {
    let (mut fixture, holder, file) = with_stream();
    fixture.refused_for(TAKEN, open("ann", Create, holder, SECOND));
    fixture.refused_for(TAKEN, open("ann", Append, holder, SECOND));
    fixture.refused_for(TAKEN, grant_tail("ann", file));
    fixture.refused_for(FENCED, close("ann", file, SECOND));
    fixture.refused_for("permission denied", close("bob", file, ExclusiveWriter::NONE));
    let cut = fixture.edit("ann", holder, vec![Edit::Cut { file, length: 0 }]);
    assert!(matches!(cut[..], [Edited::Refused(MasterError::Taken { .. })]), "{cut:?}");
    assert!(fixture.checkpointed().may_block_others(holder));

    fixture.ok(close("ann", file, FIRST));
    assert!(fixture.catalog.leases.is_empty() && !fixture.catalog.is_session(holder));
    fixture.refused_for("exists", open("ann", Create, holder, SECOND));
    assert_eq!(fixture.status_of(open("ann", Append, holder, SECOND)).node, file);
    fixture.refused_for(FENCED, tail(file, FIRST));
}

#[test]
fn a_stream_needs_a_holder_of_its_own_a_stream_number_and_write_permission() {
    let (mut fixture, holder, file) = with_stream();
    fixture.ok(close("ann", file, FIRST));
    let bobs = fixture.pack("bob");
    fixture.refused_for("permission denied", open("bob", Append, bobs, FIRST));
    fixture.refused_for("permission denied", open("ann", Append, bobs, FIRST));
    fixture.refused_for("not the number of a stream", open("ann", Append, holder, ExclusiveWriter(1)));
}

#[test]
fn a_lease_outlasts_the_write_permission() {
    let (mut fixture, _, file) = with_stream();
    fixture.ok(chown("root", "/f", Some("bob"), None));
    fixture.ok(chmod("root", "/f", 0));
    fixture.ok(tail(file, FIRST));
    fixture.ok(close("ann", file, FIRST));
    fixture.refused_for("permission denied", close("ann", file, ExclusiveWriter::NONE));
}

#[test]
fn a_tail_is_abandoned_however_its_stream_loses_the_lease() {
    let endings: [fn(FileId, FileId) -> Change; 3] = [
        |holder, _| end_pack(holder),
        |_, file| close("root", file, ExclusiveWriter::NONE),
        |_, file| Change::TakeTail { identity: caller("ann"), file },
    ];
    for ending in endings {
        let (mut fixture, holder, file) = with_stream();
        let MasterReply::Tail { grant, .. } = fixture.ok(tail(file, FIRST)) else { panic!("a tail") };
        assert!(!fixture.catalog.has_abandoned_tail(file));
        fixture.ok(ending(holder, file));
        assert!(fixture.checkpointed().has_abandoned_tail(file));
        fixture.refused_for(FENCED, tail(file, FIRST));
        fixture.seal_tail(grant.chunk, 7);
        assert!(!fixture.catalog.has_abandoned_tail(file) && fixture.catalog.leases.is_empty());
    }
}

#[test]
fn a_replaced_file_fails_its_stream_and_leaves_no_lease() {
    let (mut fixture, holder, old) = with_stream();
    let new = fixture.status_of(open("ann", Replace, holder, SECOND)).node;
    assert_ne!(old, new);
    assert_eq!(fixture.ok(close("ann", old, FIRST)), MasterReply::Done);
    fixture.erase("/f");
    assert!(fixture.catalog.leases.is_empty());
}

#[test]
fn only_the_current_stream_can_store_its_data_in_a_pack() {
    let (mut fixture, _, file) = with_stream();
    let (pack, _) = fixture.open_pack("ann");
    for (term, length) in [(SECOND, 0), (FIRST, 10), (FIRST, 10)] {
        fixture.edit("ann", pack, vec![Edit::CloseStream { file, term }, append(file, 10)]);
        assert_eq!(fixture.catalog.length_of(file), length);
    }
    assert!(fixture.catalog.leases.is_empty());
}
