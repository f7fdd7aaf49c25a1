//! Directed tests for situations that no simulation run produces: peers that lie or forget, copied and
//! corrupt directories, and a log restored from a backup. Each test reaches coverage marks listed in
//! `coverage::DIRECTED`, and asserts how the state machines react.

use super::*;
use cairn_core::coverage::{COUNTS, DIRECTED, index};
use scenarios::checker::older_log::DiskImage;

/// The coverage marks that each test reaches.
const MARKS_BY_TEST: &[(&str, &[&str])] = &[
    ("counterexamples::rule_11", &["append.gap"]),
    ("restart::corrupt_log", &["oplog.damage"]),
    ("logs::append_at_a_wrong_offset", &["gate.ends_elsewhere"]),
    ("logs::copy_of_a_log", &["requests.copy_after_seal"]),
    ("lost_quorum::log_is_sealed_after_a_sync", &["restore.failed", "restore.succeeded"]),
    ("lost_quorum::operator_recovers_a_log", &["seal.new_incarnation", "seal.recovered"]),
    ("the_catalog_applies_a_request_once", &["catalog.retry_applied", "catalog.sealed_before"]),
    ("order_with_a_wrong_checksum", &["complete.other_bytes", "seal.other_bytes", "seal.file_cut_short"]),
    ("orders_before_the_fence", &["complete.not_fenced", "copy.refused"]),
    ("fence_for_another_volume", &["fence.other_volume"]),
    ("fence_of_a_sealed_replica", &["fence.superseded"]),
    (
        "inconsistent_votes",
        &["seal.conflict", "seal.superseded_vote", "seal.vote_shrinks", "seal.vote_too_long"],
    ),
    ("impostors", &["servers.duplicate", "servers.refused"]),
    (
        "mixed_up_volumes",
        &[
            "recovery.copied_volume",
            "recovery.foreign_file",
            "recovery.foreign_volume",
            "recovery.identity_damaged",
            "recovery.identity_missing",
        ],
    ),
];

#[test]
fn every_directed_mark_has_a_test() {
    let mut listed: Vec<&str> = MARKS_BY_TEST.iter().flat_map(|(_, marks)| marks.iter().copied()).collect();
    listed.sort_unstable();
    assert_eq!(listed, DIRECTED);
}

/// Runs a test, which must reach every coverage mark that [`MARKS_BY_TEST`] lists for it.
fn expect_marks(scenario: &str, test: impl FnOnce()) {
    let marks = MARKS_BY_TEST.iter().find(|(name, _)| *name == scenario).expect("it is listed").1;
    let counts = || marks.iter().map(|mark| COUNTS[index(mark)].load(Ordering::Relaxed)).collect::<Vec<_>>();
    let before = counts();
    test();
    for ((mark, before), after) in marks.iter().zip(before).zip(counts()) {
        assert!(after > before, "{scenario} does not reach {mark}");
    }
}

/// Like `expect_marks`, for a scenario that runs in its own world.
fn run_reaching(name: &str, scenario: impl AsyncFnOnce(World) + Send + 'static) {
    expect_marks(name, || world(scenario));
}

#[test]
fn order_with_a_wrong_checksum_yields_a_short_vote_or_a_damaged_replica() {
    run_reaching("order_with_a_wrong_checksum", async |world| {
        let isolated = IsolatedServers::start(world).await;
        // cs1 never had chunk 5, and is told to fetch from cs0 bytes that cs0 does not have.
        let grant = isolated.write("cs0", 5, b"abc").await;
        isolated.fence("cs0", &grant, None).await;
        isolated.fence("cs1", &grant, None).await;
        assert_eq!(isolated.last_vote(), Some(Vote::Absent));
        isolated.complete("cs1", &grant, "cs0", 3, 1).await;
        assert_eq!(isolated.last_vote(), Some(Vote::Prefix { length: 0, crc: 0 }));
        isolated.seal("cs0", &grant, 3, 1).await;
        assert_eq!(isolated.state("cs0", grant.chunk), Some(ReplicaState::Damaged));
        // The file is truncated without the server's knowledge, to less than the sealed length.
        let grant = isolated.write("cs0", 6, b"abcdef").await;
        let files = isolated.world.files("cs0", 0);
        let (path, _) = files.iter().find(|(path, _)| chunk_of(path) == Some(grant.chunk)).expect("its file");
        isolated.world.truncate_file("cs0", 0, path, 2);
        let crc = crc32fast::hash(b"abcd");
        isolated.seal("cs0", &grant, 4, crc).await;
        assert_eq!(isolated.state("cs0", grant.chunk), Some(ReplicaState::Damaged));
    });
}

