//! `cairn-gateway`: the S3 gateway daemon. See `cairn-gateway --help` and `docs/guides/s3.md`.

use std::process::ExitCode;

use clap::Parser;

// The system allocator needs twice the memory for dozens of concurrent uploads, because it retains freed
// memory per thread.
#[cfg(target_env = "gnu")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The Cairn S3 gateway: serves a cluster's files through the S3 API.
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
