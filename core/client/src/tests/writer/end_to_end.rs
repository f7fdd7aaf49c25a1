//! Tests of uploads.

use super::*;

fn assert_closed_with(result: ClientResult, length: u64) {
    match result {
        Ok(ClientResponse::Status(status)) => assert_eq!(status.length, length),
        other => panic!("close: {other:?}"),
    }
}

/// Returns whether the client requested a chunk that avoids this server.
fn avoids(cluster: &Cluster, server: u64) -> bool {
    let is_only_server = |avoid: &[ServerId]| avoid == [ServerId(server)];
    cluster.count(|message| matches!(body(message), Some(MasterRequest::OpenChunk { avoid, .. }) if is_only_server(avoid))) > 0
}

#[test]
fn a_file_spans_chunks_and_is_read_back() {
    let data = bytes(357);
    let mut cluster = Cluster::healthy();
    assert_closed_with(cluster.put("/a", &data, 33), 357);
    assert_eq!(cluster.stored("/a"), data);
    assert_eq!(cluster.get("/a").unwrap(), data);
    let opens = cluster.count(|message| matches!(body(message), Some(MasterRequest::OpenChunk { .. })));
    assert_eq!(opens as u64, 357_u64.div_ceil(CAPACITY));
}

#[test]
fn upload_uses_the_configured_replication_and_quorum() {
    let config = ClientConfig { replication: 5, quorum: 4, ..Cluster::config() };
    let mut cluster = Cluster::new(config, |_, _| Delivery::Delivered);
    assert_closed_with(cluster.put("/a", b"bytes", 5), 5);
    let has_options = |message: &Message| match body(message) {
        Some(MasterRequest::BeginUpload { options, .. }) => (options.replication, options.quorum) == (5, 4),
        _ => false,
    };
    assert_eq!(cluster.count(has_options), 1);
}

#[test]
fn an_empty_file_has_no_chunk() {
    let mut cluster = Cluster::healthy();
    assert_closed_with(cluster.put("/empty", &[], 1), 0);
    assert_eq!(cluster.count(|message| matches!(body(message), Some(MasterRequest::OpenChunk { .. }))), 0);
    assert_eq!(cluster.get("/empty").unwrap(), Vec::<u8>::new());
}

#[test]
fn a_lost_primary_is_avoided_and_the_writer_goes_on_at_the_sealed_length() {
    for sealed_percent in [0, 40, 100] {
        let data = bytes(250);
        let mut data_messages = 0;
        let mut is_breaking_message = nth(6, is_data);
        let mut cluster = Cluster::scripted(move |_, message| {
            data_messages += usize::from(is_data(message));
            match (is_data(message), data_messages) {
                _ if is_breaking_message(message) => Delivery::BrokenAfter,
                (true, 3..=5) => Delivery::Unanswered,
                _ => Delivery::Delivered,
            }
        });
        cluster.sealed_percent = sealed_percent;
        assert_closed_with(cluster.put("/a", &data, 64), 250);
        assert_eq!(
            cluster.stored("/a"),
            data,
            "a seal that retains {sealed_percent} % of the uncommitted bytes"
        );
        assert!(avoids(&cluster, 1));
    }
}

#[test]
fn a_lost_replica_downstream_ends_the_chunk_and_is_avoided() {
    let data = bytes(150);
    let mut is_failing_message = nth(2, is_data);
    let mut cluster = Cluster::scripted(move |_, message| {
        let error = ChunkError::ReplicaLost { chunk: ChunkId(3), server: ServerId(3) };
        if is_failing_message(message) { Delivery::Failed(error) } else { Delivery::Delivered }
    });
    assert_closed_with(cluster.put("/a", &data, 50), 150);
    assert_eq!(cluster.stored("/a"), data);
    assert!(avoids(&cluster, 3));
}

