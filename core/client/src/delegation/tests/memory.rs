//! The attributes and timestamps that memory reports, which must be those that the master stores later.

use super::*;
use cairn_core_types::message::{CreationMode, Piece, SKEW_MS};

fn times(fixture: &mut Fixture, file: u64) -> (UnixNs, UnixNs) {
    let status = fixture.status(stat_file(file));
    (status.modified_at(), status.changed_at())
}

/// Lets a millisecond pass and returns the master's clock.
fn advance_clock(fixture: &mut Fixture) -> UnixNs {
    fixture.advance_ms(1);
    fixture.clock().into()
}

fn add_nanos(time: UnixNs, nanos: i128) -> UnixNs {
    UnixNs::from_nanos(time.as_nanos() + nanos)
}

#[test]
fn new_nodes_get_consecutive_ids_and_the_attributes_of_their_kind() {
    let mut fixture = Fixture::holding();
    let node = |fixture: &Fixture, at, id, entries| FileStatus {
        modified: fixture.clock(),
        names: 1,
        ..fixture.entry(&path(at), id, entries)
    };
    let file = FileStatus {
        mode: 0o640,
        replication: 3,
        chunk_bytes: 1 << 20,
        ..node(&fixture, "101/a", 1000, None)
    };
    let masked = CreationMode::encode(0o666, 0o027);
    assert_eq!(fixture.status(create_node("101/a", masked, FileKind::Regular, "")), file);
    assert_eq!(fixture.status(stat("101/a")), file);
    assert_eq!(fixture.status(create("101/d/")), node(&fixture, "101/d/", 1001, Some(0)));
    let link = FileStatus {
        kind: FileKind::Link,
        notes: "a".into(),
        mode: 0o777,
        ..node(&fixture, "101/l", 1002, None)
    };
    assert_eq!(fixture.status(create_node("101/l", 0o777, FileKind::Link, "a")), link);
}

#[test]
fn listing_is_paged_in_name_order() {
    let mut fixture = Fixture::holding();
    ["101/c", "101/a", "101/b"].into_iter().for_each(|at| drop(fixture.call_ok(create(at))));
    for (after, limit, names, has_more) in
        [(None, 3, "abc", false), (None, 2, "ab", true), (None, 0, "a", true), (Some("a"), 9, "bc", false)]
    {
        let request = MasterRequest::List { path: path("101"), after: after.map(String::from), limit };
        let ClientResponse::Master(MasterReply::Entries { entries, more }) = fixture.call_ok(master(request))
        else {
            panic!("not a listing")
        };
        assert_eq!(
            (entries.iter().map(|entry| &*entry.path).collect::<String>(), more),
            (names.into(), has_more)
        );
    }
}

#[test]
fn changes_of_names_update_their_directories_and_drop_removed_files() {
    let mut fixture = Fixture::with_file();
    let created = times(&mut fixture, 1000).0;
    fixture.call_ok(create("101/d/"));
    fixture.call_ok(create("1001/b"));
    let lengths =
        |fixture: &mut Fixture| [101, 1001].map(|directory| fixture.status(stat_file(directory)).length);
    assert_eq!(lengths(&mut fixture), [2, 1]);
    let moved = advance_clock(&mut fixture);
    fixture.call_ok(rename("101/a", "1001/b"));
    assert_eq!((lengths(&mut fixture), fixture.status(stat("1001/b")).node), ([1, 1], FileId(1000)));
    assert_eq!(
        [101, 1001, 1000].map(|node| times(&mut fixture, node)),
        [(moved, moved), (moved, moved), (created, moved)]
    );
    let removed = advance_clock(&mut fixture);
    fixture.call_ok(unlink("1001/b"));
    assert_eq!((lengths(&mut fixture), times(&mut fixture, 1001)), ([1, 0], (removed, removed)));
    fixture.call_ok(rmdir("101/d"));
    assert_eq!([1000, 1001, 1002].map(|node| fixture.call_now(stat_file(node))), [None, None, None]);
}

