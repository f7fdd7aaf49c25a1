//! Changes the POSIX ACLs of files and directories.

use alloc::format;
use alloc::string::ToString;

use super::Catalog;
use super::apply::Plan;
use super::names::node::{Kind, Node};
use super::names::permission;
use crate::names::namespace::journal::NodeChange;
use cairn_core_types::access::acl::Acl;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileKind, Identity, MasterReply, NodeAcls};
use cairn_core_types::time::UnixMs;

/// The number of rows that a user other than root may add to the ACL table, whose rows are never freed.
pub(super) const MAX_ACLS_PER_USER: u64 = 100_000;

/// A change of a node's ACLs.
pub(super) struct SetAcl<'a> {
    pub(super) identity: &'a Identity,
    pub(super) file: FileId,
    pub(super) access: Option<&'a Acl>,
    pub(super) default: Option<&'a Acl>,
    pub(super) remove_default: bool,
}

impl Catalog {
    /// Returns the number of distinct ACLs that were ever set.
    pub fn acl_count(&self) -> u64 {
        self.namespace.acls.len()
    }

    pub(super) fn prepare_set_acl<'a>(
        &self,
        plan: SetAcl<'a>,
        expected: Option<&NodeAcls>,
    ) -> Result<Plan<'a>, MasterError> {
        let SetAcl { identity, file, .. } = plan;
        if file.of_present() != file {
            return Err(MasterError::invalid(
                cairn_core_types::error::Reason::ReadOnlySnapshot,
                format!("{file} is in a snapshot"),
            ));
        }
        let missing = || MasterError::NotFound(file.to_string());
        if self.check_ancestors(identity, file)? && !self.is_unlinked(file) || self.packs.contains(&file) {
            return Err(missing());
        }
        let node = self
            .namespace
            .node(file)
            .filter(|node| !matches!(node.kind, Kind::HardLink(_)))
            .ok_or_else(missing)?;
        let name = || self.visible_name_of(identity, file);
        if !self.namespace.owns(identity, &node) {
            return Err(MasterError::denied(name(), Denial::Ownership));
        }
        if matches!(node.kind, Kind::Special(FileKind::Link, _)) {
            return Err(MasterError::InvalidArgument(format!(
                "{}: a symbolic link cannot have an ACL",
                name()
            )));
        }
        if plan.default.is_some() && node.directory().is_none() {
            return Err(MasterError::InvalidArgument(format!(
                "{}: only a directory can have a default ACL",
                name()
            )));
        }
        if expected.is_some_and(|expected| *expected != self.namespace.status(file, &node, "").acls()) {
            return Err(MasterError::Changed(name()));
        }
        self.check_acl_budget(&plan).map(|()| Plan::SetAcl(plan))
    }

    fn check_acl_budget(&self, plan: &SetAcl<'_>) -> Result<(), MasterError> {
        let table = &self.namespace.acls;
        let [access, default] = [plan.access, plan.default]
            .map(|acl| acl?.extended.as_ref().filter(|added| !table.contains(added)));
        let added = u64::from(access.is_some()) + u64::from(default.is_some() && default != access);
        let user = &plan.identity.user;
        let is_within_limit =
            permission::is_root(plan.identity) || table.added_by(user) + added <= MAX_ACLS_PER_USER;
        if is_within_limit && table.len() + added <= u64::from(u32::MAX) {
            return Ok(());
        }
        Err(MasterError::InvalidArgument(format!(
            "{user} has reached the limit of {MAX_ACLS_PER_USER} distinct ACLs; use one that exists, or ask root to set it"
        )))
    }

    pub(super) fn commit_set_acl(&mut self, plan: &SetAcl<'_>, at: UnixMs) -> MasterReply {
        let Identity { user, groups } = plan.identity;
        let node = self.namespace.existing_node(plan.file);
        let mut acls = node.acls;
        let mut mode = node.mode;
        if let Some(access) = plan.access {
            let status = self.namespace.status(plan.file, &node, "");
            mode = status.permissions().mode_after_change(user, groups, access.apply_to(mode));
            acls.access = self.namespace.acls.intern(access.extended.as_ref(), user);
        }
        if plan.default.is_some() || plan.remove_default {
            acls.default =
                plan.default.map(|acl| (acl.mode, self.namespace.acls.intern(acl.extended.as_ref(), user)));
        }
        self.namespace.put(plan.file, &Node { acls, mode, ..node });
        self.namespace.journal.note(plan.file, NodeChange::AttributesSet);
        self.namespace.touch(plan.file, at);
        MasterReply::Status(self.status_for(
            plan.identity,
            plan.file,
            &self.namespace.existing_node(plan.file),
            "",
        ))
    }
}
