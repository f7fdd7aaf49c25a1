//! When and where the server persists the leader's log position and the addresses of the masters.

use super::*;

fn report_position(s: &mut Server, run: u64, index: u64) {
    s.order(heartbeat_ack(0, Some(LogPosition { run, began: UnixMs(run), index })));
}

/// Returns the run that a heartbeat confirms now.
fn confirmed_run(s: &mut Server) -> Option<u64> {
    s.status(0);
    let Some(FromServer::Heartbeat { written, .. }) = s.to_master.last() else { panic!("no heartbeat") };
    *written
}

#[test]
fn new_run_is_written_and_confirmed_at_once_and_progress_at_most_every_three_seconds() {
    let mut s = Server::new();
    report_position(&mut s, 1, 1);
    s.expect(&[
        "create master-position.new; sync master-position.new",
        "rename master-position.new master-position; sync root; space 0; heartbeat 3 acked 2",
    ]);
    for (ms, run, index, expected) in [
        (2_999, 1, 2, &[][..]),
        (3_000, 1, 2, &["sync root"]),
        (6_000, 1, 2, &[]),
        (6_000, 1, 3, &["sync root"]),
        (6_001, 2, 3, &["sync root", "space 0"]),
    ] {
        s.run_until(ms);
        s.clear();
        report_position(&mut s, run, index);
        s.expect_only(&["sync root", "space"], expected);
    }
}

#[test]
fn no_run_is_confirmed_while_another_is_written_and_a_later_one_follows_at_once() {
    let mut s = Server::new();
    report_position(&mut s, 1, 1);
    s.hold("rename");
    report_position(&mut s, 2, 1);
    assert_eq!(confirmed_run(&mut s), None);
    report_position(&mut s, 3, 1);
    s.expect(&[]);
    s.release();
    assert_eq!(s.take(&["create"]).len(), 1);
    assert_eq!(confirmed_run(&mut s), Some(3));
}

#[test]
fn position_goes_to_a_disk_in_service_and_to_memory_only_without_one() {
    let mut s = Server::with_setup(|setup| (setup.volumes, setup.media) = (2, vec![Some(Medium::Ram), None]));
    report_position(&mut s, 1, 1);
    s.expect_only(&["create"], &["create 1:master-position.new"]);
    s.fail_volume(1);
    assert_eq!(confirmed_run(&mut s), None);
    report_position(&mut s, 1, 1);
    s.expect_only(&["create"], &["create master-position.new"]);
    assert_eq!(confirmed_run(&mut s), Some(1));
}

#[test]
fn addresses_are_written_when_they_change_but_at_most_every_ten_seconds() {
    let mut s = Server::new();
    let write = "remove master-addresses.new; create master-addresses.new; sync master-addresses.new; \
        rename master-addresses.new master-addresses; sync root";
    for (ms, masters, is_written) in [
        (0, &[][..], false),
        (0, &["m1", "m2"], true),
        (9_999, &["m1", "m3"], false),
        (10_000, &[], true),
        (20_000, &["m1", "m3"], false),
    ] {
        s.run_until(ms);
        s.clear();
        s.order(ack_with_masters(masters, false));
        s.expect(&[if is_written { write } else { "" }]);
    }
    s.restart();
    s.clear();
    s.order(ack_with_masters(&["m1", "m3"], false));
    s.expect(&[]);
    s.hold("sync master-addresses");
    s.order(ack_with_masters(&["m1", "m4"], false));
    s.run_until(10_000);
    s.clear();
    s.order(ack_with_masters(&["m1", "m5"], false));
    s.expect(&[]);
}

#[test]
fn addresses_skip_a_failing_volume_and_the_newest_copy_wins_at_startup() {
    for (failing, expected) in [("sync 1:master-a", "sync root"), ("sync master-a", "sync 1:root")] {
        let mut s = Server::with_setup(|setup| setup.volumes = 2);
        s.order(ack_with_masters(&["m1", "old"], false));
        s.restart();
        s.clear();
        s.fail_next(failing, io_error());
        s.order(ack_with_masters(&["new", "m1"], false));
        s.expect_only(&["sync root", "sync 1:root"], &[expected]);
        s.power_cycle();
        s.expect_only(&["register"], &["register new"]);
    }
    let mut s = Server::with_setup(|setup| setup.volumes = 2);
    s.fail_volume(1);
    s.order(ack_with_masters(&["m1", "m2"], false));
    s.expect_only(&["create"], &["create master-addresses.new"]);
}

#[test]
fn master_log_position_survives_a_restart() {
    let mut world = World::new();
    let position = LogPosition { run: 7, began: UnixMs(8), index: 9 };
    world.deliver_order(0, heartbeat_ack(1, Some(position)));
    world.to_master.clear();
    world.restart(0, true);
    let registers =
        |m: &FromServer| matches!(m, FromServer::Register { obeyed, .. } if *obeyed == Some(position));
    assert!(world.to_master.iter().any(|(_, message)| registers(message)));
}

/// Returns the run that server 0's last heartbeat confirmed, and the number of its heartbeats.
fn last_confirmation(world: &World) -> (Option<u64>, usize) {
    let heartbeats = world.to_master.iter().filter_map(|(node, message)| match message {
        FromServer::Heartbeat { written, .. } if *node == 0 => Some(*written),
        _ => None,
    });
    let heartbeats: Vec<_> = heartbeats.collect();
    (heartbeats.last().copied().flatten(), heartbeats.len())
}

#[test]
fn leader_run_is_confirmed_as_soon_as_it_is_durable() {
    let mut world = World::new();
    let deliver_order = |world: &mut World, run| {
        world.deliver_order(0, heartbeat_ack(1, Some(LogPosition { run, began: UnixMs(run), index: run })));
    };
    let first = last_confirmation(&world);
    assert_eq!(first.0, None);
    world.nodes[0].delayed_ops = &["SyncDir(DiskPath { volume: 0, name: \"\""];
    deliver_order(&mut world, 7);
    assert_eq!(last_confirmation(&world), first, "the rename is not durable yet");
    deliver_order(&mut world, 8);
    world.complete_delayed(0);
    assert_eq!(
        last_confirmation(&world),
        (Some(7), first.1 + 1),
        "at once, without waiting for the next heartbeat"
    );
    world.nodes[0].delayed_ops = &[];
    world.complete_all_delayed(0);
    assert_eq!(
        last_confirmation(&world),
        (Some(8), first.1 + 2),
        "the run that arrived meanwhile is written next"
    );
    world.to_master.clear();
    world.restart(0, false);
    assert_eq!(last_confirmation(&world).0, None, "the last process may have died before its last sync");
    deliver_order(&mut world, 8);
    assert_eq!(last_confirmation(&world).0, Some(8));
}

#[test]
fn leader_run_is_written_to_another_volume_after_a_failure() {
    let mut world = World::with_two_volumes();
    let position = LogPosition { run: 7, began: UnixMs(8), index: 9 };
    let ack = heartbeat_ack(1, Some(position));
    world.nodes[0].disk.full = true;
    world.deliver_order(0, ack.clone());
    assert_eq!(last_confirmation(&world).0, None);
    world.nodes[0].disk.full = false;
    world.deliver_order(0, ack);
    assert_eq!(last_confirmation(&world).0, Some(7));
    assert_eq!(world.nodes[0].disk.find("master-position").last().map(|path| path.volume), Some(1));
}
