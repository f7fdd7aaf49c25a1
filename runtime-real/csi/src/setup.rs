//! `cairn-csi setup`: forms a secure cluster in Kubernetes without a manual step.
//!
//! A loop (`cluster`) keeps the cluster's credentials in Secrets. Each daemon starts through a subcommand
//! (`start`) that prepares its disk from them, because the image has no shell. The chart's templates
//! therefore generate nothing, and render the same text every time.

mod api;
mod cluster;
mod records;
mod start;
#[cfg(test)]
mod tests;
mod tls;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use axum::http::StatusCode;
use cairn_trust::Identity;
use tokio::net::TcpListener;
use tokio::sync::watch;

use self::api::Api;
use self::records::Records;

/// The pause after a step that must be repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a pass that left nothing to do.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// The command line of `cairn-csi setup`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(Debug, clap::Subcommand)]
enum Task {
    /// Keep the cluster's Secrets current, and add new masters.
    Cluster {
        /// Prefix of the names of the Secrets and the ConfigMap.
        #[arg(long)]
        name: String,
        /// Addresses of all masters. The first one creates the cluster.
        #[arg(long, required = true, value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
        masters: Vec<String>,
        /// Keep a copy of root's identity in this file, for commands that run in this pod.
        #[arg(long, value_name = "FILE")]
        export_identity: PathBuf,
        /// Address for `/ready`, which succeeds once the cluster has formed.
        #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7421")]
        http_listen: SocketAddr,
    },
    /// Give a master's directory the certificate authority, then run the master.
    Master {
        #[command(flatten)]
        daemon: Daemon,
        /// Name of this pod. The one that ends in `-0` creates the cluster.
        #[arg(long, value_name = "NAME")]
        pod: String,
    },
    /// Join a chunkserver's directory to the cluster, then run the chunkserver.
    Chunkserver {
        #[command(flatten)]
        daemon: Daemon,
        /// Pass the value of this label of the node to the chunkserver, as its rack.
        #[arg(long, value_name = "KEY", requires = "node")]
        rack_label: Option<String>,
        /// Name of the node that runs this pod.
        #[arg(long, value_name = "NAME", requires = "rack_label")]
        node: Option<String>,
    },
    /// Copy an identity from a Secret's volume to a file that only this user can read, then run a client.
    Client {
        /// The identity in the Secret's volume.
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
        /// The file to create.
        #[arg(long, value_name = "FILE")]
        to: PathBuf,
        /// The program to run, and its arguments.
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
}

#[derive(Debug, clap::Args)]
struct Daemon {
    /// Prefix of the names of the Secrets and the ConfigMap.
    #[arg(long)]
    name: String,
    /// The daemon's disk.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Encrypt a new disk with the key in this file, and unlock an existing one.
    #[arg(long, value_name = "FILE")]
    encryption_key_file: Option<PathBuf>,
    /// The daemon's program, and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Runs the loop for ever, or replaces this process with a daemon.
pub async fn run(args: Args) -> Result<()> {
    let command = match args.task {
        Task::Cluster { name, masters, export_identity, http_listen } => {
            return keep_cluster(Records::new(Api::of_pod()?, name), &masters, &export_identity, http_listen)
                .await;
        }
        Task::Master { daemon: Daemon { name, data, encryption_key_file, mut command }, pod } => {
            let data =
                retry_until_ok(async || start::unlock(&data, encryption_key_file.as_deref()).await).await;
            command.push(data_flag(&data));
            start::restrict_keys(&data)?;
            let records = Records::new(Api::of_pod()?, name);
            let creates_cluster =
                retry_until_ok(async || start::master(&records, &data, pod.ends_with("-0")).await).await;
            command.push(if creates_cluster { "--new-cluster" } else { "--join" }.into());
            command
        }
        Task::Chunkserver {
            daemon: Daemon { name, data, encryption_key_file, mut command },
            rack_label,
            node,
        } => {
            let data =
                retry_until_ok(async || start::unlock(&data, encryption_key_file.as_deref()).await).await;
            command.push(data_flag(&data));
            start::restrict_keys(&data)?;
            let records = Records::new(Api::of_pod()?, name);
            retry_until_ok(async || start::chunkserver(&records, &data).await).await;
            if let Some((node, label)) = node.zip(rack_label) {
                let rack = retry_until_ok(async || records.api.node_label(&node, &label).await).await;
                command.push(format!("--rack={rack}").into());
            }
            command
        }
        Task::Client { from, to, command } => {
            start::client(&from, &to)?;
            command
        }
    };
    let (program, arguments) = command.split_first().context("specify a program after `--`")?;
    let error = std::process::Command::new(program).args(arguments).exec();
    Err(error).with_context(|| format!("can't run {}", program.display()))
}

fn data_flag(data: &Path) -> OsString {
    ["--data=".as_ref(), data.as_os_str()].into_iter().collect()
}

/// Repeats `step` until it succeeds, and logs each new reason why it does not. Exiting instead would make the
/// kubelet back off for minutes.
async fn retry_until_ok<T>(mut step: impl AsyncFnMut() -> Result<T>) -> T {
    let mut last = String::new();
    loop {
        match step().await.map_err(|error| format!("{error:#}")) {
            Ok(value) => return value,
            Err(reason) if reason == last => {}
            Err(reason) => {
                tracing::warn!("{reason}");
                last = reason;
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn keep_cluster(
    records: Records,
    masters: &[String],
    export: &Path,
    http_listen: SocketAddr,
) -> Result<()> {
    let listener = TcpListener::bind(http_listen).await;
    let listener = listener.with_context(|| format!("--http-listen: can't listen on {http_listen}"))?;
    let (formed, has_formed) = watch::channel(false);
    let ready = async move || {
        if *has_formed.borrow() {
            (StatusCode::OK, "ok\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "the cluster has not formed; see this pod's log\n")
        }
    };
    let routes = axum::Router::new().route("/ready", axum::routing::get(ready));
    tokio::spawn(axum::serve(listener, routes).into_future());
    loop {
        retry_until_ok(async || {
            let reconciled = cluster::reconcile(&records, masters, cluster::now()).await;
            // An operator needs the identity most when the cluster is in trouble.
            reconciled.and(export_identity(&records, export).await)
        })
        .await;
        if !formed.send_replace(true) {
            tracing::info!("the cluster has formed");
        }
        tokio::time::sleep(IDLE_INTERVAL).await;
    }
}

async fn export_identity(records: &Records, file: &Path) -> Result<()> {
    let secret = records.root().await?;
    let identity = secret.data.get(records::IDENTITY).and_then(|bytes| Identity::from_bytes(bytes));
    Ok(identity.map_or(Ok(()), |identity| identity.save(file))?)
}
