//! Tests of uploads.

use bytes::Bytes;

use super::*;

fn closed_with(answer: ClientResult, length: u64) {
    match answer {
        Ok(ClientResponse::Status(status)) => assert_eq!(status.length, length),
        other => panic!("close: {other:?}"),
    }
}

/// Returns whether the client requested a chunk that avoids this server.
fn avoids(cluster: &Cluster, server: u64) -> bool {
    let asks = |avoid: &[ServerId]| avoid == [ServerId(server)];
    cluster.count(|m| matches!(body(m), Some(MasterRequest::OpenChunk { avoid, .. }) if asks(avoid))) > 0
}

#[test]
fn a_file_spans_chunks_and_is_read_back() {
    let data = bytes(357);
    let mut cluster = Cluster::fine();
    closed_with(cluster.put("/a", &data, 33), 357);
    assert_eq!(cluster.stored("/a"), data);
    assert_eq!(cluster.get("/a").unwrap(), data);
    let opens = cluster.count(|m| matches!(body(m), Some(MasterRequest::OpenChunk { .. })));
    assert_eq!(opens as u64, 357_u64.div_ceil(CAPACITY));
}

#[test]
fn upload_uses_the_configured_replication_and_quorum() {
    let config = ClientConfig { replication: 5, quorum: 4, ..Cluster::config() };
    let mut cluster = Cluster::new(config, |_, _| Fate::Fine);
    closed_with(cluster.put("/a", b"bytes", 5), 5);
    let asked = |m: &Message| match body(m) {
        Some(MasterRequest::BeginUpload { options, .. }) => (options.replication, options.quorum) == (5, 4),
        _ => false,
    };
    assert_eq!(cluster.count(asked), 1);
}

#[test]
fn an_empty_file_has_no_chunk() {
    let mut cluster = Cluster::fine();
    closed_with(cluster.put("/empty", &[], 1), 0);
    assert_eq!(cluster.count(|m| matches!(body(m), Some(MasterRequest::OpenChunk { .. }))), 0);
    assert_eq!(cluster.get("/empty").unwrap(), Vec::<u8>::new());
}

#[test]
fn a_lost_primary_is_avoided_and_the_writer_goes_on_at_the_sealed_length() {
    for keeps in [0, 40, 100] {
        let data = bytes(250);
        let mut quiet = 0;
        let mut breaks = nth(6, is_data);
        let mut cluster = Cluster::scripted(move |_, message| {
            quiet += usize::from(is_data(message));
            match (is_data(message), quiet) {
                _ if breaks(message) => Fate::BrokenAfter,
                (true, 3..=5) => Fate::Unanswered,
                _ => Fate::Fine,
            }
        });
        cluster.seal_keeps = keeps;
        closed_with(cluster.put("/a", &data, 64), 250);
        assert_eq!(cluster.stored("/a"), data, "a seal that retains {keeps} % of the uncommitted bytes");
        assert!(avoids(&cluster, 1));
    }
}

#[test]
fn a_lost_replica_downstream_ends_the_chunk_and_is_avoided() {
    let data = bytes(150);
    let mut fails = nth(2, is_data);
    let mut cluster = Cluster::scripted(move |_, message| {
        let error = ChunkError::ReplicaLost { chunk: ChunkId(3), server: ServerId(3) };
        if fails(message) { Fate::Failed(error) } else { Fate::Fine }
    });
    closed_with(cluster.put("/a", &data, 50), 150);
    assert_eq!(cluster.stored("/a"), data);
    assert!(avoids(&cluster, 3));
}

#[test]
fn append_timeout_avoids_every_server_that_could_have_caused_it_alone() {
    for (quorum, suspects) in [(2, &[ServerId(1)][..]), (3, &[1, 2, 3].map(ServerId))] {
        let mut is_sealed = false;
        let mut cluster = Cluster::scripted(move |_, message| {
            is_sealed |= matches!(body(message), Some(MasterRequest::SealChunk { .. }));
            if !is_sealed && is_data(message) { Fate::Lost } else { Fate::Fine }
        });
        cluster.quorum = quorum;
        closed_with(cluster.put("/a", &bytes(20), 20), 20);
        let avoids = |m: &Message| matches!(body(m), Some(MasterRequest::OpenChunk { avoid, .. }) if avoid == suspects);
        assert!(cluster.count(avoids) > 0, "quorum {quorum}");
    }
}

