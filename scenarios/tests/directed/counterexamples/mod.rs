//! The failures that motivate the rules of the chunk protocol, one directed test each. The invariant holds
//! with the production code, and is violated with a mutant that removes the rule. Rules 9 and 12 have no
//! test: they need reopening and shared append. Until a chunk can have a second grant, no order can belong to
//! an older one, and no writer has to ask for the outcome of its record.

mod drops;
mod fixture;

use super::*;
use fixture::{check_rule, seal_covers_commits};

/// Rule 1: only the replicas that the log names may vote.
#[test]
fn rule_1_server_outside_the_grant_does_not_vote() {
    check_rule("rule_1", 1, 1, async move |fixture| {
        fixture.open().await;
        fixture.append(1, 0, b"x").await;
        assert_eq!(fixture.committed().0, 1);
        // The only replica is unreachable. The other servers have nothing, and must not vote.
        fixture.cut(&fixture.grant.addresses[0].0, "master");
        seal_covers_commits(&fixture, fixture.seal().await)
    });
}

/// Rule 2: a server that lost its disk is a different incarnation.
#[test]
fn rule_2_a_blank_disk_does_not_vote_for_the_one_it_replaced() {
    check_rule("rule_2", 3, 2, async move |fixture| {
        let [r0, r1, r2] = fixture.members();
        fixture.cut(&r1, &r2);
        fixture.open().await;
        fixture.append(1, 0, b"x").await;
        assert_eq!(fixture.committed().0, 1, "READY on R0 and R1");
        let (volume, _) = fixture.files(&r1).remove(0);
        fixture.world.kill_and_wipe(&r1, volume);
        fixture.restart(&r1).await;
        fixture.cut(&r0, "master");
        seal_covers_commits(&fixture, fixture.seal().await)
    });
}

/// Rule 3: a server that voted that it never had a chunk rejects that chunk permanently.
#[test]
fn rule_3_a_late_open_is_refused_after_the_vote() {
    check_rule("rule_3", 3, 2, async move |fixture| {
        let [r0, r1, r2] = fixture.members();
        fixture.cut(&r1, "master");
        fixture.cut(&r2, "master");
        fixture.cut(&r1, &r2);
        let request_id = fixture.request_seal().await;
        fixture.sleep_ms(300).await;
        assert_eq!(fixture.replica(&r0), None, "R0 voted that it has nothing");
        fixture.open().await;
        fixture.append(1, 0, b"x").await;
        fixture.world.heal(&[&r2], &["master"]);
        let sealed = fixture.sealed_within(request_id, 15_000).await;
        if sealed.is_none() {
            return Err("two of three replicas can vote, but the chunk is not sealed".into());
        }
        seal_covers_commits(&fixture, sealed)
    });
}

/// Rule 4: a restarted replica votes, but never accepts more writes.
#[test]
fn rule_4_restarted_primary_does_not_resume_writing() {
    check_rule("rule_4", 3, 1, async move |fixture| {
        let [r0, r1, r2] = fixture.members();
        fixture.open().await;
        fixture.append(1, 0, b"a").await;
        assert_eq!(fixture.committed().0, 1);
        // The next record reaches R1 and R2. The primary neither has it on disk nor receives their READY.
        fixture.world.partition_one_way(&[&r1], &[&r0]);
        fixture.slow_disks(&r0, 2, 400);
        fixture.append(2, 1, b"yyyy").await;
        let ready = |server: &str| fixture.replica(server).is_some_and(|replica| replica.ready == 5);
        until(&fixture.world, "R1 and R2 are READY", || ready(&r1) && ready(&r2)).await;
        assert_eq!(fixture.committed().0, 1, "the primary can't know");
        fixture.world.power_cut(&r0);
        fixture.world.heal_all();
        fixture.slow_disks(&r0, 2, 1);
        fixture.restart(&r0).await;
        // Wait until the writer's machine detects that its connection is dead.
        fixture.sleep_ms(9_000).await;
        // A writer arrives with the old grant and a different record.
        fixture.open().await;
        fixture.append(2, 1, b"x").await;
        let acknowledged: &[u8] = if fixture.committed().0 > 1 { b"ax" } else { b"a" };
        let Some(sealed) = fixture.seal().await else {
            return Err("the replicas hold different bytes, so the chunk cannot be sealed".into());
        };
        let history: &[u8] = if sealed.crc == crc32fast::hash(b"ayyyy") { b"ayyyy" } else { b"a" };
        if history.starts_with(acknowledged) {
            return Ok(());
        }
        Err(format!("{acknowledged:?} was acknowledged, {history:?} was sealed"))
    });
}

