//! Files that requests name by their numbers. Those count up, so anybody can name any file: whoever does is asked for what the path would have
//! asked for, and no error has a path that they could not have found by themselves.

use alloc::string::{String, ToString};

use super::namespace::ROOT;
use super::node::Node;
use super::path::Path;
use super::permission::{self, EXECUTE, READ};
use crate::error::MasterError;
use crate::id::FileId;
use crate::master::catalog::Catalog;
use crate::master::levels;
use crate::message::{FileKind, FileStatus, Identity};

impl Catalog {
    /// Whether `identity` may search each directory above a file, and could before it was deleted. Returns whether it was.
    pub(in crate::master::catalog) fn check_way(
        &self,
        identity: &Identity,
        id: FileId,
    ) -> Result<bool, MasterError> {
        let mut names = self.namespace.names_of(id).peekable();
        if names.peek().is_none() {
            return self.check_way_to(identity, id, id);
        }
        // Any way will do, and best one to a name that is there.
        let mut answer = Err(MasterError::NotFound(id.to_string()));
        for name in names {
            match self.check_way_to(identity, id, name) {
                Ok(false) => return Ok(false),
                Ok(true) => answer = Ok(true),
                Err(error) if answer.is_err() => answer = Err(error),
                Err(_) => {}
            }
        }
        answer
    }

    /// The same by one of its names, or itself.
    fn check_way_to(&self, identity: &Identity, id: FileId, name: FileId) -> Result<bool, MasterError> {
        let missing = || MasterError::NotFound(id.to_string());
        let closed = || permission::lacks(&id.to_string(), EXECUTE);
        let (mut top, mut above) = (name, self.namespace.node(name).ok_or_else(missing)?.parent);
        while let Some(directory) = self.namespace.node(above) {
            self.namespace.require(identity, &directory, EXECUTE, "").map_err(|_| closed())?;
            (top, above) = (above, directory.parent);
        }
        if top == ROOT || self.packs.contains(&top) {
            return Ok(false);
        }
        let (_, deleted) = self
            .trash
            .of_node(top)
            .filter(|(_, deleted)| deleted.reclaiming.is_none())
            .ok_or_else(missing)?;
        let path = Path::parse(&deleted.path)?;
        match self.namespace.deepest(identity, &path) {
            Err(MasterError::PermissionDenied { .. }) => Err(closed()),
            Ok((_, depth)) => {
                self.check_deleted_way(identity, &path, depth).map_err(|_| closed())?;
                Ok(true)
            }
            Err(_) => Ok(true),
        }
    }

    /// The same for directories of a deleted file's path that were deleted after it: only the first `depth` are where they were.
    fn check_deleted_way(
        &self,
        identity: &Identity,
        path: &Path<'_>,
        mut depth: usize,
    ) -> Result<(), MasterError> {
        let above = path.parts().len().saturating_sub(1);
        if depth >= above {
            return Ok(());
        }
        let mut next =
            self.trash.deleted_from(path.prefix(depth + 1)).next().map(|(_, deleted)| deleted.node);
        while let Some((id, node)) = next.and_then(|id| Some((id, self.namespace.node(id)?)))
            && node.directory().is_some()
            && depth < above
        {
            self.namespace.require(identity, &node, EXECUTE, "")?;
            depth += 1;
            next = self.namespace.entry(id, path.parts()[depth]);
        }
        Ok(())
    }

    /// The same for a record. Those of earlier levels were applied anyhow.
    pub(in crate::master::catalog) fn check_logged_way(
        &self,
        identity: &Identity,
        id: FileId,
    ) -> Result<(), MasterError> {
        if self.rules.level < levels::GROUPS { Ok(()) } else { self.check_way(identity, id).map(drop) }
    }

    /// Whether `identity` has the `needs` bits on a file.
    pub(in crate::master::catalog) fn require_of(
        &self,
        identity: &Identity,
        (id, node): (FileId, &Node),
        needs: u16,
    ) -> Result<(), MasterError> {
        let allowed = self.namespace.require(identity, node, needs, "");
        allowed.map_err(|_| permission::lacks(&self.name_for(identity, id), needs))
    }

    /// What a file is called in messages to `identity`: its path, if they could list each directory on the way or find it in their trash.
    pub(in crate::master::catalog) fn name_for(&self, identity: &Identity, id: FileId) -> String {
        let name = self.namespace.named(id);
        let (mut top, mut next) = (name, self.namespace.node(name).map(|node| node.parent));
        let mut is_shown = true;
        while let Some((above, directory)) = next.and_then(|above| Some((above, self.namespace.node(above)?)))
        {
            is_shown &= self.namespace.require(identity, &directory, READ | EXECUTE, "").is_ok();
            (top, next) = (above, Some(directory.parent));
        }
        if top != ROOT {
            is_shown &=
                self.trash.of_node(top).is_some_and(|(_, deleted)| self.may_restore(identity, deleted));
        }
        self.path_of(id).filter(|_| is_shown).unwrap_or_else(|| id.to_string())
    }
}

/// Takes out of a file's attributes what tells of its content, unless `identity` may read it: the checksum, and what programs have noted,
/// which may be others.
pub(in crate::master::catalog) fn conceal(identity: &Identity, status: &mut FileStatus) {
    let FileStatus { owner, group, mode, .. } = &status;
    if !status.directory
        && status.kind == FileKind::Regular
        && !permission::allows(identity, owner, group, *mode, READ)
    {
        status.crc = 0;
        status.notes.clear();
    }
}
