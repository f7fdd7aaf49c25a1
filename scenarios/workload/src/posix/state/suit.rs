//! Adapts generated operations to the state of the model, so that most of them act on files that exist.

use super::{Node, SNAPSHOTS, State};
use crate::posix::{HELD, NOTHING, PosixOp};

impl State {
    /// Adapts a generated operation to the current state, replacing missing paths with existing ones.
    pub fn suit(&self, posix_op: &PosixOp) -> PosixOp {
        let is_file = |node: &Node| node.contents().is_some();
        let mut posix_op = posix_op.clone();
        match &mut posix_op {
            PosixOp::Edit { file, .. } | PosixOp::ReadHeld { file, .. } => self.held_or_near(file, is_file),
            PosixOp::Append { file, .. } | PosixOp::Hold { file } => self.near(file, is_file),
            PosixOp::Touch { path, .. } => self.near(path, |node| !node.is_directory()),
            PosixOp::Exchange { first, second } => {
                self.near(first, |_| true);
                self.near(second, |_| true);
            }
            PosixOp::Store { path, .. } | PosixOp::Make { path, .. } => self.place(path),
            PosixOp::Link { file, to } => {
                self.held_or_near(file, |node| !node.is_directory());
                self.place(to);
            }
            PosixOp::Unlink { path, .. }
            | PosixOp::Delete { path, .. }
            | PosixOp::DeleteWithSnapshots { path, .. }
            | PosixOp::Mode { path, .. }
            | PosixOp::Xattr { path, .. } => self.near(path, |_| true),
            PosixOp::Move { from, to, .. } | PosixOp::Rename { from, to, .. } => {
                self.near(from, |_| true);
                self.place(to);
                // Sometimes rename onto another hard link of the same file, which is a special case.
                let twin =
                    self.names.iter().find(|(path, id)| *path != from && self.names.get(from) == Some(id));
                if let Some((twin, _)) = twin.filter(|_| number(to, 2) == Some(0)) {
                    to.clone_from(twin);
                }
            }
            PosixOp::Concat { sources, past, to, .. } => {
                sources.iter_mut().for_each(|source| self.near(source, is_file));
                if let Some(first) = sources.first_mut().filter(|_| *past) {
                    self.pick_snapshot_file(first);
                }
                self.place(to);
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
                    self.near(directory, Node::is_directory);
                }
            }
            PosixOp::DropSnapshot { directory, name }
            | PosixOp::RenameSnapshot { directory, name, .. }
            | PosixOp::RestoreSnapshot { directory, name, .. } => {
                let all: Vec<(&str, &String)> = self
                    .snapshots()
                    .flat_map(|(path, all)| all.keys().map(move |name| (path, name)))
                    .collect();
                if let Some((path, one)) = number(name, all.len()).map(|number| all[number]) {
                    (*directory, *name) = (path.into(), one.clone());
                }
            }
            PosixOp::Open { file, then } => {
                self.near(file, is_file);
                then.iter_mut().for_each(|posix_op| *posix_op = self.suit(posix_op));
            }
            PosixOp::Clean { .. } | PosixOp::Look | PosixOp::EndLease { .. } => {}
        }
        posix_op
    }

    /// Like `near`, but a path that stands for a held file becomes a handle.
    fn held_or_near(&self, path: &mut String, is: impl Fn(&Node) -> bool) {
        if path.starts_with(HELD) && self.handles().next().is_some() {
            choose(path, &self.handles().collect::<Vec<_>>());
        } else {
            self.near(path, is);
        }
    }

    /// Replaces a path that stands for a held file with one of that file's names.
    fn name_held(&self, path: &mut String) {
        if path.starts_with(HELD) {
            choose(path, &self.handles().filter_map(|handle| self.name_of(handle)).collect::<Vec<_>>());
        }
    }

    fn near(&self, path: &mut String, is: impl Fn(&Node) -> bool) {
        self.name_held(path);
        let fits = |path: &&String| !path.is_empty() && self.node(path).is_some_and(&is);
        if !fits(&&*path) {
            choose(path, &self.names.keys().filter(fits).collect::<Vec<_>>());
        }
    }

    /// Moves a target path into the working directory if its parent does not exist.
    fn place(&self, path: &mut String) {
        self.name_held(path);
        if self.check_parent(path).is_err()
            && let Some((_, name)) = path.rsplit_once('/')
        {
            *path = format!("/{name}");
        }
    }

    fn pick_snapshot_file(&self, path: &mut String) {
        let mut all = Vec::new();
        for (directory, snapshots) in self.snapshots() {
            for (name, past) in snapshots {
                let files = past.state.below(&past.directory);
                let files =
                    files.filter(|(path, _)| past.state.node(path).is_some_and(|n| n.contents().is_some()));
                let here = format!("{directory}{SNAPSHOTS}{name}");
                all.extend(files.map(|(path, _)| format!("{here}{}", &path[past.directory.len()..])));
            }
        }
        choose(path, &all.iter().collect::<Vec<_>>());
    }
}

/// Replaces `path` with an element of `from`, chosen by its hash. Does nothing if `from` is empty or `path`
/// is meant not to exist.
fn choose(path: &mut String, from: &[&String]) {
    if let Some(number) = number(path, from.len()) {
        path.clone_from(from[number]);
    }
}

fn number(name: &str, of: usize) -> Option<usize> {
    let is_meant = !name.starts_with(NOTHING) && of > 0;
    is_meant.then(|| crc32fast::hash(name.as_bytes()) as usize % of)
}
