//! The command line of `cairn`.

mod copy;
mod logs;
mod members;
mod mount;
mod names;
mod operate;
#[cfg(test)]
mod released;

use std::convert::Infallible;

use cairn_tools::{BenchArgs, ChaosArgs, DevArgs};
use clap::{Args, Parser, Subcommand};

pub(crate) use copy::{CatArgs, ConcatArgs, CpArgs, GetArgs, HeadArgs, PutArgs, SyncArgs};
pub(crate) use logs::{AppendArgs, Place, TailArgs};
pub(crate) use members::{InviteArgs, JoinArgs, RevokeArgs};
pub(crate) use mount::{MountArgs, UmountArgs};
pub(crate) use names::{
    ChecksumArgs, ChmodArgs, ChownArgs, CleanArgs, DfArgs, DuArgs, FindArgs, KindArg, LsArgs, MkdirArgs,
    MvArgs, Paths, RestoreArgs, RmArgs, Size, TouchArgs, TruncateArgs, WriteArgs,
};
pub(crate) use operate::{
    AdminCommand, DoctorArgs, DrainArgs, FsckArgs, PublicArgs, S3KeyCommand, StatsArgs, StatusArgs,
};

pub(crate) use crate::names::class::ClassCommand;
pub(crate) use crate::names::snapshot::SnapshotCommand;
use crate::names::trash::TrashArgs;