#[test]
fn a_silent_primary_is_given_up_after_the_append_timeout() {
    let data = bytes(60);
    let mut lost = nth(2, is_data);
    let mut dead = false;
    let mut cluster = Cluster::scripted(move |_, message| {
        dead |= lost(message);
        let sealing = matches!(body(message), Some(MasterRequest::SealChunk { .. }));
        dead &= !sealing;
        if dead && is_data(message) { Fate::Lost } else { Fate::Fine }
    });
    closed_with(cluster.put("/a", &data, 20), 60);
    assert_eq!(cluster.stored("/a"), data);
    let timeout = Cluster::config().append_timeout_ms;
    assert!(cluster.now.0 >= timeout * 1_000_000, "closed at {}", cluster.now);
}

#[test]
fn upload_survives_an_unavailable_master_in_every_phase() {
    let phases: [fn(&MasterRequest) -> bool; 4] = [
        |b| matches!(b, MasterRequest::BeginUpload { .. }),
        |b| matches!(b, MasterRequest::OpenChunk { .. }),
        |b| matches!(b, MasterRequest::SealChunk { .. }),
        |b| matches!(b, MasterRequest::CompleteUpload { .. }),
    ];
    for phase in phases {
        let gone = MasterError::Unavailable("restarting".into());
        for fate in
            [Fate::Refused(gone.clone()), Fate::Misreported(gone), Fate::Unanswered, Fate::BrokenAfter]
        {
            let data = bytes(130);
            let mut times = 0;
            let wanted = fate.clone();
            let mut cluster = Cluster::scripted(move |_, message| {
                let hit = body(message).is_some_and(phase);
                times += usize::from(hit);
                if hit && times <= 3 { fate.clone() } else { Fate::Fine }
            });
            closed_with(cluster.put("/a", &data, 40), 130);
            assert_eq!(cluster.stored("/a"), data, "{wanted:?}");
            assert!(cluster.sent.iter().any(|(to, _)| &*to.0 == "m2"), "the other master was asked too");
        }
    }
}

#[test]
fn duplicate_responses_do_not_affect_an_upload() {
    let data = bytes(350);
    let mut cluster = Cluster::scripted(|_, _| Fate::Twice);
    closed_with(cluster.put("/a", &data, 30), 350);
    assert_eq!(cluster.stored("/a"), data);
    assert_eq!(cluster.get("/a").unwrap(), data);
}

#[test]
fn writes_wait_for_the_window_and_complete_in_order() {
    let mut cluster =
        Cluster::scripted(|_, message| if is_data(message) { Fate::Unanswered } else { Fate::Fine });
    let handle = cluster.create("/a");
    let calls: Vec<_> =
        (0..5).map(|_| cluster.call(ClientRequest::Write { handle, data: Bytes::from(bytes(30)) })).collect();
    cluster.drain();
    let answered: Vec<bool> = calls.iter().map(|call| cluster.answers.contains_key(call)).collect();
    assert_eq!(answered, [true, true, false, false, false], "a window of 64 bytes takes two writes of 30");
    cluster.follow(|_, _| Fate::Fine);
    closed_with(cluster.ask(ClientRequest::Close { handle }), 150);
    assert_eq!(cluster.stored("/a"), bytes(30).repeat(5));
}

#[test]
fn small_writes_are_coalesced_while_data_is_in_flight() {
    let mut cluster = Cluster::fine();
    let handle = cluster.create("/a");
    for byte in bytes(32) {
        cluster.call(ClientRequest::Write { handle, data: Bytes::from(std::vec![byte]) });
    }
    closed_with(cluster.ask(ClientRequest::Close { handle }), 32);
    assert_eq!(cluster.stored("/a"), bytes(32));
    assert!(cluster.count(is_data) <= 4, "{} records", cluster.count(is_data));
}

