//! Directed tests for scratch files and RAM volumes.

use super::*;

/// Returns a cluster in which each server has a disk and a RAM volume.
fn with_memory() -> Shape {
    let mut shape = shape();
    for server in &mut shape.servers {
        server.volumes = 2;
        server.media = vec![Medium::Hdd, Medium::Ram];
    }
    shape
}

async fn set_class(stage: &Stage, path: &str, class: StorageClass) {
    let request = MasterRequest::SetClass { path: path.into(), class: Some(class), replicas: 0 };
    assert_eq!(stage.ask(request).await, MasterReply::Done);
}

/// Returns the server and volume of every chunk file.
fn holders(stage: &Stage) -> Vec<(String, u16)> {
    let files = |name: String| {
        let files = stage.cluster.chunk_files(&name);
        files.into_iter().map(move |(volume, ..)| (name.clone(), volume)).collect::<Vec<_>>()
    };
    stage.cluster.server_names().into_iter().flat_map(files).collect()
}

async fn until_converged(stage: &Stage) {
    for _ in 0..200 {
        let status = stage.status().await;
        if status.under_replicated + status.over_replicated + status.moves == 0 && !status.classes_pending {
            return;
        }
        stage.pass(200).await;
    }
    panic!("the cluster does not converge: {:?}", stage.status().await);
}

#[test]
fn scratch_files_survive_while_one_replica_has_power() {
    run_scenario_on(61, with_memory(), false, async move |stage| {
        let mkdir = Operation::Mkdir { path: "/scratch".into(), parents: false };
        assert_eq!(stage.perform(&mkdir).await, Outcome::Done);
        set_class(&stage, "/scratch", StorageClass::Scratch).await;
        let (small, large) = (content(1, 3_000), content(2, 2 * CHUNK + 5));
        stage.put("/scratch/small", small).await;
        stage.put("/scratch/large", large).await;
        until_converged(&stage).await;
        let all = holders(&stage);
        assert!(!all.is_empty() && all.iter().all(|(_, volume)| *volume == 1), "{all:?}");

        let (lost, _) = all[0].clone();
        stage.black_out(&[&lost], 3_000).await;
        stage.expect("/scratch/small", small).await;
        stage.expect("/scratch/large", large).await;
        until_converged(&stage).await;

        // A file that becomes durable moves to the disks.
        set_class(&stage, "/scratch/large", StorageClass::Standard).await;
        until_converged(&stage).await;
        let servers = stage.cluster.server_names();
        stage.black_out(&servers, 500).await;
        stage.expect("/scratch/large", large).await;
        stage.pass(4_000).await;
        let status = stage.status().await;
        assert_eq!((status.missing, status.lost_scratch), (0, 1));
        let read = stage.get("/scratch/small").await;
        let Outcome::Refused(why) = read else { panic!("{read:?}") };
        assert!(why.to_string().contains("held it in memory were restarted"), "{why}");
    });
}

#[test]
fn data_on_ram_only_servers_moves_to_disks_that_join() {
    let mut shape = with_memory();
    shape.servers.iter_mut().take(3).for_each(|server| server.media = vec![Medium::Ram; 2]);
    shape.servers.truncate(3);
    run_scenario_on(62, shape, false, async move |stage| {
        let file = content(1, 3 * CHUNK);
        stage.put("/f", file).await;
        until_converged(&stage).await;
        for _ in 0..3 {
            stage.cluster.add_server("rack9");
        }
        stage.pass(3_000).await;
        until_converged(&stage).await;
        stage.black_out(&[stage.cluster.server_names(), stage.cluster.masters()].concat(), 500).await;
        stage.expect("/f", file).await;
    });
}
