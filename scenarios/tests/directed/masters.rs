//! Directed tests for a Raft group of masters, mostly with one of them partitioned.

use scenarios::checker::one_log;
use scenarios::cluster::server_name;

use super::*;

/// Runs a scenario on three masters for each seed.
fn run_for_each_seed(seeds: Range<u64>, scenario: impl AsyncFnOnce(Stage, u64) + Clone + Send + 'static) {
    for seed in seeds {
        let scenario = scenario.clone();
        run_scenario_on(seed, Shape { masters: 3, ..shape() }, true, async move |stage| {
            scenario(stage, seed).await
        });
    }
}

pub(super) async fn mkdir(client: &ClientHandle, path: &str) -> Answer<MasterReply> {
    master(client, MasterRequest::Mkdir { path: path.into(), parents: false, mode: 0o755 }).await
}

/// No later record has told the masters that the registrations of the chunkservers are committed.
#[test]
fn new_cluster_elects_a_leader_after_all_masters_restart_and_one_loses_its_disk() {
    run_for_each_seed(1..4, async move |stage, seed| {
        let masters = stage.cluster.masters();
        stage.pass(300).await;
        masters.iter().for_each(|name| stage.world.power_cut(name));
        stage.world.wipe_volume(&masters[2], 0);
        masters.iter().for_each(|name| stage.world.restart(name));
        assert!(stage.cluster.until_ready(Span::from_ms(30_000)).await, "seed {seed}");
    });
}

#[test]
fn partitioned_leader_serves_no_stale_reads() {
    run_for_each_seed(50..62, async move |stage, seed| {
        let (world, cluster) = (&stage.world, &stage.cluster);
        // Client 0 knows the leader, and stays on its side of the partition.
        stage.put("/f", content(1, CHUNK)).await;
        let leader = cluster.leader();
        let others = stage.all_but(|node| node == leader || node == "client0");
        world.partition(&[leader.as_str()], &others);
        let is_made = Arc::new(AtomicBool::new(false));
        let (writer, made) = (cluster.clients[1].clone(), is_made.clone());
        let making = world.spawn(async move {
            mkdir(&writer, "/new").await.expect("the majority serves");
            made.store(true, Ordering::Relaxed);
        });
        for _ in 0..1_000 {
            let was_made = is_made.load(Ordering::Relaxed);
            let asked = master(&cluster.clients[0], MasterRequest::Stat { path: "/new".into() });
            // The partitioned leader may not respond at all.
            let told = world.within(Span::from_ms(100), asked).await;
            let is_missing = matches!(told, Some(Err(ClientError::Master(MasterError::NotFound(_)))));
            assert!(!(was_made && is_missing), "seed {seed}: /new was created, but then: {told:?}");
            if was_made && matches!(told, Some(Ok(_))) {
                break;
            }
            stage.pass(2).await;
        }
        making.await.expect("it ended");
        world.heal_all();
    });
}

#[test]
fn next_leader_rejects_the_delayed_duplicate_of_a_rejected_request() {
    run_for_each_seed(62..64, async move |stage, _| {
        let (world, cluster) = (&stage.world, &stage.cluster);
        stage.put("/f", content(1, CHUNK)).await;
        let leader = cluster.leader();
        // The first attempt goes to a follower, which redirects it.
        let mut masters = cluster.masters();
        masters.sort_by_key(|name| *name == leader);
        for name in ["first", "second"] {
            let identity = Identity { user: "root".into(), groups: Vec::new() };
            let client = world.start_client(name, cluster.shape.client.clone(), identity, &masters);
            let rename = MasterRequest::Rename { from: "/g".into(), to: "/f".into(), replace: true };
            let answer = master(&client, rename).await;
            assert!(matches!(answer, Err(ClientError::Master(MasterError::NotFound(_)))), "{answer:?}");
            masters.swap(0, 1);
        }
        stage.put("/g", content(2, CHUNK)).await;
        world.kill(&leader);
        stage.put("/h", content(3, CHUNK)).await;
        assert!(world.repeat_requests(&cluster.leader(), 100, 100) > 0);
        stage.pass(1_000).await;
        stage.expect("/f", content(1, CHUNK)).await;
        world.restart(&leader);
    });
}

