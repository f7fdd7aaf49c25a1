//! Which symbolic links a command follows in its arguments. Links in the middle of a path are always
//! followed. For the last component, each command does what the POSIX tool of the same name does. Links
//! inside a tree are never followed.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_core::error::ClientError;
use runtime_real::client::{Cluster, FileKind, FileStatus};

use super::pattern;
use crate::args::{ClassCommand, Command, CpArgs, QuotaCommand, SnapshotCommand};
use crate::operand::Operand;
use crate::paths::{CLUSTER_PREFIX, join, without_slash};

/// Whether a symbolic link in the last component of a path is followed.
#[derive(Clone, Copy, PartialEq)]
enum LastLink {
    Follow,
    /// Followed unless the link is dangling, so that nothing is created at a place that the user did not
    /// name.
    FollowIfPresent,
    /// Followed only if the link leads to a directory.
    FollowIfDirectory,
    /// Not followed: the command acts on the link itself, or resolves it on each access.
    NoFollow,
}

/// Returns the cluster paths that a command names, each with its rule for the last component.
fn path_arguments(command: &mut Command) -> Vec<(&mut String, LastLink)> {
    use LastLink::{Follow, FollowIfPresent, NoFollow};
    fn all(paths: &mut [String], rule: LastLink) -> Vec<(&mut String, LastLink)> {
        paths.iter_mut().map(|path| (path, rule)).collect()
    }
    fn with_target<'a>(
        mut paths: Vec<(&'a mut String, LastLink)>,
        target: &'a mut String,
        rule: LastLink,
    ) -> Vec<(&'a mut String, LastLink)> {
        paths.push((target, rule));
        paths
    }
    match command {
        Command::Put(args) => vec![(&mut args.target, FollowIfPresent)],
        Command::Get(args) => all(&mut args.sources, NoFollow),
        // `resolve` decides about the target, which depends on the source.
        Command::Cp(args) => with_target(all(&mut args.sources, NoFollow), &mut args.target, NoFollow),
        Command::Concat(args) => {
            with_target(all(&mut args.sources, NoFollow), &mut args.target, FollowIfPresent)
        }
        Command::Mv(args) => {
            // As in POSIX, a trailing slash means the directory.
            let rule = if args.to.ends_with('/') { Follow } else { NoFollow };
            with_target(all(&mut args.from, NoFollow), &mut args.to, rule)
        }
        Command::Sync(args) => {
            let sides = [&mut args.source, &mut args.target];
            sides
                .into_iter()
                .filter(|side| side.starts_with(CLUSTER_PREFIX))
                .map(|side| (side, Follow))
                .collect()
        }
        Command::Append(args) => vec![(&mut args.path, NoFollow)],
        Command::Write(args) => vec![(&mut args.path, NoFollow)],
        Command::Tail(args) => vec![(&mut args.path, NoFollow)],
        Command::Mkdir(args) => {
            all(&mut args.paths.all, if args.parents { FollowIfPresent } else { NoFollow })
        }
        Command::Chown(args) => {
            let rule = |path: &str| if args.recursive && !path.ends_with('/') { NoFollow } else { Follow };
            args.paths.iter_mut().map(|path| (rule(path), path)).map(|(rule, path)| (path, rule)).collect()
        }
        Command::Touch(args) => all(&mut args.paths.all, Follow),
        Command::Df(args) => all(args.path.as_mut_slice(), Follow),
        Command::Quota(QuotaCommand::List { path, .. }) => all(path.as_mut_slice(), Follow),
        Command::Snapshot(command) => match command {
            SnapshotCommand::List { path } => all(path.as_mut_slice(), Follow),
            SnapshotCommand::Create { path, .. }
            | SnapshotCommand::Delete { path, .. }
            | SnapshotCommand::Restore { path, .. }
            | SnapshotCommand::Rename { path, .. }
            | SnapshotCommand::Diff { path, .. }
            | SnapshotCommand::Keep { path, .. } => vec![(path, Follow)],
        },
        command => {
            let is_followed = matches!(
                command,
                Command::Chmod(_)
                    | Command::Getfacl(_)
                    | Command::Setfacl(_)
                    | Command::Quota(_)
                    | Command::Class(
                        ClassCommand::Set { .. } | ClassCommand::Show(_) | ClassCommand::Unset(_)
                    )
            );
            let rule = if is_followed { Follow } else { NoFollow };
            command.patterns().map_or_else(Vec::new, |paths| all(paths, rule))
        }
    }
}

