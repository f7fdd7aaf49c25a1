//! The program `cairn-csi`.

use std::io::IsTerminal;
use std::process::ExitCode;

use cairn_csi::{controller, identity, keeper, mounts, node, setup};
use clap::Parser;
use tracing_subscriber::EnvFilter;

/// Cairn on Kubernetes: the CSI driver and the cluster's bootstrap. The Helm chart runs these commands.
#[derive(Debug, Parser)]
#[command(name = "cairn-csi", version)]
enum Command {
    /// Create, expand, snapshot and delete volumes.
    Controller(controller::Args),
    /// Mount volumes for the pods of this node.
    Node(node::Args),
    /// Hold the node's FUSE connections while the node plugin restarts.
    Keep(keeper::Args),
    /// Serve one volume for the node plugin.
    #[command(name = mounts::SERVE_COMMAND, hide = true)]
    ServeMount,
    /// Create the cluster's secrets, add its masters and invite its chunkservers.
    Setup(setup::Args),
    /// Check that the controller or the node plugin answers.
    Probe(identity::ProbeArgs),
}

#[tokio::main]
async fn main() -> ExitCode {
    let command = Command::parse();
    cairn_node::panics::exit_on_panic();
    let filter = EnvFilter::try_from_env("CAIRN_LOG").unwrap_or_else(|_| EnvFilter::new("info,fuser=error"));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_target(false);
    let log = log.with_writer(runtime_real::log::stderr()).with_ansi(std::io::stderr().is_terminal());
    match command {
        Command::ServeMount => log.map_event_format(runtime_real::log::RateLimited::new).init(),
        _ => log.init(),
    }
    let result = match command {
        Command::Controller(args) => controller::run(args).await,
        Command::Node(args) => node::run(args).await,
        Command::Keep(args) => keeper::run(args).await,
        Command::ServeMount => mounts::serve().await,
        Command::Setup(args) => setup::run(args).await,
        Command::Probe(args) => identity::probe(args).await,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
