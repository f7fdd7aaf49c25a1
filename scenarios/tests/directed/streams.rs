//! Directed tests for streams: their chunks, and how long their leases last.

use cairn_core::message::{FileStatus, StreamOpening};

use super::*;

async fn open(client: &ClientHandle, path: &str, opening: StreamOpening) -> RequestResult<(HandleId, u64)> {
    let options = storage().options();
    match client.call(ClientRequest::OpenStream { path: path.into(), opening, mode: 0o644, options }).await? {
        ClientResponse::Streaming { handle, status } => Ok((handle, status.length)),
        other => panic!("{other:?}"),
    }
}

async fn create(fixture: &Fixture, path: &str) -> HandleId {
    open(&fixture.cluster.clients[0], path, StreamOpening::Create).await.expect("a new file").0
}

async fn stat(fixture: &Fixture, path: &str) -> FileStatus {
    match master(&fixture.cluster.clients[1], MasterRequest::Stat { path: path.into() }).await {
        Ok(MasterReply::Status(status)) => status,
        other => panic!("{other:?}"),
    }
}

#[test]
fn flushes_do_not_move_chunk_boundaries_and_the_close_seals() {
    let mut shape = shape();
    shape.client.frame_bytes = 4 * CHUNK as u32;
    run_scenario_on(61, shape, true, async move |fixture| {
        let content = content(1, 3 * CHUNK + 5);
        let handle = create(&fixture, "/f").await;
        for (from, to) in [(0, 1_000), (1_000, CHUNK + 7), (CHUNK + 7, 3 * CHUNK + 5)] {
            fixture.call(ClientRequest::Write { handle, data: content.bytes(from, to - from) }).await;
            fixture.call(ClientRequest::Flush { handle }).await;
            assert_eq!(stat(&fixture, "/f").await.length, to);
        }
        fixture.close(handle).await;
        let located =
            fixture.request(MasterRequest::Locate { path: "/f".into(), offset: 0, length: 4 * CHUNK }).await;
        let MasterReply::Located(plan) = located else { panic!("{located:?}") };
        assert_eq!(Vec::from_iter(plan.extents.iter().map(|extent| extent.length)), [CHUNK, CHUNK, CHUNK, 5]);
        assert_eq!(stat(&fixture, "/f").await.known_crc(), Some(content.crc()));
        fixture.expect("/f", content).await;
    });
}

#[test]
fn small_unflushed_files_share_a_chunk_and_the_idle_client_ends_its_packs() {
    run_scenario(62, async move |fixture| {
        for number in 0..20 {
            let handle = create(&fixture, &format!("/f{number}")).await;
            fixture.write(handle, content(number, 100), 0, 100).await;
            fixture.close(handle).await;
            fixture.expect(&format!("/f{number}"), content(number, 100)).await;
        }
        assert_eq!(fixture.cluster.catalog(|catalog| catalog.counts().chunks), Some(1));
        let open =
            || fixture.cluster.catalog(|catalog| (catalog.packs().count(), catalog.counts().open_chunks));
        fixture.until("nothing is open", || open() == Some((0, 0))).await;
    });
}

#[test]
fn an_idle_stream_keeps_its_lease_across_a_restart_of_the_master() {
    run_scenario(63, async move |fixture| {
        let handle = create(&fixture, "/f").await;
        fixture.power_cycle(&[MASTER], 500).await;
        fixture.sleep_ms(5 * shape().master.upload_expiry_ms).await;
        let second = open(&fixture.cluster.clients[1], "/f", StreamOpening::Append).await;
        assert!(matches!(second, Err(ClientError::Master(MasterError::Taken { .. }))), "{second:?}");
        fixture.write(handle, content(1, 100), 0, 100).await;
        fixture.close(handle).await;
        fixture.expect("/f", content(1, 100)).await;
    });
}

#[test]
fn the_master_seals_the_file_of_a_silent_writer_which_then_fails_for_good() {
    run_scenario(64, async move |fixture| {
        let handle = create(&fixture, "/f").await;
        fixture.write(handle, content(1, 300), 0, 100).await;
        fixture.call(ClientRequest::Flush { handle }).await;
        assert!(stat(&fixture, "/f").await.has_exclusive_writer());
        let writer = &fixture.cluster.clients[0];
        fixture.world.partition(&[writer.name()], &[MASTER]);
        let open_chunks = || fixture.cluster.catalog(|catalog| catalog.counts().open_chunks);
        fixture.until("the file is sealed", || open_chunks() == Some(0)).await;
        assert!(!stat(&fixture, "/f").await.has_exclusive_writer());
        fixture.world.heal_all();

        fixture.write(handle, content(1, 300), 100, 200).await;
        for call in [
            ClientRequest::Flush { handle },
            ClientRequest::Flush { handle },
            ClientRequest::Close { handle },
        ] {
            let result = writer.call(call).await;
            assert!(matches!(result, Err(ClientError::Master(MasterError::Taken { .. }))), "{result:?}");
        }
        let (handle, length) = open(writer, "/f", StreamOpening::Append).await.expect("a new session");
        assert_eq!(length, 100);
        fixture.write(handle, content(1, 300), 100, 300).await;
        fixture.close(handle).await;
        fixture.expect("/f", content(1, 300)).await;
    });
}