/// Resolves the paths of one command.
struct Resolver<'a> {
    cluster: &'a Cluster,
    /// Whether the command changes something, and so must not follow a link that another user may have
    /// planted.
    is_mutating: bool,
    /// Whether patterns are expanded.
    expands_patterns: bool,
    /// The real path of each parent directory seen so far.
    real_parents: BTreeMap<String, String>,
}

impl Resolver<'_> {
    async fn real_path(&self, path: &str) -> Result<String, ClientError> {
        if self.is_mutating {
            self.cluster.trusted_path(path).await
        } else {
            self.cluster.real_path(path).await
        }
    }

    /// Returns `path` with links resolved in all components but the last.
    async fn resolve_parent(&mut self, path: &str) -> Result<String> {
        let parent = path.rsplit_once('/').filter(|(parent, _)| parent.starts_with('/'));
        let Some((directory, name)) = parent else { return Ok(path.to_owned()) };
        if !self.real_parents.contains_key(directory) {
            let real = self.real_path(directory).await?;
            self.real_parents.insert(directory.to_owned(), real);
        }
        let real_parent = &self.real_parents[directory];
        if real_parent == directory {
            return Ok(path.to_owned());
        }
        let unchanged_components = common_suffix(real_parent, directory);
        if self.expands_patterns
            && real_parent.rsplit('/').skip(unchanged_components).any(pattern::is_pattern)
        {
            let text = format!(
                "{directory} resolves to {real_parent}, which would be treated as a pattern; use --literal"
            );
            return Err(usage(text));
        }
        Ok(join(real_parent, name))
    }

    /// Resolves the last component of `path`, if `rule` calls for it.
    async fn follow(&self, path: &str, rule: LastLink) -> Result<String> {
        let real = match (rule, path.starts_with('/')) {
            (LastLink::NoFollow, _) | (_, false) => return Ok(path.to_owned()),
            (LastLink::FollowIfDirectory, _) => match self.real_path(path).await {
                // A loop of links leads to no directory.
                Err(ClientError::Master(_)) if !self.is_mutating => return Ok(path.to_owned()),
                real => real?,
            },
            _ => self.real_path(path).await?,
        };
        if rule == LastLink::Follow || real == path {
            return Ok(real);
        }
        let is_followed = match self.cluster.stat(&real).await {
            Ok(status) => status.directory || rule == LastLink::FollowIfPresent,
            Err(ClientError::Master(_)) => false,
            Err(error) => return Err(error.into()),
        };
        Ok(if is_followed { real } else { path.to_owned() })
    }

    /// Expands the arguments of `ls`, `find` or `du` into operands.
    async fn operands(&mut self, arguments: &[String], rule: LastLink) -> Result<Vec<Operand>> {
        let mut operands = Vec::new();
        for argument in arguments {
            let typed = without_slash(argument);
            let resolved = self.resolve_parent(typed).await?;
            let mut paths = vec![format!("{resolved}{}", &argument[typed.len()..])];
            if self.expands_patterns {
                pattern::expand(self.cluster, &mut paths).await?;
            }
            strip_slashes(&mut paths);
            for path in paths {
                // Only the components that links did not change can hold a pattern.
                let unchanged_components = common_suffix(&resolved, typed);
                let display = match () {
                    () if resolved == typed => path.clone(),
                    () if path == resolved => typed.to_owned(),
                    () => format!(
                        "{}{}",
                        split_suffix(typed, unchanged_components).0,
                        split_suffix(&path, unchanged_components).1
                    ),
                };
                // A slash at the end means the directory that a link leads to.
                let has_slash = argument.len() > typed.len();
                let real =
                    self.follow(&path, if has_slash { LastLink::FollowIfDirectory } else { rule }).await?;
                let display = if has_slash && real != path { display + "/" } else { display };
                operands.push(Operand { display, path: real });
            }
        }
        Ok(operands)
    }

    /// How `cp` treats a target that is a link. It writes a file through it, but a copied link or directory
    /// never replaces what it leads to.
    async fn cp_target_rule(&self, args: &CpArgs) -> LastLink {
        let ([source], true) = (&args.sources[..], args.recursive) else { return LastLink::FollowIfPresent };
        let status = self.cluster.stat(without_slash(source)).await;
        if args.target.ends_with('/')
            || status.is_ok_and(|status| !status.directory && status.kind != FileKind::Link)
        {
            LastLink::FollowIfPresent
        } else if args.no_target_directory {
            LastLink::NoFollow
        } else {
            LastLink::FollowIfDirectory
        }
    }

    /// Applies [`Resolver::follow`] to an argument, which keeps its prefix and its trailing slashes.
    async fn follow_argument(&self, argument: &mut String, rule: LastLink) -> Result<()> {
        if let Some((prefix, path, slashes)) = split_argument(argument) {
            *argument = format!("{prefix}{}{slashes}", self.follow(path, rule).await?);
        }
        Ok(())
    }
}

