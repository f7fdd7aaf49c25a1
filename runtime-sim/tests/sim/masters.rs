//! Tests of replicated masters: the cluster stays available when any one of them dies or loses its disk.

use super::*;
use crate::smoke::run_passing;

const MASTERS: [&str; 3] = ["m1", "m2", "m3"];

async fn call_master(client: &ClientHandle, request: MasterRequest) -> MasterReply {
    let text = format!("{request:?}");
    match client.call(ClientRequest::Master(request)).await {
        Ok(ClientResponse::Master(reply)) => reply,
        other => panic!("{text}: {other:?}"),
    }
}

async fn mkdir(client: &ClientHandle, path: &str) {
    call_master(client, MasterRequest::Mkdir { path: path.into(), parents: false, mode: 0o755 }).await;
}

async fn masters(client: &ClientHandle) -> Vec<MasterStatus> {
    match call_master(client, MasterRequest::ClusterStatus).await {
        MasterReply::Cluster(status) => status.masters,
        other => panic!("{other:?}"),
    }
}

/// Waits until all masters are live, up-to-date voters.
async fn wait_for_all_voters(world: &World, client: &ClientHandle) {
    for _ in 0..600 {
        let masters = masters(client).await;
        let newest = masters.iter().map(|master| master.log_index).max();
        let is_current_voter =
            |master: &MasterStatus| master.votes && master.live && Some(master.log_index) == newest;
        if masters.len() == MASTERS.len() && masters.iter().all(is_current_voter) {
            return;
        }
        world.sleep(Span::from_ms(100)).await;
    }
    panic!("not all masters are up-to-date voters: {:?}", masters(client).await);
}

/// Starts a cluster with one master, and then adds the others.
async fn start(world: &World, config: MasterConfig) -> ClientHandle {
    let config = MasterConfig { startup_grace_ms: 2_000, min_free_bytes: 1 << 20, ..config };
    world.start_master(MASTERS[0], config.clone());
    for name in &MASTERS[1..] {
        world.start_joining_master(name, config.clone());
    }
    for n in 1..=3 {
        let config = ChunkserverConfig { reserve_bytes: 1 << 20, ..ChunkserverConfig::default() };
        world.start_chunkserver(&format!("cs{n}"), &format!("r{n}"), 1, config, &MASTERS);
    }
    let root = Identity { user: "root".into(), groups: vec!["root".into()] };
    let client = world.start_client("c", ClientConfig::default(), root, &MASTERS);
    mkdir(&client, "/founded").await;
    for name in &MASTERS[1..] {
        call_master(&client, MasterRequest::AddMaster { address: Address::new(name), votes: true }).await;
    }
    wait_for_all_voters(world, &client).await;
    client
}

fn leader(world: &World) -> Option<&'static str> {
    let is_leader = |name: &&str| world.inspect(name, |master: &Master| master.is_ready()) == Some(true);
    MASTERS.into_iter().find(is_leader)
}

fn assert_catalogs_equal(world: &World) {
    let state = |name| world.inspect(name, |m: &Master| (m.applied_index(), m.catalog().digest()));
    let states = MASTERS.map(state);
    assert!(states.iter().all(|state| *state == states[0]), "{states:?}");
}

#[test]
fn clients_continue_after_leader_failure() {
    for seed in 0..10 {
        run_passing(seed, async move |world| {
            let client = start(&world, MasterConfig::default()).await;
            for round in 0..6 {
                // A master that has only just restarted may have to pass the startup quorum check before it
                // votes.
                let (settle_ms, limit_ms) = if round % 2 == 0 { (3_000, 3_000) } else { (0, 5_000) };
                world.sleep(Span::from_ms(settle_ms)).await;
                mkdir(&client, &format!("/before-{round}")).await;
                let failed_leader = leader(&world).expect("there is a leader");
                let killed_at = world.now();
                world.kill(failed_leader);
                mkdir(&client, &format!("/after-{round}")).await;
                let gap = world.now().since(killed_at);
                assert!(gap <= Span::from_ms(limit_ms), "writes were unavailable for {} ms", gap.as_ms());
                world.restart(failed_leader);
                wait_for_all_voters(&world, &client).await;
            }
            assert_catalogs_equal(&world);
        });
    }
}

#[test]
fn master_recovers_lost_log_vote_or_disk_from_peers() {
    for seed in 0..8 {
        run_passing(seed, async move |world| {
            // Checkpoint often, so that the earlier log is frequently gone.
            let config =
                MasterConfig { checkpoint_bytes: 2_000, log_segment_bytes: 1_000, ..MasterConfig::default() };
            let client = start(&world, config).await;
            for round in 0..8 {
                for n in 0..20 {
                    mkdir(&client, &format!("/{round}-{n}")).await;
                }
                let name = MASTERS[(seed as usize + round) % MASTERS.len()];
                world.kill(name);
                let files = world.files(name, 0);
                match round % 4 {
                    0 => world.wipe_volume(name, 0),
                    1 => assert!(world.remove_file(name, 0, "master-vote")),
                    // Corrupt the last acknowledged record, where the damage could be mistaken for a torn
                    // write.
                    2 => {
                        let (path, length) =
                            files.iter().rfind(|(path, _)| path.ends_with(".log")).expect("a log");
                        world.flip_bit(name, 0, path, length * 8 - 40);
                    }
                    _ => {
                        for (path, length) in files.iter().filter(|(path, _)| path.ends_with(".log")) {
                            world.flip_bit(name, 0, path, length * 4);
                        }
                    }
                }
                mkdir(&client, &format!("/without-{round}")).await;
                world.restart(name);
                world.sleep(Span::from_ms(2_000)).await;
                wait_for_all_voters(&world, &client).await;
            }
            assert_catalogs_equal(&world);
        });
    }
}

#[test]
fn removed_leader_exits_and_can_be_added_again() {
    run_passing(1, async move |world| {
        let client = start(&world, MasterConfig::default()).await;
        for _ in 0..3 {
            let first = Address::new(leader(&world).expect("there is a leader"));
            call_master(&client, MasterRequest::RemoveMaster { address: first.clone() }).await;
            let remaining = masters(&client).await;
            assert!(
                remaining.len() == 2 && remaining.iter().all(|master| master.address != first),
                "{remaining:?}"
            );
            world.sleep(Span::from_ms(3_000)).await;
            assert!(!world.is_up(&first.0), "a removed master is still running");
            world.wipe_volume(&first.0, 0);
            world.restart(&first.0);
            call_master(&client, MasterRequest::AddMaster { address: first, votes: true }).await;
            wait_for_all_voters(&world, &client).await;
        }
    });
}
