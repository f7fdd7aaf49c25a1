//! Directed tests for full disks, too few servers and large files.

use super::*;

#[test]
fn a_full_disk_is_avoided_while_others_have_room() {
    run_scenario(41, async move |fixture| {
        fixture.world.set_disk_faults("cs0", 0, DiskFaults { capacity_bytes: 1, ..Default::default() });
        fixture.sleep_ms(2_000).await;
        for i in 0..4 {
            fixture.put(&format!("/f{i}"), content(i, 2 * CHUNK)).await;
        }
        fixture.world.clear_disk_faults();
        fixture.world.kill_and_restart("cs0");
        for i in 0..4 {
            fixture.expect(&format!("/f{i}"), content(i, 2 * CHUNK)).await;
        }
    });
}

#[test]
fn write_fails_with_too_few_servers() {
    run_scenario(42, async move |fixture| {
        fixture.put("/before", content(1, CHUNK)).await;
        for server in ["cs0", "cs1", "cs2"] {
            fixture.world.kill(server);
        }
        fixture.sleep_ms(2_000).await;
        let outcome = fixture.try_put("/f", content(2, CHUNK)).await;
        assert!(matches!(outcome, Outcome::Failed(_) | Outcome::Unknown(_)), "{outcome:?}");
        let status = fixture.status().await;
        assert_eq!(status.servers.iter().filter(|s| s.live).count(), 1);
        for server in ["cs0", "cs1", "cs2"] {
            fixture.world.restart(server);
        }
        fixture.sleep_ms(3_000).await;
        fixture.expect("/before", content(1, CHUNK)).await;
        fixture.put("/f", content(2, CHUNK)).await;
    });
}

#[test]
fn a_file_may_be_larger_than_any_volume() {
    let mut small = shape();
    small.servers.extend(small.servers.clone());
    small.client.operation_deadline_ms = 60_000;
    // This many small writes would also need space in the journal.
    small.chunkserver.small_write_bytes = 0;
    run_scenario_on(43, small, true, async move |fixture| {
        let capacity = 6 << 20;
        let small = DiskFaults { capacity_bytes: capacity, ..Default::default() };
        for server in fixture.cluster.server_names() {
            fixture.world.set_disk_faults(&server, 0, small);
        }
        fixture.sleep_ms(1_500).await;
        let file = content(1, capacity + (1 << 20));
        fixture.put("/large", file).await;
        fixture.expect("/large", file).await;
    });
}

#[test]
fn concatenated_chunk_files_equal_the_file() {
    run_scenario_on(44, three_servers(), true, async move |fixture| {
        let file = content(1, 5 * CHUNK + 999);
        fixture.put_and_converge("/f", file).await;
        let mut chunks = fixture.cluster.chunk_files("cs0");
        chunks.sort_by_key(|(.., chunk)| *chunk);
        let bytes: Vec<u8> = chunks
            .iter()
            .flat_map(|(volume, path, ..)| fixture.world.read_file("cs0", *volume, path).unwrap_or_default())
            .collect();
        assert_eq!(bytes.len() as u64, u64::from(file.length));
        assert_eq!(file.first_difference(0, &bytes), None);
    });
}

#[test]
fn status_and_fsck_report_a_missing_chunk() {
    run_scenario(45, async move |fixture| {
        fixture.put_and_converge("/f", content(1, CHUNK)).await;
        for server in fixture.cluster.server_names() {
            fixture.world.kill(&server);
        }
        fixture.sleep_ms(2_500).await;
        let status = fixture.status().await;
        assert_eq!((status.missing, status.chunks), (1, 1), "{status:?}");
        let reply = fixture.request(MasterRequest::Fsck { after: None, limit: 100 }).await;
        let MasterReply::Findings { findings, .. } = reply else { panic!("{reply:?}") };
        assert_eq!(findings.len(), 1);
        assert_eq!(findings[0].path.as_deref(), Some("/f"));
        for server in fixture.cluster.server_names() {
            fixture.world.restart(&server);
        }
        fixture.sleep_ms(1_500).await;
        fixture.expect("/f", content(1, CHUNK)).await;
    });
}