#[test]
fn orders_before_the_fence_change_nothing() {
    run_reaching("orders_before_the_fence", async |world| {
        let isolated = IsolatedServers::start(world).await;
        let grant = isolated.write("cs0", 5, b"abc").await;
        let chunk = grant.chunk;
        let version = grant.version;
        let crc = crc32fast::hash(b"abcdef");
        isolated.complete("cs0", &grant, "cs1", 6, crc).await;
        assert_eq!(isolated.last_vote(), None);
        let sealed = SealedChunk { chunk, version, length: 6, crc };
        let volume = isolated.member("cs0").volume;
        let sources = vec![Address::new("cs1")];
        isolated
            .order("cs0", ToServer::Copy { sealed, volume, sources, tokens: <_>::default(), moves: false })
            .await;
        assert_eq!(isolated.state("cs0", chunk), Some(ReplicaState::Open));
        isolated.fence("cs0", &grant, None).await;
        let full_vote = Vote::Prefix { length: 3, crc: crc32fast::hash(b"abc") };
        assert_eq!(isolated.last_vote(), Some(full_vote));
    });
}

#[test]
fn fence_for_another_volume_gets_no_vote() {
    run_reaching("fence_for_another_volume", async |world| {
        let isolated = IsolatedServers::start(world).await;
        let grant = isolated.write("cs0", 5, b"abc").await;
        let other = isolated.other_volume("cs0");
        isolated.fence("cs0", &grant, Some(other)).await;
        assert_eq!(isolated.last_vote(), Some(Vote::OtherIncarnation));
    });
}

#[test]
fn fence_of_a_sealed_replica_returns_its_version() {
    run_reaching("fence_of_a_sealed_replica", async |world| {
        let isolated = IsolatedServers::start(world).await;
        let grant = isolated.write("cs0", 5, b"abc").await;
        isolated.seal("cs0", &grant, 3, crc32fast::hash(b"abc")).await;
        assert_eq!(isolated.state("cs0", grant.chunk), Some(ReplicaState::Sealed));
        isolated.fence("cs0", &grant, None).await;
        assert_eq!(isolated.last_vote(), Some(Vote::Superseded { version: ChunkVersion(2) }));
        assert_eq!(isolated.state("cs0", grant.chunk), Some(ReplicaState::Sealed));
    });
}

/// Registers a scripted peer with the master as a chunkserver.
async fn register(world: &World, name: &str, server: u64, process: u64, cluster: Option<ClusterId>) {
    let register = FromServer::Register {
        server: ServerId(server),
        cluster,
        boot: BootId(1),
        process: ProcessId(process),
        address: Address::new(name),
        rack: String::new(),
        volumes: volumes(server),
        obeyed: None,
        lineage: None,
        knows: 0,
        paths: Vec::new(),
    };
    ScriptedPeer::send(world, name, dial(MASTER), register).await;
}

fn volumes(server: u64) -> Vec<VolumeStatus> {
    vec![VolumeStatus {
        volume: VolumeId(server),
        total_bytes: 1 << 40,
        free_bytes: 1 << 40,
        writable: true,
        condition: None,
        quarantine_bytes: 0,
        medium: None,
        encryption: None,
        compression_saved_bytes: 0,
    }]
}

/// Starts a master whose servers are all scripted peers, and begins to seal a chunk.
async fn start_sealing(world: &World, servers: u64) -> (Grant, RequestId) {
    world.start_master(MASTER, shape().master);
    ScriptedPeer::start(world, WRITER, false);
    for server in 1..=servers {
        let name = format!("cs{server}");
        ScriptedPeer::start(world, &name, false);
        register(world, &name, server, 1, None).await;
    }
    let mut upload = UploadId(0);
    for _ in 0..100 {
        if let Some(begun) = begin_upload(world, 3, 2).await {
            upload = begun;
            break;
        }
        sleep_ms(world, 50).await;
    }
    let grant = first_grant(world, upload).await;
    let request_id = request_seal(world, upload, &grant).await;
    sleep_ms(world, 10).await;
    (grant, request_id)
}

async fn vote(world: &World, grant: &Grant, position: usize, vote: Vote) {
    let incarnation = grant.members[position].incarnation();
    let chunk = grant.chunk;
    let version = grant.version;
    let vote = FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() };
    ScriptedPeer::send(world, &grant.addresses[position].0, dial(MASTER), vote).await;
    sleep_ms(world, 10).await;
}

