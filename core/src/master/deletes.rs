//! Bulk deletion of files: see [`Change::DeleteFiles`]. While the log's feature level is too low for that
//! record, each file gets a record of its own.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::Master;
use super::catalog::Catalog;
use super::catalog::dedup::Outcome;
use super::command::Change;
use super::levels;
use super::machine::Fx;
use crate::error::MasterError;
use crate::id::{ClientId, Peer, RequestId};
use crate::message::{Deletion, FileToDelete, Identity, MasterReply};
use crate::time::Time;

/// The caller and the files of a bulk deletion that is logged as one record per file.
pub(super) type OneByOne = Box<(Identity, Vec<FileToDelete>)>;

impl Master {
    /// Handles [`crate::message::MasterRequest::DeleteFiles`].
    pub(super) fn on_delete_files(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        files: Vec<FileToDelete>,
        fx: &mut Fx,
    ) {
        let undelete_ms = self.config.undelete_ms;
        let change = Change::DeleteFiles { identity: identity.clone(), files, undelete_ms };
        let is_settled = self.backlog() == 0;
        let (true, Change::DeleteFiles { files, .. }) = (Catalog::check_bounds(&change).is_ok(), &change)
        else {
            return self.on_change(now, from, asked, change, fx);
        };
        let is_raised = self.catalog.rules().level >= levels::GROUPS;
        if !is_raised && !is_settled && self.is_about_to_change(files) {
            let why = "some of the files to delete are being changed";
            return self.reply(from, asked.1, Err(MasterError::Busy(why.into())), fx);
        }
        if (is_settled || !is_raised)
            && self.catalog.lent_against(Some(asked.0), &change).is_empty()
            && let Some(stay) = self.all_stay(identity, files)
        {
            // Like any rejected change, this need not be logged.
            self.clients.refused.remember(asked.0, asked.1, Ok(stay.clone()), self.clients.requests);
            return self.reply(from, asked.1, Ok(stay), fx);
        }
        if is_raised {
            return self.on_change(now, from, asked, change, fx);
        }
        self.clients.waiters.entry(asked).or_default().push(from);
        self.delete_one_by_one(now, asked, Box::new((identity.clone(), files.clone())));
    }

    /// Returns the response if none of these files would be deleted.
    fn all_stay(&self, identity: &Identity, files: &[FileToDelete]) -> Option<MasterReply> {
        let stay: Option<Vec<Deletion>> = self.catalog.judge_deletes(identity, files).into_iter().collect();
        stay.map(|files| MasterReply::Deleted { files })
    }

    /// Returns whether a proposed change may replace one of these files or change the permission to delete
    /// it.
    fn is_about_to_change(&self, files: &[FileToDelete]) -> bool {
        let paths: BTreeSet<&str> = files.iter().map(|file| &*file.path).collect();
        let concerns = |path: &str| {
            let below = alloc::format!("{}/", path.trim_end_matches('/'));
            let next = paths.range(&*below..).next();
            paths.contains(path) || next.is_some_and(|next| next.starts_with(&*below))
        };
        self.group.proposals.iter().any(|(.., proposal)| match &proposal.command.change {
            Change::Mkdir { path, .. }
            | Change::Chmod { path, .. }
            | Change::Chown { path, .. }
            | Change::Delete { path, .. }
            | Change::CreateFile { path, .. } => concerns(path),
            Change::Rename { from, to, .. } | Change::Publish { from, to, .. } => {
                concerns(from) || concerns(to)
            }
            Change::Concat { to, .. } => concerns(to),
            Change::CompleteUpload { upload, .. } => {
                self.catalog.upload(*upload).is_some_and(|upload| concerns(&upload.path))
            }
            // The destination of a restore is not known until it is applied.
            Change::Restore { .. } => true,
            _ => false,
        })
    }

    /// Proposes one `Delete` record per file, which every release can read. They are proposed together, so no
    /// other record comes between them and their preconditions cannot change.
    fn delete_one_by_one(&mut self, now: Time, asked: (ClientId, RequestId), all: OneByOne) {
        let judged = self.catalog.judge_deletes(&all.0, &all.1);
        let go = all.1.iter().zip(judged).filter(|(_, stays)| stays.is_none());
        let paths: Vec<String> = go.map(|(file, _)| file.path.clone()).collect();
        let last = paths.len().saturating_sub(1);
        for (n, path) in paths.into_iter().enumerate() {
            let (identity, undelete_ms) = (all.0.clone(), self.config.undelete_ms);
            let change = Change::Delete { identity, path, recursive: false, undelete_ms };
            // A retry finds the outcome of the first record, from which the other outcomes can be derived.
            self.propose_for(now, change, (n == last).then_some(asked), (n == 0).then_some(asked));
        }
        if let Some((.., proposal)) =
            self.group.proposals.back_mut().filter(|(.., last)| last.asked == Some(asked))
        {
            proposal.one_by_one = Some(all);
        }
    }

    /// Returns the response to a bulk deletion whose last record was applied.
    pub(super) fn all_deleted(&self, asked: Option<(ClientId, RequestId)>, all: &OneByOne) -> Outcome {
        let first = asked.and_then(|(client, request)| self.catalog.outcome_of(client, request));
        let lost = || MasterError::Unavailable("the request is too old: its outcome is no longer known".into());
        self.of_all_deleted(&all.0, &all.1, first.unwrap_or_else(|| Err(lost())))
    }

    /// Returns the response to a bulk deletion, given the outcome of its first or only record.
    pub(super) fn of_all_deleted(
        &self,
        identity: &Identity,
        files: &[FileToDelete],
        outcome: Outcome,
    ) -> Outcome {
        match outcome {
            Ok(MasterReply::Trashed(first)) => Ok(self.catalog.deleted_one_by_one(identity, files, first)),
            outcome => outcome,
        }
    }
}
