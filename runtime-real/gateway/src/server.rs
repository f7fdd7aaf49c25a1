//! A running gateway: its options, startup, metrics and shutdown.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_client::Cluster;
use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::access::network::Network;
use crate::connections::{SHUTDOWN_TIMEOUT, Server};
use crate::disconnects::Abandoned;
use crate::http::hosts::Hosts;
use crate::http::{Counts, Frontend};
use crate::keys::Keys;
use crate::lifecycle;
use crate::names::is_bucket;
use crate::store::Store;
use crate::sweep::sweep;
use crate::tls::TlsCertificate;
use crate::uploads::parts::now_ms;

/// The options for starting a gateway.
#[derive(Clone, Debug)]
pub struct GatewayOptions {
    /// A client that acts as root.
    pub cluster: Cluster,
    /// The directory that contains the buckets.
    pub root: String,
    /// The allowed CORS origins, such as `https://photos.example`; `*` allows all.
    pub origins: Vec<String>,
}

/// Options for addressing and creating buckets.
#[derive(Clone, Debug)]
pub struct Serving {
    /// Domains for virtual-hosted-style addressing. With `s3.example`, the bucket `photos` is also served at
    /// `photos.s3.example`.
    pub domains: Vec<String>,
    /// Permission bits of new buckets.
    pub bucket_mode: u16,
}

impl Default for Serving {
    /// Path-style addressing only, and new buckets are private to their owner.
    fn default() -> Serving {
        Serving { domains: Vec::new(), bucket_mode: 0o700 }
    }
}

/// Limits on what a gateway permits and whom it believes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Controls {
    /// Whether public buckets and bucket policies can admit requests without an access key.
    pub is_public: bool,
    /// The proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` headers count in bucket policies.
    pub trusted_proxies: Vec<Network>,
    /// The maximum total size of one user's unfinished uploads.
    pub staging_bytes: u64,
    /// A second client that acts as root, with a larger write window. It carries up to eight large uploads at
    /// once, so that they wait less for the disks, and small requests do not queue behind their data.
    pub bulk_client: Option<Cluster>,
    /// With a certificate, the gateway serves only HTTPS.
    pub certificate: Option<Arc<TlsCertificate>>,
    /// The length of a day for lifecycle passes, which tests shorten.
    #[doc(hidden)]
    pub day_ms: u64,
}

impl Default for Controls {
    /// Public buckets work, no proxy is trusted, and a user can stage 1 TiB.
    fn default() -> Controls {
        Controls {
            is_public: true,
            trusted_proxies: Vec::new(),
            staging_bytes: 1 << 40,
            bulk_client: None,
            certificate: None,
            day_ms: lifecycle::DAY_MS,
        }
    }
}

