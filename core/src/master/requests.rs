//! Handles client requests. Reads are served from the applied state. Changes go through recall → check →
//! propose.

mod changes;
mod degraded;
mod reads;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

pub(super) use self::changes::to_change;
use super::Master;
use super::catalog::dedup::{Dedup, Outcome};
use super::catalog::{Catalog, OpenChunk, as_root, resolve_options};
use super::command::Change;
use super::levels;
use super::loans::{Availability, Recalls};
use super::machine::{Fx, Phase, audit};
use super::survey::About;
use crate::config::{MasterConfig, ms};
use crate::error::MasterError;
use crate::id::{ChunkId, ChunkVersion, ClientId, FileId, Peer, RequestId, TrashId, UploadId};
use crate::message::{Edit, Identity, MasterReply, MasterRequest, PACK_SILENCE, StorageOptions};
use crate::reached;
use crate::requests::{Rules, Source};
use crate::time::Time;

/// The maximum number of changes that are waiting for the log.
const MAX_BACKLOG: usize = 10_000;
/// The maximum number of entries in one page.
pub(super) const MAX_PAGE: u32 = 1_000;
/// The maximum number of extents in one response.
pub(super) const MAX_EXTENTS: usize = 1_000;

/// The error text for a full log disk.
pub(super) const NO_SPACE: &str = "no space for the operation log; free some on the master's disk";

/// Volatile state about clients: waiting requests and liveness.
#[derive(Clone, Debug)]
pub(super) struct Clients {
    /// When a client last referred to each upload.
    pub(super) uploads: BTreeMap<UploadId, Time>,
    /// When a client last referred to each pack.
    pub(super) packs: BTreeMap<FileId, Time>,
    pub(super) recalls: Recalls,
    pub(super) availability: Availability,
    /// The peers that are waiting for the outcome of each proposed change.
    pub(super) waiters: BTreeMap<(ClientId, RequestId), Vec<Peer>>,
    /// Rejections that were not logged, remembered for retries.
    pub(super) refused: Dedup,
    /// The number of requests received.
    pub(super) requests: u64,
}

impl Clients {
    pub(super) fn new(remembered: u32) -> Clients {
        Clients {
            uploads: BTreeMap::new(),
            packs: BTreeMap::new(),
            recalls: Recalls::new(),
            availability: Availability::default(),
            waiters: BTreeMap::new(),
            refused: Dedup::new(remembered),
            requests: 0,
        }
    }
}

impl Master {
    pub(super) fn on_request(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: Identity,
        stale_ms: u64,
        body: MasterRequest,
        fx: &mut Fx,
    ) {
        self.clients.requests += 1;
        let is_stale = self.answers_stale(now, stale_ms, &body);
        if !is_stale {
            // Daemons send these to the leader all the time, also from its own machine, so they do not show
            // that users can reach it.
            let is_upkeep = matches!(
                body,
                MasterRequest::ClusterStatus
                    | MasterRequest::Masters
                    | MasterRequest::ListScattered { .. }
                    | MasterRequest::ListParts { .. }
            );
            if !(is_upkeep && self.is_ready()) {
                self.group.callers.on_client(now, asked.0);
                self.note_contact(now);
            }
            if let Err(error) = self.readiness(now)
                && !(self.is_ready() && self.is_served_early(&body))
            {
                let error = self.who_leads(now).unwrap_or(error);
                return self.reply(from, asked.1, Err(error), fx);
            }
        }
        let at = self.wall.at(now);
        let (client, identity) = match self.access.admit(&self.catalog, at, &from, asked, identity, &body) {
            Ok(admitted) => admitted,
            Err(error) => {
                audit(self.access.on_refusal(&from, &format!(" {body}"), &error.to_string()), fx);
                return self.send_reply(from, asked.1, Err(error), fx);
            }
        };
        if is_stale {
            let answer = self.read_stale(now, stale_ms, &identity, body);
            return self.reply(from, asked.1, answer, fx);
        }
        let asked = (client, asked.1);
        self.touch_upload(now, &identity, &body);
        if body.rules().changes && !self.admit_change(&from, asked, &identity, &body, fx) {
            return;
        }
        self.carry_out(now, from, asked, &identity, body, ChunkId(u64::MAX), fx);
    }

