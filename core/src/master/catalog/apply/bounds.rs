//! Checks that need no catalog state: the size limits of a change, which ensure that it fits in one log
//! record. Also extracts the caller and the affected paths.

use crate::code::Code;
use crate::config::MAX_REPLICATION;
use crate::error::MasterError;
use crate::master::catalog::Catalog;
use crate::master::catalog::loans::check_steps;
use crate::master::catalog::names::path::check_length;
use crate::master::catalog::names::permission;
use crate::master::command::{
    Change, MAX_DELETED, MAX_DROPS, MAX_EDITS, MAX_FREED, MAX_GOALS, MAX_MARKS, MAX_PURGED, MAX_SOURCES,
};
use crate::message::{Edit, Identity};
use alloc::format;
use alloc::string::String;

impl Catalog {
    /// Checks that every string and list in `change` is within its limit. Only such changes may be logged, so
    /// that no record exceeds the maximum record size.
    pub fn check_bounds(change: &Change) -> Result<(), MasterError> {
        Self::checked(change).map(drop)
    }

    /// Returns the name of the user that requested `change`.
    pub(in crate::master) fn user_of(change: &Change) -> &str {
        Self::checked(change)
            .ok()
            .and_then(|(identity, _)| identity)
            .map_or("the master", |identity| &identity.user)
    }

