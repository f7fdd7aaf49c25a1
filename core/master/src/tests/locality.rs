//! Listings with blocks, and replicas on the writer's host.

use super::*;

fn list_as(f: &mut Fixture, user: &str, after: Option<&str>) -> LocatedPage {
    let request = MasterRequest::ListLocated { path: "/".into(), after: after.map(Into::into), limit: 1_000 };
    match f.rig.call_as(70, user, request) {
        Ok(MasterReply::LocatedEntries(page)) => page,
        other => panic!("a page, not {other:?}"),
    }
}

/// Returns the length and the sorted servers of each block.
fn blocks(entry: &LocatedEntry) -> Vec<(u64, Vec<u64>)> {
    let describe = |block: &Block| {
        let mut servers: Vec<u64> = block.servers.iter().map(|server| server.0).collect();
        servers.sort_unstable();
        (block.length, servers)
    };
    entry.blocks.iter().map(describe).collect()
}

#[test]
fn listing_names_each_server_once_and_none_for_an_unreadable_file() {
    let mut f = Fixture::new("abab", config());
    f.files(9, &[&[1, 2], &[2, 3], &[4]]);
    f.rig.mkdir("/d").unwrap();
    f.rig.call(MasterRequest::Chmod { path: "/2".into(), mode: 0o600 }).unwrap();
    let page = list_as(&mut f, "guest", None);
    let expected =
        [[(9, [1, 2].into())].into(), [(9, [2, 3].into())].into(), [(9, Vec::new())].into(), Vec::new()];
    assert_eq!(page.entries.iter().map(blocks).collect::<Vec<_>>(), expected);
    let servers = page.servers.iter().map(|server| format!("{} {}", server.address, server.rack));
    assert_eq!(servers.collect::<Vec<_>>(), ["cs1 a", "cs2 b", "cs3 a"]);
}

#[test]
fn listing_waits_for_the_length_of_an_open_tail() {
    let (mut rig, _, grant) = Rig::with_log(3);
    let request = rig.send_request(MasterRequest::ListLocated { path: "/".into(), after: None, limit: 9 });
    assert_eq!(rig.take_result(request), None);
    report_length(&mut rig, &grant, 77);
    let Some(Ok(MasterReply::LocatedEntries(page))) = rig.take_result(request) else { panic!("a page") };
    assert_eq!(page.entries[0].status.length, 77);
    assert_eq!(blocks(&page.entries[0]), [(77, [1, 2, 3].into())]);
}

#[test]
fn page_ends_at_its_budget_of_extents_and_skips_those_of_huge_files() {
    let mut f = Fixture::new("a", config());
    f.file("/0", 9, &[1]);
    let mut concat = |to: &str, source: &str, count: usize| {
        let sources = alloc::vec![source.into(); count];
        f.rig.call(MasterRequest::Concat { sources, to: to.into(), replace: false, mode: 0o644 }).unwrap();
    };
    concat("/2", "/0", 1_000);
    concat("/1-huge", "/2", 2);
    concat("/3", "/2", 1);
    concat("/4", "/2", 1);
    let page = list_as(&mut f, "root", None);
    let lengths = page.entries.iter().map(|entry| entry.blocks.iter().map(|block| block.length).collect());
    assert_eq!(lengths.collect::<Vec<Vec<u64>>>(), [&[9][..], &[], &[9_000], &[9_000]]);
    assert!(page.more);
    assert!(!list_as(&mut f, "root", Some("3")).more);
}

/// Opens a chunk or a tail for a writer on the host of server 1, and returns its servers.
fn place_beside_first(f: &mut Fixture, number: u64, avoid: &[ServerId]) -> Vec<u64> {
    let path = format!("/{number}");
    let avoid = avoid.to_vec();
    let body = if number.is_multiple_of(2) {
        let (upload, _) = f.rig.begin_upload(&path, false, options_with_quorum(2));
        MasterRequest::OpenChunk { upload, ordinal: 0, avoid }
    } else {
        let file = f.rig.create(&path, options_with_quorum(2));
        MasterRequest::OpenTail { file, term: ExclusiveWriter::NONE, avoid }
    };
    let message = Message::MasterRequest {
        client: ClientId(9),
        request: RequestId(1 + number),
        identity: root(),
        stale_ms: 0,
        time: None,
        age_ms: 0,
        writer_hosts: ["10.0.0.1".into(), "CS1".into()].into(),
        body,
    };
    f.rig.message(conn(70), message);
    match f.rig.last_result(70) {
        Ok(MasterReply::Grant(grant) | MasterReply::Tail { grant, .. }) => members(&grant),
        other => panic!("a grant, not {other:?}"),
    }
}

#[test]
fn server_on_the_writers_host_is_the_primary_and_racks_still_differ() {
    let mut f = Fixture::new("aaaabbbccc", config());
    for number in 0..12 {
        let servers = place_beside_first(&mut f, number, &[]);
        assert!(matches!(servers[..], [1, 5..=7, 8..=10] | [1, 8..=10, 5..=7]), "{servers:?}");
    }
}

#[test]
fn server_on_the_writers_host_is_skipped_if_it_is_full_slow_gone_or_avoided() {
    let faults: [fn(&mut Fixture); 4] =
        [|f| f.fill(1, 990), |f| f.slow_down(1), |f| f.stop(1), |f| f.drain(1)];
    for fault in faults {
        let mut f = Fixture::new("aaaaa", config());
        fault(&mut f);
        f.run(STEP);
        assert!(!place_beside_first(&mut f, 0, &[]).contains(&1));
    }
    let mut f = Fixture::new("aaaaa", config());
    assert!(!place_beside_first(&mut f, 0, &[ServerId(1)]).contains(&1));
}