#[test]
fn inconsistent_votes_seal_nothing() {
    run_reaching("inconsistent_votes", async |world| {
        let (grant, request_id) = start_sealing(&world, 3).await;
        vote(&world, &grant, 0, Vote::Prefix { length: 1 << 40, crc: 1 }).await;
        vote(&world, &grant, 0, Vote::Prefix { length: 9, crc: 1 }).await;
        vote(&world, &grant, 0, Vote::Prefix { length: 5, crc: 1 }).await;
        vote(&world, &grant, 1, Vote::Prefix { length: 9, crc: 2 }).await;
        vote(&world, &grant, 2, Vote::Superseded { version: ChunkVersion(7) }).await;
        until(&world, "an answer", || response_to(&world, request_id).is_some()).await;
        let refused = response_to(&world, request_id);
        assert!(matches!(refused, Some(Err(MasterError::Busy(_)))), "{refused:?}");
        sleep_ms(&world, shape().master.seal_timeout_ms).await;
        let is_open = |leader: &Master| leader.catalog().open_chunk(grant.chunk).is_some();
        assert_eq!(world.inspect(MASTER, is_open), Some(true));
    });
}

#[test]
fn impostors_are_refused_with_a_reason() {
    run_reaching("impostors", async |world| {
        world.start_master(MASTER, shape().master);
        for name in ["cs1", "twin", "stranger"] {
            ScriptedPeer::start(&world, name, false);
        }
        sleep_ms(&world, 2_000).await;
        register(&world, "cs1", 1, 1, None).await;
        sleep_ms(&world, 50).await;
        register(&world, "twin", 1, 2, None).await;
        // The second heartbeat acknowledges the response to the first, which proves that it is not a late
        // message of a dead process.
        for sequence in [1, 2] {
            let acked = sequence - 1;
            let heartbeat = FromServer::Heartbeat {
                sequence,
                acked,
                volumes: volumes(1),
                load: 0,
                traffic: None,
                written: None,
                pace: None,
                scrubs: Vec::new(),
            };
            sleep_ms(&world, 50).await;
            ScriptedPeer::send(&world, "cs1", dial(MASTER), heartbeat).await;
        }
        register(&world, "stranger", 2, 1, Some(ClusterId(99))).await;
        sleep_ms(&world, 100).await;
        let refusal = |name: &str| {
            ScriptedPeer::received(&world, name).into_iter().find_map(|message| match message {
                Message::ToServer(ToServer::Refused { reason }) => Some(reason),
                _ => None,
            })
        };
        assert_eq!(refusal("cs1"), None);
        assert!(refusal("twin").expect("refused").contains("already running elsewhere"));
        assert!(refusal("stranger").expect("refused").contains("belong to cluster-99"));
    });
}

#[test]
fn mixed_up_volumes_halt_the_server_with_a_reason() {
    run_reaching("mixed_up_volumes", async |world| {
        let isolated = IsolatedServers::start(world).await;
        let world = &isolated.world;
        isolated.write("cs0", 5, b"abc").await;
        let identity = |server: &str, volume| {
            world.read_file(server, volume, "cairn-volume").expect("every volume has one")
        };
        let own = [identity("cs0", 0), identity("cs0", 1)];
        let foreign = identity("cs1", 1);
        let mut damaged = own[0].clone();
        damaged[20] ^= 1;
        for (volume, wrong, expected) in [
            (1, Some(own[0].clone()), "are copies of"),
            (1, Some(foreign), "give each chunkserver its own directories"),
            (0, Some(damaged), "restore it, or use an empty directory"),
            (0, None, "has chunks but no"),
        ] {
            world.kill("cs0");
            match wrong {
                Some(bytes) => world.write_file("cs0", volume, "cairn-volume", &bytes),
                None => assert!(world.remove_file("cs0", volume, "cairn-volume")),
            }
            world.restart("cs0");
            let halted = || matches!(world.state("cs0"), NodeState::Halted { .. });
            until(world, "it halts", halted).await;
            let NodeState::Halted { reason, failed } = world.state("cs0") else { unreachable!() };
            assert!(failed && reason.contains(expected), "{reason}");
            world.write_file("cs0", volume, "cairn-volume", &own[usize::from(volume)]);
        }
        // A file of another cluster is left untouched.
        let (path, _) =
            world.files("cs0", 0).into_iter().find(|(p, _)| chunk_of(p).is_some()).expect("a chunk");
        let foreign = ChunkUuid::new(ClusterId(77), ChunkId(5));
        let directory = path.rsplit_once('/').expect("in its directory").0;
        let foreign = format!("{directory}/chunk-{foreign}");
        world.write_file("cs0", 0, &foreign, b"theirs");
        world.kill_and_restart("cs0");
        until(world, "it is registered", || is_ready(world, "cs0")).await;
        assert_eq!(world.read_file("cs0", 0, &foreign).as_deref(), Some(&b"theirs"[..]));
        assert_eq!(isolated.state("cs0", ChunkId(5)), Some(ReplicaState::Fenced));
    });
}

