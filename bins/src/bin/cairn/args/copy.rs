//! Options of what copies bytes: `put`, `get`, `sync`, `cp`, `concat`, `cat`, `head`.

use bytesize::ByteSize;
use cairn_common::storage::StorageArgs;
use clap::Args;

use super::{Paths, remote_path, remote_target};
use crate::complete::remote_completer;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cairn put -r data /backup        /backup/data if /backup is a directory, else /backup
  cairn put -r data/. /backup      what is in data, into /backup
  cairn put -r -T -f data /backup  what is in data, into /backup; replaces older files")]
pub(crate) struct PutArgs {
    /// Local files or directories; `-` is standard input.
    #[arg(required = true, value_name = "SOURCE")]
    pub(crate) sources: Vec<String>,
    /// Where to: a path in Cairn; into it, if it is a directory.
    #[arg(value_name = "TARGET", value_parser = remote_target, add = remote_completer())]
    pub(crate) target: String,
    /// Take the target as it is named: never put the source into it.
    #[arg(short = 'T', long)]
    pub(crate) no_target_directory: bool,
    /// Replace existing files (they go to the trash).
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Directories with all their contents.
    #[arg(short, long)]
    pub(crate) recursive: bool,
    /// Make missing parent directories.
    #[arg(short, long)]
    pub(crate) parents: bool,
    /// Keep times, owners and all permission bits, as far as permitted. With `-r` times are kept anyway.
    #[arg(long)]
    pub(crate) preserve: bool,
    #[command(flatten)]
    pub(crate) storage: StorageArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cairn get -r /backup data     data/backup if data is a directory, else data
  cairn get -r /backup/. data   what is in /backup, into data
  cairn get -r -T /backup data  data becomes like /backup, each time")]
pub(crate) struct GetArgs {
    /// Paths in Cairn.
    #[arg(required = true, value_name = "SOURCE", value_parser = remote_path, add = remote_completer())]
    pub(crate) sources: Vec<String>,
    /// A local file or directory; `-` is standard output.
    #[arg(value_name = "TARGET")]
    pub(crate) target: String,
    /// Take the target as it is named: never put the source into it.
    #[arg(short = 'T', long)]
    pub(crate) no_target_directory: bool,
    /// Overwrite existing local files.
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Directories with all their contents.
    #[arg(short, long)]
    pub(crate) recursive: bool,
    /// Keep times, owners and all permission bits, as far as permitted. With `-r` times are kept anyway.
    #[arg(short, long)]
    pub(crate) preserve: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "One of the two, or both, is in the cluster: cairn:/PATH.
Examples:
  cairn sync data cairn:/backup             /backup becomes like data
  cairn sync cairn:/backup data --delete    data becomes like /backup, nothing else stays in it
  cairn sync cairn:/logs cairn:/old -n      what would be copied, without moving any data")]
pub(crate) struct SyncArgs {
    /// The directory to copy: a local one, or cairn:/PATH.
    #[arg(value_name = "SOURCE", add = remote_completer())]
    pub(crate) source: String,
    /// The directory that is to be like it.
    #[arg(value_name = "TARGET", add = remote_completer())]
    pub(crate) target: String,
    /// Compare contents by their checksums, also where size and time are the same.
    #[arg(short, long)]
    pub(crate) checksum: bool,
    /// Delete what the source does not have (in the cluster: into the trash).
    #[arg(long)]
    pub(crate) delete: bool,
    /// Do nothing if more files than this would be deleted [default: half of the target's].
    #[arg(long, value_name = "NUMBER", requires = "delete")]
    pub(crate) max_delete: Option<u64>,
    /// Leave out what matches, on both sides: a name such as `*.tmp`, or a path from the top such as `/cache/**`.
    #[arg(long, value_name = "PATTERN")]
    pub(crate) exclude: Vec<String>,
    /// Only say what would be done.
    #[arg(short = 'n', long)]
    pub(crate) dry_run: bool,
    /// Say what is done, entry by entry.
    #[arg(short, long)]
    pub(crate) verbose: bool,
    /// Keep owners and all permission bits, too, as far as permitted.
    #[arg(short, long)]
    pub(crate) preserve: bool,
    #[command(flatten)]
    pub(crate) storage: StorageArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CpArgs {
    /// Paths in Cairn.
    #[arg(required = true, value_name = "SOURCE", value_parser = remote_target, add = remote_completer())]
    pub(crate) sources: Vec<String>,
    /// Where to; into it, if it is a directory.
    #[arg(value_name = "TARGET", value_parser = remote_target, add = remote_completer())]
    pub(crate) target: String,
    /// Take the target as it is named: never copy into it.
    #[arg(short = 'T', long)]
    pub(crate) no_target_directory: bool,
    /// Replace existing files (they go to the trash).
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Directories with all their contents.
    #[arg(short, long, visible_short_alias = 'R')]
    pub(crate) recursive: bool,
    /// Keep times, owners and all permission bits, as far as permitted.
    #[arg(short, long)]
    pub(crate) preserve: bool,
    /// Copy a directory as it is at one moment, whoever writes to it; the copy appears when it is whole.
    #[arg(long, requires = "recursive", conflicts_with = "force")]
    pub(crate) at_once: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ConcatArgs {
    /// Files in Cairn, in their order; they stay as they are.
    #[arg(required = true, value_name = "SOURCE", value_parser = remote_path, add = remote_completer())]
    pub(crate) sources: Vec<String>,
    /// The new file.
    #[arg(value_name = "TARGET", value_parser = remote_path, add = remote_completer())]
    pub(crate) target: String,
    /// Replace an existing file, even one of the sources (it goes to the trash).
    #[arg(short, long)]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CatArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// First byte, also as 64MiB.
    #[arg(long, default_value = "0", value_name = "SIZE")]
    pub(crate) offset: ByteSize,
    /// Bytes at the most, also as 64MiB.
    #[arg(long, value_name = "SIZE")]
    pub(crate) length: Option<ByteSize>,
}

#[derive(Debug, Args)]
pub(crate) struct HeadArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Lines.
    #[arg(short = 'n', long, default_value_t = 10, value_name = "NUMBER")]
    pub(crate) lines: u64,
    /// Bytes instead of lines, also as 4KiB.
    #[arg(short = 'c', long, value_name = "SIZE", conflicts_with = "lines")]
    pub(crate) bytes: Option<ByteSize>,
}