/// Why a gateway can't start.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// A request to the cluster failed.
    #[error("the gateway cannot set up its directories: {0}")]
    Cluster(#[from] cairn_client::ClientError),
    /// A domain is not a valid host name.
    #[error("{0:?} is not a valid domain: use a name such as s3.example.com, without a port")]
    Domain(String),
    /// An operating system call failed.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

/// A running gateway. Dropping it stops it immediately.
#[derive(Debug)]
pub struct Gateway {
    address: SocketAddr,
    keys: Arc<Keys>,
    stop: CancellationToken,
    /// Cancelled once the server has stopped.
    ended: CancellationToken,
    serving: JoinHandle<()>,
    counts: Arc<Counts>,
    abandoned: Abandoned,
    lifecycle_metrics: Arc<lifecycle::Metrics>,
    certificate: Option<Arc<TlsCertificate>>,
}

impl Gateway {
    /// Serves S3 on `listener`.
    pub async fn start(listener: TcpListener, options: GatewayOptions) -> Result<Gateway, GatewayError> {
        Gateway::start_as(listener, options, Serving::default()).await
    }

    /// Like `start`, with the given `serving` options.
    pub async fn start_as(
        listener: TcpListener,
        options: GatewayOptions,
        serving: Serving,
    ) -> Result<Gateway, GatewayError> {
        Gateway::start_lagging(listener, options, serving, None).await
    }

    /// Like `start_as`, but serves HEAD and listings through `lagging`, a root client of the same cluster
    /// that allows stale reads.
    pub fn start_lagging(
        listener: TcpListener,
        options: GatewayOptions,
        serving: Serving,
        lagging: Option<Cluster>,
    ) -> BoxFuture<'static, Result<Gateway, GatewayError>> {
        Gateway::start_with(listener, options, serving, lagging, Controls::default())
    }

    /// Like `start_lagging`, with the given `controls`.
    pub fn start_with(
        listener: TcpListener,
        options: GatewayOptions,
        serving: Serving,
        lagging: Option<Cluster>,
        controls: Controls,
    ) -> BoxFuture<'static, Result<Gateway, GatewayError>> {
        // Boxed, so that the server is compiled once in this crate, not in every crate that starts one.
        Box::pin(Gateway::begin(listener, options, serving, lagging, controls))
    }

    async fn begin(
        listener: TcpListener,
        options: GatewayOptions,
        serving: Serving,
        lagging: Option<Cluster>,
        controls: Controls,
    ) -> Result<Gateway, GatewayError> {
        let GatewayOptions { cluster, root, origins } = options;
        let Serving { domains, bucket_mode } = serving;
        let invalid_domain = || domains.iter().find(|domain| Hosts::new(&[(*domain).clone()]).is_none());
        let hosts = Hosts::new(&domains)
            .ok_or_else(|| GatewayError::Domain(invalid_domain().cloned().unwrap_or_default()))?;
        let store = Store::new(cluster, &root, bucket_mode, &controls);
        store.prepare().await?;
        store.encryption.refresh().await?;
        for warning in store.keys.warnings().await? {
            tracing::warn!("S3: {warning}");
        }
        let address = listener.local_addr()?;
        let stop = CancellationToken::new();
        let keys = store.keys.clone();
        let abandoned = store.abandoned.clone();
        let counts = Arc::new(Counts::default());
        tokio::spawn(sweep(store.clone(), stop.clone()));
        let lifecycle_metrics = Arc::new(lifecycle::Metrics::default());
        tokio::spawn(lifecycle::work(
            store.clone(),
            controls.day_ms.max(1),
            lifecycle_metrics.clone(),
            stop.clone(),
        ));
        let frontend_for = |store| {
            Frontend::new(
                store,
                hosts.clone(),
                origins.clone(),
                controls.trusted_proxies.clone(),
                counts.clone(),
            )
        };
        let mut frontend = frontend_for(store.clone());
        if let Some(cluster) = lagging {
            let keys = Arc::new(Keys::lagging(cluster.clone(), &root, store.cluster.is_closed().await?));
            let buckets = Arc::new(store.buckets.through(cluster.clone()));
            let encryption = store.encryption.lagging();
            frontend.lagging =
                Some(Box::new(frontend_for(Store { cluster, keys, buckets, encryption, ..store })));
        }
        let certificate = controls.certificate;
        if let Some(certificate) = &certificate {
            tokio::spawn(stop.clone().run_until_cancelled_owned(certificate.clone().watch()));
        }
        let server =
            Server { frontend: Arc::new(frontend), certificate: certificate.clone(), stop: stop.clone() };
        let ended = CancellationToken::new();
        let guard = ended.clone().drop_guard();
        let serving = tokio::spawn(async move {
            let _guard = guard;
            server.run(listener).await;
        });
        Ok(Gateway { address, keys, stop, ended, serving, counts, abandoned, lifecycle_metrics, certificate })
    }

    /// Returns `name` if a new bucket may have it, and otherwise the rule for such names.
    pub fn parse_bucket_name(name: &str) -> Result<String, &'static str> {
        if is_bucket(name) && !name.contains(".-") && !name.contains("-.") {
            return Ok(name.to_owned());
        }
        Err(
            "a bucket name has 3 to 63 lowercase letters, digits, hyphens and dots, has a letter or digit at each \
             end and on each side of a dot, is not an IP address, and does not start with xn--",
        )
    }

    /// Returns the address that the gateway listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the access keys.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Returns the metrics in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let Counts { requests, refused, failed } = &*self.counts;
        let metric = |kind: &str, name: &str, help: &str, value: u64| {
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
        };
        let counter =
            |name, help, value: &AtomicU64| metric("counter", name, help, value.load(Ordering::Relaxed));
        let age = match self.lifecycle_metrics.oldest_pass_ms.load(Ordering::Relaxed) {
            0 => 0,
            end => now_ms().saturating_sub(end) / 1000,
        };
        [
            counter("cairn_gateway_requests_total", "S3 requests served.", requests),
            counter(
                "cairn_gateway_refused_total",
                "S3 requests rejected with a client error (4xx).",
                refused,
            ),
            counter(
                "cairn_gateway_failed_total",
                "S3 requests that failed with a server error (5xx).",
                failed,
            ),
            metric(
                "gauge",
                "cairn_gateway_abandoned_requests",
                "Changes that are being finished or undone after their client has disconnected.",
                self.abandoned.count() as u64,
            ),
            counter(
                "cairn_gateway_lifecycle_expired_total",
                "Objects that lifecycle rules moved to the trash.",
                &self.lifecycle_metrics.expired,
            ),
            counter(
                "cairn_gateway_lifecycle_failed_total",
                "Objects and directories to which a lifecycle rule could not be applied.",
                &self.lifecycle_metrics.failed,
            ),
            metric(
                "gauge",
                "cairn_gateway_lifecycle_pass_age_seconds",
                "Age of the oldest of the buckets' last complete lifecycle passes.",
                age,
            ),
            metric(
                "gauge",
                "cairn_gateway_lifecycle_clock_fault",
                "1 if lifecycle passes have stopped because a clock is wrong.",
                self.lifecycle_metrics.clock_fault.load(Ordering::Relaxed),
            ),
            metric(
                "gauge",
                "cairn_gateway_tls_reload_failed",
                "1 if the TLS files are unusable, or their certificate has expired.",
                self.certificate.as_ref().is_some_and(|certificate| certificate.has_reload_failed()).into(),
            ),
        ]
        .concat()
    }

    /// Stops the gateway after the responses in flight have been sent, and abandoned changes have ended.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.ended.cancelled().await;
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.abandoned.ended()).await;
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.stop.cancel();
        self.serving.abort();
    }
}
