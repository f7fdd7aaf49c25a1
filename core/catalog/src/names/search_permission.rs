//! Permission checks for requests that name a file by id.
//!
//! Ids are sequential, so any client can guess them. A request by id therefore needs the same search
//! permissions as the file's path, and no error reveals a path that the caller could not have listed.

use alloc::string::{String, ToString};

use super::namespace::ROOT;
use super::node::Node;
use super::path::Path;
use super::permission::{self, EXECUTE, READ};
use super::trash::NEVER;
use crate::Catalog;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{FileKind, FileStatus, Identity};

impl Catalog {
    /// Checks that `identity` may search every directory above a file, or above its former location if it is
    /// deleted. Returns whether the file is deleted. A file that `identity` holds open passes, and does not
    /// count as deleted.
    pub(crate) fn check_ancestors(&self, identity: &Identity, id: FileId) -> Result<bool, MasterError> {
        if self.holds_file(identity, id, 0) {
            return Ok(false);
        }
        self.check_ancestors_ignoring_holds(identity, id)
    }

    /// Like `check_ancestors`, for the operations that an open file does not entitle to.
    pub(crate) fn check_ancestors_ignoring_holds(
        &self,
        identity: &Identity,
        id: FileId,
    ) -> Result<bool, MasterError> {
        let mut names = self.namespace.links_of(id).peekable();
        if names.peek().is_none() {
            return self.check_ancestors_of_name(identity, id, id);
        }
        // Any accessible name suffices, but one outside the trash is preferred.
        let mut result = Err(MasterError::NotFound(id.to_string()));
        for name in names {
            match self.check_ancestors_of_name(identity, id, name) {
                Ok(false) => return Ok(false),
                Ok(true) => result = Ok(true),
                Err(error) if result.is_err() => result = Err(error),
                Err(_) => {}
            }
        }
        result
    }

    /// Like `check_ancestors`, for one `name`: a hard link to the file, or the file itself.
    fn check_ancestors_of_name(
        &self,
        identity: &Identity,
        id: FileId,
        name: FileId,
    ) -> Result<bool, MasterError> {
        let missing = || MasterError::NotFound(id.to_string());
        let denied = || permission::missing_bits_error(&id.to_string(), EXECUTE);
        if !permission::overrides_access(identity)
            && let Some(path) = self.former_path(name)
        {
            return self.check_former_path(identity, name, &path, denied);
        }
        let mut top = name;
        let mut parent = self.namespace.node(name).ok_or_else(missing)?.parent;
        while let Some(directory) = self.namespace.node(parent) {
            self.namespace.require(identity, &directory, EXECUTE, "").map_err(|_| denied())?;
            top = parent;
            parent = directory.parent;
            if self.hides_working_tree(identity, top) {
                return Err(missing());
            }
        }
        if top == ROOT || self.packs.contains(&top) {
            return Ok(false);
        }
        let (_, deleted) = self
            .trash
            .of_node(top)
            .filter(|(_, deleted)| deleted.reclaiming.is_none() && deleted.expires != NEVER)
            .ok_or_else(missing)?;
        self.check_former_path(identity, top, &deleted.path, denied)
    }

    /// Like `check_ancestors`, for a `name` that was deleted or replaced at `path`.
    fn check_former_path(
        &self,
        identity: &Identity,
        name: FileId,
        path: &str,
        denied: impl Fn() -> MasterError,
    ) -> Result<bool, MasterError> {
        if !self.could_search_above(identity, name) {
            return Err(denied());
        }
        let path = Path::parse(path)?;
        match self.namespace.deepest(identity, &path) {
            Err(MasterError::PermissionDenied { .. }) => Err(denied()),
            Ok((_, depth)) => {
                self.check_deleted_ancestors(identity, &path, depth).map_err(|_| denied())?;
                Ok(true)
            }
            Err(_) => Ok(true),
        }
    }

    /// Checks search permission on the ancestors of a deleted file that were deleted after it. Only the first
    /// `depth` components of `path` still exist.
    fn check_deleted_ancestors(
        &self,
        identity: &Identity,
        path: &Path<'_>,
        mut depth: usize,
    ) -> Result<(), MasterError> {
        let parent_depth = path.parts().len().saturating_sub(1);
        if depth >= parent_depth {
            return Ok(());
        }
        let mut next =
            self.trash.deleted_from(path.prefix(depth + 1)).next().map(|(_, deleted)| deleted.node);
        while let Some((id, node)) = next.and_then(|id| Some((id, self.namespace.node(id)?)))
            && node.directory().is_some()
            && depth < parent_depth
        {
            self.namespace.require(identity, &node, EXECUTE, "")?;
            depth += 1;
            next = self.namespace.entry(id, path.parts()[depth]);
        }
        Ok(())
    }

    /// Like `check_ancestors`, when applying a record. Records of earlier feature levels were applied without
    /// this check.
    pub(crate) fn check_ancestors_for_record(
        &self,
        identity: &Identity,
        id: FileId,
    ) -> Result<(), MasterError> {
        if self.rules.level < levels::ACCESS_CHECKS {
            Ok(())
        } else {
            self.check_ancestors(identity, id).map(drop)
        }
    }

    /// Checks that `identity` has the permission bits `needs` on a file that it named by id.
    pub(crate) fn require_access_by_id(
        &self,
        identity: &Identity,
        id: FileId,
        node: &Node,
        needs: u16,
    ) -> Result<(), MasterError> {
        if self.holds_file(identity, id, needs) {
            return Ok(());
        }
        let allowed = self.namespace.require(identity, node, needs, "");
        allowed.map_err(|_| permission::missing_bits_error(&self.visible_name_of(identity, id), needs))
    }

    /// Returns the name of a file for use in messages to `identity`. That is its path if the caller could
    /// list every directory on it and, for a deleted file, see the trash entry. Otherwise it is the id.
    pub fn visible_name_of(&self, identity: &Identity, id: FileId) -> String {
        let name = self.namespace.locating_link(id);
        let mut top = name;
        let mut next = self.namespace.node(name).map(|node| node.parent);
        let mut is_shown = true;
        while let Some((parent, directory)) =
            next.and_then(|parent| Some((parent, self.namespace.node(parent)?)))
        {
            is_shown &= self.namespace.require(identity, &directory, READ | EXECUTE, "").is_ok();
            top = parent;
            next = Some(directory.parent);
        }
        if top != ROOT {
            is_shown &=
                self.trash.of_node(top).is_some_and(|(_, deleted)| self.may_restore(identity, deleted));
        }
        self.path_of(id).filter(|_| is_shown).unwrap_or_else(|| id.to_string())
    }
}

/// Removes information about a file's content from `status`, unless `identity` may read the file: the
/// checksum, and the object metadata, which may hold other checksums.
pub(crate) fn redact_if_unreadable(identity: &Identity, status: &mut FileStatus) {
    if !status.directory
        && status.kind == FileKind::Regular
        && !status.permissions().allows(&identity.user, &identity.groups, READ)
    {
        status.crc = 0;
        status.notes.clear();
    }
}
