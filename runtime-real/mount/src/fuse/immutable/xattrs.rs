//! Extended attributes. ACLs come with a file's other attributes, and all others from the master.

use std::ffi::OsStr;

use cairn_client::{ClientError, MasterError};
use cairn_core_mount::ROOT;
use cairn_core_mount::calls::{Failure, is_missing};
use cairn_core_mount::immutable::Tree;
use cairn_core_types::access::acl::{Acl, xattr};
use cairn_core_types::message::Xattr;
use fuser::Errno;
use fuser::asynchronous::Result;

use super::Immutable;
use crate::OPTIONS_ATTRIBUTE;
use crate::fuse::acls::{AclKind, local_ids};
use crate::fuse::errno::errno_of;
use crate::fuse::xattrs::lists_trusted_names;

impl Immutable {
    pub(super) async fn get_xattr(&self, number: u64, name: &OsStr) -> Result<Vec<u8>> {
        if number == ROOT && name == OPTIONS_ATTRIBUTE {
            return Ok(self.options_as_given.clone().into_bytes());
        }
        let tree = Tree::new(self);
        let is_plain = tree.with_cache(|cache| cache.is_plain(number)).map_err(errno_of)?;
        if let Some(kind) = AclKind::of(name) {
            let acl = if is_plain { None } else { self.acl(number, kind).await? };
            let acl = acl.ok_or(Errno::ENODATA)?;
            return Ok(xattr::encode(&acl, local_ids(&self.owners, &acl).await));
        }
        let name = name.to_str().ok_or(Errno::ENODATA)?;
        let namespace = Xattr::namespace_of(name).ok_or(Errno::ENODATA)?;
        // The kernel asks for `security.capability` before it runs a program.
        if namespace == Xattr::SECURITY
            && (is_plain || !tree.node(number).await.map_err(errno_of)?.known.may_have_security_xattrs)
        {
            return Err(Errno::ENODATA);
        }
        let stored = match self.stored_xattrs(number).await? {
            None if namespace == Xattr::USER => return Err(Errno::EACCES),
            stored => stored.unwrap_or_default(),
        };
        stored.into_iter().find(|stored| stored.name == name).map(|found| found.value).ok_or(Errno::ENODATA)
    }

    /// Returns the names, each followed by a NUL byte.
    pub(super) async fn list_xattrs(&self, number: u64, uid: Option<u32>, thread: u32) -> Result<Vec<u8>> {
        let stored = self.stored_xattrs(number).await?.unwrap_or_default();
        let mut names: Vec<&str> = stored.iter().map(|attribute| &*attribute.name).collect();
        names.retain(|name| !name.starts_with(Xattr::TRUSTED) || lists_trusted_names(uid, thread));
        if !Tree::new(self).with_cache(|cache| cache.is_plain(number)).map_err(errno_of)? {
            for kind in [AclKind::Access, AclKind::Default] {
                names.extend(self.acl(number, kind).await?.map(|_| kind.name()));
            }
        }
        Ok(names.into_iter().flat_map(|name| name.bytes().chain([0])).collect())
    }

    async fn acl(&self, number: u64, kind: AclKind) -> Result<Option<Acl>> {
        let node = Tree::new(self).node(number).await.map_err(errno_of)?;
        Ok(node.acls.and_then(|acls| kind.pick((*acls).clone())))
    }

    /// Returns `None` if the mount's identity may not read the file.
    async fn stored_xattrs(&self, number: u64) -> Result<Option<Vec<Xattr>>> {
        let tree = Tree::new(self);
        let file = tree.with_cache(|cache| cache.file(number)).map_err(errno_of)?;
        let stored = match self.cluster.xattrs(file).await {
            Ok(attributes) => Ok(Some(attributes)),
            Err(ClientError::Master(MasterError::PermissionDenied { .. })) => Ok(None),
            Err(error) if is_missing(&error) => Err(Failure::Stale),
            Err(error) => Err(Failure::Cluster(error)),
        };
        tree.with_cache(|_| stored).flatten().map_err(errno_of)
    }
}