/// Makes a follower unreachable for the leader with `cut_off`, and then fills or hangs the leader's disk.
/// Returns both masters.
async fn break_leaders_disk(stage: &Stage, seed: u64, cut_off: fn(&World, &str, &str)) -> (String, String) {
    stage.put("/f", content(1, CHUNK)).await;
    let leader = stage.cluster.leader();
    let follower = stage.cluster.masters().into_iter().find(|name| *name != leader).expect("a follower");
    cut_off(&stage.world, &leader, &follower);
    // The leader counts the follower as alive until its last status report expires.
    stage.pass(5_000).await;
    assert_eq!(stage.cluster.leader(), leader, "seed {seed}");
    let faults = match seed % 2 {
        0 => DiskFaults { capacity_bytes: 1, ..Default::default() },
        _ => DiskFaults { stuck_syncs: true, ..Default::default() },
    };
    stage.world.set_disk_faults(&leader, 0, faults);
    (leader, follower)
}

#[test]
fn leader_with_a_broken_disk_keeps_serving_reads_if_no_other_can_be_elected() {
    run_for_each_seed(64..68, async move |stage, seed| {
        let (world, cluster) = (&stage.world, &stage.cluster);
        let (leader, down) =
            break_leaders_disk(&stage, seed, |world, _, follower| world.kill(follower)).await;
        assert!(mkdir(&cluster.clients[1], "/new").await.is_err(), "seed {seed}: the disk still works");
        for _ in 0..50 {
            let stat = master(&cluster.clients[0], MasterRequest::Stat { path: "/f".into() });
            let answer = world.within(Span::from_ms(1_000), stat).await;
            assert!(matches!(answer, Some(Ok(_))), "seed {seed}: {answer:?}");
            stage.pass(100).await;
        }
        world.set_disk_faults(&leader, 0, DiskFaults::default());
        world.restart(&down);
    });
}

#[test]
fn leader_with_a_broken_disk_hands_over_to_a_follower_that_reaches_a_majority() {
    run_for_each_seed(64..68, async move |stage, seed| {
        let cut_off = |world: &World, leader: &str, follower: &str| world.partition(&[leader], &[follower]);
        let (leader, _) = break_leaders_disk(&stage, seed, cut_off).await;
        let answer = mkdir(&stage.cluster.clients[1], "/new").await;
        assert!(answer.is_ok(), "seed {seed}: {answer:?}");
        stage.world.set_disk_faults(&leader, 0, DiskFaults::default());
        stage.world.heal_all();
    });
}

#[test]
fn cluster_restarts_after_an_outage_without_the_master_that_lost_its_disk() {
    run_for_each_seed(70..76, async move |stage, seed| {
        let lost = 1 + seed as usize % 2;
        let (world, masters) = (&stage.world, stage.cluster.masters());
        masters.iter().for_each(|name| world.power_cut(name));
        world.wipe_volume(&masters[lost], 0);
        masters.iter().filter(|name| **name != masters[lost]).for_each(|name| world.restart(name));
        stage.put("/f", content(1, CHUNK)).await;
        world.restart(&masters[lost]);
        stage.until_converged().await;
        // It is a voter again, so another master can fail.
        stage.pass(5_000).await;
        world.kill(&masters[3 - lost]);
        stage.put("/g", content(2, CHUNK)).await;
        world.restart(&masters[3 - lost]);
    });
}

#[test]
fn master_whose_clock_was_stepped_as_a_follower_frees_the_trash_as_the_leader() {
    let mut shape = Shape { masters: 3, ..shape() };
    shape.master.undelete_ms = 2_000;
    run_scenario_on(76, shape, true, async move |stage| {
        let (world, cluster) = (&stage.world, &stage.cluster);
        stage.put("/f", content(1, CHUNK)).await;
        stage.pass(5_000).await;
        let leader = cluster.leader();
        for follower in cluster.masters().into_iter().filter(|name| *name != leader) {
            let right = world.wall_clock(&follower);
            for clock in [WallClock { at_zero: UnixMs(right.at_zero.0 + 60_000) }, right] {
                world.tell(&follower, MasterCall::Clock(clock));
                stage.pass(100).await;
            }
        }
        world.kill(&leader);
        let delete = Operation::Delete { path: "/f".into(), recursive: false };
        assert_eq!(stage.perform(&delete).await, Outcome::Done);
        let is_freed = || cluster.master(|master| master.catalog().counts().trash) == Some(0);
        stage.until("the trash is empty", is_freed).await;
        world.restart(&leader);
    });
}

