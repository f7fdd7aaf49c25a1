//! Publishes a finished file: gives it its final path and its object metadata in one step, provided that the
//! destination is in the state that the caller expects. Object metadata, such as a content type or a hash, is
//! opaque to Cairn.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use crate::apply::Plan;
use crate::changes::{Rename, RenameArgs, Retention};
use crate::files::edits::EditFiles;
use crate::files::uploads::IfExists;
use crate::names::namespace::journal::NodeChange;
use crate::names::namespace::{Attributes, NOWHERE};
use crate::names::node::Node;
use crate::names::path::Path;
use crate::names::permission::WRITE;
use crate::names::search_permission::redact_if_unreadable;
use crate::tree::number::key;
use crate::versions::NewVersion;
use crate::{Catalog, Event};
use cairn_core_types::config::MAX_OBJECT_METADATA_BYTES;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Edit, Edited, Identity, MasterReply, ObjectLock, Replaces};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

pub(crate) struct PublishArgs<'a> {
    pub(crate) from: &'a str,
    pub(crate) to: &'a str,
    pub(crate) replaces: Replaces,
    pub(crate) notes: &'a str,
    pub(crate) undelete_ms: u64,
}

/// A file, the rename that moves it if any, and its new object metadata.
pub(crate) struct Publish<'a> {
    node: FileId,
    moved: Option<Box<Plan<'a>>>,
    path: &'a str,
    notes: &'a str,
    by: &'a Identity,
    /// The creation mode, if the file is to inherit from its destination like a new one.
    mode: Option<u16>,
    /// Set if the destination is in a versioned bucket.
    pub(crate) version: Option<Box<NewVersion<'a>>>,
}

impl Publish<'_> {
    pub(crate) fn moved(&self) -> Option<FileId> {
        self.moved.as_ref().map(|_| self.node)
    }

    /// The rename that moves the file, if there is one.
    pub(crate) fn rename(&self) -> Option<&Rename<'_>> {
        match self.moved.as_deref() {
            Some(Plan::Rename(rename)) => Some(rename),
            _ => None,
        }
    }
}

