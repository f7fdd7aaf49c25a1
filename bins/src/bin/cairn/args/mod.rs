//! The command line of `cairn`.

mod class;
mod comparison;
mod copy;
mod feed;
mod health;
pub(crate) mod help;
mod logs;
mod mirror;
mod mode;
mod mount;
mod names;
mod operate;
mod path_completion;
mod principals;
#[cfg(test)]
mod released;
mod s3;
mod sharing;
mod snapshot;
mod time;
mod values;

use cairn_tools::{BenchArgs, ChaosArgs, DevArgs};
use clap::{Args, Parser, Subcommand};

pub(crate) use class::ClassCommand;
pub(crate) use copy::{CatArgs, ConcatArgs, CpArgs, GetArgs, HeadArgs, PutArgs, SyncArgs};
pub(crate) use feed::{FeedCommand, WatchArgs};
pub(crate) use health::HealthArgs;
pub(crate) use logs::{AppendArgs, TailArgs, TailStart};
pub(crate) use mirror::{MirrorCommand, MirrorPair, MirrorRunArgs};
pub(crate) use mode::Mode;
pub(crate) use mount::{MountArgs, UmountArgs};
pub(crate) use names::{
    ChecksumArgs, ChmodArgs, ChownArgs, CompactArgs, DfArgs, DuArgs, FindArgs, KindArg, LsArgs, MkdirArgs,
    MvArgs, RestoreArgs, RmArgs, Size, TouchArgs, TrashArgs, TrashCommand, TruncateArgs, Units, WriteArgs,
};
pub(crate) use operate::{
    AdminCommand, DoctorArgs, DrainArgs, FsckArgs, MastersCommand, RecoverLogArgs, StatsArgs, StatusArgs,
};
pub(crate) use principals::{InviteArgs, JoinArgs, RevokeArgs};
pub(crate) use s3::{
    KeyOwner, LifecycleArgs, NewKeyArgs, PublicArgs, S3KeyCommand, ScopeArgs, VersioningArgs,
};
pub(crate) use sharing::{Entries, GetfaclArgs, QuotaCommand, SetfaclArgs};
pub(crate) use snapshot::SnapshotCommand;
pub(crate) use values::Paths;

