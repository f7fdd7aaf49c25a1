//! A gateway as a server: connections that wait no longer than they must, and a clean end.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_client::Cluster;
use cairn_client::node::crowd::{Crowd, Limits};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::door::hosts::Hosts;
use crate::door::silence::{Requests, Sent};
use crate::door::{Counts, Door};
use crate::keys::Keys;
use crate::store::Store;
use crate::sweep::sweep;

/// Of those who have not shown a key. One address may be that of a proxy with many behind it; each answer may have several MiB of an object in
/// memory.
const WITHOUT_KEY: Limits = Limits { all: 1024, of_one: 256, answers: 256 };
/// A client that says nothing for so long while it should loses its connection.
const HEADERS_WITHIN: Duration = Duration::from_secs(30);
/// The same for one that does not take what it asked for.
const TAKES_WITHIN: Duration = Duration::from_secs(60);
/// What is read from a connection at once. Uploads wait in buffers of this size, which more would leave half empty.
const READ_BYTES: usize = 128 * 1024;
/// Each metadata entry is a header, and `hyper` allows only 100 by default. With this limit, the size limit of the metadata applies first.
const MAX_HEADERS: usize = 2048;
/// Answers under way may take so long after the end was asked for.
const ENDS_WITHIN: Duration = Duration::from_secs(10);

/// What a gateway is started with.
#[derive(Clone, Debug)]
pub struct GatewayOptions {
    /// The cluster, as root.
    pub cluster: Cluster,
    /// The directory that has the buckets.
    pub root: String,
    /// Sites whose pages may use it from a browser, such as `https://photos.example`; `*` stands for all.
    pub origins: Vec<String>,
}

/// How a gateway serves its buckets.
#[derive(Clone, Debug)]
pub struct Serving {
    /// Domains below which each bucket has a host name: with `s3.example` the bucket `photos` is at `photos.s3.example`, too.
    pub domains: Vec<String>,
    /// Permission bits of new buckets.
    pub bucket_mode: u16,
}

impl Default for Serving {
    /// By paths alone, and each bucket to its owner alone.
    fn default() -> Serving {
        Serving { domains: Vec::new(), bucket_mode: 0o700 }
    }
}

/// Why a gateway can't start.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// The cluster did not do what it needs.
    #[error("the gateway can't have the directories that it needs: {0}")]
    Cluster(#[from] cairn_client::ClientError),
    /// A bucket can't have a host name below it.
    #[error("{0:?} is no domain: name it as in s3.example.com, without a port")]
    Domain(String),
    /// The operating system said no.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

/// A running gateway. Dropped, it ends at once.
#[derive(Debug)]
pub struct Gateway {
    address: SocketAddr,
    keys: Arc<Keys>,
    stop: CancellationToken,
    /// Cancelled when nothing is served any more.
    ended: CancellationToken,
    serving: JoinHandle<()>,
    counts: Arc<Counts>,
}

impl Gateway {
    /// Serves S3 on `listener`.
    pub async fn start(listener: TcpListener, options: GatewayOptions) -> Result<Gateway, GatewayError> {
        Gateway::start_as(listener, options, Serving::default()).await
    }

    /// The same in a certain manner.
    pub async fn start_as(
        listener: TcpListener,
        options: GatewayOptions,
        serving: Serving,
    ) -> Result<Gateway, GatewayError> {
        Gateway::start_lagging(listener, options, serving, None).await
    }

    /// The same; HEAD and lists are asked of `lagging`, a client of the same cluster, as root, that takes answers of some age.
    pub fn start_lagging(
        listener: TcpListener,
        options: GatewayOptions,
        serving: Serving,
        lagging: Option<Cluster>,
    ) -> BoxFuture<'static, Result<Gateway, GatewayError>> {
        // Boxed, so that the server is compiled with this package, not with each that starts one.
        Box::pin(Gateway::begin(listener, options, serving, lagging))
    }

    async fn begin(
        listener: TcpListener,
        options: GatewayOptions,
        serving: Serving,
        lagging: Option<Cluster>,
    ) -> Result<Gateway, GatewayError> {
        let GatewayOptions { cluster, root, origins } = options;
        let Serving { domains, bucket_mode } = serving;
        let wrong = || domains.iter().find(|domain| Hosts::new(&[(*domain).clone()]).is_none());
        let hosts =
            Hosts::new(&domains).ok_or_else(|| GatewayError::Domain(wrong().cloned().unwrap_or_default()))?;
        let store = Store::new(cluster, &root, bucket_mode);
        store.prepare().await?;
        for warning in store.keys.warnings().await? {
            tracing::warn!("S3: {warning}");
        }
        let (address, stop) = (listener.local_addr()?, CancellationToken::new());
        let (keys, counts) = (store.keys.clone(), Arc::new(Counts::default()));
        tokio::spawn(sweep(store.clone(), stop.clone()));
        let to = |store| Door::new(store, hosts.clone(), origins.clone(), counts.clone());
        let mut door = to(store.clone());
        if let Some(cluster) = lagging {
            let keys = Arc::new(Keys::lagging(cluster.clone(), &root, store.cluster.is_closed().await?));
            door.lagging = Some(Box::new(to(Store { cluster, keys, ..store })));
        }
        let door = Arc::new(door);
        let (ended, serving) = (CancellationToken::new(), serve(listener, door, stop.clone()));
        let guard = ended.clone().drop_guard();
        let serving = tokio::spawn(async move {
            let _guard = guard;
            serving.await;
        });
        Ok(Gateway { address, keys, stop, ended, serving, counts })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The access keys.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Figures for Prometheus.
    pub fn metrics(&self) -> String {
        let Counts { requests, refused, failed } = &*self.counts;
        let figure = |name: &str, help: &str, value: &AtomicU64| {
            let value = value.load(Ordering::Relaxed);
            format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {value}\n")
        };
        [
            figure("cairn_gateway_requests_total", "Requests that were answered.", requests),
            figure("cairn_gateway_refused_total", "Those among them that were refused.", refused),
            figure(
                "cairn_gateway_failed_total",
                "Those among them that failed for no fault of their sender.",
                failed,
            ),
        ]
        .concat()
    }

    /// Ends it once the answers under way are given.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.ended.cancelled().await;
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.stop.cancel();
        self.serving.abort();
    }
}

