//! Handles client requests. Reads are served from the applied state. Changes go through recall → check →
//! propose.

use alloc::format;
use alloc::string::{String, ToString};

use super::events::audit;
use crate::access::JoinArgs;
use crate::caller::{Caller, Parked, WaitFor};
use crate::class_progress::may_have_data_in_memory;
use crate::delegations::ChangesArgs;
use crate::duties::LifecycleReport;
use crate::gc::GcEnv;
use crate::gc::ScanQuery;
use crate::gc::pages::ListPartsArgs;
use crate::grants::{OpenChunkArgs, OpenTailArgs};
use crate::lock_queues::LockRequest;
use crate::reads::stale;
use crate::requests::changes::{to_change, to_verbatim_change};
use crate::requests::deletes::DeleteEnv;
use crate::requests::{check_log_capacity, deletes, pending, sources};
use crate::seal::backup::finish_restore;
use crate::seal::recovery::RecoverLogArgs;
use crate::seal::{SealChunkArgs, SealTailArgs};
use crate::{Master, MasterEffects, grants, space};
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::Change;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{Address, ClientId, FileId, TrashId};
use cairn_core_types::message::routed::{ChangeRequest, ComponentRequest, Routed, VerbatimRequest};
use cairn_core_types::message::{
    ClassProgress, CompactionReport, CompactionTask, MasterReply, MasterRequest, StandbyAction,
};
use cairn_core_types::requests::Source;
use cairn_core_types::time::UnixNs;
use cairn_core_types::{levels, reached};

/// The timing fields of [`cairn_core_types::message::Message::MasterRequest`].
pub(super) struct RequestTiming {
    pub(super) max_staleness_ms: u64,
    pub(super) client_time: Option<UnixNs>,
    pub(super) age_ms: u64,
}

impl Master {
    pub(super) fn on_request(
        &mut self,
        mut caller: Caller,
        timing: RequestTiming,
        mut body: MasterRequest,
        effects: &mut MasterEffects,
    ) {
        let now = self.cx.now;
        // A compactor polls all the time, also in an idle cluster.
        if !matches!(body, MasterRequest::NextCompaction { .. }) {
            self.clients.count_request();
        }
        caller.repeats_open_tail =
            matches!(body, MasterRequest::OpenTail { .. }) && self.clients.record_tail_request(caller.key);
        if !self.cx.catalog.supports_quotas_and_acls() {
            body.apply_umasks();
        }
        let is_stale = stale::serves_as_stale_read(
            &self.cx,
            &self.raft,
            &self.log_authority,
            timing.max_staleness_ms,
            &body,
        );
        if !is_stale {
            // Daemons send these to the leader all the time, also from its own machine, so they do not show
            // that users can reach it.
            let is_daemon_request = matches!(
                body,
                MasterRequest::ClusterStatus
                    | MasterRequest::Masters
                    | MasterRequest::ListScattered { .. }
                    | MasterRequest::ListParts { .. }
                    | MasterRequest::NextCompaction { .. }
                    | MasterRequest::ReportLifecycle { .. }
            );
            if !(is_daemon_request && self.is_ready()) {
                self.raft.callers.on_client(now, caller.key.client);
                self.leader.delegations.record_contact(&self.cx);
            }
            if let Err(error) = self.log_authority.readiness(&self.cx, &self.raft)
                && !(self.is_ready() && self.log_authority.is_served_early(&self.cx, &body))
            {
                let error = self.log_authority.election_error(&self.cx, &self.raft).unwrap_or(error);
                return self.respond(&caller, Err(error), effects);
            }
        }
        let at = self.cx.wall.at(now);
        if let Err(error) = self.cx.access.admit(&self.cx.catalog, at, &mut caller, &body) {
            audit(
                self.cx.access.audit_rejection(&caller.peer, &format!(" {body}"), &error.to_string()),
                effects,
            );
            return self.send_reply(caller.peer, caller.key.request, Err(error), effects);
        }
        if is_stale {
            let result = (self.cx.catalog.check_read_against_restore(&body))
                .and_then(|()| self.read_stale(timing.max_staleness_ms, &caller.identity, body));
            return self.respond(&caller, result, effects);
        }
        self.clients.renew_upload_or_pack(&self.cx, &caller.identity, &body);
        if body.rules().changes {
            if !self
                .run(effects, |master, out| master.clients.is_first_attempt(&master.cx, &caller, &body, out))
            {
                return;
            }
            if let Err(error) = check_log_capacity(&self.cx, &self.raft) {
                return self.respond(&caller, Err(error), effects);
            }
        }
        if self.cx.catalog.outcomes().may_have_forgotten(at, timing.age_ms) && body.rules().is_deduplicated()
        {
            return self.respond(&caller, Err(MasterError::outcome_unknown()), effects);
        }
        if let Err(error) = self.leader.space.admit_edits(&self.cx, &caller.identity, &body) {
            return self.respond(&caller, Err(error), effects);
        }
        if let MasterRequest::BeginPack { options } = &mut body
            && options.chunk_bytes == 0
            && self.cluster.is_compactor(&self.cx, caller.key.client)
        {
            options.chunk_bytes = space::compactor_chunk_bytes(&self.cx);
        }
        self.clients.remember_time(caller.key, timing.client_time);
        self.execute_request(caller, body, WaitFor::AllTails, effects);
    }

