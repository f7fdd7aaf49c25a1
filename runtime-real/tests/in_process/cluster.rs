//! A whole cluster in this process, on real disks and sockets: one master, three chunkservers, clients.

use std::path::{Path, PathBuf};

use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::Durability;
use runtime_real::client::Cluster;
use runtime_real::config::{ChunkserverOptions, MasterOptions};
use runtime_real::daemon::{ChunkserverDaemon, Handle, MasterDaemon, StartError};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};
use tokio::net::TcpSocket;

use crate::rig::{self, LIMIT, await_ready, eventually, fetch, store};

struct Fixture {
    master: Option<Handle>,
    master_options: MasterOptions,
    servers: Vec<Handle>,
    directory: TempDir,
    /// Keeps the kernel from assigning the master's port to another socket while the master restarts.
    _port: TcpSocket,
}

impl Fixture {
    async fn start(servers: usize) -> Fixture {
        let directory = TempDir::new().unwrap();
        let mut options = rig::master_options(directory.path());
        options.tuning.heartbeat_ms = 200;
        options.tuning.block_report_ms = 500;
        options.tuning.startup_grace_ms = 500;
        let port = TcpSocket::new_v4().unwrap();
        port.set_reuseaddr(true).unwrap();
        port.bind(options.listen.parse().unwrap()).unwrap();
        options.listen = port.local_addr().unwrap().to_string();
        let master = MasterDaemon::start(options.clone()).await.unwrap();
        let mut fixture = Fixture {
            master: Some(master),
            master_options: options,
            servers: Vec::new(),
            directory,
            _port: port,
        };
        for number in 0..servers {
            let server = fixture.server(number).await;
            fixture.servers.push(server);
        }
        for server in &fixture.servers {
            await_ready(server).await;
        }
        fixture
    }

    fn volume(&self, number: usize) -> PathBuf {
        self.directory.path().join(format!("server{number}"))
    }

    async fn server(&self, number: usize) -> Handle {
        ChunkserverDaemon::start(self.server_options(number)).await.unwrap()
    }

    fn server_options(&self, number: usize) -> ChunkserverOptions {
        let mut options = rig::server_options(&self.volume(number), &self.master_options.listen);
        options.rack = format!("rack{number}");
        options.tuning.reconnect_ms = 50;
        options
    }

    fn client(&self) -> Cluster {
        Cluster::connect([self.master_options.listen.clone()])
    }

    async fn restart_master(&mut self) {
        let master = self.master.take().expect("running");
        assert!(master.shutdown().await, "the master shuts down cleanly");
        let master = MasterDaemon::start(self.master_options.clone()).await.unwrap();
        await_ready(&master).await;
        self.master = Some(master);
    }
}

