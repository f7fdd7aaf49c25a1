//! `cairn-gateway`: the cluster behind the interface of S3. See `cairn-gateway --help` and `docs/guides/s3.md`.

use std::process::ExitCode;

use clap::Parser;

// The system's takes twice the memory for dozens of uploads at once: it keeps what each thread freed for that thread.
#[cfg(target_env = "gnu")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Cairn's gateway: S3 for the files of a cluster.
#[derive(Debug, Parser)]
#[command(name = "cairn-gateway", version)]
struct Cli {
    #[command(flatten)]
    args: bins::GatewayArgs,
}

fn main() -> ExitCode {
    let Cli { args } = Cli::parse();
    cairn_common::exit::finish("cairn-gateway", bins::run_gateway(args))
}
