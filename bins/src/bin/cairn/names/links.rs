//! One rule for symbolic links: those that are named are followed, those in trees are kept (docs/cli.md#symbolic-links).

use std::collections::BTreeMap;

use anyhow::Result;
use runtime_real::client::Cluster;

use super::join;
use crate::args::{CLUSTER, ClassCommand, Command, SnapshotCommand, without_slash};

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

/// Puts in the place of each path where its links lead. With `ends` the last names are looked at, else the directories before them: patterns are
/// expanded in between.
pub(crate) async fn follow(cluster: &Cluster, command: &mut Command, ends: bool) -> Result<()> {
    let mut known: BTreeMap<String, String> = BTreeMap::new();
    for (named, last) in named(command) {
        let (prefix, path) = named.split_at(if named.starts_with(CLUSTER) { CLUSTER.len() } else { 0 });
        let (path, slashes) = path.split_at(without_slash(path).len());
        let Some((directory, name)) = path.rsplit_once('/').filter(|_| path.starts_with('/')) else {
            continue;
        };
        let real = match ends {
            true if last == Last::Followed => cluster.real_path(path).await?,
            false if !directory.is_empty() => {
                if !known.contains_key(directory) {
                    known.insert(directory.to_owned(), cluster.real_path(directory).await?);
                }
                if known[directory] == directory {
                    continue;
                }
                join(&known[directory], name)
            }
            _ => continue,
        };
        if real != path {
            *named = format!("{prefix}{real}{slashes}");
        }
    }
    Ok(())
}