    /// Returns the next task for the compactor that runs beside `master`.
    fn next_compaction(
        &mut self,
        client: ClientId,
        master: &Address,
        report: Option<CompactionReport>,
    ) -> CompactionTask {
        if self.cx.catalog.masters().len() > 1 && master != self.raft.membership.address() {
            return CompactionTask { pause_ms: self.cx.config.heartbeat_ms, ..CompactionTask::default() };
        }
        self.cluster.record_compactor(&self.cx, client);
        let has_mixed_chunks = self.has_mixed_chunks();
        self.with_storage(|space, storage| space.next_compaction(storage, report, has_mixed_chunks))
    }

    /// Executes a request, unless it must wait for a recall or a seal.
    pub(super) fn execute_request(
        &mut self,
        caller: Caller,
        body: MasterRequest,
        wait_for: WaitFor,
        effects: &mut MasterEffects,
    ) {
        // Clients ask this after every restore. It reads no file, so it need not wait for a locked tree.
        if matches!(body, MasterRequest::CheckClass { after: Some(FileId::FIRST_IF_IN_MEMORY), .. })
            && !may_have_data_in_memory(&self.cx, &self.cluster)
        {
            return self.respond(&caller, Ok(MasterReply::ClassProgress(ClassProgress::default())), effects);
        }
        if let Err(error) = self.cx.catalog.check_read_against_restore(&body) {
            return self.respond(&caller, Err(error), effects);
        }
        let holders = self.cx.catalog.conflicting_holders_for_read(caller.key.client, &body);
        if let Err(error) = self.recall(holders, &caller.identity.user, effects) {
            return self.respond(&caller, Err(error), effects);
        }
        let tails = sources::open_source_tails(&self.cx, &caller.identity, &body, wait_for);
        let awaited_tail = match &body {
            MasterRequest::Edit { edits, .. } if !tails.is_empty() => {
                match self.with_seals(effects, |seals, env| seals.seal_tails_for_edits(env, &tails, edits)) {
                    Ok(tail) => tail,
                    Err(error) => return self.reject(caller, error, effects),
                }
            }
            _ => tails.first().copied(),
        };
        if let Some(tail) = awaited_tail {
            // Appended data cannot be shared until it is sealed.
            reached!("requests.copy_after_seal");
            let request = Parked { caller, body };
            return self.with_seals(effects, |seals, env| seals.seal_tail_then_resume(env, tail, request));
        }
        if let Source::Files(paths) = body.rules().source
            && pending::moves_open_tail(&self.cx.catalog, &self.raft, paths)
        {
            return self.respond(&caller, Err(MasterError::Busy(pending::LOG_IS_MOVING.into())), effects);
        }
        if let Some(chunk) = sources::open_chunk_of_upload(&self.cx, &caller.identity, &body) {
            let length = sources::last_chunk_length(&self.cx, &body, chunk);
            let request = Parked { caller, body };
            return self.with_seals(effects, |seals, env| {
                seals.seal_upload_chunk_then_resume(env, chunk, length, request)
            });
        }
        if let Err(error) = sources::check_scratch_data(&self.cx, &self.cluster, &body) {
            return if body.rules().changes {
                self.reject(caller, error, effects)
            } else {
                self.respond(&caller, Err(error), effects)
            };
        }
        if let Err(error) = self.report().check_replicas(&body) {
            return self.reject(caller, error, effects);
        }
        match Routed::from(body) {
            Routed::Read(request) => self.serve_read(caller, request, effects),
            Routed::Verbatim(request) => self.execute_verbatim(caller, request, effects),
            Routed::Change(request) => self.route_change(caller, request, effects),
            Routed::Component(request) => self.route_to_component(caller, request, effects),
        }
    }

