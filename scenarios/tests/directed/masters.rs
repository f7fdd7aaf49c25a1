//! Several masters with one log, and one of them cut off.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_core::client::{ClientRequest, ClientResponse};
use cairn_core::config::ClientConfig;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{Identity, MasterReply, MasterRequest};
use cairn_core::time::Span;
use runtime_sim::ClientHandle;
use scenarios::failovers::{Death, measure};
use scenarios::shape::Shape;
use scenarios::workload::operation::{Operation, Outcome};
use scenarios::workload::perform::{master, perform};

use super::stage::{CHUNK, Stage, content, shape, tell_on};

fn three() -> Shape {
    Shape { masters: 3, ..shape() }
}

#[test]
fn a_leader_that_is_cut_off_tells_no_old_news() {
    for seed in 50..62 {
        tell_on(seed, three(), true, async move |stage| {
            let (world, cluster) = (&stage.world, &stage.cluster);
            // Client 0 knows who leads, and stays with it.
            stage.put("/f", content(1, CHUNK)).await;
            let leader = cluster.leader();
            let is_other = |node: &String| *node != leader && node != "client0";
            let others: Vec<String> = cluster.node_names().into_iter().filter(is_other).collect();
            world.partition(&[leader.as_str()], &others);
            let is_made = Arc::new(AtomicBool::new(false));
            let (writer, made) = (cluster.clients[1].clone(), is_made.clone());
            let making = world.spawn(async move {
                let change = MasterRequest::Mkdir { path: "/new".into(), parents: false, mode: 0o755 };
                master(&writer, change).await.expect("the others go on");
                made.store(true, Ordering::Relaxed);
            });
            for _ in 0..1_000 {
                let was_made = is_made.load(Ordering::Relaxed);
                let asked = master(&cluster.clients[0], MasterRequest::Stat { path: "/new".into() });
                // Whoever is cut off may have no answer.
                let told = world.within(Span::from_ms(100), asked).await;
                let is_missing = matches!(told, Some(Err(ClientError::Master(MasterError::NotFound(_)))));
                assert!(!(was_made && is_missing), "seed {seed}: /new was made, and then: {told:?}");
                if was_made && matches!(told, Some(Ok(_))) {
                    break;
                }
                stage.pass(2).await;
            }
            making.await.expect("it ended");
            world.heal_all();
        });
    }
}

#[test]
fn whoever_lost_its_disk_is_not_needed_after_all_were_down() {
    for (seed, lost) in (70..76).zip([1, 2, 1, 2, 1, 2]) {
        tell_on(seed, three(), true, async move |stage| {
            let (world, masters) = (&stage.world, stage.cluster.masters());
            masters.iter().for_each(|name| world.power_cut(name));
            world.wipe_volume(&masters[lost], 0);
            masters.iter().filter(|name| **name != masters[lost]).for_each(|name| world.restart(name));
            stage.put("/f", content(1, CHUNK)).await;
            world.restart(&masters[lost]);
            stage.until_whole().await;
            // It has a vote again: another one can go.
            stage.pass(5_000).await;
            world.kill(&masters[3 - lost]);
            stage.put("/g", content(2, CHUNK)).await;
            world.restart(&masters[3 - lost]);
        });
    }
}

#[test]
fn a_leader_that_can_not_do_its_work_hands_over() {
    for death in [Death::Disk, Death::Servers, Death::Clients] {
        let gaps = measure(3, death, 4, 1).expect("another master leads");
        assert!(gaps.longest_ms < 30_000, "{gaps:?}");
    }
}

