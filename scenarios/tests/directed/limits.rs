//! Directed tests for full disks, too few servers and large files.

use super::*;

#[test]
fn a_full_disk_is_avoided_while_others_have_room() {
    run_scenario(41, async move |stage| {
        stage.world.set_disk_faults("cs0", 0, DiskFaults { capacity_bytes: 1, ..Default::default() });
        stage.pass(2_000).await;
        for i in 0..4 {
            stage.put(&format!("/f{i}"), content(i, 2 * CHUNK)).await;
        }
        stage.world.clear_disk_faults();
        stage.world.kill_and_restart("cs0");
        for i in 0..4 {
            stage.expect(&format!("/f{i}"), content(i, 2 * CHUNK)).await;
        }
    });
}

#[test]
fn write_fails_with_too_few_servers() {
    run_scenario(42, async move |stage| {
        stage.put("/before", content(1, CHUNK)).await;
        for server in ["cs0", "cs1", "cs2"] {
            stage.world.kill(server);
        }
        stage.pass(2_000).await;
        let outcome = stage.try_put("/f", content(2, CHUNK)).await;
        assert!(matches!(outcome, Outcome::Failed(_) | Outcome::Unknown(_)), "{outcome:?}");
        let status = stage.status().await;
        assert_eq!(status.servers.iter().filter(|s| s.live).count(), 1);
        for server in ["cs0", "cs1", "cs2"] {
            stage.world.restart(server);
        }
        stage.pass(3_000).await;
        stage.expect("/before", content(1, CHUNK)).await;
        stage.put("/f", content(2, CHUNK)).await;
    });
}

#[test]
fn a_file_may_be_larger_than_any_volume() {
    let mut small = shape();
    small.servers.extend(small.servers.clone());
    small.client.operation_deadline_ms = 60_000;
    // This many small writes would also need space in the journal.
    small.chunkserver.small_write_bytes = 0;
    run_scenario_on(43, small, true, async move |stage| {
        let capacity = 6 << 20;
        let small = DiskFaults { capacity_bytes: capacity, ..Default::default() };
        for server in stage.cluster.server_names() {
            stage.world.set_disk_faults(&server, 0, small);
        }
        stage.pass(1_500).await;
        let file = content(1, capacity + (1 << 20));
        stage.put("/large", file).await;
        stage.expect("/large", file).await;
    });
}

#[test]
fn concatenated_chunk_files_equal_the_file() {
    run_scenario_on(44, three_servers(), true, async move |stage| {
        let file = content(1, 5 * CHUNK + 999);
        stage.put_and_converge("/f", file).await;
        let mut chunks = stage.cluster.chunk_files("cs0");
        chunks.sort_by_key(|(.., chunk)| *chunk);
        let bytes: Vec<u8> = chunks
            .iter()
            .flat_map(|(volume, path, ..)| stage.world.read_file("cs0", *volume, path).unwrap_or_default())
            .collect();
        assert_eq!(bytes.len() as u64, u64::from(file.length));
        assert_eq!(file.first_difference(0, &bytes), None);
    });
}

#[test]
fn status_and_fsck_report_a_missing_chunk() {
    run_scenario(45, async move |stage| {
        stage.put_and_converge("/f", content(1, CHUNK)).await;
        for server in stage.cluster.server_names() {
            stage.world.kill(&server);
        }
        stage.pass(2_500).await;
        let status = stage.status().await;
        assert_eq!((status.missing, status.chunks), (1, 1), "{status:?}");
        let answer = stage.ask(MasterRequest::Fsck { after: None, limit: 100 }).await;
        let MasterReply::Findings { findings, .. } = answer else { panic!("{answer:?}") };
        assert_eq!(findings.len(), 1);
        assert_eq!(findings[0].path.as_deref(), Some("/f"));
        for server in stage.cluster.server_names() {
            stage.world.restart(&server);
        }
        stage.pass(1_500).await;
        stage.expect("/f", content(1, CHUNK)).await;
    });
}
