//! The rules for creating, moving and removing names.

use cairn_core::message::{FileKind, Identity};

use super::lookup::ancestors;
use super::rights::{self, READ, SEARCH, WRITE, is_root};
use super::{Allowed, File, Kind, NodeId, Refusal, State, is_in_snapshot, is_within, parent, require};
use crate::file_system::{Attempt, EmptyNode, Interface, Precondition};

/// The owner must be able to create the next directory of a chain.
const OWNER_WRITE_SEARCH: u8 = WRITE | SEARCH;

/// What becomes of a name that is removed or replaced.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Removal {
    Trash,
    Permanent,
}

impl Removal {
    pub(super) fn of(attempt: &Attempt, is_kept: bool) -> Removal {
        match attempt.interface {
            Interface::Library if !is_kept => Removal::Trash,
            Interface::S3 => Removal::Trash,
            _ => Removal::Permanent,
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Semantics {
    Posix(Removal),
    /// Only a file can be replaced, and another name of the same file is replaced too.
    Library,
}

impl EmptyNode {
    /// Returns the file type, which is `None` for a directory, and the link target or device number.
    pub(in crate::file_system) fn kind_and_target(&self) -> (Option<FileKind>, String) {
        match self {
            EmptyNode::Directory => (None, String::new()),
            EmptyNode::File => (Some(FileKind::Regular), String::new()),
            EmptyNode::Link(target) => (Some(FileKind::Link), target.clone()),
            EmptyNode::Fifo => (Some(FileKind::Fifo), String::new()),
            EmptyNode::Device => (Some(FileKind::BlockDevice), "8:1".into()),
        }
    }
}

impl State {
    pub(super) fn make(&mut self, attempt: &Attempt, path: &str, what: &EmptyNode) -> Allowed {
        let user = &attempt.identity();
        self.check_free(user, path)?;
        require(*what != EmptyNode::Device || is_root(user), Refusal::Denied)?;
        let (kind, mode) = match what.kind_and_target() {
            (None, _) => (Kind::Directory, attempt.directory_mode()),
            (Some(FileKind::Regular), _) => (Kind::File(File::default()), attempt.file_mode()),
            (Some(kind), target) => (Kind::Special(kind, target), attempt.file_mode()),
        };
        let id = self.add_new_node(user, parent(path), kind, mode, attempt.umask);
        self.attach_node(path, id);
        Ok(())
    }

    pub(super) fn make_all(&mut self, attempt: &Attempt, path: &str) -> Allowed {
        let user = &attempt.identity();
        require(self.standby_above(path).is_none(), Refusal::ReadOnly)?;
        let chain: Vec<&str> = ancestors(path).chain([path]).collect();
        let Some(first) = chain.iter().position(|prefix| !self.is_directory(prefix)) else {
            return self.check_search(user, path);
        };
        self.check_free(user, chain[first])?;
        for prefix in &chain[first..] {
            let mode = attempt.directory_mode();
            let id = self.add_new_node(user, parent(prefix), Kind::Directory, mode, attempt.umask);
            if *prefix != path {
                self.node_mut(id).rights.access.owner |= OWNER_WRITE_SEARCH;
            }
            self.attach_node(prefix, id);
        }
        Ok(())
    }

    /// Follows Linux with `fs.protected_hardlinks=1`.
    pub(super) fn link(&mut self, attempt: &Attempt, file: &str, to: &str) -> Allowed {
        let user = &attempt.identity();
        let id = self.changeable(user, file, !attempt.is_native())?;
        let node = &self.nodes[&id];
        require(!node.is_directory(), Refusal::WrongType)?;
        let is_owner = node.rights.is_owned_by(user);
        let is_safe =
            node.file().is_some() && !node.rights.sets_id() && node.rights.grants(user, READ | WRITE);
        require(is_owner || is_safe, Refusal::Denied)?;
        if self.leases.unnamed.remove(&id) {
            require(is_owner, Refusal::Denied)?;
        } else {
            // A hold does not entitle to a new name.
            require(self.names_of(id).any(|name| self.check_search(user, name).is_ok()), Refusal::Missing)?;
            self.node_mut(id).was_linked = true;
            // A file with several names has no id of its own, whatever a former bucket gave it.
            self.node_mut(id).version = super::Version::default();
        }
        self.check_free(user, to)?;
        self.attach_node(to, id);
        self.new_names.push(to.into());
        Ok(())
    }

    pub(super) fn unlink(&mut self, user: &Identity, path: &str, removal: Removal) -> Allowed {
        self.removable(user, path)?;
        self.check_without_snapshots(path)?;
        require(!self.has_entries(path), Refusal::NotEmpty)?;
        self.discard(user, path, removal);
        Ok(())
    }

    /// A recursive deletion needs the permission to remove each name below the path.
    pub(super) fn delete(&mut self, user: &Identity, path: &str, is_recursive: bool) -> Allowed {
        self.removable(user, path)?;
        self.check_without_snapshots(path)?;
        require(is_recursive || !self.has_entries(path), Refusal::NotEmpty)?;
        self.below(path).try_for_each(|(name, _)| self.removable(user, name).map(drop))?;
        self.discard(user, path, Removal::Trash);
        Ok(())
    }

    pub(super) fn delete_files(&mut self, user: &Identity, files: &[(String, Precondition)]) -> Allowed {
        require(files.iter().all(|(path, _)| self.standby_above(path).is_none()), Refusal::ReadOnly)?;
        self.may_be_refused = files.iter().any(|(path, _)| is_in_snapshot(path));
        for (path, precondition) in files {
            let is_file = self.removable(user, path).is_ok() && !self.is_directory(path);
            if is_file && !self.is_guarded(path) && *precondition != Precondition::OtherContent {
                self.discard(user, path, Removal::Trash);
            }
        }
        Ok(())
    }

    pub(super) fn rename(
        &mut self,
        user: &Identity,
        (from, to): (&str, &str),
        may_replace: bool,
        semantics: Semantics,
    ) -> Allowed {
        let id = self.removable(user, from)?;
        if from == to {
            return Ok(());
        }
        require(!is_within(to, from), Refusal::Invalid("a directory cannot be moved into itself"))?;
        self.check_writable_directory(user, to)?;
        if semantics != Semantics::Library && self.id(to) == Some(id) {
            return Ok(());
        }
        self.check_new_parent(user, from, to)?;
        if let Some(replaced) = self.id(to) {
            require(may_replace, Refusal::Exists)?;
            require(self.is_directory(from) == self.is_directory(to), Refusal::WrongType)?;
            let removal = match semantics {
                Semantics::Posix(removal) => removal,
                Semantics::Library => {
                    require(!self.is_directory(to), Refusal::WrongType).map(|()| Removal::Trash)?
                }
            };
            self.unlink(user, to, removal)?;
            self.pass_class_on(replaced);
        }
        let moved = self.detach(from);
        self.attach(to, moved);
        self.new_names.push(to.into());
        Ok(())
    }

    pub(super) fn leave_whiteout(&mut self, user: &Identity, path: &str) {
        if self.id(path).is_none() {
            let id = self.add_new_node(
                user,
                parent(path),
                Kind::Special(FileKind::CharDevice, "0:0".into()),
                0,
                0,
            );
            self.attach_node(path, id);
        }
    }

    pub(super) fn exchange(&mut self, user: &Identity, first: &str, second: &str) -> Allowed {
        if self.removable(user, first)? == self.removable(user, second)? {
            return Ok(());
        }
        let is_nested = is_within(first, second) || is_within(second, first);
        require(!is_nested, Refusal::Invalid("a directory cannot be moved into itself"))?;
        self.check_new_parent(user, first, second)?;
        self.check_new_parent(user, second, first)?;
        let from_first = self.detach(first);
        let from_second = self.detach(second);
        self.attach(second, from_first);
        self.attach(first, from_second);
        self.new_names.extend([first.into(), second.into()]);
        Ok(())
    }

    /// A directory needs write permission to get another parent, because its `..` changes.
    fn check_new_parent(&self, user: &Identity, from: &str, to: &str) -> Allowed {
        let node = &self.nodes[&self.names[from]];
        let is_reparented = node.is_directory() && parent(from) != parent(to);
        require(!is_reparented || node.rights.grants(user, WRITE), Refusal::Denied)
    }

    /// Returns the published node.
    pub(super) fn publish(
        &mut self,
        user: &Identity,
        (from, to): (&str, &str),
        precondition: Precondition,
        metadata: &str,
    ) -> Allowed<NodeId> {
        let id = self.changeable(user, from, false)?;
        let is_met = match precondition {
            Precondition::Anything => true,
            Precondition::Nothing => self.id(to).is_none(),
            Precondition::CurrentContent => self.id(to).is_some(),
            Precondition::OtherContent => false,
        };
        require(is_met, Refusal::PreconditionFails)?;
        if from == to {
            let rights = &self.nodes[&id].rights;
            require(rights.is_owned_by(user) || rights.grants(user, WRITE), Refusal::Denied)?;
        } else {
            self.rename(user, (from, to), true, Semantics::Library)?;
        }
        self.node_mut(id).metadata = Some(metadata.into());
        Ok(id)
    }

    /// Gives a file that was just published at `path` the rights of a new one.
    pub(super) fn renew_rights(&mut self, attempt: &Attempt, id: NodeId, path: &str) -> Allowed {
        let user = &attempt.identity();
        let node = self.nodes[&id].clone();
        require(node.rights.is_owned_by(user), Refusal::Denied)?;
        require(node.file().is_some() && self.names_of(id).count() == 1, Refusal::WrongType)?;
        self.may_be_refused |= node.was_linked || node.may_have_tail();
        let directory = &self.nodes[&self.names[parent(path)]].rights;
        let new = directory.of_new_node(user, rights::Kind::File, attempt.file_mode(), attempt.umask);
        self.node_mut(id).rights = rights::Rights { owner: node.rights.owner.clone(), ..new };
        Ok(())
    }

    /// Records that a file with a class of its own is replaced. Whether its successor gets that class depends
    /// on the user that replaces it.
    pub(super) fn pass_class_on(&mut self, replaced: NodeId) {
        self.classes = self.classes.take().filter(|classes| !classes.contains_key(&replaced));
    }
}
