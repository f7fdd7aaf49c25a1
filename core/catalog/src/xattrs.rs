//! Extended attributes. They share the table of object metadata, keyed by file and attribute name.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Catalog;
use super::apply::Plan;
use super::names::namespace::Namespace;
use super::names::permission::{self, READ};
use super::snapshots::lookup::Located;
use crate::names::namespace::journal::NodeChange;
use crate::tree::number::{key, take_key};
use crate::versions::DEADLINE_XATTR;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{FencingToken, FileStatus, Identity, Xattr};
use cairn_core_types::time::UnixMs;

const MAX_NAME: usize = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum XattrAccess {
    Write,
    Read,
}

pub(super) struct SetXattr<'a> {
    pub(super) file: FileId,
    pub(super) name: &'a str,
    /// `None` removes the attribute.
    pub(super) value: Option<&'a [u8]>,
}

pub(crate) fn xattr_key(file: FileId, name: &str) -> Vec<u8> {
    let mut xattr_key = key(file.0);
    xattr_key.extend_from_slice(name.as_bytes());
    xattr_key
}

impl Namespace {
    /// Marks a status whose file has `security` attributes, so that a mount need not request them before each
    /// write.
    pub(crate) fn mark_security_xattrs(&self, status: &mut FileStatus) {
        let prefix = xattr_key(status.node, Xattr::SECURITY);
        status.has_security_xattrs =
            self.metadata.from(&prefix).next().is_some_and(|(key, _)| key.starts_with(&prefix));
        status.has_capability = status.has_security_xattrs
            && self.metadata.get(&xattr_key(status.node, Xattr::CAPABILITY)).is_some();
    }
}

impl Catalog {
    fn xattrs_of(&self, file: FileId) -> Vec<Xattr> {
        let Some((namespace, file, _)) = self.namespace_of(file) else { return Vec::new() };
        let mut rows = namespace.metadata.from(&xattr_key(file, "\0"));
        let next = || {
            let (mut key, value) = rows.next()?;
            if take_key(&mut key)? != file.0 {
                return None;
            }
            let name = core::str::from_utf8(key).ok()?;
            Some(Xattr { name: name.into(), value: value.to_vec() })
        };
        core::iter::from_fn(next).collect()
    }

    /// Checks that `identity` may read or change a file's extended attributes.
    fn check_xattrs(
        &self,
        identity: &Identity,
        file: FileId,
        access: XattrAccess,
    ) -> Result<(), MasterError> {
        let missing = || MasterError::NotFound(file.to_string());
        if self.check_ancestors(identity, file)? && !self.is_unlinked(file) || self.packs.contains(&file) {
            return Err(missing());
        }
        let node = self.namespace.node(file).ok_or_else(missing)?;
        match access {
            _ if self.namespace.owns(identity, &node) => Ok(()),
            XattrAccess::Write => {
                self.check_xattr_owner(identity, file, &node)?;
                self.require_access_by_id(identity, file, &node, super::names::permission::WRITE)
            }
            XattrAccess::Read => self.require_access_by_id(identity, file, &node, READ),
        }
    }

    /// Returns the extended attributes of a file or directory. Only root gets those in `trusted.` and
    /// `cairn.`.
    pub fn xattrs(&self, identity: &Identity, file: FileId) -> Result<Vec<Xattr>, MasterError> {
        let published = self
            .published_snapshot(identity, file)
            .or_else(|| Some(self.published_directory(identity, file)?.0));
        let file = published.map_or(file, |number| self.id_in_snapshot(number, file));
        if self.list_of_snapshots(identity, file)?.is_some() {
            return Ok(Vec::new());
        }
        match self.snapshot_node(identity, file)? {
            Some(Located { namespace, node, .. }) => {
                namespace.require(identity, &node, READ, &file.to_string())?
            }
            None => self.check_xattrs(identity, file, XattrAccess::Read)?,
        }
        let mut xattrs = self.xattrs_of(file);
        let is_private = |name: &str| name.starts_with(Xattr::TRUSTED) || name.starts_with(Xattr::CAIRN);
        xattrs.retain(|Xattr { name, .. }| {
            name != DEADLINE_XATTR && (permission::is_root(identity) || !is_private(name))
        });
        Ok(xattrs)
    }

