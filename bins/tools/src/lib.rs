//! Local clusters for development (`cairn dev`), benchmarks (`cairn bench`) and chaos runs (`cairn chaos`).
//!
//! The entry points return boxed futures. The compiler generates the code of an `async fn` in the crate that
//! awaits it, so without the box all of this crate would be compiled as a part of the `cairn` binary.

mod bench;
mod chaos;
mod daemon;
mod dev;
mod poll;
mod process_stats;
mod s3;
mod secure;
mod skip;

use anyhow::Result;
use cairn_common::output::Output;
use futures_util::future::LocalBoxFuture;

pub use bench::BenchArgs;
pub use chaos::ChaosArgs;
pub use daemon::{Daemon, KillOnDrop, ReservedPort};
pub use dev::{DevArgs, Launcher};
pub use poll::poll_blocking;
pub use skip::skip_test;

/// Runs `cairn dev` until a signal stops it.
#[inline(never)]
pub fn run_dev(out: Output, args: DevArgs, launch: Launcher) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(dev::run(out, args, launch))
}

/// Runs `cairn bench`.
#[inline(never)]
pub fn run_bench(out: Output, args: BenchArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(bench::run(out, args))
}

/// Runs `cairn chaos`.
#[inline(never)]
pub fn run_chaos(out: Output, args: ChaosArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(chaos::run(out, args))
}
