//! The guard (V6): rejects every change in a versioned bucket that is not known to spare its versions. It
//! binds root too.

use alloc::format;
use alloc::string::String;

use crate::Catalog;
use crate::command::{Change, Touch};
use crate::names::namespace::Mark;
use crate::names::path::Path;
use crate::names::permission::as_root;
use crate::tree::number::key;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{
    HISTORY_DIRECTORY, Identity, StandbyAction, Xattr, fixed_metadata, is_reserved_key,
};
use cairn_core_types::reached;

const SEARCH_BY_NON_OWNERS: u16 = 0o011;

/// What a change does to the nodes that it touches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// It sets a quota, a class or a feed, takes snapshots, or creates a directory.
    Harmless,
    /// It sets permissions or object metadata.
    Attributes,
    /// It sets times, or an extended attribute of root's. Only a directory may get those.
    Times,
    /// It deletes the entry at a path.
    Deletion,
    Demotion,
    /// It restores a snapshot, which would also reset a bucket's state.
    Rollback,
    /// It moves, replaces or creates entries, but leaves the other names of their files alone.
    Names,
    Anything,
}

impl Effect {
    /// Returns `None` for a change that checks each of its files when its turn comes.
    fn of(change: &Change) -> Option<Effect> {
        Some(match change {
            Change::Edit { .. }
            | Change::DeleteFiles { .. }
            | Change::Changes { .. }
            | Change::SetVersioning { .. }
            | Change::ChangeVersions { .. } => return None,
            Change::Mkdir { path, .. } if !is_reserved_key(path) => Effect::Harmless,
            Change::SetQuota { .. }
            | Change::SetClass { .. }
            | Change::SetCold { .. }
            | Change::SetFeed { .. }
            | Change::Snapshot { .. }
            | Change::BorrowSnapshot { .. }
            | Change::ScheduledSnapshot { .. }
            | Change::KeepSnapshots { .. } => Effect::Harmless,
            Change::Publish { from, to, .. } if from == to => Effect::Attributes,
            Change::Chmod { .. }
            | Change::Chown { .. }
            | Change::SetAcl { .. }
            | Change::SetAttributes { modified: None, .. } => Effect::Attributes,
            Change::SetModified { .. } | Change::SetAttributes { .. } | Change::SetAttributesNs { .. } => {
                Effect::Times
            }
            Change::SetXattr { name, .. } if name.starts_with(Xattr::TRUSTED) => Effect::Times,
            Change::Delete { .. } | Change::DeleteWithSnapshots { .. } | Change::Unlink { .. } => {
                Effect::Deletion
            }
            Change::RestoreSnapshot { .. } => Effect::Rollback,
            Change::Standby { action: StandbyAction::Demote, .. } => Effect::Demotion,
            Change::Rename { .. }
            | Change::Move { .. }
            | Change::MoveWithWhiteout { .. }
            | Change::Exchange { .. }
            | Change::PublishNew { .. }
            | Change::PublishLocked { .. }
            | Change::BeginUpload { .. }
            | Change::CompleteUpload { .. }
            | Change::Concat { .. } => Effect::Names,
            _ => Effect::Anything,
        })
    }
}

impl Catalog {
    /// Rejects a change that could alter a version, or hide it from its bucket.
    pub fn check_versioning_rules(&self, change: &Change) -> Result<(), MasterError> {
        let Some(effect) = Effect::of(change).filter(|_| !self.buckets.is_empty()) else { return Ok(()) };
        let mut violated = None;
        let mut check =
            |touch: Touch<'_>| violated = violated.or_else(|| self.bucket_violated_by(touch, effect));
        match change {
            // Its sources are only read.
            Change::Concat { to, .. } => check(Touch::Path(to)),
            // The plan keeps the version at the destination.
            Change::PublishNew { from, .. } | Change::PublishLocked { from, .. } => {
                check(Touch::TreeAt(from))
            }
            _ => change.for_each_touch(&mut check),
        }
        match violated {
            Some(bucket)
                if effect == Effect::Demotion
                    && self.is_below(bucket, self.deepest_at(change.paths()[0]).node) =>
            {
                let name = self.visible_name_of(change.user().unwrap_or(&as_root()), bucket);
                Err(MasterError::versioned(format!(
                    "{name} has object lock, so mirror into a new directory instead"
                )))
            }
            Some(bucket) => Err(self.versioned_error(change.user().unwrap_or(&as_root()), bucket)),
            None if effect == Effect::Deletion => self.check_shields_no_history(change.paths()[0]),
            None => Ok(()),
        }
    }

    /// Keeps a directory that is less open than a new one would be, for as long as its keys have a history. A
    /// version that becomes current again would otherwise be exposed.
    fn check_shields_no_history(&self, path: &str) -> Result<(), MasterError> {
        let shields = || {
            let id = self.node_at(path)?;
            let bucket = self.bucket_above(id).filter(|bucket| *bucket != id)?;
            self.namespace.history_of(bucket, &self.namespace.path_below(bucket, id)?[1..])?;
            let node = self.namespace.node(id)?;
            let parent = self.namespace.node(node.parent)?;
            let usual_mode = parent.acls.default.map_or(parent.mode, |(mode, _)| mode);
            Some(node.directory()?.entries > 0 || usual_mode & !node.mode & SEARCH_BY_NON_OWNERS != 0)
        };
        if shields() == Some(true) {
            Err(MasterError::NotEmpty(path.trim_start_matches('\0').into()))
        } else {
            Ok(())
        }
    }