#[test]
fn append_timeout_avoids_every_server_that_could_have_caused_it_alone() {
    for (quorum, suspects) in [(2, &[ServerId(1)][..]), (3, &[1, 2, 3].map(ServerId))] {
        let mut is_sealed = false;
        let mut cluster = Cluster::scripted(move |_, message| {
            is_sealed |= matches!(body(message), Some(MasterRequest::SealChunk { .. }));
            if !is_sealed && is_data(message) { Delivery::Lost } else { Delivery::Delivered }
        });
        cluster.quorum = quorum;
        assert_closed_with(cluster.put("/a", &bytes(20), 20), 20);
        let avoids = |message: &Message| matches!(body(message), Some(MasterRequest::OpenChunk { avoid, .. }) if avoid == suspects);
        assert!(cluster.count(avoids) > 0, "quorum {quorum}");
    }
}

#[test]
fn a_silent_primary_is_given_up_after_the_append_timeout() {
    let data = bytes(60);
    let mut is_lost_message = nth(2, is_data);
    let mut dead = false;
    let mut cluster = Cluster::scripted(move |_, message| {
        dead |= is_lost_message(message);
        let sealing = matches!(body(message), Some(MasterRequest::SealChunk { .. }));
        dead &= !sealing;
        if dead && is_data(message) { Delivery::Lost } else { Delivery::Delivered }
    });
    assert_closed_with(cluster.put("/a", &data, 20), 60);
    assert_eq!(cluster.stored("/a"), data);
    let timeout = Cluster::config().append_timeout_ms;
    assert!(cluster.now.0 >= timeout * 1_000_000, "closed at {}", cluster.now);
}

#[test]
fn upload_survives_an_unavailable_master_in_every_phase() {
    let phases: [fn(&MasterRequest) -> bool; 4] = [
        |request| matches!(request, MasterRequest::BeginUpload { .. }),
        |request| matches!(request, MasterRequest::OpenChunk { .. }),
        |request| matches!(request, MasterRequest::SealChunk { .. }),
        |request| matches!(request, MasterRequest::CompleteUpload { .. }),
    ];
    for phase in phases {
        let unavailable = MasterError::Unavailable("restarting".into());
        for delivery in [
            Delivery::Refused(unavailable.clone()),
            Delivery::Misreported(unavailable),
            Delivery::Unanswered,
            Delivery::BrokenAfter,
        ] {
            let data = bytes(130);
            let mut attempts = 0;
            let fault = delivery.clone();
            let mut cluster = Cluster::scripted(move |_, message| {
                let is_in_phase = body(message).is_some_and(phase);
                attempts += usize::from(is_in_phase);
                if is_in_phase && attempts <= 3 { delivery.clone() } else { Delivery::Delivered }
            });
            assert_closed_with(cluster.put("/a", &data, 40), 130);
            assert_eq!(cluster.stored("/a"), data, "{fault:?}");
            assert!(cluster.sent.iter().any(|(to, _)| &*to.0 == "m2"), "the other master was asked too");
        }
    }
}

#[test]
fn duplicate_responses_do_not_affect_an_upload() {
    let data = bytes(350);
    let mut cluster = Cluster::scripted(|_, _| Delivery::DuplicateResponse);
    assert_closed_with(cluster.put("/a", &data, 30), 350);
    assert_eq!(cluster.stored("/a"), data);
    assert_eq!(cluster.get("/a").unwrap(), data);
}

#[test]
fn writes_wait_for_the_window_and_complete_in_order() {
    let mut cluster =
        Cluster::scripted(
            |_, message| if is_data(message) { Delivery::Unanswered } else { Delivery::Delivered },
        );
    let handle = cluster.create("/a");
    let calls: Vec<_> =
        (0..5).map(|_| cluster.call(ClientRequest::Write { handle, data: Bytes::from(bytes(30)) })).collect();
    cluster.drain();
    let completed: Vec<bool> = calls.iter().map(|call| cluster.results.contains_key(call)).collect();
    assert_eq!(completed, [true, true, false, false, false], "a window of 64 bytes takes two writes of 30");
    cluster.set_script(|_, _| Delivery::Delivered);
    assert_closed_with(cluster.call_and_wait(ClientRequest::Close { handle }), 150);
    assert_eq!(cluster.stored("/a"), bytes(30).repeat(5));
}

