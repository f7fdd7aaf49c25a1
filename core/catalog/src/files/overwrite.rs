//! Overwrites: atomic replacements that follow the permission rules of `open` with `O_TRUNC`. The caller
//! needs write permission on the old file instead of its directory, and the new file gets the old one's
//! attributes.

use super::file::Contents;
use crate::Catalog;
use crate::files::uploads::IfExists;
use crate::names::namespace::{Attributes, EntrySlot};
use crate::names::node::Node;
use crate::names::path::Path;
use crate::names::permission::WRITE;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{CreationMode, Identity};
use cairn_core_types::time::UnixMs;

/// New contents must not run with the privileges that were granted to the old ones.
const SET_ID_BITS: u16 = 0o6000;

/// Where an upload or a copy creates its file.
#[derive(Clone, Copy)]
pub(crate) struct Destination<'a> {
    pub(crate) path: &'a str,
    pub(crate) replace: bool,
    pub(crate) mode: u16,
}

pub(super) struct NewFile<'a> {
    pub(super) creator: &'a Identity,
    pub(super) mode: u16,
    pub(super) contents: Contents,
}

impl Catalog {
    /// If `mode` requests an overwrite, returns the creation mode for the case that the name is free.
    fn overwrite_mode(&self, mode: u16) -> Option<u16> {
        if self.rules.level >= levels::DURABILITY { CreationMode::of_overwrite(mode) } else { None }
    }

    /// Like `check_creation_mode`, for the requests that can overwrite.
    pub(super) fn check_whole_file_mode(&self, mode: u16) -> Result<(), MasterError> {
        self.check_creation_mode(self.overwrite_mode(mode).unwrap_or(mode))
    }

    /// Like `file_slot`, for the requests that can overwrite.
    pub(super) fn whole_file_slot(
        &self,
        identity: &Identity,
        path: &Path<'_>,
        replace: bool,
        mode: u16,
    ) -> Result<EntrySlot, MasterError> {
        if replace && self.overwrite_mode(mode).is_some() && !path.parts().is_empty() {
            self.check_not_in_snapshot([path.text(), ""])?;
            let slot = self.namespace.slot(identity, path)?;
            if let Some(existing) = slot.existing {
                let old = self.namespace.existing_node(self.namespace.link_target(existing));
                old.regular_file(|| path.text().into())?;
                self.namespace.require(identity, &old, WRITE, path.text())?;
                return Ok(slot);
            }
        }
        self.file_slot(identity, path, if replace { IfExists::Replace } else { IfExists::Fail })
    }

    /// Creates a file at the result of `whole_file_slot`, whose old file the caller has moved to the trash.
    pub(super) fn create_whole_file(&mut self, slot: &EntrySlot, file: NewFile<'_>, at: UnixMs) -> FileId {
        let NewFile { creator, mode, contents } = file;
        let overwrite = self.overwrite_mode(mode);
        let Some(existing) = overwrite.and(slot.existing) else {
            let attributes = self.new_file_attributes(creator, slot.parent, overwrite.unwrap_or(mode));
            return self.namespace.create_file(slot, attributes, contents, at);
        };
        let old = self.namespace.link_target(existing);
        let Node { owner, group, mode, acls, .. } = self.namespace.existing_node(old);
        let attributes = Attributes { owner, group, mode: mode & !SET_ID_BITS, acls };
        let new = self.namespace.create_file(slot, attributes, contents, at);
        self.copy_xattrs(old, new);
        new
    }
}
