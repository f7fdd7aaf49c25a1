//! Applies log commands to the catalog in two phases. `prepare` validates a change and returns a plan, and
//! `commit` executes the plan. The first phase only reads, so a rejected change has no effect, and
//! [`Catalog::check`] can share its code.

mod bounds;
mod plan;
mod prepare;

use alloc::vec::Vec;

pub(super) use self::plan::Plan;
use super::delegations::recall_pending;
use super::id_skip::{IdSkip, lowest_file_id};
use super::mounts::NO_TRASH_ENTRY;
use super::xattrs::SetXattr;
use super::{Applied, Catalog, Event};
use crate::command::{Change, Command};
use crate::drain::DrainState;
use crate::files::streams::Lease;
use crate::reclaim::Disposal;
use crate::restores::restore_pending;
use crate::snapshots::TakenBy;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::MasterReply;
use cairn_core_types::time::UnixMs;

impl Catalog {
    /// Skips the file ids that other clusters, and other logs from the same backup, may assign.
    fn separate_file_ids(&mut self, at: UnixMs) {
        if self.rules.level >= levels::DISTINCT_FILE_IDS {
            self.namespace.skip_to(lowest_file_id(self.cluster, at));
        }
    }

    /// Applies one command of the log. Deterministic: depends on the catalog and the command only.
    pub fn apply(&mut self, command: &Command) -> Applied {
        self.applied += 1;
        self.chunks.snapshot_only.now = self.applied;
        if let Change::AdjustClock { forward, by_ms, led_ms } = command.change {
            self.step_standby_clocks(forward, by_ms, UnixMs(command.at.0.saturating_sub(led_ms)));
        }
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
        if let Err(error) = self.check_change_against_restore(&command.change) {
            return Applied { reply: Err(error), events: Vec::new() };
        }
        let mut events = Vec::new();
        self.namespace.clock.client = command.client_time;
        self.namespace.clock.has_posix_ctime = self.rules.level >= levels::PRECISE_TIMES;
        let conflicts = self.replay_conflicts(client, &command.change);
        let reply = self.execute(&command.change, command.at, &mut events);
        if reply.is_ok() {
            self.revoked.forbid_replay(&conflicts, &mut self.namespace);
        }
        self.sample_chunk_age(command.at);
        if matches!(command.change, Change::RestoreSnapshot { .. }) && self.restore.is_planning() {
            // The client retries until the last step has stored the outcome.
            self.restore.set_origin(command.origin);
            return Applied { reply: Err(restore_pending()), events };
        }
        if let Some((client, request)) = command.origin {
            self.dedup.remember(client, request, reply.clone(), self.applied);
            self.dedup.evicted.iter_mut().for_each(|evicted| evicted.rotate_if_full(command.at));
        }
        Applied { reply, events }
    }

