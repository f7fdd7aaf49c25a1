//! Arguments of the namespace commands, such as `ls`, `find`, `rm` and `trash`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::str::FromStr;

use bytesize::ByteSize;
use cairn_common::output;
use cairn_core::time::UnixNs;
use clap::{ArgAction, Args, Subcommand, ValueEnum};

use super::comparison::{Comparison, TimeAmount};
use super::mode::Mode;
use super::path_completion::remote_completer;
use super::values::{Paths, name_text, octal_mode, remote_path, remote_target};
use crate::operand::Operand;

#[derive(Debug, Args)]
pub(crate) struct PathsOrRoot {
    /// Paths in Cairn.
    #[arg(default_value = "/", value_name = "PATHS", value_parser = remote_target(), add = remote_completer())]
    pub(crate) all: Vec<String>,
    /// `all` with patterns expanded and links resolved.
    #[arg(skip)]
    pub(crate) operands: Vec<Operand>,
}

/// Size units. As in coreutils, `-h` means human-readable, so help is only `--help`.
#[derive(Debug, Args)]
pub(crate) struct Units {
    /// Print sizes with units (the default).
    #[arg(short = 'h', long)]
    pub(crate) human_readable: bool,
    /// Print sizes in bytes.
    #[arg(short, long, conflicts_with = "human_readable")]
    pub(crate) bytes: bool,
    /// Print help.
    #[arg(long, action = ArgAction::HelpLong)]
    help: Option<bool>,
}