#[test]
fn change_time_follows_changes_of_names_only_in_an_upgraded_log() {
    for level in [levels::ERASURE_CODING, levels::PRECISE_TIMES] {
        let mut fixture = Fixture::new().with_new_directory(level, |_| {});
        let first = fixture.clock();
        fixture.call_ok(create("101/a"));
        fixture.call_ok(chmod(101, 0o777));
        fixture.advance_ms(1);
        fixture.call_ok(rename("101/a", "101/b"));
        let expected = if level == levels::PRECISE_TIMES { [fixture.clock(); 2] } else { [first, UnixMs(0)] };
        assert_eq!([101, 1000].map(|node| fixture.status(stat_file(node)).changed), expected);
        fixture.ms_until_sent("steps");
        assert!(
            fixture.steps().iter().all(|step| step.precise.is_some() == (level == levels::PRECISE_TIMES))
        );
    }
}

#[test]
fn only_an_edit_that_replaces_bytes_takes_a_new_content_id() {
    let mut fixture = Fixture::with_file();
    let cut_to = |length| FileEdit::Cut { length };
    let mut modified = times(&mut fixture, 1000).0;
    for (edits, offset, length, content, is_modified) in [
        (vec![data_at(0, "abcd")], 0, 4, 1000, true),
        (vec![FileEdit::Append { data: "ef".into() }], 4, 6, 1000, true),
        (vec![data_at(1, "x")], 1, 6, 1001, true),
        (vec![data_at(5, "xyz"), data_at(0, "x")], 5, 8, 1003, true),
        (vec![cut_to(9)], 8, 8, 1003, false),
        (vec![cut_to(3), data_at(3, "x")], 3, 4, 1004, true),
        (vec![cut_to(0)], 0, 0, 1005, true),
    ] {
        let now = advance_clock(&mut fixture);
        let content = FileId(content);
        assert_eq!(
            fixture.call_ok(edit(1000, &edits)),
            ClientResponse::Edited { offset, length, content },
            "{edits:?}"
        );
        modified = if is_modified { now } else { modified };
        let status = fixture.status(stat_file(1000));
        assert_eq!((status.id, status.length, status.extents), (content, length, u32::from(length > 0)));
        assert_eq!(status.modified_at(), modified, "{edits:?}");
    }
    assert_eq!(fixture.status(create("101/b")).node, FileId(1006));
}

#[test]
fn write_is_split_into_pieces_that_fit_a_chunk() {
    let mut fixture =
        Fixture::new().with_new_directory(levels::QUOTAS, |delegation| delegation.options.chunk_bytes = 4);
    fixture.call_ok(create("101/a"));
    fixture.commit();
    fixture.call_ok(write(1000, 0, "abcdefghi"));
    fixture.advance_ms(25);
    ["begin", "open", "append 4", "append 4", "append 1"]
        .into_iter()
        .for_each(|request| fixture.succeed(request));
    let edits = [(0, "abcd"), (4, "efgh"), (8, "i")].map(|(at, data)| {
        let piece = Piece { at, length: data.len() as u32, crc: crc32fast::hash(data.as_bytes()) };
        Edit::Write { file: FileId(1000), offset: at, piece }
    });
    assert_eq!(fixture.steps()[0].change, DelegatedChange::Edits { edits: edits.into() });
}

#[test]
fn file_leaves_memory_beyond_4_mib_or_1000_edits() {
    let mut fixture = Fixture::with_file();
    let large = FileEdit::Append { data: vec![0; 4 << 20].into() };
    assert_eq!(fixture.handling(edit(1000, &[large])), Handling::Served);
    assert_eq!(fixture.handling(write(1000, 4 << 20, "x")), Handling::ForwardedAfterCommit);
    let mut fixture = Fixture::with_file();
    (0..20).for_each(|_| drop(fixture.call_ok(edit(1000, &vec![FileEdit::Cut { length: 0 }; 50]))));
    assert_eq!(fixture.handling(truncate(1000, 0)), Handling::ForwardedAfterCommit);
}

