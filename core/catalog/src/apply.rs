//! Applies log commands to the catalog in two phases. `prepare` validates a change and returns a plan, and
//! `commit` executes the plan. The first phase only reads, so a rejected change has no effect, and
//! [`Catalog::check`] can share its code.

mod bounds;

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::acls::SetAcl;
use super::delegations::{Steps, recall_pending};
use super::files::ages::ColdAge;
use super::files::chunks::{OpenChunk, Owner};
use super::files::concat::Concat;
use super::files::deletes::DeleteFiles;
use super::files::packs::EditFiles;
use super::files::publish::Publish;
use super::files::stripes::Stripe;
use super::files::tails;
use super::files::uploads::Completion;
use super::id_skip::Leap;
use super::mounts::{MakeNode, NO_ENTRY};
use super::names::namespace::{self, NOWHERE};
use super::names::node::Kind;
use super::principals::{Invited, Joining};
use super::snapshots::{Restoration, TemporarySnapshot};
use super::{Applied, Catalog, Event, Place, Rules, Seat, Upload, changes};
use crate::command::{Change, ChunkGoal, Command};
use cairn_core_types::access::Sum;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ClusterId, ExclusiveWriter, FileId, ServerId, TrashId, UploadId};
use cairn_core_types::levels;
use cairn_core_types::message::{
    Hold, Identity, Keeping, Lock, MasterReply, Period, QuotaLimits, Schedule, StorageOptions,
};
use cairn_core_types::time::UnixMs;

