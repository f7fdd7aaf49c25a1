//! Directory delegations, and the changes that their holders send (`docs/internals/delegations.md`).
//!
//! A holder is a pack, and its delegations end with that pack. Each queued change, or *step*, is applied once
//! and in order, by the rules of the equivalent ordinary request. It uses the ids and times that the mount
//! has already reported to applications.

mod allowance;
mod conflicts;
mod directories;
mod revoked;
mod trees;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use self::directories::Directories;
use super::apply::Plan;
use super::names::namespace::{Mark, Namespace};
use super::names::path::check_length;
use super::names::permission;
use super::times::is_plausible;
use super::{Catalog, Event};
use crate::command::Change;
use cairn_core_types::config::MAX_PATH_BYTES;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ClientId, Durability, FileId, UploadId};
use cairn_core_types::message::{
    Changed, DelegatedChange, Delegation, Edit, Edited, FileKind, FileStatus, Identity, MAX_STEPS,
    MAX_WEIGHT, MasterReply, Numbers, SKEW_MS, Step, StorageOptions,
};
use cairn_core_types::path::numbered;
use cairn_core_types::time::UnixMs;

pub(super) use self::allowance::Allowances;
pub(super) use self::revoked::Revoked;
pub use self::trees::not_delegated;

/// The maximum number of delegations. Beyond it, mounts send each change to the master.
const MAX_DELEGATIONS: usize = 4_096;

/// The minimum number of ids reserved for a holder. It also gets enough for four requests like its last one.
const MIN_RESERVED_IDS: u64 = 128;

/// All delegations and their holders.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct Delegations {
    holders: BTreeMap<FileId, Holder>,
    /// The holder of each delegated directory.
    delegated: Directories,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct Holder {
    client: ClientId,
    host: String,
    /// The number of steps applied. A retried request continues after them.
    done: u64,
    numbers: Vec<Numbers>,
}

impl Delegations {
    pub(super) fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    /// Rebuilds the indexes that a checkpoint does not store.
    pub(super) fn index(&mut self, namespace: &mut Namespace) {
        self.delegated.index(namespace, Mark::Delegated);
    }

    /// Removes the delegations of a pack that has ended.
    pub(super) fn end(&mut self, pack: FileId, namespace: &mut Namespace) {
        if self.holders.remove(&pack).is_some() {
            self.delegated.remove_holder(pack, namespace, Mark::Delegated);
        }
    }
}

/// The state of one holder of delegations.
#[derive(Clone, Copy, Debug)]
pub struct HolderStatus<'a> {
    /// The pack that identifies it.
    pub holder: FileId,
    /// The host name that its mount reported.
    pub host: &'a str,
    /// The number of its steps that are committed.
    pub done: u64,
    /// Whether the master has revoked its delegations.
    pub is_revoked: bool,
}

/// A batch of steps from one holder.
#[derive(Clone, Copy)]
pub(super) struct Steps<'a> {
    pub(super) identity: &'a Identity,
    pub(super) client: ClientId,
    pub(super) holder: FileId,
    pub(super) pack: FileId,
    pub(super) first: u64,
    pub(super) steps: &'a [Step],
    pub(super) options: StorageOptions,
    pub(super) undelete_ms: u64,
}

impl Steps<'_> {
    /// Converts a step to the equivalent ordinary change.
    fn change(&self, step: &DelegatedChange) -> Result<Change, MasterError> {
        let identity = self.identity.clone();
        let options = self.options;
        let undelete_ms = self.undelete_ms;
        Ok(match step.clone() {
            DelegatedChange::Borrow { path, mode, .. } => Change::MakeNode {
                identity,
                path,
                mode,
                kind: FileKind::Regular,
                target: String::new(),
                options,
            },
            DelegatedChange::Make { path, mode, kind, target } => {
                Change::MakeNode { identity, path, mode, kind, target, options }
            }
            DelegatedChange::Unlink { path, directory, keep_ms } => {
                Change::Unlink { identity, path, directory, keep_ms, undelete_ms }
            }
            DelegatedChange::Move { from, to, keep_ms } => {
                Change::Move { identity, from, to, replace: true, keep_ms, undelete_ms }
            }
            DelegatedChange::Attributes { file, mode, owner, group, modified } => {
                Change::SetAttributes { identity, file, mode, owner, group, modified }
            }
            DelegatedChange::Edits { edits } => {
                Change::Edit { identity, pack: self.pack, edits, undelete_ms }
            }
            DelegatedChange::BorrowTree { .. } => return Err(not_delegated()),
        })
    }
}

