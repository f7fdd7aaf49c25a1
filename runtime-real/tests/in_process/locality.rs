//! Block locations and local writes, with chunkservers on three loopback addresses.

use runtime_real::client::{BlockLocation, ClientError, Cluster, MasterError};
use runtime_real::daemon::{ChunkserverDaemon, Handle, MasterDaemon};
use tempfile::TempDir;

use crate::rig::{self, await_ready, eventually, store};

const MIB: u64 = 1 << 20;

/// Returns a master, followed by one chunkserver for each of `hosts`.
async fn start(home: &TempDir, hosts: &[&str]) -> Vec<Handle> {
    let mut daemons = vec![MasterDaemon::start(rig::master_options(home.path())).await.unwrap()];
    for host in hosts {
        let mut options = rig::server_options(&home.path().join(host), daemons[0].address());
        options.listen = format!("{host}:0");
        options.rack = format!("rack-{host}");
        let server = ChunkserverDaemon::start(options).await.unwrap();
        await_ready(&server).await;
        daemons.push(server);
    }
    daemons
}

fn ranges(blocks: &[BlockLocation]) -> Vec<std::ops::Range<u64>> {
    blocks.iter().map(|block| block.offset..block.offset + block.length).collect()
}

fn hosts(block: &BlockLocation) -> Vec<&str> {
    block.replicas.iter().map(|replica| replica.host.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_cover_each_kind_of_file_and_are_on_the_writers_host() {
    let home = TempDir::new().unwrap();
    let daemons = start(&home, &["127.0.0.1", "127.0.0.2", "127.0.0.3"]).await;
    let builder = Cluster::builder().masters([daemons[0].address().to_string()]);
    let cluster = builder.host("127.0.0.2").local_writes(true).connect();
    cluster.mkdir("/d/directory", true, 0o755).await.unwrap();
    store(cluster.create("/d/chunks").chunk_bytes(MIB).replication(1), &vec![7; 3 * MIB as usize]).await;
    let log = cluster.append("/d/chunks").await.unwrap();
    log.append("open").await.unwrap();
    store(cluster.create("/d/empty"), b"").await;
    for name in ["/d/small", "/d/small-packed"] {
        store(cluster.create(name).replication(1), b"small").await;
    }
    cluster.symlink("chunks", "/d/link").await.unwrap();
    let sparse = cluster.edit("/sparse").create(true).await.unwrap();
    sparse.write_at(1 << 30, b"end".as_slice()).await.unwrap();
    sparse.sync().await.unwrap();

    let whole = [0..MIB, MIB..2 * MIB, 2 * MIB..3 * MIB, 3 * MIB..3 * MIB + 4];
    assert_eq!(ranges(&cluster.locations("/d/link", 0..u64::MAX).await.unwrap()), whole);
    assert_eq!(ranges(&cluster.locations("/d/chunks", MIB + 1..2 * MIB + 1).await.unwrap()), whole[1..3]);
    let blocks = cluster.locations("/sparse", 0..u64::MAX).await.unwrap();
    assert_eq!(ranges(&blocks), [0..1 << 30, 1 << 30..(1 << 30) + 3]);
    assert_eq!((hosts(&blocks[0]).len(), hosts(&blocks[1])[0]), (0, "127.0.0.2"));
    let directory = cluster.locations("/d", 0..1).await;
    assert!(matches!(directory, Err(ClientError::Master(MasterError::IsADirectory(_)))));

    for path in ["/d", "/d/.snapshot/s"] {
        let listed = cluster.list_located(path).all().await.unwrap();
        assert_eq!(listed.iter().map(|entry| entry.blocks.len()).collect::<Vec<_>>(), [4, 0, 0, 0, 1, 1]);
        assert_eq!(ranges(&listed[0].blocks), whole);
        for block in listed.iter().flat_map(|entry| &entry.blocks) {
            assert_eq!((hosts(block), &*block.replicas[0].rack), (vec!["127.0.0.2"], "rack-127.0.0.2"));
        }
        if path == "/d" {
            cluster.create_snapshot(path, "s").await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_may_be_given_by_name_and_an_invalid_one_fails_every_call() {
    let home = TempDir::new().unwrap();
    let daemons = start(&home, &["127.0.0.1", "127.0.0.2", "127.0.0.3"]).await;
    let builder = Cluster::builder().masters([daemons[0].address().to_string()]);
    let cluster = builder.clone().host("localhost").local_writes(true).connect();
    let mut in_a_row = 0;
    eventually("the name is resolved, and all writes are local", async || {
        let log = cluster.append("/f").replication(1).await.unwrap();
        log.append("x").await.unwrap();
        let blocks = cluster.locations("/f", 0..1).await.unwrap();
        cluster.delete("/f", false).await.unwrap();
        in_a_row = if hosts(&blocks[0]) == ["127.0.0.1"] { in_a_row + 1 } else { 0 };
        (in_a_row == 16).then_some(())
    })
    .await;

    let error = builder.host("localhost:7410").connect().stat("/").await.unwrap_err();
    assert!(matches!(error, ClientError::Master(MasterError::InvalidArgument(_))), "{error}");
}
