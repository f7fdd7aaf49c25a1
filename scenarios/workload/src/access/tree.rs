//! The model of the access workload's directory tree. It decides whether an operation is allowed, and what
//! the tree looks like afterwards.

use std::collections::BTreeMap;

use cairn_core::message::Identity;

use super::model::{Kind, READ, Rights, SEARCH, SET_GROUP_ID, WRITE, is_root};
use super::{Action, Creation, Use};

/// The nodes by path. The top directory has the empty path, and all others begin with `/`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Tree(pub(super) BTreeMap<String, (Kind, Rights)>);

/// The paths on which an operation acts.
#[derive(Debug)]
pub(super) struct Paths {
    pub(super) target: String,
    /// The free name that a creation or a rename uses.
    pub(super) new: String,
}

pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn is_within(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Default for Tree {
    fn default() -> Tree {
        Tree(BTreeMap::from([(String::new(), (Kind::Directory, Rights::plain("root", "root", 0o777)))]))
    }
}

impl Tree {
    pub(super) fn rights(&self, path: &str) -> &Rights {
        &self.0[path].1
    }

    /// Returns the paths of a directory's entries.
    pub(super) fn entries<'a>(&'a self, directory: &'a str) -> impl Iterator<Item = &'a String> {
        self.0.keys().filter(move |path| !path.is_empty() && parent(path) == directory)
    }

    fn select(&self, number: u32, is_suitable: impl Fn(&str, Kind) -> bool) -> Option<String> {
        let candidates: Vec<_> = self.0.iter().filter(|(path, (kind, _))| is_suitable(path, *kind)).collect();
        candidates.get((number as usize).checked_rem(candidates.len())?).map(|(path, _)| (*path).clone())
    }

    /// Selects paths for which only permissions can make the action fail. `name` is unused so far.
    pub(super) fn paths(&self, action: &Action, target: u32, name: &str) -> Option<Paths> {
        let target = self.select(target, |path, kind| match action {
            Action::Create { .. }
            | Action::SetDefault(_)
            | Action::Use { how: Use::List | Use::Usage, .. } => kind == Kind::Directory,
            Action::Use { how: Use::Read | Use::Write | Use::Append, .. } | Action::Hold { .. } => {
                kind == Kind::File
            }
            Action::Use { how: Use::Stat, .. } | Action::Rename { .. } => !path.is_empty(),
            Action::Delete => !path.is_empty() && self.entries(path).next().is_none(),
            // The top directory stays open to everyone, or few operations would get past it.
            Action::SetAccess(_) | Action::Chmod { .. } | Action::Chown { .. } => {
                !path.is_empty() && kind != Kind::Symlink
            }
            Action::Snapshot | Action::RestoreSnapshot => path.is_empty(),
        })?;
        let directory = match action {
            Action::Rename { into } => {
                self.select(*into, |path, kind| kind == Kind::Directory && !is_within(path, &target))?
            }
            _ => target.clone(),
        };
        Some(Paths { target, new: format!("{directory}/{name}") })
    }

    /// Returns whether the caller may search every directory above `path`.
    fn can_reach(&self, caller: &Identity, path: &str) -> bool {
        path.is_empty()
            || self.can_reach(caller, parent(path)) && self.rights(parent(path)).grants(caller, SEARCH)
    }

    pub(super) fn allows(&self, caller: &Identity, action: &Action, Paths { target, new }: &Paths) -> bool {
        let rights = self.rights(target);
        let may_create =
            || self.can_reach(caller, new) && self.rights(parent(new)).grants(caller, WRITE | SEARCH);
        let may_remove = || self.rights(parent(target)).allows_removal(caller, rights);
        self.can_reach(caller, target)
            && match action {
                Action::Create { .. } => may_create(),
                Action::Chmod { mode, by_id: true } if self.0[target].0 == Kind::File => {
                    // A write clears the set-ID bits, so a writer may do just that.
                    let only_clears_set_id = *mode == (rights.special & !SET_GROUP_ID) | rights.access.mode();
                    rights.is_owned_by(caller) || only_clears_set_id && rights.grants(caller, WRITE)
                }
                Action::SetAccess(_) | Action::SetDefault(_) | Action::Chmod { .. } => {
                    rights.is_owned_by(caller)
                }
                Action::Chown { owner, group } => {
                    let keeps_owner = rights.is_owned_by(caller) && *owner == rights.owner;
                    is_root(caller)
                        || keeps_owner && (*group == rights.group || caller.groups.contains(group))
                }
                Action::Rename { .. } => {
                    let is_reparented = self.0[target].0 == Kind::Directory && parent(target) != parent(new);
                    may_remove() && may_create() && (!is_reparented || rights.grants(caller, WRITE))
                }
                Action::Delete => may_remove(),
                Action::Use { how: Use::Stat, .. } | Action::Snapshot | Action::RestoreSnapshot => true,
                Action::Use { how: Use::List | Use::Read, .. } => rights.grants(caller, READ),
                // A program may read a file that it has created with mode 0.
                Action::Hold { is_writable: false } => {
                    rights.is_owned_by(caller) || rights.grants(caller, READ)
                }
                // As for `du`, these are two checks, which different groups may satisfy.
                Action::Use { how: Use::Usage, .. } => {
                    rights.grants(caller, READ) && rights.grants(caller, SEARCH)
                }
                // The owner may write regardless of the mode, because programs create read-only files.
                Action::Use { how: Use::Write, .. } | Action::Hold { is_writable: true } => {
                    rights.is_owned_by(caller) || rights.grants(caller, WRITE)
                }
                Action::Use { how: Use::Append, .. } => rights.grants(caller, WRITE),
            }
    }

    /// Applies an action that is allowed.
    pub(super) fn apply(&mut self, caller: &Identity, action: &Action, Paths { target, new }: &Paths) {
        let Some((kind, rights)) = self.0.get_mut(target) else { return };
        match action {
            Action::Create { how, mode, umask } => {
                let kind = match how {
                    Creation::Mkdir => Kind::Directory,
                    Creation::Symlink => Kind::Symlink,
                    _ => Kind::File,
                };
                let rights = rights.of_new_node(caller, kind, *mode, *umask);
                self.0.insert(new.clone(), (kind, rights));
            }
            Action::SetAccess(acl) => rights.set_access(caller, acl),
            Action::SetDefault(acl) => rights.default.clone_from(acl),
            Action::Chmod { mode, .. } => rights.set_mode(caller, *mode),
            Action::Chown { owner, group } => {
                if *kind != Kind::Directory {
                    rights.clear_set_group_id(caller);
                }
                rights.owner.clone_from(owner);
                rights.group.clone_from(group);
            }
            Action::Use { how: Use::Write | Use::Append, .. } if !is_root(caller) => {
                rights.clear_set_group_id(caller)
            }
            Action::Rename { .. } => {
                let moved = |path: String| {
                    if is_within(&path, target) { format!("{new}{}", &path[target.len()..]) } else { path }
                };
                self.0 =
                    std::mem::take(&mut self.0).into_iter().map(|(path, node)| (moved(path), node)).collect();
            }
            Action::Hold { .. } => rights.set_mode(caller, 0),
            Action::Delete => drop(self.0.remove(target)),
            Action::Use { .. } | Action::Snapshot | Action::RestoreSnapshot => {}
        }
    }
}
