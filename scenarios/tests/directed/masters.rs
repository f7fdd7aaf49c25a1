//! Directed tests for a Raft group of masters, mostly with one of them partitioned.

use scenarios::checker::one_log;
use scenarios::cluster::server_name;

use super::*;

/// Runs a scenario on three masters for each seed.
fn run_for_each_seed(seeds: Range<u64>, scenario: impl AsyncFnOnce(Fixture, u64) + Clone + Send + 'static) {
    for seed in seeds {
        let scenario = scenario.clone();
        run_scenario_on(seed, Shape { masters: 3, ..shape() }, true, async move |fixture| {
            scenario(fixture, seed).await
        });
    }
}

pub(super) async fn mkdir(client: &ClientHandle, path: &str) -> RequestResult<MasterReply> {
    master(client, MasterRequest::Mkdir { path: path.into(), parents: false, mode: 0o755 }).await
}

/// No later record has told the masters that the registrations of the chunkservers are committed.
#[test]
fn new_cluster_elects_a_leader_after_all_masters_restart_and_one_loses_its_disk() {
    run_for_each_seed(1..4, async move |fixture, seed| {
        let masters = fixture.cluster.masters();
        fixture.sleep_ms(300).await;
        masters.iter().for_each(|name| fixture.world.power_cut(name));
        fixture.world.wipe_volume(&masters[2], 0);
        masters.iter().for_each(|name| fixture.world.restart(name));
        assert!(fixture.cluster.until_ready(Span::from_ms(30_000)).await, "seed {seed}");
    });
}

#[test]
fn partitioned_leader_serves_no_stale_reads() {
    run_for_each_seed(50..62, async move |fixture, seed| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        // Client 0 knows the leader, and stays on its side of the partition.
        fixture.put("/f", content(1, CHUNK)).await;
        let leader = cluster.leader();
        let others = fixture.all_but(|node| node == leader || node == "client0");
        world.partition(&[leader.as_str()], &others);
        let is_created = Arc::new(AtomicBool::new(false));
        let writer = cluster.clients[1].clone();
        let created = is_created.clone();
        let creation = world.spawn(async move {
            mkdir(&writer, "/new").await.expect("the majority serves");
            created.store(true, Ordering::Relaxed);
        });
        for _ in 0..1_000 {
            let was_created = is_created.load(Ordering::Relaxed);
            let stat = master(&cluster.clients[0], MasterRequest::Stat { path: "/new".into() });
            // The partitioned leader may not respond at all.
            let result = world.within(Span::from_ms(100), stat).await;
            let is_missing = matches!(result, Some(Err(ClientError::Master(MasterError::NotFound(_)))));
            assert!(!(was_created && is_missing), "seed {seed}: /new was created, but then: {result:?}");
            if was_created && matches!(result, Some(Ok(_))) {
                break;
            }
            fixture.sleep_ms(2).await;
        }
        creation.await.expect("it ended");
        world.heal_all();
    });
}

#[test]
fn next_leader_rejects_the_delayed_duplicate_of_a_rejected_request() {
    run_for_each_seed(62..64, async move |fixture, _| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        fixture.put("/f", content(1, CHUNK)).await;
        let leader = cluster.leader();
        // The first attempt goes to a follower, which redirects it.
        let mut masters = cluster.masters();
        masters.sort_by_key(|name| *name == leader);
        for name in ["first", "second"] {
            let identity = Identity { user: "root".into(), groups: Vec::new() };
            let client = world.start_client(name, cluster.shape.client.clone(), identity, &masters);
            let rename = MasterRequest::Rename { from: "/g".into(), to: "/f".into(), replace: true };
            let result = master(&client, rename).await;
            assert!(matches!(result, Err(ClientError::Master(MasterError::NotFound(_)))), "{result:?}");
            masters.swap(0, 1);
        }
        fixture.put("/g", content(2, CHUNK)).await;
        world.kill(&leader);
        fixture.put("/h", content(3, CHUNK)).await;
        assert!(world.repeat_requests(&cluster.leader(), 100, 100) > 0);
        fixture.sleep_ms(1_000).await;
        fixture.expect("/f", content(1, CHUNK)).await;
        world.restart(&leader);
    });
}