/// Returns the error for a request that must wait for a recall. It is not stored as the request's outcome, so
/// a later retry is executed.
pub fn recall_pending() -> MasterError {
    MasterError::Busy(
        "a write-back mount holds a delegation on that directory, which is being recalled; `cairn status` names the mount".into(),
    )
}

/// Rejects a batch of steps that would not fit in one record.
pub(super) fn check_steps(steps: &[Step]) -> Result<(), MasterError> {
    if steps.len() > MAX_STEPS || steps.iter().map(Step::weight).sum::<usize>() > MAX_WEIGHT {
        let text = format!(
            "{} steps in one request; at most {MAX_STEPS} steps and {MAX_WEIGHT} bytes are allowed",
            steps.len()
        );
        return Err(MasterError::InvalidArgument(text));
    }
    match steps {
        [Step { change: DelegatedChange::Borrow { path, host, .. }, .. }] => {
            check_length(path).and(permission::check_principal(host))
        }
        [Step { change: DelegatedChange::BorrowTree { host, .. }, .. }] => permission::check_principal(host),
        _ => Ok(()),
    }
}

impl Catalog {
    /// Whether `pack` is a holder of delegations.
    pub fn is_holder(&self, pack: FileId) -> bool {
        self.delegations.holders.contains_key(&pack)
    }

