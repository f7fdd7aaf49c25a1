//! Per-client state of the leader: requests that wait for the log, rejected requests, and the liveness of uploads and packs.
//!
//! A retried request is never executed twice: it gets the recorded outcome, or waits for the first attempt.

pub(super) mod changes;
pub(super) mod deletes;
pub(super) mod pending;
pub(super) mod sources;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::context::outbox::Outbox;
use crate::context::{Context, NO_SPACE};
use crate::raft::RaftNode;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::dedup::{Dedup, Outcome};
use cairn_core_catalog::{Catalog, as_root};
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ClientId, FileId, Peer, RequestId, UploadId};
use cairn_core_types::message::{Identity, MasterRequest, PACK_TIMEOUT};
use cairn_core_types::reached;
use cairn_core_types::requests::Rules;
use cairn_core_types::time::{Time, UnixNs};

/// The maximum number of changes that are waiting for the log.
const MAX_BACKLOG: usize = 10_000;

/// Most changes are proposed at once, so few times are needed for long. A change that waits for longer gets the time of the master.
const MAX_TIMES: usize = 256;

/// Volatile state about clients: waiting requests and liveness.
#[derive(Clone, Debug)]
pub(super) struct Clients {
    /// When a client last referred to each upload.
    uploads: BTreeMap<UploadId, Time>,
    /// When a client last referred to each pack.
    packs: BTreeMap<FileId, Time>,
    /// The peers that are waiting for the outcome of each proposed change.
    waiters: BTreeMap<(ClientId, RequestId), Vec<Peer>>,
    /// Rejections that were not logged, remembered for retries.
    refused: Dedup,
    /// The clients' times of the latest changes that are not proposed yet, oldest first.
    times: VecDeque<((ClientId, RequestId), UnixNs)>,
    /// The number of requests received.
    requests: u64,
}

impl Hash for Clients {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Clients { uploads, packs, waiters, refused, times, requests: _ } = self;
        (uploads, packs, waiters, refused, times).hash(state);
    }
}

impl Clients {
    pub(super) fn new(remembered: u32) -> Clients {
        Clients {
            uploads: BTreeMap::new(),
            packs: BTreeMap::new(),
            waiters: BTreeMap::new(),
            refused: Dedup::new(remembered),
            times: VecDeque::new(),
            requests: 0,
        }
    }

    /// Remembers the time that a client sent with a change.
    pub(crate) fn note_time(&mut self, asked: (ClientId, RequestId), time: Option<UnixNs>) {
        self.times.extend(time.map(|time| (asked, time)));
        if self.times.len() > MAX_TIMES {
            self.times.pop_front();
        }
    }

    /// Returns and forgets the time that a client sent with a change.
    pub(crate) fn take_time(&mut self, asked: (ClientId, RequestId)) -> Option<UnixNs> {
        let index = self.times.iter().rposition(|(its, _)| *its == asked)?;
        self.times.remove(index).map(|(_, time)| time)
    }

    /// Starts the expiry timers of all uploads and packs when this master begins to lead.
    pub(crate) fn begin(&mut self, now: Time, catalog: &Catalog) {
        self.uploads = catalog.uploads().map(|(upload, _)| (upload, now)).collect();
        self.packs = catalog.packs().map(|pack| (pack, now)).collect();
    }

