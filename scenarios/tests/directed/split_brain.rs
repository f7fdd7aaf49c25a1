//! `--accept-backup` on one of several masters: by mistake, while the others serve behind a partition, and
//! rightly, when they are down.

use super::masters::mkdir;
use super::*;

const SERVERS: usize = 5;
/// Files with one replica each, so that some exist only on the accepted master's side.
const SINGLE_REPLICA_FILES: u32 = 6;

/// What is restarted when the partition heals.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Restart {
    Nothing,
    /// The majority's masters, one after the other.
    Rolling,
    /// The majority's masters and all chunkservers. The chunkservers return first, and find only the accepted
    /// master.
    Everything,
    /// The same, but the accepted side is switched off first, so the masters never meet.
    WithoutAcceptedSide,
}

/// One variation of the mistake.
#[derive(Clone, Copy, Debug)]
struct WrongAcceptance {
    masters: usize,
    /// Blank masters that are added to the accepted one.
    blanks: usize,
    /// Chunkservers on its side of the partition.
    servers: usize,
    restart: Restart,
    /// How far its clock is ahead.
    skew_ms: u64,
}

fn cluster_of(masters: usize) -> Shape {
    Shape { masters, servers: (0..SERVERS as u64).map(|i| ServerShape::new(i, 1)).collect(), ..shape() }
}

fn single_replica() -> Storage {
    Storage { replication: 1, quorum: 1, ..storage() }
}

async fn put_single(client: &ClientHandle, path: &str, number: u32) {
    let put = Operation::put(path, content(number, 1_000), true, 16_384, single_replica());
    let outcome = perform(client, &put).await;
    assert!(matches!(outcome, Outcome::Stored { .. }), "put {path}: {outcome:?}");
}

async fn append(client: &ClientHandle, first: u32) -> Outcome {
    let path = "/log".to_owned();
    let lengths = vec![100];
    perform(
        client,
        &Operation::Append { path, first, lengths, storage: storage(), at_once: false, alone: false },
    )
    .await
}

async fn until_served(client: &ClientHandle, path: &str) {
    let mut result = mkdir(client, path).await;
    for _ in 0..3 {
        if result.is_err() {
            result = mkdir(client, path).await;
        }
    }
    result.unwrap_or_else(|error| panic!("mkdir {path}: {error}"));
}

async fn accept_backup(fixture: &Fixture, name: &str) {
    fixture.world.kill(name);
    fixture.world.accept_backup(name);
    fixture.until("the backup is accepted", || !fixture.world.is_up(name)).await;
    assert_eq!(fixture.world.failures(), []);
    fixture.world.restart(name);
}

/// Starts blank masters that reach none of `hidden`, and has client 1 add them.
async fn add_blanks(fixture: &Fixture, count: usize, hidden: &[String]) -> Vec<String> {
    let (names, added) = fixture.cluster.add_blank_masters(&fixture.cluster.clients[1], count, hidden).await;
    added.expect("the accepted master adds a blank one");
    names
}

async fn delete_permanently(client: &ClientHandle, path: String) {
    let deleted = master(client, MasterRequest::Delete { path, recursive: false }).await;
    let Ok(MasterReply::Trashed(entry)) = deleted else { panic!("{deleted:?}") };
    master(client, MasterRequest::PurgeTrash { entries: vec![entry] }).await.expect("the trash is purged");
}

async fn restart_at_heal(fixture: &Fixture, restart: Restart, majority: &[String], accepted: &[String]) {
    let world = &fixture.world;
    let servers = fixture.cluster.server_names();
    match restart {
        Restart::Nothing => world.heal_all(),
        Restart::Rolling => {
            for name in majority {
                fixture.sleep_ms(3_000).await;
                world.kill_and_restart(name);
            }
            world.heal_all();
        }
        Restart::Everything | Restart::WithoutAcceptedSide => {
            if restart == Restart::WithoutAcceptedSide {
                accepted.iter().for_each(|name| world.kill(name));
            }
            majority.iter().chain(&servers).for_each(|name| world.kill(name));
            world.heal_all();
            servers.iter().for_each(|name| world.restart(name));
            fixture.sleep_ms(5_000).await;
            for name in majority {
                world.restart(name);
                fixture.sleep_ms(3_000).await;
            }
        }
    }
}

