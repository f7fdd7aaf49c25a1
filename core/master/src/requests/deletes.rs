//! Bulk deletion of files: see [`Change::DeleteFiles`]. While the log's feature level is too low for that
//! record, each file gets a record of its own.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::Clients;
use crate::caller::{Caller, RequestKey};
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::raft::RaftNode;
use crate::raft::proposal::SplitDeletion;
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::dedup::Outcome;
use cairn_core_types::error::MasterError;
use cairn_core_types::invariant_violated;
use cairn_core_types::levels;
use cairn_core_types::message::{Deletion, FileToDelete, Identity, MasterReply};

/// What a bulk deletion uses of the rest of the master.
pub(crate) struct DeleteEnv<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) raft: &'a mut RaftNode,
    pub(crate) clients: &'a mut Clients,
    pub(crate) out: &'a mut Outbox,
}

/// See [`cairn_core_types::message::MasterRequest::DeleteFiles`].
pub(crate) fn on_delete_files(env: &mut DeleteEnv<'_>, caller: Caller, files: Vec<FileToDelete>) {
    let DeleteEnv { cx, raft, clients, out } = env;
    let identity = &caller.identity;
    let undelete_ms = cx.config.undelete_ms;
    let change = Change::DeleteFiles { identity: identity.clone(), files, undelete_ms };
    let is_log_idle = raft.backlog() == 0;
    let (true, Change::DeleteFiles { files, .. }) = (Catalog::check_bounds(&change).is_ok(), &change) else {
        return out.submit(caller, change);
    };
    let has_bulk_record = cx.catalog.rules().level >= levels::BULK_DELETE;
    if !has_bulk_record && !is_log_idle && is_about_to_change(cx, raft, files) {
        let reason = "some of the files to delete are being changed";
        return out.respond(&caller, Err(MasterError::Busy(reason.into())));
    }
    if (is_log_idle || !has_bulk_record)
        && !cx.catalog.logs_rejections()
        // A standby may show a file that its working tree lacks.
        && cx.catalog.check_standby_rules(&change).is_ok()
        && cx.catalog.conflicting_holders(Some(caller.key.client), &change).is_empty()
        && let Some(reply) = reply_if_none_is_deletable(cx, identity, files)
    {
        clients.remember(caller.key, Ok(reply.clone()));
        return out.respond(&caller, Ok(reply));
    }
    if has_bulk_record {
        return out.submit(caller, change);
    }
    delete_one_by_one(env, caller, files.clone());
}

/// Returns the response if none of these files would be deleted.
fn reply_if_none_is_deletable(
    cx: &Context,
    identity: &Identity,
    files: &[FileToDelete],
) -> Option<MasterReply> {
    let outcomes: Option<Vec<Deletion>> = cx.catalog.precheck_deletes(identity, files).into_iter().collect();
    outcomes.map(|files| MasterReply::Deleted { files })
}

/// Returns whether a proposed change may replace one of these files or change the permission to delete it.
fn is_about_to_change(cx: &Context, raft: &RaftNode, files: &[FileToDelete]) -> bool {
    let paths: BTreeSet<&str> = files.iter().map(|file| &*file.path).collect();
    let affects_a_file = |path: &str| {
        let below = alloc::format!("{}/", path.trim_end_matches('/'));
        let next = paths.range(&*below..).next();
        paths.contains(path) || next.is_some_and(|next| next.starts_with(&*below))
    };
    raft.proposals.iter().any(|(.., proposal)| match &proposal.command.change {
        Change::Mkdir { path, .. }
        | Change::Chmod { path, .. }
        | Change::Chown { path, .. }
        | Change::Delete { path, .. }
        | Change::OpenStream { path, .. }
        | Change::CreateFile { path, .. } => affects_a_file(path),
        Change::Rename { from, to, .. } | Change::Publish { from, to, .. } => {
            affects_a_file(from) || affects_a_file(to)
        }
        Change::Concat { to, .. } => affects_a_file(to),
        Change::CompleteUpload { upload, .. } => {
            cx.catalog.upload(*upload).is_some_and(|upload| affects_a_file(&upload.path))
        }
        // The destination of a restore is not known until it is applied.
        Change::Restore { .. } => true,
        _ => false,
    })
}

/// Proposes one `Delete` record per file, which every release can read. They are proposed together, so no
/// other record comes between them and their preconditions cannot change.
fn delete_one_by_one(env: &mut DeleteEnv<'_>, caller: Caller, files: Vec<FileToDelete>) {
    let DeleteEnv { cx, raft, clients, out } = env;
    let Caller { peer, key, identity, .. } = caller;
    let early_outcomes = cx.catalog.precheck_deletes(&identity, &files);
    let deletable = files.iter().zip(early_outcomes).filter(|(_, outcome)| outcome.is_none());
    let paths: Vec<String> = deletable.map(|(file, _)| file.path.clone()).collect();
    let Some(last) = paths.len().checked_sub(1) else {
        return invariant_violated!(out, "a bulk deletion without effect has not been answered");
    };
    clients.add_waiter(key, peer);
    for (index, path) in paths.into_iter().enumerate() {
        let change = Change::Delete {
            identity: identity.clone(),
            path,
            recursive: false,
            undelete_ms: cx.config.undelete_ms,
        };
        // A retry finds the outcome of the first record, from which the other outcomes can be derived.
        let origin = (index == 0).then_some(key);
        let waiter = (index == last).then_some(key);
        raft.propose_for(cx.wall.at(cx.now), change, waiter, origin);
    }
    if let Some((.., proposal)) = raft.proposals.back_mut()
        && proposal.request_key == Some(key)
    {
        proposal.split_deletion = Some(Box::new((identity, files)));
    }
}

/// Returns the response to a bulk deletion whose last record was applied.
pub(crate) fn outcome_of_last_record(cx: &Context, key: Option<RequestKey>, all: &SplitDeletion) -> Outcome {
    let first = key.and_then(|key| cx.catalog.outcome_of(key.client, key.request));
    let outcome_lost =
        || MasterError::Unavailable("the request is too old: its outcome is no longer known".into());
    let (identity, files) = &**all;
    outcome_from_first_record(cx, identity, files, first.unwrap_or_else(|| Err(outcome_lost())))
}

/// Returns the response to a bulk deletion, given the outcome of its first or only record.
pub(super) fn outcome_from_first_record(
    cx: &Context,
    identity: &Identity,
    files: &[FileToDelete],
    outcome: Outcome,
) -> Outcome {
    match outcome {
        Ok(MasterReply::Trashed(first)) => Ok(cx.catalog.reply_for_single_deletes(identity, files, first)),
        outcome => outcome,
    }
}
