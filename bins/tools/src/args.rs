//! Arguments of the commands that run their own cluster: `dev`, `bench`, `chaos`.
#![expect(missing_docs, reason = "clap would print doc comments on these structs in the help")]

use std::path::PathBuf;

use bytesize::ByteSize;
use cairn_common::storage::StorageArgs;
use clap::{Args, Subcommand};

use crate::bench::Call;
use crate::chaos::{Kind, NetworkArg, Reentry};

#[derive(Debug, Args)]
pub struct DevArgs {
    /// Data directory of the cluster [default: $XDG_DATA_HOME/cairn/dev].
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral")]
    pub(crate) dir: Option<PathBuf>,
    /// Number of chunkservers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=32))]
    pub(crate) chunkservers: u16,
    /// Number of masters. Three tolerate one failure, and five tolerate two.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub(crate) masters: u16,
    /// Address of the first master. Other daemons use free ports.
    #[arg(long, default_value = "127.0.0.1:7400", value_name = "ADDR")]
    pub(crate) listen: String,
    /// Use a temporary directory, and remove it on exit.
    #[arg(long)]
    pub(crate) ephemeral: bool,
    /// Run a secure cluster (mutual TLS), and join it as root.
    #[arg(long = "secure", visible_alias = "closed")]
    pub(crate) secure: bool,
    /// Also run an S3 gateway, at ADDR or on a free port of 127.0.0.1.
    #[arg(long, value_name = "ADDR", num_args = 0..=1, default_missing_value = "127.0.0.1:0")]
    pub(crate) s3: Option<String>,
    /// Also mount the cluster at DIR, which must exist.
    #[arg(long, value_name = "DIR")]
    pub(crate) mount: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Measure erasure coding on seven chunkservers: encoding, degraded reads, repair, and the codec alone.
    Cold {
        /// Size of the test file.
        #[arg(long, default_value = "1GiB")]
        size: ByteSize,
    },
    /// Compare an ordinary user's degraded read with root's, in a secure cluster with one chunkserver down.
    Degraded {
        /// Size of the test file.
        #[arg(long, default_value = "256MiB")]
        size: ByteSize,
    },
    /// Measure the master's memory use and processing time per file, without a cluster.
    Metadata {
        /// Number of files to create, each with one chunk.
        #[arg(long, default_value_t = 1_000_000)]
        files: u64,
        /// Create 4 KiB files that share chunks instead.
        #[arg(long)]
        packed: bool,
        /// Then create N snapshots of all files, deleting one file in a thousand after each.
        #[arg(long, value_name = "N", default_value_t = 0)]
        snapshots: u64,
        /// Create N copies of a directory that holds 1,000 of the files.
        #[arg(long, value_name = "N", default_value_t = 0)]
        copies: u64,
    },
    /// Run a workload in a directory; used by `--mount`.
    #[command(hide = true)]
    Calls { call: Call, dir: PathBuf, amount: u64 },
    /// Read the data set in a directory; used for the rows that need a mount.
    #[command(hide = true)]
    ReadTree { dir: PathBuf, readers: u32, limit_ms: u64 },
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArgs {
    #[command(subcommand)]
    pub(crate) command: Option<BenchCommand>,
    /// Size of the large file.
    #[arg(long, default_value = "1GiB")]
    pub(crate) size: ByteSize,
    /// Number of small files to create, and of files in the data set.
    #[arg(long, default_value_t = 500)]
    pub(crate) files: u32,
    /// Number of directory entries to list.
    #[arg(long, default_value_t = 10_000)]
    pub(crate) entries: u32,
    /// Number of records to append.
    #[arg(long, default_value_t = 20_000)]
    pub(crate) records: u32,
    /// Number of 4 KiB writes at random offsets in a file of up to 64 MiB.
    #[arg(long, default_value_t = 5_000)]
    pub(crate) writes: u32,
    /// Number of 4 KiB reads at random offsets in a file of up to 256 MiB.
    #[arg(long, default_value_t = 20_000, conflicts_with_all = ["s3", "tls", "mount"])]
    pub(crate) reads: u32,
    /// End each measurement after about this time, even if it has not reached its size or count. 0 means no
    /// limit.
    #[arg(long = "row-seconds", value_name = "SECONDS", default_value = "2", value_parser = milliseconds)]
    #[arg(conflicts_with_all = ["s3", "tls", "mount"])]
    pub(crate) row_ms: u64,
    /// Compare the S3 gateway with the native client instead, using the same large and small files.
    #[arg(long, conflicts_with_all = ["entries", "records", "writes"])]
    pub(crate) s3: bool,
    /// Compare a secure cluster (mutual TLS) with an insecure one instead, using the same workload.
    #[arg(long, conflicts_with_all = ["entries", "s3"])]
    pub(crate) tls: bool,
    /// Compare a mount with the client library instead: large files, small files, and common programs in a
    /// tree of --files files.
    #[arg(long, conflicts_with_all = ["records", "writes", "s3", "tls"])]
    pub(crate) mount: bool,
    /// Mount with `-o writeback` for these measurements.
    #[arg(long, requires = "mount")]
    pub(crate) writeback: bool,
    /// Compare the mount with this directory on another file system.
    #[arg(long = "compare", visible_alias = "beside", value_name = "DIR", requires = "mount")]
    pub(crate) compare_dir: Option<PathBuf>,
    /// Directory for the temporary cluster.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) storage: StorageArgs,
}

fn milliseconds(seconds: &str) -> Result<u64, &'static str> {
    let seconds = seconds.parse::<f64>().ok().filter(|seconds| (0.0..=86_400.0).contains(seconds));
    seconds.map(|seconds| (seconds * 1e3).ceil() as u64).ok_or("use a number of seconds between 0 and 86400")
}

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
