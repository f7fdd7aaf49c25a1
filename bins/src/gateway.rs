//! Entry point of `cairn-gateway`: parses its flags, and serves S3 and the monitoring endpoints until a
//! signal arrives.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytesize::ByteSize;
use cairn_common::exit::{Exit, usage};
use cairn_common::root;
use cairn_gateway::{
    Controls, Gateway, GatewayError, GatewayOptions, Network, Serving, TlsCertificate, TlsError,
};
use clap::Args;
use runtime_real::client::Cluster;
use runtime_real::config::ClientOptions;
use tokio::net::TcpListener;

use crate::process::{exit_with_parent, shutdown_signal, write_ports};

/// Entry point of `cairn-gateway`: parses its flags, and serves S3 and the monitoring endpoints until a
/// signal arrives.
#[derive(Debug, Args)]
pub struct GatewayArgs {
    /// Address to serve S3 on. Requests are signed but not encrypted, so use `--tls-cert` on untrusted
    /// networks.
    #[arg(long, default_value = "127.0.0.1:9000", value_name = "ADDR")]
    listen: String,
    /// Serve HTTPS instead of HTTP, with the certificate chain in this PEM file. It is reloaded when it
    /// changes.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM file with the private key of `--tls-cert`.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Address for `/health` and `/metrics`; empty to disable.
    #[arg(long, default_value = "127.0.0.1:9001", value_name = "ADDR")]
    http_listen: String,
    /// Master addresses [default: $CAIRN_MASTER, then the client configuration, then 127.0.0.1:7400].
    #[arg(long, env = "CAIRN_MASTER", value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
    master: Vec<String>,
    /// Cluster directory whose subdirectories are the buckets.
    #[arg(long, default_value = "/", value_name = "DIR")]
    root: String,
    /// Enable virtual-hosted addressing under this domain: with `s3.example`, bucket `photos` is at
    /// `photos.s3.example`.
    #[arg(long, value_name = "NAME[,NAME…]", value_delimiter = ',')]
    domain: Vec<String>,
    /// Permission bits of new buckets. With 755, any user with a key can read the objects that are readable
    /// by others.
    #[arg(long, value_name = "MODE", default_value = "700", value_parser = bucket_mode)]
    bucket_mode: u16,
    /// Origins allowed for cross-origin (CORS) requests to buckets without CORS rules, such as
    /// `https://photos.example`; `*` allows all.
    #[arg(long, value_name = "ORIGIN[,ORIGIN…]", value_delimiter = ',')]
    allow_origin: Vec<String>,
    /// Refuse all requests without an access key, even for public buckets and if a policy allows them.
    #[arg(long)]
    no_public: bool,
    /// Addresses or ranges (such as 10.0.0.0/24) of the proxies whose `X-Forwarded-For` and
    /// `X-Forwarded-Proto` headers count in bucket policies.
    #[arg(long, value_name = "IP[,IP…]", value_delimiter = ',')]
    trusted_proxy: Vec<Network>,
    /// Maximum total size of one user's unfinished uploads, which count towards no bucket's quota.
    #[arg(long, value_name = "SIZE", default_value = "1TiB")]
    staging_bytes: ByteSize,
    /// Length of a day for lifecycle passes. For tests only: a short day expires objects early.
    #[arg(long, value_name = "TIME", hide = true, value_parser = runtime_real::config::milliseconds)]
    lifecycle_day: Option<u64>,
    /// Allow HEAD and listings to be up to TIME out of date (for example 5s), or older while there is no
    /// leader. S3 clients may not expect this.
    #[arg(long, value_name = "TIME", value_parser = runtime_real::config::milliseconds)]
    stale: Option<u64>,
    /// Log filter; `warn,s3=info` shows only warnings and the access log.
    #[arg(long, default_value = "info,s3s=off", value_name = "FILTER")]
    log_filter: String,
    /// Write the bound addresses to FILE, as the lines `listen=ADDR` and `http=ADDR`.
    #[arg(long, value_name = "FILE", hide = true)]
    ports_file: Option<PathBuf>,
    /// Exit immediately when the parent process, which has this ID, ends for any reason.
    #[arg(long, value_name = "PID", hide = true)]
    end_with_parent: Option<i32>,
}

fn bucket_mode(text: &str) -> Result<u16, String> {
    let mode = u16::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777 && mode & 0o700 == 0o700);
    mode.ok_or_else(|| {
        "specify three octal digits that give the owner full access, such as 700, 750 or 755".into()
    })
}

/// Memory limit per upload. Dozens run concurrently, and each waits for its slowest chunkserver.
const WINDOW_BYTES: u64 = 2 * 1024 * 1024;
/// The same for the few uploads that use the bulk client.
const BULK_WINDOW_BYTES: u64 = 8 * 1024 * 1024;