/// Cairn: a distributed file system that loses nothing it acknowledged.
#[derive(Debug, Parser)]
#[command(name = "cairn", version, propagate_version = true, arg_required_else_help = true)]
#[command(
    after_help = "Exit codes: 0 done; 1 failed, or a check found something; 2 wrong usage, configuration, path or name; \
3 refused (exists, not empty, permission); 4 cluster not reachable or not safe to write now; 5 data unreadable."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Masters to talk to [default: $CAIRN_MASTER, the client configuration, 127.0.0.1:7400].
    #[arg(long, global = true, env = "CAIRN_MASTER", value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
    pub(crate) master: Vec<String>,
    /// As whom [default: the member whose identity is used, else this process's user]. In a closed cluster root may name others.
    #[arg(long, global = true, env = "CAIRN_USER", value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Groups asserted to the master [default: that user's groups].
    #[arg(long, global = true, env = "CAIRN_GROUPS", value_name = "NAME[,NAME…]", value_delimiter = ',')]
    pub(crate) groups: Vec<String>,
    /// What proves who you are in a closed cluster; `none` for nothing [default: what `cairn join` wrote].
    #[arg(long, global = true, env = "CAIRN_IDENTITY", value_name = "FILE")]
    pub(crate) identity: Option<std::ffi::OsString>,
    /// Take paths as they are written: `*`, `?` and `[…]` in them are characters like others.
    #[arg(long, global = true)]
    pub(crate) literal: bool,
    /// Print JSON (keys: docs/reference/json.md).
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// No progress, no notes; errors still go to stderr.
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Give an operation up after so many seconds without progress.
    #[arg(long, global = true, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) timeout: Option<u64>,
    /// Commands that only read may be told what was so long ago, such as 5s, by any master; and what is older, while none leads.
    #[arg(long, global = true, value_name = "TIME", value_parser = runtime_real::config::milliseconds)]
    pub(crate) stale: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a whole cluster in this process, to play with.
    Dev(DevArgs),
    /// Store files; a file appears when it is complete.
    Put(PutArgs),
    /// Fetch files.
    Get(GetArgs),
    /// Make one directory like another: store, fetch or copy only what changed.
    Sync(SyncArgs),
    /// Copy files and trees within the cluster, without moving their data.
    Cp(CpArgs),
    /// Make one file of several, without moving their data.
    Concat(ConcatArgs),
    /// Write files to standard output.
    Cat(CatArgs),
    /// Write the beginning of files to standard output.
    Head(HeadArgs),
    /// Write the end of a file to standard output, and what is appended to it.
    Tail(TailArgs),
    /// Append standard input to a file, record by record, beside any number of other writers.
    Append(AppendArgs),
    /// Write standard input over a part of a file.
    Write(WriteArgs),
    /// Cut files, or make them longer.
    Truncate(TruncateArgs),
    /// List a directory.
    Ls(LsArgs),
    /// Find files and directories by name, size, time and owner.
    Find(FindArgs),
    /// Make directories.
    Mkdir(MkdirArgs),
    /// Set the time of files to now; make those that are missing.
    Touch(TouchArgs),
    /// Move or rename files and trees.
    Mv(MvArgs),
    /// Move files or trees to the trash.
    Rm(RmArgs),
    /// List the trash, or bring something back from it.
    Restore(RestoreArgs),
    /// List the trash, or give up what is in it and have the space back.
    Trash(TrashArgs),
    /// Change permission bits.
    Chmod(ChmodArgs),
    /// Change owner and group.
    Chown(ChownArgs),
    /// Say on what files are kept, and with how many replicas.
    #[command(subcommand)]
    Class(ClassCommand),
    /// Keep how directories were, and read it.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Show attributes, chunks and replicas.
    Stat(Paths),
    /// Make the cluster a directory of this machine, for any program to work in.
    Mount(MountArgs),
    /// Remove a mount.
    Umount(UmountArgs),
    /// Print CRC32 checksums of stored files.
    Checksum(ChecksumArgs),
    /// Print SHA-256 checksums of stored files, as `sha256sum` does.
    Sha256sum(Paths),
    /// Sum up sizes below a path.
    Du(DuArgs),
    /// Show capacity.
    Df(DfArgs),
    /// Give back space in chunks that small and changed files share, now.
    #[command(name = "compact", visible_alias = "clean")]
    Clean(CleanArgs),
    /// Show servers, chunks, repairs and log.
    Status(StatusArgs),
    /// Show throughput, chunkservers and space, live.
    Stats(StatsArgs),
    /// Empty a chunkserver so that it can be taken away.
    Drain(DrainArgs),
    /// Change which masters there are, and who may use the S3 gateways.
    #[command(subcommand)]
    Admin(AdminCommand),
    /// Become a member of a closed cluster.
    Join(JoinArgs),
    /// Print a line with which somebody can join a closed cluster.
    Invite(InviteArgs),
    /// List who belongs to a closed cluster, and who is invited.
    Members,
    /// End somebody's membership, from their next request on.
    Revoke(RevokeArgs),
    /// List chunks that are not as they should be; changes nothing.
    Fsck(FsckArgs),
    /// Check disks, ports, limits, clock and settings of this machine's daemons, and say what to change.
    Doctor(DoctorArgs),
    /// Measure throughput beside this machine's own ceiling.
    Bench(BenchArgs),
    /// Let everything go wrong around real daemons under load, and verify all they acknowledged.
    Chaos(ChaosArgs),
    /// Print a completion script for a shell.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write manual pages of all programs into a directory.
    #[command(hide = true)]
    Man {
        /// The directory.
        directory: std::path::PathBuf,
    },
    /// Run a daemon in this process: what `chaos` and `bench` start.
    #[command(hide = true, subcommand)]
    Daemon(DaemonCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum DaemonCommand {
    /// See `cairn-master`.
    Master(bins::MasterArgs),
    /// See `cairn-chunkserver`.
    Chunkserver(bins::ChunkserverArgs),
    /// See `cairn-gateway`.
    Gateway(bins::GatewayArgs),
}

impl Command {
    /// Paths in which `*`, `?` and `[…]` stand for what is there. `ls`, `find` and `du` expand theirs into operands instead.
    pub(crate) fn patterns(&mut self) -> Option<&mut Vec<String>> {
        Some(match self {
            Command::Get(args) => &mut args.sources,
            Command::Cp(args) => &mut args.sources,
            Command::Concat(args) => &mut args.sources,
            Command::Mv(args) => &mut args.from,
            Command::Cat(args) => &mut args.paths.all,
            Command::Head(args) => &mut args.paths.all,
            Command::Rm(args) => &mut args.paths.all,
            Command::Chmod(args) => &mut args.paths.all,
            Command::Chown(args) => &mut args.paths,
            Command::Truncate(args) => &mut args.paths.all,
            Command::Stat(paths) | Command::Sha256sum(paths) => &mut paths.all,
            Command::Checksum(args) => &mut args.paths.all,
            Command::Class(
                ClassCommand::Set { paths, .. } | ClassCommand::Show(paths) | ClassCommand::Unset(paths),
            ) => &mut paths.all,
            _ => return None,
        })
    }
}

/// What `sync` needs before paths in the cluster, others may have.
pub(crate) const CLUSTER: &str = "cairn:";

/// A path in the cluster, slashes at its end and all.
fn remote_target(text: &str) -> Result<String, Infallible> {
    let path = text.strip_prefix(CLUSTER).filter(|path| path.starts_with('/'));
    Ok(path.unwrap_or(text).to_owned())
}

/// A path without slashes at its end: the master takes a path in one spelling only.
pub(crate) fn remote_path(text: &str) -> Result<String, Infallible> {
    remote_target(text).map(|path| without_slash(&path).to_owned())
}

/// `path` without slashes at its end; `/` stays.
pub(crate) fn without_slash(path: &str) -> &str {
    match path.trim_end_matches('/') {
        "" if path.starts_with('/') => "/",
        trimmed => trimmed,
    }
}

pub(crate) fn octal_mode(text: &str) -> Result<u16, String> {
    u16::from_str_radix(text, 8)
        .ok()
        .filter(|mode| *mode <= 0o7777)
        .ok_or_else(|| format!("{text:?} is not an octal mode such as 644"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn sizes_say_how_long_a_file_is_to_be() {
        for (text, size) in [
            ("10", Ok(Size::Exactly(10))),
            ("+1KiB", Ok(Size::More(1024))),
            ("-1", Ok(Size::Less(1))),
            ("", Err(())),
            ("-", Err(())),
            ("+-1", Err(())),
            ("ten", Err(())),
        ] {
            assert_eq!(text.parse::<Size>().map_err(drop), size, "{text}");
        }
    }

    #[test]
    fn options_of_find_may_have_one_dash() {
        let long = |line: &str| {
            let words = FindArgs::long_options(line.split(' ').map(Into::into));
            words.iter().map(|word| word.to_str().unwrap().to_owned()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(long("cairn find / -name x -size +1k"), "cairn find / --name x --size +1k");
        assert_eq!(long("cairn ls -name"), "cairn ls -name");
        let parsed = Cli::try_parse_from(["cairn", "find", "/a", "--size", "-1k", "--mtime", "+7"]).unwrap();
        assert!(matches!(parsed.command, Command::Find(_)));
    }

    #[test]
    fn modes_may_begin_with_a_dash() {
        for line in
            ["cairn chmod -x /a", "cairn chmod -R u+x /a", "cairn chmod 755 -R /a", "cairn chmod -R -w /a"]
        {
            let parsed = Cli::try_parse_from(line.split(' '));
            let Ok(Cli { command: Command::Chmod(args), .. }) = parsed else { panic!("{line}: {parsed:?}") };
            assert_eq!((args.recursive, args.paths.all.len()), (line.contains("-R"), 1), "{line}");
        }
    }

    #[test]
    fn slashes_at_the_end_are_dropped() {
        assert_eq!(
            ["/", "///", "/a/", "/a/b//", "/a", "a/", ""].map(without_slash),
            ["/", "/", "/a", "/a/b", "/a", "a", ""]
        );
    }
}
