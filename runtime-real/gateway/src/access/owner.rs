//! What a bucket's owner may do with other writers' objects. In S3, a prefix has no owner, but here it is a
//! directory that belongs to the first user who wrote below it.

use std::collections::BTreeMap;

use cairn_client::{ClientError, FileId, FileStatus, MasterError, MasterRequest};
use cairn_core_types::access::acl::{Acl, ExtendedAcl};
use s3s::S3Result;
use s3s::dto::ObjectCannedACL;

use super::User;
use crate::errors::{if_exists, s3_error_for};
use crate::permissions::{READ, WRITE};
use crate::store::parent;
use crate::versions::deleting::Deletion;

/// Returns the permission bits that a canned ACL gives the bucket's owner.
pub(crate) fn owner_bits(acl: Option<&ObjectCannedACL>) -> u16 {
    match acl.map(ObjectCannedACL::as_str) {
        Some(ObjectCannedACL::BUCKET_OWNER_READ) => READ,
        Some(ObjectCannedACL::BUCKET_OWNER_FULL_CONTROL) => READ | WRITE,
        _ => 0,
    }
}

/// Returns a node's ACL with an entry for `user`. Other entries gain nothing from the wider mask.
fn acl_with(status: &FileStatus, user: &str, bits: u16) -> Acl {
    let mask = (status.mode >> 3 & 7) as u8;
    let mut acl =
        status.acl.as_deref().cloned().unwrap_or(ExtendedAcl { group: mask, ..ExtendedAcl::default() });
    for entry in acl.users.values_mut().chain(acl.groups.values_mut()).chain([&mut acl.group]) {
        *entry &= mask;
    }
    *acl.users.entry(user.to_owned()).or_default() |= bits as u8;
    Acl::new(status.mode | bits << 3, Some(acl))
}

impl User {
    /// Gives the bucket's owner `bits` on a node of this user's, unless the owner has them. Returns its
    /// status.
    pub(crate) async fn admit_owner(
        &self,
        status: FileStatus,
        bits: u16,
    ) -> cairn_client::Result<FileStatus> {
        let owner = self.admitted_bucket().ok().map(|bucket| &*bucket.status.owner);
        let lacks = |owner: &&str| *owner != status.owner && !status.permissions().allows(owner, &[], bits);
        let Some(owner) = owner.filter(lacks) else { return Ok(status) };
        let access = Some(acl_with(&status, owner, bits));
        let expected = Some(status.acls());
        let request = MasterRequest::SetAcl {
            file: status.node,
            access,
            default: None,
            remove_default: false,
            expected,
        };
        match self.cluster.file_status(request).await {
            // The master is too old for ACLs, the ACL is full, or another client has just set one.
            Err(ClientError::Master(
                MasterError::Protocol(_) | MasterError::InvalidArgument(_) | MasterError::Changed(_),
            )) => Ok(status),
            changed => changed,
        }
    }

    /// Applies the [`owner_bits`] of a canned ACL to an object.
    pub(crate) async fn apply_owner_acl(&self, object: &FileStatus, bits: u16) -> S3Result<()> {
        if bits != 0 && !object.directory {
            if_exists(Box::pin(self.admit_owner(object.clone(), bits)).await)
                .map_err(|error| s3_error_for(error, ""))?;
        }
        Ok(())
    }

    /// Returns root if this user owns the bucket and another user owns `directory` in it. The owner's own
    /// directories keep their write protection.
    pub(crate) async fn overriding(&self, directory: &str) -> Option<User> {
        // The bucket's status from admission may be some seconds old.
        let bucket = self.cluster.stat(self.root.bucket_of(directory)).await.ok()?;
        let overrides =
            bucket.owner == self.name && self.gateway.stat(directory).await.ok()?.owner != self.name;
        overrides.then(|| self.to_root())
    }

    /// Like [`User::trash_or_mark`]. The bucket's owner can delete files in other users' directories too.
    pub(crate) async fn delete_files(
        &self,
        files: Vec<(String, Option<FileId>)>,
    ) -> cairn_client::Result<Vec<Result<Deletion, MasterError>>> {
        let mut results = self.trash_or_mark(&files).await?;
        let mut denied = BTreeMap::<&str, Vec<usize>>::new();
        for (at, result) in results.iter().enumerate() {
            if matches!(result, Err(MasterError::PermissionDenied { .. })) {
                denied.entry(parent(&files[at].0)).or_default().push(at);
            }
        }
        for (directory, positions) in denied {
            let Some(root) = self.overriding(directory).await else { continue };
            let retried: Vec<_> = positions.iter().map(|at| files[*at].clone()).collect();
            for (at, result) in positions.into_iter().zip(root.trash_or_mark(&retried).await?) {
                results[at] = result;
            }
            Box::pin(root.prune(self.root.bucket_of(directory), directory)).await;
        }
        Ok(results)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_for_the_owner_gives_other_users_nothing() {
        let masked =
            ExtendedAcl { group: 7, users: [("eve".into(), 7)].into(), groups: [("ops".into(), 6)].into() };
        for acl in [None, Some(Box::new(masked))] {
            let old = FileStatus { mode: 0o640, group: "team".into(), acl, ..crate::tests::status() };
            let Acl { mode, extended } = acl_with(&old, "ann", READ | WRITE);
            let new = FileStatus { mode, acl: extended.map(Box::new), ..old };
            let may = |user, bits| new.permissions().allows(user, &["team".into(), "ops".into()], bits);
            assert!(may("ann", READ | WRITE) && may("eve", READ) && may("joe", READ));
            assert!(!may("eve", WRITE) && !may("joe", WRITE));
        }
    }
}
