//! `cairn-master`: where everything is. See `cairn-master --help` and `configs/master.yaml`.

use std::process::ExitCode;

use clap::Parser;

/// Cairn's master: keeps the namespace and knows where every chunk is.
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
    let done = match tool {
        Some(tool) => bins::run_tool(&tool, args),
        None => bins::run_master(args),
    };
    cairn_common::exit::finish("cairn-master", done)
}