/// Makes a follower unreachable for the leader with `cut_off`, and then fills or hangs the leader's disk.
/// Returns both masters.
async fn break_leaders_disk(
    fixture: &Fixture,
    seed: u64,
    cut_off: fn(&World, &str, &str),
) -> (String, String) {
    fixture.put("/f", content(1, CHUNK)).await;
    let leader = fixture.cluster.leader();
    let follower = fixture.cluster.masters().into_iter().find(|name| *name != leader).expect("a follower");
    cut_off(&fixture.world, &leader, &follower);
    // The leader counts the follower as alive until its last status report expires.
    fixture.sleep_ms(5_000).await;
    assert_eq!(fixture.cluster.leader(), leader, "seed {seed}");
    let faults = match seed % 2 {
        0 => DiskFaults { capacity_bytes: 1, ..Default::default() },
        _ => DiskFaults { stuck_syncs: true, ..Default::default() },
    };
    fixture.world.set_disk_faults(&leader, 0, faults);
    (leader, follower)
}

#[test]
fn leader_with_a_broken_disk_keeps_serving_reads_if_no_other_can_be_elected() {
    run_for_each_seed(64..68, async move |fixture, seed| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        let (leader, down) =
            break_leaders_disk(&fixture, seed, |world, _, follower| world.kill(follower)).await;
        assert!(mkdir(&cluster.clients[1], "/new").await.is_err(), "seed {seed}: the disk still works");
        for _ in 0..50 {
            let stat = master(&cluster.clients[0], MasterRequest::Stat { path: "/f".into() });
            let result = world.within(Span::from_ms(1_000), stat).await;
            assert!(matches!(result, Some(Ok(_))), "seed {seed}: {result:?}");
            fixture.sleep_ms(100).await;
        }
        world.set_disk_faults(&leader, 0, DiskFaults::default());
        world.restart(&down);
    });
}

#[test]
fn leader_with_a_broken_disk_keeps_serving_reads_if_a_follower_has_just_died_or_its_disk_hangs() {
    run_for_each_seed(0..4, async move |fixture, seed| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        let (leader, follower) = break_leaders_disk(&fixture, seed, |_, _, _| {}).await;
        let has_died = seed < 2;
        if has_died {
            world.kill(&follower);
        } else {
            world.set_disk_faults(&follower, 0, DiskFaults { stuck_syncs: true, ..Default::default() });
        }
        let writer = cluster.clients[1].clone();
        world.spawn(async move { mkdir(&writer, "/new").await });
        for _ in 0..50 {
            let stat = master(&cluster.clients[0], MasterRequest::Stat { path: "/f".into() });
            let result = world.within(Span::from_ms(1_000), stat).await;
            assert!(matches!(result, Some(Ok(_))), "seed {seed}: {result:?}");
            fixture.sleep_ms(100).await;
        }
        assert_eq!(cluster.leader(), leader, "seed {seed}");
        world.clear_disk_faults();
        if has_died {
            world.restart(&follower);
        }
    });
}

#[test]
fn leader_with_a_broken_disk_hands_over_to_a_follower_that_reaches_a_majority() {
    run_for_each_seed(64..68, async move |fixture, seed| {
        let cut_off = |world: &World, leader: &str, follower: &str| world.partition(&[leader], &[follower]);
        let (leader, _) = break_leaders_disk(&fixture, seed, cut_off).await;
        let result = mkdir(&fixture.cluster.clients[1], "/new").await;
        assert!(result.is_ok(), "seed {seed}: {result:?}");
        fixture.world.set_disk_faults(&leader, 0, DiskFaults::default());
        fixture.world.heal_all();
    });
}

