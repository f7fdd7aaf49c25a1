//! The input of the daemons' manual pages.

use clap::{Args, Command, Subcommand};

use crate::daemon::{ChunkserverArgs, ChunkserverTool, MasterArgs};
use crate::gateway::GatewayArgs;
use crate::master_tool::MasterTool;

/// Returns the daemons' command-line definitions, for their manual pages.
pub fn commands() -> [Command; 3] {
    let about =
        |name, about: &'static str| Command::new(name).version(env!("CARGO_PKG_VERSION")).about(about);
    [
        MasterTool::augment_subcommands(MasterArgs::augment_args(about(
            "cairn-master",
            "The Cairn master: stores the namespace and tracks the location of every chunk",
        )))
        .subcommand_required(false),
        ChunkserverTool::augment_subcommands(ChunkserverArgs::augment_args(about(
            "cairn-chunkserver",
            "The Cairn chunkserver: stores chunk replicas on this machine's disks",
        )))
        .subcommand_required(false),
        GatewayArgs::augment_args(about(
            "cairn-gateway",
            "The Cairn S3 gateway: serves a cluster's files through the S3 API",
        )),
    ]
}
