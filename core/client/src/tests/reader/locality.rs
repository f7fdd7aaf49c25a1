//! Reads prefer the client's host and rack, and writes can ask for that host.

use super::*;
use crate::Host;

/// Opens a file on a host with these chunkservers. Servers 1 and 2 share a rack.
fn reading_on(names: &[&str], mut plan: FilePlan) -> (Fixture, HandleId) {
    for replica in plan.extents.iter_mut().flat_map(|extent| &mut extent.replicas) {
        replica.rack = replica.server.0.max(2).to_string();
    }
    let mut fixture = Fixture::with_masters(read_config(), &["m1"]);
    let names = names.iter().map(ToString::to_string).collect();
    fixture.start(ClientRequest::SetHost(Host { names, has_local_writes: false }));
    let call = fixture.start(ClientRequest::Open { path: "/f".into() });
    let request = fixture.expect_one();
    fixture.locate(&request, &plan);
    let Ok(ClientResponse::Opened { handle, .. }) = fixture.results[&call] else { panic!("not opened") };
    (fixture, handle)
}

#[test]
fn reads_prefer_the_host_and_then_its_rack() {
    let (mut fixture, handle) = reading_on(&["S1"], plan(&[&[1, 2, 3], &[2, 3, 4], &[3, 4]]));
    let preferred = [0, 1, 2].map(|extent| fixture.preferred_servers(handle, extent * EXTENT).join(" "));
    assert_eq!(preferred, ["s1", "s2", "s3 s4"]);
}

#[test]
fn servers_that_share_the_host_share_the_reads() {
    let (mut fixture, handle) = reading_on(&["s1", "s3"], plan(&[&[1, 2, 3]]));
    fixture.read(handle, 0, 32);
    let mut servers = fixture.expect_sent::<2>().map(|sent| sent.to);
    servers.sort();
    assert_eq!(servers, ["s1", "s3"]);
}

#[test]
fn local_server_that_is_slow_or_has_failed_is_avoided() {
    let mut with_slow = plan(&[&[1, 3]]);
    with_slow.extents[0].replicas[0].slow = true;
    let (mut fixture, handle) = reading_on(&["s1"], with_slow);
    assert_eq!(fixture.preferred_servers(handle, 0), ["s3"]);

    let (mut fixture, handle) = reading_on(&["s1"], plan(&[&[1, 3]]));
    fixture.read(handle, 0, 1);
    let first = fixture.expect_one();
    fixture.reject_read(&first, not_ready());
    assert_eq!(fixture.preferred_servers(handle, 0), ["s3"]);
}

#[test]
fn reads_go_elsewhere_before_the_local_server_would_reject_them() {
    let (mut fixture, handle) = reading_on(&["s1"], plan(&[&[1, 3]]));
    (0..70).for_each(|_| _ = fixture.read(handle, 0, 1));
    let sent = fixture.take_sent();
    assert_eq!(["s1", "s3"].map(|server| sent.iter().filter(|sent| sent.to == server).count()), [48, 22]);
}

#[test]
fn local_read_is_hedged_after_the_time_for_those_ahead_of_it() {
    let (mut fixture, handle) = reading_on(&["s1"], plan(&[&[1, 3]]));
    fixture.read(handle, 0, 48);
    fixture.expect_sent::<3>();
    fixture.run_timers_for(1_000);
    assert_eq!(fixture.expect_sent::<3>().map(|hedge| hedge.at), [50, 100, 150]);
}

#[test]
fn host_is_sent_only_to_open_a_chunk_for_local_writes() {
    let open_chunk = MasterRequest::OpenChunk { upload: UploadId(1), ordinal: 0, avoid: Vec::new() };
    let open_tail = MasterRequest::OpenTail { file: FILE, term: ExclusiveWriter::NONE, avoid: Vec::new() };
    let stat = MasterRequest::Stat { path: "/f".into() };
    for (has_local_writes, body, expected) in
        [(true, &open_chunk, 1), (true, &open_tail, 1), (true, &stat, 0), (false, &open_chunk, 0)]
    {
        let mut fixture = Fixture::with_masters(read_config(), &["m1"]);
        fixture.start(ClientRequest::SetHost(Host { names: vec!["s1".into()], has_local_writes }));
        fixture.start(ClientRequest::Master(body.clone()));
        let Message::MasterRequest { writer_hosts, .. } = fixture.expect_one().message else {
            panic!("no request")
        };
        assert_eq!(writer_hosts.len(), expected, "{body}");
    }
}
