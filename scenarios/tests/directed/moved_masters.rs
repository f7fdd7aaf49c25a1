//! Masters that start at a new address on a copy of their disk, with or without the original still running.

use scenarios::cluster::masters::master_name;

use super::masters::mkdir;
use super::*;

/// Starts a new master on a copy of the disk of `original`, and returns its name.
fn start_copy(fixture: &Fixture, original: &str, number: usize) -> String {
    let world = &fixture.world;
    let shape = &fixture.cluster.shape;
    let name = master_name(shape.masters + number);
    let every_address: Vec<String> = (0..2 * shape.masters).map(master_name).collect();
    world.start_master_with_peers(&name, shape.master.clone(), &every_address);
    restart_on_copy(fixture, original, &name);
    name
}

/// Restarts the master `name` on a copy of the disk of `original`.
fn restart_on_copy(fixture: &Fixture, original: &str, name: &str) {
    let world = &fixture.world;
    world.kill_and_wipe(name, 0);
    for (path, _) in world.files(original, 0) {
        world.write_file(name, 0, &path, &world.read_file(original, 0, &path).expect("the file is listed"));
    }
    world.restart(name);
}

fn start_client(fixture: &Fixture, name: &str, masters: &[String]) -> ClientHandle {
    let config = ClientConfig { operation_deadline_ms: 6_000, ..fixture.cluster.shape.client.clone() };
    fixture.world.start_client(name, config, root(), masters)
}

fn applied(fixture: &Fixture, name: &str) -> u64 {
    fixture.world.inspect(name, |master: &Master| master.catalog().applied()).unwrap_or(0)
}

fn has_logged(fixture: &Fixture, name: &str, moved: &str) -> bool {
    let lists_address =
        |master: &Master| master.catalog().masters().values().any(|seat| seat.address == Address::new(moved));
    fixture.world.inspect(name, lists_address) == Some(true)
}

/// When the partition begins.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// This many milliseconds after the clone has started.
    AfterStart(u64),
    /// As soon as one master has applied the move.
    AfterFirstApply,
}

/// Freezes a master and clones it. Then a partition puts the clone and the original each with one other
/// master.
fn expect_one_history(seed: u64, clones_leader: bool, cut: Cut) {
    run_scenario_on(seed, Shape { masters: 3, ..shape() }, false, async move |fixture| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        fixture.sleep_ms(1_500).await;
        let mut masters = cluster.masters();
        masters.sort_by_key(|name| *name != cluster.leader());
        let original = masters.remove(if clones_leader { 0 } else { 2 });
        world.pause(&original);
        // The others ignore a clone for as long as they consider the original to be running.
        fixture.sleep_ms(2_100 + seed % 3 * 600).await;
        let clone = start_copy(&fixture, &original, 0);
        match cut {
            Cut::AfterStart(ms) => world.sleep_exactly(Span::from_ms(ms)).await,
            Cut::AfterFirstApply => {
                let deadline = world.now() + Span::from_ms(20_000);
                while !masters.iter().any(|name| has_logged(&fixture, name, &clone)) {
                    assert!(world.now() < deadline, "the move is not logged");
                    world.sleep_exactly(Span(50_000)).await;
                }
            }
        }
        masters.sort_by_key(|name| *name != cluster.leader());
        let sides = [[masters[0].clone(), clone], [masters[1].clone(), original.clone()]];
        world.partition(&sides[0], &sides[1]);
        world.resume(&original);
        fixture.sleep_ms(4_000).await;

        let mut committed = 0;
        for (number, side) in sides.iter().enumerate() {
            let before = applied(&fixture, &side[0]);
            let client = start_client(&fixture, &format!("side{number}"), side);
            let is_done = mkdir(&client, &format!("/side{number}")).await.is_ok();
            committed += usize::from(is_done || applied(&fixture, &side[0]) > before);
        }
        assert!(committed <= 1, "both sides commit: {sides:?}, {cut:?}");
    });
}