    /// Passes a request to the component that handles it.
    fn route_to_component(&mut self, caller: Caller, request: ComponentRequest, effects: &mut MasterEffects) {
        let identity = &caller.identity;
        match request {
            ComponentRequest::ListParts { after, limit, dead_percent } => self.run(effects, |master, out| {
                let mut env = GcEnv { cx: &master.cx, compaction: &mut master.leader.compaction, out };
                master.leader.gc.on_list_parts(
                    &mut env,
                    &mut master.cluster,
                    caller,
                    ListPartsArgs { after, limit, dead_percent },
                );
            }),
            ComponentRequest::NextCompaction { master, report } => {
                let permission = self.cx.catalog.require_root(identity);
                let task = permission.map(|()| self.next_compaction(caller.key.client, &master, report));
                self.respond(&caller, task.map(MasterReply::Compaction), effects);
            }
            ComponentRequest::ReportLifecycle { path, due_in_ms, pause_ms, has_progressed } => {
                let report = LifecycleReport { path, due_in_ms, pause_ms, has_progressed };
                let result = self.cx.catalog.require_root(identity).and_then(|()| {
                    self.run(effects, |master, out| {
                        master.leader.duties.lifecycles.on_report(&master.cx, &master.raft, report, out)
                    })
                });
                self.respond(&caller, result.map(|()| MasterReply::Done), effects);
            }
            ComponentRequest::FreeRetained => {
                let freed = self.cx.catalog.require_root(identity).and_then(|()| {
                    self.run(effects, |master, out| {
                        master.with_storage(|space, storage| {
                            space.free_retained(storage, caller.key.client, out)
                        })
                    })
                });
                self.respond(&caller, freed.map(|()| MasterReply::Done), effects);
            }
            ComponentRequest::FindUsers { chunk } => {
                self.queue_scan_query(caller, ScanQuery::Users(chunk), effects)
            }
            ComponentRequest::WeighSnapshots { path, names } => {
                match self.cx.catalog.snapshot_numbers(identity, &path, &names) {
                    Ok(numbers) => self.queue_scan_query(caller, ScanQuery::Snapshots(numbers), effects),
                    Err(error) => self.respond(&caller, Err(error), effects),
                }
            }
            ComponentRequest::OpenTail { file, term, avoid } => {
                let args = OpenTailArgs { file: self.cx.catalog.file_of(file), term, avoid };
                if caller.repeats_open_tail && grants::may_clear_set_id(&self.cx, &self.raft, identity, &args)
                {
                    reached!("requests.duplicate_would_clear_set_id");
                    // It may be a late duplicate. After this error, an appender of any release sends a new
                    // request.
                    let error = MasterError::NotEnoughServers { needed: 0, live: 0 };
                    return self.respond(&caller, Err(error), effects);
                }
                self.with_grants(effects, |env| grants::on_open_tail(env, caller, args));
            }
            ComponentRequest::SealTail { file, chunk, version, writer } => {
                let args = SealTailArgs { file: self.cx.catalog.file_of(file), chunk, version, writer };
                self.with_seals(effects, |seals, env| seals.on_seal_tail(env, caller, args));
            }
            ComponentRequest::OpenChunk { upload, ordinal, avoid } => {
                let args = OpenChunkArgs { upload, ordinal, avoid };
                self.with_grants(effects, |env| grants::on_open_chunk(env, caller, args));
            }
            ComponentRequest::SealChunk { upload, chunk, version, length } => {
                let args = SealChunkArgs { upload, chunk, version, length };
                self.with_seals(effects, |seals, env| seals.on_seal_chunk(env, caller, args));
            }
            ComponentRequest::ReportBadReplica { chunk, version, server } => {
                if self.cx.access.may_verify(self.cx.now, chunk, server) {
                    self.run(effects, |master, out| {
                        master.cluster.verify_replica(chunk, version, server, out)
                    });
                }
                self.respond(&caller, Ok(MasterReply::Done), effects);
            }
            ComponentRequest::RecoverLog { path, chunk, accept } => {
                let args = RecoverLogArgs { path: &path, chunk, accepted_length: accept };
                let result = self.with_seals(effects, |seals, env| seals.recover_log(env, identity, args));
                self.respond(&caller, result.map(MasterReply::LogRecovery), effects);
            }
            ComponentRequest::FinishRestore => {
                let result = self.run(effects, |master, out| {
                    finish_restore(&master.cx, &mut master.cluster, identity, out)
                });
                self.respond(&caller, result, effects);
            }
            ComponentRequest::Join { .. } if !self.cx.access.has_members() => {
                self.respond(&caller, Err(has_no_members()), effects);
            }
            ComponentRequest::Join { secret, key, server, public_key } => {
                let args = JoinArgs { secret: &secret, key_hash: key, public_key: &public_key, server };
                let joined = self.cx.access.join(&self.cx.catalog, self.cx.wall.at(self.cx.now), args);
                let result = joined.map_continue(|change| self.propose_for(change, Some(caller.key), None));
                self.respond_or_wait(caller, result.break_value(), effects);
            }
            ComponentRequest::AddMaster { address, votes } => {
                let result = self.with_raft(|raft, view| raft.add_master(view, &caller, address, votes));
                self.respond_or_wait(caller, result, effects);
            }
            ComponentRequest::RemoveMaster { address } => {
                let result = self.with_raft(|raft, view| raft.remove_master(view, &caller, &address));
                self.respond_or_wait(caller, result, effects);
            }
            ComponentRequest::Changes { holder, pack, first, steps, options } => {
                let args = ChangesArgs { holder, pack, first, steps, options };
                self.with_delegations(effects, |delegations, env| delegations.on_changes(env, caller, args));
            }
            ComponentRequest::Renew { holder } => {
                let result = self
                    .with_delegations(effects, |delegations, env| delegations.renew(env, &caller, holder));
                self.respond(&caller, result, effects);
            }
            ComponentRequest::AcquireLock { holder, file, lock, waiter, waited_ms } => {
                let request = LockRequest { holder, file, lock: lock.clone(), waiter, waited_ms };
                match self.leader.lock_queues.admit(&self.cx, identity, &request) {
                    Ok(()) => self.execute_verbatim(
                        caller,
                        VerbatimRequest::SetLock { holder, file, lock },
                        effects,
                    ),
                    Err(error) => self.reject(caller, error, effects),
                }
            }
            ComponentRequest::AwaitLock { holder, file, lock, waiter, waited_ms } => {
                let request = LockRequest { holder, file, lock, waiter, waited_ms };
                self.run(effects, |master, out| {
                    master.leader.lock_queues.on_await(&master.cx, caller, &request, out)
                });
            }
            ComponentRequest::DeleteFiles { files } => self.run(effects, |master, out| {
                let mut env =
                    DeleteEnv { cx: &master.cx, raft: &mut master.raft, clients: &mut master.clients, out };
                deletes::on_delete_files(&mut env, caller, files);
            }),
        }
    }

