//! Applies `ChangeVersions`: adds delete markers, and removes versions (V4).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::history::{Key, KeyVersions, Stored};
use super::locks::Bypass;
use super::wrong_state;
use crate::apply::Plan;
use crate::files::file::File;
use crate::names::namespace::EntrySlot;
use crate::names::node::Kind;
use crate::names::path::Path;
use crate::names::permission::{self, EXECUTE, WRITE};
use crate::{Catalog, Event};
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{
    Identity, MasterReply, ObjectLock, ObjectVersion, RemoveIf, StorageOptions, VersionAction, VersionChange,
    VersionOutcome,
};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

const MARKER_MODE: u16 = 0o600;

/// Each change is validated when its turn comes.
pub(crate) struct ChangeVersions<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) path: &'a str,
    pub(crate) changes: &'a [VersionChange],
    pub(crate) options: StorageOptions,
    pub(crate) undelete_ms: u64,
}

/// The version that a change has affected, if the key had it.
type Outcome = Result<Option<ObjectVersion>, MasterError>;

impl Catalog {
    pub(crate) fn prepare_change_versions<'a>(
        &self,
        plan: ChangeVersions<'a>,
    ) -> Result<Plan<'a>, MasterError> {
        let bucket = self.bucket_directory(plan.identity, plan.path)?;
        if !self.buckets.contains(bucket) {
            return wrong_state(format!("versioning is not enabled for {}", plan.path));
        }
        Ok(Plan::ChangeVersions(bucket, plan))
    }

    pub(crate) fn commit_change_versions(
        &mut self,
        bucket: FileId,
        plan: &ChangeVersions<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let state = self.bucket_state(bucket).expect("the plan has found the bucket");
        let apply = |change: &VersionChange| {
            let path = format!("{}/{}", plan.path, change.key);
            let key = Key {
                bucket,
                state,
                name: &change.key,
                path: &path,
                by: plan.identity,
                undelete_ms: plan.undelete_ms,
            };
            // A file may move several times in one record.
            let recording = self.begin_journal();
            let outcome = self.change_version(key, change.action, plan.options, at, events);
            self.finish_feed_events(recording, at);
            match outcome {
                Ok(Some(version)) => {
                    VersionOutcome::Done { version: version.id(), is_marker: version.is_marker }
                }
                Ok(None) => VersionOutcome::Absent,
                Err(error) => VersionOutcome::Refused(without_path(error)),
            }
        };
        MasterReply::VersionsChanged { outcomes: plan.changes.iter().map(apply).collect() }
    }

    fn change_version(
        &mut self,
        key: Key<'_>,
        action: VersionAction,
        options: StorageOptions,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let path = Path::parse(key.path)?;
        self.check_not_in_snapshot([key.path, ""])?;
        if !matches!(action, VersionAction::Delete { .. }) && !permission::is_root(key.by) {
            return Err(MasterError::denied(key.path, Denial::Root));
        }
        let versions = KeyVersions::of(&self.namespace, key.bucket, key.name);
        match action {
            VersionAction::Delete { only } => self.add_marker(key, &path, only, options, at, events),
            VersionAction::Remove { version, condition, bypasses_governance } => {
                let Some(stored) = versions.find(version) else { return Ok(None) };
                let promoted = self.plan_removal(key, &path, stored, condition)?;
                self.check_removable(stored, Bypass::of(bypasses_governance), at)?;
                self.discard_version(key, stored, at);
                if let Some((predecessor, slot)) = promoted {
                    reached!("versions.predecessor_promoted");
                    let history = self.namespace.existing_node(predecessor).parent;
                    self.move_version(predecessor, slot, at, events);
                    self.prune_history(key, history, at);
                }
                Ok(Some(stored.version))
            }
            VersionAction::SetRetention { version, retention, bypasses_governance } => {
                let Some(stored) = self.lockable(key, versions.find(version))? else { return Ok(None) };
                self.set_retention(key, stored, retention, Bypass::of(bypasses_governance), at)?;
                Ok(Some(stored.version))
            }
            VersionAction::SetLegalHold { version, is_on } => {
                let Some(stored) = self.lockable(key, versions.find(version))? else { return Ok(None) };
                self.set_legal_hold(stored, is_on);
                Ok(Some(stored.version))
            }
        }
    }

    fn add_marker(
        &mut self,
        key: Key<'_>,
        path: &Path<'_>,
        only: Option<FileId>,
        options: StorageOptions,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let current = KeyVersions::of(&self.namespace, key.bucket, key.name).current;
        match current {
            Some(_) => _ = self.removable(key.by, path)?,
            None => self.require_write_near(key)?,
        }
        match (only, current) {
            (Some(_), None) => return Ok(None),
            (Some(only), Some(current)) if only != self.namespace.content_of(current.entry) => {
                return Err(MasterError::Changed(String::new()));
            }
            _ => {}
        }
        let plan = self.plan_new_version(key, ObjectLock::default())?;
        if current.is_none() && !self.quotas.is_empty() {
            self.check_growth(key.by, plan.marker_growth(self))?;
        }
        let version = self.displace_current(&plan, at, events);
        let marker = ObjectVersion { is_marker: true, lock: ObjectLock::default(), ..version };
        let slot = self.history_slot(key, marker.id(), at);
        let attributes = self.attributes(key.by, MARKER_MODE);
        let file = self.namespace.create(slot, attributes, Kind::File(File::new(options)), at);
        self.label_version(file, marker);
        Ok(Some(marker))
    }

    /// Checks that the caller may change the deepest directory that exists above a key.
    fn require_write_near(&self, key: Key<'_>) -> Result<(), MasterError> {
        let mut directory = key.bucket;
        for name in key.name.rsplit_once('/').map_or("", |(above, _)| above).split_terminator('/') {
            self.namespace.require(key.by, &self.namespace.existing_node(directory), EXECUTE, "")?;
            match self.namespace.entry(directory, name).filter(|next| self.namespace.is_directory(*next)) {
                Some(next) => directory = next,
                None => break,
            }
        }
        self.namespace.require(key.by, &self.namespace.existing_node(directory), WRITE | EXECUTE, "")
    }

    /// Checks the condition of a removal. Returns the version that then becomes current, and its place.
    fn plan_removal(
        &self,
        key: Key<'_>,
        path: &Path<'_>,
        stored: Stored,
        condition: RemoveIf,
    ) -> Result<Option<(FileId, EntrySlot)>, MasterError> {
        let mut versions = KeyVersions::of(&self.namespace, key.bucket, key.name).older_than(u64::MAX);
        let is_newest = versions.next().is_some_and(|newest| newest.entry == stored.entry);
        let predecessor = versions.next();
        let holds = match condition {
            RemoveIf::Always => true,
            RemoveIf::Noncurrent => !is_newest,
            RemoveIf::LoneMarker => stored.version.is_marker && predecessor.is_none(),
        };
        if !holds {
            return Err(MasterError::Changed(String::new()));
        }
        let Some(predecessor) = predecessor.filter(|older| is_newest && !older.version.is_marker) else {
            return Ok(None);
        };
        let slot = self.namespace.slot(key.by, path)?;
        if slot.existing.is_some_and(|existing| existing != stored.entry) {
            return Err(MasterError::IsADirectory(String::new()));
        }
        Ok(Some((predecessor.entry, slot)))
    }
}

/// The caller knows the path, and the deduplication table has to store the response.
fn without_path(mut error: MasterError) -> MasterError {
    if let MasterError::NotFound(path)
    | MasterError::NotADirectory(path)
    | MasterError::PermissionDenied { path, .. }
    | MasterError::InvalidPath { path, .. } = &mut error
    {
        path.clear();
    }
    error
}
