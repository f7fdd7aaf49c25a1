//! Tests of reads.

use super::*;

fn cluster_with_file(count: usize) -> Cluster {
    let mut cluster = Cluster::healthy();
    cluster.put("/a", &bytes(count), 64).expect("put");
    cluster
}

#[test]
fn any_range_is_read_across_chunk_boundaries() {
    let data = bytes(450);
    let mut cluster = cluster_with_file(450);
    let (handle, length) = cluster.open("/a");
    assert_eq!(length, 450);
    for (offset, count) in [(0, 450), (99, 2), (100, 100), (150, 250), (449, 10), (450, 5), (9_999, 1)] {
        let end = (offset + count).min(450).max(offset.min(450));
        let expected = &data[offset.min(450)..end];
        assert_eq!(cluster.read(handle, offset as u64, count as u32).unwrap(), expected);
    }
}

#[test]
fn upper_bound_is_not_taken_for_the_end_of_a_file_that_has_outgrown_it() {
    let mut cluster = cluster_with_file(450);
    cluster.length_bound = Some(350);
    let (handle, length) = cluster.open("/a");
    assert_eq!(length, 350);
    cluster.length_bound = None;
    assert_eq!(cluster.read(handle, 0, 349).unwrap(), bytes(450)[..349]);
    for (offset, count) in [(0, 350), (300, 100), (350, 1)] {
        let read = cluster.read(handle, offset, count);
        assert!(read.as_ref().is_err_and(|reason| reason.contains("unknown")), "{offset}+{count}: {read:?}");
    }
}

#[test]
fn reads_are_bounded_and_spread() {
    let mut cluster = cluster_with_file(90);
    let before = cluster.sent.len();
    assert_eq!(cluster.get("/a").unwrap(), bytes(90));
    for server in ["s1", "s2", "s3"] {
        assert!(
            cluster.sent[before..].iter().any(|(to, message)| &*to.0 == server && is_read(message)),
            "{server} idle"
        );
    }
}

#[test]
fn long_read_uses_the_configured_parallelism() {
    let mut cluster = cluster_with_file(90);
    let (handle, _) = cluster.open("/a");
    cluster.read(handle, 89, 1).unwrap();
    cluster.set_script(|_, message| if is_read(message) { Delivery::Lost } else { Delivery::Delivered });
    let before = cluster.count(is_read);
    cluster.call(ClientRequest::Read { handle, offset: 0, length: 80 });
    cluster.drain();
    assert_eq!(cluster.count(is_read) - before, Cluster::config().parallel_reads as usize);
}

#[test]
fn a_dead_replica_costs_one_failure_and_no_data() {
    for delivery in [Delivery::Broken, Delivery::Lost, Delivery::Failed(ChunkError::UnknownChunk(ChunkId(1)))]
    {
        let mut cluster = cluster_with_file(300);
        let fault = delivery.clone();
        cluster.set_script(move |to, message| {
            if &*to.0 == "s2" && is_read(message) { delivery.clone() } else { Delivery::Delivered }
        });
        assert_eq!(cluster.get("/a").unwrap(), bytes(300), "{fault:?}");
    }
}

#[test]
fn a_corrupt_replica_is_reported_and_another_serves() {
    let mut cluster = cluster_with_file(40);
    cluster.set_script(|to, message| {
        let error = ChunkError::DataCorrupt { chunk: ChunkId(3), offset: 0 };
        if &*to.0 == "s1" && is_read(message) { Delivery::Failed(error) } else { Delivery::Delivered }
    });
    assert_eq!(cluster.get("/a").unwrap(), bytes(40));
    cluster.drain();
    let reported = cluster.count(
        |message| matches!(body(message), Some(MasterRequest::ReportBadReplica { server, .. }) if *server == ServerId(1)),
    );
    assert!(reported > 0);
}

#[test]
fn replicas_that_come_back_are_found_again() {
    let mut cluster = cluster_with_file(300);
    let mut failures = 0;
    cluster.set_script(move |_, message| {
        failures += usize::from(is_read(message));
        if is_read(message) && failures <= 12 { Delivery::Broken } else { Delivery::Delivered }
    });
    assert_eq!(cluster.get("/a").unwrap(), bytes(300));
    assert!(cluster.count(|message| matches!(body(message), Some(MasterRequest::LocateFile { .. }))) > 0);
}

#[test]
fn unreadable_chunk_fails_at_the_deadline() {
    let mut cluster = cluster_with_file(40);
    cluster.set_script(|_, message| if is_read(message) { Delivery::Broken } else { Delivery::Delivered });
    let error = cluster.get("/a").unwrap_err();
    assert!(error.contains("replicas could be read"), "{error}");
    assert!((60..70).contains(&(cluster.now.0 / 1_000_000_000)), "gave up at {}", cluster.now);
}

#[test]
fn silently_dead_connections_are_replaced_before_the_deadline() {
    let mut cluster = cluster_with_file(300);
    cluster.dead = (0..=3).map(|server| Address::new(&std::format!("s{server}"))).collect();
    assert_eq!(cluster.get("/a").unwrap(), bytes(300));
    assert!((30..60).contains(&(cluster.now.0 / 1_000_000_000)), "read at {}", cluster.now);
}

