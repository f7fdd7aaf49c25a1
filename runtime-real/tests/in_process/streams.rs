//! The library's streams, lease recovery and concatenation.

use runtime_real::client::{ClientError, MasterError, StreamOpening};
use tokio::io::AsyncWriteExt as _;

use crate::rig::eventually;
use crate::whole_files::cluster;

fn is_taken<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Master(MasterError::Taken { .. })))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_visible_after_a_flush_and_can_be_continued_and_concatenated() {
    let (cluster, _daemons, _directory) = cluster().await;
    let large: Vec<u8> = (0..9_000_000_u32).map(|n| (n % 251) as u8).collect();
    let mut first = cluster.stream("/a").chunk_bytes(4 << 20).await.unwrap();
    first.write(b"one").await.unwrap();
    first.flush().await.unwrap();
    assert_eq!(cluster.read("/a").await.unwrap(), "one");
    assert!(is_taken(&cluster.stream("/a").opening(StreamOpening::Append).await));
    first.write_all(&large).await.unwrap();
    first.close().await.unwrap();
    first.close().await.unwrap();
    assert_eq!(first.write(b"late").await, Err(ClientError::BadHandle));
    assert_eq!(cluster.stat("/a").await.unwrap().extents, 3);

    let mut second = cluster.stream("/a").opening(StreamOpening::Append).await.unwrap();
    assert_eq!(second.position(), 9_000_003);
    second.write(b"two").await.unwrap();
    drop(second);
    eventually("the dropped stream is closed", async || {
        cluster.stat("/a").await.ok().filter(|status| !status.has_exclusive_writer())
    })
    .await;

    cluster.write("/b", "three").await.unwrap();
    cluster.concat_into("/a", ["/b"]).await.unwrap();
    assert_eq!(cluster.read("/a").await.unwrap(), [b"one", &large[..], b"twothree"].concat());
    assert!(cluster.stat("/b").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_fences_a_stream_or_an_exclusive_appender() {
    let (cluster, _daemons, _directory) = cluster().await;
    let mut stream = cluster.stream("/log").await.unwrap();
    stream.write(b"flushed").await.unwrap();
    stream.flush().await.unwrap();
    stream.write(b" and not").await.unwrap();
    let recovered = cluster.recover_stream("/log").await.unwrap();
    assert!(recovered.length == 7 && !recovered.growing && !recovered.has_exclusive_writer());
    assert!(
        is_taken(&stream.flush().await)
            && is_taken(&stream.write(b"!").await)
            && is_taken(&stream.close().await)
    );

    let appender = cluster.append("/log").exclusive(true).await.unwrap();
    appender.append(".").await.unwrap();
    assert_eq!(cluster.recover_stream("/log").await.unwrap().length, 8);
    assert!(is_taken(&appender.append("!").await));
    assert_eq!(cluster.read("/log").await.unwrap(), "flushed.");
}
