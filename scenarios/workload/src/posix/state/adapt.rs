//! Adapts generated operations to the state of the model, so that most of them act on files that exist.

use super::{Node, SNAPSHOTS, State};
use crate::posix::{HELD_PREFIX, MISSING_PREFIX, PosixOp};

impl State {
    /// Adapts a generated operation to the current state, replacing missing paths with existing ones.
    pub fn adapt(&self, posix_op: &PosixOp) -> PosixOp {
        let is_file = |node: &Node| node.contents().is_some();
        let mut posix_op = posix_op.clone();
        match &mut posix_op {
            PosixOp::Edit { file, .. } | PosixOp::ReadHeld { file, .. } => {
                self.adapt_handle_or_source(file, is_file)
            }
            PosixOp::Append { file, .. } | PosixOp::Hold { file } => self.adapt_source(file, is_file),
            PosixOp::Touch { path, .. } => self.adapt_source(path, |node| !node.is_directory()),
            PosixOp::Exchange { first, second } => {
                self.adapt_source(first, |_| true);
                self.adapt_source(second, |_| true);
            }
            PosixOp::Store { path, .. } | PosixOp::Make { path, .. } => self.adapt_target(path),
            PosixOp::Link { file, to } => {
                self.adapt_handle_or_source(file, |node| !node.is_directory());
                self.adapt_target(to);
            }
            PosixOp::Unlink { path, .. }
            | PosixOp::Delete { path, .. }
            | PosixOp::DeleteWithSnapshots { path, .. }
            | PosixOp::Mode { path, .. }
            | PosixOp::Xattr { path, .. } => self.adapt_source(path, |_| true),
            PosixOp::Move { from, to, .. } | PosixOp::Rename { from, to, .. } => {
                self.adapt_source(from, |_| true);
                self.adapt_target(to);
                // Sometimes rename onto another hard link of the same file, which is a special case.
                let other_link =
                    self.names.iter().find(|(path, id)| *path != from && self.names.get(from) == Some(id));
                if let Some((other_link, _)) = other_link
                    && hash_index(to, 2) == Some(0)
                {
                    to.clone_from(other_link);
                }
            }
            PosixOp::Concat { sources, past, to, .. } => {
                sources.iter_mut().for_each(|source| self.adapt_source(source, is_file));
                if *past && let Some(first) = sources.first_mut() {
                    self.pick_snapshot_file(first);
                }
                self.adapt_target(to);
            }
            PosixOp::Restore { path } => {
                let deleted: Vec<&String> = self.trash.iter().map(|(path, _)| path).collect();
                choose(path, &deleted);
            }
            PosixOp::Snapshot { directory, .. }
            | PosixOp::MakeUnnamed { directory }
            | PosixOp::Quota { directory, .. }
            | PosixOp::Usage { directory } => {
                if !directory.is_empty() {
                    self.adapt_source(directory, Node::is_directory);
                }
            }
            PosixOp::DropSnapshot { directory, name }
            | PosixOp::RenameSnapshot { directory, name, .. }
            | PosixOp::RestoreSnapshot { directory, name, .. } => {
                let all: Vec<(&str, &String)> = self
                    .snapshots()
                    .flat_map(|(path, all)| all.keys().map(move |name| (path, name)))
                    .collect();
                if let Some((path, chosen)) = hash_index(name, all.len()).map(|number| all[number]) {
                    (*directory, *name) = (path.into(), chosen.clone());
                }
            }
            PosixOp::Open { file, then } => {
                self.adapt_source(file, is_file);
                then.iter_mut().for_each(|posix_op| *posix_op = self.adapt(posix_op));
            }
            PosixOp::Clean { .. } | PosixOp::Look | PosixOp::EndLease { .. } => {}
        }
        posix_op
    }

    /// Like `adapt_source`, but a path that stands for a held file becomes a handle.
    fn adapt_handle_or_source(&self, path: &mut String, is_suitable: impl Fn(&Node) -> bool) {
        if path.starts_with(HELD_PREFIX) && self.handles().next().is_some() {
            choose(path, &self.handles().collect::<Vec<_>>());
        } else {
            self.adapt_source(path, is_suitable);
        }
    }

    /// Replaces a path that stands for a held file with one of that file's names.
    fn resolve_held_name(&self, path: &mut String) {
        if path.starts_with(HELD_PREFIX) {
            choose(path, &self.handles().filter_map(|handle| self.name_of(handle)).collect::<Vec<_>>());
        }
    }

    fn adapt_source(&self, path: &mut String, is_suitable: impl Fn(&Node) -> bool) {
        self.resolve_held_name(path);
        let fits = |path: &&String| !path.is_empty() && self.node(path).is_some_and(&is_suitable);
        if !fits(&&*path) {
            choose(path, &self.names.keys().filter(fits).collect::<Vec<_>>());
        }
    }

    /// Moves a target path into the working directory if its parent does not exist.
    fn adapt_target(&self, path: &mut String) {
        self.resolve_held_name(path);
        if self.check_parent(path).is_err()
            && let Some((_, name)) = path.rsplit_once('/')
        {
            *path = format!("/{name}");
        }
    }

    fn pick_snapshot_file(&self, path: &mut String) {
        let mut all = Vec::new();
        for (directory, snapshots) in self.snapshots() {
            for (name, snapshot_state) in snapshots {
                let files = snapshot_state.state.below(&snapshot_state.directory);
                let files = files.filter(|(path, _)| {
                    snapshot_state.state.node(path).is_some_and(|n| n.contents().is_some())
                });
                let snapshot_path = format!("{directory}{SNAPSHOTS}{name}");
                all.extend(
                    files.map(|(path, _)| {
                        format!("{snapshot_path}{}", &path[snapshot_state.directory.len()..])
                    }),
                );
            }
        }
        choose(path, &all.iter().collect::<Vec<_>>());
    }
}

/// Replaces `path` with an element of `from`, chosen by its hash. Does nothing if `from` is empty or `path`
/// is meant not to exist.
fn choose(path: &mut String, from: &[&String]) {
    if let Some(number) = hash_index(path, from.len()) {
        path.clone_from(from[number]);
    }
}

fn hash_index(name: &str, count: usize) -> Option<usize> {
    let may_exist = !name.starts_with(MISSING_PREFIX) && count > 0;
    may_exist.then(|| crc32fast::hash(name.as_bytes()) as usize % count)
}