    /// Returns the error for a request that arrives during a leader election or takeover, and `None` at other
    /// times.
    fn who_leads(&self, now: Time) -> Option<MasterError> {
        let may_lead = self.catalog.has_masters()
            && self.group.membership.trouble().is_none()
            && !self.log.is_recovering();
        if self.phase != Phase::Starting || !may_lead || self.log.is_full() {
            return None;
        }
        if self.group.leads_in.is_some() {
            return Some(MasterError::Busy("this master is becoming the leader".into()));
        }
        let masters = self.group.masters_status(self.view(now));
        let voters = masters.iter().filter(|master| master.votes);
        let silent = voters.clone().filter(|master| !master.live).count();
        let is_choosing = self.group.consensus.standing().leader == 0 && silent * 2 < voters.count();
        is_choosing.then(|| MasterError::Unavailable(self.group.why_nobody_leads(self.view(now))))
    }

    /// Executes a request. Tails from chunk `before` on were opened after it arrived, and it does not wait
    /// for them.
    pub(super) fn carry_out(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        body: MasterRequest,
        before: ChunkId,
        fx: &mut Fx,
    ) {
        let holders = self.catalog.lent_against_read(asked.0, &body);
        if let Err(error) = self.recall_loans(now, holders, &identity.user, fx) {
            return self.reply(from, asked.1, Err(error), fx);
        }
        if let Some(chunk) = self.growing_source(identity, &body, before) {
            // Appended data cannot be shared until it is sealed.
            reached!("requests.copy_after_seal");
            return self.after_seal(now, (from, asked, identity.clone(), body), chunk, fx);
        }
        if let Some((chunk, version, grant)) = self.last_open(identity, &body) {
            let length = self.rest_of_upload(&body, chunk);
            let task = self.seal_task(now, chunk, version, grant);
            length.into_iter().for_each(|length| task.await_length(length));
            return self.wait_with(now, (from, asked, identity.clone(), body), chunk, fx);
        }
        if let Err(error) = self.check_in_memory(&body) {
            return self.reply(from, asked.1, Err(error), fx);
        }
        if let Err(error) = self.check_replicas(now, &body) {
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
                self.on_list_parts(now, from, asked, identity, (after, limit, dead_percent), fx);
            }
            MasterRequest::FindUsers { chunk } => self.on_question(now, from, asked, About::Users(chunk), fx),
            MasterRequest::WeighSnapshots { path, names } => {
                match self.catalog.snapshot_numbers(identity, &path, &names) {
                    Ok(numbers) => self.on_question(now, from, asked, About::Snapshots(numbers), fx),
                    Err(error) => self.reply(from, asked.1, Err(error), fx),
                }
            }
            MasterRequest::OpenTail { file, term, avoid } => {
                let file = self.catalog.file_of(file);
                self.on_open_tail(now, from, asked, identity, file, term, avoid, fx);
            }
            MasterRequest::SealTail { file, chunk, version, writer } => {
                let file = self.catalog.file_of(file);
                self.on_seal_tail(now, from, asked, identity, file, (chunk, version), writer, fx);
            }
            MasterRequest::OpenChunk { upload, ordinal, avoid } => {
                self.on_open_chunk(now, from, asked, identity, upload, ordinal, &avoid, fx);
            }
            MasterRequest::SealChunk { upload, chunk, version, length } => {
                self.on_seal_chunk(now, from, asked, identity, upload, (chunk, version), length, fx);
            }
            MasterRequest::ReportBadReplica { chunk, version, server } => {
                if self.access.may_reread(now, chunk, server) {
                    self.verify_replica(chunk, version, server, fx);
                }
                self.reply(from, asked.1, Ok(MasterReply::Done), fx);
            }
            MasterRequest::Join { .. } | MasterRequest::Invite { .. } | MasterRequest::Revoke { .. }
                if !self.access.has_members() =>
            {
                let text = "this cluster has no members and no authentication: run `cairn-master secure` first \
            to create its certificate authority";
                self.reply(from, asked.1, Err(MasterError::NotAdmitted(text.into())), fx);
            }
            MasterRequest::Join { secret, key, server, public_key } => {
                let at = self.wall.at(now);
                let joined = self.access.join(&self.catalog, at, &secret, (key, &public_key), server);
                let answer = joined.map_continue(|change| self.propose_for(now, change, Some(asked), None));
                self.reply_or_wait(from, asked, answer.break_value(), fx);
            }
            MasterRequest::AddMaster { address, votes } => {
                let added = (address, votes);
                let answer =
                    self.with_group(now, |group, view| group.add_master(view, asked, identity, added));
                self.reply_or_wait(from, asked, answer, fx);
            }
            MasterRequest::RemoveMaster { address } => {
                let answer =
                    self.with_group(now, |group, view| group.remove_master(view, asked, identity, &address));
                self.reply_or_wait(from, asked, answer, fx);
            }
            MasterRequest::Changes { holder, pack, first, steps, options } => {
                self.on_steps(now, (from, asked), identity, (holder, pack, first), (steps, options), fx);
            }
            MasterRequest::Renew { holder } => {
                let renewed = self.renew(now, (identity, asked.0), holder);
                self.reply(from, asked.1, renewed, fx);
            }
            MasterRequest::DeleteFiles { files } => {
                self.on_delete_files(now, from, asked, identity, files, fx);
            }
            body => match to_change(&self.catalog, &self.config, identity, body) {
                Ok(change) if levels::of(change.op()) > Some(self.catalog.rules().level) => {
                    let why = "this change is unavailable until all masters run this release";
                    self.reply(from, asked.1, Err(MasterError::Busy(why.into())), fx);
                }
                Ok(change @ Change::DeleteWithSnapshots { .. }) if is_trial => {
                    let checked =
                        self.catalog.check(&change).map(|()| MasterReply::Trashed(TrashId::default()));
                    self.reply(from, asked.1, checked, fx);
                }
                Ok(change) => match snapshot {
                    Some(body) => self.on_snapshot(now, (from, asked, identity.clone(), body), change, fx),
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
            None => self.clients.waiters.entry(asked).or_default().push(from),
        }
    }

    /// Returns the chunk that must be sealed before an upload can complete.
    fn last_open(
        &self,
        identity: &Identity,
        body: &MasterRequest,
    ) -> Option<(ChunkId, ChunkVersion, OpenChunk)> {
        let MasterRequest::CompleteUpload { upload, .. } = body else { return None };
        let chunks = &self.catalog.writable_upload(identity, *upload).ok()?.chunks;
        chunks.iter().find_map(|chunk| {
            let entry = self.catalog.chunk(*chunk)?;
            Some((*chunk, entry.version, entry.open()?.clone()))
        })
    }

    /// Returns the length of an upload's last chunk according to the writer's total, if all other chunks are
    /// sealed.
    fn rest_of_upload(&self, body: &MasterRequest, last: ChunkId) -> Option<u64> {
        let MasterRequest::CompleteUpload { upload, length } = body else { return None };
        let others = self.catalog.upload(*upload)?.chunks.iter().filter(|chunk| **chunk != last);
        let lengths: Option<Vec<u64>> =
            others.map(|chunk| Some(self.catalog.sealed(*chunk)?.length)).collect();
        length.checked_sub(lengths?.iter().sum())
    }

    /// Returns an open tail that must be sealed before the request can copy or edit its file.
    fn growing_source(&self, identity: &Identity, body: &MasterRequest, before: ChunkId) -> Option<ChunkId> {
        let tail = |file| self.catalog.tail(file).map(|(chunk, ..)| chunk).filter(|chunk| *chunk < before);
        match body.rules().source {
            // The length of a file is unknown while a client is appending to it.
            Source::Edits(edits) => {
                let files = edits.iter().filter_map(Edit::file);
                let mut may_write = files.filter(|file| {
                    !self.access.is_closed() || self.catalog.may_seal(identity, *file).is_ok()
                });
                may_write.find_map(tail)
            }
            Source::Files(sources) => {
                // A caller that may not read a file is about to be rejected, and must not cause a seal.
                let may_read = |path: &&String| {
                    !self.access.is_closed() || self.catalog.plan(identity, path, 0, 0, 1).is_ok()
                };
                sources.iter().filter(may_read).find_map(|source| tail(self.catalog.file_at(source)?))
            }
            Source::Upload(_) | Source::Nothing => None,
        }
    }

    /// Returns whether a change may proceed. It may not if it was already executed, is in flight, or finds
    /// the log or its queue full.
    fn admit_change(
        &mut self,
        from: &Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        body: &MasterRequest,
        fx: &mut Fx,
    ) -> bool {
        // Repeatable requests are answered from the chunk table (chunk protocol, rules 8 and 17), so no retry
        // is too old.
        if !body.rules().repeatable
            && let Some(outcome) = self.outcome_of(asked)
        {
            reached!("requests.recalled");
            let outcome = match body {
                MasterRequest::DeleteFiles { files } => self.of_all_deleted(identity, files, outcome),
                _ => outcome,
            };
            self.reply(from.clone(), asked.1, outcome, fx);
            return false;
        }
        if let Some(peers) = self.clients.waiters.get_mut(&asked) {
            reached!("requests.retried_under_way");
            if !peers.contains(from) {
                peers.push(from.clone());
            }
            return false;
        }
        let why = if self.log.is_full() {
            NO_SPACE.into()
        } else if self.backlog() >= MAX_BACKLOG {
            format!("{MAX_BACKLOG} changes are waiting for the log")
        } else {
            return true;
        };
        self.reply(from.clone(), asked.1, Err(MasterError::Busy(why)), fx);
        false
    }

    /// Returns the outcome of a request that was executed or rejected earlier.
    fn outcome_of(&self, asked: (ClientId, RequestId)) -> Option<Outcome> {
        let logged = self.catalog.outcome_of(asked.0, asked.1);
        let refused = self.clients.refused.outcome_of(asked.0, asked.1);
        if refused.is_some() {
            reached!("requests.refusal_recalled");
        }
        match (&logged, &refused) {
            // Each table may have evicted an entry that the other still has.
            (Some(Err(MasterError::Unavailable(_))), Some(_)) | (None, _) => refused,
            _ => logged,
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
        let holders = self.catalog.lent_against(Some(asked.0), &change);
        if !holders.is_empty() {
            // While changes are in flight, the caller may be about to gain the permission.
            if let Some(error) = self.catalog.denied_anyway(&change).filter(|_| self.backlog() == 0) {
                return self.refuse(from, asked, error, fx);
            }
            if let Err(error) = self.recall_loans(now, holders, Catalog::user_of(&change), fx) {
                return self.reply(from, asked.1, Err(error), fx);
            }
        }
        // While changes are in flight, a rejection could be based on state that is about to change. The check
        // is then left to apply time.
        let settled = self.backlog() == 0;
        let checked = if settled { self.catalog.check(&change) } else { Catalog::check_bounds(&change) };
        let checked = checked
            .and_then(|()| self.check_leaver(&change))
            .and_then(|()| self.catalog.check_of_mount(&change))
            .and_then(|()| self.catalog.check_reach(&change));
        if let Err(error) = checked {
            return self.refuse(from, asked, error, fx);
        }
        let waiting = self.clients.waiters.entry(asked).or_default();
        waiting.push(from);
        if waiting.len() > 1 {
            // The request waited for a seal and was retried over another connection.
            return;
        }
        self.propose_for(now, change, Some(asked), Some(asked));
    }

    /// Rejects a change and remembers that, so that a late duplicate is rejected too.
    fn refuse(&mut self, from: Peer, asked: (ClientId, RequestId), error: MasterError, fx: &mut Fx) {
        self.clients.refused.remember(asked.0, asked.1, Err(error.clone()), self.clients.requests);
        self.reply(from, asked.1, Err(error), fx);
    }

    /// Renews the upload or pack that a request refers to.
    fn touch_upload(&mut self, now: Time, identity: &Identity, body: &MasterRequest) {
        let Rules { pack, upload, .. } = body.rules();
        if let Some(seen) = pack.and_then(|pack| self.clients.packs.get_mut(&pack)) {
            *seen = now;
        }
        let Some(upload) = upload else { return };
        let is_anothers =
            self.access.has_members() && self.catalog.writable_upload(identity, upload).is_err();
        if let Some(seen) = self.clients.uploads.get_mut(&upload).filter(|_| !is_anothers) {
            *seen = now;
        }
    }

    /// Expires the uploads and packs of clients that have gone silent.
    pub(super) fn expire_uploads(&mut self, now: Time) {
        let expiry = ms(self.config.upload_expiry_ms);
        let silent: Vec<UploadId> = self
            .clients
            .uploads
            .iter()
            .filter(|(_, seen)| now >= **seen + expiry)
            .map(|(upload, _)| *upload)
            .take(self.config.step_budget as usize)
            .collect();
        for upload in silent {
            reached!("requests.upload_expired");
            self.clients.uploads.insert(upload, now);
            self.propose(now, Change::ExpireUpload { upload });
        }
        // Clients end their idle packs long before this timeout.
        let silence = expiry.min(PACK_SILENCE);
        let packs = self
            .clients
            .packs
            .iter()
            .filter(|(pack, seen)| now >= **seen + silence && !self.catalog.is_holder(**pack));
        for pack in packs.map(|(pack, _)| *pack).collect::<Vec<_>>() {
            reached!("requests.pack_expired");
            self.clients.packs.insert(pack, now);
            let identity = as_root();
            self.propose(now, Change::EndPack { identity, pack });
        }
    }
}

/// Returns the storage options of a new file at `path`.
fn options_at(catalog: &Catalog, config: &MasterConfig, path: &str, asked: StorageOptions) -> StorageOptions {
    catalog.options_at(path, resolve_options(asked, config))
}
