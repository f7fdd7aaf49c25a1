//! Bulk deletion of files: see [`Change::DeleteFiles`]. While the log's feature level is too low for that
//! record, each file gets a record of its own.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::Clients;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::raft::RaftNode;
use crate::raft::proposal::OneByOne;
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::dedup::Outcome;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ClientId, Peer, RequestId};
use cairn_core_types::levels;
use cairn_core_types::message::{Deletion, FileToDelete, Identity, MasterReply};

/// See [`cairn_core_types::message::MasterRequest::DeleteFiles`].
pub(crate) fn on_delete_files(
    cx: &Context,
    raft: &mut RaftNode,
    clients: &mut Clients,
    from: Peer,
    asked: (ClientId, RequestId),
    identity: &Identity,
    files: Vec<FileToDelete>,
    out: &mut Outbox,
) {
    let undelete_ms = cx.config.undelete_ms;
    let change = Change::DeleteFiles { identity: identity.clone(), files, undelete_ms };
    let is_settled = raft.backlog() == 0;
    let (true, Change::DeleteFiles { files, .. }) = (Catalog::check_bounds(&change).is_ok(), &change) else {
        return out.submit(from, asked, change);
    };
    let is_raised = cx.catalog.rules().level >= levels::GROUPS;
    if !is_raised && !is_settled && is_about_to_change(cx, raft, files) {
        let why = "some of the files to delete are being changed";
        return out.reply(from, asked.1, Err(MasterError::Busy(why.into())));
    }
    if (is_settled || !is_raised)
        && !cx.catalog.logs_rejections()
        && cx.catalog.conflicting_holders(Some(asked.0), &change).is_empty()
        && let Some(stay) = all_stay(cx, identity, files)
    {
        clients.remember(asked, Ok(stay.clone()));
        return out.reply(from, asked.1, Ok(stay));
    }
    if is_raised {
        return out.submit(from, asked, change);
    }
    clients.add_waiter(asked, from);
    delete_one_by_one(cx, raft, asked, Box::new((identity.clone(), files.clone())));
}

/// Returns the response if none of these files would be deleted.
fn all_stay(cx: &Context, identity: &Identity, files: &[FileToDelete]) -> Option<MasterReply> {
    let stay: Option<Vec<Deletion>> = cx.catalog.precheck_deletes(identity, files).into_iter().collect();
    stay.map(|files| MasterReply::Deleted { files })
}

/// Returns whether a proposed change may replace one of these files or change the permission to delete it.
fn is_about_to_change(cx: &Context, raft: &RaftNode, files: &[FileToDelete]) -> bool {
    let paths: BTreeSet<&str> = files.iter().map(|file| &*file.path).collect();
    let concerns = |path: &str| {
        let below = alloc::format!("{}/", path.trim_end_matches('/'));
        let next = paths.range(&*below..).next();
        paths.contains(path) || next.is_some_and(|next| next.starts_with(&*below))
    };
    raft.proposals.iter().any(|(.., proposal)| match &proposal.command.change {
        Change::Mkdir { path, .. }
        | Change::Chmod { path, .. }
        | Change::Chown { path, .. }
        | Change::Delete { path, .. }
        | Change::CreateFile { path, .. } => concerns(path),
        Change::Rename { from, to, .. } | Change::Publish { from, to, .. } => concerns(from) || concerns(to),
        Change::Concat { to, .. } => concerns(to),
        Change::CompleteUpload { upload, .. } => {
            cx.catalog.upload(*upload).is_some_and(|upload| concerns(&upload.path))
        }
        // The destination of a restore is not known until it is applied.
        Change::Restore { .. } => true,
        _ => false,
    })
}

/// Proposes one `Delete` record per file, which every release can read. They are proposed together, so no
/// other record comes between them and their preconditions cannot change.
fn delete_one_by_one(cx: &Context, raft: &mut RaftNode, asked: (ClientId, RequestId), all: OneByOne) {
    let judged = cx.catalog.precheck_deletes(&all.0, &all.1);
    let go = all.1.iter().zip(judged).filter(|(_, stays)| stays.is_none());
    let paths: Vec<String> = go.map(|(file, _)| file.path.clone()).collect();
    let last = paths.len().saturating_sub(1);
    for (n, path) in paths.into_iter().enumerate() {
        let (identity, undelete_ms) = (all.0.clone(), cx.config.undelete_ms);
        let change = Change::Delete { identity, path, recursive: false, undelete_ms };
        // A retry finds the outcome of the first record, from which the other outcomes can be derived.
        raft.propose_for(cx.wall.at(cx.now), change, (n == last).then_some(asked), (n == 0).then_some(asked));
    }
    if let Some((.., proposal)) = raft.proposals.back_mut().filter(|(.., last)| last.asked == Some(asked)) {
        proposal.one_by_one = Some(all);
    }
}

/// Returns the response to a bulk deletion whose last record was applied.
pub(crate) fn all_deleted(cx: &Context, asked: Option<(ClientId, RequestId)>, all: &OneByOne) -> Outcome {
    let first = asked.and_then(|(client, request)| cx.catalog.outcome_of(client, request));
    let lost = || MasterError::Unavailable("the request is too old: its outcome is no longer known".into());
    of_all_deleted(cx, &all.0, &all.1, first.unwrap_or_else(|| Err(lost())))
}

/// Returns the response to a bulk deletion, given the outcome of its first or only record.
pub(super) fn of_all_deleted(
    cx: &Context,
    identity: &Identity,
    files: &[FileToDelete],
    outcome: Outcome,
) -> Outcome {
    match outcome {
        Ok(MasterReply::Trashed(first)) => Ok(cx.catalog.deleted_one_by_one(identity, files, first)),
        outcome => outcome,
    }
}