/// Cairn: a fault-tolerant distributed file system.
#[derive(Debug, Parser)]
#[command(name = "cairn", version, propagate_version = true, arg_required_else_help = true)]
#[command(
    after_help = "Exit codes: 0 success; 1 failure, or a check found a problem; 2 invalid usage, configuration, path or name; \
            3 refused (exists, not empty, permission denied, quota exceeded); 4 cluster unreachable or unable to write safely; \
            5 data unreadable."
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
    /// Master addresses [default: $CAIRN_MASTER, then the client configuration, then 127.0.0.1:7400].
    #[arg(long, global = true, env = "CAIRN_MASTER", value_name = "ADDR[,ADDR…]", value_delimiter = ',')]
    pub(crate) master: Vec<String>,
    /// User to act as [default: the identity's user, or else this process's user]. In a secure cluster, only
    /// root can act as another user.
    #[arg(long, global = true, env = "CAIRN_USER", value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Groups to act with [default: the user's groups].
    #[arg(long, global = true, env = "CAIRN_GROUPS", value_name = "NAME[,NAME…]", value_delimiter = ',')]
    pub(crate) groups: Vec<String>,
    /// Identity file for a secure cluster, or `none` to use no identity [default: the file written by `cairn
    /// join`].
    #[arg(long, global = true, env = "CAIRN_IDENTITY", value_name = "FILE")]
    pub(crate) identity: Option<std::ffi::OsString>,
    /// Do not expand the wildcards `*`, `?` and `[…]` in paths.
    #[arg(long, global = true)]
    pub(crate) literal: bool,
    /// Print JSON (keys: docs/reference/json.md).
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Suppress progress and notices. Errors still go to stderr.
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Fail an operation after SECONDS without progress.
    #[arg(long, global = true, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) timeout: Option<u64>,
    /// Allow reads from any master, up to TIME out of date (for example 5s). While there is no leader,
    /// results may be older.
    #[arg(long, global = true, value_name = "TIME", value_parser = runtime_real::config::milliseconds)]
    pub(crate) stale: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a complete cluster in this process, for evaluation and development.
    Dev(DevArgs),
    /// Upload files. Each file appears only when it is complete.
    Put(PutArgs),
    /// Download files.
    Get(GetArgs),
    /// Synchronize two directories, copying only what changed.
    Sync(SyncArgs),
    /// Copy files and directories within the cluster, without transferring data.
    Cp(CpArgs),
    /// Concatenate files into a new file, without transferring data.
    Concat(ConcatArgs),
    /// Print files to standard output.
    Cat(CatArgs),
    /// Print the beginning of files.
    Head(HeadArgs),
    /// Print the end of a file, and optionally follow appended data.
    Tail(TailArgs),
    /// Append records from standard input to a file. Concurrent writers are safe.
    Append(AppendArgs),
    /// Overwrite part of a file with standard input.
    Write(WriteArgs),
    /// Shrink or extend files.
    Truncate(TruncateArgs),
    /// List a directory.
    Ls(LsArgs),
    /// Find files and directories by name, size, time and owner.
    Find(FindArgs),
    /// Create directories.
    Mkdir(MkdirArgs),
    /// Update modification times, and create files that do not exist.
    Touch(TouchArgs),
    /// Move or rename files and directories.
    Mv(MvArgs),
    /// Move files or directories to the trash.
    Rm(RmArgs),
    /// Restore an entry from the trash, or list the trash.
    Restore(RestoreArgs),
    /// List the trash, or empty it to reclaim space.
    Trash(TrashArgs),
    /// Change permission bits.
    Chmod(ChmodArgs),
    /// Change owner and group.
    Chown(ChownArgs),
    /// Show access control lists (ACLs).
    Getfacl(GetfaclArgs),
    /// Change access control lists, to share files with more users and groups.
    Setfacl(SetfaclArgs),
    /// Set, clear and list directory quotas.
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Manage storage classes, replica counts and erasure coding.
    #[command(subcommand)]
    Class(ClassCommand),
    /// Create, list, compare and restore directory snapshots.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Mirror a directory from another cluster, and fail over to it.
    #[command(subcommand)]
    Mirror(MirrorCommand),
    /// Enable, disable and list change feeds.
    #[command(subcommand)]
    Feed(FeedCommand),
    /// Print the changes below a directory, from its change feed.
    Watch(WatchArgs),
    /// Show attributes, chunks and replicas.
    Stat(Paths),
    /// Mount the cluster as a local file system (FUSE).
    Mount(MountArgs),
    /// Unmount a Cairn file system.
    Umount(UmountArgs),
    /// Print CRC32 checksums of stored files.
    Checksum(ChecksumArgs),
    /// Print SHA-256 checksums of stored files, as `sha256sum` does.
    Sha256sum(Paths),
    /// Show the total size of files and directories.
    Du(DuArgs),
    /// Show capacity and space usage, or the quota at a path.
    Df(DfArgs),
    /// Run compaction now, to reclaim dead space in chunks.
    #[command(name = "compact", visible_alias = "clean")]
    Compact(CompactArgs),
    /// Show the health of the cluster: servers, chunks, repairs and the operation log.
    Status(StatusArgs),
    /// Wait until the cluster, an S3 gateway and its buckets can be used; for health checks.
    ///
    /// Waits for at most `--timeout`, by default 20 seconds. Exits with 0 when all are ready, and with 4 and
    /// the reason otherwise.
    Health(HealthArgs),
    /// Show live throughput, chunkserver and space statistics.
    Stats(StatsArgs),
    /// Move all chunks off a chunkserver, so that it can be removed.
    Drain(DrainArgs),
    /// Manage masters, S3 access keys and public buckets.
    #[command(subcommand)]
    Admin(AdminCommand),
    /// Join a secure cluster with an invitation.
    Join(JoinArgs),
    /// Create an invitation with which a user or server joins a secure cluster.
    Invite(InviteArgs),
    /// List the users, servers and pending invitations of a secure cluster.
    Members,
    /// Revoke the access of a user or server, effective from its next request.
    Revoke(RevokeArgs),
    /// List missing, corrupt and under-replicated chunks. Changes nothing.
    Fsck(FsckArgs),
    /// Check the disks, ports, limits, clock and configuration of this machine's daemons, and suggest fixes.
    Doctor(DoctorArgs),
    /// Benchmark a temporary cluster against this machine's baseline.
    Bench(BenchArgs),
    /// Inject faults into a temporary cluster under load, and verify all acknowledged operations.
    Chaos(ChaosArgs),
    /// Print a completion script for a shell.
    Completions {
        /// Shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages of all programs into a directory.
    #[command(hide = true)]
    Man {
        /// Output directory.
        directory: std::path::PathBuf,
    },
    /// Run a daemon in this process; used by `chaos` and `bench`.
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
    /// Returns the paths in which to expand wildcards. `ls`, `find` and `du` expand theirs into operands
    /// instead.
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
            Command::Getfacl(args) => &mut args.paths.all,
            Command::Setfacl(args) => &mut args.paths.all,
            Command::Quota(QuotaCommand::Set { paths, .. } | QuotaCommand::Clear { paths, .. }) => {
                &mut paths.all
            }
            Command::Truncate(args) => &mut args.paths.all,
            Command::Stat(paths) | Command::Sha256sum(paths) => &mut paths.all,
            Command::Checksum(args) => &mut args.paths.all,
            Command::Class(
                ClassCommand::Set { paths, .. } | ClassCommand::Show(paths) | ClassCommand::Unset(paths),
            ) => &mut paths.all,
            _ => return None,
        })
    }

    /// Returns whether the command has no effect other than its output.
    pub(crate) fn only_prints(&self) -> bool {
        match self {
            Command::Cat(_)
            | Command::Head(_)
            | Command::Tail(_)
            | Command::Ls(_)
            | Command::Find(_)
            | Command::Stat(_)
            | Command::Getfacl(_)
            | Command::Quota(QuotaCommand::List { .. })
            | Command::Class(ClassCommand::Show(_) | ClassCommand::List)
            | Command::Snapshot(SnapshotCommand::List { .. } | SnapshotCommand::Diff { .. })
            | Command::Mirror(MirrorCommand::Status)
            | Command::Feed(FeedCommand::List)
            | Command::Watch(_)
            | Command::Du(_)
            | Command::Df(_)
            | Command::Completions { .. } => true,
            Command::Get(args) => args.target == "-",
            Command::Restore(args) => args.entry.is_none(),
            Command::Checksum(args) => !args.verify,
            Command::Status(args) => !args.wait,
            Command::Stats(args) => args.html.as_ref().is_none_or(|file| file.as_os_str() == "-"),
            _ => false,
        }
    }

    /// Returns whether the command is safe with stale reads: they cannot cause it to change the cluster or to
    /// delete anything.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(
            self,
            Command::Ls(_)
                | Command::Stat(_)
                | Command::Find(_)
                | Command::Du(_)
                | Command::Getfacl(_)
                | Command::Quota(QuotaCommand::List { .. })
                | Command::Cat(_)
                | Command::Head(_)
                | Command::Get(_)
                | Command::Checksum(_)
                | Command::Sha256sum(_)
                | Command::Class(ClassCommand::Show(_) | ClassCommand::List)
        )
    }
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
    fn truncate_sizes_parse_as_absolute_or_relative() {
        for (text, size) in [
            ("10", Ok(Size::Exactly(10))),
            ("+1KiB", Ok(Size::GrowBy(1024))),
            ("-1", Ok(Size::ShrinkBy(1))),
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
}