    pub(super) fn execute(
        &mut self,
        change: &Change,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> Result<MasterReply, MasterError> {
        let plan = self.prepare(change)?;
        self.check_quotas(change, &plan)?;
        self.check_bucket_has_no_writer(&plan)?;
        // With this number of replicas, the comparison also shows whether the default class has started or
        // ceased to apply.
        let class_of = |catalog: &Catalog, node| catalog.resolve_class(node, u8::MAX).class;
        let moved = self.moved_by(&plan).map(|node| (node, class_of(self, node)));
        let restricted = self.restricted_by(&plan);
        // Classes do not apply in the trash, so a restored file may have missed a change.
        let is_restore = matches!(plan, Plan::Restore(_));
        self.update_floor(change, &plan);
        let recording = self.begin_feed_events(&plan);
        let whiteout = self.whiteout_left_by(change, &plan);
        let reply = self.commit(plan, at, events);
        if let Some(whiteout) = whiteout {
            self.commit_whiteout(whiteout, at);
        }
        self.finish_feed_events(recording, at);
        if let Some((node, class_before)) = moved
            && (is_restore || class_before != class_of(self, node))
        {
            events.push(Event::ClassSet(node));
        }
        if let Change::GrantTail { identity, file, .. } = change {
            self.clear_set_id_for_append(identity, *file, at);
            self.clear_capability(*file);
            self.clear_version(*file);
        }
        if let (&Change::OpenStream { holder, term, .. }, MasterReply::Status(status)) = (change, &reply) {
            self.grant_lease(status.node, Lease { holder, term });
        }
        events.extend(restricted.map(Event::PermissionsChanged));
        if let (Change::Edit { pack, edits, .. }, MasterReply::Edited { edits: results }) = (change, &reply) {
            self.raise_targets_of_moved(*pack, edits, results, events);
        }
        Ok(reply)
    }

    /// Invalidates the cursors and tokens that the abandoned log of an accepted backup has issued.
    fn forget_abandoned_history(&mut self, at: UnixMs) {
        self.feeds.renew_generations(self.unique_to_record(at));
        self.standbys.revoke_tokens();
    }

    /// Returns the node that `plan` relocates, if that may change its storage class.
    fn moved_by(&self, plan: &Plan<'_>) -> Option<FileId> {
        let node = match plan {
            _ if !self.has_classes() => None,
            Plan::Rename(rename) | Plan::Move(rename) => Some(rename.node),
            Plan::Publish(publish) => publish.moved(),
            Plan::Restore(restore) => self.trash.entry(restore.entry).map(|deleted| deleted.node),
            Plan::Link(link) => Some(link.file),
            // The file's remaining names now determine its class.
            Plan::Delete(discard) | Plan::Unlink(discard) => {
                Some(discard.node).filter(|name| self.namespace.link_target(*name) != *name)
            }
            _ => None,
        };
        node.map(|node| self.namespace.link_target(node))
    }

    /// Checks whether `change` could be applied now. This lets the master reject a change that is certain to
    /// fail without logging it.
    pub fn check(&self, change: &Change) -> Result<(), MasterError> {
        self.check_quotas(change, &self.prepare(change)?)
    }

    fn commit(&mut self, plan: Plan<'_>, at: UnixMs, events: &mut Vec<Event>) -> MasterReply {
        match plan {
            Plan::Reply(reply) => return reply,
            Plan::Format(cluster) => self.cluster = cluster,
            Plan::Start => {
                self.epoch += 1;
                self.history.begin(self.applied, at);
                self.separate_file_ids(at);
                self.track_unconfirmed_releases();
                self.abandon_pending_stripes(events);
            }
            Plan::SkipChunkIds(drawn) => self.chunks.skip(IdSkip::Drawn { at, drawn }),
            Plan::AcceptBackup(drawn) => {
                // The abandoned, longer log allocated ids that this log does not know. None of them may be
                // reused.
                let by_time = IdSkip::ByTime { at, level: self.rules.level };
                let skip = drawn.map_or(by_time, |drawn| IdSkip::Drawn { at, drawn });
                self.epoch = skip.epoch(self.epoch);
                let released = self.take_unconfirmed_releases();
                self.chunks.skip(skip);
                released.into_iter().for_each(|chunk| self.chunks.disown(chunk));
                self.namespace.skip(skip);
                self.uploads.skip(skip);
                self.skip_generations(drawn.unwrap_or(at.0));
                self.history.adopt(at);
                self.forget_abandoned_history(at);
                self.newly_accepted = self.rules.level >= levels::CLUSTER_HEALTH;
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
            Plan::SetFeed(directory, settings) => self.commit_set_feed(directory, settings, at),
            Plan::SetLifecycle(directory, pause_ms) => self.commit_set_lifecycle(directory, pause_ms),
            Plan::ReportGrowth(files) => self.commit_report_growth(files),
            Plan::Standby(plan) => return self.commit_standby(*plan, at, events),
            Plan::SetVersioning(plan) => return self.commit_set_versioning(plan, at, events),
            Plan::ChangeVersions(bucket, plan) => {
                return self.commit_change_versions(bucket, &plan, at, events);
            }
            Plan::SetAcl(plan) => return self.commit_set_acl(&plan, at),
            Plan::Mkdir(plan) => self.commit_mkdir(&plan, at),
            Plan::Attributes(plan) => self.commit_requested_attributes(&plan, at),
            Plan::SetClass(id, keeping, age) => self.commit_set_class(id, keeping, age, events),
            Plan::BeginStripe(stripe) => self.commit_begin_stripe(stripe),
            Plan::SealStripe(stripe, crcs) => self.commit_seal_stripe(stripe, crcs, events),
            Plan::EndStripe(stripe) => self.end_stripe(stripe, Disposal::AfterQuarantine, events),
            Plan::DissolveStripe(stripe) => self.commit_dissolve_stripe(stripe, events),
            Plan::Snapshot(id, name, by_schedule) => {
                let taken_by = if by_schedule { TakenBy::Schedule } else { TakenBy::Request };
                self.commit_snapshot(id, name, taken_by, at);
            }
            Plan::ScheduledSnapshot(id, name, period) => self.commit_scheduled(id, &name, period, at),
            Plan::RenameSnapshot(number, name) => self.commit_rename_snapshot(number, name),
            Plan::RestoreSnapshot(plan) => self.commit_restore_snapshot(plan, at, events),
            Plan::BeginRestore(plan) => self.commit_begin_restore(plan, at),
            Plan::ContinueRestore(entries) => self.commit_continue_restore(entries, at, events),
            Plan::DeleteWithSnapshots(plan, numbers) => {
                numbers.into_iter().for_each(|number| self.commit_drop_snapshot(number));
                return MasterReply::Trashed(self.commit_discard(&plan, at));
            }
            Plan::TemporarySnapshot(id, args) => self.commit_temporary_snapshot(id, &args, at),
            Plan::LowerTargets(chunks, since) => self.commit_lower_targets(chunks, since, events),
            Plan::SetMemoryOnly(is_memory_only) => self.memory_only = is_memory_only,
            Plan::DropSnapshot(number) => self.commit_drop_snapshot(number),
            Plan::Schedule(id, schedule) => self.commit_schedule(id, schedule),
            Plan::FreeSnapshotChunks(chunks, since) => self.commit_free_snapshot_only(chunks, since, events),
            Plan::SetTargets(files, chunks) => self.commit_set_targets(files, chunks, events),
            Plan::Link(link) => return self.commit_link(link, at),
            Plan::SetXattr(SetXattr { file, name, value }) => self.commit_set_xattr(file, name, value, at),
            Plan::Steps(plan) => return self.commit_steps(plan, at, events),
            Plan::Lock(holder, file, lock) => return self.commit_lock(holder, file, lock),
            Plan::SetAttributes(identity, plan) => return self.commit_set_attributes(identity, &plan, at),
            Plan::Rename(plan) => drop(self.commit_rename(plan, at)),
            Plan::Move(plan) => {
                return MasterReply::Trashed(self.commit_rename(plan, at).unwrap_or(NO_TRASH_ENTRY));
            }
            Plan::Publish(plan) => return self.commit_publish(plan, at, events),
            Plan::Concat(plan) => return self.commit_concat(&plan, at, events),
            Plan::Delete(plan) => return MasterReply::Trashed(self.commit_discard(&plan, at)),
            Plan::DeleteFiles(plan) => return self.commit_delete_files(&plan, at),
            Plan::Purge(entries) => entries.iter().for_each(|entry| self.trash.purge(*entry)),
            Plan::StepClock { forward, by_ms } => {
                self.trash.step_clock(forward, by_ms);
                self.dedup.evicted.iter_mut().for_each(|evicted| evicted.step_clock(forward, by_ms));
            }
            Plan::Restore(plan) => return self.commit_restore(plan, at),
            Plan::BeginUpload(upload) => return self.commit_begin_upload(*upload, events),
            Plan::Grant(upload, open, goal) => return self.commit_grant(upload, open, goal, events),
            Plan::CreateFile(plan) => return self.commit_create_file(plan, at),
            Plan::GrantTail(plan) => return self.commit_grant_tail(plan, events),
            Plan::SealTail(file, plan) => return self.commit_seal_tail(file, &plan, at, events),
            Plan::TakeTail(file) => return self.commit_take_tail(file),
            Plan::ReleaseTail(file) => self.commit_release_tail(file),
            Plan::CloseStream(identity, file) => return self.commit_close_stream(identity, file, events),
            Plan::ConcatInto(plan) => return self.commit_concat_into(&plan, at, events),
            Plan::EnableRangeTokens => self.range_tokens = true,
            Plan::Lead(term) => self.term = term,
            Plan::SetMaster(master, master_entry) => {
                self.masters.insert(master, master_entry);
            }
            Plan::RemoveMaster(master) => {
                self.masters.remove(&master);
            }
            Plan::Invite(hash, invitation) => self.commit_invite(hash, invitation, at),
            Plan::Join(new_key) => return self.commit_join(new_key, at),
            Plan::Revoke(name) => self.commit_revoke(name, events),
            Plan::Raise(rules) => {
                self.newly_accepted = false;
                self.start_generations(rules.level);
                self.rules = rules;
                self.separate_file_ids(at);
                // A master that starts on a directory of an earlier release raises its level first.
                self.track_unconfirmed_releases();
                if rules.level >= levels::DURABILITY {
                    self.dedup.evicted.get_or_insert_default();
                }
                self.dedup.set_max_clients(rules.clients);
                self.store_snapshot_stamps();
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
            Plan::CompleteUpload(plan) => return self.commit_complete(plan, at, events),
            Plan::AbandonUpload(upload) => self.commit_abandon(upload, events),
            Plan::Reclaim { entry, budget } => self.commit_reclaim(entry, budget, events),
            Plan::Drain(server, draining) => {
                let state = if draining { DrainState::Draining } else { DrainState::InService };
                self.commit_drain(server, state, events)
            }
            Plan::SetServer(server, location) => self.commit_set_server(server, location),
            Plan::BeginPack(identity, options) => {
                return self.commit_begin_pack(identity, options, at, events);
            }
            Plan::EndPack(pack) => {
                self.end_temporary_snapshot(pack, at);
                self.commit_end_pack(pack, at, events);
            }
            Plan::RevokeDelegations(holder) => self.commit_revoke_delegations(holder, at, events),
            Plan::Edit(plan) => return self.commit_edit(&plan, at, events),
            Plan::MergeHoles(plan) => self.commit_merge_holes(plan, events),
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
                self.commit_drain(server, DrainState::InService, events);
            }
        }
        MasterReply::Done
    }
}
