//! Directed tests for directories and logs that are removed while their daemon runs.

use super::*;

async fn delete_and_empty_trash(fixture: &Fixture, path: &str) {
    fixture.request(MasterRequest::Delete { path: path.into(), recursive: false }).await;
    fixture.sleep_ms(fixture.cluster.shape.master.undelete_ms).await;
}

fn short_trash() -> Shape {
    let mut shape = three_servers();
    shape.master.undelete_ms = 500;
    shape
}

#[test]
fn replicas_are_dropped_and_copied_after_their_directories_were_removed() {
    for directory in ["quarantine", "staging", "chunks"] {
        run_scenario_on(1, short_trash(), true, async move |fixture| {
            fixture.put_and_converge("/kept", content(1, CHUNK)).await;
            fixture.put_and_converge("/deleted", content(2, 3 * CHUNK)).await;
            let (server, volume, path, _) = fixture.some_replica();
            assert!(fixture.world.remove_directory(&server, volume, directory));
            fixture.world.remove_file(&server, volume, &path);
            delete_and_empty_trash(&fixture, "/deleted").await;
            fixture.until_converged().await;
            fixture
                .until("only one replica is left", || fixture.cluster.chunk_files(&server).len() == 1)
                .await;
            fixture.power_cycle(&[&server], 100).await;
            fixture.expect("/kept", content(1, CHUNK)).await;
        });
    }
}

#[test]
fn a_volume_starts_without_its_chunk_directory() {
    run_scenario_on(2, three_servers(), true, async move |fixture| {
        assert!(fixture.world.remove_directory("cs0", 0, "chunks"));
        fixture.power_cycle(&["cs0"], 100).await;
        fixture.put_and_converge("/f", content(1, CHUNK)).await;
        assert_eq!(fixture.cluster.chunk_files("cs0").len(), 1);
    });
}

#[test]
fn quarantined_files_that_were_removed_are_no_longer_reported() {
    let mut shape = short_trash();
    shape.chunkserver.quarantine_ms = 3_600_000;
    run_scenario_on(3, shape, false, async move |fixture| {
        let reported_bytes = async || {
            let servers = fixture.status().await.servers;
            servers
                .iter()
                .flat_map(|server| &server.volumes)
                .map(|volume| volume.quarantine_bytes)
                .sum::<u64>()
        };
        fixture.put_and_converge("/f", content(1, 10 * CHUNK)).await;
        delete_and_empty_trash(&fixture, "/f").await;
        fixture.sleep_ms(8_000).await;
        assert_eq!(reported_bytes().await, 30 * CHUNK);
        assert!(fixture.world.remove_directory("cs0", 0, "quarantine"));
        fixture.sleep_ms(8_000).await;
        assert_eq!(reported_bytes().await, 20 * CHUNK);
    });
}

#[test]
fn a_master_saves_its_catalog_when_its_log_is_removed() {
    run_scenario_on(4, three_servers(), true, async move |fixture| {
        fixture.put_and_converge("/f", content(1, CHUNK)).await;
        for (path, _) in scenarios::cluster::log_segments(&fixture.world, MASTER) {
            assert!(fixture.world.remove_file(MASTER, 0, &path));
        }
        let mkdir = MasterRequest::Mkdir { path: "/d".into(), parents: false, mode: 0o777 };
        assert!(master(&fixture.cluster.clients[0], mkdir).await.is_err());
        let (.., reason) = fixture.world.failures().pop().expect("the master has halted");
        assert!(reason.contains("all acknowledged changes were saved"), "{reason}");
        fixture.world.restart(MASTER);
        fixture.expect("/f", content(1, CHUNK)).await;
    });
}
