//! What a versioned bucket rejects, also from root (rule V6 of `docs/internals/versioning.md`).

use cairn_core::message::{HISTORY_DIRECTORY, Xattr};

use super::lookup::ancestors;
use super::versions::{history_of, is_reserved};
use super::{Allowed, Refusal, State, is_in_snapshot, is_within, parent, require};
use crate::file_system::{Attempt, Call, EmptyNode, KeyAction};

impl State {
    /// Returns the versioned bucket at or above a path, which may be in a standby.
    pub(in crate::file_system) fn bucket_above<'a>(&self, path: &'a str) -> Option<&'a str> {
        let is_bucket = |prefix: &&str| self.node(prefix).is_some_and(|node| node.versioning.is_some());
        ancestors(path).chain([path]).filter(|_| !is_in_snapshot(path)).find(is_bucket)
    }

    pub(in crate::file_system) fn buckets(&self) -> impl Iterator<Item = &String> {
        self.names.iter().filter(|(_, id)| self.nodes[id].versioning.is_some()).map(|(path, _)| path)
    }

    /// Returns whether a path is a bucket or in one. A standby has only its own rules.
    pub(in crate::file_system) fn is_guarded(&self, path: &str) -> bool {
        self.bucket_above(path).is_some() && self.standby_above(path).is_none()
    }

    fn is_inside_bucket(&self, path: &str) -> bool {
        self.is_guarded(path) && self.bucket_above(path) != Some(path)
    }

    pub(in crate::file_system) fn is_in_history(&self, path: &str) -> bool {
        self.bucket_above(path)
            .is_some_and(|bucket| is_within(path, &format!("{bucket}/{HISTORY_DIRECTORY}")))
    }

    /// Like `is_guarded`, for any name of the node.
    pub(super) fn has_guarded_name(&self, path: &str) -> bool {
        self.id(path).is_some_and(|id| self.names_of(id).any(|name| self.is_guarded(name)))
    }

    pub(super) fn has_name_in_history(&self, path: &str) -> bool {
        self.id(path)
            .is_some_and(|id| self.names_of(id).any(|name| self.is_guarded(name) && self.is_in_history(name)))
    }

    /// Returns the versions and markers at or below a path.
    fn guarded_files<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a String> {
        let files = self.below(path).filter(|(_, id)| !self.nodes[id].is_directory());
        files.map(|(name, _)| name).filter(|name| self.is_guarded(name))
    }

    pub(in crate::file_system) fn is_under_object_lock(&self, path: &str) -> bool {
        let bucket = self.bucket_above(path).and_then(|bucket| self.node(bucket)?.versioning);
        self.is_guarded(path) && bucket.is_some_and(|bucket| bucket.has_object_lock)
    }

    /// Returns the part of a version's object metadata that stays, if the model knows it.
    pub(super) fn first_line_of_metadata(&self, path: &str) -> Option<&str> {
        self.node(path)?.metadata.as_ref()?.split('\n').next()
    }

    /// Returns whether a directory must outlast the history of its keys, because a new one could be more open.
    fn shields_history(&self, path: &str) -> bool {
        let Some((bucket, key)) = self.split_key(path).filter(|(_, key)| !key.is_empty()) else {
            return false;
        };
        let Some((directory, above)) = self.node(path).zip(self.node(parent(path))) else { return false };
        let usual = above.rights.default.as_ref().unwrap_or(&above.rights.access).mode();
        let is_less_open = usual & !directory.rights.mode() & 0o011 != 0;
        self.id(&history_of(bucket, key)).is_some() && (is_less_open || self.has_entries(path))
    }

    pub(super) fn check_guard(&self, attempt: &Attempt) -> Allowed {
        if self.buckets().next().is_none() {
            return Ok(());
        }
        let is_key = |path: &str| !self.is_guarded(path) || !is_reserved(path);
        let may_go = |path: &str| self.guarded_files(path).next().is_none() && !self.is_in_history(path);
        let may_move = |path: &str| may_go(path) && !self.is_inside_bucket(path);
        let is_writable = |path: &str| !self.has_guarded_name(path);
        let is_allowed = match &attempt.call {
            // A mount creates nothing in a bucket.
            Call::Make { path, .. } if attempt.is_native() => !self.is_guarded(path),
            Call::Store { path, metadata: Some(_), .. }
            | Call::Make { path, what: EmptyNode::Directory }
            | Call::MakeAll { path } => is_key(path),
            Call::Publish { from, to, .. } if from == to && self.is_directory(to) => !self.is_in_history(to),
            Call::Publish { from, to, metadata, .. } if from == to => {
                is_writable(to) || self.first_line_of_metadata(to) == metadata.split('\n').next()
            }
            Call::Publish { from, to, as_new: true, .. } => may_move(from) && is_key(to),
            // It would also set the metadata of a version that has this name too.
            Call::Publish { from, to, .. } => [from, to]
                .into_iter()
                .all(|path| may_move(path) && (self.is_directory(path) || is_writable(path))),
            Call::Move { from, to, .. }
            | Call::Rename { from, to, .. }
            | Call::Exchange { first: from, second: to } => may_move(from) && may_move(to),
            Call::Store { path, .. }
            | Call::Concat { to: path, .. }
            | Call::Make { path, .. }
            | Call::MakeUnnamed { directory: path } => !self.is_guarded(path),
            Call::Stream { path, .. } => !self.is_guarded(path) && is_writable(path),
            Call::Xattr { path, name, .. } if name.starts_with(Xattr::TRUSTED) && self.is_directory(path) => {
                is_writable(path) || !self.is_in_history(path)
            }
            Call::Edit { file, .. }
            | Call::Append { file, .. }
            | Call::Xattr { path: file, .. }
            | Call::Hold { file, is_read_only: false } => is_writable(file),
            Call::ConcatInto { target, sources } => {
                sources.iter().chain([target]).all(|file| is_writable(file))
            }
            Call::Link { file, to } => is_writable(file) && !self.is_guarded(to),
            Call::Unlink { path, .. }
            | Call::Delete { path, .. }
            | Call::DeleteWithSnapshots { path, .. } => may_go(path) && !self.shields_history(path),
            Call::Restore { path, to } => !self.is_guarded(to.as_ref().unwrap_or(path)),
            Call::RestoreSnapshot { directory, .. } => {
                !self.is_guarded(directory) && !self.below(directory).any(|(path, _)| self.is_guarded(path))
            }
            Call::Demote { directory } => {
                !self.is_inside_bucket(directory)
                    && !self.guarded_files(directory).any(|file| self.is_under_object_lock(file))
            }
            Call::Touch { path, .. } => {
                is_writable(path) || self.is_directory(path) && !self.is_in_history(path)
            }
            Call::Mode { path, .. }
            | Call::Chown { path, .. }
            | Call::SetAccessAcl { path, .. }
            | Call::SetDefaultAcl { path, .. } => !self.is_in_history(path) || !self.is_directory(path),
            Call::Quota { directory: path, .. }
            | Call::Feed { directory: path, .. }
            | Call::Snapshot { directory: path, .. }
            | Call::Class { path, .. } => !self.has_name_in_history(path),
            // These have rules of their own.
            Call::DeleteFiles { .. }
            | Call::Versioning { .. }
            | Call::ChangeVersions { .. }
            | Call::Mirror { .. }
            | Call::Promote { .. } => true,
            Call::DropSnapshot { .. }
            | Call::RenameSnapshot { .. }
            | Call::Purge { .. }
            | Call::Open { .. }
            | Call::Hold { .. }
            | Call::ReadHeld { .. }
            | Call::Lock { .. }
            | Call::EndLease { .. }
            | Call::Clean { .. }
            | Call::Look
            | Call::Usage { .. }
            | Call::Query { .. } => true,
        };
        require(is_allowed, Refusal::Versioned)
    }

    /// Returns a locked version that is no longer guarded, or has other bytes, in a later state. This checks
    /// the table above, and the design behind it.
    pub(in crate::file_system) fn lost_locked_version(
        &self,
        after: &State,
        attempt: &Attempt,
    ) -> Option<&String> {
        let may_end_lock = matches!(&attempt.call, Call::ChangeVersions { changes, .. } if changes.iter().any(
            |change| change.bypasses_governance || change.action == KeyAction::LegalHold(false)
        ));
        self.buckets().flat_map(|bucket| self.guarded_files(bucket)).find(|name| {
            let id = self.names[*name];
            let node = &self.nodes[&id];
            let is_kept = after.names_of(id).any(|name| after.is_under_object_lock(name))
                && after.nodes[&id].file().map(|file| &file.data) == node.file().map(|file| &file.data);
            let is_locked =
                node.version.lock.has_legal_hold || self.is_retained(&node.version, false) == Some(true);
            !is_kept
                && if may_end_lock { self.is_retained(&node.version, true) == Some(true) } else { is_locked }
        })
    }
}
