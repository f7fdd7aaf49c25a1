//! Options of clusters to try things on: `dev`, `bench`, `chaos`.
#![expect(missing_docs, reason = "clap would print doc comments on these structs in the help")]

use std::path::PathBuf;

use bytesize::ByteSize;
use cairn_common::storage::StorageArgs;
use clap::{Args, Subcommand};

use crate::bench::Call;
use crate::chaos::{Kind, NetworkArg, Reentry};

#[derive(Debug, Args)]
pub struct DevArgs {
    /// Where to keep the cluster [default: $XDG_DATA_HOME/cairn/dev].
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral")]
    pub(crate) dir: Option<PathBuf>,
    /// Chunkservers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=32))]
    pub(crate) chunkservers: u16,
    /// Masters: of three any one can fail, of five any two.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub(crate) masters: u16,
    /// The first master's address. Others take free ports.
    #[arg(long, default_value = "127.0.0.1:7400", value_name = "ADDR")]
    pub(crate) listen: String,
    /// Keep nothing: a temporary directory, removed at the end.
    #[arg(long)]
    pub(crate) ephemeral: bool,
    /// Serve members alone, as `closed: true` does: you join as root.
    #[arg(long = "secure", visible_alias = "closed")]
    pub(crate) closed: bool,
    /// Serve S3 too, here or at a port of 127.0.0.1 that is free.
    #[arg(long, value_name = "ADDR", num_args = 0..=1, default_missing_value = "127.0.0.1:0")]
    pub(crate) s3: Option<String>,
    /// Mount it here, too: a directory that exists.
    #[arg(long, value_name = "DIR")]
    pub(crate) mount: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BenchOf {
    /// Cold data on seven chunkservers: coding, reading with a server away, a repair, and the sum alone.
    Cold {
        /// Bytes of the file.
        #[arg(long, default_value = "1GiB")]
        size: ByteSize,
    },
    /// Compare an ordinary user's degraded read with root's, in a secure cluster with one chunkserver down.
    Degraded {
        /// Bytes of the file.
        #[arg(long, default_value = "256MiB")]
        size: ByteSize,
    },
    /// What files cost the master, without a cluster: memory, and time for the changes that make them.
    Metadata {
        /// Files to make, each with one chunk.
        #[arg(long, default_value_t = 1_000_000)]
        files: u64,
        /// Make files of 4 KiB that share chunks instead.
        #[arg(long)]
        packed: bool,
        /// Then make so many snapshots of all of them, and delete one file in a thousand after each.
        #[arg(long, value_name = "N", default_value_t = 0)]
        snapshots: u64,
        /// Make so many copies of a directory with 1,000 of the files.
        #[arg(long, value_name = "N", default_value_t = 0)]
        copies: u64,
    },
    /// What `--mount` starts to work in a directory.
    #[command(hide = true)]
    Calls { call: Call, dir: PathBuf, amount: u64 },
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArgs {
    #[command(subcommand)]
    pub(crate) of: Option<BenchOf>,
    /// Bytes of the large file.
    #[arg(long, default_value = "1GiB")]
    pub(crate) size: ByteSize,
    /// Small files to create.
    #[arg(long, default_value_t = 500)]
    pub(crate) files: u32,
    /// Directory entries to list.
    #[arg(long, default_value_t = 10_000)]
    pub(crate) entries: u32,
    /// Records to append.
    #[arg(long, default_value_t = 20_000)]
    pub(crate) records: u32,
    /// Writes of 4 KiB at random places of a file of up to 64 MiB.
    #[arg(long, default_value_t = 5_000)]
    pub(crate) writes: u32,
    /// Measure the S3 gateway beside the native client instead: the same large and small files through both.
    #[arg(long, conflicts_with_all = ["entries", "records", "writes"])]
    pub(crate) s3: bool,
    /// Measure a closed cluster, which encrypts everything, beside an open one instead: the same files, records and changes in both.
    #[arg(long, conflicts_with_all = ["entries", "s3"])]
    pub(crate) tls: bool,
    /// Measure a mount beside the client library instead: large and small files, and programs at work in a tree of --files files.
    #[arg(long, conflicts_with_all = ["records", "writes", "s3", "tls"])]
    pub(crate) mount: bool,
    /// Mount with `-o writeback` for these measurements.
    #[arg(long, requires = "mount")]
    pub(crate) writeback: bool,
    /// Measure the mount beside this directory of another file system.
    #[arg(long = "compare", visible_alias = "beside", value_name = "DIR", requires = "mount")]
    pub(crate) beside: Option<PathBuf>,
    /// Where to keep the temporary cluster.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) storage: StorageArgs,
}

#[derive(Debug, Args)]
pub struct ChaosArgs {
    /// How long new faults come; checking what is left adds a minute or two.
    #[arg(long, default_value_t = 3.0)]
    pub(crate) minutes: f64,
    /// Draws the faults, the files, and what users do.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Masters: 1, 3 or 5.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub(crate) masters: u16,
    /// In a closed cluster, which encrypts everything and serves its members alone.
    #[arg(long = "secure", visible_alias = "closed")]
    pub(crate) closed: bool,
    /// Chunkservers.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(3..=16))]
    pub(crate) chunkservers: u16,
    /// On small disks, with a user who fills the cluster and deletes, in turns. Needs the right to mount.
    #[arg(long, conflicts_with = "mount")]
    pub(crate) fill_up: bool,
    /// Programs work in two mounts, too. This takes root and /dev/fuse.
    #[arg(long)]
    pub(crate) mount: bool,
    /// What goes wrong [default: everything].
    #[arg(long, value_name = "KIND[,KIND…]", value_delimiter = ',')]
    pub(crate) faults: Vec<Kind>,
    /// What keeps parties apart.
    #[arg(long, default_value = "auto", value_name = "HOW")]
    pub(crate) network: NetworkArg,
    /// An empty directory for the cluster; kept after a failure, emptied otherwise [default: a temporary one].
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Keep directories and logs in any case.
    #[arg(long)]
    pub(crate) keep: bool,
    #[command(flatten)]
    pub(crate) told: Reentry,
}
