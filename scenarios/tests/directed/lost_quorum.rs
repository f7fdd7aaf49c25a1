//! Packs and append logs that lose more replicas of their open chunk than a seal tolerates.

use cairn_core::client::FileEdit;
use cairn_core::id::FileId;
use scenarios::checker::{commits, seal_basis, votes};
use scenarios::operator::recover_log;

use super::*;

/// Runs a scenario on `servers` chunkservers, under the checkers of seals.
fn run_on(servers: usize, scenario: impl AsyncFnOnce(Stage) + Send + 'static) {
    let mut shape = shape();
    shape.servers = (0..servers).map(|_| ServerShape::new(0, 1)).collect();
    // The journal must not repair what a test does to a chunk file.
    shape.chunkserver.small_write_bytes = 0;
    shape.chunkserver.tail_idle_ms = 20_000;
    run_scenario_on(71, shape, true, async move |stage| {
        let violations = Violations::default();
        for watch in [commits::watch, seal_basis::watch, votes::watch] {
            watch(&stage.cluster, &violations);
        }
        // The checkers must see the registrations.
        stage.world.kill_and_restart(MASTER);
        stage.pass(3_000).await;
        scenario(stage).await;
        assert_eq!(violations.take(), []);
    });
}

/// Returns the only open tail and its servers, primary first.
fn open_tail(stage: &Stage) -> (ChunkId, Vec<String>) {
    let find = |leader: &Master| {
        let catalog = leader.catalog();
        let (_, chunk) = catalog.tails_after(FileId(0)).next()?;
        let name = |member: &Member| {
            catalog.places().find(|(id, _)| *id == member.server).map(|(_, place)| place.address.to_string())
        };
        Some((chunk, catalog.open_chunk(chunk)?.members.iter().filter_map(name).collect()))
    };
    stage.cluster.master(find).flatten().expect("an open tail")
}

async fn until_replicated(stage: &Stage, chunk: ChunkId) {
    stage.until("three replicas", || stage.cluster.master(|it| it.good_replicas(chunk)) == Some(3)).await;
}

async fn store_in_pack(stage: &Stage, path: &str, number: u32) {
    let data = content(number, 100).bytes(0, 100);
    let edits = vec![FileEdit::Make { path: path.into(), replace: false, mode: 0o644, data }];
    stage
        .call(ClientRequest::Edit { file: FileId(0), storage: (3, 2), pack_key: <_>::default(), edits })
        .await;
}

/// Appends a record to `/log`, and waits until all replicas have it.
async fn append(stage: &Stage, storage: Storage) {
    let mode = AppendMode { create: Some((0o644, storage.options())), exclusive: false };
    let opened = stage.call(ClientRequest::OpenAppend { path: "/log".into(), mode }).await;
    let ClientResponse::Appending { handle, .. } = opened else { panic!("{opened:?}") };
    stage.call(ClientRequest::Append { handle, record: record(), expected: None }).await;
    stage.close(handle).await;
    stage.pass(200).await;
}

fn record() -> Bytes {
    content(1, 256).bytes(0, 256)
}

async fn expect_records(stage: &Stage, count: usize) {
    let outcome = stage.perform(&Operation::ReadLog { path: "/log".into() }).await;
    assert!(
        matches!(&outcome, Outcome::Log { bytes, .. } if *bytes == record().repeat(count)),
        "{outcome:?}"
    );
}

#[test]
fn writer_leaves_a_pack_that_lost_two_servers_and_its_files_regain_their_replicas() {
    for (survivor, hangs) in [(0, false), (1, false), (2, false), (0, true), (2, true)] {
        run_on(6, async move |stage| {
            store_in_pack(&stage, "/first", 1).await;
            stage.pass(100).await;
            let (chunk, mut victims) = open_tail(&stage);
            victims.remove(survivor);
            victims.iter().for_each(|it| if hangs { stage.world.pause(it) } else { stage.world.kill(it) });
            let failed = stage.world.now();
            store_in_pack(&stage, "/second", 2).await;
            assert!(stage.world.now().since(failed).as_ms() < if hangs { 2_500 } else { 900 });
            stage.expect("/first", content(1, 100)).await;
            until_replicated(&stage, chunk).await;
            victims
                .iter()
                .for_each(|it| if hangs { stage.world.resume(it) } else { stage.world.restart(it) });
            stage.pass(3_000).await;
            stage.expect("/first", content(1, 100)).await;
            stage.expect("/second", content(2, 100)).await;
        });
    }
}

