//! `cairn-chunkserver`: the daemon that stores chunks. See `cairn-chunkserver --help` and
//! `configs/chunkserver.yaml`.

use std::process::ExitCode;

use clap::Parser;

/// The Cairn chunkserver: stores chunk replicas on this machine's disks.
#[derive(Debug, Parser)]
#[command(name = "cairn-chunkserver", version)]
struct Cli {
    #[command(subcommand)]
    tool: Option<bins::ChunkserverTool>,
    #[command(flatten)]
    args: bins::ChunkserverArgs,
}

fn main() -> ExitCode {
    let Cli { tool, args } = Cli::parse();
    let result = match tool {
        Some(bins::ChunkserverTool::Join { invitation }) => bins::join_volumes(args, &invitation),
        None => bins::run_chunkserver(args),
    };
    cairn_common::exit::finish("cairn-chunkserver", result)
}
