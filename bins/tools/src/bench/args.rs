//! The arguments of `cairn bench`.
#![expect(missing_docs, reason = "clap would print a doc comment on the struct in the help")]

use std::path::PathBuf;

use bytesize::ByteSize;
use cairn_common::storage::StorageArgs;
use clap::{Args, Subcommand, ValueEnum};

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

/// The operation to time. Reads need the files that an earlier write or create has made.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(crate) enum Call {
    Write,
    Read,
    Create,
    CreateSynced,
    Stat,
    Mkdir,
}