#[test]
fn pack_of_a_dead_writer_regains_its_replicas_under_a_new_leader() {
    run_on(6, async |stage| {
        store_in_pack(&stage, "/first", 1).await;
        stage.pass(100).await;
        let (chunk, servers) = open_tail(&stage);
        servers[..2].iter().for_each(|server| stage.world.kill(server));
        stage.world.kill_and_restart(stage.cluster.clients[0].name());
        stage.world.kill_and_restart(MASTER);
        until_replicated(&stage, chunk).await;
        stage.expect("/first", content(1, 100)).await;
        servers[..2].iter().for_each(|server| stage.world.restart(server));
    });
}

#[test]
fn pack_waits_for_its_servers_if_the_survivor_lacks_referenced_bytes() {
    run_on(6, async |stage| {
        store_in_pack(&stage, "/first", 1).await;
        stage.pass(100).await;
        let (chunk, servers) = open_tail(&stage);
        stage.world.pause(&servers[2]);
        store_in_pack(&stage, "/second", 2).await;
        servers.iter().for_each(|server| stage.world.kill(server));
        stage.world.restart(&servers[2]);
        store_in_pack(&stage, "/third", 3).await;
        stage.pass(15_000).await;
        assert_eq!(Vec::from_iter(stage.status().await.stuck_tails.iter().map(|it| it.chunk)), [chunk]);
        stage.expect("/first", content(1, 100)).await;
        servers[..2].iter().for_each(|server| stage.world.restart(server));
        until_replicated(&stage, chunk).await;
        stage.expect("/second", content(2, 100)).await;
    });
}

#[test]
fn log_on_two_servers_is_sealed_after_one_has_a_corrupt_journal_or_replica() {
    for prefix in ["journal-", "chunks/"] {
        run_on(2, async move |stage| {
            let storage = Storage { replication: 2, ..storage() };
            append(&stage, storage).await;
            append(&stage, storage).await;
            let server = &open_tail(&stage).1[0];
            stage.world.kill(server);
            for (path, _) in stage.world.files_where(server, 0, |path| path.starts_with(prefix)) {
                assert!(stage.world.flip_bit(server, 0, &path, 800));
            }
            stage.world.restart(server);
            stage.pass(6_000).await;
            append(&stage, storage).await;
            expect_records(&stage, 3).await;
        });
    }
}

#[test]
fn log_is_sealed_after_a_sync_has_failed_on_every_replica() {
    run_on(3, async |stage| {
        append(&stage, storage()).await;
        let world = stage.world.clone();
        for server in open_tail(&stage).1 {
            let healthy = world.disk_faults(&server, 0);
            let faults =
                DiskFaults { sync_errors_per_million: 1_000_000, errors_below: Some("chunks"), ..healthy };
            world.set_disk_faults(&server, 0, faults);
        }
        stage.world.spawn(async move {
            world.sleep(Span::from_ms(3_000)).await;
            world.clear_disk_faults();
        });
        append(&stage, storage()).await;
        expect_records(&stage, 2).await;
    });
}

#[test]
fn operator_recovers_a_log_that_lost_two_disks_or_two_page_caches() {
    for relaxed in [false, true] {
        run_on(3, async move |stage| {
            let storage = Storage { relaxed, ..storage() };
            append(&stage, storage).await;
            let (chunk, servers) = open_tail(&stage);
            for server in &servers[..2] {
                if relaxed { stage.world.power_cut(server) } else { stage.world.kill_and_wipe(server, 0) }
            }
            servers[..2].iter().for_each(|server| stage.world.restart(server));
            stage.pass(10_000).await;
            assert_eq!(stage.status().await.stuck_tails[0].path.as_deref(), Some("/log"));
            assert_eq!(recover_log(&stage.cluster, chunk).await, Some(256));
            append(&stage, storage).await;
            expect_records(&stage, 2).await;
            assert_eq!(stage.status().await.stuck_tails, []);
        });
    }
}
