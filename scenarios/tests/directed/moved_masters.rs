//! Masters that start at a new address on a copy of their disk, with or without the original still running.

use scenarios::masters::master_name;

use super::masters::mkdir;
use super::*;

/// Starts a new master on a copy of the disk of `original`, and returns its name.
fn start_copy(stage: &Stage, original: &str, number: usize) -> String {
    let (world, shape) = (&stage.world, &stage.cluster.shape);
    let name = master_name(shape.masters + number);
    let every_address: Vec<String> = (0..2 * shape.masters).map(master_name).collect();
    world.start_master_knowing(&name, shape.master.clone(), &every_address);
    restart_on_copy(stage, original, &name);
    name
}

/// Restarts the master `name` on a copy of the disk of `original`.
fn restart_on_copy(stage: &Stage, original: &str, name: &str) {
    let world = &stage.world;
    world.kill_and_wipe(name, 0);
    for (path, _) in world.files(original, 0) {
        world.write_file(name, 0, &path, &world.read_file(original, 0, &path).expect("the file is listed"));
    }
    world.restart(name);
}

fn start_client(stage: &Stage, name: &str, masters: &[String]) -> ClientHandle {
    let config = ClientConfig { operation_deadline_ms: 6_000, ..stage.cluster.shape.client.clone() };
    stage.world.start_client(name, config, root(), masters)
}

fn applied(stage: &Stage, name: &str) -> u64 {
    stage.world.inspect(name, |master: &Master| master.catalog().applied()).unwrap_or(0)
}

fn has_logged(stage: &Stage, name: &str, moved: &str) -> bool {
    let has =
        |master: &Master| master.catalog().masters().values().any(|seat| seat.address == Address::new(moved));
    stage.world.inspect(name, has) == Some(true)
}

/// When the partition begins.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// This many milliseconds after the clone has started.
    AfterStart(u64),
    /// As soon as one master has applied the move.
    AfterFirstApply,
}

/// Freezes a master and clones it. Then a partition puts the clone and the original each with one other master.
fn expect_one_history(seed: u64, clones_leader: bool, cut: Cut) {
    run_scenario_on(seed, Shape { masters: 3, ..shape() }, false, async move |stage| {
        let (world, cluster) = (&stage.world, &stage.cluster);
        stage.pass(1_500).await;
        let mut masters = cluster.masters();
        masters.sort_by_key(|name| *name != cluster.leader());
        let original = masters.remove(if clones_leader { 0 } else { 2 });
        world.pause(&original);
        // The others ignore a clone for as long as they consider the original to be running.
        stage.pass(2_100 + seed % 3 * 600).await;
        let clone = start_copy(&stage, &original, 0);
        match cut {
            Cut::AfterStart(ms) => world.sleep_exactly(Span::from_ms(ms)).await,
            Cut::AfterFirstApply => {
                let deadline = world.now() + Span::from_ms(20_000);
                while !masters.iter().any(|name| has_logged(&stage, name, &clone)) {
                    assert!(world.now() < deadline, "the move is not logged");
                    world.sleep_exactly(Span(50_000)).await;
                }
            }
        }
        masters.sort_by_key(|name| *name != cluster.leader());
        let sides = [[masters[0].clone(), clone], [masters[1].clone(), original.clone()]];
        world.partition(&sides[0], &sides[1]);
        world.resume(&original);
        stage.pass(4_000).await;

        let mut committed = 0;
        for (number, side) in sides.iter().enumerate() {
            let before = applied(&stage, &side[0]);
            let client = start_client(&stage, &format!("side{number}"), side);
            let is_done = mkdir(&client, &format!("/side{number}")).await.is_ok();
            committed += usize::from(is_done || applied(&stage, &side[0]) > before);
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

/// Replaces a frozen follower with a clone, and resumes the original. Returns the names of the original and the clone.
async fn run_beside_clone(stage: &Stage) -> (String, String) {
    stage.pass(1_500).await;
    let leader = stage.cluster.leader();
    let original = stage.cluster.masters().into_iter().find(|name| *name != leader).expect("a follower");
    stage.world.pause(&original);
    stage.pass(2_100).await;
    let clone = start_copy(stage, &original, 0);
    stage.until("the move is logged", || has_logged(stage, &clone, &clone)).await;
    stage.world.resume(&original);
    (original, clone)
}

#[test]
fn process_that_is_not_at_the_logged_address_is_told_to_stop() {
    run_scenario_on(9, Shape { masters: 3, ..shape() }, false, async move |stage| {
        let (original, clone) = run_beside_clone(&stage).await;
        stage.until("the original exits", || !stage.world.is_up(&original)).await;
        assert!(stage.world.is_up(&clone));
    });
}

#[test]
fn master_that_replaces_its_stopped_clone_keeps_running() {
    for overlap_ms in [1_300, 1_600, 1_900] {
        run_scenario_on(10, Shape { masters: 3, ..shape() }, false, async move |stage| {
            let (original, clone) = run_beside_clone(&stage).await;
            stage.pass(overlap_ms).await;
            stage.world.kill(&original);
            stage.pass(2_400 - overlap_ms).await;
            stage.world.kill(&clone);
            stage.pass(300).await;
            restart_on_copy(&stage, &clone, &original);
            stage.until("the move back is logged", || has_logged(&stage, &original, &original)).await;
            assert!(stage.world.is_up(&original));
        });
    }
}

#[test]
fn moves_are_logged_however_many_masters_have_moved() {
    for (masters, moving) in [(2, 1), (3, 1), (3, 2), (3, 3), (5, 3), (5, 5)] {
        run_scenario_on(7, Shape { masters, ..shape() }, false, async move |stage| {
            let (world, mut names) = (&stage.world, stage.cluster.masters());
            mkdir(&stage.cluster.clients[0], "/before").await.expect("the cluster serves");
            names.iter().for_each(|name| world.kill(name));
            for (number, name) in names.iter_mut().enumerate() {
                match number < moving {
                    true => *name = start_copy(&stage, name, number),
                    false => world.restart(name),
                }
            }
            let are_logged =
                || names.iter().all(|name| names.iter().all(|moved| has_logged(&stage, name, moved)));
            stage.until(&format!("{moving} of {masters} moves are logged"), are_logged).await;
            // The moved masters count again, so the rest is a majority.
            if masters > 2 {
                world.kill(&names[masters - 1]);
            }
            let client = start_client(&stage, "moved", &names);
            mkdir(&client, "/before/after").await.expect("the moved masters serve");
        });
    }
}

#[test]
fn leader_that_fails_before_logging_a_move_is_named_and_awaited() {
    run_scenario_on(8, Shape { masters: 3, ..shape() }, false, async move |stage| {
        let (world, mut names) = (&stage.world, stage.cluster.masters());
        names.sort_by_key(|name| *name != stage.cluster.leader());
        names[..2].iter().for_each(|name| world.kill(name));
        names[1] = start_copy(&stage, &names[1], 0);
        stage.pass(4_000).await;
        let client = start_client(&stage, "moved", &names[1..]);
        let error = mkdir(&client, "/early").await.expect_err("the moved master does not count").to_string();
        assert!(error.contains(&format!("to {} is not recorded yet", names[1])), "{error}");
        world.restart(&names[0]);
        stage.until("the move is logged", || has_logged(&stage, &names[2], &names[1])).await;
    });
}
