//! One rule for symbolic links: those that are named are followed, those in trees are kept (docs/reference/cli.md).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use bins::exit::usage;
use runtime_real::client::Cluster;

use super::{join, pattern};
use crate::args::{CLUSTER, ClassCommand, Command, SnapshotCommand, without_slash};
use crate::connect::only_reads;

/// Whether the last name of a path is followed, too.
#[derive(Clone, Copy, PartialEq)]
enum Last {
    Followed,
    /// The command is about the name itself, or follows it for itself each time that it reads.
    Kept,
}

/// The paths in the cluster that a command names.
fn named(command: &mut Command) -> Vec<(&mut String, Last)> {
    use Last::{Followed, Kept};
    fn all(paths: &mut [String], last: Last) -> Vec<(&mut String, Last)> {
        paths.iter_mut().map(|path| (path, last)).collect()
    }
    fn and<'a>(
        mut paths: Vec<(&'a mut String, Last)>,
        target: &'a mut String,
        last: Last,
    ) -> Vec<(&'a mut String, Last)> {
        paths.push((target, last));
        paths
    }
    match command {
        Command::Put(args) => vec![(&mut args.target, Followed)],
        Command::Get(args) => all(&mut args.sources, Kept),
        Command::Cp(args) => and(all(&mut args.sources, Kept), &mut args.target, Followed),
        Command::Concat(args) => and(all(&mut args.sources, Kept), &mut args.target, Followed),
        Command::Mv(args) => {
            // As everywhere, a slash at the end means the directory.
            let last = if args.to.ends_with('/') { Followed } else { Kept };
            and(all(&mut args.from, Kept), &mut args.to, last)
        }
        Command::Sync(args) => {
            let sides = [&mut args.source, &mut args.target];
            sides.into_iter().filter(|side| side.starts_with(CLUSTER)).map(|side| (side, Followed)).collect()
        }
        Command::Append(args) => vec![(&mut args.path, Kept)],
        Command::Write(args) => vec![(&mut args.path, Kept)],
        Command::Tail(args) => vec![(&mut args.path, Kept)],
        Command::Mkdir(args) => all(&mut args.paths.all, if args.parents { Followed } else { Kept }),
        Command::Touch(args) => all(&mut args.paths.all, Followed),
        Command::Snapshot(command) => match command {
            SnapshotCommand::List { path } => all(path.as_mut_slice(), Followed),
            SnapshotCommand::Create { path, .. }
            | SnapshotCommand::Delete { path, .. }
            | SnapshotCommand::Restore { path, .. }
            | SnapshotCommand::Rename { path, .. }
            | SnapshotCommand::Diff { path, .. }
            | SnapshotCommand::Keep { path, .. } => vec![(path, Followed)],
        },
        command => {
            let is_followed = matches!(
                command,
                Command::Ls(_)
                    | Command::Find(_)
                    | Command::Du(_)
                    | Command::Chmod(_)
                    | Command::Chown(_)
                    | Command::Class(
                        ClassCommand::Set { .. } | ClassCommand::Show(_) | ClassCommand::Unset(_)
                    )
            );
            let last = if is_followed { Followed } else { Kept };
            command.patterns().map_or_else(Vec::new, |paths| all(paths, last))
        }
    }
}

/// Puts in the place of each path where its links lead, and of each pattern what it matches, unless paths are `literal`.
pub(crate) async fn resolve(cluster: &Cluster, command: &mut Command, literal: bool) -> Result<()> {
    if is_refused_anyway(command) {
        return Ok(());
    }
    let changes = !only_reads(command);
    let real = async |path: &str| match changes {
        true => cluster.trusted_path(path).await,
        false => cluster.real_path(path).await,
    };
    let expands = !literal && command.patterns().is_some();
    let mut known: BTreeMap<String, String> = BTreeMap::new();
    for (named, _) in named(command) {
        let Some((prefix, path, slashes)) = parts(named) else { continue };
        let Some((directory, name)) = path.rsplit_once('/').filter(|(directory, _)| !directory.is_empty())
        else {
            continue;
        };
        if !known.contains_key(directory) {
            known.insert(directory.to_owned(), real(directory).await?);
        }
        let there = &known[directory];
        if there == directory {
            continue;
        }
        let own =
            there.rsplit('/').zip(directory.rsplit('/')).take_while(|(one, other)| one == other).count();
        if expands && there.rsplit('/').skip(own).any(pattern::is_pattern) {
            let text =
                format!("{directory} leads to {there}, which would be taken for a pattern: give --literal");
            return Err(usage(text));
        }
        *named = format!("{prefix}{}{slashes}", join(there, name));
    }
    let matched = match command.patterns().filter(|_| expands) {
        Some(paths) => pattern::expand(cluster, paths).await?,
        None => BTreeSet::new(),
    };
    for (named, last) in named(command) {
        // Nobody has named what a pattern matched: it may be a link that somebody has put there.
        let is_followed = last == Last::Followed && !(changes && matched.contains(named.as_str()));
        if let Some((prefix, path, slashes)) = parts(named).filter(|_| is_followed) {
            *named = format!("{prefix}{}{slashes}", real(path).await?);
        }
    }
    if let Command::Rm(args) = command {
        args.matched = matched;
    }
    Ok(())
}

/// Whether a command ends before it asks a master: nobody is to wait for one to hear of a typing error.
fn is_refused_anyway(command: &Command) -> bool {
    let is_missing = |local: &String| local != "-" && std::fs::symlink_metadata(local).is_err();
    match command {
        Command::Chown(args) => matches!(&*args.owner, "" | ":"),
        Command::Put(args) => args.sources.iter().all(is_missing),
        Command::Sync(args) => !args.source.starts_with(CLUSTER) && is_missing(&args.source),
        _ => false,
    }
}

/// What stands before a path in the cluster, it, and the slashes behind it.
fn parts(named: &str) -> Option<(&str, &str, &str)> {
    let (prefix, path) = named.split_at(if named.starts_with(CLUSTER) { CLUSTER.len() } else { 0 });
    let (path, slashes) = path.split_at(without_slash(path).len());
    path.starts_with('/').then_some((prefix, path, slashes))
}
