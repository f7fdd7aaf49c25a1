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

async fn set_class(fixture: &Fixture, path: &str, class: StorageClass) {
    let request = MasterRequest::SetClass { path: path.into(), class: Some(class), replicas: 0 };
    assert_eq!(fixture.request(request).await, MasterReply::Done);
}

/// Returns the server and volume of every chunk file.
fn holders(fixture: &Fixture) -> Vec<(String, u16)> {
    let files = |name: String| {
        let files = fixture.cluster.chunk_files(&name);
        files.into_iter().map(move |(volume, ..)| (name.clone(), volume)).collect::<Vec<_>>()
    };
    fixture.cluster.server_names().into_iter().flat_map(files).collect()
}

async fn until_converged(fixture: &Fixture) {
    for _ in 0..200 {
        let status = fixture.status().await;
        if status.under_replicated + status.over_replicated + status.moves == 0 && !status.classes_pending {
            return;
        }
        fixture.sleep_ms(200).await;
    }
    panic!("the cluster does not converge: {:?}", fixture.status().await);
}

#[test]
fn scratch_files_survive_while_one_replica_has_power() {
    run_scenario_on(61, with_memory(), false, async move |fixture| {
        let mkdir = Operation::Mkdir { path: "/scratch".into(), parents: false };
        assert_eq!(fixture.perform(&mkdir).await, Outcome::Done);
        set_class(&fixture, "/scratch", StorageClass::Scratch).await;
        let small = content(1, 3_000);
        let large = content(2, 2 * CHUNK + 5);
        fixture.put("/scratch/small", small).await;
        fixture.put("/scratch/large", large).await;
        until_converged(&fixture).await;
        let locations = holders(&fixture);
        assert!(!locations.is_empty() && locations.iter().all(|(_, volume)| *volume == 1), "{locations:?}");

        let (lost, _) = locations[0].clone();
        fixture.power_cycle(&[&lost], 3_000).await;
        fixture.expect("/scratch/small", small).await;
        fixture.expect("/scratch/large", large).await;
        until_converged(&fixture).await;

        // A file that becomes durable moves to the disks.
        set_class(&fixture, "/scratch/large", StorageClass::Standard).await;
        until_converged(&fixture).await;
        let servers = fixture.cluster.server_names();
        fixture.power_cycle(&servers, 500).await;
        fixture.expect("/scratch/large", large).await;
        fixture.sleep_ms(4_000).await;
        let status = fixture.status().await;
        assert_eq!((status.missing, status.lost_scratch), (0, 1));
        let read = fixture.get("/scratch/small").await;
        let Outcome::Refused(reason) = read else { panic!("{read:?}") };
        assert!(reason.to_string().contains("held it in memory were restarted"), "{reason}");
    });
}

#[test]
fn data_on_ram_only_servers_moves_to_disks_that_join() {
    let mut shape = with_memory();
    shape.servers.iter_mut().take(3).for_each(|server| server.media = vec![Medium::Ram; 2]);
    shape.servers.truncate(3);
    run_scenario_on(62, shape, false, async move |fixture| {
        let file = content(1, 3 * CHUNK);
        fixture.put("/f", file).await;
        until_converged(&fixture).await;
        for _ in 0..3 {
            fixture.cluster.add_server("rack9");
        }
        fixture.sleep_ms(3_000).await;
        until_converged(&fixture).await;
        fixture.power_cycle(&[fixture.cluster.server_names(), fixture.cluster.masters()].concat(), 500).await;
        fixture.expect("/f", file).await;
    });
}
