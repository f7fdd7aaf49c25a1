//! Directed tests in which processes and machines restart.

use super::*;

#[test]
fn upload_survives_a_master_restart() {
    run_scenario(21, async move |fixture| {
        let file = content(1, 4 * CHUNK + 77);
        let handle = fixture.create("/f").await;
        fixture.write(handle, file, 0, CHUNK + 9_000).await;
        fixture.power_cycle(&[MASTER], 300).await;
        fixture.write(handle, file, CHUNK + 9_000, 4 * CHUNK + 77).await;
        fixture.close(handle).await;
        fixture.expect("/f", file).await;
    });
}

#[test]
fn acknowledged_files_survive_a_full_power_loss() {
    run_scenario(22, async move |fixture| {
        for i in 0..5 {
            fixture.put(&format!("/f{i}"), content(i, u64::from(i) * 50_000)).await;
        }
        fixture.power_cycle(&[fixture.cluster.server_names(), fixture.cluster.masters()].concat(), 500).await;
        for i in 0..5 {
            fixture.expect(&format!("/f{i}"), content(i, u64::from(i) * 50_000)).await;
        }
    });
}

#[test]
fn log_torn_by_a_power_loss_recovers_all_acknowledged_changes() {
    run_scenario(23, async move |fixture| {
        for round in 0..8 {
            fixture.put(&format!("/f{round}"), content(round, 10_000)).await;
            // A request is in flight, and its log record may be half written.
            let client = fixture.cluster.clients[1].clone();
            let busy = fixture.world.spawn(async move {
                perform(&client, &Operation::Mkdir { path: format!("/busy{round}"), parents: false }).await
            });
            fixture.sleep_ms(u64::from(round % 3)).await;
            fixture.power_cycle(&[MASTER], 50).await;
            let outcome = busy.await.expect("the task lives");
            assert_eq!(outcome, Outcome::Done, "a retried mkdir is neither lost nor rejected as a duplicate");
        }
        for round in 0..8 {
            fixture.expect(&format!("/f{round}"), content(round, 10_000)).await;
        }
    });
}

#[test]
fn corrupt_log_halts_the_master_with_its_file_and_offset() {
    run_scenario_on(24, shape(), false, async move |fixture| {
        for i in 0..20 {
            let path = format!("/d{i}");
            assert_eq!(fixture.perform(&Operation::Mkdir { path, parents: false }).await, Outcome::Done);
        }
        fixture.sleep_ms(3_000).await;
        fixture.world.kill(MASTER);
        let files = fixture.world.files(MASTER, 0);
        let (log, length) = files.into_iter().find(|(f, _)| f.ends_with(".log")).expect("a log");
        assert!(fixture.world.flip_bit(MASTER, 0, &log, length / 2 * 8));
        fixture.world.restart(MASTER);
        fixture
            .until("the master halts", || matches!(fixture.world.state(MASTER), NodeState::Halted { .. }))
            .await;
        let NodeState::Halted { reason, failed } = fixture.world.state(MASTER) else { unreachable!() };
        assert!(failed);
        assert!(reason.contains(&log), "{reason}");
        assert!(reason.chars().any(|c| c.is_ascii_digit()), "{reason}");
    });
}

#[test]
fn retry_after_a_lost_response_is_applied_exactly_once() {
    run_scenario(25, async move |fixture| {
        fixture.put("/f", content(1, 1_000)).await;
        // The first response to the rename is lost with its connection, so the client retries.
        let renames = fixture.count(|message| {
            matches!(message, Message::MasterRequest { body: MasterRequest::Rename { .. }, .. })
        });
        let client = fixture.cluster.clients[0].clone();
        let renaming = fixture.world.spawn(async move {
            let rename = MasterRequest::Rename { from: "/f".into(), to: "/g".into(), replace: false };
            client.call(ClientRequest::Master(rename)).await
        });
        fixture.until("the master has the request", || renames() > 0).await;
        fixture.world.partition_one_way(&[MASTER], &["client0"]);
        fixture.sleep_ms(700).await;
        fixture.world.heal_all();
        let result = renaming.await.expect("the task lives");
        assert!(result.is_ok(), "{result:?}");
        fixture.expect("/g", content(1, 1_000)).await;
        let stat = fixture.perform(&Operation::Stat { path: "/f".into() }).await;
        assert!(matches!(stat, Outcome::Refused(MasterError::NotFound(_))), "{stat:?}");
        assert!(renames() >= 1);
    });
}

#[test]
fn upload_of_a_crashed_client_is_reclaimed() {
    run_scenario(26, async move |fixture| {
        let file = content(1, 3 * CHUNK);
        let handle = fixture.create("/f").await;
        fixture.write(handle, file, 0, 2 * CHUNK).await;
        fixture.world.kill("client0");
        fixture.sleep_ms(200).await;
        fixture.world.restart("client0");
        let missing = fixture.get("/f").await;
        assert!(matches!(missing, Outcome::Refused(MasterError::NotFound(_))), "{missing:?}");
        // The convergence check at the end requires that no upload, open chunk or chunk file is left.
    });
}

#[test]
fn calls_retry_and_then_time_out_while_the_master_is_down() {
    run_scenario_on(27, shape(), false, async move |fixture| {
        fixture.world.kill(MASTER);
        let started = fixture.world.now();
        let outcome = fixture.perform(&Operation::Mkdir { path: "/d".into(), parents: false }).await;
        assert!(
            matches!(outcome, Outcome::Unknown(ClientError::Timeout(_) | ClientError::Master(_))),
            "{outcome:?}"
        );
        assert!(fixture.world.now().since(started) >= Span::from_ms(5_000));
        fixture.world.restart(MASTER);
        fixture.sleep_ms(2_000).await;
        let reply = fixture.request(MasterRequest::Stat { path: "/".into() }).await;
        assert!(matches!(reply, MasterReply::Status(_)));
    });
}

#[test]
fn server_that_loses_power_after_an_unsynced_seal_claims_only_surviving_data() {
    run_scenario(28, async move |fixture| {
        let relaxed = Storage { relaxed: true, ..storage() };
        for round in 0..6 {
            let path = format!("/f{round}");
            let file = content(round, 3 * CHUNK + 1_234);
            let put = Operation::put(&path, file, false, 16_384, relaxed);
            assert!(matches!(fixture.perform(&put).await, Outcome::Stored { .. }));
            // The chunks are sealed everywhere, but not yet synced anywhere.
            fixture.until_converged().await;
            let victim = format!("cs{}", round % 4);
            fixture.power_cycle(&[&victim], u64::from(round) * 100).await;
            fixture.until_converged().await;
            fixture.expect(&path, file).await;
        }
    });
}
