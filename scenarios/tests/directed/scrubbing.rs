//! Directed tests for the scrubber's reach: open chunks, and passes that restarts interrupt.

use super::*;

/// Returns a cluster whose appends are durable in the chunk's file at once. Only such bytes can be corrupted.
fn unjournaled_shape() -> Shape {
    let mut shape = three_servers();
    shape.chunkserver.small_write_bytes = 0;
    shape
}

async fn append(fixture: &Fixture, handle: HandleId, record: Bytes) {
    fixture.call(ClientRequest::Append { handle, record, expected: None }).await;
}

/// Two corrupt replicas would block the seal if they were marked as damaged before it.
#[test]
fn corruption_in_the_open_chunk_of_a_growing_log_is_repaired() {
    for corrupt in [&["cs1"][..], &["cs0", "cs2"]] {
        let mut shape = unjournaled_shape();
        shape.chunkserver.tail_idle_ms = 30_000;
        run_scenario_on(41, shape, true, async move |fixture| {
            scenarios::checker::scrubbing::watch(&fixture.cluster, fixture.violations());
            let log = content(1, 40_000);
            let handle = fixture.open_log().await;
            append(&fixture, handle, log.bytes(0, 39_970)).await;
            fixture.sleep_ms(500).await;
            for server in corrupt {
                let (volume, path, ..) = fixture.cluster.chunk_files(server).remove(0);
                assert!(fixture.world.flip_bit(server, volume, &path, 800));
            }
            for at in 39_970..40_000 {
                append(&fixture, handle, log.bytes(at, 1)).await;
                fixture.sleep_ms(1_000).await;
            }
            assert!(fixture.world.remaining_damage().is_empty(), "{corrupt:?}");
            fixture.close(handle).await;
            fixture.expect("/log", log).await;
        });
    }
}

#[test]
fn open_chunk_is_repaired_after_a_reader_has_found_it_corrupt() {
    let mut shape = unjournaled_shape();
    shape.chunkserver.scrub_bytes_per_second = 0;
    run_scenario_on(42, shape, true, async move |fixture| {
        let log = content(1, 40_000);
        let handle = fixture.open_log().await;
        append(&fixture, handle, log.bytes(0, 40_000)).await;
        fixture.sleep_ms(500).await;
        let grant = |master: &Master| {
            master.catalog().chunks_after(None).find_map(|(_, chunk)| Some(chunk.open()?.members[0].server))
        };
        let primary = fixture.world.inspect(MASTER, grant).flatten().expect("an open tail");
        let status = fixture.status().await;
        let server =
            status.servers.iter().find(|server| server.server == primary).unwrap().address.to_string();
        let (volume, path, ..) = fixture.cluster.chunk_files(&server).remove(0);
        assert!(fixture.world.flip_bit(&server, volume, &path, 800));
        for _ in 0..20 {
            fixture.expect("/log", log).await;
        }
        fixture.until("the damage is gone", || fixture.world.remaining_damage().is_empty()).await;
        fixture.close(handle).await;
    });
}

#[test]
fn scrubber_reaches_the_last_chunk_although_no_process_lasts_for_a_whole_pass() {
    let mut shape = three_servers();
    // One chunk per second.
    shape.chunkserver.scrub_bytes_per_second = 512 * 1024;
    run_scenario_on(43, shape, true, async move |fixture| {
        scenarios::checker::scrubbing::watch(&fixture.cluster, fixture.violations());
        fixture.put_and_converge("/f", content(1, 16 * CHUNK)).await;
        let (volume, path, ..) =
            fixture.cluster.chunk_files("cs0").into_iter().max_by_key(|file| file.3).unwrap();
        assert!(fixture.world.flip_bit("cs0", volume, &path, 800));
        for _ in 0..8 {
            fixture.power_cycle(&["cs0"], 100).await;
            fixture.sleep_ms(10_000).await;
        }
        assert!(fixture.world.remaining_damage().is_empty());
    });
}