#[test]
fn clone_and_original_never_both_form_a_majority() {
    let cuts = [5, 20, 60, 110, 160, 300, 1_200].map(Cut::AfterStart);
    for (seed, cut) in (0..).zip(cuts.into_iter().chain([Cut::AfterFirstApply; 3])) {
        expect_one_history(seed, false, cut);
        expect_one_history(seed, true, cut);
    }
}

/// Replaces a frozen follower with a clone, and resumes the original. Returns the names of the original and
/// the clone.
async fn run_beside_clone(fixture: &Fixture) -> (String, String) {
    fixture.sleep_ms(1_500).await;
    let leader = fixture.cluster.leader();
    let original = fixture.cluster.masters().into_iter().find(|name| *name != leader).expect("a follower");
    fixture.world.pause(&original);
    fixture.sleep_ms(2_100).await;
    let clone = start_copy(fixture, &original, 0);
    fixture.until("the move is logged", || has_logged(fixture, &clone, &clone)).await;
    fixture.world.resume(&original);
    (original, clone)
}

#[test]
fn process_that_is_not_at_the_logged_address_is_told_to_stop() {
    run_scenario_on(9, Shape { masters: 3, ..shape() }, false, async move |fixture| {
        let (original, clone) = run_beside_clone(&fixture).await;
        fixture.until("the original exits", || !fixture.world.is_up(&original)).await;
        assert!(fixture.world.is_up(&clone));
    });
}

#[test]
fn master_that_replaces_its_stopped_clone_keeps_running() {
    for overlap_ms in [1_300, 1_600, 1_900] {
        run_scenario_on(10, Shape { masters: 3, ..shape() }, false, async move |fixture| {
            let (original, clone) = run_beside_clone(&fixture).await;
            fixture.sleep_ms(overlap_ms).await;
            fixture.world.kill(&original);
            fixture.sleep_ms(2_400 - overlap_ms).await;
            fixture.world.kill(&clone);
            fixture.sleep_ms(300).await;
            restart_on_copy(&fixture, &clone, &original);
            fixture.until("the move back is logged", || has_logged(&fixture, &original, &original)).await;
            assert!(fixture.world.is_up(&original));
        });
    }
}

#[test]
fn moves_are_logged_however_many_masters_have_moved() {
    for (masters, moving) in [(2, 1), (3, 1), (3, 2), (3, 3), (5, 3), (5, 5)] {
        run_scenario_on(7, Shape { masters, ..shape() }, false, async move |fixture| {
            let world = &fixture.world;
            let mut names = fixture.cluster.masters();
            mkdir(&fixture.cluster.clients[0], "/before").await.expect("the cluster serves");
            names.iter().for_each(|name| world.kill(name));
            for (number, name) in names.iter_mut().enumerate() {
                if number < moving { *name = start_copy(&fixture, name, number) } else { world.restart(name) }
            }
            let are_logged =
                || names.iter().all(|name| names.iter().all(|moved| has_logged(&fixture, name, moved)));
            fixture.until(&format!("{moving} of {masters} moves are logged"), are_logged).await;
            // The moved masters count again, so the rest is a majority.
            if masters > 2 {
                world.kill(&names[masters - 1]);
            }
            let client = start_client(&fixture, "moved", &names);
            mkdir(&client, "/before/after").await.expect("the moved masters serve");
        });
    }
}

#[test]
fn leader_that_fails_before_logging_a_move_is_named_and_awaited() {
    run_scenario_on(8, Shape { masters: 3, ..shape() }, false, async move |fixture| {
        let world = &fixture.world;
        let mut names = fixture.cluster.masters();
        names.sort_by_key(|name| *name != fixture.cluster.leader());
        names[..2].iter().for_each(|name| world.kill(name));
        names[1] = start_copy(&fixture, &names[1], 0);
        fixture.sleep_ms(4_000).await;
        let client = start_client(&fixture, "moved", &names[1..]);
        let error = mkdir(&client, "/early").await.expect_err("the moved master does not count").to_string();
        assert!(error.contains(&format!("to {} is not recorded yet", names[1])), "{error}");
        world.restart(&names[0]);
        fixture.until("the move is logged", || has_logged(&fixture, &names[2], &names[1])).await;
    });
}