async fn serve(listener: TcpListener, door: Arc<Door>, stop: CancellationToken) {
    // With HTTP/2 a client can ask for as much as it likes, and take nothing of it for as long as it likes.
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADERS_WITHIN).max_buf_size(READ_BYTES);
    server.max_headers(MAX_HEADERS);
    let crowd = Crowd::new(WITHOUT_KEY);
    // Each connection has one of these: when all are gone, none is left.
    let (open, mut all_ended) = mpsc::channel::<()>(1);
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Too many are open: others will be closed.
                tracing::warn!("S3: no connection can be accepted: {error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let _ = stream.set_nodelay(true);
        // Who takes nothing of an answer for so long does not get the rest.
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, TAKES_WITHIN.as_millis() as u32);
        let (place, requests) = (Arc::new(crowd.enter(peer.ip())), Requests::new());
        let answers = {
            let (door, place, requests) = (door.clone(), place.clone(), requests.clone());
            service_fn(move |request: s3s::HttpRequest<Incoming>| {
                let under_way = requests.begin();
                let (door, place) = (door.clone(), place.clone());
                async move {
                    let (answer, taken) = door.answer((peer, place), request).await?;
                    Ok::<_, s3s::HttpError>(answer.map(|body| Sent {
                        body: Box::pin(body),
                        _request: under_way,
                        _taken: taken,
                    }))
                }
            })
        };
        let connection = server.serve_connection(TokioIo::new(stream), answers);
        let (stop, open) = (stop.clone(), open.clone());
        tokio::spawn(async move {
            let _open = open;
            let mut connection = pin!(connection);
            let mut ends = pin!(async {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = requests.silence() => {}
                }
            });
            let mut is_ending = false;
            let ended = loop {
                tokio::select! {
                    ended = connection.as_mut() => break ended,
                    () = place.lost.cancelled() => break Ok(()),
                    () = &mut ends, if !is_ending => {
                        is_ending = true;
                        // What is under way is finished.
                        connection.as_mut().graceful_shutdown();
                    }
                }
            };
            if let Err(error) = ended {
                tracing::debug!("S3: a connection with {peer} ended: {error}");
            }
        });
    }
    drop((listener, open));
    let _ = tokio::time::timeout(ENDS_WITHIN, all_ended.recv()).await;
}
