//! Directed tests for corrupt and missing replica files.

use super::*;

#[test]
fn a_flipped_bit_is_reported_never_served_and_repaired() {
    let mut shape = three_servers();
    // Disable the scrubber, so that only the reader can find the corruption.
    shape.chunkserver.scrub_bytes_per_second = 0;
    run_scenario_on(31, shape, true, async move |fixture| {
        let file = content(1, CHUNK);
        fixture.put_and_converge("/f", file).await;
        let corrupt_replies = fixture.count(|message| {
            matches!(
                message,
                Message::Read(ReadMessage::Reply { result: Err(ChunkError::DataCorrupt { .. }), .. })
            )
        });
        let (server, volume, path, length) = fixture.some_replica();
        assert!(fixture.world.flip_bit(&server, volume, &path, length * 4));
        for _ in 0..50 {
            fixture.expect("/f", file).await;
            if corrupt_replies() > 0 {
                break;
            }
        }
        assert!(corrupt_replies() > 0, "the bad replica was never read");
        fixture.until("the damage is gone", || fixture.world.remaining_damage().is_empty()).await;
        fixture.expect("/f", file).await;
    });
}

#[test]
fn scrubber_finds_and_repairs_corruption_that_is_never_read() {
    run_scenario(32, async move |fixture| {
        fixture.put_and_converge("/f", content(1, 3 * CHUNK)).await;
        let (server, volume, path, _) = fixture.some_replica();
        assert!(fixture.world.flip_bit(&server, volume, &path, 12_345));
        fixture.until("the damage is gone", || fixture.world.remaining_damage().is_empty()).await;
        fixture.until_converged().await;
        fixture.expect("/f", content(1, 3 * CHUNK)).await;
    });
}

#[test]
fn a_chunk_file_removed_by_hand_is_noticed_and_replaced() {
    run_scenario(33, async move |fixture| {
        fixture.put_and_converge("/f", content(1, 2 * CHUNK)).await;
        let (server, volume, path, _) = fixture.some_replica();
        assert!(fixture.world.remove_file(&server, volume, &path));
        fixture.until_converged().await;
        fixture.expect("/f", content(1, 2 * CHUNK)).await;
    });
}

#[test]
fn a_chunk_file_truncated_by_hand_is_noticed_and_replaced() {
    run_scenario(34, async move |fixture| {
        fixture.put_and_converge("/f", content(1, CHUNK)).await;
        let (server, volume, path, length) = fixture.some_replica();
        assert!(fixture.world.truncate_file(&server, volume, &path, length - 1));
        fixture.until_converged().await;
        fixture.expect("/f", content(1, CHUNK)).await;
    });
}

#[test]
fn wiped_volume_returns_with_a_new_identity_and_is_refilled() {
    run_scenario_on(35, three_servers(), true, async move |fixture| {
        fixture.put_and_converge("/f", content(1, 4 * CHUNK)).await;
        fixture.world.kill_and_wipe("cs1", 0);
        fixture.world.restart("cs1");
        fixture.until_converged().await;
        assert!(!fixture.cluster.chunk_files("cs1").is_empty());
        fixture.expect("/f", content(1, 4 * CHUNK)).await;
    });
}

#[test]
fn garbled_frames_end_a_connection_and_never_become_wrong_bytes() {
    run_scenario(36, async move |fixture| {
        let link = Link { corrupt_per_million: 50_000, ..Default::default() };
        for server in fixture.cluster.server_names() {
            fixture.world.set_link("client0", &server, link);
            fixture.world.set_link(&server, "client0", link);
        }
        let file = content(1, 4 * CHUNK);
        fixture.put("/f", file).await;
        fixture.expect("/f", file).await;
        fixture.world.heal_all();
    });
}

#[test]
fn a_chunk_that_grows_during_a_block_report_is_not_taken_for_damaged() {
    let mut busy = shape();
    busy.disk_slow_factor = 40;
    busy.master.block_report_ms = 20;
    run_scenario_on(37, busy, true, async move |fixture| {
        // With small chunks and relaxed durability, a chunk becomes READY before a listing of all directories
        // ends.
        let storage = Storage { chunk_bytes: 8_192, relaxed: true, ..storage() };
        let file = content(1, 300 * 8_192);
        let outcome = fixture.perform(&Operation::put("/f", file, false, 8_192, storage)).await;
        assert!(matches!(outcome, Outcome::Stored { .. }), "{outcome:?}");
        // A replica that falls behind a seal is reported as damaged too, but is no detection.
        for server in fixture.cluster.server_names() {
            let detections =
                fixture.world.inspect(&server, cairn_core::chunkserver::Chunkserver::damage_found);
            assert_eq!(detections, Some(0), "{server} takes healthy replicas for damaged");
        }
        fixture.expect("/f", file).await;
    });
}