    /// Applies the preconditions that only some changes have.
    fn route_change(&mut self, caller: Caller, request: ChangeRequest, effects: &mut MasterEffects) {
        match request {
            ChangeRequest::Invite { .. } | ChangeRequest::Revoke { .. } if !self.cx.access.has_members() => {
                self.respond(&caller, Err(has_no_members()), effects);
            }
            ChangeRequest::Standby {
                action: StandbyAction::PromoteIfComplete | StandbyAction::SetOrigin { .. },
                ..
            } if self.cx.catalog.rules().level < levels::STANDBY_REPAIR => {
                self.respond(&caller, Err(self.raft.level_too_low(&self.cx.catalog)), effects);
            }
            ChangeRequest::Standby { path, action: StandbyAction::PromoteIfComplete } => {
                self.promote_if_complete(caller, path, effects);
            }
            request => self.execute_change(caller, request, effects),
        }
    }

    fn promote_if_complete(&mut self, caller: Caller, path: String, effects: &mut MasterEffects) {
        let mut promotions = core::mem::take(&mut self.leader.promotions);
        let checked = promotions.check(&self.report(), &caller.identity, &path);
        self.leader.promotions = promotions;
        match checked {
            Ok(()) => {
                let request = ChangeRequest::Standby { path, action: StandbyAction::Promote };
                self.execute_change(caller, request, effects);
            }
            Err(error @ (MasterError::Busy(_) | MasterError::Unavailable(_))) => {
                self.respond(&caller, Err(error), effects);
            }
            Err(error) => self.reject(caller, error, effects),
        }
    }

    fn queue_scan_query(&mut self, caller: Caller, query: ScanQuery, effects: &mut MasterEffects) {
        self.run(effects, |master, out| master.leader.gc.on_scan_query(&master.cx, caller, query, out));
    }

