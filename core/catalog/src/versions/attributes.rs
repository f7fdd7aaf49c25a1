//! Stores the state of buckets and versions as extended attributes (V2).

use alloc::format;

use crate::Catalog;
use crate::names::namespace::journal::NodeChange;
use crate::names::namespace::{NOWHERE, Namespace};
use crate::names::node::Node;
use crate::xattrs::xattr_key;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileStatus, ObjectVersion, VersionId, Versioning};
use cairn_core_types::time::UnixMs;

/// The end of a version's retention on the trash clock. It means nothing in another cluster, so no client sees
/// it.
pub(crate) const DEADLINE_XATTR: &str = "cairn.deadline";

impl Namespace {
    pub(crate) fn versioning_of(&self, directory: FileId) -> Option<Versioning> {
        Versioning::decode(self.metadata.get(&xattr_key(directory, Versioning::XATTR))?)
    }

    pub(super) fn stored_version(&self, file: FileId) -> Option<ObjectVersion> {
        ObjectVersion::decode(self.metadata.get(&xattr_key(file, ObjectVersion::XATTR))?)
    }

    pub(super) fn deadline_of(&self, file: FileId) -> Option<UnixMs> {
        let bytes = self.metadata.get(&xattr_key(file, DEADLINE_XATTR))?;
        Some(UnixMs(u64::from_le_bytes(bytes.try_into().ok()?)))
    }

    pub(crate) fn fill_version(&self, node: &Node, status: &mut FileStatus) {
        if node.directory().is_some() {
            status.versioning = self.versioning_of(status.node).map(Into::into);
        } else if node.parent != NOWHERE {
            // A file may keep its attribute after it has left a bucket's history.
            let is_in_history = VersionId::of_file_name(&node.name).is_some();
            let version = self.stored_version(status.node);
            status.version = version.map(|version| {
                ObjectVersion { is_marker: version.is_marker && is_in_history, ..version }.into()
            });
        }
    }
}

impl Catalog {
    /// Checks an attribute of the namespace `cairn.` that a mirror sets.
    pub(crate) fn check_mirrored_attribute(
        &self,
        file: FileId,
        name: &str,
        value: Option<&[u8]>,
    ) -> Result<(), MasterError> {
        let is_directory = self.namespace.existing_node(file).directory().is_some();
        let is_valid = match name {
            Versioning::XATTR => {
                is_directory && value.is_none_or(|value| Versioning::decode(value).is_some())
            }
            ObjectVersion::XATTR => {
                !is_directory && value.is_none_or(|value| ObjectVersion::decode(value).is_some())
            }
            _ => false,
        };
        if is_valid {
            return Ok(());
        }
        let text = format!("this cluster cannot store the attribute {name:?} of {file}; upgrade its masters");
        Err(MasterError::InvalidArgument(text))
    }

    /// Updates what is derived from an attribute that was just set or removed.
    pub(crate) fn derive_from_xattr(&mut self, file: FileId, name: &str) {
        match name {
            Versioning::XATTR => self.index_bucket(file),
            ObjectVersion::XATTR => self.store_version(file, self.namespace.stored_version(file)),
            _ => {}
        }
    }

    /// Stores or removes a file's version, and derives the second deadline of its retention (V7).
    pub(super) fn store_version(&mut self, file: FileId, version: Option<ObjectVersion>) {
        let key = xattr_key(file, ObjectVersion::XATTR);
        match version {
            Some(version) => {
                self.buckets.last_sequence = self.buckets.last_sequence.max(version.sequence);
                self.namespace.metadata.insert(&key, &version.encode())
            }
            None => self.namespace.metadata.remove(&key),
        };
        let retention = version.and_then(|version| version.lock.retention);
        self.store_deadline(file, retention.map(|retention| self.trash.time(retention.until)));
        self.namespace.journal.note(file, NodeChange::AttributesSet);
    }

    /// Removes the id of a file that changes after it has left its bucket, so that no id names other data.
    pub(crate) fn clear_version(&mut self, file: FileId) {
        if self.buckets.is_used() && self.namespace.stored_version(file).is_some() {
            self.store_version(file, None);
        }
    }

    pub(super) fn store_deadline(&mut self, file: FileId, deadline: Option<UnixMs>) {
        let key = xattr_key(file, DEADLINE_XATTR);
        match deadline {
            Some(deadline) => _ = self.namespace.metadata.insert(&key, &deadline.0.to_le_bytes()),
            // Look first, because a removal copies the pages that a snapshot shares.
            None if self.namespace.metadata.get(&key).is_some() => _ = self.namespace.metadata.remove(&key),
            None => {}
        }
    }
}