/// Restarts the master on another directory, and returns the previous one.
fn start_on(fixture: &Fixture, directory: &DiskImage) -> DiskImage {
    fixture.world.kill(MASTER);
    let before = DiskImage::of(&fixture.cluster);
    directory.restore(&fixture.cluster);
    fixture.world.restart(MASTER);
    before
}

#[test]
fn master_on_an_outdated_log_refuses_to_serve_and_drops_nothing() {
    run_scenario_on(31, shape(), false, async move |fixture| {
        fixture.put_and_converge("/old", content(1, CHUNK)).await;
        fixture.world.kill(MASTER);
        let old_image = DiskImage::of(&fixture.cluster);
        fixture.world.restart(MASTER);
        fixture.put_and_converge("/new", content(2, 2 * CHUNK)).await;
        let current_image = start_on(&fixture, &old_image);
        fixture.sleep_ms(20_000).await;
        let refused = fixture.perform(&Operation::Mkdir { path: "/lost".into(), parents: false }).await;
        let Outcome::Unknown(ClientError::Master(MasterError::Outdated(reason))) = refused else {
            panic!("{refused:?}")
        };
        assert!(reason.contains("older copy"), "{reason}");
        for server in fixture.cluster.server_names() {
            let files = fixture.world.files(&server, 0);
            assert!(files.iter().all(|(path, _)| !path.starts_with("quarantine/")), "{files:?}");
        }
        start_on(&fixture, &current_image);
        fixture.sleep_ms(2_000).await;
        // The test itself rolled the log back for a while, and with it the applied index.
        fixture.expect_violations_only_from(&["versions", "log-agreement"]);
        fixture.expect("/old", content(1, CHUNK)).await;
        fixture.expect("/new", content(2, 2 * CHUNK)).await;
    });
}

#[test]
fn wall_clock_change_does_not_expire_the_trash() {
    run_scenario_on(32, shape(), false, async move |fixture| {
        fixture.put("/f", content(1, CHUNK)).await;
        let deleted = fixture.perform(&Operation::Delete { path: "/f".into(), recursive: false }).await;
        assert_eq!(deleted, Outcome::Done);
        // Set the clock ten years ahead, and then back to the epoch.
        for at_zero in [2_100_000_000_000, 0] {
            let set = MasterCall::Clock(WallClock { at_zero: UnixMs(at_zero) });
            fixture.world.call_without_reply(MASTER, set);
            fixture.sleep_ms(10_000).await;
        }
        let restored = fixture.perform(&Operation::Restore { path: "/f".into() }).await;
        assert_eq!(restored, Outcome::Done);
        fixture.expect("/f", content(1, CHUNK)).await;
    });
}

#[test]
fn the_catalog_applies_a_request_once_and_seals_a_chunk_once() {
    expect_marks("the_catalog_applies_a_request_once", || {
        let mut catalog = Catalog::default();
        let mut number = 0;
        let mut apply = |request: Option<u64>, change: Change| {
            number += 1;
            let origin = request.map(|request| (ClientId(1), RequestId(request)));
            catalog.apply(&Command { origin, at: UnixMs(number), change, client_time: None }).reply
        };
        apply(None, Change::Format { cluster: CLUSTER }).expect("the first record formats");
        let mkdir = || Change::Mkdir { identity: root(), path: "/d".into(), parents: false, mode: 0o755 };
        assert_eq!(apply(Some(1), mkdir()), Ok(MasterReply::Done));
        assert_eq!(apply(Some(1), mkdir()), Ok(MasterReply::Done), "a retry gets the same response");
        assert!(apply(Some(2), mkdir()).is_err(), "a new request is rejected");
        let options =
            StorageOptions { replication: 1, quorum: 1, chunk_bytes: 1 << 20, durability: Durability::Sync };
        let begin =
            Change::BeginUpload { identity: root(), path: "/f".into(), replace: false, mode: 0o644, options };
        let Ok(MasterReply::Upload { upload, .. }) = apply(None, begin) else { panic!("no upload") };
        let member = Member {
            server: ServerId(1),
            session: SessionId(1),
            volume: VolumeId(1),
            boot: BootId(1),
            process: ProcessId(1),
        };
        let grant = Change::GrantChunk {
            upload,
            ordinal: 0,
            members: vec![member],
            replication: 1,
            quorum: 1,
            durability: Durability::Sync,
            capacity: 1 << 20,
        };
        let Ok(MasterReply::Grant(grant)) = apply(None, grant) else { panic!("no grant") };
        let seal = |length| Change::SealChunk { chunk: grant.chunk, version: grant.version, length, crc: 0 };
        let first = apply(None, seal(7));
        assert!(matches!(first, Ok(MasterReply::Sealed(SealedChunk { length: 7, .. }))), "{first:?}");
        assert_eq!(apply(None, seal(5)), first, "the second decision changes nothing");
    });
}
