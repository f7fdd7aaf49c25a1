//! Common uses of the client library: whole-file calls, `std::io` error kinds, and cancelled operations.

use std::io::{ErrorKind, SeekFrom};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use runtime_real::client::{ClientError, Cluster, FileStream, MasterError, UnixMs};
use runtime_real::daemon::Handle;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};

use crate::rig;

/// One master and one chunkserver.
pub(crate) async fn cluster() -> (Cluster, [Handle; 2], TempDir) {
    let directory = TempDir::new().unwrap();
    let mut options = rig::master_options(directory.path());
    options.tuning.startup_grace_ms = 500;
    options.tuning.replication = 1;
    let daemons = rig::start_pair(options).await;
    (Cluster::connect([daemons[0].address().to_string()]), daemons, directory)
}

#[tokio::test(flavor = "multi_thread")]
async fn whole_files_take_one_call() {
    let (cluster, _daemons, directory) = cluster().await;
    cluster.create_dir_all("/a/b").await.unwrap();
    cluster.create_dir_all("/a/b").await.unwrap();
    cluster.write("/a/b/c", "one").await.unwrap();
    cluster.write("/a/b/c", "two").await.unwrap();
    assert_eq!(cluster.read("/a/b/c").await.unwrap(), "two");

    let local = directory.path().join("local");
    let bytes: Vec<u8> = (0..3_000_000_u32).map(|n| n as u8).collect();
    std::fs::write(&local, &bytes).unwrap();
    assert_eq!(cluster.upload(&local, "/a/b/c").await.unwrap().length, 3_000_000);
    assert_eq!(cluster.read("/a/b/c").await.unwrap(), bytes);
    std::fs::remove_file(&local).unwrap();
    assert_eq!(cluster.upload(&local, "/a/b/c").await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(
        cluster.stat("/a/b/c").await.unwrap().length,
        3_000_000,
        "a failed upload leaves the file unchanged"
    );

    let error = cluster.remove_file("/a/b").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::IsADirectory);
    cluster.remove_file("/a/b/c").await.unwrap();
    let missing: std::io::Error = cluster.read("/a/b/c").await.unwrap_err().into();
    assert_eq!(missing.kind(), ErrorKind::NotFound);

    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    cluster.set_modified("/a", time.into()).await.unwrap();
    assert_eq!(cluster.stat("/a").await.unwrap().modified, UnixMs::from(time));
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_write_stores_all_of_its_bytes_or_none() {
    let (cluster, _daemons, _directory) = cluster().await;
    let mut stored_count = 0;
    for polls in 0..40 {
        let mut file = cluster.create("/pieces").replace(true).await.unwrap();
        let pieces = b"abc".map(|byte| Bytes::from(vec![byte; 8 << 20]));
        file.write_bytes(pieces[0].clone()).await.unwrap();
        {
            let mut writing = std::pin::pin!(file.write_bytes(pieces[1].clone()));
            for _ in 0..polls {
                let polled =
                    std::future::poll_fn(|cx| std::task::Poll::Ready(writing.as_mut().poll(cx))).await;
                if polled.is_ready() {
                    break;
                }
                tokio::task::yield_now().await;
            }
        }
        file.write_all(&pieces[2][..10]).await.unwrap();
        let length = file.close().await.unwrap().length;
        let full_length = 2 * (8 << 20) + 10;
        assert!(length == full_length || length == (8 << 20) + 10, "{length} after {polls} polls");
        stored_count += u32::from(length == full_length);
        if stored_count > 2 {
            break;
        }
    }
    assert!(stored_count > 0, "no cancelled write was ever stored");
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_appender_stores_its_buffered_bytes() {
    let (cluster, _daemons, _directory) = cluster().await;
    let mut log = cluster.append("/log").await.unwrap();
    log.write_all(b"a line\n").await.unwrap();
    drop(log);
    // The dropped appender stores its buffered bytes in the background.
    let is_stored = async || (cluster.read("/log").await.unwrap() == "a line\n").then_some(());
    rig::eventually("the buffered record is stored", is_stored).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_file_warns_of_buffered_writes_unless_they_were_discarded() {
    let (cluster, _daemons, directory) = cluster().await;
    for is_discarded in [false, true] {
        let mut file = cluster.edit("/f").create(true).await.unwrap();
        file.write_at(0, "unsent").await.unwrap();
        if is_discarded {
            file.discard();
        }
        let log = directory.path().join("warnings");
        let subscriber = tracing_subscriber::fmt().with_writer(std::fs::File::create(&log).unwrap()).finish();
        tracing::subscriber::with_default(subscriber, || drop(file));
        let text = std::fs::read_to_string(log).unwrap();
        assert_eq!(text.contains(r#""/f" are discarded"#), !is_discarded, "{text}");
        assert_eq!(cluster.read("/f").await.unwrap(), "");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upper_bound_of_an_unknown_length_is_not_the_end_of_the_file() {
    let directory = TempDir::new().unwrap();
    let mut options = rig::master_options(directory.path());
    options.tuning.startup_grace_ms = 500;
    options.tuning.replication = 1;
    // The master reports a bound only after it has given up on the last chunk.
    options.tuning.heartbeat_ms = 200;
    options.tuning.dead_after_ms = 2_000;
    options.tuning.lease_ms = 2_000;
    options.tuning.seal_timeout_ms = 2_000;
    let [master, server] = rig::start_pair(options).await;
    let cluster = Cluster::connect([master.address().to_string()]);
    cluster.write("/log", "sealed\n").await.unwrap();
    let log = cluster.append("/log").await.unwrap();
    log.append("open\n").await.unwrap();

    let known = cluster.open("/log").await.unwrap();
    assert!(!known.is_length_unknown());
    assert_eq!(known.exact_len().unwrap(), 12);
    assert_eq!(known.read_at(13, 1).await.unwrap(), "");

    assert!(server.shutdown().await);
    let mut reader = cluster.open("/log").await.unwrap();
    assert!(reader.is_length_unknown());
    let error = reader.exact_len().unwrap_err();
    for offset in [reader.len(), reader.len() + 1] {
        assert_eq!(reader.read_at(offset, 1).await.unwrap_err(), error);
        assert_eq!(reader.read_into(offset, &mut [0]).await.unwrap_err(), error);
        assert_eq!(reader.read_ranges(&[0..0, offset..offset + 1]).await.unwrap_err(), error);
        reader.seek_to(offset);
        assert_eq!(reader.next_bytes().await.unwrap_err(), error);
    }
    assert_eq!(reader.seek(SeekFrom::End(-1)).await.unwrap_err().kind(), error.kind());
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_or_unreachable_master_fails_quickly() {
    rig::watchdog::start();
    let invalid = Cluster::connect(["http://127.0.0.1:7400"]);
    let error = invalid.stat("/").await.unwrap_err();
    assert!(matches!(error, ClientError::Master(MasterError::InvalidArgument(_))), "{error}");
    assert!(error.to_string().contains("host:port"), "{error}");

    // A socket that does not listen refuses connections, and keeps other tests from getting its port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = closed.local_addr().unwrap().to_string();
    let unreachable =
        Cluster::builder().masters([address.clone()]).timeout(Duration::from_millis(300)).connect();
    assert_eq!(unreachable.stat("/").await.unwrap_err().kind(), ErrorKind::TimedOut);
    let unreachable = Cluster::connect([address.clone()]);
    let error = unreachable.ping().await.unwrap_err().to_string();
    assert!(error.contains(&address), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_can_edit_a_file_through_a_shared_handle() {
    let (cluster, _daemons, _directory) = cluster().await;
    assert_eq!(cluster.edit("/image").await.unwrap_err().kind(), ErrorKind::NotFound);
    let file = Arc::new(cluster.edit("/image").create(true).await.unwrap());
    let writers: Vec<_> = (0..8_u64)
        .map(|n| {
            let file = file.clone();
            tokio::spawn(async move {
                for at in (n * 1_000..80_000).step_by(8_000) {
                    file.write_at(at, vec![n as u8 + 1; 1_000]).await.unwrap();
                }
                file.sync().await.unwrap();
            })
        })
        .collect();
    for writer in writers {
        writer.await.unwrap();
    }
    let expected: Vec<u8> = (0..80_000).map(|at| (at / 1_000 % 8) as u8 + 1).collect();
    assert_eq!(cluster.read("/image").await.unwrap(), expected);

    // Changes through another handle become visible, and a reader that opened the old contents never sees a
    // mixture.
    let opened = cluster.open("/image").await.unwrap();
    let other = cluster.edit("/image").await.unwrap();
    assert_eq!(other.append("end").await.unwrap(), 80_000);
    other.write_at(0, "begin").await.unwrap();
    assert_eq!(other.read_at(0, 6).await.unwrap(), "begin\x01");
    if let Ok(bytes) = opened.read_at(0, 80_000).await {
        assert_eq!(bytes, expected);
    }
    let deadline = Instant::now() + Duration::from_secs(30);
    while file.read_at(0, 5).await.unwrap() != "begin" {
        assert!(Instant::now() < deadline, "the handle never sees the other handle's write");
    }
    assert_eq!(file.len().await.unwrap(), 80_003);
    file.set_len(4).await.unwrap();
    assert_eq!(cluster.read("/image").await.unwrap(), "begi");

    let mut stream = FileStream::new(file.clone());
    stream.seek(SeekFrom::End(-1)).await.unwrap();
    stream.write_all(b"nning").await.unwrap();
    stream.flush().await.unwrap();
    stream.seek(SeekFrom::Start(0)).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "begnning");
    cluster.rename("/image", "/moved", false).await.unwrap();
    file.write_at(10, "far").await.unwrap();
    file.sync().await.unwrap();
    assert_eq!(cluster.read("/moved").await.unwrap(), "begnning\0\0far");
    cluster.remove_file("/moved").await.unwrap();
    file.write_at(0, "x").await.unwrap();
    assert_eq!(file.sync().await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(file.sync().await.unwrap_err().kind(), ErrorKind::NotFound, "the error is sticky");
}

#[tokio::test(flavor = "multi_thread")]
async fn append_is_applied_once_after_another_handle_truncates_the_file() {
    let (cluster, _daemons, _directory) = cluster().await;
    let file = cluster.edit("/log").create(true).await.unwrap();
    file.set_len(100).await.unwrap();
    cluster.edit("/log").await.unwrap().set_len(3).await.unwrap();
    // The handle still assumes a length of 100 bytes, so it does not pad the second write with zeros, and the
    // master rejects that write at first.
    file.write_end("added").await.unwrap();
    file.write_at(10, "far").await.unwrap();
    file.sync().await.unwrap();
    assert_eq!(cluster.read("/log").await.unwrap(), "\0\0\0added\0\0far");
}
