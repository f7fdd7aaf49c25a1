//! Compares the S3 gateway with the native client by alternating the same transfers between them.

use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use cairn_gateway::{AccessKey, Keys};
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::{Method, StatusCode};
use runtime_real::client::Cluster;
use rusty_s3::Credentials;

use super::args::BenchArgs;
use super::measurement::Measurement;
use super::run::Progress;
use super::work::{SMALL_BYTES, Times, get, pieces, store};
use crate::daemon::Daemon;
use crate::s3::S3Connection;
use crate::secure::ClusterAccess;

/// Number of rounds with the large file. Odd, because medians are reported.
const ROUNDS: usize = 5;

type Body = StreamBody<stream::BoxStream<'static, Result<Frame<Bytes>, std::convert::Infallible>>>;

/// An S3 client with one connection.
struct Client {
    connection: S3Connection<Body>,
    credentials: Credentials,
}

impl Client {
    async fn connect(address: &str, key: &AccessKey) -> Result<Client> {
        let connection = S3Connection::open(address, "bench").await?;
        Ok(Client { connection, credentials: Credentials::new(&key.id, &key.secret) })
    }

    /// Sends a request with a body of `length` bytes, and returns the length of the response body.
    async fn request(&mut self, method: Method, key: &str, length: u64) -> Result<u64> {
        let frames = stream::iter(pieces(length)).map(|buffer| Ok(Frame::data(buffer))).boxed();
        let request = self.connection.sign(Some(&self.credentials), method, key);
        let request = request.header("content-length", length).body(StreamBody::new(frames))?;
        self.connection.sender.ready().await?;
        let response = self.connection.sender.send_request(request).await?;
        let status = response.status();
        let mut body = response.into_body();
        let mut read = 0;
        while let Some(frame) = body.frame().await {
            read += frame?.data_ref().map_or(0, Bytes::len) as u64;
        }
        anyhow::ensure!(status == StatusCode::OK, "the gateway returned {status}");
        Ok(read)
    }
}

pub(super) async fn measure(
    progress: &Progress,
    cluster: &Cluster,
    dir: &Path,
    access: &ClusterAccess,
    args: &BenchArgs,
) -> Result<(Vec<Measurement>, Daemon)> {
    let BenchArgs { size, files, storage, .. } = *args;
    let bytes = size.0;
    let mut gateway = Daemon::gateway(dir, &access.masters.join(","))?;
    gateway.launch().await?;
    let root = cluster.with_identity(cairn_common::root());
    let key = Keys::new(root, "/").create("bench", &["bench".into()]).await?;
    let mut client =
        Client::connect(gateway.address(), &key).await.context("cannot connect to the gateway")?;
    cluster.mkdir("/bench", true, 0o755).await?;

    let put = |path: &str, length| store(storage.apply(cluster.create(path)), length);
    let mut times = Times::default();
    for round in 1..=ROUNDS {
        progress.step(&format!("round {round} of {ROUNDS}: a large object"));
        times.record("put", put("/bench/native", bytes)).await?;
        times.record("s3 put", client.request(Method::PUT, "s3", bytes)).await?;
        let read = times.record("get", get(cluster, "/bench/native")).await?;
        let read = (read, times.record("s3 get", client.request(Method::GET, "s3", 0)).await?);
        anyhow::ensure!(read == (bytes, bytes), "read {read:?} of {bytes} bytes");
        // The disk may not have space for the files of all rounds.
        let trash_entries =
            [cluster.delete("/bench/native", false).await?, cluster.delete("/bench/s3", false).await?];
        cluster.purge_trash(&trash_entries).await?;
    }
    progress.step("small objects");
    for number in 0..files {
        times.record("round trip", cluster.stat("/bench")).await?;
        times.record("small put", put(&format!("/bench/native-{number}"), SMALL_BYTES as u64)).await?;
        times
            .record("s3 small put", client.request(Method::PUT, &format!("s3-{number}"), SMALL_BYTES as u64))
            .await?;
    }
    // Read in a separate pass: right after a put, chunkservers may still be writing out data that they
    // acknowledged from their journals.
    for number in 0..files {
        times.record("small get", get(cluster, &format!("/bench/native-{number}"))).await?;
        times.record("s3 small get", client.request(Method::GET, &format!("s3-{number}"), 0)).await?;
    }

    let medians = |name: &str| times.median(&format!("s3 {name}")).zip(times.median(name));
    let mut measurements = Vec::new();
    for operation in ["put", "get"] {
        let Some((s3_seconds, native_seconds)) = medians(operation) else { continue };
        measurements.push(
            Measurement::new(format!("s3_{operation}"), operation, bytes as f64 / s3_seconds, "B/s")
                .with_baseline(bytes as f64 / native_seconds),
        );
    }
    for operation in ["put", "get"] {
        let Some((s3_seconds, native_seconds)) = medians(&format!("small {operation}")) else { continue };
        let name = format!("{operation} of 4 KiB");
        measurements.push(
            Measurement::new(format!("s3_small_{operation}_latency"), name, s3_seconds * 1e6, "µs")
                .with_baseline(native_seconds * 1e6),
        );
    }
    if let Some(round_trip) = times.median("round trip") {
        let name = "round trip to the master";
        measurements.push(Measurement::new("round_trip_latency", name, round_trip * 1e6, "µs"));
    }
    Ok((measurements, gateway))
}
