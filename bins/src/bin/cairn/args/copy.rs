//! Arguments of the commands that copy data: `put`, `get`, `sync`, `cp`, `concat`, `cat`, `head`.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;

use bytesize::ByteSize;
use cairn_common::storage::StorageArgs;
use cairn_core::name;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{ArgGroup, Args};

use super::path_completion::remote_completer;
use super::values::{Paths, name_text, remote_path, remote_target};
use crate::paths::CLUSTER_PREFIX;

/// Parses a local path into the escaped form of [`name`]. Nothing in it is taken for an escape.
fn local_path() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|path| name::escape(path.as_bytes()).into_owned())
}

/// Parses a local path, or a cluster path with its prefix.
fn either_path() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|path| match path.as_bytes() {
        path if path.starts_with(CLUSTER_PREFIX.as_bytes()) => name::from_input(path),
        path => name::escape(path).into_owned(),
    })
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cairn put -r data /backup        upload to /backup/data if /backup is a directory, else to /backup
  cairn put -r data/. /backup      upload the contents of data into /backup
  cairn put -r -T -f data /backup  the same, replacing existing files")]
pub(crate) struct PutArgs {
    /// Local files or directories; `-` is standard input.
    #[arg(required = true, value_name = "SOURCE", value_parser = local_path())]
    pub(crate) sources: Vec<String>,
    /// Destination path in Cairn. If it is a directory, the sources are stored in it.
    #[arg(value_name = "TARGET", value_parser = remote_target(), add = remote_completer())]
    pub(crate) target: String,
    /// Treat TARGET as the destination itself, even if it is a directory.
    #[arg(short = 'T', long)]
    pub(crate) no_target_directory: bool,
    /// Replace existing files (they go to the trash).
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Upload directories recursively.
    #[arg(short, long)]
    pub(crate) recursive: bool,
    /// Create missing parent directories.
    #[arg(short, long)]
    pub(crate) parents: bool,
    /// Preserve times, owners and all permission bits where permitted. `-r` always preserves times.
    #[arg(long)]
    pub(crate) preserve: bool,
    #[command(flatten)]
    pub(crate) storage: StorageArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cairn get -r /backup data     download to data/backup if data is a directory, else to data
  cairn get -r /backup/. data   download the contents of /backup into data
  cairn get -r -T /backup data  the same, whether or not data exists")]
pub(crate) struct GetArgs {
    /// Paths in Cairn.
    #[arg(required = true, value_name = "SOURCE", value_parser = remote_target(), add = remote_completer())]
    pub(crate) sources: Vec<String>,
    /// A local file or directory; `-` is standard output.
    #[arg(value_name = "TARGET", value_parser = local_path())]
    pub(crate) target: String,
    /// Treat TARGET as the destination itself, even if it is a directory.
    #[arg(short = 'T', long)]
    pub(crate) no_target_directory: bool,
    /// Overwrite existing local files.
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Download directories recursively.
    #[arg(short, long)]
    pub(crate) recursive: bool,
    /// Preserve times, owners and all permission bits where permitted. `-r` always preserves times.
    #[arg(short, long)]
    pub(crate) preserve: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "At least one of the two directories must be in the cluster, written as cairn:/PATH.
Examples:
  cairn sync data cairn:/backup             update /backup from data
  cairn sync cairn:/backup data --delete    update data from /backup, and delete extra files
  cairn sync cairn:/logs cairn:/old -n      show what would be copied")]
pub(crate) struct SyncArgs {
    /// Directory to copy from: a local path, or cairn:/PATH.
    #[arg(value_name = "SOURCE", value_parser = either_path(), add = remote_completer())]
    pub(crate) source: String,
    /// Directory to update: a local path, or cairn:/PATH.
    #[arg(value_name = "TARGET", value_parser = either_path(), add = remote_completer())]
    pub(crate) target: String,
    /// Compare contents by checksum, even if size and time match.
    #[arg(short, long)]
    pub(crate) checksum: bool,
    /// Delete entries that are not in the source (in the cluster, they go to the trash).
    #[arg(long)]
    pub(crate) delete: bool,
    /// Change nothing if more than NUMBER files would be deleted [default: half of the target's files].
    #[arg(long, value_name = "NUMBER", requires = "delete")]
    pub(crate) max_delete: Option<u64>,
    /// Exclude matching entries on both sides: a name such as `*.tmp`, or a path from the top directory such
    /// as `/cache/**`.
    #[arg(long, value_name = "PATTERN", value_parser = name_text())]
    pub(crate) exclude: Vec<String>,
    /// Show what would be done, without changing anything.
    #[arg(short = 'n', long)]
    pub(crate) dry_run: bool,
    /// Print each change.
    #[arg(short, long)]
    pub(crate) verbose: bool,
    /// Also preserve owners and all permission bits where permitted, and ACLs within the cluster.
    #[arg(short, long)]
    pub(crate) preserve: bool,
    #[command(flatten)]
    pub(crate) storage: StorageArgs,
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("tree").multiple(true))]
pub(crate) struct CpArgs {
    /// Paths in Cairn.
    #[arg(required = true, value_name = "SOURCE", value_parser = remote_target(), add = remote_completer())]
    pub(crate) sources: Vec<String>,
    /// Destination path. If it is a directory, the sources are copied into it.
    #[arg(value_name = "TARGET", value_parser = remote_target(), add = remote_completer())]
    pub(crate) target: String,
    /// Treat TARGET as the destination itself, even if it is a directory.
    #[arg(short = 'T', long)]
    pub(crate) no_target_directory: bool,
    /// Replace existing files (they go to the trash).
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Copy directories recursively.
    #[arg(short, long, visible_short_alias = 'R', group = "tree")]
    pub(crate) recursive: bool,
    /// Preserve times, owners, ACLs and all permission bits where permitted.
    #[arg(short, long)]
    pub(crate) preserve: bool,
    /// Like `-r -p`, and also preserve hard links, extended attributes and special files.
    #[arg(short, long, group = "tree")]
    pub(crate) archive: bool,
    /// Copy a directory from a point-in-time snapshot, unaffected by concurrent writes. The copy appears only
    /// when it is complete.
    #[arg(long, requires = "tree", conflicts_with = "force")]
    pub(crate) at_once: bool,
    /// The sources that came from wildcard expansion, as opposed to being typed.
    #[arg(skip)]
    pub(crate) matched: BTreeSet<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ConcatArgs {
    /// Files in Cairn to concatenate, in order. They are not modified.
    #[arg(required = true, value_name = "SOURCE", value_parser = remote_target(), add = remote_completer())]
    pub(crate) sources: Vec<String>,
    /// Path of the new file.
    #[arg(value_name = "TARGET", value_parser = remote_path(), add = remote_completer())]
    pub(crate) target: String,
    /// Replace an existing file, even one of the sources (it goes to the trash).
    #[arg(short, long)]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CatArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Start at this byte offset, such as 64MiB.
    #[arg(long, default_value = "0", value_name = "SIZE")]
    pub(crate) offset: ByteSize,
    /// Print at most SIZE bytes, such as 64MiB.
    #[arg(long, value_name = "SIZE")]
    pub(crate) length: Option<ByteSize>,
}

#[derive(Debug, Args)]
pub(crate) struct HeadArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Number of lines to print.
    #[arg(short = 'n', long, default_value_t = 10, value_name = "NUMBER")]
    pub(crate) lines: u64,
    /// Print the first SIZE bytes instead of lines, such as 4KiB.
    #[arg(short = 'c', long, value_name = "SIZE", conflicts_with = "lines")]
    pub(crate) bytes: Option<ByteSize>,
}
