//! Options of commands on names.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::str::FromStr;

use bytesize::ByteSize;
use clap::{ArgAction, Args, ValueEnum};

use super::{octal_mode, remote_path, remote_target};
use crate::complete::remote_completer;
use crate::names::attributes::Mode;
use crate::names::find::{Amount, Compared};
use crate::names::links::Operand;

#[derive(Debug, Args)]
pub(crate) struct Paths {
    /// Paths in Cairn.
    #[arg(required = true, value_name = "PATHS", value_parser = remote_path, add = remote_completer())]
    pub(crate) all: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct PathsOrRoot {
    /// Paths in Cairn.
    #[arg(default_value = "/", value_name = "PATHS", value_parser = remote_target, add = remote_completer())]
    pub(crate) all: Vec<String>,
    /// `all` with patterns expanded and links resolved.
    #[arg(skip)]
    pub(crate) operands: Vec<Operand>,
}

/// `-h` asks for units here, as of the commands that people know; help is `--help`.
#[derive(Debug, Args)]
pub(crate) struct Units {
    /// Sizes with units, which they have anyway.
    #[arg(short = 'h', long)]
    pub(crate) human_readable: bool,
    /// Sizes in bytes, without units.
    #[arg(short, long, conflicts_with = "human_readable")]
    pub(crate) bytes: bool,
    /// Print help.
    #[arg(long, action = ArgAction::HelpLong)]
    help: Option<bool>,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct LsArgs {
    #[command(flatten)]
    pub(crate) paths: PathsOrRoot,
    /// Mode, owner, group, size, replication, time.
    #[arg(short, long)]
    pub(crate) long: bool,
    /// Also what is in the directories, and in theirs.
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
    /// Newest first.
    #[arg(short = 't', long = "time", overrides_with = "by_size")]
    pub(crate) by_time: bool,
    /// Largest first.
    #[arg(short = 'S', long = "size", overrides_with = "by_time")]
    pub(crate) by_size: bool,
    /// The other way round.
    #[arg(short, long)]
    pub(crate) reverse: bool,
    /// Directories themselves, not what is in them.
    #[arg(short, long)]
    pub(crate) directory: bool,
    /// Accepted for those whose fingers type it: nothing is hidden, and every name has a line.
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
    /// Accepted for those whose fingers type it: each path has one sum.
    #[arg(short, long, hide = true)]
    pub(crate) summarize: bool,
    #[command(flatten)]
    pub(crate) units: Units,
}

#[derive(Debug, Args)]
pub(crate) struct CleanArgs {
    /// Only chunks of which at least so many percent are dead.
    #[arg(long, value_name = "PERCENT", default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    pub(crate) dead: u8,
    /// Keep the old chunks as long as the trash: files that are moved now are then whole in backups of the master that exist.
    #[arg(long)]
    pub(crate) keep: bool,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct DfArgs {
    /// Why chunks are still there: those of a file, or one by its id, such as `chunk-7`.
    #[arg(long, value_name = "PATH|CHUNK", add = remote_completer())]
    pub(crate) why: Option<String>,
    #[command(flatten)]
    pub(crate) units: Units,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum KindArg {
    /// A file.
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
#[command(
    after_help = "All that is asked for must be so. One dash will do: find /logs -name '*.gz' -size +1GiB -mtime +30"
)]
pub(crate) struct FindArgs {
    #[command(flatten)]
    pub(crate) paths: PathsOrRoot,
    /// The name matches, as in `*.log`.
    #[arg(long, value_name = "PATTERN")]
    pub(crate) name: Option<String>,
    /// The same, whether letters are small or large.
    #[arg(long, value_name = "PATTERN")]
    pub(crate) iname: Option<String>,
    /// The whole path matches, as in `/logs/2026-*/**`.
    #[arg(long, value_name = "PATTERN")]
    pub(crate) path: Option<String>,
    /// It is a file (`f`), a directory (`d`) or a symbolic link (`l`).
    #[arg(long = "type", value_name = "KIND")]
    pub(crate) kind: Option<KindArg>,
    /// A file of more (`+1GiB`), less (`-1GiB`) or just so many bytes.
    #[arg(long, value_name = "[+-]SIZE", allow_hyphen_values = true)]
    pub(crate) size: Option<Compared<ByteSize>>,
    /// Changed more (`+7`) or less (`-7`) than so many days ago.
    #[arg(long, value_name = "[+-]DAYS", allow_hyphen_values = true)]
    pub(crate) mtime: Option<Compared<Amount>>,
    /// The same in minutes.
    #[arg(long, value_name = "[+-]MINUTES", allow_hyphen_values = true)]
    pub(crate) mmin: Option<Compared<Amount>>,
    /// Its owner.
    #[arg(long, value_name = "NAME")]
    pub(crate) owner: Option<String>,
    /// Its group.
    #[arg(long, value_name = "NAME")]
    pub(crate) group: Option<String>,
    /// A file or directory with nothing in it.
    #[arg(long)]
    pub(crate) empty: bool,
    /// Go so many directories down at the most.
    #[arg(long, value_name = "NUMBER")]
    pub(crate) maxdepth: Option<usize>,
    /// Leave out what is less far down.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub(crate) mindepth: usize,
    /// End each path with a zero byte, for `xargs -0`.
    #[arg(long)]
    pub(crate) print0: bool,
    /// Accepted for those whose fingers type it: what is found is printed.
    #[arg(long, hide = true)]
    pub(crate) print: bool,
}

impl FindArgs {
    /// Turns `find`'s options into those of this command line: `-name` into `--name`.
    pub(crate) fn long_options(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
        const WORDS: [&str; 14] = [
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
        let long = |argument: OsString| {
            is_find |= argument == "find";
            match argument.to_str() {
                Some("-user") if is_find => "--owner".into(),
                Some(word) if is_find && WORDS.contains(&word) => format!("-{word}").into(),
                _ => argument,
            }
        };
        arguments.map(long).collect()
    }
}

#[derive(Debug, Args)]
pub(crate) struct MkdirArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Also missing parents; no error if it exists.
    #[arg(short, long)]
    pub(crate) parents: bool,
    /// Permission bits, octal [default: 755 less the umask].
    #[arg(short, long, value_parser = octal_mode)]
    pub(crate) mode: Option<u16>,
}

#[derive(Debug, Args)]
pub(crate) struct MvArgs {
    /// From these paths,
    #[arg(required = true, value_name = "FROM", value_parser = remote_path, add = remote_completer())]
    pub(crate) from: Vec<String>,
    /// to this one; into it, if it is a directory.
    #[arg(value_parser = remote_target, add = remote_completer())]
    pub(crate) to: String,
    /// Take the last path as it is named: never move into it.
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
    /// Directories with all their contents.
    #[arg(short, long, visible_short_alias = 'R')]
    pub(crate) recursive: bool,
    /// No error if it does not exist.
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Also directories that have snapshots, which can't be restored.
    #[arg(long)]
    pub(crate) snapshots: bool,
    /// Those of the paths that a pattern stands for: nobody has typed them.
    #[arg(skip)]
    pub(crate) matched: BTreeSet<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// What was deleted: its path, or its number in the trash. Without it: list the trash.
    #[arg(value_parser = remote_path)]
    pub(crate) what: Option<String>,
    /// Bring it back to another path; into it, if it is a directory.
    #[arg(long, value_name = "PATH", requires = "what", value_parser = remote_target, add = remote_completer())]
    pub(crate) to: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ChmodArgs {
    /// Permission bits: octal, or changes such as `u+x,go-w` or `a=rX`.
    #[arg(allow_hyphen_values = true)]
    pub(crate) mode: Mode,
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Also of all that is in the directories.
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ChownArgs {
    /// `OWNER`, `OWNER:GROUP` or `:GROUP`.
    pub(crate) owner: String,
    /// Paths in Cairn.
    #[arg(required = true, value_name = "PATHS", value_parser = remote_target, add = remote_completer())]
    pub(crate) paths: Vec<String>,
    /// Also of all that is in the directories.
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TouchArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Make no new files.
    #[arg(short = 'c', long)]
    pub(crate) no_create: bool,
    /// The time to set, such as `2026-12-21`, `2026-12-21 09:30` or `@1798000000` [default: now].
    #[arg(short, long, value_name = "TIME", value_parser = crate::names::attributes::moment)]
    pub(crate) date: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct TruncateArgs {
    /// How many bytes it is to have, such as `10MiB`; `+SIZE` and `-SIZE`: so many more or less. What is new is zeros.
    #[arg(short, long, value_name = "SIZE", allow_hyphen_values = true)]
    pub(crate) size: Size,
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Make no new files.
    #[arg(short = 'c', long)]
    pub(crate) no_create: bool,
}

/// How long a file is to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    Exactly(u64),
    More(u64),
    Less(u64),
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Size, String> {
        let (kind, size): (fn(u64) -> Size, &str) = match text.as_bytes().first() {
            Some(b'+') => (Size::More, &text[1..]),
            Some(b'-') => (Size::Less, &text[1..]),
            _ => (Size::Exactly, text),
        };
        // A second sign is a mistake.
        let size = size.starts_with(|first: char| first.is_ascii_digit()).then(|| size.parse::<ByteSize>());
        match size {
            Some(Ok(size)) => Ok(kind(size.0)),
            _ => Err(format!("{text:?} is not a size such as 4096, 10MiB, +1GiB or -512")),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct WriteArgs {
    /// Where in the file the bytes go, such as `4096` or `1MiB`.
    #[arg(long, value_name = "OFFSET")]
    pub(crate) at: ByteSize,
    /// The file.
    #[arg(value_parser = remote_path, add = remote_completer())]
    pub(crate) path: String,
    /// Make the file if it is missing.
    #[arg(long)]
    pub(crate) create: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ChecksumArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Read every byte and compare, instead of printing what the master knows.
    #[arg(long)]
    pub(crate) verify: bool,
}