    pub(super) fn prepare_set_xattr<'a>(
        &self,
        identity: &Identity,
        plan: SetXattr<'a>,
        exists: Option<bool>,
    ) -> Result<Plan<'a>, MasterError> {
        let SetXattr { file, name, value } = plan;
        self.check_xattrs(identity, file, XattrAccess::Write)?;
        let is_mirror = permission::is_root(identity) && FencingToken::of(identity).is_some();
        if name.starts_with(Xattr::CAIRN) && is_mirror && self.has_level(levels::VERSIONING) {
            return self.check_mirrored_attribute(file, name, value).map(|()| Plan::SetXattr(plan));
        }
        let length = value.map_or(0, <[u8]>::len);
        let namespace =
            Xattr::namespace_of(name).filter(|namespace| *namespace == Xattr::USER || self.has_posix_rules());
        if namespace.is_none()
            || namespace == Some(name) && value.is_some() && self.has_posix_rules()
            || name.len() > MAX_NAME
            || name.contains('\0')
            || length > Xattr::MAX_VALUE
        {
            // Stored rejections of earlier levels must not change.
            let namespaces =
                if self.has_posix_rules() { "`user.`, `security.` or `trusted.`" } else { "`user.`" };
            return Err(MasterError::InvalidArgument(format!(
                "extended attributes need a {namespaces} name of at most 255 bytes and a value of at most 16 KiB"
            )));
        }
        // The kernel removes a file's capabilities before a write, in the name of the writer.
        let is_implied_by_write = name == Xattr::CAPABILITY && value.is_none();
        if namespace != Some(Xattr::USER)
            && !is_implied_by_write
            && !permission::overrides_ownership(identity)
        {
            return Err(MasterError::denied(self.visible_name_of(identity, file), Denial::Root));
        }
        let is_present = self.namespace.metadata.get(&xattr_key(file, name)).is_some();
        match exists {
            Some(true) if !is_present => return Err(MasterError::NotFound(String::from(name))),
            Some(false) if is_present => return Err(MasterError::AlreadyExists(String::from(name))),
            _ => {}
        }
        let others = self.xattrs_of(file).into_iter().filter(|other| other.name != name);
        let other_bytes: usize = others.map(|other| other.name.len() + other.value.len()).sum();
        if value.is_some() && other_bytes + name.len() + length > Xattr::MAX_TOTAL_BYTES {
            let text = format!(
                "{file} has {other_bytes} bytes of extended attributes; at most {} are allowed",
                Xattr::MAX_TOTAL_BYTES
            );
            return Err(MasterError::InvalidArgument(text));
        }
        Ok(Plan::SetXattr(plan))
    }

    pub(super) fn commit_set_xattr(&mut self, file: FileId, name: &str, value: Option<&[u8]>, at: UnixMs) {
        match value {
            Some(value) => {
                self.namespace.metadata.insert(&xattr_key(file, name), value);
            }
            None => {
                self.namespace.metadata.remove(&xattr_key(file, name));
            }
        }
        self.derive_from_xattr(file, name);
        self.namespace.journal.note(file, NodeChange::AttributesSet);
        self.namespace.touch(file, at);
    }

    /// Removes the capabilities of a file whose data, owner or group changes. As on Linux, root is not
    /// exempt.
    pub(super) fn clear_capability(&mut self, file: FileId) {
        if self.namespace.metadata.is_empty() {
            return;
        }
        let key = xattr_key(file, Xattr::CAPABILITY);
        // Look first, because a removal copies the pages that a snapshot shares.
        if self.namespace.metadata.get(&key).is_some()
            && self.namespace.existing_node(file).directory().is_none()
        {
            self.namespace.metadata.remove(&key);
        }
    }

    /// Gives a file the attributes of the one that it overwrites.
    pub(super) fn copy_xattrs(&mut self, from: FileId, to: FileId) {
        for xattr in self.xattrs_of(from).iter().filter(|xattr| !xattr.name.starts_with(Xattr::CAIRN)) {
            self.namespace.metadata.insert(&xattr_key(to, &xattr.name), &xattr.value);
        }
        self.clear_capability(to);
    }

    /// Removes all extended attributes of a file.
    pub(super) fn erase_xattrs(&mut self, file: FileId) {
        for xattr in self.xattrs_of(file) {
            self.namespace.metadata.remove(&xattr_key(file, &xattr.name));
        }
        if self.buckets.contains(file) {
            self.index_bucket(file);
        }
    }
}
