//! Tests of the append state of files, and of the record of sealed tails.

use super::*;
use cairn_core_types::id::WriterId;
use cairn_core_types::message::WriterMark;

const HOUR: u64 = 3_600_000;
const MARK: WriterMark = WriterMark { writer: WriterId(5), number: 9, end: 30 };

fn seal(chunk: ChunkId, version: u32, length: u64) -> Change {
    let version = ChunkVersion(version);
    let marks = vec![MARK];
    Change::SealTail { chunk, version, length, crc: 77, marks, modified: UnixMs(500) }
}

fn append_and_seal(fixture: &mut Fixture, file: FileId, length: u64) -> ChunkId {
    let chunk = fixture.open_tail("ann", file);
    fixture.ok(seal(chunk, 1, length));
    chunk
}

#[test]
fn a_tail_is_granted_once_and_leaves_no_state_after_its_seal() {
    let mut fixture = Fixture::at_latest_level();
    let [file, other] = ["/f", "/g"].map(|path| fixture.empty_file(path));
    append_and_seal(&mut fixture, file, 10);
    let chunk = fixture.catalog.next_chunk();
    let first = fixture.apply(grant_tail("ann", file));
    assert!(matches!(first.reply, Ok(MasterReply::Tail { offset: 10, .. })));
    assert_eq!(first.events, [Event::ChunkGranted(chunk)]);
    assert_eq!(fixture.apply(grant_tail("ann", file)), Applied { events: vec![], ..first });
    assert_eq!(fixture.catalog.tail(file), Some((chunk, ChunkVersion(1), 10)));
    let second = fixture.open_tail("ann", other);
    let after = |id| fixture.catalog.tails_after(Some(id)).collect::<Vec<_>>();
    assert_eq!(after(FileId(file.0 - 1)), [(file, chunk), (other, second)]);
    assert_eq!(after(file), [(other, second)]);
    assert_eq!(fixture.catalog.open_upload_chunks().count(), 0);

    fixture.refused_for("not open", seal(chunk, 2, 10));
    fixture.refused_for("not open", seal(chunk, 1, 4_097));
    let sealed = SealedChunk { chunk, version: ChunkVersion(2), length: 4_096, crc: 77 };
    assert_eq!(fixture.events(seal(chunk, 1, 4_096)), [Event::ChunkSealed(sealed)]);
    assert_eq!((fixture.catalog.tail(file), fixture.catalog.extents_of(file)), (None, 2));

    let empty = SealedChunk { chunk: second, length: 0, ..sealed };
    assert_eq!(fixture.events(seal(second, 1, 0)), [Event::ChunkSealed(empty), removed(&[second])]);
    assert_eq!((fixture.catalog.extents_of(other), fixture.catalog.counts().open_chunks), (0, 0));
    // No query tells an idle entry from a missing one.
    let tails = format!("{:?}", fixture.catalog.tails);
    assert!(tails.contains("files: {}"), "{tails}");
}

#[test]
fn the_outcome_of_a_tail_is_retained_for_an_hour() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let first = append_and_seal(&mut fixture, file, 10);
    let sealed_at = fixture.now;
    for (age, is_retained) in [(HOUR, true), (HOUR + 1, false)] {
        let chunk = fixture.open_tail("ann", file);
        fixture.now = sealed_at + age - 1;
        fixture.ok(seal(chunk, 1, 10));
        let has =
            |chunk| fixture.catalog.tail_end(&caller("ann"), chunk, ChunkVersion(1), MARK.writer).is_some();
        assert_eq!((has(first), has(chunk)), (is_retained, true), "{age}");
    }
}

#[test]
fn the_outcome_of_a_tail_has_the_writers_own_sequence_and_a_checksum_only_for_readers() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.status_of(create("ann", "/f", 0o622)).node;
    append_and_seal(&mut fixture, file, 10);
    let chunk = append_and_seal(&mut fixture, file, 30);
    let check = |fixture: &Fixture, user, writer, crc, mark| {
        let sealed = SealedChunk { chunk, version: ChunkVersion(2), length: 30, crc };
        let end = fixture.catalog.tail_end(&caller(user), chunk, ChunkVersion(1), WriterId(writer));
        assert_eq!(end, Some(MasterReply::TailEnd { sealed, offset: 10, mark }), "{user}");
    };
    check(&fixture, "ann", 5, 77, Some(MARK));
    check(&fixture, "bob", 6, 0, None);
    fixture.erase("/f");
    check(&fixture, "ann", 5, 0, Some(MARK));
    check(&fixture, "root", 5, 77, Some(MARK));
}