#[test]
fn small_writes_are_coalesced_while_data_is_in_flight() {
    let mut cluster = Cluster::healthy();
    let handle = cluster.create("/a");
    for byte in bytes(32) {
        cluster.call(ClientRequest::Write { handle, data: Bytes::from(std::vec![byte]) });
    }
    assert_closed_with(cluster.call_and_wait(ClientRequest::Close { handle }), 32);
    assert_eq!(cluster.stored("/a"), bytes(32));
    assert!(cluster.count(is_data) <= 4, "{} records", cluster.count(is_data));
}

#[test]
fn upload_without_enough_servers_fails_with_the_masters_message() {
    let mut cluster = Cluster::scripted(|_, message| match body(message) {
        Some(MasterRequest::OpenChunk { .. }) => {
            Delivery::Refused(MasterError::NotEnoughServers { needed: 2, live: 1 })
        }
        _ => Delivery::Delivered,
    });
    let handle = cluster.create("/a");
    assert_eq!(cluster.write(handle, &bytes(10)), Ok(ClientResponse::Done));
    match cluster.call_and_wait(ClientRequest::Close { handle }) {
        Err(ClientError::WriteRefused(text)) => assert!(text.contains("2 needed, 1 can take"), "{text}"),
        other => panic!("{other:?}"),
    }
    assert!((60..130).contains(&(cluster.now.0 / 1_000_000_000)), "gave up at {}", cluster.now);
    cluster.drain();
    assert!(cluster.was_aborted());
    assert_eq!(cluster.write(handle, &[1]), Err(ClientError::BadHandle));
}

#[test]
fn upload_is_rejected_when_no_grant_works() {
    let mut cluster = Cluster::scripted(|_, message| match message {
        Message::Append(AppendMessage::Open { .. }) => Delivery::Broken,
        _ => Delivery::Delivered,
    });
    let refused = cluster.put("/a", &bytes(10), 10);
    assert!(matches!(refused, Err(ClientError::WriteRefused(_))), "{refused:?}");
    let opens = cluster.count(|message| matches!(body(message), Some(MasterRequest::OpenChunk { .. })));
    assert!(opens < 200, "{opens} chunks were opened in vain");
}

#[test]
fn an_unknown_outcome_is_a_timeout() {
    let mut cluster = Cluster::scripted(|_, message| match body(message) {
        Some(MasterRequest::CompleteUpload { .. }) => Delivery::Unanswered,
        _ => Delivery::Delivered,
    });
    let result = cluster.put("/a", &bytes(10), 10);
    assert!(matches!(result, Err(ClientError::Timeout(_))), "{result:?}");
    cluster.drain();
    assert!(!cluster.was_aborted());
    assert_eq!(cluster.stored("/a"), bytes(10));
}

#[test]
fn idle_upload_is_kept_alive_and_its_expiry_is_reported() {
    let mut cluster = Cluster::healthy();
    let handle = cluster.create("/a");
    for _ in 0..30 {
        cluster.step();
    }
    let renewals = cluster.count(|message| matches!(body(message), Some(MasterRequest::KeepUpload { .. })));
    assert!(renewals >= 3, "{renewals}");
    cluster.set_script(|_, message| match body(message) {
        Some(MasterRequest::KeepUpload { upload }) => Delivery::Refused(MasterError::UploadGone(*upload)),
        _ => Delivery::Delivered,
    });
    cluster.step();
    cluster.step();
    cluster.drain();
    let result = cluster.write(handle, &[1]);
    assert!(matches!(result, Err(ClientError::Master(MasterError::UploadGone(_)))), "{result:?}");
}

#[test]
fn abort_fails_pending_writes_and_discards_the_upload() {
    let mut cluster = Cluster::healthy();
    let handle = cluster.create("/a");
    let blocked: Vec<_> =
        (0..4).map(|_| cluster.call(ClientRequest::Write { handle, data: Bytes::from(bytes(40)) })).collect();
    assert_eq!(cluster.call_and_wait(ClientRequest::Abort { handle }), Ok(ClientResponse::Done));
    cluster.drain();
    assert_eq!(cluster.results[&blocked[3]], Err(ClientError::BadHandle));
    assert!(cluster.was_aborted() && cluster.files.is_empty());
    assert_eq!(cluster.call_and_wait(ClientRequest::Close { handle }), Err(ClientError::BadHandle));
}
