//! `cairn-master`: the metadata daemon. See `cairn-master --help` and `configs/master.yaml`.

use std::process::ExitCode;

use clap::Parser;

/// The Cairn master: stores the namespace and tracks the location of every chunk.
#[derive(Debug, Parser)]
#[command(name = "cairn-master", version)]
struct Cli {
    #[command(subcommand)]
    tool: Option<bins::MasterTool>,
    #[command(flatten)]
    args: bins::MasterArgs,
}

fn main() -> ExitCode {
    let Cli { tool, args } = Cli::parse();
    let result = match tool {
        Some(tool) => bins::run_tool(&tool, args),
        None => bins::run_master(args),
    };
    cairn_common::exit::finish("cairn-master", result)
}