#[test]
fn clock_step_of_a_follower_does_not_expire_the_trash_when_it_takes_over() {
    run_scenario_on(77, Shape { masters: 3, ..shape() }, false, async move |stage| {
        let (world, cluster) = (&stage.world, &stage.cluster);
        stage.put("/f", content(1, CHUNK)).await;
        let delete = Operation::Delete { path: "/f".into(), recursive: false };
        assert_eq!(stage.perform(&delete).await, Outcome::Done);
        let leader = cluster.leader();
        for follower in cluster.masters().into_iter().filter(|name| *name != leader) {
            let at_zero = UnixMs(world.wall_clock(&follower).at_zero.0 + 30 * 3_600_000);
            world.tell(&follower, MasterCall::Clock(WallClock { at_zero }));
        }
        stage.pass(100).await;
        world.kill(&leader);
        stage.pass(15_000).await;
        stage.put("/g", content(2, CHUNK)).await;
        assert_eq!(cluster.master(|master| master.catalog().counts().trash), Some(1));
    });
}

fn is_unavailable(message: &Message, text: &str) -> bool {
    matches!(message, Message::MasterReply { result: Err(MasterError::Unavailable(why)), .. } if why.contains(text))
}

#[test]
fn lagging_follower_does_not_suggest_accepting_a_backup_during_an_election() {
    run_for_each_seed(78..79, async move |stage, _| {
        let (world, cluster) = (&stage.world, &stage.cluster);
        let mut masters = cluster.masters();
        masters.sort_by_key(|name| *name == cluster.leader());
        let [lagging, current, leader] = &masters[..] else { panic!("{masters:?}") };
        world.partition(&[lagging.as_str()], &[current.clone(), leader.clone()]);
        stage.put("/f", content(1, CHUNK)).await;
        stage.pass(3_000).await;
        // The election cannot end while the only candidate waits for its disk.
        let healthy = world.disk_faults(current, 0);
        world.set_disk_faults(current, 0, DiskFaults { stuck_syncs: true, ..healthy });
        world.kill(leader);
        world.heal_all();
        stage.pass(2_000).await;
        let elections = stage.count(|message| is_unavailable(message, "electing a leader"));
        let backups = stage.count(|message| is_unavailable(message, "--accept-backup"));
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

/// The deposed leader's uncommitted records span two segments, and the second one also has the records that replace them.
#[test]
fn logs_agree_after_a_segment_with_replaced_records_is_removed() {
    for seed in 40..42 {
        let mut shape = Shape { masters: 3, lone_checkpoints: true, ..shape() };
        shape.master.log_segment_bytes = 16_384;
        shape.master.checkpoint_bytes = 2_048;
        run_scenario_on(seed, shape, true, async move |stage| {
            let (world, cluster) = (&stage.world, &stage.cluster);
            let name = |kind: &str, number: u32| format!("/{kind}-{number}-{}", "x".repeat(200));
            assert_eq!(cluster.leader(), MASTER, "only the first master removes segments");
            let segment_length = || {
                let segments = world.files(MASTER, 0).into_iter().filter(|(path, _)| path.ends_with(".log"));
                segments.max().map_or(0, |(_, length)| length)
            };
            for number in (0..).take_while(|_| segment_length() < 15_500) {
                mkdir(&cluster.clients[0], &name("early", number)).await.expect("the cluster serves");
            }
            world.partition(&[MASTER], &stage.all_but(|node| node == MASTER || node == "client0"));
            for number in 0..8 {
                let client = cluster.clients[0].clone();
                let path = name("uncommitted", number);
                world.spawn(async move { mkdir(&client, &path).await });
                stage.pass(20).await;
            }
            for number in 0..2 {
                mkdir(&cluster.clients[1], &name("committed", number)).await.expect("the majority serves");
            }
            world.heal_all();
            // A master that starts from a checkpoint has none of these records on its disk.
            let blank =
                cluster.masters().into_iter().rfind(|name| *name != cluster.leader()).expect("a follower");
            stage.pass(2_000).await;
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
async fn stores(stage: &Stage, replication: u8, quorum: u8) -> bool {
    let put =
        Operation::put("/f", content(1, 100), true, 16_384, Storage { replication, quorum, ..storage() });
    matches!(stage.perform(&put).await, Outcome::Stored { .. })
}

/// Keeps writing for a minute, during which there must be no election.
async fn expect_stable_leader(stage: &Stage, replication: u8, quorum: u8, is_stored: bool) {
    let term = || stage.cluster.master(|master| master.standing().term);
    let before = term();
    let until = stage.world.now() + Span::from_ms(60_000);
    while stage.world.now() < until {
        assert_eq!(stores(stage, replication, quorum).await, is_stored);
        stage.pass(5_000).await;
        assert_eq!(term(), before, "leadership moved");
    }
}

#[test]
fn a_leader_with_too_few_chunkservers_for_a_write_transfers_leadership_once() {
    for (masters, servers, replication, quorum, reached) in
        [(3, 3, 3, 2, 1), (3, 3, 3, 3, 2), (5, 6, 5, 4, 3)]
    {
        let servers = (0..servers).map(|i| ServerShape::new(i, 1)).collect();
        run_scenario_on(60, Shape { masters, servers, ..shape() }, true, async move |stage| {
            let (world, cluster) = (&stage.world, &stage.cluster);
            let (leader, servers) = (cluster.leader(), cluster.server_names());
            world.partition(&[&leader], &servers[reached..]);
            // This follower cannot reach the leader's chunkservers, and has too few without them.
            let poor = cluster.masters().into_iter().rfind(|name| *name != leader).expect("a follower");
            world.partition(&[&poor], &servers[..servers.len() - usize::from(quorum) + 1]);
            let until = world.now() + Span::from_ms(30_000);
            stage.pass(1_500).await;
            while !stores(&stage, replication, quorum).await {
                assert!(
                    world.now() < until,
                    "{leader} still leads with {reached} chunkservers for w={quorum}"
                );
                stage.pass(1_000).await;
            }
            assert!(![leader, poor].contains(&cluster.leader()));
            expect_stable_leader(&stage, replication, quorum, true).await;
            world.heal_all();
        });
    }
}

#[test]
fn leadership_stays_when_no_master_reaches_enough_chunkservers() {
    run_scenario_on(61, Shape { masters: 3, ..three_servers() }, true, async move |stage| {
        for (i, name) in stage.cluster.masters().iter().enumerate() {
            stage.world.partition(&[name], &[server_name(i)]);
        }
        stage.pass(2_000).await;
        expect_stable_leader(&stage, 3, 3, false).await;
        stage.world.heal_all();
    });
}

#[test]
fn majority_keeps_serving_when_a_partitioned_master_accepts_its_backup() {
    run_for_each_seed(80..86, async move |stage, seed| {
        let (world, cluster) = (&stage.world, &stage.cluster);
        stage.put("/f", content(1, CHUNK)).await;
        let leader = cluster.leader();
        let lone = cluster.masters().into_iter().find(|name| *name != leader).expect("there are three");
        let here = [lone.clone(), "cs2".to_owned()];
        let there = stage.all_but(|node| here.iter().any(|name| name == node));
        world.partition(&here, &there);
        stage.pass(5_000).await;
        world.kill(&lone);
        world.accept_backup(&lone);
        stage.until("the backup is accepted", || !world.is_up(&lone)).await;
        world.restart(&lone);
        // The accepted master starts serving its side once it no longer expects other nodes.
        for number in 0..30 {
            mkdir(&cluster.clients[0], &format!("/there-{number}")).await.expect("the majority serves");
            stage.pass(1_000).await;
        }
        world.heal_all();
        stage.until("the wrongly accepted master stops", || !world.is_up(&lone)).await;
        stage.put("/g", content(2, CHUNK)).await;
        stage.expect("/f", content(1, CHUNK)).await;
        let stat = MasterRequest::Stat { path: "/there-29".into() };
        master(&cluster.clients[0], stat).await.expect("nothing is lost");
        assert!(there.iter().all(|node| world.is_up(node)), "seed {seed}: another node stopped too");
        world.wipe_volume(&lone, 0);
        world.set_joins(&lone, true);
        world.restart(&lone);
    });
}

const STALE_MS: u64 = 3_000;

/// Starts a client that accepts stale reads.
fn reader(stage: &Stage, masters: &[String]) -> ClientHandle {
    let config = ClientConfig { stale_ms: STALE_MS, ..stage.cluster.shape.client.clone() };
    let identity = Identity { user: "root".into(), groups: Vec::new() };
    stage.world.start_client("stranger", config, identity, masters)
}

async fn oldest_ms(reader: &ClientHandle) -> Option<u64> {
    match reader.call(ClientRequest::Age).await {
        Ok(ClientResponse::Age(ms)) => ms,
        other => panic!("{other:?}"),
    }
}

#[test]
fn stale_read_meets_its_bound_or_reports_its_age() {
    run_for_each_seed(90..96, async move |stage, seed| {
        let (world, cluster) = (&stage.world, &stage.cluster);
        let leader = cluster.leader();
        let follower = cluster.masters().into_iter().find(|name| *name != leader).expect("there are three");
        let reader = reader(&stage, std::slice::from_ref(&follower));
        let mut others = cluster.masters();
        others.retain(|name| *name != follower);
        world.partition(&["stranger"], &others);
        stage.pass(2_500).await;
        let mut made = Vec::new();
        for number in 0..120 {
            if number == 40 {
                assert_eq!(
                    oldest_ms(&reader).await,
                    None,
                    "seed {seed}: a connected follower is fresh enough"
                );
                world.partition(&[follower.as_str()], &others);
            }
            mkdir(&cluster.clients[0], &format!("/{number}")).await.expect("the majority serves");
            made.push(world.now());
            stage.pass(100).await;
            let asked = world.now();
            let list = MasterRequest::List { path: "/".into(), after: None, limit: 1_000 };
            let Ok(MasterReply::Entries { entries, .. }) = master(&reader, list).await else {
                panic!("seed {seed}")
            };
            let age = Span::from_ms(oldest_ms(&reader).await.unwrap_or(STALE_MS));
            let due = made.iter().filter(|at| **at + age <= asked).count();
            assert!(entries.len() >= due, "seed {seed}: {} of {due} that are {age:?} old", entries.len());
        }
        assert!(oldest_ms(&reader).await > Some(STALE_MS), "seed {seed}");
        world.heal_all();
    });
}

#[test]
fn stale_reader_sees_its_own_writes() {
    run_for_each_seed(96..97, async move |stage, _| {
        let leader = stage.cluster.leader();
        let mut masters = stage.cluster.masters();
        masters.retain(|name| *name != leader);
        let reader = reader(&stage, &masters);
        stage.pass(2_500).await;
        stage.world.partition(&[masters[0].as_str()], &[leader.as_str(), masters[1].as_str()]);
        mkdir(&reader, "/own").await.expect("the majority serves");
        // Only one master stays reachable, and it would be fresh enough for any other client.
        stage.world.partition(&["stranger"], &[leader.as_str(), masters[1].as_str()]);
        let found = master(&reader, MasterRequest::Stat { path: "/own".into() }).await;
        assert!(found.is_ok() || oldest_ms(&reader).await.is_some(), "{found:?}");
        stage.world.heal_all();
    });
}

#[test]
fn stale_reader_reads_files_while_a_majority_of_masters_is_down() {
    run_for_each_seed(97..101, async move |stage, seed| {
        let (world, masters) = (&stage.world, stage.cluster.masters());
        let file = content(1, 3 * CHUNK + 5);
        stage.put("/f", file).await;
        stage.pass(2_500).await;
        let gone = &masters[seed as usize % 2..][..2];
        gone.iter().for_each(|name| world.power_cut(name));
        stage.pass(20_000).await;
        let reader = reader(&stage, &masters);
        let read = perform(&reader, &Operation::Get { path: "/f".into() }).await;
        assert!(matches!(read, Outcome::Read { crc, .. } if crc == file.crc()), "seed {seed}: {read:?}");
        assert!(
            (20_000..25_000).contains(&oldest_ms(&reader).await.expect("there is no leader")),
            "seed {seed}"
        );
        gone.iter().for_each(|name| world.restart(name));
    });
}