fn pattern(length: usize) -> Vec<u8> {
    (0..length as u64).map(|i| (i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_reads_back_unchanged_before_and_after_a_master_restart() {
    let mut fixture = Fixture::start(3).await;
    let cluster = fixture.client();
    let bytes = pattern(20_000_000);
    cluster.mkdir("/a/b", true, 0o755).await.unwrap();
    let mut file = cluster.create("/a/b/f").chunk_bytes(8 << 20).await.unwrap();
    for part in bytes.chunks(777_777) {
        file.write_all(part).await.unwrap();
    }
    let status = file.close().await.unwrap();
    assert_eq!((status.length, status.crc), (20_000_000, crc32fast::hash(&bytes)));

    let mut contents = Vec::new();
    cluster.open("/a/b/f").await.unwrap().read_to_end(&mut contents).await.unwrap();
    assert!(contents == bytes);

    fixture.restart_master().await;
    for client in [cluster, fixture.client()] {
        assert_eq!(client.stat("/a/b/f").await.unwrap().length, 20_000_000);
        let file = client.open("/a/b/f").await.unwrap();
        assert!(file.read_at(0, 20_000_000).await.unwrap() == bytes);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn append_log_reopens_at_its_full_length_after_a_master_restart() {
    let mut fixture = Fixture::start(3).await;
    let cluster = fixture.client();
    cluster.write("/log", "sealed\n").await.unwrap();
    let log = cluster.append("/log").await.unwrap();
    log.append("open\n").await.unwrap();
    let id = cluster.open("/log").await.unwrap().id();

    fixture.restart_master().await;
    let reader = fixture.client().reopen(id, 12).await.unwrap();
    assert_eq!(reader.read_at(0, 100).await.unwrap(), "sealed\nopen\n");
    assert!(matches!(cluster.reopen(id, 13).await, Err(ClientError::Stale(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_range_of_an_async_durability_file_can_be_read() {
    let fixture = Fixture::start(3).await;
    let cluster = fixture.client();
    let bytes = pattern(5_000_000);
    let mut file = cluster.create("/f").durability(Durability::Async).chunk_bytes(1 << 20).await.unwrap();
    file.write_bytes(bytes.clone().into()).await.unwrap();
    file.close().await.unwrap();

    let mut file = cluster.open("/f").await.unwrap();
    for (offset, length) in [(0, 1), (1_048_570, 12), (3_000_000, 2_500_000), (4_999_999, 10), (5_000_000, 1)]
    {
        let end = bytes.len().min(offset + length);
        let read = file.read_at(offset as u64, length).await.unwrap();
        assert!(read == bytes[offset..end], "{offset} {length}");
        let mut part = vec![0; end - offset];
        file.seek(std::io::SeekFrom::Start(offset as u64)).await.unwrap();
        file.read_exact(&mut part).await.unwrap();
        assert!(part == bytes[offset..end], "{offset} {length} by seeking");
    }
    file.seek(std::io::SeekFrom::End(-3)).await.unwrap();
    let mut tail = Vec::new();
    file.read_to_end(&mut tail).await.unwrap();
    assert_eq!(tail, bytes[bytes.len() - 3..]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_are_listed_renamed_deleted_and_restored() {
    let fixture = Fixture::start(1).await;
    let cluster = fixture.client();
    cluster.mkdir("/d", false, 0o755).await.unwrap();
    for name in ["/d/one", "/d/two"] {
        store(cluster.create(name).replication(1), name.as_bytes()).await;
    }
    // A file that is dropped without being closed is never published.
    drop(cluster.create("/d/three").replication(1).await.unwrap());
    cluster.rename("/d/two", "/d/deux", false).await.unwrap();
    let names: Vec<String> =
        cluster.list("/d").all().await.unwrap().into_iter().map(|entry| entry.path).collect();
    assert_eq!(names, ["deux", "one"]);

    cluster.delete("/d", true).await.unwrap();
    assert!(cluster.stat("/d/one").await.is_err());
    let entry = &cluster.trash().all().await.unwrap()[0];
    assert_eq!(cluster.restore("", Some(entry.id), Some("/e".into())).await.unwrap(), "/e");
    let text = cluster.open("/e/deux").await.unwrap().read_at(0, 100).await.unwrap();
    assert_eq!(&text[..], b"/d/two");

    let duplicate_error = cluster.create("/e/one").await.err().map(|error| error.to_string());
    assert!(duplicate_error.is_some_and(|error| error.contains("already exists")));
    // The master learns of a sealed replica shortly after the writer does.
    eventually("fsck finds nothing", async || cluster.fsck().all().await.unwrap().is_empty().then_some(()))
        .await;
    assert_eq!(cluster.status().await.unwrap().files, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_survives_the_loss_of_one_chunkserver() {
    let mut fixture = Fixture::start(3).await;
    let cluster = fixture.client();
    let bytes = pattern(3_000_000);
    let mut file = cluster.create("/f").await.unwrap();
    file.write_bytes(bytes.clone().into()).await.unwrap();
    file.close().await.unwrap();
    fixture.servers.remove(1).kill().await;
    let file = cluster.open("/f").await.unwrap();
    assert!(file.read_at(0, 3_000_000).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_and_metrics_are_served() {
    let fixture = Fixture::start(1).await;
    for daemon in fixture.servers.iter().chain(&fixture.master) {
        let address = daemon.http_address().expect("configured");
        let health = fetch(address, "/health").await;
        assert!(health.starts_with("HTTP/1.1 200") && health.ends_with("ok\n"), "{health}");
        let metrics = fetch(address, "/metrics").await;
        assert!(metrics.contains("\ncairn_ready 1\n"), "{metrics}");
    }
}

/// Waits until the daemon's `/ready` responds with this status and text.
async fn await_probe(daemon: &Handle, status: &str, text: &str) {
    let address = daemon.http_address().expect("configured");
    eventually(text, async || {
        let response = fetch(address, "/ready").await;
        (response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text)).then_some(())
    })
    .await;
    assert!(fetch(address, "/live").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chunkserver_is_ready_once_nothing_is_under_replicated_and_stays_ready() {
    let mut fixture = Fixture::start(2).await;
    await_probe(fixture.master.as_ref().unwrap(), "200", "ok\n").await;
    // Two chunkservers are a write quorum, but cannot hold three replicas.
    store(fixture.client().create("/f").replication(3), &pattern(2_000_000)).await;
    await_probe(&fixture.servers[0], "503", "under-replicated chunks: 1").await;
    let third = fixture.server(2).await;
    await_probe(&fixture.servers[0], "200", "ok\n").await;

    third.kill().await;
    fixture.master.take().unwrap().kill().await;
    await_probe(&fixture.servers[0], "200", "ok\n").await;
    // This one was never asked before, so it has no earlier result to keep.
    await_probe(&fixture.servers[1], "503", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_master_is_ready_once_it_votes() {
    let fixture = Fixture::start(1).await;
    let directory = TempDir::new().unwrap();
    let options = MasterOptions { join: true, ..rig::master_options(directory.path()) };
    let second = MasterDaemon::start(options).await.unwrap();
    await_probe(&second, "503", "").await;
    let root = cairn_core::message::Identity { user: "root".into(), groups: Vec::new() };
    let root = fixture.client().with_identity(root);
    root.add_master(second.address().to_string(), false).await.unwrap();
    await_probe(&second, "503", "does not vote").await;
    root.add_master(second.address().to_string(), true).await.unwrap();
    await_probe(&second, "200", "ok\n").await;
}

#[tokio::test]
async fn http_any_interface_allows_only_the_http_port() {
    let directory = TempDir::new().unwrap();
    let closed = MasterOptions { http_listen: "0.0.0.0:0".into(), ..rig::master_options(directory.path()) };
    assert!(MasterDaemon::check(&closed).await.unwrap_err().to_string().contains("http_any_interface"));
    let open = MasterOptions { http_any_interface: true, ..closed };
    MasterDaemon::check(&open).await.unwrap();
    let error = MasterDaemon::check(&MasterOptions { listen: "0.0.0.0:0".into(), ..open }).await;
    assert!(error.unwrap_err().to_string().starts_with("listen: "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_give_way_to_new_ones_at_the_limit() {
    let mut fixture = Fixture::start(0).await;
    let options = ChunkserverOptions { connections: 2, ..fixture.server_options(0) };
    fixture.servers.push(ChunkserverDaemon::start(options).await.unwrap());
    await_ready(&fixture.servers[0]).await;
    let bytes = pattern(1_000);
    let clients = [(); 3].map(|()| fixture.client());
    store(clients[0].create("/f").replication(1), &bytes).await;
    store(clients[1].create("/g").replication(1), &bytes).await;
    // Each client keeps its connection. The first has lost it when its turn comes again.
    for client in [&clients[2], &clients[0]] {
        assert!(client.open("/g").await.unwrap().read_at(0, 1_000).await.unwrap() == bytes);
    }
}

/// Simulates an unmount: moves the contents of `path` away and leaves an empty directory. Returns their new
/// location.
fn unmount(path: &Path) -> PathBuf {
    let away = path.with_extension("away");
    std::fs::rename(path, &away).unwrap();
    std::fs::create_dir(path).unwrap();
    away
}

/// Reverses `unmount`. Panics if anything was created in the empty directory.
fn mount(path: &Path, away: &Path) {
    std::fs::remove_dir(path).unwrap();
    std::fs::rename(away, path).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unmounted_volume_is_out_of_service_until_remounted_and_restarted() {
    let mut fixture = Fixture::start(1).await;
    let cluster = fixture.client();
    let bytes = pattern(300_000);
    store(cluster.create("/f").replication(1), &bytes).await;

    let path = fixture.volume(0);
    let away = unmount(&path);
    let server = fixture.servers.remove(0);
    eventually("the volume is out of service", async || {
        let is_ready = server.health().await.expect("running").1.is_ok();
        let is_writable = cluster.status().await.unwrap().servers[0].volumes[0].writable;
        (!is_ready && !is_writable).then_some(())
    })
    .await;
    let http = server.http_address().expect("configured");
    let health = fetch(http, "/health").await;
    assert!(health.starts_with("HTTP/1.1 503") && health.contains("unmounted or replaced"), "{health}");
    let metrics = fetch(http, "/metrics").await;
    assert!(metrics.contains("\ncairn_volume_ready{volume=\"0\"} 0\n"), "{metrics}");
    assert!(server.shutdown().await);

    mount(&path, &away);
    let server = fixture.server(0).await;
    await_ready(&server).await;
    assert!(cluster.open("/f").await.unwrap().read_at(0, 300_000).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_whose_directory_was_unmounted_stops() {
    let mut fixture = Fixture::start(1).await;
    let cluster = fixture.client();
    cluster.mkdir("/before", false, 0o755).await.unwrap();
    let master = fixture.master.take().expect("running");
    let path = fixture.master_options.data.clone();
    let away = unmount(&path);
    let reason = tokio::time::timeout(LIMIT, master.failed()).await.expect("noticed");
    assert!(reason.contains("unmounted or replaced"), "{reason}");
    drop(master);

    mount(&path, &away);
    // The port is free only after the old master's tasks have ended.
    let started = eventually("the port is free", async || {
        match MasterDaemon::start(fixture.master_options.clone()).await {
            Err(StartError::Listen { .. }) => None,
            started => Some(started),
        }
    });
    let master = started.await.unwrap();
    await_ready(&master).await;
    cluster.stat("/before").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn blank_directories_are_refused_where_formatted_ones_are_required() {
    let mut fixture = Fixture::start(1).await;
    assert!(fixture.servers.remove(0).shutdown().await);
    let formatted = ChunkserverOptions { require_formatted: true, ..fixture.server_options(0) };
    ChunkserverDaemon::start(formatted).await.unwrap().kill().await;

    let blank = ChunkserverOptions { require_formatted: true, ..fixture.server_options(1) };
    let error = ChunkserverDaemon::start(blank).await.map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("server1") && error.contains("require_formatted"), "{error}");
    assert_eq!(std::fs::read_dir(fixture.volume(1)).unwrap().count(), 0);

    assert!(fixture.master.take().expect("running").shutdown().await);
    let options = MasterOptions { require_formatted: true, ..fixture.master_options.clone() };
    let master = MasterDaemon::start(options.clone()).await.unwrap();
    await_ready(&master).await;
    let blank = fixture.volume(2);
    std::fs::create_dir(&blank).unwrap();
    let error =
        MasterDaemon::start(MasterOptions { data: blank, listen: "127.0.0.1:0".into(), ..options }).await;
    let error = error.map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("cairn-master"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_errors_name_their_cause() {
    let fixture = Fixture::start(0).await;
    let start_error =
        |options: MasterOptions| async { MasterDaemon::start(options).await.map(|_| ()).unwrap_err() };

    let locked = start_error(fixture.master_options.clone()).await;
    assert!(matches!(locked, StartError::Locked { .. }), "{locked}");

    let other = fixture.directory.path().join("other");
    std::fs::create_dir(&other).unwrap();
    let busy = start_error(MasterOptions { data: other.clone(), ..fixture.master_options.clone() }).await;
    assert!(matches!(busy, StartError::Listen { .. }), "{busy}");
    assert!(busy.to_string().contains(&fixture.master_options.listen), "{busy}");

    let open = start_error(MasterOptions {
        data: other,
        listen: "0.0.0.0:0".into(),
        ..fixture.master_options.clone()
    });
    assert!(open.await.to_string().contains("insecure_any_interface"));

    let missing = fixture.directory.path().join("missing");
    let missing = start_error(MasterOptions { data: missing, ..fixture.master_options.clone() }).await;
    assert!(missing.to_string().contains("mount the disk"), "{missing}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_and_a_directory_are_free_again_after_a_stop() {
    let mut fixture = Fixture::start(0).await;
    // Repeated, because a listener that outlives its daemon does so only briefly.
    for _ in 0..20 {
        fixture.master.take().expect("running").kill().await;
        let restarted = MasterDaemon::start(fixture.master_options.clone()).await.unwrap();
        assert_eq!(restarted.address().to_string(), fixture.master_options.listen);
        fixture.master = Some(restarted);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditional_delete_removes_only_files_with_the_expected_id() {
    let fixture = Fixture::start(1).await;
    let cluster = fixture.client();
    let put =
        async |path: &str| store(cluster.create(path).replication(1).replace(true), path.as_bytes()).await.id;
    let old = put("/a").await;
    let other = put("/b").await;
    let new = put("/a").await;
    let changed = MasterError::Changed("/a".into());
    assert_eq!(cluster.delete_if("/a", old).await, Err(ClientError::Master(changed.clone())));
    let missing = |path: &str| MasterError::NotFound(path.into());
    assert_eq!(cluster.delete_if("/none", old).await, Err(ClientError::Master(missing("/none"))));

    // More files than fit into one request.
    let mut files: Vec<_> = (0..2_500).map(|n| (format!("/none-{n}"), None)).collect();
    files[7] = ("/a".into(), Some(other));
    files[1_700] = ("/a".into(), Some(new));
    files[2_400] = ("/b".into(), None);
    files[2_401] = ("/".into(), None);
    let results = cluster.delete_files(files.clone()).await.unwrap();
    assert_eq!(results.len(), files.len());
    assert_eq!(results[7], Err(changed));
    assert!(matches!(&results[2_401], Err(MasterError::InvalidArgument(_))), "{:?}", results[2_401]);
    for (n, (result, (path, _))) in results.iter().zip(&files).enumerate() {
        match n {
            7 | 2_401 => {}
            1_700 | 2_400 => assert!(result.is_ok(), "{result:?}"),
            _ => assert_eq!(*result, Err(missing(path))),
        }
    }
    assert_eq!(cluster.restore("/a", results[1_700].clone().ok(), None).await.unwrap(), "/a");
    assert_eq!(cluster.stat("/a").await.unwrap().id, new);
}