    fn bucket_violated_by(&self, touch: Touch<'_>, effect: Effect) -> Option<FileId> {
        let path = match touch {
            Touch::Path(path) | Touch::TreeAt(path) => path,
            Touch::Upload(upload) => &self.upload(upload)?.path,
            Touch::RestoreTarget { entry, path, to } => {
                let deleted = entry.and_then(|entry| self.trash.entry(entry));
                to.or(deleted.map(|deleted| &*deleted.path)).unwrap_or(path)
            }
            Touch::File(file) | Touch::Tree(file) | Touch::Attributes { file, .. } => {
                return self.bucket_violated_at(file, effect);
            }
            Touch::Edits(_) => return None,
        };
        let deepest = self.deepest_at(path);
        let node = deepest.node;
        if !deepest.is_last_component {
            // Only a new name can do harm.
            let effect = if effect == Effect::Harmless || effect == Effect::Deletion {
                Effect::Harmless
            } else {
                effect
            };
            return self.bucket_above(node).and_then(|_| self.bucket_violated_at(node, effect));
        }
        let takes_tree = match effect {
            Effect::Harmless | Effect::Attributes | Effect::Times => false,
            Effect::Deletion | Effect::Demotion | Effect::Rollback => true,
            Effect::Names | Effect::Anything => matches!(touch, Touch::TreeAt(_)),
        };
        let is_inside = self.bucket_above(node).is_some_and(|bucket| bucket != node);
        match effect {
            _ if takes_tree && !is_inside && self.namespace.is_directory(node) => {
                self.protected_bucket_below(node, effect)
            }
            Effect::Deletion | Effect::Names if !is_inside => None,
            _ => self.bucket_violated_at(self.namespace.link_target(node), effect),
        }
    }

    /// Returns a bucket that forbids `effect` on a node, under any of its names.
    fn bucket_violated_at(&self, id: FileId, effect: Effect) -> Option<FileId> {
        let node = self.namespace.node(id)?;
        let is_directory = node.directory().is_some();
        self.namespace.links_of(id).chain([id]).find_map(|name| {
            let bucket = self.bucket_above(name)?;
            let is_allowed = match effect {
                Effect::Attributes if !is_directory => true,
                _ if self.is_in_history(name) => false,
                Effect::Harmless | Effect::Attributes => true,
                Effect::Times => is_directory,
                Effect::Deletion => is_directory && node.weight().files == 0,
                Effect::Demotion | Effect::Rollback | Effect::Names | Effect::Anything => false,
            };
            (!is_allowed).then_some(bucket)
        })
    }

    fn protected_bucket_below(&self, top: FileId, effect: Effect) -> Option<FileId> {
        self.namespace.marked_below(top, Mark::Bucket).find(|bucket| {
            let has_lock = || self.bucket_state(*bucket).is_some_and(|state| state.has_object_lock);
            (effect == Effect::Rollback || self.namespace.existing_node(*bucket).weight().files > 0)
                && !self.is_in_working_tree(*bucket)
                && (effect != Effect::Demotion || has_lock())
        })
    }

    /// Returns the bucket at or above a name, unless it is in a standby.
    pub(super) fn bucket_above(&self, name: FileId) -> Option<FileId> {
        let mut ancestors = self.ancestry(name).take_while(|_| !self.buckets.is_empty());
        ancestors.find(|id| self.buckets.contains(*id)).filter(|bucket| !self.is_in_working_tree(*bucket))
    }

    /// Whether a name is the history directory of a bucket, or below it.
    pub(crate) fn is_in_history(&self, name: FileId) -> bool {
        let mut nodes = self.ancestry(name).filter_map(|id| self.namespace.node(id));
        !self.buckets.is_empty()
            && nodes.any(|node| &*node.name == HISTORY_DIRECTORY && self.buckets.contains(node.parent))
    }

    /// Whether any name of a node is at or in a versioned bucket.
    pub fn is_versioned(&self, id: FileId) -> bool {
        !self.buckets.is_empty() && self.bucket_violated_at(id, Effect::Anything).is_some()
    }

    /// Rejects a change of a file's data, or of a directory's entries, in a versioned bucket.
    pub(crate) fn check_not_versioned(&self, identity: &Identity, id: FileId) -> Result<(), MasterError> {
        let bucket =
            (!self.buckets.is_empty()).then(|| self.bucket_violated_at(id, Effect::Anything)).flatten();
        bucket.map_or(Ok(()), |bucket| Err(self.versioned_error(identity, bucket)))
    }

    /// Rejects new object metadata for a version, unless its fixed part stays. That may hold the key to the
    /// version's data.
    pub(crate) fn check_version_metadata(
        &self,
        identity: &Identity,
        file: FileId,
        notes: &str,
    ) -> Result<(), MasterError> {
        if self.buckets.is_empty() || self.namespace.is_directory(file) {
            return Ok(());
        }
        let old = String::from_utf8_lossy(self.namespace.metadata.get(&key(file.0)).unwrap_or_default());
        if fixed_metadata(&old) == fixed_metadata(notes) {
            Ok(())
        } else {
            self.check_not_versioned(identity, file)
        }
    }

    /// Rejects a change of the entry at `path` in a versioned bucket, whether or not it exists.
    pub(crate) fn check_path_not_versioned(
        &self,
        identity: &Identity,
        path: &Path<'_>,
    ) -> Result<(), MasterError> {
        self.bucket_and_key(path).map_or(Ok(()), |(bucket, _)| Err(self.versioned_error(identity, bucket)))
    }

    fn versioned_error(&self, identity: &Identity, bucket: FileId) -> MasterError {
        reached!("versions.guard_rejects");
        MasterError::versioned(format!(
            "{} keeps the versions of its files",
            self.visible_name_of(identity, bucket)
        ))
    }
}