#[test]
fn only_the_latest_exclusive_writer_may_append_or_release() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let take = || Change::TakeTail { identity: caller("ann"), file };
    let release =
        |user, term| Change::ReleaseTail { identity: caller(user), file, term: ExclusiveWriter(term) };
    let admitted = |fixture: &Fixture| {
        [0, 1, 2].map(|term| fixture.catalog.appendable(&caller("ann"), file, ExclusiveWriter(term)).is_ok())
    };
    assert_eq!(admitted(&fixture), [true, false, false]);
    for term in [1, 2] {
        assert_eq!(fixture.ok(take()), MasterReply::Taken(ExclusiveWriter(term)));
    }
    fixture.ok(release("ann", 1));
    fixture.refused_for("permission denied", release("bob", 2));
    fixture.refused_for("permission denied", Change::TakeTail { identity: caller("bob"), file });
    assert_eq!(admitted(&fixture), [false, false, true]);
    fixture.ok(release("ann", 2));
    assert_eq!(admitted(&fixture), [true, false, false]);
    append_and_seal(&mut fixture, file, 10);
    assert_eq!(
        fixture.ok(take()),
        MasterReply::Taken(ExclusiveWriter(3)),
        "a seal does not reset the number"
    );
}

#[test]
fn a_tail_on_several_servers_has_a_quorum_of_at_least_two() {
    for (servers, requested, quorum) in [(1, 1, 1), (2, 1, 2), (3, 1, 2), (3, 3, 3)] {
        let mut fixture = Fixture::at_latest_level();
        let options = StorageOptions { quorum: requested, ..OPTIONS };
        let create = Change::CreateFile { identity: caller("ann"), path: "/f".into(), mode: 0o644, options };
        let file = fixture.status_of(create).node;
        let members = (1..=servers).map(member).collect();
        let change =
            Change::GrantTail { identity: caller("ann"), file, term: ExclusiveWriter::NONE, members };
        let MasterReply::Tail { grant, .. } = fixture.ok(change) else { panic!() };
        assert_eq!((grant.quorum, grant.replication), (quorum, 3));
        assert_eq!(fixture.catalog.chunk(grant.chunk).unwrap().is_granted_below_target(), servers < 3);
    }
}

#[test]
fn a_grant_that_a_class_change_leaves_without_a_quorum_can_be_retried() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let chosen_before = grant_tail("ann", file);
    fixture.ok(set_class("ann", "/f", ClassSetting { replicas: 7, ..SCRATCH }));
    assert!(matches!(fixture.apply(chosen_before).reply, Err(MasterError::Busy(_))));
    let members = (1..=4).map(member).collect();
    fixture.ok(Change::GrantTail { identity: caller("ann"), file, term: ExclusiveWriter::NONE, members });
}

#[test]
fn a_tail_that_is_sealed_in_the_trash_counts_for_its_entry() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let file = fixture.empty_file("/d/f");
    let chunk = fixture.open_tail("ann", file);
    let entry = fixture.discard("/d");
    fixture.refused_for("no such file", grant_tail("ann", file));
    assert_eq!(fixture.catalog.may_seal(&caller("ann"), file), Ok(()));
    assert!(fixture.catalog.may_seal(&caller("bob"), file).is_err());
    fixture.ok(seal(chunk, 1, 10));
    assert_eq!(fixture.catalog.space(), Space { trash: 30, ..Space::default() });
    assert_eq!(fixture.events(reclaim(entry)), [removed(&[chunk])]);
    assert_eq!(fixture.catalog.space(), Space::default());
}

#[test]
fn reclaiming_a_file_removes_its_open_tail() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let chunk = fixture.open_tail("ann", file);
    assert_eq!(fixture.erase("/f"), [removed(&[chunk])]);
    assert_eq!(fixture.catalog.counts(), Counts::default());
    assert_eq!(fixture.catalog.open_tails().count(), 0);
}

#[test]
fn a_seal_keeps_the_time_of_a_later_change_of_attributes() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let chunk = fixture.open_tail("ann", file);
    let modified = UnixMs(fixture.now + 10);
    fixture.now += 100;
    fixture.ok(chmod("ann", "/f", 0o600));
    let changed = UnixMs(fixture.now);
    fixture.ok(Change::SealTail {
        chunk,
        version: ChunkVersion(1),
        length: 1,
        crc: 0,
        marks: vec![],
        modified,
    });
    let status = fixture.catalog.stat(&caller("ann"), "/f").unwrap();
    assert_eq!((status.modified, status.changed), (modified, changed));
}