    /// Checks the size limits of `change`. Returns the caller's identity and the affected paths.
    pub(super) fn checked(change: &Change) -> Result<(Option<&Identity>, [&str; 2]), MasterError> {
        let (identity, paths): (Option<&Identity>, [&str; 2]) = match change {
            Change::Mkdir { identity, path, .. }
            | Change::Chmod { identity, path, .. }
            | Change::SetModified { identity, path, .. }
            | Change::Delete { identity, path, .. }
            | Change::DeleteWithSnapshots { identity, path, .. }
            | Change::CreateFile { identity, path, .. }
            | Change::BeginUpload { identity, path, .. }
            | Change::SetClass { identity, path, .. }
            | Change::SetCold { identity, path, .. }
            | Change::KeepSnapshots { identity, path, .. } => (Some(identity), [path, ""]),
            Change::Snapshot { identity, path, name, .. } | Change::DropSnapshot { identity, path, name } => {
                check_length(name)?;
                (Some(identity), [path, ""])
            }
            Change::RenameSnapshot { identity, path, from: one, to: other }
            | Change::RestoreSnapshot { identity, path, name: one, keep_as: other, .. }
            | Change::BorrowSnapshot { identity, path, name: one, copy: other, .. } => {
                check_length(one).and(check_length(other))?;
                (Some(identity), [path, ""])
            }
            Change::LowerGoals { chunks, .. } if chunks.len() > MAX_GOALS => {
                return too_many(format!("replication targets for {} chunks", chunks.len()), MAX_GOALS);
            }
            Change::FreeKept { chunks, .. } if chunks.len() > MAX_FREED => {
                return too_many(format!("{} chunks freed at once", chunks.len()), MAX_FREED);
            }
            Change::SetGoals { files, chunks } if files.len().max(chunks.len()) > MAX_GOALS => {
                return too_many(
                    format!("replication targets for {} files and {} chunks", files.len(), chunks.len()),
                    MAX_GOALS,
                );
            }
            Change::BeginGroup { data, .. } if data.len() > Code::MOST.data.into() => {
                return Err(MasterError::InvalidArgument(format!("a stripe cannot have {} data chunks", data.len())));
            }
            Change::MakeNode { identity, path, target, .. } => (Some(identity), [path, target]),
            Change::Unlink { identity, path, .. } => (Some(identity), [path, ""]),
            Change::SetLock { identity, .. } => (Some(identity), ["", ""]),
            Change::Changes { identity, steps, .. } => {
                check_steps(steps).map(|()| (Some(identity), ["", ""]))?
            }
            Change::SetXattr { identity, name, .. } => (Some(identity), [name, ""]),
            Change::Link { identity, to, .. } => (Some(identity), [to, ""]),
            Change::SetAttributes { identity, owner, group, .. } => {
                for name in [owner, group].into_iter().flatten() {
                    permission::check_principal(name)?;
                }
                (Some(identity), ["", ""])
            }
            Change::Rename { identity, from, to, .. }
            | Change::Move { identity, from, to, .. }
            | Change::Publish { identity, from, to, .. } => (Some(identity), [from, to]),
            Change::Restore { identity, path, to, .. } => {
                (Some(identity), [path, to.as_deref().unwrap_or_default()])
            }
            Change::Chown { identity, path, owner, group } => {
                for name in [owner, group].into_iter().flatten() {
                    permission::check_principal(name)?;
                }
                (Some(identity), [path, ""])
            }
            Change::Invite { identity, name, groups, .. } => {
                permission::check_identity(&Identity { user: name.clone(), groups: groups.clone() })?;
                (Some(identity), ["", ""])
            }
            Change::CompleteUpload { identity, .. }
            | Change::Revoke { identity, .. }
            | Change::AbortUpload { identity, .. }
            | Change::Drain { identity, .. } => (Some(identity), ["", ""]),
            Change::PurgeTrash { entries, .. } if entries.len() > MAX_PURGED => {
                return too_many(
                    format!("{} trash entries purged in one request", entries.len()),
                    MAX_PURGED,
                );
            }
            Change::PurgeTrash { identity, .. } => (Some(identity), ["", ""]),
            Change::DeleteFiles { files, .. } if files.len() > MAX_DELETED => {
                return too_many(format!("{} files deleted in one request", files.len()), MAX_DELETED);
            }
            Change::DeleteFiles { identity, files, .. } => {
                files.iter().try_for_each(|file| check_length(&file.path))?;
                (Some(identity), ["", ""])
            }
            Change::Concat { sources, .. } if sources.len() > MAX_SOURCES => {
                return too_many(format!("{} files concatenated in one request", sources.len()), MAX_SOURCES);
            }
            Change::Concat { identity, sources, to, .. } => {
                sources.iter().try_for_each(|path| check_length(path))?;
                (Some(identity), [to, ""])
            }
            Change::GrantTail { members, .. } | Change::GrantChunk { members, .. }
                if members.len() > usize::from(MAX_REPLICATION) =>
            {
                return Err(MasterError::InvalidArgument(format!("a grant cannot name {} servers", members.len())));
            }
            Change::SealTail { marks, .. } if marks.len() > MAX_MARKS => {
                return Err(MasterError::InvalidArgument(format!("a seal cannot carry {} writer sequences", marks.len())));
            }
            Change::Edit { edits, .. } if edits.len() > MAX_EDITS => {
                return too_many(format!("{} file edits in one request", edits.len()), MAX_EDITS);
            }
            Change::Edit { identity, edits, .. } => {
                for edit in edits {
                    if let Edit::Make { path, .. } = edit {
                        check_length(path)?;
                    }
                }
                (Some(identity), ["", ""])
            }
            Change::BeginPack { identity, .. }
            | Change::EndPack { identity, .. }
            | Change::GrantTail { identity, .. }
            | Change::TakeTail { identity, .. }
            | Change::ReleaseTail { identity, .. } => (Some(identity), ["", ""]),
            Change::DropReplicas { drops } if drops.len() > MAX_DROPS => {
                return too_many(format!("{} replicas dropped by one command", drops.len()), MAX_DROPS);
            }
            Change::Format { .. }
            | Change::Start {}
            | Change::Adopt {}
            | Change::Accept { .. }
            | Change::SkipChunkIds { .. }
            | Change::Tell {}
            | Change::Windows {}
            | Change::Raise { .. }
            | Change::Lead { .. }
            | Change::SeatMaster { .. }
            | Change::UnseatMaster { .. }
            | Change::Join { .. }
            | Change::SetServer { .. }
            | Change::ForgetServer { .. }
            | Change::StepClock { .. }
            | Change::SetGoals { .. }
            | Change::LowerGoals { .. }
            | Change::ScheduledSnapshot { .. }
            | Change::SetMemoryOnly { .. }
            | Change::BeginGroup { .. }
            | Change::SealGroup { .. }
            | Change::EndGroup { .. }
            | Change::DissolveGroup { .. }
            | Change::FreeKept { .. }
            | Change::GrantChunk { .. }
            | Change::SealChunk { .. }
            | Change::SealTail { .. }
            | Change::ExpireUpload { .. }
            | Change::RevokeDelegations { .. }
            | Change::ReclaimTrash { .. }
            | Change::DropReplicas { .. } => (None, ["", ""]),
        };
        paths.into_iter().try_for_each(check_length)?;
        identity.map_or(Ok(()), permission::check_identity)?;
        Ok((identity, paths))
    }
}

fn too_many<T>(what: String, most: usize) -> Result<T, MasterError> {
    Err(MasterError::InvalidArgument(format!("{what}; at most {most} are allowed")))
}
