//! Keeps and clears the set-user-ID and set-group-ID bits as a local disk does.
//!
//! The kernel decides for `chmod`, an ACL and a new file. For a write, a truncation and `chown` it says at
//! most that the bits should go. It does not say whether the caller is in the file's group, and behind an
//! overlay it judges the overlay's creator instead of the caller.

use cairn_client::Cluster;
use cairn_core_mount::SeenAttributes;
use cairn_core_mount::write_path::AttributeChanges;
use cairn_core_types::access::acl::{self, SET_GROUP_ID, SET_ID};
use cairn_core_types::message::FileKind;
use fuser::asynchronous::{RequestContext, Result, SetAttr};
use fuser::{Errno, INodeNo, Mode, Owner};
use rustix::thread::CapabilitySet;

use super::FileSystem;
use super::privileges::{is_privileged, unprivileged};
use super::requests::{acting_as, caller_of};
use super::rights::as_owner;
use super::system_calls::SystemCall;
use crate::locked;
use crate::process::Privileges;

/// The mode bits of a program that runs as its group.
const RUNS_AS_GROUP: u16 = SET_GROUP_ID | 0o010;

/// The kernel sends an empty change before a write or `fallocate` that ends a file's privileges, and for
/// `chown(-1, -1)`.
fn is_empty(changes: &SetAttr) -> bool {
    let SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
    mode.is_none() && uid.or(*gid).is_none() && size.is_none() && atime.or(*mtime).is_none()
}

/// Returns whether an overlay may be giving the size or the owner to a new copy of a file.
///
/// The copy must keep its capabilities. So may any such file: before a program's change, the kernel has
/// removed them.
pub(super) fn may_be_copy_up(known: &SeenAttributes, changes: &SetAttr) -> bool {
    let may_be_copy = !known.directory && (known.names == 0 || known.kind != FileKind::Regular);
    may_be_copy && (changes.size.is_some() || changes.uid.and(changes.gid).is_some())
}

/// Returns whether a change of owner that may be part of a copy-up keeps the set-ID bits. The kernel flags it
/// like any `chown`.
pub(super) fn keeps_set_id(thread: u32, known: &SeenAttributes, changes: &SetAttr) -> bool {
    known.mode & SET_ID != 0
        && match SystemCall::of(thread) {
            // If `chown` has caused a copy-up, its own change follows.
            Some(call) => !call.is_chown(),
            // In these cases, no user gains anything by keeping the bits.
            None => known.owner.0 == 0 || changes.uid.zip(changes.gid) == Some(known.owner),
        }
}

/// Returns whether a change without an owner or a mode clears the set-ID bits. `is_flagged` is the kernel's
/// request to do so.
pub(super) fn counts_as_write(thread: u32, changes: &SetAttr, is_flagged: bool) -> bool {
    let may_keep = || Privileges::of(thread).map(|caller| caller.has(CapabilitySet::FSETID));
    if changes.size.is_some() {
        return is_flagged || may_keep() == Some(false);
    }
    // For a writer that may keep the bits, the empty change only accompanies the removal of the capabilities.
    is_empty(changes)
        && (SystemCall::of(thread).is_none_or(|call| call.is_chown()) || may_keep() != Some(true))
}

impl FileSystem {
    fn is_in_group(&self, context: &RequestContext, owner: (u32, u32)) -> bool {
        Privileges::of(context.pid()).is_none_or(|caller| {
            // A container's volumes have the mapping of its user namespace. A wrong guess keeps a bit that
            // gives no privilege.
            let mapped = caller.mapped(owner).filter(|_| self.kernel_features().maps_ids);
            mapped.into_iter().chain([owner]).any(|owner| caller.keeps_set_group_id(owner))
        })
    }

    /// Returns the file's mode without its set-user-ID and set-group-ID bits, if the caller's change clears
    /// any.
    pub(super) fn without_set_id(&self, context: &RequestContext, known: &SeenAttributes) -> Option<u16> {
        let is_in_group = || self.is_in_group(context, known.owner);
        if known.directory { None } else { acl::without_set_id(known.mode, is_in_group) }
    }

    /// Returns whether an ACL that may have come through an overlay clears the set-group-ID bit. FUSE drops
    /// the overlay's request for that.
    pub(super) fn overlay_clears_set_group_id(
        &self,
        context: &RequestContext,
        known: &SeenAttributes,
    ) -> bool {
        self.overlay_layers.is_in_use()
            && !self.is_in_group(context, known.owner)
            // In other calls, the overlay is copying or inheriting an ACL.
            && SystemCall::of(context.pid()).is_none_or(|call| call.sets_xattr())
    }

    /// Clears the set-user-ID and set-group-ID bits of a file that is being written.
    pub(super) async fn drop_set_id(&self, context: &RequestContext, number: INodeNo) -> Result<()> {
        let known = locked(&self.nodes).known(number.0);
        if known.is_some_and(|known| self.without_set_id(context, &known).is_some())
            && let Some(mode) =
                self.without_set_id(context, &self.fetch_attributes(context, number, None).await?)
        {
            let requested = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
            // The writer may have lost its permission since it opened the file.
            let cluster = self.data_cluster(self.cluster(context).await);
            let file = self.file(number);
            let result = self.await_result(context, cluster.file_status(requested.request(file))).await?;
            self.record_status(number.0, &result.map_err(|error| self.errno_for(context, &error, &[file]))?)
                .await;
            self.caches().invalidate_attributes(number.0).await;
        }
        Ok(())
    }

    /// Returns the handle with which to clear the set-ID bits for a change. For `chown(-1, -1)`, the kernel
    /// has not checked the ownership.
    pub(super) async fn cluster_for_clearing(
        &self,
        context: &RequestContext,
        number: INodeNo,
        current: &SeenAttributes,
        changes: &SetAttr,
    ) -> Result<Cluster> {
        let cluster = self.cluster(context).await;
        if !is_empty(changes) || !is_privileged(&cluster) {
            return Ok(cluster);
        }
        let is_owner = || {
            let capabilities = Privileges::of(context.pid()).map(|caller| caller.over(current.owner));
            caller_of(context).is_some_and(|caller| caller.uid == current.owner.0)
                || capabilities.is_some_and(|capabilities| capabilities.contains(CapabilitySet::FOWNER))
        };
        match SystemCall::of(context.pid()) {
            Some(call) if call.is_chown() && !is_owner() => Err(Errno::EPERM),
            None if self.files.find(number.0, |open| open.open_mode.writes).is_none() => {
                Ok(unprivileged(&cluster))
            }
            _ => Ok(cluster),
        }
    }

    /// Returns the handle with which to create a file. The master clears the set-group-ID bit of a new
    /// program unless the creator has the group that it inherits. The kernel has applied that rule already,
    /// and has counted capabilities and mapped groups.
    pub(super) async fn file_creator(
        &self,
        context: &RequestContext,
        parent: INodeNo,
        mode: Mode,
        owner: Owner,
    ) -> Result<Cluster> {
        let creator = self.creator(context, owner).await;
        if mode.bits() & RUNS_AS_GROUP != RUNS_AS_GROUP
            || !is_privileged(&creator)
            || !self.kernel_features().strips_set_group_id
        {
            return Ok(creator);
        }
        acting_as(creator.clone(), self.fetch_attributes(context, parent, None)).await?;
        let is_outdated = locked(&self.nodes).has_unreported_permissions(parent.0);
        Ok(if is_outdated { creator } else { as_owner(&creator) })
    }
}