impl Units {
    /// Formats a size in the selected unit.
    pub(crate) fn size(&self, bytes: u64) -> String {
        if self.bytes { bytes.to_string() } else { output::size(bytes) }
    }
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct LsArgs {
    #[command(flatten)]
    pub(crate) paths: PathsOrRoot,
    /// Show mode, owner, group, size, replication and modification time.
    #[arg(short, long)]
    pub(crate) long: bool,
    /// List subdirectories recursively.
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
    /// Sort by modification time, newest first.
    #[arg(short = 't', long = "time", overrides_with = "by_size")]
    pub(crate) by_time: bool,
    /// Sort by size, largest first.
    #[arg(short = 'S', long = "size", overrides_with = "by_time")]
    pub(crate) by_size: bool,
    /// Reverse the sort order.
    #[arg(short, long)]
    pub(crate) reverse: bool,
    /// List directories themselves, not their contents.
    #[arg(short, long)]
    pub(crate) directory: bool,
    /// Ignored, for compatibility with `ls`: no entries are hidden, and each has its own line.
    #[arg(short = 'a', short_alias = '1', long, hide = true)]
    pub(crate) all_entries: bool,
    #[command(flatten)]
    pub(crate) units: Units,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct DuArgs {
    #[command(flatten)]
    pub(crate) paths: PathsOrRoot,
    /// List the whole tree instead of reading the master's counters.
    #[arg(long)]
    pub(crate) walk: bool,
    /// Ignored, for compatibility with `du`: each path always gets one total.
    #[arg(short, long, hide = true)]
    pub(crate) summarize: bool,
    #[command(flatten)]
    pub(crate) units: Units,
}

#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    /// Compact only chunks that are at least PERCENT dead.
    #[arg(long, value_name = "PERCENT", default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    pub(crate) dead: u8,
    /// Retain the old chunks as long as the trash, so that existing master backups can still read the moved
    /// files.
    #[arg(long)]
    pub(crate) keep: bool,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct DfArgs {
    /// Show the tightest quota that applies at this path. Without one, show the cluster's space.
    #[arg(value_parser = remote_path(), conflicts_with = "why", add = remote_completer())]
    pub(crate) path: Option<String>,
    /// Explain why chunks are still stored: those of a file, or one chunk such as `chunk-7`.
    #[arg(long, value_name = "PATH|CHUNK", value_parser = name_text(), add = remote_completer())]
    pub(crate) why: Option<String>,
    #[command(flatten)]
    pub(crate) units: Units,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum KindArg {
    /// A regular file.
    #[value(name = "f", alias = "file")]
    File,
    /// A directory.
    #[value(name = "d", alias = "directory")]
    Directory,
    /// A symbolic link.
    #[value(name = "l", alias = "link")]
    Link,
}

#[derive(Debug, Args)]
#[command(after_help = "Entries must match all conditions. Options also work with one dash: \
            find /logs -name '*.gz' -size +1GiB -mtime +30")]
pub(crate) struct FindArgs {
    #[command(flatten)]
    pub(crate) paths: PathsOrRoot,
    /// Match the name against a pattern, such as `*.log`.
    #[arg(long, value_name = "PATTERN", value_parser = name_text())]
    pub(crate) name: Option<String>,
    /// Like `--name`, but case-insensitive.
    #[arg(long, value_name = "PATTERN", value_parser = name_text())]
    pub(crate) iname: Option<String>,
    /// Match the whole path against a pattern, such as `/logs/2026-*/**`.
    #[arg(long, value_name = "PATTERN", value_parser = name_text())]
    pub(crate) path: Option<String>,
    /// Match files (`f`), directories (`d`) or symbolic links (`l`).
    #[arg(long = "type", value_name = "KIND")]
    pub(crate) kind: Option<KindArg>,
    /// Match files larger than (`+1GiB`), smaller than (`-1GiB`) or exactly SIZE.
    #[arg(long, value_name = "[+-]SIZE", allow_hyphen_values = true)]
    pub(crate) size: Option<Comparison<ByteSize>>,
    /// Match entries modified more (`+7`) or less (`-7`) than DAYS ago.
    #[arg(long, value_name = "[+-]DAYS", allow_hyphen_values = true)]
    pub(crate) mtime: Option<Comparison<TimeAmount>>,
    /// Like `--mtime`, but in minutes.
    #[arg(long, value_name = "[+-]MINUTES", allow_hyphen_values = true)]
    pub(crate) mmin: Option<Comparison<TimeAmount>>,
    /// Match entries with this owner.
    #[arg(long, value_name = "NAME")]
    pub(crate) owner: Option<String>,
    /// Match entries with this group.
    #[arg(long, value_name = "NAME")]
    pub(crate) group: Option<String>,
    /// Match empty files and directories.
    #[arg(long)]
    pub(crate) empty: bool,
    /// Descend at most NUMBER directory levels.
    #[arg(long, value_name = "NUMBER")]
    pub(crate) maxdepth: Option<usize>,
    /// Skip entries less than NUMBER levels deep.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub(crate) mindepth: usize,
    /// Terminate each path with a NUL byte, for `xargs -0`.
    #[arg(long)]
    pub(crate) print0: bool,
    /// Ignored, for compatibility with `find`: matches are always printed.
    #[arg(long, hide = true)]
    pub(crate) print: bool,
}

impl FindArgs {
    /// Rewrites the single-dash options of `find` as long options, such as `-name` to `--name`.
    pub(crate) fn long_options(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
        const SINGLE_DASH_OPTIONS: [&str; 14] = [
            "-name",
            "-iname",
            "-path",
            "-type",
            "-size",
            "-mtime",
            "-mmin",
            "-owner",
            "-group",
            "-empty",
            "-maxdepth",
            "-mindepth",
            "-print0",
            "-print",
        ];
        let mut is_find = false;
        let to_long_option = |argument: OsString| {
            is_find |= argument == "find";
            match argument.to_str() {
                Some("-user") if is_find => "--owner".into(),
                Some(word) if is_find && SINGLE_DASH_OPTIONS.contains(&word) => format!("-{word}").into(),
                _ => argument,
            }
        };
        arguments.map(to_long_option).collect()
    }
}

#[derive(Debug, Args)]
pub(crate) struct MkdirArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Create missing parent directories, and succeed if the directory exists.
    #[arg(short, long)]
    pub(crate) parents: bool,
    /// Permission bits, in octal [default: 755 minus the umask, or what a default ACL gives].
    #[arg(short, long, value_parser = octal_mode)]
    pub(crate) mode: Option<u16>,
}

#[derive(Debug, Args)]
pub(crate) struct MvArgs {
    /// Paths to move.
    #[arg(required = true, value_name = "FROM", value_parser = remote_target(), add = remote_completer())]
    pub(crate) from: Vec<String>,
    /// Destination path. If it is a directory, the sources are moved into it.
    #[arg(value_parser = remote_target(), add = remote_completer())]
    pub(crate) to: String,
    /// Treat the last path as the destination itself, even if it is a directory.
    #[arg(short = 'T', long)]
    pub(crate) no_target_directory: bool,
    /// Replace an existing file (it goes to the trash).
    #[arg(short, long)]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RmArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Remove directories recursively.
    #[arg(short, long, visible_short_alias = 'R')]
    pub(crate) recursive: bool,
    /// Ignore paths that do not exist.
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Also remove directories that have snapshots. The snapshots cannot be restored.
    #[arg(long)]
    pub(crate) snapshots: bool,
    /// The paths that came from wildcard expansion, as opposed to being typed.
    #[arg(skip)]
    pub(crate) matched: BTreeSet<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Original path or trash number of the entry to restore. If omitted, list the trash.
    #[arg(value_name = "WHAT", value_parser = remote_path())]
    pub(crate) entry: Option<String>,
    /// Restore to PATH instead, or into it if it is a directory.
    #[arg(long, value_name = "PATH", requires = "entry", value_parser = remote_target(), add = remote_completer())]
    pub(crate) to: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ChmodArgs {
    /// Permission bits: octal, or changes such as `u+x,go-w` or `a=rX`.
    #[arg(allow_hyphen_values = true)]
    pub(crate) mode: Mode,
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Change directories and their contents recursively.
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ChownArgs {
    /// `OWNER`, `OWNER:GROUP` or `:GROUP`.
    pub(crate) owner: String,
    /// Paths in Cairn.
    #[arg(required = true, value_name = "PATHS", value_parser = remote_target(), add = remote_completer())]
    pub(crate) paths: Vec<String>,
    /// Change directories and their contents recursively.
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TouchArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Do not create files.
    #[arg(short = 'c', long)]
    pub(crate) no_create: bool,
    /// The time to set, such as `2026-12-21`, `2026-12-21 09:30:00.25` or `@1798000000` [default: now].
    #[arg(short, long, value_name = "TIME", value_parser = super::time::parse_time)]
    pub(crate) date: Option<UnixNs>,
}

#[derive(Debug, Args)]
pub(crate) struct TruncateArgs {
    /// New length, such as `10MiB`, or a change such as `+1GiB` or `-512`. Extended ranges read as zeros.
    #[arg(short, long, value_name = "SIZE", allow_hyphen_values = true)]
    pub(crate) size: Size,
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Do not create files.
    #[arg(short = 'c', long)]
    pub(crate) no_create: bool,
}

/// The new length of a file: absolute, or relative to its current length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    Exactly(u64),
    GrowBy(u64),
    ShrinkBy(u64),
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Size, String> {
        let (kind, size): (fn(u64) -> Size, &str) = match text.as_bytes().first() {
            Some(b'+') => (Size::GrowBy, &text[1..]),
            Some(b'-') => (Size::ShrinkBy, &text[1..]),
            _ => (Size::Exactly, text),
        };
        // Reject a second sign.
        let size = size.starts_with(|first: char| first.is_ascii_digit()).then(|| size.parse::<ByteSize>());
        match size {
            Some(Ok(size)) => Ok(kind(size.0)),
            _ => Err(format!("{text:?} is not a size such as 4096, 10MiB, +1GiB or -512")),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct WriteArgs {
    /// Byte offset at which to write, such as `4096` or `1MiB`.
    #[arg(long, value_name = "OFFSET")]
    pub(crate) at: ByteSize,
    /// File in Cairn.
    #[arg(value_parser = remote_path(), add = remote_completer())]
    pub(crate) path: String,
    /// Create the file if it does not exist.
    #[arg(long)]
    pub(crate) create: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ChecksumArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Read the data and verify it, instead of only printing the checksum that the master recorded.
    #[arg(long)]
    pub(crate) verify: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TrashArgs {
    #[command(subcommand)]
    pub(crate) command: Option<TrashCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TrashCommand {
    /// List the entries that `cairn restore` can restore, and when they expire.
    List,
    /// Permanently delete all entries, or only the named ones, and reclaim their space.
    Empty {
        /// Original paths, including everything below them, or numbers from the list.
        #[arg(value_name = "PATH|NUMBER", value_parser = name_text())]
        entries: Vec<String>,
    },
}