#[test]
fn upload_without_enough_servers_fails_with_the_masters_message() {
    let mut cluster = Cluster::scripted(|_, message| match body(message) {
        Some(MasterRequest::OpenChunk { .. }) => {
            Fate::Refused(MasterError::NotEnoughServers { needed: 2, live: 1 })
        }
        _ => Fate::Fine,
    });
    let handle = cluster.create("/a");
    assert_eq!(cluster.write(handle, &bytes(10)), Ok(ClientResponse::Done));
    match cluster.ask(ClientRequest::Close { handle }) {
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
        Message::Append(AppendMessage::Open { .. }) => Fate::Broken,
        _ => Fate::Fine,
    });
    let refused = cluster.put("/a", &bytes(10), 10);
    assert!(matches!(refused, Err(ClientError::WriteRefused(_))), "{refused:?}");
    let opens = cluster.count(|m| matches!(body(m), Some(MasterRequest::OpenChunk { .. })));
    assert!(opens < 200, "{opens} chunks were opened in vain");
}

#[test]
fn an_unknown_outcome_is_a_timeout() {
    let mut cluster = Cluster::scripted(|_, message| match body(message) {
        Some(MasterRequest::CompleteUpload { .. }) => Fate::Unanswered,
        _ => Fate::Fine,
    });
    let answer = cluster.put("/a", &bytes(10), 10);
    assert!(matches!(answer, Err(ClientError::Timeout(_))), "{answer:?}");
    cluster.drain();
    assert!(!cluster.was_aborted());
    assert_eq!(cluster.stored("/a"), bytes(10));
}

#[test]
fn idle_upload_is_kept_alive_and_its_expiry_is_reported() {
    let mut cluster = Cluster::fine();
    let handle = cluster.create("/a");
    for _ in 0..30 {
        cluster.turn();
    }
    let kept = cluster.count(|m| matches!(body(m), Some(MasterRequest::KeepUpload { .. })));
    assert!(kept >= 3, "{kept}");
    cluster.follow(|_, message| match body(message) {
        Some(MasterRequest::KeepUpload { upload }) => Fate::Refused(MasterError::UploadGone(*upload)),
        _ => Fate::Fine,
    });
    cluster.turn();
    cluster.turn();
    cluster.drain();
    let answer = cluster.write(handle, &[1]);
    assert!(matches!(answer, Err(ClientError::Master(MasterError::UploadGone(_)))), "{answer:?}");
}

#[test]
fn abort_fails_pending_writes_and_discards_the_upload() {
    let mut cluster = Cluster::fine();
    let handle = cluster.create("/a");
    let blocked: Vec<_> =
        (0..4).map(|_| cluster.call(ClientRequest::Write { handle, data: Bytes::from(bytes(40)) })).collect();
    assert_eq!(cluster.ask(ClientRequest::Abort { handle }), Ok(ClientResponse::Done));
    cluster.drain();
    assert_eq!(cluster.answers[&blocked[3]], Err(ClientError::BadHandle));
    assert!(cluster.was_aborted() && cluster.files.is_empty());
    assert_eq!(cluster.ask(ClientRequest::Close { handle }), Err(ClientError::BadHandle));
}

/// A master remembers the outcomes of a client's latest 64 changes, so it could not deduplicate more than
/// that in flight.
#[test]
fn changes_in_flight_stay_within_the_deduplication_window() {
    let mkdir = |n: u64| {
        let path = std::format!("/{n}");
        ClientRequest::Master(MasterRequest::Mkdir { path, parents: false, mode: 0o755 })
    };
    let mut seen = 0;
    let mut cluster = Cluster::scripted(move |_, _| {
        seen += 1;
        if seen <= 48 { Fate::Lost } else { Fate::Fine }
    });
    let calls: Vec<_> = (0..200).map(|n| cluster.call(mkdir(n))).collect();
    let asked = |m: &Message| matches!(body(m), Some(MasterRequest::Mkdir { .. }));
    cluster.drain();
    assert_eq!(cluster.count(asked), 48, "while none of them has completed");
    for call in calls {
        let answer = cluster.settle(call);
        assert!(matches!(answer, Ok(ClientResponse::Master(_))), "{answer:?}");
    }
}