/// Returns what `link` leads to, if anything. The link is about to be moved or copied to `to`, so this fails
/// if it would replace that very file.
pub(crate) async fn link_target(cluster: &Cluster, link: &str, to: &str) -> Result<Option<FileStatus>> {
    match cluster.stat_target(link).await {
        Ok(target) if target.path == to => {
            Err(usage(format!("{link}: is a link to {to}, and cannot replace it")))
        }
        Ok(target) => Ok(Some(target)),
        Err(ClientError::Master(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The number of components at the end that two paths share.
fn common_suffix(one: &str, other: &str) -> usize {
    one.rsplit('/').zip(other.rsplit('/')).take_while(|(one, other)| one == other).count()
}

/// Splits a path before the slash that begins its last `count` components.
fn split_suffix(path: &str, count: usize) -> (&str, &str) {
    path.split_at(path.rmatch_indices('/').take(count).last().map_or(path.len(), |(at, _)| at))
}

/// Resolves the links in a command's paths and, unless `literal` is set, expands their wildcards.
pub(crate) async fn resolve(cluster: &Cluster, command: &mut Command, literal: bool) -> Result<()> {
    if has_invalid_arguments(command) {
        return Ok(());
    }
    let is_mutating = !command.only_reads();
    let mut resolver =
        Resolver { cluster, is_mutating, expands_patterns: !literal, real_parents: BTreeMap::new() };
    let paths_to_list = match command {
        Command::Ls(args) if !args.long && !args.directory => {
            Some((&mut args.paths, LastLink::FollowIfDirectory))
        }
        Command::Ls(args) => Some((&mut args.paths, LastLink::NoFollow)),
        Command::Find(args) => Some((&mut args.paths, LastLink::NoFollow)),
        Command::Du(args) => Some((&mut args.paths, LastLink::NoFollow)),
        _ => None,
    };
    if let Some((paths, rule)) = paths_to_list {
        paths.operands = resolver.operands(&paths.all, rule).await?;
        return Ok(());
    }
    resolver.expands_patterns &= command.patterns().is_some();
    for (argument, _) in path_arguments(command) {
        if let Some((prefix, path, slashes)) = split_argument(argument) {
            *argument = format!("{prefix}{}{slashes}", resolver.resolve_parent(path).await?);
        }
    }
    let matched = match command.patterns() {
        Some(paths) if resolver.expands_patterns => pattern::expand(cluster, paths).await?,
        _ => BTreeSet::new(),
    };
    for (argument, rule) in path_arguments(command) {
        // The user did not name what a pattern matched: it may be a link that another user has put there.
        if !matched.contains(argument.as_str()) {
            resolver.follow_argument(argument, rule).await?;
        }
    }
    match command {
        Command::Rm(args) => {
            strip_slashes(&mut args.paths.all);
            args.matched = matched;
        }
        Command::Mkdir(args) => strip_slashes(&mut args.paths.all),
        Command::Touch(args) => strip_slashes(&mut args.paths.all),
        Command::Cp(args) => {
            args.matched = matched;
            let rule = resolver.cp_target_rule(args).await;
            resolver.follow_argument(&mut args.target, rule).await?;
        }
        command => command.patterns().into_iter().for_each(|paths| strip_slashes(paths)),
    }
    Ok(())
}

/// The master accepts no trailing slashes. They matter only until patterns and links are resolved.
fn strip_slashes(paths: &mut [String]) {
    paths.iter_mut().for_each(|path| path.truncate(without_slash(path).len()));
}

/// Returns whether the command will fail on its arguments alone. A typing error should be reported without
/// waiting for a master.
fn has_invalid_arguments(command: &Command) -> bool {
    let is_missing = |local: &String| local != "-" && std::fs::symlink_metadata(local).is_err();
    match command {
        Command::Chown(args) => matches!(&*args.owner, "" | ":"),
        Command::Put(args) => args.sources.iter().all(is_missing),
        Command::Sync(args) => !args.source.starts_with(CLUSTER_PREFIX) && is_missing(&args.source),
        _ => false,
    }
}

/// Splits a cluster path argument into its `cairn:` prefix, the path, and its trailing slashes.
fn split_argument(argument: &str) -> Option<(&str, &str, &str)> {
    let (prefix, path) =
        argument.split_at(if argument.starts_with(CLUSTER_PREFIX) { CLUSTER_PREFIX.len() } else { 0 });
    let (path, slashes) = path.split_at(without_slash(path).len());
    path.starts_with('/').then_some((prefix, path, slashes))
}
