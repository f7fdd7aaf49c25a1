//! Packs and append logs that lose more replicas of their open chunk than a seal tolerates.

use cairn_core::client::FileEdit;
use cairn_core::id::FileId;
use scenarios::checker::{seal_basis, seal_covers_commits, vote_durability};
use scenarios::cluster::operator::recover_log;

use super::*;

/// Runs a scenario on `servers` chunkservers, under the checkers of seals.
fn run_on(servers: usize, scenario: impl AsyncFnOnce(Fixture) + Send + 'static) {
    let mut shape = shape();
    shape.servers = (0..servers).map(|_| ServerShape::new(0, 1)).collect();
    // The journal must not repair what a test does to a chunk file.
    shape.chunkserver.small_write_bytes = 0;
    shape.chunkserver.tail_idle_ms = 20_000;
    run_scenario_on(71, shape, true, async move |fixture| {
        let violations = Violations::default();
        for watch in [seal_covers_commits::watch, seal_basis::watch, vote_durability::watch] {
            watch(&fixture.cluster, &violations);
        }
        // The checkers must see the registrations.
        fixture.world.kill_and_restart(MASTER);
        fixture.sleep_ms(3_000).await;
        scenario(fixture).await;
        assert_eq!(violations.take(), []);
    });
}

/// Returns the only open tail and its servers, primary first.
fn open_tail(fixture: &Fixture) -> (ChunkId, Vec<String>) {
    let find = |leader: &Master| {
        let catalog = leader.catalog();
        let (_, chunk) = catalog.open_tails().next()?;
        let name = |member: &Member| {
            catalog
                .places()
                .find(|(id, _)| *id == member.server)
                .map(|(_, location)| location.address.to_string())
        };
        Some((chunk, catalog.open_chunk(chunk)?.members.iter().filter_map(name).collect()))
    };
    fixture.cluster.master(find).flatten().expect("an open tail")
}

async fn until_replicated(fixture: &Fixture, chunk: ChunkId) {
    fixture
        .until("three replicas", || fixture.cluster.master(|leader| leader.good_replicas(chunk)) == Some(3))
        .await;
}

async fn store_in_pack(fixture: &Fixture, path: &str, number: u32) {
    let data = content(number, 100).bytes(0, 100);
    let edits = vec![FileEdit::Make { path: path.into(), replace: false, mode: 0o644, data }];
    fixture
        .call(ClientRequest::Edit { file: FileId(0), storage: (3, 2), pack_key: <_>::default(), edits })
        .await;
}

/// Appends a record to `/log`, and waits until all replicas have it.
async fn append(fixture: &Fixture, storage: Storage) {
    let mode = AppendMode { create: Some((0o644, storage.options())), exclusive: false };
    let opened = fixture.call(ClientRequest::OpenAppend { path: "/log".into(), mode }).await;
    let ClientResponse::Appending { handle, .. } = opened else { panic!("{opened:?}") };
    fixture.call(ClientRequest::Append { handle, record: record(), expected: None }).await;
    fixture.close(handle).await;
    fixture.sleep_ms(200).await;
}

fn record() -> Bytes {
    content(1, 256).bytes(0, 256)
}

async fn expect_records(fixture: &Fixture, count: usize) {
    let outcome = fixture.perform(&Operation::ReadLog { path: "/log".into() }).await;
    assert!(
        matches!(&outcome, Outcome::Log { bytes, .. } if *bytes == record().repeat(count)),
        "{outcome:?}"
    );
}

#[test]
fn writer_leaves_a_pack_that_lost_two_servers_and_its_files_regain_their_replicas() {
    for (survivor, hangs) in [(0, false), (1, false), (2, false), (0, true), (2, true)] {
        run_on(6, async move |fixture| {
            store_in_pack(&fixture, "/first", 1).await;
            fixture.sleep_ms(100).await;
            let (chunk, mut victims) = open_tail(&fixture);
            victims.remove(survivor);
            victims.iter().for_each(|server| {
                if hangs { fixture.world.pause(server) } else { fixture.world.kill(server) }
            });
            let failed_at = fixture.world.now();
            store_in_pack(&fixture, "/second", 2).await;
            assert!(fixture.world.now().since(failed_at).as_ms() < if hangs { 2_500 } else { 900 });
            fixture.expect("/first", content(1, 100)).await;
            until_replicated(&fixture, chunk).await;
            victims.iter().for_each(|server| {
                if hangs { fixture.world.resume(server) } else { fixture.world.restart(server) }
            });
            fixture.sleep_ms(3_000).await;
            fixture.expect("/first", content(1, 100)).await;
            fixture.expect("/second", content(2, 100)).await;
        });
    }
}

#[test]
fn pack_of_a_dead_writer_regains_its_replicas_under_a_new_leader() {
    run_on(6, async |fixture| {
        store_in_pack(&fixture, "/first", 1).await;
        fixture.sleep_ms(100).await;
        let (chunk, servers) = open_tail(&fixture);
        servers[..2].iter().for_each(|server| fixture.world.kill(server));
        fixture.world.kill_and_restart(fixture.cluster.clients[0].name());
        fixture.world.kill_and_restart(MASTER);
        until_replicated(&fixture, chunk).await;
        fixture.expect("/first", content(1, 100)).await;
        servers[..2].iter().for_each(|server| fixture.world.restart(server));
    });
}