#[test]
fn cluster_restarts_after_an_outage_without_the_master_that_lost_its_disk() {
    run_for_each_seed(70..76, async move |fixture, seed| {
        let lost = 1 + seed as usize % 2;
        let world = &fixture.world;
        let masters = fixture.cluster.masters();
        masters.iter().for_each(|name| world.power_cut(name));
        world.wipe_volume(&masters[lost], 0);
        masters.iter().filter(|name| **name != masters[lost]).for_each(|name| world.restart(name));
        fixture.put("/f", content(1, CHUNK)).await;
        world.restart(&masters[lost]);
        fixture.until_converged().await;
        // It is a voter again, so another master can fail.
        fixture.sleep_ms(5_000).await;
        world.kill(&masters[3 - lost]);
        fixture.put("/g", content(2, CHUNK)).await;
        world.restart(&masters[3 - lost]);
    });
}

#[test]
fn master_whose_clock_was_stepped_as_a_follower_frees_the_trash_as_the_leader() {
    let mut shape = Shape { masters: 3, ..shape() };
    shape.master.undelete_ms = 2_000;
    run_scenario_on(76, shape, true, async move |fixture| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        fixture.put("/f", content(1, CHUNK)).await;
        fixture.sleep_ms(5_000).await;
        let leader = cluster.leader();
        for follower in cluster.masters().into_iter().filter(|name| *name != leader) {
            let correct = world.wall_clock(&follower);
            for clock in [WallClock { at_zero: UnixMs(correct.at_zero.0 + 60_000) }, correct] {
                world.call_without_reply(&follower, MasterCall::Clock(clock));
                fixture.sleep_ms(100).await;
            }
        }
        world.kill(&leader);
        let delete = Operation::Delete { path: "/f".into(), recursive: false };
        assert_eq!(fixture.perform(&delete).await, Outcome::Done);
        let is_freed = || cluster.master(|master| master.catalog().counts().trash) == Some(0);
        fixture.until("the trash is empty", is_freed).await;
        world.restart(&leader);
    });
}

#[test]
fn clock_step_of_a_follower_does_not_expire_the_trash_when_it_takes_over() {
    run_scenario_on(77, Shape { masters: 3, ..shape() }, false, async move |fixture| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        fixture.put("/f", content(1, CHUNK)).await;
        let delete = Operation::Delete { path: "/f".into(), recursive: false };
        assert_eq!(fixture.perform(&delete).await, Outcome::Done);
        let leader = cluster.leader();
        for follower in cluster.masters().into_iter().filter(|name| *name != leader) {
            let at_zero = UnixMs(world.wall_clock(&follower).at_zero.0 + 30 * 3_600_000);
            world.call_without_reply(&follower, MasterCall::Clock(WallClock { at_zero }));
        }
        fixture.sleep_ms(100).await;
        world.kill(&leader);
        fixture.sleep_ms(15_000).await;
        fixture.put("/g", content(2, CHUNK)).await;
        assert_eq!(cluster.master(|master| master.catalog().counts().trash), Some(1));
    });
}

fn is_unavailable(message: &Message, text: &str) -> bool {
    matches!(message, Message::MasterReply { result: Err(MasterError::Unavailable(reason)), .. } if reason.contains(text))
}

#[test]
fn lagging_follower_does_not_suggest_accepting_a_backup_during_an_election() {
    run_for_each_seed(78..79, async move |fixture, _| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        let mut masters = cluster.masters();
        masters.sort_by_key(|name| *name == cluster.leader());
        let [lagging, current, leader] = &masters[..] else { panic!("{masters:?}") };
        world.partition(&[lagging.as_str()], &[current.clone(), leader.clone()]);
        fixture.put("/f", content(1, CHUNK)).await;
        fixture.sleep_ms(3_000).await;
        // The election cannot end while the only candidate waits for its disk.
        let healthy = world.disk_faults(current, 0);
        world.set_disk_faults(current, 0, DiskFaults { stuck_syncs: true, ..healthy });
        world.kill(leader);
        world.heal_all();
        fixture.sleep_ms(2_000).await;
        let elections = fixture.count(|message| is_unavailable(message, "electing a leader"));
        let backups = fixture.count(|message| is_unavailable(message, "--accept-backup"));
        let config = ClientConfig { operation_deadline_ms: 4_000, ..cluster.shape.client.clone() };
        let identity = Identity { user: "root".into(), groups: Vec::new() };
        let client = world.start_client("stranger", config, identity, &masters[..1]);
        world.partition(&["stranger"], &[current.as_str()]);
        mkdir(&client, "/d").await.expect_err("there is no leader");
        assert!(elections() > 0 && backups() == 0, "{} and {} replies", elections(), backups());
        world.kill(current);
        world.set_disk_faults(current, 0, healthy);
        [current, leader].into_iter().for_each(|name| world.restart(name));
    });
}

