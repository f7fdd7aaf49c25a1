//! Handles client requests. Reads are served from the applied state. Changes go through recall → check →
//! propose.

use alloc::format;
use alloc::string::ToString;

use super::events::audit;
use crate::gc::ScanQuery;
use crate::reads::stale;
use crate::requests::changes::to_change;
use crate::requests::{deletes, pending, sources};
use crate::seal::backup::finish_restore;
use crate::{Fx, Master, grants, space};
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::Change;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{Address, ChunkId, ClientId, Peer, RequestId, TrashId};
use cairn_core_types::message::{CompactionReport, CompactionTask, Identity, MasterReply, MasterRequest};
use cairn_core_types::reached;
use cairn_core_types::requests::Source;
use cairn_core_types::time::{Time, UnixNs};

impl Master {
    pub(super) fn on_request(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: Identity,
        (stale_ms, time, age_ms): (u64, Option<UnixNs>, u64),
        mut body: MasterRequest,
        fx: &mut Fx,
    ) {
        // A compactor polls all the time, also in an idle cluster.
        if !matches!(body, MasterRequest::NextCompaction { .. }) {
            self.clients.count_request();
        }
        if !self.cx.catalog.supports_quotas_and_acls() {
            body.apply_umasks();
        }
        let is_stale = stale::serves_as_stale_read(&self.cx, &self.group, &self.witnesses, stale_ms, &body);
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
            );
            if !(is_daemon_request && self.is_ready()) {
                self.group.callers.on_client(now, asked.0);
                self.delegations.note_contact(&self.cx);
            }
            if let Err(error) = self.witnesses.readiness(&self.cx, &self.group)
                && !(self.is_ready() && self.witnesses.is_served_early(&self.cx, &body))
            {
                let error = self.witnesses.election_error(&self.cx, &self.group).unwrap_or(error);
                return self.reply(from, asked.1, Err(error), fx);
            }
        }
        let at = self.cx.wall.at(now);
        let (client, identity) =
            match self.cx.access.admit(&self.cx.catalog, at, &from, asked, identity, &body) {
                Ok(admitted) => admitted,
                Err(error) => {
                    audit(self.cx.access.on_refusal(&from, &format!(" {body}"), &error.to_string()), fx);
                    return self.send_reply(from, asked.1, Err(error), fx);
                }
            };
        if is_stale {
            let answer = self.read_stale(now, stale_ms, &identity, body);
            return self.reply(from, asked.1, answer, fx);
        }
        let asked = (client, asked.1);
        self.clients.touch_upload(&self.cx, &identity, &body);
        if body.rules().changes
            && !self.run(fx, |m, out| {
                m.clients.admit_change(&m.cx, &m.group, &from, asked, &identity, &body, out)
            })
        {
            return;
        }
        if self.cx.catalog.outcomes().may_have_forgotten(at, age_ms) && body.rules().is_deduplicated() {
            return self.reply(from, asked.1, Err(MasterError::outcome_unknown()), fx);
        }
        if let Err(error) = self.space.admit_edits(&self.cx, &identity, &body) {
            return self.reply(from, asked.1, Err(error), fx);
        }
        if let MasterRequest::BeginPack { options } = &mut body
            && options.chunk_bytes == 0
            && self.cluster.is_compactor(&self.cx, client)
        {
            options.chunk_bytes = space::compactor_chunk_bytes(&self.cx);
        }
        self.clients.note_time(asked, time);
        self.execute_request(now, from, asked, &identity, body, ChunkId(u64::MAX), fx);
    }

    /// Returns the next task for the compactor that runs beside `master`.
    fn next_compaction(
        &mut self,
        client: ClientId,
        master: &Address,
        report: Option<CompactionReport>,
    ) -> CompactionTask {
        let masters = self.group.masters_status(self.witnesses.view(&self.cx));
        if masters.len() > 1 && !masters.iter().any(|status| status.leads && status.address == *master) {
            return CompactionTask { pause_ms: self.cx.config.heartbeat_ms, ..CompactionTask::default() };
        }
        self.cluster.record_compactor(&self.cx, client);
        let has_mixed_chunks = self.compaction.mixed_chunks(&self.cx, &self.scan) > 0;
        self.with_storage(|space, storage| space.next_compaction(storage, report, has_mixed_chunks))
    }

    /// Executes a request. Tails from chunk `before` on were opened after it arrived, and it does not wait
    /// for them.
    pub(super) fn execute_request(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        body: MasterRequest,
        before: ChunkId,
        fx: &mut Fx,
    ) {
        let holders = self.cx.catalog.conflicting_holders_for_read(asked.0, &body);
        if let Err(error) = self.run(fx, |m, out| {
            m.delegations.recall_delegations(&m.cx, &m.cluster, &m.clients, holders, &identity.user, out)
        }) {
            return self.reply(from, asked.1, Err(error), fx);
        }
        if let Some(chunk) = sources::growing_source(&self.cx, identity, &body, before) {
            // Appended data cannot be shared until it is sealed.
            reached!("requests.copy_after_seal");
            return self.run(fx, |m, out| {
                m.seals.after_seal(
                    &m.cx,
                    &mut m.cluster,
                    &m.tails,
                    (from, asked, identity.clone(), body),
                    chunk,
                    out,
                )
            });
        }
        if let Source::Files(paths) = body.rules().source
            && pending::moves_open_tail(&self.cx.catalog, &self.group, paths)
        {
            return self.reply(from, asked.1, Err(MasterError::Busy(pending::LOG_IS_MOVING.into())), fx);
        }
        if let Some((chunk, version, grant)) = sources::last_open(&self.cx, identity, &body) {
            let length = sources::rest_of_upload(&self.cx, &body, chunk);
            self.seals.begin(now, chunk, version, grant, length);
            return self.run(fx, |m, out| {
                m.seals.wait_with(
                    &m.cx,
                    &mut m.cluster,
                    &m.tails,
                    (from, asked, identity.clone(), body),
                    chunk,
                    out,
                )
            });
        }
        if let Err(error) = sources::check_in_memory(&self.cx, &self.cluster, &body) {
            return match body.rules().changes {
                true => self.refuse(from, asked, error, fx),
                false => self.reply(from, asked.1, Err(error), fx),
            };
        }
        if let Err(error) = self.report().check_replicas(&body) {
            return self.refuse(from, asked, error, fx);
        }
        let snapshot = matches!(
            body,
            MasterRequest::CreateSnapshot { .. }
                | MasterRequest::BorrowSnapshot { .. }
                | MasterRequest::RestoreSnapshot { .. }
        );
        let (snapshot, is_trial) = (snapshot.then(|| body.clone()), !body.rules().changes);
        match body {
            MasterRequest::ListParts { after, limit, dead_percent } => {
                self.run(fx, |m, out| {
                    m.gc.on_list_parts(
                        &m.cx,
                        &mut m.cluster,
                        &mut m.compaction,
                        (from, asked),
                        identity,
                        (after, limit, dead_percent),
                        out,
                    )
                });
            }
            MasterRequest::NextCompaction { master, report } => {
                let task = self
                    .cx
                    .catalog
                    .require_root(identity)
                    .map(|()| self.next_compaction(asked.0, &master, report));
                self.reply(from, asked.1, task.map(MasterReply::Compaction), fx);
            }
            MasterRequest::FreeRetained => {
                let freed = self.cx.catalog.require_root(identity).and_then(|()| {
                    self.run(fx, |m, out| {
                        m.with_storage(|space, storage| space.free_retained(storage, asked.0, out))
                    })
                });
                self.reply(from, asked.1, freed.map(|()| MasterReply::Done), fx);
            }
            MasterRequest::FindUsers { chunk } => {
                self.run(fx, |m, out| m.gc.on_scan_query(&m.cx, from, asked, ScanQuery::Users(chunk), out))
            }
            MasterRequest::WeighSnapshots { path, names } => {
                match self.cx.catalog.snapshot_numbers(identity, &path, &names) {
                    Ok(numbers) => self.run(fx, |m, out| {
                        m.gc.on_scan_query(&m.cx, from, asked, ScanQuery::Snapshots(numbers), out)
                    }),
                    Err(error) => self.reply(from, asked.1, Err(error), fx),
                }
            }
            MasterRequest::OpenTail { file, term, avoid } => {
                let file = self.cx.catalog.file_of(file);
                self.run(fx, |m, out| {
                    grants::on_open_tail(
                        &m.cx,
                        &mut m.cluster,
                        &m.seals,
                        &m.snapshots,
                        from,
                        asked,
                        identity,
                        file,
                        term,
                        avoid,
                        out,
                    )
                });
            }
            MasterRequest::SealTail { file, chunk, version, writer } => {
                let file = self.cx.catalog.file_of(file);
                self.run(fx, |m, out| {
                    m.seals.on_seal_tail(
                        &m.cx,
                        &mut m.cluster,
                        &m.tails,
                        from,
                        asked,
                        identity,
                        file,
                        (chunk, version),
                        writer,
                        out,
                    )
                });
            }
            MasterRequest::OpenChunk { upload, ordinal, avoid } => {
                self.run(fx, |m, out| {
                    grants::on_open_chunk(
                        &m.cx,
                        &mut m.cluster,
                        from,
                        asked,
                        identity,
                        upload,
                        ordinal,
                        &avoid,
                        out,
                    )
                });
            }
            MasterRequest::SealChunk { upload, chunk, version, length } => {
                self.run(fx, |m, out| {
                    m.seals.on_seal_chunk(
                        &m.cx,
                        &mut m.cluster,
                        &m.tails,
                        from,
                        asked,
                        identity,
                        upload,
                        (chunk, version),
                        length,
                        out,
                    )
                });
            }
            MasterRequest::ReportBadReplica { chunk, version, server } => {
                if self.cx.access.may_reread(now, chunk, server) {
                    self.run(fx, |m, out| m.cluster.verify_replica(chunk, version, server, out));
                }
                self.reply(from, asked.1, Ok(MasterReply::Done), fx);
            }
            MasterRequest::RecoverLog { path, chunk, accept } => {
                let result = self.run(fx, |m, out| {
                    m.seals.recover_log(
                        &m.cx,
                        &mut m.cluster,
                        &m.tails,
                        identity,
                        (&path, chunk, accept),
                        out,
                    )
                });
                self.reply(from, asked.1, result.map(MasterReply::LogRecovery), fx);
            }
            MasterRequest::FinishRestore => {
                let result = self.run(fx, |m, out| finish_restore(&m.cx, &mut m.cluster, identity, out));
                self.reply(from, asked.1, result, fx);
            }
            MasterRequest::Join { .. } | MasterRequest::Invite { .. } | MasterRequest::Revoke { .. }
                if !self.cx.access.has_members() =>
            {
                let text = "this cluster has no members and no authentication: run `cairn-master secure` first \
            to create its certificate authority";
                self.reply(from, asked.1, Err(MasterError::NotAdmitted(text.into())), fx);
            }
            MasterRequest::Join { secret, key, server, public_key } => {
                let at = self.cx.wall.at(now);
                let joined = self.cx.access.join(&self.cx.catalog, at, &secret, (key, &public_key), server);
                let answer = joined.map_continue(|change| self.propose_for(now, change, Some(asked), None));
                self.reply_or_wait(from, asked, answer.break_value(), fx);
            }
            MasterRequest::AddMaster { address, votes } => {
                let added = (address, votes);
                let answer =
                    self.with_raft_group(now, |group, view| group.add_master(view, asked, identity, added));
                self.reply_or_wait(from, asked, answer, fx);
            }
            MasterRequest::RemoveMaster { address } => {
                let answer = self
                    .with_raft_group(now, |group, view| group.remove_master(view, asked, identity, &address));
                self.reply_or_wait(from, asked, answer, fx);
            }
            MasterRequest::Changes { holder, pack, first, steps, options } => {
                self.run(fx, |m, out| {
                    m.delegations.on_steps(
                        &m.cx,
                        &m.cluster,
                        (from, asked),
                        identity,
                        (holder, pack, first),
                        (steps, options),
                        out,
                    )
                });
            }
            MasterRequest::Renew { holder } => {
                let renewed = self.delegations.renew(
                    &self.cx,
                    &self.cluster,
                    &mut self.clients,
                    (identity, asked.0),
                    holder,
                );
                self.reply(from, asked.1, renewed, fx);
            }
            MasterRequest::DeleteFiles { files } => {
                self.run(fx, |m, out| {
                    deletes::on_delete_files(
                        &m.cx,
                        &mut m.group,
                        &mut m.clients,
                        from,
                        asked,
                        identity,
                        files,
                        out,
                    )
                });
            }
            body => match to_change(&self.cx.catalog, &self.cx.config, identity, body) {
                Ok(change) if Change::level_of(change.op()) > Some(self.cx.catalog.rules().level) => {
                    let error = self.group.level_too_low(&self.cx.catalog);
                    self.reply(from, asked.1, Err(error), fx);
                }
                Ok(Change::SetQuota { .. }) if self.cx.catalog.recount_cursor().is_some() => {
                    let why = "quotas are unavailable until the master has counted the existing files";
                    self.reply(from, asked.1, Err(MasterError::Busy(why.into())), fx);
                }
                Ok(change @ Change::DeleteWithSnapshots { .. }) if is_trial => {
                    let checked =
                        self.cx.catalog.check(&change).map(|()| MasterReply::Trashed(TrashId::default()));
                    self.reply(from, asked.1, checked, fx);
                }
                Ok(change) => match snapshot {
                    Some(body) => self.run(fx, |m, out| {
                        m.snapshots.on_snapshot(
                            &m.cx,
                            &m.group,
                            &m.cluster,
                            &m.seals,
                            (from, asked, identity.clone(), body),
                            change,
                            out,
                        )
                    }),
                    None => self.on_change(now, from, asked, change, fx),
                },
                Err(read) => self.answer_read(now, from, asked, identity, read, fx),
            },
        }
    }

    /// Sends `answer`, or if there is none, registers the caller as waiting for the proposed change.
    fn reply_or_wait(
        &mut self,
        from: Peer,
        asked: (ClientId, RequestId),
        answer: Option<Result<MasterReply, MasterError>>,
        fx: &mut Fx,
    ) {
        match answer {
            Some(answer) => self.reply(from, asked.1, answer, fx),
            None => {
                self.clients.add_waiter(asked, from);
            }
        }
    }

    pub(super) fn on_change(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        change: Change,
        fx: &mut Fx,
    ) {
        let holders = self.cx.catalog.conflicting_holders(Some(asked.0), &change);
        if !holders.is_empty() {
            // While changes are in flight, the caller may be about to gain the permission.
            if let Some(error) = self.cx.catalog.denied_anyway(&change).filter(|_| self.group.backlog() == 0)
            {
                return self.refuse(from, asked, error, fx);
            }
            if let Err(error) = self.run(fx, |m, out| {
                m.delegations.recall_delegations(
                    &m.cx,
                    &m.cluster,
                    &m.clients,
                    holders,
                    Catalog::user_of(&change),
                    out,
                )
            }) {
                return self.reply(from, asked.1, Err(error), fx);
            }
        }
        // While changes are in flight, a rejection could be based on state that is about to change. The check
        // is then left to apply time.
        let settled = self.group.backlog() == 0;
        let checked = if settled { self.cx.catalog.check(&change) } else { Catalog::check_bounds(&change) };
        let checked = (self.cx.catalog.check_new_names(&change).and(checked))
            .and_then(|()| self.cluster.check_drain_target(&self.cx, &change))
            .and_then(|()| self.cx.catalog.check_mount_change(&change))
            .and_then(|()| self.cx.catalog.check_reach(&change));
        if let Err(error) = checked {
            return self.refuse(from, asked, error, fx);
        }
        self.propose_once(now, from, asked, change);
    }
}