impl Catalog {
    pub(crate) fn prepare_publish<'a>(
        &self,
        identity: &'a Identity,
        args: PublishArgs<'a>,
    ) -> Result<Plan<'a>, MasterError> {
        let PublishArgs { from, to, replaces, notes, undelete_ms } = args;
        if notes.len() > MAX_OBJECT_METADATA_BYTES {
            return Err(MasterError::InvalidArgument(format!(
                "{} bytes of object metadata; at most {MAX_OBJECT_METADATA_BYTES} are allowed per file",
                notes.len()
            )));
        }
        let source = Path::parse(from)?;
        let target = Path::parse(to)?;
        let (node, source_node) = self.namespace.find(identity, &source)?;
        let is_in_place = source.parts() == target.parts();
        let existing =
            if is_in_place { Some(node) } else { self.namespace.slot(identity, &target)?.existing };
        self.check_replaces(replaces, existing, to)?;
        let mut moved = None;
        if !is_in_place {
            let args = RenameArgs { from, to, replace: true, retention: Retention::restorable(undelete_ms) };
            moved = Some(Box::new(self.prepare_rename(identity, args)?));
        } else {
            if !self.namespace.owns(identity, &source_node) {
                self.namespace.require(identity, &source_node, WRITE, from)?;
            }
            self.check_version_metadata(identity, node, notes)?;
        }
        Ok(Plan::Publish(Publish { node, moved, path: to, notes, by: identity, mode: None, version: None }))
    }

    /// Checks the precondition on the destination `to`, which currently holds `existing`.
    fn check_replaces(
        &self,
        replaces: Replaces,
        existing: Option<FileId>,
        to: &str,
    ) -> Result<(), MasterError> {
        match (replaces, existing) {
            (Replaces::Anything, _) | (Replaces::Nothing, None) => {}
            (Replaces::File(expected), Some(existing)) if self.namespace.content_of(existing) == expected => {
            }
            (Replaces::Nothing, Some(_)) => return Err(MasterError::AlreadyExists(to.into())),
            (Replaces::File(_), _) => {
                reached!("catalog.changed_file_not_replaced");
                return Err(MasterError::Changed(to.into()));
            }
        }
        Ok(())
    }

    /// Applies [`Edit::Publish`].
    pub(crate) fn publish_file(
        &mut self,
        plan: &EditFiles<'_>,
        edit: &Edit,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> Result<Edited, MasterError> {
        let &Edit::Publish { ref path, replaces, mode, ref notes, piece } = edit else {
            return Err(MasterError::Protocol("the edit does not publish a file".into()));
        };
        let existing = self.file_slot(plan.identity, &Path::parse(path)?, IfExists::Replace)?.existing;
        self.check_replaces(replaces, existing, "")?;
        let extent = piece.map(|piece| self.extent_of(plan.pack, &piece)).transpose()?;
        let make = Edit::Make { path: path.clone(), replace: true, mode, modified: None, piece };
        let version = self.plan_publication(plan.identity, path, None, plan.undelete_ms)?;
        let result = self.make_file(plan, &make, version, at, events)?;
        if let Edited::Made(status) = &result {
            // Stored after the status was taken, so that the deduplication table need not hold the metadata.
            if !notes.is_empty() {
                self.namespace.metadata.insert(&key(status.node.0), notes.as_bytes());
            }
            // The writer chose the pack by a storage class that may have changed since.
            self.raise_targets(status.node, extent.as_slice(), events);
        }
        Ok(result)
    }

    /// Plans a publish that also gives the file the attributes of a new one.
    pub(crate) fn prepare_publish_new<'a>(
        &self,
        identity: &'a Identity,
        args: PublishArgs<'a>,
        mode: u16,
        lock: Option<ObjectLock>,
    ) -> Result<Plan<'a>, MasterError> {
        let PublishArgs { to, undelete_ms, .. } = args;
        let plan = self.prepare_publish(identity, args)?;
        self.check_creation_mode(mode)?;
        let Plan::Publish(publish) = plan else { return Ok(plan) };
        let node = self.namespace.existing_node(publish.node);
        self.require_owner(publish.by, &node, publish.path)?;
        // Other names and running appenders would keep access under the old permissions.
        let is_finished =
            node.file().is_some() && node.parent != NOWHERE && self.tails.chunk(publish.node).is_none();
        if !is_finished || publish.rename().is_none() {
            return Err(MasterError::InvalidArgument(format!(
                "{}: the source must be another path, and a regular file without hard links or appenders",
                publish.path
            )));
        }
        let version = self.plan_publication(identity, to, lock, undelete_ms)?.map(Box::new);
        Ok(Plan::Publish(Publish { mode: Some(mode), version, ..publish }))
    }

    pub(crate) fn commit_publish(
        &mut self,
        plan: Publish<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        match (plan.moved.map(|plan| *plan), plan.version) {
            (Some(Plan::Rename(rename)), Some(new)) => {
                let version = self.displace_current(&new, at, events);
                let previous = rename.to.existing;
                self.commit_rename(Rename { replaced: None, ..rename }, at);
                previous.into_iter().for_each(|previous| self.inherit_class(previous, plan.node));
                self.label_version(plan.node, version);
            }
            (Some(Plan::Rename(rename)), None) => _ = self.commit_rename(rename, at),
            _ => {}
        }
        if let Some(mode) = plan.mode {
            let node = self.namespace.existing_node(plan.node);
            let Attributes { group, mode, acls, .. } = self.new_file_attributes(plan.by, node.parent, mode);
            self.namespace.put(plan.node, &Node { group, mode, acls, ..node });
        }
        self.namespace.journal.note(plan.node, NodeChange::AttributesSet);
        if plan.notes.is_empty() {
            self.namespace.metadata.remove(&key(plan.node.0))
        } else {
            self.namespace.metadata.insert(&key(plan.node.0), plan.notes.as_bytes())
        };
        let node = self.namespace.existing_node(plan.node);
        let mut status = self.namespace.status(plan.node, &node, plan.path);
        redact_if_unreadable(plan.by, &mut status);
        MasterReply::Status(status)
    }
}