#[test]
fn impaired_leader_transfers_leadership() {
    for death in [Death::Disk, Death::Servers, Death::Clients] {
        let gaps = measure(3, death, 4, 1).expect("another master takes over");
        assert!(gaps.longest_ms < 30_000, "{gaps:?}");
    }
}

/// The deposed leader's uncommitted records span two segments, and the second one also has the records that
/// replace them.
#[test]
fn logs_agree_after_a_segment_with_replaced_records_is_removed() {
    for seed in 40..42 {
        let mut shape = Shape { masters: 3, lone_checkpoints: true, ..shape() };
        shape.master.log_segment_bytes = 16_384;
        shape.master.checkpoint_bytes = 2_048;
        run_scenario_on(seed, shape, true, async move |fixture| {
            let world = &fixture.world;
            let cluster = &fixture.cluster;
            let name = |kind: &str, number: u32| format!("/{kind}-{number}-{}", "x".repeat(200));
            assert_eq!(cluster.leader(), MASTER, "only the first master removes segments");
            let segment_length = || {
                let segments = world.files(MASTER, 0).into_iter().filter(|(path, _)| path.ends_with(".log"));
                segments.max().map_or(0, |(_, length)| length)
            };
            for number in (0..).take_while(|_| segment_length() < 15_500) {
                mkdir(&cluster.clients[0], &name("early", number)).await.expect("the cluster serves");
            }
            world.partition(&[MASTER], &fixture.all_but(|node| node == MASTER || node == "client0"));
            for number in 0..8 {
                let client = cluster.clients[0].clone();
                let path = name("uncommitted", number);
                world.spawn(async move { mkdir(&client, &path).await });
                fixture.sleep_ms(20).await;
            }
            for number in 0..2 {
                mkdir(&cluster.clients[1], &name("committed", number)).await.expect("the majority serves");
            }
            world.heal_all();
            // A master that starts from a checkpoint has none of these records on its disk.
            let blank =
                cluster.masters().into_iter().rfind(|name| *name != cluster.leader()).expect("a follower");
            fixture.sleep_ms(2_000).await;
            world.kill_and_wipe(&blank, 0);
            world.restart(&blank);
            let violations = Violations::default();
            for number in 0..30 {
                mkdir(&cluster.clients[1], &name("later", number)).await.expect("the cluster serves");
                one_log::check(cluster, &violations).await;
                assert_eq!(violations.take(), [], "seed {seed}");
            }
        });
    }
}

/// Stores a file with this replication and quorum, and returns whether that succeeded.
async fn try_put(fixture: &Fixture, replication: u8, quorum: u8) -> bool {
    let put =
        Operation::put("/f", content(1, 100), true, 16_384, Storage { replication, quorum, ..storage() });
    matches!(fixture.perform(&put).await, Outcome::Stored { .. })
}

/// Keeps writing for a minute, during which there must be no election.
async fn expect_stable_leader(fixture: &Fixture, replication: u8, quorum: u8, is_stored: bool) {
    let term = || fixture.cluster.master(|master| master.raft_status().term);
    let before = term();
    let until = fixture.world.now() + Span::from_ms(60_000);
    while fixture.world.now() < until {
        assert_eq!(try_put(fixture, replication, quorum).await, is_stored);
        fixture.sleep_ms(5_000).await;
        assert_eq!(term(), before, "leadership moved");
    }
}

