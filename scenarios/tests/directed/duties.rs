//! Directed tests for the leader's watch over background duties.

use cairn_core::client::compaction::Compactor;

use super::masters::mkdir;
use super::*;

async fn stalls(fixture: &Fixture) -> Vec<String> {
    fixture.status().await.duties.into_iter().flat_map(|duty| duty.stalls).collect()
}

/// Waits until the status lists exactly these stalls, each identified by the start of its message.
async fn until_stalls(fixture: &Fixture, expected: &[&str]) {
    for _ in 0..100 {
        let stalls = stalls(fixture).await;
        if stalls.len() == expected.len()
            && stalls.iter().zip(expected).all(|(stall, start)| stall.starts_with(start))
        {
            return;
        }
        fixture.sleep_ms(1_000).await;
    }
    panic!("expected {expected:?}, found {:?}", stalls(fixture).await);
}

#[test]
fn compaction_is_stalled_until_the_compactor_of_the_leader_runs() {
    run_scenario_on(71, Shape { masters: 3, ..shape() }, true, async move |fixture| {
        let leader = fixture.cluster.leader();
        let follower = fixture.cluster.masters().into_iter().find(|master| *master != leader).unwrap();
        fixture.request(MasterRequest::AskCleaning).await;
        for (master, expected) in [(follower, &["compaction has made no progress"][..]), (leader, &[])] {
            let mut compactor = Compactor::default();
            for _ in 0..20 {
                compactor.step(&fixture.cluster.clients[0], Address::new(&master)).await.unwrap();
                fixture.sleep_ms(100).await;
            }
            until_stalls(&fixture, expected).await;
        }
    });
}

#[test]
fn checkpoint_that_hangs_on_any_master_is_reported() {
    let mut shape = Shape { masters: 3, ..three_servers() };
    shape.master.checkpoint_bytes = 1;
    run_scenario_on(72, shape, true, async move |fixture| {
        let leader = fixture.cluster.leader();
        let follower = fixture.cluster.masters().into_iter().find(|master| *master != leader).unwrap();
        for master in [&leader, &follower] {
            let faults = DiskFaults { stuck_file: Some("checkpoint.new"), ..Default::default() };
            fixture.world.set_disk_faults(master, 0, faults);
        }
        // A checkpoint is due once the log has grown by a share of the last one.
        for number in 0..10 {
            mkdir(&fixture.cluster.clients[0], &format!("/d{number}")).await.unwrap();
        }
        let of_follower = format!("the checkpoint of the master at {follower} ");
        until_stalls(&fixture, &["the checkpoint of the leader ", &of_follower]).await;
        fixture.world.clear_disk_faults();
        until_stalls(&fixture, &[]).await;
    });
}

#[test]
fn slow_disks_and_a_frozen_leader_raise_no_alarm() {
    let mut shape = shape();
    shape.disk_slow_factor = 20;
    shape.master.checkpoint_bytes = 1;
    shape.chunkserver.scrub_bytes_per_second = 16 * 1024;
    run_scenario_on(73, shape, true, async move |fixture| {
        for second in 0..50 {
            match second {
                0 | 10 => fixture.put("/f", content(second, 4 * CHUNK)).await,
                20 => fixture.world.jump_clock(MASTER, Span::from_ms(3_600_000)),
                _ => fixture.sleep_ms(1_000).await,
            }
            assert_eq!(stalls(&fixture).await, [""; 0], "after {second} s");
        }
        let duties = fixture.status().await.duties;
        let has_progressed =
            |name| duties.iter().any(|duty| duty.name == name && duty.last_progress.is_some());
        assert!(
            ["scrubbing", "garbage-collection", "checkpoints"].into_iter().all(has_progressed),
            "{duties:?}"
        );
    });
}