    fn execute_verbatim(&mut self, caller: Caller, request: VerbatimRequest, effects: &mut MasterEffects) {
        let change = to_verbatim_change(caller.identity.clone(), request);
        match self.check_available(&change) {
            Ok(()) => self.submit_change(caller, change, effects),
            Err(error) => self.respond(&caller, Err(error), effects),
        }
    }

    fn execute_change(&mut self, caller: Caller, request: ChangeRequest, effects: &mut MasterEffects) {
        let is_dry_run = matches!(request, ChangeRequest::DeleteWithSnapshots { dry_run: true, .. });
        // These may have to wait for seals, and are then executed again.
        let snapshot_request = match request {
            ChangeRequest::CreateSnapshot { .. }
            | ChangeRequest::BorrowSnapshot { .. }
            | ChangeRequest::Standby { action: StandbyAction::Demote, .. }
            | ChangeRequest::SetVersioning { .. }
            | ChangeRequest::RestoreSnapshot { .. } => Some(MasterRequest::from(request.clone())),
            _ => None,
        };
        let change = to_change(&self.cx.catalog, &self.cx.config, &caller.identity, request);
        if let Err(error) = self.check_available(&change) {
            self.respond(&caller, Err(error), effects);
        } else if is_dry_run {
            let checked = self.cx.catalog.check(&change).map(|()| MasterReply::Trashed(TrashId::NONE));
            self.respond(&caller, checked, effects);
        } else if let Some(body) = snapshot_request {
            let request = Parked { caller, body };
            self.with_snapshots(effects, |snapshots, env| snapshots.on_snapshot(env, request, change));
        } else {
            self.submit_change(caller, change, effects);
        }
    }

    /// Fails if the cluster cannot log this kind of change yet.
    fn check_available(&self, change: &Change) -> Result<(), MasterError> {
        if Change::level_of(change.op()) > Some(self.cx.catalog.rules().level) {
            return Err(self.raft.level_too_low(&self.cx.catalog));
        }
        if matches!(change, Change::SetQuota { .. }) && self.cx.catalog.recount_cursor().is_some() {
            let reason = "quotas are unavailable until the master has counted the existing files";
            return Err(MasterError::Busy(reason.into()));
        }
        Ok(())
    }

    /// Sends `result`, or if there is none, registers the caller as waiting for the proposed change.
    fn respond_or_wait(
        &mut self,
        caller: Caller,
        result: Option<Result<MasterReply, MasterError>>,
        effects: &mut MasterEffects,
    ) {
        match result {
            Some(result) => self.respond(&caller, result, effects),
            None => _ = self.clients.add_waiter(caller.key, caller.peer),
        }
    }

    /// Checks a client's change, then proposes or rejects it.
    pub(super) fn submit_change(&mut self, caller: Caller, change: Change, effects: &mut MasterEffects) {
        if let Err(error) = self.cx.catalog.check_change_against_restore(&change) {
            return self.respond(&caller, Err(error), effects);
        }
        let holders = self.cx.catalog.conflicting_holders(Some(caller.key.client), &change);
        if !holders.is_empty() {
            // While changes are in flight, the caller may be about to gain the permission.
            if let Some(error) = self.cx.catalog.denial_regardless_of_recall(&change)
                && self.raft.backlog() == 0
            {
                return self.reject(caller, error, effects);
            }
            if let Err(error) = self.recall(holders, Catalog::user_of(&change), effects) {
                return self.respond(&caller, Err(error), effects);
            }
        }
        // While changes are in flight, a rejection could be based on state that is about to change. The check
        // is then left to apply time.
        let is_log_idle = self.raft.backlog() == 0;
        let checked =
            if is_log_idle { self.cx.catalog.check(&change) } else { Catalog::check_bounds(&change) };
        let checked = (self.cx.catalog.check_new_names(&change).and(checked))
            .and_then(|()| self.cluster.check_drain_target(&self.cx, &change))
            .and_then(|()| self.cx.catalog.check_mount_change(&change))
            .and_then(|()| self.cx.catalog.check_path_lengths(&change));
        if let Err(error) = checked {
            return self.reject(caller, error, effects);
        }
        self.propose_once(caller, change);
    }
}

fn has_no_members() -> MasterError {
    let text = "this cluster has no members and no authentication: run `cairn-master secure` first to create \
                its certificate authority";
    MasterError::NotAdmitted(text.into())
}