#[test]
fn a_leader_with_too_few_chunkservers_for_a_write_transfers_leadership_once() {
    for (masters, servers, replication, quorum, reached) in
        [(3, 3, 3, 2, 1), (3, 3, 3, 3, 2), (5, 6, 5, 4, 3)]
    {
        let servers = (0..servers).map(|i| ServerShape::new(i, 1)).collect();
        run_scenario_on(60, Shape { masters, servers, ..shape() }, true, async move |fixture| {
            let world = &fixture.world;
            let cluster = &fixture.cluster;
            let leader = cluster.leader();
            let servers = cluster.server_names();
            world.partition(&[&leader], &servers[reached..]);
            // This follower cannot reach the leader's chunkservers, and has too few without them.
            let cut_off_follower =
                cluster.masters().into_iter().rfind(|name| *name != leader).expect("a follower");
            world.partition(&[&cut_off_follower], &servers[..servers.len() - usize::from(quorum) + 1]);
            let until = world.now() + Span::from_ms(30_000);
            fixture.sleep_ms(1_500).await;
            while !try_put(&fixture, replication, quorum).await {
                assert!(
                    world.now() < until,
                    "{leader} still leads with {reached} chunkservers for w={quorum}"
                );
                fixture.sleep_ms(1_000).await;
            }
            assert!(![leader, cut_off_follower].contains(&cluster.leader()));
            expect_stable_leader(&fixture, replication, quorum, true).await;
            world.heal_all();
        });
    }
}

#[test]
fn leadership_stays_when_no_master_reaches_enough_chunkservers() {
    run_scenario_on(61, Shape { masters: 3, ..three_servers() }, true, async move |fixture| {
        for (i, name) in fixture.cluster.masters().iter().enumerate() {
            fixture.world.partition(&[name], &[server_name(i)]);
        }
        fixture.sleep_ms(2_000).await;
        expect_stable_leader(&fixture, 3, 3, false).await;
        fixture.world.heal_all();
    });
}

#[test]
fn majority_keeps_serving_when_a_partitioned_master_accepts_its_backup() {
    run_for_each_seed(80..86, async move |fixture, seed| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        fixture.put("/f", content(1, CHUNK)).await;
        let leader = cluster.leader();
        let lone = cluster.masters().into_iter().find(|name| *name != leader).expect("there are three");
        let near_side = [lone.clone(), "cs2".to_owned()];
        let far_side = fixture.all_but(|node| near_side.iter().any(|name| name == node));
        world.partition(&near_side, &far_side);
        fixture.sleep_ms(5_000).await;
        world.kill(&lone);
        world.accept_backup(&lone);
        fixture.until("the backup is accepted", || !world.is_up(&lone)).await;
        world.restart(&lone);
        // The accepted master starts serving its side once it no longer expects other nodes.
        for number in 0..30 {
            mkdir(&cluster.clients[0], &format!("/there-{number}")).await.expect("the majority serves");
            fixture.sleep_ms(1_000).await;
        }
        world.heal_all();
        fixture.until("the wrongly accepted master stops", || !world.is_up(&lone)).await;
        fixture.put("/g", content(2, CHUNK)).await;
        fixture.expect("/f", content(1, CHUNK)).await;
        let stat = MasterRequest::Stat { path: "/there-29".into() };
        master(&cluster.clients[0], stat).await.expect("nothing is lost");
        assert!(far_side.iter().all(|node| world.is_up(node)), "seed {seed}: another node stopped too");
        world.wipe_volume(&lone, 0);
        world.set_joins(&lone, true);
        world.restart(&lone);
    });
}

const STALE_MS: u64 = 3_000;

/// Starts a client that accepts stale reads.
fn reader(fixture: &Fixture, masters: &[String]) -> ClientHandle {
    let config = ClientConfig { stale_ms: STALE_MS, ..fixture.cluster.shape.client.clone() };
    let identity = Identity { user: "root".into(), groups: Vec::new() };
    fixture.world.start_client("stranger", config, identity, masters)
}