    /// All holders of delegations, including revoked ones.
    pub fn holders(&self) -> impl Iterator<Item = HolderStatus<'_>> {
        self.delegations.holders.iter().map(|(id, Holder { host, done, .. })| HolderStatus {
            holder: *id,
            host,
            done: *done,
            is_revoked: self.is_revoked(*id),
        })
    }

    /// The number of holders whose delegations are in force.
    pub fn active_holders(&self) -> usize {
        self.delegations.holders.len() - self.revoked.len()
    }

    /// Whether a requested directory has the storage class of those that are delegated to a holder already. A
    /// holder writes all of them into one pack.
    pub fn has_class_of_holder(&self, holder: FileId, request: &DelegatedChange) -> bool {
        self.directory_with_class_of(request).is_none_or(|directory| {
            let held = self.delegations.delegated.of(holder).next();
            held.is_none_or(|held| self.pack_key(held) == self.pack_key(directory))
        })
    }

    /// Returns the directory that decides the storage class of a requested tree, if the cluster has any
    /// classes.
    fn directory_with_class_of(&self, request: &DelegatedChange) -> Option<FileId> {
        match request {
            _ if !self.has_classes() => None,
            DelegatedChange::Borrow { path, .. } => self.split_relative(path).map(|(parent, _)| parent),
            DelegatedChange::BorrowTree { directory, .. } => Some(*directory),
            _ => None,
        }
    }

    /// Returns the write quorum of new files in a requested tree.
    pub fn quorum_of_requested_tree(&self, request: &DelegatedChange, options: StorageOptions) -> u8 {
        self.directory_with_class_of(request)
            .map_or(options, |directory| self.options_in(directory, options))
            .quorum
    }

    /// Returns the write quorum of new files in a holder's trees, if the cluster has any classes.
    pub fn quorum_of_holder(&self, holder: FileId) -> Option<u8> {
        let held = self.delegations.delegated.of(holder).next().filter(|_| self.has_classes())?;
        Some(self.options_in(held, self.namespace.node(holder)?.file()?.options).quorum)
    }

    /// Returns a holder's host name and user name.
    pub fn holder_names(&self, holder: FileId) -> Option<(&str, &str)> {
        let user = self.namespace.names.text(self.namespace.node(holder)?.owner);
        Some((&self.delegations.holders.get(&holder)?.host, user))
    }

    /// Checks that a holder exists and belongs to this client.
    pub fn check_holder(
        &self,
        identity: &Identity,
        client: ClientId,
        holder: FileId,
    ) -> Result<(), MasterError> {
        self.pack_of(identity, holder)?;
        let is_own = self.delegations.holders.get(&holder).is_some_and(|holder| holder.client == client);
        if is_own { Ok(()) } else { Err(MasterError::UploadGone(UploadId(holder.0))) }
    }

    pub(super) fn prepare_steps<'a>(&self, plan: Steps<'a>) -> Result<Plan<'a>, MasterError> {
        if let [Step { change: borrow @ DelegatedChange::Borrow { path, .. }, .. }] = plan.steps {
            if self.split_relative(path).is_none() || !path.ends_with('/') {
                return Err(MasterError::InvalidArgument(
                    "this step can only delegate a new directory".into(),
                ));
            }
            return self.check(&plan.change(borrow)?).map(|()| Plan::Steps(plan));
        }
        if let [Step { change: DelegatedChange::BorrowTree { directory, .. }, .. }] = plan.steps {
            return self.check_tree(plan, *directory).map(|()| Plan::Steps(plan));
        }
        self.check_holder(plan.identity, plan.client, plan.holder)?;
        match self.delegations.holders.get(&plan.holder).map_or(0, |holder| holder.done) {
            done if plan.first > done => Err(MasterError::InvalidArgument(format!(
                "step {} is out of order: only {done} steps are applied",
                plan.first
            ))),
            _ => Ok(Plan::Steps(plan)),
        }
    }

    pub(super) fn commit_steps(
        &mut self,
        plan: Steps<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        if let [Step { change: borrow @ DelegatedChange::Borrow { host, .. }, .. }] = plan.steps {
            let reply = plan.change(borrow).and_then(|change| self.execute(&change, at, events));
            return match reply.expect("the plan has validated the directory's creation") {
                MasterReply::Status(status)
                    if self.may_hold(plan) && self.may_delegate_under_rules(plan, status.node, &[]) =>
                {
                    let holder = self.ensure_holder(plan, host, at, events);
                    self.delegate(plan, holder, status, at)
                }
                // The directory stays as an ordinary, undelegated one.
                reply => reply,
            };
        }
        if let [Step { change: DelegatedChange::BorrowTree { directory, host }, .. }] = plan.steps {
            let status =
                self.stat(plan.identity, &numbered(*directory)).expect("the plan has found the directory");
            let holder = self.ensure_holder(plan, host, at, events);
            return self.delegate(plan, holder, status, at);
        }
        let done = self.delegations.holders.get(&plan.holder).map_or(0, |holder| holder.done);
        let mut unapplied = plan.steps.iter().skip((done - plan.first).min(MAX_STEPS as u64) as usize);
        let refusal = unapplied.try_for_each(|step| self.apply_step(plan, step, at, events)).err();
        let used_ids: u64 = plan.steps.iter().map(|step| step.change.numbers()).sum();
        let recall = !self.refill_allowance(plan.holder);
        MasterReply::Changed(Box::new(Changed {
            refusal,
            recall,
            ..self.top_up_ids(plan.holder, used_ids * 4, at)
        }))
    }

    /// Whether the caller may get one more delegation.
    fn may_hold(&self, plan: Steps<'_>) -> bool {
        self.delegations.delegated.len() < MAX_DELEGATIONS
            && !self.is_revoked(plan.holder)
            && plan
                .holder
                .non_zero()
                .is_none_or(|holder| self.check_holder(plan.identity, plan.client, holder).is_ok())
    }

    /// Returns the caller's holder, which is created with its first delegation.
    fn ensure_holder(&mut self, plan: Steps<'_>, host: &str, at: UnixMs, events: &mut Vec<Event>) -> FileId {
        if let Some(holder) = plan.holder.non_zero() {
            return holder;
        }
        let options = StorageOptions { durability: Durability::Sync, ..plan.options };
        let pack = self.begin_pack(plan.identity, options, at, events);
        let holder = Holder { client: plan.client, host: host.into(), done: 0, numbers: Vec::new() };
        self.delegations.holders.insert(pack, holder);
        pack
    }

    fn delegate(&mut self, plan: Steps<'_>, holder: FileId, status: FileStatus, at: UnixMs) -> MasterReply {
        self.delegations.delegated.insert(status.node, holder, &mut self.namespace, Mark::Delegated);
        let path = self.path_of(status.node).unwrap_or_default();
        let node = self.namespace.existing_node(status.node);
        let delegation = Delegation {
            holder,
            group: permission::primary_group(plan.identity).into(),
            options: self.options_in(status.node, plan.options),
            room: MAX_PATH_BYTES.saturating_sub(path.len()) as u32,
            user: plan.identity.user.clone(),
            parent: node.parent,
            name: String::from(&*node.name),
            below: self.list_delegable_tree(plan.identity, status.node).unwrap_or_default(),
            status,
        };
        MasterReply::Changed(Box::new(Changed { loan: Some(delegation), ..self.top_up_ids(holder, 0, at) }))
    }

    /// Returns a holder's progress, after topping up its reserved ids to at least `wanted`.
    fn top_up_ids(&mut self, holder: FileId, wanted: u64, clock: UnixMs) -> Changed {
        let Some(holder) = self.delegations.holders.get_mut(&holder) else { return Changed::default() };
        let wanted = wanted.clamp(MIN_RESERVED_IDS, 4 * MAX_STEPS as u64);
        // A step needs consecutive ids, so only the last range counts.
        if holder.numbers.last().is_none_or(|last| last.to - last.from < wanted) {
            let from = self.namespace.reserve(2 * wanted).0;
            holder.numbers.push(Numbers { from, to: from + 2 * wanted });
        }
        Changed { done: holder.done, numbers: holder.numbers.clone(), clock, ..Changed::default() }
    }

    fn apply_step(
        &mut self,
        plan: Steps<'_>,
        step: &Step,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> Result<(), MasterError> {
        let from = step.number.0;
        let to = step.number.0.saturating_add(step.change.numbers());
        let has_reserved_ids =
            |holder: &Holder| holder.numbers.iter().any(|range| range.from <= from && to <= range.to);
        if from < to && !self.delegations.holders.get(&plan.holder).is_some_and(has_reserved_ids) {
            return Err(MasterError::InvalidArgument(format!("id {from} is not reserved for this holder")));
        }
        if !self.is_delegated_to(plan.holder, &step.change) {
            // The catalog stores rejections, so the released text must not change.
            let message = if self.is_revoked(plan.holder) {
                "another client changed the directory after the master revoked its delegation"
            } else {
                "this change is outside the holder's delegations"
            };
            return Err(MasterError::InvalidArgument(message.into()));
        }
        let at = if step.at.0.abs_diff(at.0) <= SKEW_MS { step.at } else { at };
        let mut change = plan.change(&step.change)?;
        if let Some(modified) = step.precise.and_then(|times| times.modified)
            && let Change::SetAttributes { identity, file, mode, owner, group, .. } = change
        {
            change = Change::SetAttributesNs { identity, file, mode, owner, group, modified };
        }
        self.namespace.clock.client =
            step.precise.map(|times| times.at).filter(|time| is_plausible(*time, at));
        let next = self.namespace.replace_next_id(step.number);
        self.quotas.is_waived = self.allowances.spend(plan.holder, &step.change);
        let result = self.execute(&change, at, events);
        self.quotas.is_waived = false;
        let next_unused = self.namespace.replace_next_id(next).0;
        let Some(holder) = self.delegations.holders.get_mut(&plan.holder) else { return result.map(drop) };
        if next_unused > from {
            // This also applies to a rejected step, which may have used some ids before it failed.
            holder.numbers.retain(|range| range.to > next_unused);
            holder.numbers.iter_mut().for_each(|range| range.from = range.from.max(next_unused));
        }
        if let MasterReply::Edited { edits } = result?
            && let Some(Edited::Refused(error)) =
                edits.into_iter().find(|edit| matches!(edit, Edited::Refused(_)))
        {
            return Err(error);
        }
        holder.done += 1;
        Ok(())
    }

    /// Whether everything that a step names is inside the holder's directories, and the step removes none of
    /// those directories.
    fn is_delegated_to(&self, holder: FileId, step: &DelegatedChange) -> bool {
        let is_own = |id: FileId| {
            self.holder_above(id).map_or_else(|| self.may_replay_at(holder, id), |owner| owner == holder)
        };
        let may_remove = |path: &str| {
            self.node_at(path).is_none_or(|id| {
                !self.delegations.delegated.contains_key(&id) && !self.revoked.protects(holder, id)
            })
        };
        let is_inside =
            |path: &str| self.split_relative(path).is_some_and(|(directory, _)| is_own(directory));
        let is_file = |path: &str| {
            self.node_at(path)
                .and_then(|id| self.namespace.node(id))
                .is_none_or(|node| node.directory().is_none())
        };
        match step {
            DelegatedChange::Borrow { .. } | DelegatedChange::BorrowTree { .. } => false,
            DelegatedChange::Make { path, .. } => is_inside(path),
            DelegatedChange::Unlink { path, .. } => is_inside(path) && may_remove(path),
            // Directories cannot be moved, because the path lengths below them have not been checked.
            DelegatedChange::Move { from, to, .. } => {
                is_inside(from) && is_inside(to) && is_file(from) && may_remove(to)
            }
            DelegatedChange::Attributes { file, .. } => is_own(*file),
            DelegatedChange::Edits { edits } => edits.iter().all(|edit| {
                let is_plain = matches!(
                    edit,
                    Edit::Write { .. }
                        | Edit::Append { .. }
                        | Edit::Cut { .. }
                        | Edit::Stamp { .. }
                        | Edit::StampNs { .. }
                );
                is_plain && edit.file().is_some_and(is_own)
            }),
        }
    }
}