/// A validated change, with the results of the lookups that validation made.
pub(super) enum Plan<'a> {
    /// Nothing has to change; this is the response.
    Answered(MasterReply),
    Format(ClusterId),
    Start,
    Adopt(Option<u64>),
    SkipChunkIds(u64),
    Mkdir(changes::Mkdir<'a>),
    Attributes(changes::NewAttributes<'a>),
    Rename(changes::Rename<'a>),
    Publish(Publish<'a>),
    Concat(Concat<'a>),
    Delete(changes::Discard<'a>),
    DeleteFiles(DeleteFiles<'a>),
    Restore(changes::Restore),
    Purge(&'a [TrashId]),
    StepClock {
        forward: bool,
        by_ms: u64,
    },
    Begin(Box<Upload>),
    Grant(UploadId, OpenChunk, u8),
    CreateFile(tails::CreateFile<'a>),
    GrantTail(tails::GrantTail),
    SealTail(tails::SealTail<'a>),
    TakeTail(FileId),
    ReleaseTail(FileId),
    Raise(Rules),
    Lead(u64),
    SeatMaster(u64, Seat),
    UnseatMaster(u64),
    Invite(Sum, Invited),
    Join(Joining),
    Revoke(&'a str),
    Seal {
        chunk: ChunkId,
        length: u64,
        crc: u32,
    },
    Complete(Completion<'a>),
    Abandon(UploadId),
    Reclaim {
        entry: TrashId,
        budget: u32,
    },
    Drain(ServerId, bool),
    Windows,
    SetServer(ServerId, Place),
    ForgetServer(ServerId),
    BeginPack(&'a Identity, StorageOptions),
    EndPack(FileId),
    RevokeDelegations(FileId),
    Edit(EditFiles<'a>),
    MakeNode(MakeNode<'a>),
    Unlink(changes::Discard<'a>),
    Move(changes::Rename<'a>),
    Lock(FileId, FileId, &'a Lock),
    Steps(Steps<'a>),
    SetXattr(FileId, &'a str, Option<&'a [u8]>),
    Link(FileId, namespace::Place, &'a str, &'a Identity),
    SetAttributes(&'a Identity, changes::NewAttributes<'a>),
    SetClass(FileId, Option<Keeping>, Option<ColdAge>),
    BeginGroup(Stripe),
    SealGroup(ChunkId, &'a [u32]),
    EndGroup(ChunkId),
    DissolveGroup(ChunkId),
    Snapshot(FileId, &'a str, bool),
    DropSnapshot(u16),
    FreeKept(&'a [ChunkId], u64),
    Schedule(FileId, Schedule),
    SetGoals(&'a [FileId], &'a [ChunkGoal]),
    ScheduledSnapshot(FileId, String, Period),
    RenameSnapshot(u16, &'a str),
    RestoreSnapshot(Restoration<'a>),
    DeleteWithSnapshots(changes::Discard<'a>, Vec<u16>),
    BorrowSnapshot(FileId, &'a str, FileId, TemporarySnapshot),
    LowerGoals(&'a [ChunkGoal], u64),
    SetMemoryOnly(bool),
    Recount(u32),
    CountEarlyDeletion {
        trash_entries: u64,
        snapshots: u64,
    },
    SetQuota(FileId, QuotaLimits),
    SetAcl(SetAcl<'a>),
    Exchange([changes::Rename<'a>; 2]),
    MakeUnnamed(&'a Identity, Box<Change>),
    Holds(&'a Identity, FileId, &'a [Hold], &'a [FileId]),
}

impl Catalog {
    /// Applies one command of the log. Deterministic: depends on the catalog and the command only.
    pub fn apply(&mut self, command: &Command) -> Applied {
        self.applied += 1;
        self.chunks.kept.now = self.applied;
        // A term's first record has no time, and the new leader must compare its clock with that of the last.
        if !matches!(command.change, Change::Lead { .. }) {
            self.latest = command.at;
        }
        if command.is_from_client() {
            self.last_client_change = command.at;
        }
        if let Some((client, request)) = command.origin
            && let Some(reply) = self.outcome_of(client, request)
        {
            cairn_core_types::reached!("catalog.retry_applied");
            return Applied { reply, events: Vec::new() };
        }
        let client = command.origin.map(|(client, _)| client);
        let holders = self.conflicting_holders(client, &command.change);
        if !holders.is_empty() {
            cairn_core_types::reached!("loans.turned_away_late");
            return Applied {
                reply: Err(recall_pending()),
                events: Vec::from([Event::RecallNeeded(holders)]),
            };
        }
        let mut events = Vec::new();
        self.namespace.clock.client = command.time;
        self.namespace.clock.has_posix_ctime = self.rules.level >= levels::SAFETY;
        let conflicts = self.replay_conflicts(client, &command.change);
        let reply = self.carry_out(&command.change, command.at, &mut events);
        if reply.is_ok() {
            self.revoked.forbid_replay(&conflicts);
        }
        self.sample_chunk_age(command.at);
        if let Some((client, request)) = command.origin {
            self.dedup.remember(client, request, reply.clone(), self.applied);
            self.dedup.evicted.iter_mut().for_each(|evicted| evicted.rotate_if_full(command.at));
        }
        Applied { reply, events }
    }

    pub(super) fn carry_out(
        &mut self,
        change: &Change,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> Result<MasterReply, MasterError> {
        let plan = self.prepare(change)?;
        self.check_quotas(change, &plan)?;
        // With this number of replicas, the comparison also shows whether the default class has started or
        // ceased to apply.
        let class_of = |catalog: &Catalog, node| catalog.resolve_class(node, u8::MAX).0;
        let moved = self.moved_by(&plan).map(|node| (node, class_of(self, node)));
        let restricted = self.restricted_by(&plan);
        // Classes do not apply in the trash, so a restored file may have missed a change.
        let is_restore = matches!(plan, Plan::Restore(_));
        self.update_floor(change, &plan);
        let reply = self.commit(plan, at, events);
        if let Some((node, said)) = moved
            && (is_restore || said != class_of(self, node))
        {
            events.push(Event::ClassSet(node));
        }
        if let Change::GrantTail { identity, file, .. } = change {
            self.clear_set_id_for_append(identity, *file, at);
        }
        events.extend(restricted.map(Event::PermissionsChanged));
        if let (Change::Edit { pack, edits, .. }, MasterReply::Edited { edits: done }) = (change, &reply) {
            self.raise_moved(*pack, edits, done, events);
        }
        Ok(reply)
    }

    /// Returns the node that `plan` relocates, if that may change its storage class.
    fn moved_by(&self, plan: &Plan<'_>) -> Option<FileId> {
        let node = match plan {
            _ if !self.has_classes() => None,
            Plan::Rename(rename) | Plan::Move(rename) => Some(rename.node),
            Plan::Publish(publish) => publish.moved(),
            Plan::Restore(restore) => self.trash.entry(restore.entry).map(|deleted| deleted.node),
            Plan::Link(file, ..) => Some(*file),
            // The file's remaining names now determine its class.
            Plan::Delete(discard) | Plan::Unlink(discard) => {
                Some(discard.node).filter(|name| self.namespace.file_at(*name) != *name)
            }
            _ => None,
        };
        node.map(|node| self.namespace.file_at(node))
    }

    /// Checks whether `change` could be applied now. This lets the master reject a change that is certain to
    /// fail without logging it.
    pub fn check(&self, change: &Change) -> Result<(), MasterError> {
        self.check_quotas(change, &self.prepare(change)?)
    }

    fn prepare<'a>(&self, change: &'a Change) -> Result<Plan<'a>, MasterError> {
        let [path, other] = Self::checked(change)?.1;
        // A symbolic link may point into a snapshot.
        let is_target = matches!(change, Change::MakeNode { .. }) && self.rules.level >= levels::JOINED;
        self.check_not_in_snapshot([path, if is_target { "" } else { other }])?;
        self.check_name_level([path, if matches!(change, Change::MakeNode { .. }) { "" } else { other }])?;
        match change {
            Change::Format { cluster } => self.prepare_format(*cluster),
            Change::Start {} => Ok(Plan::Start),
            Change::Adopt {} => Ok(Plan::Adopt(None)),
            Change::Accept { drawn } => Ok(Plan::Adopt(Some(*drawn))),
            Change::SkipChunkIds { drawn } => Ok(Plan::SkipChunkIds(*drawn)),
            Change::Tell {} => Ok(Plan::Answered(MasterReply::Done)),
            Change::Reject { response } => super::dedup::read(response).map(Plan::Answered),
            Change::Windows {} => Ok(Plan::Windows),
            Change::Lead { term } => Ok(Plan::Lead(*term)),
            Change::Publish { identity, from, to, replaces, notes, undelete_ms } => {
                self.prepare_publish(identity, (from, to), *replaces, notes, *undelete_ms)
            }
            Change::PublishNew { identity, from, to, replaces, notes, mode, undelete_ms } => {
                let plan = self.prepare_publish(identity, (from, to), *replaces, notes, *undelete_ms)?;
                self.prepare_publish_new(plan, *mode)
            }
            &Change::CountEarlyDeletion { trash_entries, snapshots } => {
                Ok(Plan::CountEarlyDeletion { trash_entries, snapshots })
            }
            Change::Recount { nodes } => Ok(Plan::Recount(*nodes)),
            Change::SetQuota { identity, path, limits, merge } => {
                self.prepare_set_quota(identity, path, *limits, *merge)
            }
            &Change::SetAcl { ref identity, file, ref access, ref default, remove_default, ref expected } => {
                let (access, default) = (access.as_ref(), default.as_ref());
                self.prepare_set_acl(
                    SetAcl { identity, file, access, default, remove_default },
                    expected.as_ref(),
                )
            }
            Change::SeatMaster { master, address, role } => {
                Ok(Plan::SeatMaster(*master, Seat { address: address.clone(), role: *role }))
            }
            Change::UnseatMaster { master } => {
                self.check_voter_remains(*master).map(|()| Plan::UnseatMaster(*master))
            }
            Change::Invite { identity, hash, role, name, groups, valid_ms } => {
                self.prepare_invite(identity, hash, *role, (name, groups), *valid_ms)
            }
            Change::Join { hash, key, server, root_until } => {
                self.plan_join(hash, key, *server, *root_until, self.latest)
            }
            Change::Revoke { identity, name } => self.prepare_revoke(identity, name),
            Change::StepClock { forward, by_ms } => Ok(Plan::StepClock { forward: *forward, by_ms: *by_ms }),
            Change::SetModified { identity, path, modified } => {
                self.prepare_set_modified(identity, path, *modified)
            }
            Change::PurgeTrash { identity, entries } => self.prepare_purge(identity, entries),
            Change::Mkdir { identity, path, parents, mode } => {
                self.prepare_mkdir(identity, path, *parents, *mode)
            }
            Change::Chmod { identity, path, mode } => self.prepare_chmod(identity, path, *mode),
            Change::Chown { identity, path, owner, group } => {
                self.prepare_chown(identity, path, owner.as_deref(), group.as_deref())
            }
            Change::Rename { identity, from, to, replace, undelete_ms } => {
                self.prepare_rename(identity, from, to, *replace, *undelete_ms)
            }
            Change::Concat { identity, sources, to, replace, mode, undelete_ms } => {
                self.prepare_concat(identity, sources, to, *replace, *mode, *undelete_ms)
            }
            Change::Delete { identity, path, recursive, undelete_ms } => {
                self.prepare_delete(identity, path, *recursive, *undelete_ms)
            }
            Change::DeleteFiles { identity, files, undelete_ms } => {
                Ok(Plan::DeleteFiles(DeleteFiles { identity, files, undelete_ms: *undelete_ms }))
            }
            Change::Restore { identity, entry, path, to } => {
                self.prepare_restore(identity, *entry, path, to.as_deref())
            }
            Change::BeginUpload { identity, path, replace, mode, options } => {
                self.prepare_begin(identity, path, *replace, *mode, *options)
            }
            Change::GrantChunk { upload, ordinal, members, replication, quorum, durability, capacity } => {
                let open = OpenChunk {
                    members: members.clone(),
                    quorum: *quorum,
                    durability: *durability,
                    capacity: *capacity,
                    term: ExclusiveWriter::NONE,
                };
                self.prepare_grant(*upload, *ordinal, open, *replication)
            }
            Change::CreateFile { identity, path, mode, options } => {
                self.prepare_create_file(identity, path, *mode, *options)
            }
            Change::GrantTail { identity, file, term, members } => {
                self.prepare_grant_tail(identity, *file, *term, members)
            }
            Change::SealTail { chunk, version, length, crc, marks, modified } => {
                self.prepare_seal_tail((*chunk, *version), *length, *crc, marks, *modified)
            }
            Change::TakeTail { identity, file } => self.prepare_take_tail(identity, *file),
            Change::ReleaseTail { identity, file, term } => self.prepare_release_tail(identity, *file, *term),
            Change::Raise { level, clients } if *level >= self.rules.level && *clients > 0 => {
                Ok(Plan::Raise(Rules { level: *level, clients: *clients }))
            }
            Change::Raise { .. } => Err(MasterError::Protocol(
                "the log's feature level cannot be lowered, nor its client limit set to 0".into(),
            )),
            Change::SealChunk { chunk, version, length, crc } => {
                self.prepare_seal(*chunk, *version, *length, *crc)
            }
            Change::CompleteUpload { identity, upload, length, undelete_ms } => {
                self.prepare_complete(identity, *upload, *length, *undelete_ms)
            }
            Change::AbortUpload { identity, upload } => {
                self.writable_upload(identity, *upload).map(|_| Plan::Abandon(*upload))
            }
            Change::ExpireUpload { upload } => match self.upload(*upload) {
                Some(_) => Ok(Plan::Abandon(*upload)),
                None => Err(MasterError::UploadGone(*upload)),
            },
            Change::ReclaimTrash { entry, budget } => match self.trash.entry(*entry) {
                Some(_) => Ok(Plan::Reclaim { entry: *entry, budget: *budget }),
                None => Err(MasterError::NotFound(entry.to_string())),
            },
            Change::DropReplicas { .. } => Ok(Plan::Answered(MasterReply::Done)),
            Change::SetServer { server, address, rack } => {
                Ok(Plan::SetServer(*server, Place { address: address.clone(), rack: rack.clone() }))
            }
            Change::ForgetServer { server } => Ok(Plan::ForgetServer(*server)),
            Change::Drain { identity, server, draining } => self.prepare_drain(identity, *server, *draining),
            Change::BeginPack { identity, options } => self.prepare_begin_pack(identity, *options),
            Change::EndPack { identity, pack } => self.prepare_end_pack(identity, *pack),
            Change::RevokeDelegations { holder } => Ok(Plan::RevokeDelegations(*holder)),
            Change::Edit { identity, pack, edits, undelete_ms } => {
                self.prepare_edit(identity, *pack, edits, *undelete_ms)
            }
            Change::MakeNode { identity, path, mode, kind, target, options } => {
                self.prepare_make_node(identity, path, *mode, (*kind, target), *options)
            }
            Change::Unlink { identity, path, directory, keep_ms, undelete_ms } => {
                self.prepare_unlink(identity, path, *directory, (*keep_ms, *undelete_ms))
            }
            Change::Move { identity, from, to, replace, keep_ms, undelete_ms } => {
                self.prepare_move(identity, (from, to), *replace, (*keep_ms, *undelete_ms))
            }
            Change::SetXattr { identity, file, name, value, exists } => {
                self.prepare_set_xattr(identity, *file, name, value.as_deref(), *exists)
            }
            Change::SetClass { identity, path, keeping } => {
                self.prepare_set_class(identity, path, *keeping, None)
            }
            Change::SetCold { identity, path, replicas, after_ms, at_once } => {
                self.prepare_set_cold(identity, path, *replicas, *after_ms, *at_once)
            }
            Change::BeginGroup { data, parity } => self.prepare_begin_stripe(data, *parity),
            Change::SealGroup { group, crcs } => self.prepare_seal_stripe(*group, crcs),
            Change::EndGroup { group } => self.prepare_end_stripe(*group),
            Change::DissolveGroup { group } => Ok(Plan::DissolveGroup(*group)),
            Change::Snapshot { identity, path, name, by_schedule } => {
                self.prepare_snapshot(identity, path, name, *by_schedule)
            }
            Change::DropSnapshot { identity, path, name } => self.prepare_drop_snapshot(identity, path, name),
            Change::KeepSnapshots { identity, path, schedule } => {
                self.prepare_schedule(identity, path, *schedule)
            }
            Change::FreeKept { chunks, since } => Ok(Plan::FreeKept(chunks, *since)),
            Change::SetGoals { files, chunks } => Ok(Plan::SetGoals(files, chunks)),
            Change::ScheduledSnapshot { directory, period } => self.prepare_scheduled(*directory, *period),
            Change::RenameSnapshot { identity, path, from, to } => {
                self.prepare_rename_snapshot(identity, path, from, to)
            }
            Change::RestoreSnapshot { identity, path, name, keep_as, undelete_ms } => {
                self.prepare_restore_snapshot(identity, path, (name, keep_as), *undelete_ms)
            }
            Change::DeleteWithSnapshots { identity, path, recursive, undelete_ms } => {
                self.prepare_delete_with_snapshots(identity, path, *recursive, *undelete_ms)
            }
            Change::BorrowSnapshot { identity, path, name, pack, copy } => {
                self.prepare_temporary_snapshot(identity, (path, name), *pack, copy)
            }
            Change::LowerGoals { chunks, since } => Ok(Plan::LowerGoals(chunks, *since)),
            Change::SetMemoryOnly { is_so } => Ok(Plan::SetMemoryOnly(*is_so)),
            &Change::Changes {
                ref identity,
                client,
                holder,
                pack,
                first,
                ref steps,
                options,
                undelete_ms,
            } => self.prepare_steps(Steps {
                identity,
                client,
                holder,
                pack,
                first,
                steps,
                options,
                undelete_ms,
            }),
            Change::Link { identity, file, to } => self.prepare_link(identity, *file, to),
            Change::SetLock { identity, holder, file, lock } => {
                self.prepare_lock(identity, *holder, *file, lock)
            }
            Change::SetAttributes { identity, file, mode, owner, group, modified } => {
                let names = (owner.as_deref(), group.as_deref());
                self.prepare_set_attributes(identity, *file, *mode, names, modified.map(Into::into))
            }
            Change::SetAttributesNs { identity, file, mode, owner, group, modified } => {
                let names = (owner.as_deref(), group.as_deref());
                self.prepare_set_attributes(identity, *file, *mode, names, Some(*modified))
            }
            Change::Exchange { identity, first, second } => self.prepare_exchange(identity, first, second),
            Change::MakeUnnamed { identity, directory, mode, options } => {
                self.prepare_make_unnamed(identity, directory, *mode, *options)
            }
            Change::HoldFiles { identity, holder, hold, release } => {
                self.prepare_holds(identity, *holder, hold, release)
            }
        }
    }

    fn prepare_format<'a>(&self, cluster: ClusterId) -> Result<Plan<'a>, MasterError> {
        if self.applied > 1 || self.cluster != ClusterId(0) {
            return Err(MasterError::Protocol(String::from("only the first record of a log can format it")));
        }
        Ok(Plan::Format(cluster))
    }

    fn commit(&mut self, plan: Plan<'_>, at: UnixMs, events: &mut Vec<Event>) -> MasterReply {
        match plan {
            Plan::Answered(reply) => return reply,
            Plan::Format(cluster) => self.cluster = cluster,
            Plan::Start => {
                self.epoch += 1;
                self.history.begin(self.applied, at);
                self.track_unconfirmed_releases();
                self.abandon_pending_stripes(events);
            }
            Plan::SkipChunkIds(drawn) => self.chunks.skip(Leap::Drawn { at, drawn }),
            Plan::Adopt(drawn) => {
                // The abandoned, longer log allocated ids that this log does not know. None of them may be
                // reused.
                let by_time = Leap::ByTime { at, level: self.rules.level };
                let leap = drawn.map_or(by_time, |drawn| Leap::Drawn { at, drawn });
                self.epoch = leap.epoch(self.epoch);
                let released = self.take_unconfirmed_releases();
                self.chunks.skip(leap);
                released.into_iter().for_each(|chunk| self.chunks.disown(chunk));
                self.namespace.skip(leap);
                self.uploads.skip(leap);
                self.skip_generations(drawn.unwrap_or(at.0));
                self.history.adopt(at);
                self.newly_accepted = self.rules.level >= levels::JOINED;
                // The voters of the abandoned log lose their membership.
                self.masters.clear();
                // The packs' writers may continue at offsets that this log records differently.
                for pack in self.packs.clone() {
                    self.disown_unused_chunks_of(pack);
                    self.end_temporary_snapshot(pack, at);
                    self.commit_end_pack(pack, at, events);
                }
            }
            Plan::CountEarlyDeletion { trash_entries, snapshots } => {
                self.early_deletions.count(trash_entries, snapshots, at)
            }
            Plan::Recount(nodes) => self.namespace.recount(nodes),
            Plan::SetQuota(directory, limits) => self.quotas.set(directory, limits),
            Plan::SetAcl(plan) => return self.commit_set_acl(&plan, at),
            Plan::Mkdir(plan) => self.commit_mkdir(&plan, at),
            Plan::Attributes(plan) => self.commit_attributes(&plan, at),
            Plan::SetClass(id, keeping, age) => self.commit_set_class(id, keeping, age, events),
            Plan::BeginGroup(group) => self.commit_begin_stripe(group),
            Plan::SealGroup(group, crcs) => self.commit_seal_stripe(group, crcs, events),
            Plan::EndGroup(group) => self.end_stripe(group, false, events),
            Plan::DissolveGroup(group) => self.commit_dissolve_stripe(group, events),
            Plan::Snapshot(id, name, by_schedule) => drop(self.commit_snapshot(id, name, by_schedule, at)),
            Plan::ScheduledSnapshot(id, name, period) => self.commit_scheduled(id, &name, period, at),
            Plan::RenameSnapshot(number, name) => self.commit_rename_snapshot(number, name),
            Plan::RestoreSnapshot(plan) => self.commit_restore_snapshot(plan, at, events),
            Plan::DeleteWithSnapshots(plan, numbers) => {
                numbers.into_iter().for_each(|number| self.commit_drop_snapshot(number));
                return MasterReply::Trashed(self.commit_discard(&plan, at));
            }
            Plan::BorrowSnapshot(id, name, pack, loan) => {
                self.commit_temporary_snapshot(id, name, (pack, loan), at)
            }
            Plan::LowerGoals(chunks, since) => self.commit_lower_targets(chunks, since, events),
            Plan::SetMemoryOnly(is_so) => self.memory_only = is_so,
            Plan::DropSnapshot(number) => self.commit_drop_snapshot(number),
            Plan::Schedule(id, schedule) => self.commit_schedule(id, schedule),
            Plan::FreeKept(chunks, since) => self.commit_free_snapshot_only(chunks, since, events),
            Plan::SetGoals(files, chunks) => self.commit_set_targets(files, chunks, events),
            Plan::Link(file, to, path, identity) => return self.commit_link(identity, file, to, path, at),
            Plan::SetXattr(file, name, value) => self.commit_set_xattr(file, name, value, at),
            Plan::Steps(plan) => return self.commit_steps(plan, at, events),
            Plan::Lock(holder, file, lock) => return self.commit_lock(holder, file, lock),
            Plan::SetAttributes(identity, plan) => return self.commit_set_attributes(identity, &plan, at),
            Plan::Rename(plan) => drop(self.commit_rename(plan, at)),
            Plan::Move(plan) => {
                return MasterReply::Trashed(self.commit_rename(plan, at).unwrap_or(NO_ENTRY));
            }
            Plan::Publish(plan) => return self.commit_publish(plan, at),
            Plan::Concat(plan) => return self.commit_concat(&plan, at, events),
            Plan::Delete(plan) => return MasterReply::Trashed(self.commit_discard(&plan, at)),
            Plan::DeleteFiles(plan) => return self.commit_delete_files(&plan, at),
            Plan::Purge(entries) => entries.iter().for_each(|entry| self.trash.purge(*entry)),
            Plan::StepClock { forward, by_ms } => {
                self.trash.step_clock(forward, by_ms);
                self.dedup.evicted.iter_mut().for_each(|evicted| evicted.step_clock(forward, by_ms));
            }
            Plan::Restore(plan) => return self.commit_restore(plan, at),
            Plan::Begin(upload) => return self.commit_begin(*upload, events),
            Plan::Grant(upload, open, goal) => return self.commit_grant(upload, open, goal, events),
            Plan::CreateFile(plan) => return self.commit_create_file(plan, at),
            Plan::GrantTail(plan) => return self.commit_grant_tail(plan, events),
            Plan::SealTail(plan) => return self.commit_seal_tail(&plan, at, events),
            Plan::TakeTail(file) => return self.commit_take_tail(file),
            Plan::ReleaseTail(file) => self.commit_release_tail(file),
            Plan::Windows => self.windows = true,
            Plan::Lead(term) => self.term = term,
            Plan::SeatMaster(master, seat) => drop(self.masters.insert(master, seat)),
            Plan::UnseatMaster(master) => drop(self.masters.remove(&master)),
            Plan::Invite(hash, invited) => self.commit_invite(hash, invited, at),
            Plan::Join(joining) => return self.commit_join(joining, at),
            Plan::Revoke(name) => self.commit_revoke(name, events),
            Plan::Raise(rules) => {
                self.newly_accepted = false;
                self.start_generations(rules.level);
                self.rules = rules;
                // A master that starts on a directory of an earlier release raises its level first.
                self.track_unconfirmed_releases();
                if rules.level >= levels::DURABILITY {
                    self.dedup.evicted.get_or_insert_default();
                }
                self.dedup.keep(rules.clients);
                self.stamp_snapshots();
                if self.supports_quotas_and_acls() {
                    // A new cluster has only its root, and needs no record for the count.
                    self.namespace.recount(1);
                }
            }
            Plan::Seal { chunk, length, crc } => {
                let sealed = self.chunks.seal(chunk, length, crc);
                events.push(Event::ChunkSealed(sealed));
                return MasterReply::Sealed(sealed);
            }
            Plan::Complete(plan) => return self.commit_complete(plan, at, events),
            Plan::Abandon(upload) => self.commit_abandon(upload, events),
            Plan::Reclaim { entry, budget } => self.commit_reclaim(entry, budget, events),
            Plan::Drain(server, draining) => self.commit_drain(server, draining, events),
            Plan::SetServer(server, place) => self.commit_place(server, place),
            Plan::BeginPack(identity, options) => {
                return self.commit_begin_pack(identity, options, at, events);
            }
            Plan::EndPack(pack) => {
                self.end_temporary_snapshot(pack, at);
                self.commit_end_pack(pack, at, events);
            }
            Plan::RevokeDelegations(holder) => self.commit_revoke_delegations(holder, at, events),
            Plan::Edit(plan) => return self.commit_edit(&plan, at, events),
            Plan::MakeNode(plan) => return self.commit_make_node(plan, at),
            Plan::MakeUnnamed(identity, make) => {
                return self.commit_make_unnamed(identity, &make, at, events);
            }
            Plan::Exchange(renames) => self.commit_exchange(renames, at, events),
            Plan::Holds(identity, holder, hold, release) => {
                return self.commit_holds(identity, holder, hold, release);
            }
            Plan::Unlink(plan) => return MasterReply::Trashed(self.commit_discard(&plan, at)),
            Plan::ForgetServer(server) => {
                self.places.remove(&server);
                self.commit_drain(server, false, events);
            }
        }
        MasterReply::Done
    }

    /// Frees an expired trash entry from the leaves up. One call visits at most `budget` nodes and extents;
    /// the next call continues from there.
    fn commit_reclaim(&mut self, entry: TrashId, budget: u32, events: &mut Vec<Event>) {
        let Some(deleted) = self.trash.entry(entry) else { return };
        let at_once = deleted.is_purged;
        let mut at = deleted.reclaiming.unwrap_or(deleted.node);
        let mut doomed = Vec::new();
        for _ in 0..budget.max(1) {
            let mut node = self.namespace.known(at);
            match &mut node.kind {
                Kind::Directory(directory) if directory.entries > 0 => {
                    at = self.namespace.last_entry(at).unwrap_or(at);
                    continue;
                }
                Kind::File(_) if self.is_held(at) => {
                    at = self.orphan(entry, at);
                    if at == NOWHERE {
                        break;
                    }
                    continue;
                }
                Kind::File(file) => {
                    if let Some(extent) = self.namespace.extents.pop(at, file) {
                        self.namespace.put(at, &node);
                        doomed.push((extent.chunk, Owner::File(at), extent.length));
                        continue;
                    }
                }
                Kind::Directory(_) | Kind::Special(..) | Kind::Name(_) => {}
            }
            if let Some(tail) = self.tails.erase(at) {
                doomed.push((tail, Owner::File(at), 0));
            }
            let file = match node.kind {
                Kind::Name(file) => self.namespace.unname(file, at),
                _ => None,
            };
            self.erase_xattrs(at);
            self.classes.erase(at);
            self.snapshots.erase(at);
            self.quotas.set(at, QuotaLimits::default());
            at = self.namespace.erase(at);
            if let Some(file) = file {
                // That was the file's last name.
                self.discard_hidden(file, self.latest, 0, self.namespace.known(file).weight().bytes);
            }
            if at == NOWHERE {
                break;
            }
        }
        match at {
            NOWHERE => drop(self.trash.remove(entry)),
            _ => {
                cairn_core_types::reached!("catalog.reclaim_goes_on");
                self.trash.reclaim_at(entry, at);
            }
        }
        self.release(doomed, at_once, events);
    }

    /// Releases chunk references, each given as chunk, owner and byte count. A chunk that loses its last
    /// reference is removed by the same command (chunk protocol, rule 19).
    pub(super) fn release(
        &mut self,
        references: Vec<(ChunkId, Owner, u32)>,
        at_once: bool,
        events: &mut Vec<Event>,
    ) {
        let gone =
            references.into_iter().filter(|(chunk, by, length)| self.chunks.release(*chunk, *by, *length));
        let chunks: Vec<ChunkId> = gone.map(|(chunk, ..)| chunk).collect();
        self.retire_chunks(chunks, at_once, events);
    }
}
