//! The arguments of `cairn chaos`.
#![expect(missing_docs, reason = "clap would print a doc comment on the struct in the help")]

use std::path::PathBuf;

use clap::Args;

use super::namespaces::{NetworkArg, Reentry};
use super::plan::Kind;

#[derive(Debug, Args)]
pub struct ChaosArgs {
    /// How long to inject faults. Final verification adds a minute or two.
    #[arg(long, default_value_t = 3.0)]
    pub(crate) minutes: f64,
    /// Random seed for faults, files and workloads.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Number of masters: 1, 3 or 5.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub(crate) masters: u16,
    /// Run a secure cluster (mutual TLS).
    #[arg(long = "secure", visible_alias = "closed")]
    pub(crate) secure: bool,
    /// Number of chunkservers.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(3..=16))]
    pub(crate) chunkservers: u16,
    /// Use small disks, and repeatedly fill and empty the cluster. Requires permission to mount file systems.
    #[arg(long, conflicts_with = "mount")]
    pub(crate) fill_up: bool,
    /// Also run workloads in two mounts. Requires root and /dev/fuse.
    #[arg(long)]
    pub(crate) mount: bool,
    /// Record the masters' inputs, and require that the recordings replay without a difference.
    #[arg(long)]
    pub(crate) record: bool,
    /// Kinds of fault to inject [default: all].
    #[arg(long, value_name = "KIND[,KIND…]", value_delimiter = ',')]
    pub(crate) faults: Vec<Kind>,
    /// How to partition the network.
    #[arg(long, default_value = "auto", value_name = "HOW")]
    pub(crate) network: NetworkArg,
    /// An empty directory for the cluster; kept after a failure, emptied otherwise [default: a temporary
    /// one].
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Keep data directories and logs, even after a successful run.
    #[arg(long)]
    pub(crate) keep: bool,
    #[command(flatten)]
    pub(crate) reentry: Reentry,
}