#[test]
fn late_and_duplicate_read_responses_are_ignored() {
    let mut cluster = cluster_with_file(300);
    cluster.set_script(|_, _| Delivery::DuplicateResponse);
    assert_eq!(cluster.get("/a").unwrap(), bytes(300));
}

/// Makes reads fail until the client requests fresh locations.
fn fail_reads_until_relocated(cluster: &mut Cluster) {
    let mut located = false;
    cluster.set_script(move |_, message| {
        located |= matches!(body(message), Some(MasterRequest::LocateFile { .. }));
        if is_read(message) && !located { Delivery::Broken } else { Delivery::Delivered }
    });
}

#[test]
fn read_succeeds_when_compaction_splits_its_extent() {
    for step in [7, 16, 33, 89] {
        let mut cluster = cluster_with_file(90);
        let (handle, _) = cluster.open("/a");
        cluster.compact_file("/a", step);
        fail_reads_until_relocated(&mut cluster);
        assert_eq!(cluster.read(handle, 0, 90).as_deref(), Ok(&bytes(90)[..]), "{step}");
    }
}

#[test]
fn open_file_stays_readable_after_it_is_replaced() {
    let mut cluster = cluster_with_file(40);
    let (handle, _) = cluster.open("/a");
    let old = cluster.files["/a"].0;
    cluster.put("/a", &bytes(90)[50..], 64).expect("replace");
    fail_reads_until_relocated(&mut cluster);
    assert_eq!(cluster.read(handle, 0, 40).unwrap(), bytes(40), "the old contents");
    cluster.contents_by_id.remove(&old);
    fail_reads_until_relocated(&mut cluster);
    let error = cluster.read(handle, 0, 40).unwrap_err();
    // The error must not be "not found": the path always had a file.
    assert!(error.starts_with("/a was replaced or removed since it was opened"), "{error}");
}

#[test]
fn locate_falls_back_to_the_path_on_an_older_master() {
    let mut cluster = cluster_with_file(40);
    let (handle, _) = cluster.open("/a");
    let mut located = false;
    cluster.set_script(move |_, message| match body(message) {
        Some(MasterRequest::LocateFile { .. }) => Delivery::Refused(MasterError::Protocol("unknown".into())),
        Some(MasterRequest::Locate { .. }) => {
            located = true;
            Delivery::Delivered
        }
        _ if is_read(message) && !located => Delivery::Broken,
        _ => Delivery::Delivered,
    });
    assert_eq!(cluster.read(handle, 0, 40).unwrap(), bytes(40));
    assert!(cluster.count(|message| matches!(body(message), Some(MasterRequest::Locate { .. }))) > 1);
}

#[test]
fn handle_keeps_the_identity_that_opened_it() {
    let mut cluster = cluster_with_file(40);
    let ann = Identity { user: "ann".into(), groups: Vec::new() };
    let as_ann =
        |request| ClientRequest::As { identity: ann.clone(), request: std::boxed::Box::new(request) };
    let opened = cluster.call_and_wait(as_ann(ClientRequest::Open { path: "/a".into() }));
    let Ok(ClientResponse::Opened { handle, .. }) = opened else { panic!("{opened:?}") };
    fail_reads_until_relocated(&mut cluster);
    cluster.read(handle, 0, 40).unwrap();
    let options = StorageOptions::default();
    let create = ClientRequest::Create { path: "/b".into(), replace: false, mode: 0o644, options };
    let created = cluster.call_and_wait(as_ann(create));
    let Ok(ClientResponse::Created { handle, .. }) = created else { panic!("{created:?}") };
    cluster.write(handle, &bytes(250)).unwrap();
    cluster.call_and_wait(ClientRequest::Close { handle }).unwrap();
    cluster.get("/a").unwrap();
    let mut requests = Vec::new();
    for (_, message) in &cluster.sent {
        if let Message::MasterRequest { identity, body, .. } = message {
            requests.push((identity.user.as_str(), body));
        }
    }
    let users_of = |is_match: &dyn Fn(&MasterRequest) -> bool| -> Vec<&str> {
        requests.iter().filter(|(_, body)| is_match(body)).map(|(user, _)| *user).collect()
    };
    assert_eq!(users_of(&|body| matches!(body, MasterRequest::LocateFile { .. })), ["ann"]);
    assert_eq!(users_of(&|body| matches!(body, MasterRequest::CompleteUpload { .. })), ["", "ann"]);
    let seals = users_of(&|body| matches!(body, MasterRequest::SealChunk { .. }));
    assert_eq!(seals.iter().filter(|user| **user == "ann").count(), 3);
    assert_eq!(users_of(&|body| matches!(body, MasterRequest::Locate { .. })), ["ann", ""]);
}

#[test]
fn open_retries_while_the_master_is_unavailable() {
    let mut cluster = cluster_with_file(40);
    let mut failures_left = 3;
    cluster.set_script(move |_, message: &Message| {
        let located = matches!(body(message), Some(MasterRequest::Locate { .. }));
        if located && failures_left > 0 {
            failures_left -= 1;
            return Delivery::Refused(MasterError::Unavailable("restarting".into()));
        }
        Delivery::Delivered
    });
    assert_eq!(cluster.get("/a").unwrap(), bytes(40));
}
