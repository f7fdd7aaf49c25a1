//! Versioned buckets. This file has the set of buckets and the changes of their state. Design, with the rules
//! V1 to V10: `docs/internals/versioning.md`.

mod attributes;
mod changes;
mod guard;
mod history;
mod listing;
mod locks;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

pub(crate) use self::attributes::DEADLINE_XATTR;
pub(crate) use self::changes::ChangeVersions;
pub(crate) use self::history::NewVersion;
pub use self::listing::VersionRange;
use crate::apply::Plan;
use crate::changes::Discard;
use crate::names::namespace::{Mark, Namespace, ROOT};
use crate::names::path::Path;
use crate::names::permission;
use crate::{Catalog, Event};
use cairn_core_types::error::{Denial, MasterError, Reason};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{
    HISTORY_DIRECTORY, Identity, MasterReply, Versioning, VersioningAction, is_reserved_key,
};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

/// A checkpoint encodes the set in one step.
const MAX_BUCKETS: usize = 100_000;

/// The directories that have the attribute [`Versioning::XATTR`], including those in standbys and the trash.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Buckets {
    directories: BTreeSet<FileId>,
    last_sequence: u64,
}

impl Buckets {
    pub(crate) fn is_empty(&self) -> bool {
        self.directories.is_empty()
    }

    pub(crate) fn is_used(&self) -> bool {
        !self.is_empty() || self.last_sequence > 0
    }

    pub(crate) fn contains(&self, directory: FileId) -> bool {
        self.directories.contains(&directory)
    }

    /// Rebuilds the index that a checkpoint does not store.
    pub(crate) fn index(&self, namespace: &mut Namespace) {
        self.directories.iter().for_each(|directory| namespace.mark(*directory, Mark::Bucket));
    }
}

pub(crate) struct SetVersioning<'a> {
    directory: FileId,
    path: &'a str,
    /// `None` turns versioning off.
    state: Option<Versioning>,
    history: Option<Discard<'a>>,
}

fn wrong_state<T>(detail: impl core::fmt::Display) -> Result<T, MasterError> {
    Err(MasterError::invalid(Reason::VersioningState, detail))
}

impl Catalog {
    /// Whether any directory is versioned, so that retentions may be running.
    pub fn has_versioned_buckets(&self) -> bool {
        !self.buckets.is_empty()
    }

    /// Whether `path` is at or in a bucket that has object lock.
    pub(crate) fn has_object_lock_at(&self, path: &str) -> bool {
        let mut ancestors = self.ancestry(self.deepest_at(path).node);
        ancestors.any(|id| self.bucket_state(id).is_some_and(|state| state.has_object_lock))
    }

    pub(crate) fn bucket_state(&self, directory: FileId) -> Option<Versioning> {
        self.buckets.contains(directory).then(|| self.namespace.versioning_of(directory))?
    }

    /// Brings the set of buckets in line with a directory's attributes.
    pub(crate) fn index_bucket(&mut self, directory: FileId) {
        if self.namespace.versioning_of(directory).is_some() {
            self.buckets.directories.insert(directory);
            self.namespace.mark(directory, Mark::Bucket);
        } else if self.buckets.directories.remove(&directory) {
            self.namespace.unmark(directory, Mark::Bucket);
        }
    }