/// The majority must keep running with all its data, and the accepted side must stop.
fn expect_majority_to_win(seed: u64, mistake: WrongAcceptance) {
    run_scenario_on(seed, cluster_of(mistake.masters), false, async move |fixture| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        let majority_client = &cluster.clients[0];
        let minority_client = &cluster.clients[1];
        for number in 0..SINGLE_REPLICA_FILES {
            put_single(majority_client, &format!("/single-{number}"), number).await;
        }
        append(majority_client, 0).await;
        let mut majority = cluster.masters();
        majority.sort_by_key(|name| *name != cluster.leader());
        let cut_off = majority.split_off(mistake.masters / 2 + 1);
        let mut minority_side = [&cut_off[..], &cluster.server_names()[..mistake.servers]].concat();
        minority_side.push(minority_client.name().to_owned());
        let majority_side = fixture.all_but(|node| minority_side.iter().any(|name| name == node));
        world.partition(&minority_side, &majority_side);
        fixture.sleep_ms(3_000).await;

        if mistake.skew_ms > 0 {
            world.jump_clock(&cut_off[0], Span::from_ms(mistake.skew_ms));
        }
        accept_backup(&fixture, &cut_off[0]).await;
        until_served(minority_client, "/far").await;
        let mut accepted = add_blanks(&fixture, mistake.blanks, &majority_side).await;
        accepted.push(cut_off[0].clone());
        put_single(minority_client, "/far/file", 100).await;
        // With enough replicas of the log's open chunk, this side can seal it.
        world.kill_and_restart(&minority_side[cut_off.len()]);
        append(minority_client, 100).await;
        for number in 0..SINGLE_REPLICA_FILES {
            delete_permanently(minority_client, format!("/single-{number}")).await;
        }
        fixture.sleep_ms(3_000).await;
        until_served(majority_client, "/near").await;
        fixture.sleep_ms(4_000).await;

        restart_at_heal(&fixture, mistake.restart, &majority, &accepted).await;
        let is_stopped = || accepted.iter().all(|name| !world.is_up(name));
        fixture.until(&format!("{mistake:?}: the accepted side stops"), is_stopped).await;
        // The second round shows that the next leader accepts the chunkservers, too.
        for round in 0..2 {
            assert!(
                cluster.until_ready(Span::from_ms(30_000)).await,
                "{mistake:?}: {:?}",
                fixture.status().await
            );
            fixture.sleep_ms(4_000).await;
            fixture.request(MasterRequest::Stat { path: "/near".into() }).await;
            for number in 0..SINGLE_REPLICA_FILES {
                fixture.expect(&format!("/single-{number}"), content(number, 1_000)).await;
            }
            fixture.put("/after", content(200 + round, CHUNK)).await;
            let appended = append(majority_client, 200 + round).await;
            let is_placed = matches!(&appended, Outcome::Appended(placed) if placed[0].is_some());
            assert!(is_placed, "{mistake:?}: {appended:?}");
            for name in majority.iter().chain(&cut_off[1..]) {
                assert_eq!(world.state(name), NodeState::Up, "{mistake:?}: {name}");
            }
            world.kill_and_restart(&cluster.leader());
        }
        // That checker follows one log across all masters, and there were two.
        fixture.expect_violations_only_from(&["versions"]);
    });
}

const SIMPLE: WrongAcceptance =
    WrongAcceptance { masters: 3, blanks: 1, servers: 1, restart: Restart::Rolling, skew_ms: 0 };

#[test]
fn the_majority_wins_however_many_masters_were_added_to_the_accepted_one() {
    for (blanks, restart) in
        [(0, Restart::Everything), (1, Restart::Rolling), (2, Restart::Nothing), (2, Restart::Everything)]
    {
        expect_majority_to_win(1, WrongAcceptance { blanks, restart, ..SIMPLE });
    }
}

#[test]
fn a_master_that_was_cut_off_with_the_accepted_one_rejoins_the_majority_of_five() {
    for restart in [Restart::Rolling, Restart::Everything] {
        expect_majority_to_win(2, WrongAcceptance { masters: 5, blanks: 2, servers: 2, restart, ..SIMPLE });
    }
}