#[test]
fn those_who_were_only_out_of_reach_go_on_when_another_master_was_told_to_go_on_without_them() {
    for seed in 80..86 {
        tell_on(seed, three(), true, async move |stage| {
            let (world, cluster) = (&stage.world, &stage.cluster);
            stage.put("/f", content(1, CHUNK)).await;
            let leader = cluster.leader();
            let lone = cluster.masters().into_iter().find(|name| *name != leader).expect("there are three");
            let here = [lone.clone(), "cs2".to_owned()];
            let there: Vec<String> =
                cluster.node_names().into_iter().filter(|node| !here.contains(node)).collect();
            world.partition(&here, &there);
            stage.pass(5_000).await;
            world.kill(&lone);
            world.accept_backup(&lone);
            stage.until("the operator's word is in the log", || !world.is_up(&lone)).await;
            world.restart(&lone);
            // It serves whoever is there, once nobody else can be expected.
            for number in 0..30 {
                let path = format!("/there-{number}");
                let change = MasterRequest::Mkdir { path, parents: false, mode: 0o755 };
                master(&cluster.clients[0], change).await.expect("most masters are there");
                stage.pass(1_000).await;
            }
            world.heal_all();
            stage.until("the one that went on by mistake ends", || !world.is_up(&lone)).await;
            stage.put("/g", content(2, CHUNK)).await;
            stage.expect("/f", content(1, CHUNK)).await;
            let stat = MasterRequest::Stat { path: "/there-29".into() };
            master(&cluster.clients[0], stat).await.expect("nothing is lost");
            assert!(there.iter().all(|node| world.is_up(node)), "seed {seed}: another one ended, too");
            world.wipe_volume(&lone, 0);
            world.set_joins(&lone, true);
            world.restart(&lone);
        });
    }
}

const STALE_MS: u64 = 3_000;

/// A client that takes answers of some age.
fn reader(stage: &Stage, masters: &[String]) -> ClientHandle {
    let config = ClientConfig { stale_ms: STALE_MS, ..stage.cluster.shape.client.clone() };
    stage.world.start_client(
        "stranger",
        config,
        Identity { user: "root".into(), groups: Vec::new() },
        masters,
    )
}

async fn oldest_ms(reader: &ClientHandle) -> Option<u64> {
    match reader.call(ClientRequest::Age).await {
        Ok(ClientResponse::Age(ms)) => ms,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_answer_is_as_young_as_was_asked_for_or_its_age_is_told() {
    for seed in 90..96 {
        tell_on(seed, three(), true, async move |stage| {
            let (world, cluster) = (&stage.world, &stage.cluster);
            let leader = cluster.leader();
            let follower =
                cluster.masters().into_iter().find(|name| *name != leader).expect("there are three");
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
                        "seed {seed}: a follower has all that it takes"
                    );
                    world.partition(&[follower.as_str()], &others);
                }
                let change = MasterRequest::Mkdir { path: format!("/{number}"), parents: false, mode: 0o755 };
                master(&cluster.clients[0], change).await.expect("most masters are there");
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
}

#[test]
fn who_takes_old_answers_sees_its_own_changes() {
    tell_on(96, three(), true, async move |stage| {
        let leader = stage.cluster.leader();
        let mut masters = stage.cluster.masters();
        masters.retain(|name| *name != leader);
        let reader = reader(&stage, &masters);
        stage.pass(2_500).await;
        stage.world.partition(&[masters[0].as_str()], &[leader.as_str(), masters[1].as_str()]);
        let change = MasterRequest::Mkdir { path: "/own".into(), parents: false, mode: 0o755 };
        master(&reader, change).await.expect("most masters are there");
        // Only one is left to ask, which is young enough for anybody else.
        stage.world.partition(&["stranger"], &[leader.as_str(), masters[1].as_str()]);
        let found = master(&reader, MasterRequest::Stat { path: "/own".into() }).await;
        assert!(found.is_ok() || oldest_ms(&reader).await.is_some(), "{found:?}");
        stage.world.heal_all();
    });
}

#[test]
fn files_are_read_while_most_masters_are_gone() {
    for seed in 97..101 {
        tell_on(seed, three(), true, async move |stage| {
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
            assert!((20_000..25_000).contains(&oldest_ms(&reader).await.expect("none leads")), "seed {seed}");
            gone.iter().for_each(|name| world.restart(name));
        });
    }
}