#[test]
fn time_of_a_write_is_taken_if_plausible_and_never_moves_the_change_time_back() {
    let skew = i128::from(SKEW_MS) * 1_000_000;
    for (offset, is_taken) in [(5, true), (-skew, true), (-skew - 1, false), (skew, true), (skew + 1, false)]
    {
        let mut fixture = Fixture::with_file();
        let created = times(&mut fixture, 1000).1;
        let now = advance_clock(&mut fixture);
        fixture
            .call_ok(edit(1000, &[data_at(0, "x"), FileEdit::StampNs { modified: add_nanos(now, offset) }]));
        let modified = if is_taken { add_nanos(now, offset) } else { now };
        assert_eq!(times(&mut fixture, 1000), (modified, modified.max(created)), "{offset}");
    }
    let mut fixture = Fixture::with_file();
    fixture.call_ok(write(1000, 0, "abc"));
    let modified = UnixMs(fixture.clock().0 + 7);
    let response = fixture.call_ok(edit(1000, &[FileEdit::Stamp { modified }]));
    assert_eq!(response, ClientResponse::Edited { offset: 3, length: 3, content: FileId(1000) });
    assert_eq!(times(&mut fixture, 1000).0, modified.into());
}

#[test]
fn attributes_change_only_as_requested_and_precise_times_travel_with_the_step() {
    let mut fixture = Fixture::as_user("root").with_new_directory(levels::PRECISE_TIMES, |_| {});
    let created = fixture.status(create("101/a")).modified_at();
    fixture.commit();
    let now = advance_clock(&mut fixture);
    let status = fixture.status(set_attributes(1000, Some(0o666), Some("bob"), Some("audit")));
    assert_eq!((status.mode, &*status.owner, &*status.group), (0o666, "bob", "audit"));
    assert_eq!((fixture.status(stat_file(1000)), times(&mut fixture, 1000)), (status, (created, now)));
    let precise = add_nanos(created, 5);
    for (requested, expected) in
        [(precise, precise), (created, created), (cairn_core_types::time::NOW.into(), now)]
    {
        let status = fixture.status(set_mtime(1000, requested));
        assert_eq!((status.mode, status.modified_at(), status.changed_at()), (0o666, expected, now));
    }
    fixture.ms_until_sent("steps");
    let sent: Vec<_> = fixture.steps().iter().map(|step| step.precise.unwrap().modified).collect();
    assert_eq!(sent, [None, Some(precise), None, None]);
}

#[test]
fn host_clock_is_used_if_the_master_would_accept_it() {
    let skew = i128::from(SKEW_MS) * 1_000_000;
    for (level, is_precise, ahead, expected) in [
        (levels::PRECISE_TIMES, true, 2_000_005, 2_000_005),
        (levels::PRECISE_TIMES, false, 2_000_005, 2_000_000),
        (levels::ERASURE_CODING, true, 2_000_005, 2_000_000),
        (levels::PRECISE_TIMES, true, skew + 1, 0),
    ] {
        let mut fixture = Fixture::new().with_new_directory(level, |_| {});
        let master_time = advance_clock(&mut fixture);
        fixture.delegated.host_clock =
            Some((add_nanos(master_time, ahead - i128::from(fixture.now.0)), is_precise));
        assert_eq!(
            fixture.status(create("101/a")).modified_at(),
            add_nanos(master_time, expected),
            "{level} {ahead}"
        );
    }
}

#[test]
fn renewal_moves_the_clock_only_forward() {
    for (clock_skew_ms, expected) in [(50, 50), (-50, 0)] {
        let mut fixture = Fixture::holding();
        fixture.renewal = None;
        fixture.ms_until_sent("renew");
        let clock = UnixMs(fixture.clock().0.saturating_add_signed(clock_skew_ms));
        fixture.respond("renew", reply(MasterReply::Renewed { back: false, clock }));
        fixture.advance_ms(10);
        assert_eq!(fixture.status(create("101/a")).modified.0, fixture.clock().0 + expected);
    }
}