/// Runs a gateway until SIGINT or SIGTERM.
///
/// # Errors
/// Returns a message for the operator, with exit code 2 if the gateway cannot start without one.
pub fn run_gateway(args: GatewayArgs) -> Result<()> {
    cairn_node::panics::exit_on_panic();
    runtime_real::log::init(runtime_real::log::LogFormat::Text, &args.log_filter).map_err(usage)?;
    if let Some(parent) = args.end_with_parent {
        exit_with_parent(parent)?;
    }
    let identity = std::env::var_os("CAIRN_IDENTITY").map(PathBuf::from);
    let mut options = runtime_real::client::membership::options(identity.as_deref()).map_err(usage)?;
    options.name_masters(&args.master);
    options.tuning.stale_ms = 0;
    options.validate().map_err(usage)?;
    if !args.root.starts_with('/') {
        return Err(usage(format!("--root {}: must be an absolute path in the cluster", args.root)));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(serve(args, options))
}

async fn bind(flag: &str, listen: &str) -> Result<TcpListener> {
    let bind_error = |error| usage(format!("{flag}: can't listen on {listen}: {error}"));
    TcpListener::bind(listen).await.map_err(bind_error)
}

fn load_certificate(certificate: PathBuf, key: PathBuf) -> Result<TlsCertificate> {
    TlsCertificate::load(certificate, key).map_err(|error| match error {
        // A renewal or the clock ends these without an operator, so a service manager should try again.
        TlsError::Expired(_) | TlsError::NotValidYet(_) => Exit::Failed.because(error),
        _ => usage(error),
    })
}

async fn serve(args: GatewayArgs, options: ClientOptions) -> Result<()> {
    let certificate = match args.tls_cert.zip(args.tls_key) {
        Some((certificate, key)) => Some(Arc::new(load_certificate(certificate, key)?)),
        None => None,
    };
    let scheme = if certificate.is_some() { "https" } else { "http" };
    let listener = bind("--listen", &args.listen).await?;
    let http = if args.http_listen.is_empty() {
        None
    } else {
        Some(bind("--http-listen", &args.http_listen).await?)
    };
    let with_window = |limit: u64| {
        let mut options = options.clone();
        options.tuning.write_window_bytes = options.tuning.write_window_bytes.min(limit);
        Cluster::builder().options(options).identity(root())
    };
    let client = || with_window(WINDOW_BYTES);
    let cluster = client().connect();
    let stale_client =
        args.stale.filter(|ms| *ms > 0).map(|ms| client().stale(Duration::from_millis(ms)).connect());
    let gateway_options =
        GatewayOptions { cluster: cluster.clone(), root: args.root, origins: args.allow_origin };
    let serving = Serving { domains: args.domain, bucket_mode: args.bucket_mode };
    let mut controls = Controls::default();
    controls.bulk_client = Some(with_window(BULK_WINDOW_BYTES).connect());
    controls.certificate = certificate;
    controls.is_public = !args.no_public;
    controls.trusted_proxies = args.trusted_proxy;
    controls.staging_bytes = args.staging_bytes.0;
    controls.day_ms = args.lifecycle_day.unwrap_or(controls.day_ms);
    let gateway = Gateway::start_with(listener, gateway_options, serving, stale_client, controls)
        .await
        .map_err(|error| match error {
            GatewayError::Domain(_) => usage(format!("--domain: {error}")),
            error => anyhow::Error::from(error),
        })?;
    let gateway = Arc::new(gateway);
    let address = gateway.address();
    tracing::info!("S3 is served on {scheme}://{address}");
    let http_address = http.as_ref().map(TcpListener::local_addr).transpose()?;
    if let Some(http) = http {
        tokio::spawn(axum::serve(http, monitoring_routes(gateway.clone(), cluster)).into_future());
    }
    let signal = shutdown_signal(|| tracing::info!("SIGHUP: there is no configuration to reload"))?;
    if let Some(file) = args.ports_file {
        write_ports(address, http_address, &file)?;
    }
    signal.await;
    gateway.shutdown().await;
    Ok(())
}

/// Returns the routes for `/health` and `/metrics`.
fn monitoring_routes(gateway: Arc<Gateway>, cluster: Cluster) -> axum::Router {
    use axum::http::StatusCode;
    use axum::routing::get;
    let health = move || {
        let cluster = cluster.clone();
        async move {
            let status = tokio::time::timeout(std::time::Duration::from_secs(3), cluster.stat("/")).await;
            match status {
                Ok(Ok(_)) => (StatusCode::OK, "ok\n".to_owned()),
                Ok(Err(error)) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
                Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "no master responds\n".to_owned()),
            }
        }
    };
    let metrics = move || {
        let (name, help) = cairn_node::console::DROPPED_LINES_METRIC;
        let dropped = cairn_node::console::dropped_lines();
        std::future::ready(format!(
            "{}# HELP {name} {help}\n# TYPE {name} counter\n{name} {dropped}\n",
            gateway.metrics()
        ))
    };
    axum::Router::new().route("/health", get(health)).route("/metrics", get(metrics))
}