async fn reported_age_ms(reader: &ClientHandle) -> Option<u64> {
    match reader.call(ClientRequest::Age).await {
        Ok(ClientResponse::Age(ms)) => ms,
        other => panic!("{other:?}"),
    }
}

#[test]
fn stale_read_meets_its_bound_or_reports_its_age() {
    run_for_each_seed(90..96, async move |fixture, seed| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        let leader = cluster.leader();
        let follower = cluster.masters().into_iter().find(|name| *name != leader).expect("there are three");
        let reader = reader(&fixture, std::slice::from_ref(&follower));
        let mut others = cluster.masters();
        others.retain(|name| *name != follower);
        world.partition(&["stranger"], &others);
        fixture.sleep_ms(2_500).await;
        let mut created = Vec::new();
        for number in 0..120 {
            if number == 40 {
                assert_eq!(
                    reported_age_ms(&reader).await,
                    None,
                    "seed {seed}: a connected follower is fresh enough"
                );
                world.partition(&[follower.as_str()], &others);
            }
            mkdir(&cluster.clients[0], &format!("/{number}")).await.expect("the majority serves");
            created.push(world.now());
            fixture.sleep_ms(100).await;
            let requested_at = world.now();
            let list = MasterRequest::List { path: "/".into(), after: None, limit: 1_000 };
            let Ok(MasterReply::Entries { entries, .. }) = master(&reader, list).await else {
                panic!("seed {seed}")
            };
            let age = Span::from_ms(reported_age_ms(&reader).await.unwrap_or(STALE_MS));
            let due = created.iter().filter(|at| **at + age <= requested_at).count();
            assert!(entries.len() >= due, "seed {seed}: {} of {due} that are {age:?} old", entries.len());
        }
        assert!(reported_age_ms(&reader).await > Some(STALE_MS), "seed {seed}");
        world.heal_all();
    });
}

#[test]
fn stale_reader_sees_its_own_writes() {
    run_for_each_seed(96..97, async move |fixture, _| {
        let leader = fixture.cluster.leader();
        let mut masters = fixture.cluster.masters();
        masters.retain(|name| *name != leader);
        let reader = reader(&fixture, &masters);
        fixture.sleep_ms(2_500).await;
        fixture.world.partition(&[masters[0].as_str()], &[leader.as_str(), masters[1].as_str()]);
        mkdir(&reader, "/own").await.expect("the majority serves");
        // Only one master stays reachable, and it would be fresh enough for any other client.
        fixture.world.partition(&["stranger"], &[leader.as_str(), masters[1].as_str()]);
        let result = master(&reader, MasterRequest::Stat { path: "/own".into() }).await;
        assert!(result.is_ok() || reported_age_ms(&reader).await.is_some(), "{result:?}");
        fixture.world.heal_all();
    });
}

#[test]
fn stale_reader_reads_files_while_a_majority_of_masters_is_down() {
    run_for_each_seed(97..101, async move |fixture, seed| {
        let world = &fixture.world;
        let masters = fixture.cluster.masters();
        let file = content(1, 3 * CHUNK + 5);
        fixture.put("/f", file).await;
        fixture.sleep_ms(2_500).await;
        let stopped = &masters[seed as usize % 2..][..2];
        stopped.iter().for_each(|name| world.power_cut(name));
        fixture.sleep_ms(20_000).await;
        let reader = reader(&fixture, &masters);
        let read = perform(&reader, &Operation::Get { path: "/f".into() }).await;
        assert!(matches!(read, Outcome::Read { crc, .. } if crc == file.crc()), "seed {seed}: {read:?}");
        assert!(
            (20_000..25_000).contains(&reported_age_ms(&reader).await.expect("there is no leader")),
            "seed {seed}"
        );
        stopped.iter().for_each(|name| world.restart(name));
    });
}