/// The first masters have no checkpoint that lists all five, so they must count the voters in their logs.
#[test]
fn backup_is_accepted_unless_the_other_running_masters_are_a_majority_of_five() {
    for (accepted, others) in (0..5).flat_map(|accepted| [(accepted, 1), (accepted, 2), (accepted, 3)]) {
        run_scenario_on(7, cluster_of(5), false, async move |fixture| {
            let world = &fixture.world;
            let mut masters = fixture.cluster.masters();
            until_served(&fixture.cluster.clients[0], "/before").await;
            fixture.sleep_ms(1_000).await;
            masters.rotate_left(accepted);
            // Without chunkservers, restarted masters do not elect a leader while one of them is absent.
            masters.iter().chain(&fixture.cluster.server_names()).for_each(|name| world.kill(name));
            masters[1..=others].iter().for_each(|name| world.restart(name));
            world.accept_backup(&masters[0]);
            fixture.until("the master exits", || !world.is_up(&masters[0])).await;
            let state = world.state(&masters[0]);
            let is_refused = matches!(state, NodeState::Halted { failed: true, .. });
            assert_eq!(is_refused, others == 3, "{} with {others} others: {state:?}", masters[0]);
        });
    }
}

#[test]
fn the_majority_wins_when_more_chunkservers_followed_the_accepted_master() {
    for (servers, restart) in
        [(3, Restart::Nothing), (4, Restart::WithoutAcceptedSide), (SERVERS, Restart::Everything)]
    {
        expect_majority_to_win(3, WrongAcceptance { servers, restart, ..SIMPLE });
    }
}

#[test]
fn the_majority_wins_when_the_clock_of_the_accepted_master_is_ahead() {
    expect_majority_to_win(
        4,
        WrongAcceptance { blanks: 0, restart: Restart::Everything, skew_ms: 300_000, ..SIMPLE },
    );
}

#[test]
fn masters_that_were_down_stop_when_they_return_and_the_accepted_group_keeps_serving() {
    for (masters, blanks) in [(3, 0), (3, 2), (5, 2)] {
        run_scenario_on(5, cluster_of(masters), false, async move |fixture| {
            let world = &fixture.world;
            let cluster = &fixture.cluster;
            let mut lost = cluster.masters();
            lost.sort_by_key(|name| *name != cluster.leader());
            let survivor = lost.pop().expect("a follower");
            // The survivor lags, so the others have committed more than it has.
            world.kill(&survivor);
            until_served(&cluster.clients[0], "/given-up").await;
            fixture.sleep_ms(2_000).await;
            lost.iter().for_each(|name| world.kill(name));
            accept_backup(&fixture, &survivor).await;
            until_served(&cluster.clients[1], "/accepted").await;
            let mut group = add_blanks(&fixture, blanks, &[]).await;
            group.push(survivor);
            lost.iter().for_each(|name| world.restart(name));
            for number in 0..10 {
                mkdir(&cluster.clients[1], &format!("/accepted/{number}"))
                    .await
                    .expect("the accepted group serves");
                fixture.sleep_ms(500).await;
            }
            for name in &lost {
                assert!(matches!(world.state(name), NodeState::Halted { failed: false, .. }), "{name} runs");
            }
            assert!(group.iter().all(|name| world.is_up(name)));
        });
    }
}

#[test]
fn older_chunks_are_deleted_only_after_the_hold() {
    let mut shape = cluster_of(3);
    shape.master.accept_backup_hold_ms = 20_000;
    run_scenario_on(6, shape, false, async move |fixture| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        let client = &cluster.clients[0];
        let replicas =
            || cluster.server_names().iter().map(|name| cluster.chunk_files(name).len()).sum::<usize>();
        put_single(client, "/old", 1).await;
        let survivor = cluster.leader();
        cluster.masters().iter().for_each(|name| world.kill(name));
        accept_backup(&fixture, &survivor).await;
        until_served(client, "/accepted").await;
        put_single(client, "/new", 2).await;
        for path in ["/old", "/new"] {
            delete_permanently(client, path.into()).await;
        }
        fixture.sleep_ms(8_000).await;
        assert_eq!(replicas(), 1, "only the chunk from before the acceptance is held");
        fixture.until("the hold ends", || replicas() == 0).await;
    });
}