    /// Forgets everything except the request counter and the rejections when this master stops leading.
    pub(crate) fn reset(&mut self, remembered: u32) {
        let refused = core::mem::take(&mut self.refused);
        *self = Clients { requests: self.requests, refused, ..Clients::new(remembered) };
    }

    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [("uploads", self.uploads.len()), ("waiters", self.waiters.len())]
    }

    pub(crate) fn rejection_table_sizes(&self) -> [(&'static str, usize); 2] {
        self.refused.table_sizes()
    }

    pub(crate) fn count_request(&mut self) {
        self.requests += 1;
    }

    pub(crate) fn requests(&self) -> u64 {
        self.requests
    }

    /// Records an outcome that does not go through the log, so that a retry gets the same one.
    pub(crate) fn remember(&mut self, asked: (ClientId, RequestId), outcome: Outcome) {
        self.refused.remember(asked.0, asked.1, outcome, self.requests);
    }

    /// Returns how many connections now wait for the request.
    pub(crate) fn add_waiter(&mut self, asked: (ClientId, RequestId), from: Peer) -> usize {
        let waiting = self.waiters.entry(asked).or_default();
        waiting.push(from);
        waiting.len()
    }

    pub(crate) fn first_waiter(&self, asked: (ClientId, RequestId)) -> Option<&Peer> {
        self.waiters.get(&asked)?.first()
    }

    pub(crate) fn take_waiters(&mut self, asked: (ClientId, RequestId)) -> Vec<Peer> {
        self.waiters.remove(&asked).unwrap_or_default()
    }

    pub(crate) fn waiting_peers(&self) -> impl Iterator<Item = Peer> {
        self.waiters.values().flatten().cloned()
    }

    /// Whether no request waits for the log.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(crate) fn on_upload_begun(&mut self, upload: UploadId, now: Time) {
        self.uploads.insert(upload, now);
    }

    pub(crate) fn on_upload_gone(&mut self, upload: UploadId) {
        self.uploads.remove(&upload);
    }

    /// Restarts the expiry timer of a pack.
    pub(crate) fn touch_pack(&mut self, pack: FileId, now: Time) {
        self.packs.insert(pack, now);
    }

    pub(crate) fn on_pack_gone(&mut self, pack: FileId) {
        self.packs.remove(&pack);
    }

    /// When each upload was last used.
    pub(crate) fn uploads(&self) -> &BTreeMap<UploadId, Time> {
        &self.uploads
    }

    /// When each pack was last used.
    pub(crate) fn packs(&self) -> &BTreeMap<FileId, Time> {
        &self.packs
    }

    /// Returns whether a change may proceed. It may not if it was already executed, is in flight, or finds
    /// the log or its queue full.
    pub(super) fn admit_change(
        &mut self,
        cx: &Context,
        raft: &RaftNode,
        from: &Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        body: &MasterRequest,
        out: &mut Outbox,
    ) -> bool {
        if !self.is_first_attempt(cx, from, asked, identity, body, out) {
            return false;
        }
        let why = if cx.log.is_full() {
            NO_SPACE.into()
        } else if raft.backlog() >= MAX_BACKLOG {
            format!("{MAX_BACKLOG} changes are waiting for the log")
        } else {
            return true;
        };
        out.reply(from.clone(), asked.1, Err(MasterError::Busy(why)));
        false
    }

    /// Returns whether no other attempt of a change has an outcome or is in flight. Otherwise this attempt
    /// gets the same outcome.
    pub(super) fn is_first_attempt(
        &mut self,
        cx: &Context,
        from: &Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        body: &MasterRequest,
        out: &mut Outbox,
    ) -> bool {
        // Repeatable requests are answered from the chunk table (chunk protocol, rules 8 and 17), so no retry
        // is too old.
        if !body.rules().repeatable
            && let Some(outcome) = self.outcome_of(cx, asked)
        {
            reached!("requests.recalled");
            let outcome = match body {
                MasterRequest::DeleteFiles { files } => deletes::of_all_deleted(cx, identity, files, outcome),
                _ => outcome,
            };
            out.reply(from.clone(), asked.1, outcome);
            return false;
        }
        if let Some(peers) = self.waiters.get_mut(&asked) {
            reached!("requests.retried_under_way");
            if !peers.contains(from) {
                peers.push(from.clone());
            }
            return false;
        }
        true
    }

    /// Returns the outcome of a request that was executed or rejected earlier.
    fn outcome_of(&self, cx: &Context, asked: (ClientId, RequestId)) -> Option<Outcome> {
        let logged = cx.catalog.outcome_of(asked.0, asked.1);
        let refused = self.refused.outcome_of(asked.0, asked.1);
        if refused.is_some() {
            reached!("requests.refusal_recalled");
        }
        match (&logged, &refused) {
            // Each table may have evicted an entry that the other still has.
            (Some(Err(MasterError::Unavailable(_))), Some(_)) | (None, _) => refused,
            _ => logged,
        }
    }

    /// Renews the upload or pack that a request refers to.
    pub(super) fn touch_upload(&mut self, cx: &Context, identity: &Identity, body: &MasterRequest) {
        let Rules { pack, upload, .. } = body.rules();
        // `KeepUpload` names an upload or a pack, and the two kinds of ids can coincide. Sessions are renewed
        // by other requests, so an unrelated upload must not keep a dead client's locks alive.
        let renews = |pack: &FileId| {
            self.packs.contains_key(pack)
                && !(upload.is_some() && cx.catalog.is_session(*pack))
                && (!cx.access.has_members() || cx.catalog.may_use_pack(identity, *pack))
        };
        if let Some(seen) = pack.filter(renews).and_then(|pack| self.packs.get_mut(&pack)) {
            *seen = cx.now;
        }
        let Some(upload) = upload else { return };
        let is_owned_by_another =
            cx.access.has_members() && cx.catalog.writable_upload(identity, upload).is_err();
        if let Some(seen) = self.uploads.get_mut(&upload).filter(|_| !is_owned_by_another) {
            *seen = cx.now;
        }
    }

    /// Restarts the timeouts of uploads and packs, while this log may still turn out to be an older copy. The
    /// longer log may have completed them, and `--accept-backup` protects only the chunks that are still listed.
    /// Locks and delegations expire as usual, because other clients wait for them.
    pub(super) fn postpone_expiry(&mut self, cx: &Context) {
        let packs = self.packs.iter_mut().filter(|(pack, _)| !cx.catalog.may_block_others(**pack));
        self.uploads.values_mut().chain(packs.map(|(_, seen)| seen)).for_each(|seen| *seen = cx.now);
    }

    /// Expires the uploads and packs of clients that have gone silent.
    pub(super) fn expire_uploads(&mut self, cx: &Context, out: &mut Outbox) {
        let expiry = ms(cx.config.upload_expiry_ms);
        let silent: Vec<UploadId> = self
            .uploads
            .iter()
            .filter(|(_, seen)| cx.now >= **seen + expiry)
            .map(|(upload, _)| *upload)
            .take(cx.config.step_budget as usize)
            .collect();
        for upload in silent {
            reached!("requests.upload_expired");
            self.uploads.insert(upload, cx.now);
            out.propose(Change::ExpireUpload { upload });
        }
        // Clients end their idle packs long before this timeout.
        let silence = expiry.min(PACK_TIMEOUT);
        let packs = self
            .packs
            .iter()
            .filter(|(pack, seen)| cx.now >= **seen + silence && !cx.catalog.is_holder(**pack));
        for pack in packs.map(|(pack, _)| *pack).collect::<Vec<_>>() {
            reached!("requests.pack_expired");
            self.packs.insert(pack, cx.now);
            let identity = as_root();
            out.propose(Change::EndPack { identity, pack });
        }
    }
}
