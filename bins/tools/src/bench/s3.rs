//! Compares the S3 gateway with the native client by alternating the same transfers between them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use cairn_common::storage::StorageArgs;
use cairn_gateway::{AccessKey, Keys};
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use runtime_real::client::Cluster;
use rusty_s3::actions::S3Action;
use rusty_s3::{Bucket, Credentials, UrlStyle};
use tokio::net::TcpStream;

use super::run::Progress;
use super::work::{Times, get, pieces, store};
use super::{Measurement, SMALL};
use crate::processes::Daemon;
use crate::secure::Entry;

/// Number of rounds with the large file. Odd, because medians are reported.
const ROUNDS: usize = 5;

type Body = StreamBody<stream::BoxStream<'static, Result<Frame<Bytes>, std::convert::Infallible>>>;

/// An S3 client with one connection.
struct Client {
    connection: SendRequest<Body>,
    bucket: Bucket,
    credentials: Credentials,
}

impl Client {
    async fn connect(address: &str, key: &AccessKey) -> Result<Client> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (connection, driver) = handshake(TokioIo::new(stream)).await?;
        // The task ends when the client is dropped.
        tokio::spawn(driver);
        let endpoint = format!("http://{address}").parse()?;
        let bucket = Bucket::new(endpoint, UrlStyle::Path, "bench", "us-east-1")?;
        Ok(Client { connection, bucket, credentials: Credentials::new(&key.id, &key.secret) })
    }

    /// Sends a request with a body of `length` bytes, and returns the length of the response body.
    async fn request(&mut self, method: Method, key: &str, length: u64) -> Result<u64> {
        let valid = Duration::from_secs(600);
        let url = match method {
            Method::PUT => self.bucket.put_object(Some(&self.credentials), key).sign(valid),
            _ => self.bucket.get_object(Some(&self.credentials), key).sign(valid),
        };
        let target = format!("{}?{}", url.path(), url.query().unwrap_or_default());
        let host = url.host_str().map(|host| format!("{host}:{}", url.port().unwrap_or(80)));
        let frames = stream::iter(pieces(length)).map(|piece| Ok(Frame::data(piece))).boxed();
        let request = Request::builder().method(method).uri(target).header("host", host.unwrap_or_default());
        let request = request.header("content-length", length).body(StreamBody::new(frames))?;
        self.connection.ready().await?;
        let answer = self.connection.send_request(request).await?;
        let (status, mut body, mut read) = (answer.status(), answer.into_body(), 0);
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
    entry: &Entry,
    (bytes, files): (u64, u32),
    storage: StorageArgs,
) -> Result<(Vec<Measurement>, Daemon)> {
    let mut gateway = Daemon::gateway(dir, &entry.masters.join(","))?;
    gateway.start().await?;
    let root = cluster.with_identity(cairn_common::root());
    let key = Keys::new(root, "/").create("bench", &["bench".into()]).await?;
    let mut client = Client::connect(&gateway.address()?.to_string(), &key)
        .await
        .context("cannot connect to the gateway")?;
    cluster.mkdir("/bench", true, 0o755).await?;

    let put = |path: &str, length| store(storage.apply(cluster.create(path)), length);
    let mut times = Times::default();
    for round in 1..=ROUNDS {
        progress.step(&format!("round {round} of {ROUNDS}: a large object"));
        times.of("put", put("/bench/native", bytes)).await?;
        times.of("s3 put", client.request(Method::PUT, "s3", bytes)).await?;
        let read = times.of("get", get(cluster, "/bench/native")).await?;
        let read = (read, times.of("s3 get", client.request(Method::GET, "s3", 0)).await?);
        anyhow::ensure!(read == (bytes, bytes), "read {read:?} of {bytes} bytes");
        // The disk may not have space for the files of all rounds.
        let old = [cluster.delete("/bench/native", false).await?, cluster.delete("/bench/s3", false).await?];
        cluster.purge_trash(&old).await?;
    }
    progress.step("small objects");
    for number in 0..files {
        times.of("round trip", cluster.stat("/bench")).await?;
        times.of("small put", put(&format!("/bench/native-{number}"), SMALL as u64)).await?;
        times.of("s3 small put", client.request(Method::PUT, &format!("s3-{number}"), SMALL as u64)).await?;
    }
    // Read in a separate pass: right after a put, chunkservers may still be writing out data that they
    // acknowledged from their journals.
    for number in 0..files {
        times.of("small get", get(cluster, &format!("/bench/native-{number}"))).await?;
        times.of("s3 small get", client.request(Method::GET, &format!("s3-{number}"), 0)).await?;
    }

    let both = |name: &str| times.median(&format!("s3 {name}")).zip(times.median(name));
    let mut figures = Vec::new();
    for what in ["put", "get"] {
        let Some((ours, native)) = both(what) else { continue };
        figures.push(Measurement::new(what, bytes as f64 / ours, "B/s").beside(bytes as f64 / native));
    }
    for what in ["put", "get"] {
        let Some((ours, native)) = both(&format!("small {what}")) else { continue };
        figures.push(Measurement::new(format!("{what} of 4 KiB"), ours * 1e6, "µs").beside(native * 1e6));
    }
    if let Some(trip) = times.median("round trip") {
        figures.push(Measurement::new("round trip to the master", trip * 1e6, "µs"));
    }
    Ok((figures, gateway))
}