/// Rule 5: a replica votes only once its bytes, fence and length are on disk.
#[test]
fn rule_5_a_vote_survives_the_loss_of_power() {
    check_rule("rule_5", 3, 2, async move |fixture| {
        let servers: [String; 3] = fixture.members();
        fixture.open().await;
        servers.iter().for_each(|server| fixture.slow_disks(server, 2, 40));
        // Records keep arriving, so some are written but not synced when the fence arrives.
        for record in 1..=40 {
            send_record(&fixture.world, &fixture.grant, record, record - 1, b"y").await;
            fixture.sleep_ms(2).await;
        }
        let Some(sealed) = fixture.seal().await else { return Err("it is not sealed".into()) };
        servers.iter().for_each(|server| fixture.world.power_cut(server));
        servers.iter().for_each(|server| fixture.slow_disks(server, 2, 1));
        for server in &servers {
            fixture.restart(server).await;
        }
        fixture.sleep_ms(3_000).await;
        let good = |server: &String| {
            let replica = fixture.replica(server);
            replica.is_some_and(|r| r.state == ReplicaState::Sealed && r.ready == sealed.length)
        };
        match servers.iter().filter(|server| good(server)).count() {
            0 => Err(format!("it was sealed at {} bytes, but no server has them", sealed.length)),
            _ => seal_covers_commits(&fixture, Some(sealed)),
        }
    });
}

/// Rule 6: a replica that is shorter than it acknowledged reports that, and its vote does not count.
#[test]
fn rule_6_corrupt_replica_does_not_vote_a_shorter_length() {
    check_rule("rule_6", 3, 2, async move |fixture| {
        let [r0, r1, r2] = fixture.members();
        fixture.cut(&r1, &r2);
        fixture.open().await;
        fixture.append(1, 0, b"x").await;
        assert_eq!(fixture.committed().0, 1, "READY on R0 and R1");
        let (volume, path) = fixture.files(&r0).remove(0);
        fixture.world.kill(&r0);
        assert!(fixture.world.flip_bit(&r0, volume, &path, 3));
        fixture.restart(&r0).await;
        fixture.cut(&r1, "master");
        seal_covers_commits(&fixture, fixture.seal().await)
    });
}

/// Rule 7: bytes that only one disk holds are never sealed.
#[test]
fn rule_7_the_sealed_length_has_two_holders() {
    check_rule("rule_7", 3, 2, async move |fixture| {
        let [r0, r1, r2] = fixture.members();
        fixture.cut(&r0, &r1);
        fixture.open().await;
        fixture.append(1, 0, b"x").await;
        fixture.world.reset_connections(&r0, &r1);
        fixture.sleep_ms(100).await;
        fixture.world.heal_all();
        fixture.cut(&r2, "master");
        let Some(sealed) = fixture.seal().await else { return Err("it is not sealed".into()) };
        assert_eq!(sealed.length, 1, "R0 has a record that was not acknowledged");
        match fixture.durable_holders(b"x") {
            0 | 1 => Err("the sealed bytes would be lost with R0's disk".into()),
            _ => Ok(()),
        }
    });
}

/// Rule 8: a chunk's seal never changes.
#[test]
fn rule_8_late_vote_does_not_change_the_seal() {
    check_rule("rule_8", 3, 2, async move |fixture| {
        let [r0, r1] = fixture.members();
        fixture.open().await;
        fixture.append(1, 0, b"a").await;
        fixture.cut(&r0, &r1);
        fixture.append(2, 1, b"x").await;
        assert_eq!(fixture.committed().0, 1, "R0 alone has the second record");
        fixture.world.reset_connections(&r0, &r1);
        fixture.sleep_ms(100).await;
        fixture.world.heal_all();
        // R1 and R2 decide the seal. R0's vote arrives late, while the slow log write is in progress.
        fixture.cut(&r0, "master");
        fixture.slow_disks("master", 1, 400);
        let request_id = fixture.request_seal().await;
        fixture.sleep_ms(100).await;
        fixture.world.heal(&[&r0], &["master"]);
        let Some(first) = fixture.sealed_within(request_id, 20_000).await else {
            return Err("it is not sealed".into());
        };
        fixture.sleep_ms(10_000).await;
        match fixture.seal().await {
            Some(again) if again == first => seal_covers_commits(&fixture, Some(first)),
            again => Err(format!("sealed as {first:?}, then as {again:?}")),
        }
    });
}

/// Rule 10: a retry is acknowledged when its record is committed, not when it is recognized as a duplicate.
#[test]
fn rule_10_retry_is_not_acknowledged_before_its_commit() {
    check_rule("rule_10", 3, 2, async move |fixture| {
        let [r0, r1] = fixture.members();
        fixture.cut(&r0, &r1);
        fixture.open().await;
        fixture.append(1, 0, b"x").await;
        fixture.append(1, 0, b"x").await;
        fixture.cut(&r0, "master");
        seal_covers_commits(&fixture, fixture.seal().await)
    });
}

/// Rule 11: the primary accepts only the writer's next record.
#[test]
fn rule_11_out_of_order_record_is_rejected() {
    check_rule("rule_11", 3, 2, async move |fixture| {
        fixture.open().await;
        fixture.append(2, 1, b"2").await;
        fixture.append(1, 0, b"1").await;
        let sealed = fixture.seal().await;
        let (_, record) = fixture.committed();
        match sealed {
            Some(sealed) if sealed.length < record => {
                Err(format!("records 1 to {record} were acknowledged, {} bytes were sealed", sealed.length))
            }
            _ => Ok(()),
        }
    });
}