#[test]
fn pack_waits_for_its_servers_if_the_survivor_lacks_referenced_bytes() {
    run_on(6, async |fixture| {
        store_in_pack(&fixture, "/first", 1).await;
        fixture.sleep_ms(100).await;
        let (chunk, servers) = open_tail(&fixture);
        fixture.world.pause(&servers[2]);
        store_in_pack(&fixture, "/second", 2).await;
        servers.iter().for_each(|server| fixture.world.kill(server));
        fixture.world.restart(&servers[2]);
        store_in_pack(&fixture, "/third", 3).await;
        fixture.sleep_ms(15_000).await;
        assert_eq!(Vec::from_iter(fixture.status().await.stuck_tails.iter().map(|tail| tail.chunk)), [chunk]);
        fixture.expect("/first", content(1, 100)).await;
        servers[..2].iter().for_each(|server| fixture.world.restart(server));
        until_replicated(&fixture, chunk).await;
        fixture.expect("/second", content(2, 100)).await;
    });
}

#[test]
fn log_that_lost_two_servers_is_missing_and_an_impatient_reader_learns_their_names() {
    run_on(6, async |fixture| {
        append(&fixture, storage()).await;
        let servers = open_tail(&fixture).1;
        servers[..2].iter().for_each(|server| fixture.world.kill(server));
        let config = ClientConfig { operation_deadline_ms: 500, ..fixture.cluster.shape.client.clone() };
        let reader = fixture.world.start_client("impatient", config, root(), &fixture.cluster.masters());
        let error =
            master(&reader, MasterRequest::Stat { path: "/log".into() }).await.unwrap_err().to_string();
        assert!(error.contains(&servers[0]) && !error.contains("master"), "{error}");
        fixture.sleep_ms(600).await;
        let status = fixture.status().await;
        assert_eq!((status.missing, status.under_replicated, &status.stuck_tails[..]), (1, 0, &[][..]));
        servers[..2].iter().for_each(|server| fixture.world.restart(server));
        expect_records(&fixture, 1).await;
    });
}

#[test]
fn upload_that_was_granted_two_servers_continues_on_a_third_after_one_dies() {
    run_on(2, async |fixture| {
        let data = content(1, CHUNK / 2);
        let handle = fixture.create("/f").await;
        fixture.write(handle, data, 0, CHUNK / 4).await;
        fixture.sleep_ms(100).await;
        let granted = fixture.cluster.master(|leader| {
            let catalog = leader.catalog();
            let open = catalog.open_chunk(catalog.open_upload_chunks().next()?)?;
            Some(catalog.place(open.members[1].server)?.address.to_string())
        });
        let second = granted.flatten().expect("an open chunk");
        fixture.world.kill(&second);
        fixture.cluster.add_server("r");
        fixture.write(handle, data, CHUNK / 4, CHUNK / 2).await;
        fixture.close(handle).await;
        fixture.expect("/f", data).await;
        fixture.world.restart(&second);
    });
}

#[test]
fn log_on_two_servers_is_sealed_after_one_has_a_corrupt_journal_or_replica() {
    for prefix in ["journal-", "chunks/"] {
        run_on(2, async move |fixture| {
            let storage = Storage { replication: 2, ..storage() };
            append(&fixture, storage).await;
            append(&fixture, storage).await;
            let server = &open_tail(&fixture).1[0];
            fixture.world.kill(server);
            for (path, _) in fixture.world.files_where(server, 0, |path| path.starts_with(prefix)) {
                assert!(fixture.world.flip_bit(server, 0, &path, 800));
            }
            fixture.world.restart(server);
            fixture.sleep_ms(6_000).await;
            append(&fixture, storage).await;
            expect_records(&fixture, 3).await;
        });
    }
}

#[test]
fn log_is_sealed_after_a_sync_has_failed_on_every_replica() {
    run_on(3, async |fixture| {
        append(&fixture, storage()).await;
        let world = fixture.world.clone();
        for server in open_tail(&fixture).1 {
            let healthy = world.disk_faults(&server, 0);
            let faults =
                DiskFaults { sync_errors_per_million: 1_000_000, errors_below: Some("chunks"), ..healthy };
            world.set_disk_faults(&server, 0, faults);
        }
        fixture.world.spawn(async move {
            world.sleep(Span::from_ms(3_000)).await;
            world.clear_disk_faults();
        });
        append(&fixture, storage()).await;
        expect_records(&fixture, 2).await;
    });
}

#[test]
fn operator_recovers_a_log_that_lost_two_disks_or_two_page_caches() {
    for relaxed in [false, true] {
        run_on(3, async move |fixture| {
            let storage = Storage { relaxed, ..storage() };
            append(&fixture, storage).await;
            let (chunk, servers) = open_tail(&fixture);
            for server in &servers[..2] {
                if relaxed { fixture.world.power_cut(server) } else { fixture.world.kill_and_wipe(server, 0) }
            }
            servers[..2].iter().for_each(|server| fixture.world.restart(server));
            fixture.sleep_ms(10_000).await;
            assert_eq!(fixture.status().await.stuck_tails[0].path.as_deref(), Some("/log"));
            assert_eq!(recover_log(&fixture.cluster, chunk).await, Some(256));
            append(&fixture, storage).await;
            expect_records(&fixture, 2).await;
            assert_eq!(fixture.status().await.stuck_tails, []);
        });
    }
}