    /// Returns the bucket that a path leads into, and the rest of the path.
    fn bucket_and_key<'a>(&self, path: &Path<'a>) -> Option<(FileId, &'a str)> {
        let (_, ancestors) = path.parts().split_last().filter(|_| !self.buckets.is_empty())?;
        let mut directory = ROOT;
        for (index, name) in ancestors.iter().enumerate() {
            directory = self.namespace.entry(directory, name).filter(|id| !self.standbys.contains(*id))?;
            if self.buckets.contains(directory) {
                return Some((directory, &path.text()[path.prefix(index + 1).len() + 1..]));
            }
        }
        None
    }

    pub(crate) fn prepare_set_versioning<'a>(
        &self,
        identity: &'a Identity,
        path: &'a str,
        action: VersioningAction,
        undelete_ms: u64,
    ) -> Result<Plan<'a>, MasterError> {
        if !permission::is_root(identity) {
            return Err(MasterError::denied(path, Denial::Root));
        }
        let directory = self.bucket_directory(identity, path)?;
        let old = self.bucket_state(directory);
        let state = match (action, old) {
            (VersioningAction::Suspend | VersioningAction::TurnOff, Some(old)) if old.has_object_lock => {
                return wrong_state(format!("{path} has object lock, so its versioning must stay enabled"));
            }
            (VersioningAction::Enable | VersioningAction::Suspend, _) => {
                if old.is_none() {
                    self.check_new_bucket(directory, path)?;
                }
                Some(Versioning {
                    is_suspended: action == VersioningAction::Suspend,
                    ..old.unwrap_or_default()
                })
            }
            (VersioningAction::TurnOff, Some(_)) => None,
            (VersioningAction::SetObjectLock { default_retention }, Some(old)) if !old.is_suspended => {
                Some(Versioning { has_object_lock: true, default_retention, ..old })
            }
            (VersioningAction::LimitCompliance { max_ms }, Some(old)) if old.has_object_lock => {
                Some(Versioning { max_compliance_ms: max_ms, ..old })
            }
            (VersioningAction::LimitCompliance { .. }, _) => {
                return Err(MasterError::invalid(Reason::NoObjectLock, path));
            }
            (VersioningAction::TurnOff | VersioningAction::SetObjectLock { .. }, _) => {
                return wrong_state(format!("versioning is not enabled for {path}"));
            }
        };
        state.iter().try_for_each(locks::check_default_retention)?;
        let history = self.namespace.entry(directory, HISTORY_DIRECTORY).filter(|_| state.is_none());
        let history = history
            .map(|top| Discard::new(top, &format!("{path}/{HISTORY_DIRECTORY}"), identity, undelete_ms));
        Ok(Plan::SetVersioning(SetVersioning { directory, path, state, history }))
    }

    /// Resolves the path in a request. The standby's rules let a mirror pass, but it only copies attributes.
    fn bucket_directory(&self, identity: &Identity, path: &str) -> Result<FileId, MasterError> {
        let directory = self.live_directory(identity, path)?;
        if self.is_in_working_tree(directory) {
            wrong_state(format!("{path} is in a standby"))
        } else {
            Ok(directory)
        }
    }

    fn check_new_bucket(&self, directory: FileId, path: &str) -> Result<(), MasterError> {
        if directory == ROOT || is_reserved_key(path) {
            return wrong_state(format!("{path} cannot be a versioned bucket"));
        }
        if self.is_versioned(directory) || self.namespace.has_mark_below(directory, Mark::Bucket) {
            return wrong_state(format!("{path} contains a versioned bucket, or is inside one"));
        }
        if self.standby_below(directory).is_some() {
            return wrong_state(format!("{path} contains a standby"));
        }
        if self.namespace.entry(directory, HISTORY_DIRECTORY).is_some() {
            return wrong_state(format!(
                "versioning needs the name {path}/{HISTORY_DIRECTORY}, which is taken"
            ));
        }
        if self.buckets.directories.len() >= MAX_BUCKETS {
            return wrong_state(format!(
                "the cluster has {MAX_BUCKETS} versioned buckets, which is the maximum"
            ));
        }
        Ok(())
    }

    /// Rejects a plan that enables versioning under a writer. This is not part of [`Catalog::check`], because
    /// the leader seals the bucket's tails only if that passes.
    pub(crate) fn check_bucket_has_no_writer(&self, plan: &Plan<'_>) -> Result<(), MasterError> {
        let Plan::SetVersioning(SetVersioning { directory, path, .. }) = plan else { return Ok(()) };
        if self.buckets.contains(*directory) {
            return Ok(());
        }
        let mut written = self.holds.written_files().chain(self.leases.files());
        if self.namespace.has_mark_below(*directory, Mark::Tail)
            || written.any(|file| self.is_below(file, *directory))
        {
            reached!("versions.writer_prevents_enabling");
            return wrong_state(format!(
                "a client has a file in {path} open for writing; retry when it is closed"
            ));
        }
        Ok(())
    }

    pub(crate) fn commit_set_versioning(
        &mut self,
        plan: SetVersioning<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let SetVersioning { directory, path, state, history } = plan;
        if let Some(history) = history {
            // Feeds never reported it, and would take it for an ordinary directory once the bucket is one.
            let journal = core::mem::take(&mut self.namespace.journal);
            self.commit_discard(&history, at);
            self.namespace.journal = journal;
        }
        let value = state.map(|state| state.encode());
        self.commit_set_xattr(directory, Versioning::XATTR, value.as_deref(), at);
        if self.has_classes() {
            events.push(Event::ClassSet(directory));
        }
        MasterReply::Status(self.namespace.status(directory, &self.namespace.existing_node(directory), path))
    }
}
