//! Per-client state of the leader: requests that wait for the log, rejected requests, and the liveness of
//! uploads and packs.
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

use crate::caller::{Caller, RequestKey};
use crate::context::outbox::Outbox;
use crate::context::{Context, NO_SPACE};
use crate::raft::RaftNode;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::dedup::{Dedup, Outcome};
use cairn_core_catalog::{Catalog, as_root};
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{FileId, Peer, UploadId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{Identity, MasterReply, MasterRequest, PACK_TIMEOUT};
use cairn_core_types::reached;
use cairn_core_types::requests::Rules;
use cairn_core_types::time::{Time, UnixNs};

/// The maximum number of changes that are waiting for the log.
const MAX_BACKLOG: usize = 10_000;

/// Most changes are proposed at once, so few times are needed for long. A change that waits for longer gets
/// the time of the master.
const MAX_CLIENT_TIMES: Limit<usize> = Limit::new("requests.client_times", 256, 1);

/// Volatile state about clients: waiting requests and liveness.
#[derive(Clone, Debug)]
pub(super) struct Clients {
    /// When a client last referred to each upload.
    uploads: BTreeMap<UploadId, Time>,
    /// When a client last referred to each pack.
    packs: BTreeMap<FileId, Time>,
    /// The peers that are waiting for the outcome of each proposed change.
    waiters: BTreeMap<RequestKey, Vec<Peer>>,
    /// Rejections that were not logged, remembered for retries.
    rejections: Dedup,
    /// The requests to open a tail that have arrived, also at a follower. Their outcomes are not kept.
    tail_requests: Dedup,
    /// The clients' times of the latest changes that are not proposed yet, oldest first.
    client_times: VecDeque<(RequestKey, UnixNs)>,
    /// The number of requests received.
    requests: u64,
}

impl Hash for Clients {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Clients { uploads, packs, waiters, rejections, client_times, tail_requests: _, requests: _ } =
            self;
        (uploads, packs, waiters, rejections, client_times).hash(state);
    }
}

impl Clients {
    pub(super) fn new(max_clients: u32) -> Clients {
        Clients {
            uploads: BTreeMap::new(),
            packs: BTreeMap::new(),
            waiters: BTreeMap::new(),
            rejections: Dedup::new(max_clients),
            tail_requests: Dedup::new(max_clients),
            client_times: VecDeque::new(),
            requests: 0,
        }
    }

    /// Remembers the time that a client sent with a change.
    pub(crate) fn remember_time(&mut self, key: RequestKey, time: Option<UnixNs>) {
        self.client_times.extend(time.map(|time| (key, time)));
        if self.client_times.len() > MAX_CLIENT_TIMES.get() {
            self.client_times.pop_front();
        }
    }

    /// Returns and forgets the time that a client sent with a change.
    pub(crate) fn take_time(&mut self, key: RequestKey) -> Option<UnixNs> {
        let index = self.client_times.iter().rposition(|(other, _)| *other == key)?;
        self.client_times.remove(index).map(|(_, time)| time)
    }

    /// Starts the expiry timers of all uploads and packs when this master begins to lead.
    pub(crate) fn begin(&mut self, now: Time, catalog: &Catalog) {
        self.uploads = catalog.uploads().map(|(upload, _)| (upload, now)).collect();
        self.packs = catalog.packs().map(|pack| (pack, now)).collect();
    }

    /// Forgets everything except the request counter and the deduplication tables when this master stops
    /// leading.
    pub(crate) fn reset(&mut self, max_clients: u32) {
        let rejections = core::mem::take(&mut self.rejections);
        let tail_requests = core::mem::take(&mut self.tail_requests);
        *self = Clients { requests: self.requests, rejections, tail_requests, ..Clients::new(max_clients) };
    }

    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [("uploads", self.uploads.len()), ("waiters", self.waiters.len())]
    }

    pub(crate) fn rejection_table_sizes(&self) -> [(&'static str, usize); 2] {
        self.rejections.table_sizes()
    }

    pub(crate) fn count_request(&mut self) {
        self.requests += 1;
    }

    pub(crate) fn requests(&self) -> u64 {
        self.requests
    }

    /// Records an outcome that does not go through the log, so that a retry gets the same one.
    pub(crate) fn remember(&mut self, key: RequestKey, outcome: Outcome) {
        self.rejections.remember(key.client, key.request, outcome, self.requests);
    }

    /// Records a request to open a tail, and returns whether it may have arrived before.
    pub(crate) fn record_tail_request(&mut self, key: RequestKey) -> bool {
        let is_repeat = self.tail_requests.outcome_of(key.client, key.request).is_some();
        self.tail_requests.remember(key.client, key.request, Ok(MasterReply::Done), self.requests);
        is_repeat
    }

    /// Returns how many connections now wait for the request.
    pub(crate) fn add_waiter(&mut self, key: RequestKey, from: Peer) -> usize {
        let waiting = self.waiters.entry(key).or_default();
        waiting.push(from);
        waiting.len()
    }

    pub(crate) fn first_waiter(&self, key: RequestKey) -> Option<&Peer> {
        self.waiters.get(&key)?.first()
    }

    pub(crate) fn take_waiters(&mut self, key: RequestKey) -> Vec<Peer> {
        self.waiters.remove(&key).unwrap_or_default()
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

    /// Returns whether no other attempt of a change has an outcome or is in flight. Otherwise this attempt
    /// gets the same outcome.
    pub(super) fn is_first_attempt(
        &mut self,
        cx: &Context,
        caller: &Caller,
        body: &MasterRequest,
        out: &mut Outbox,
    ) -> bool {
        // Repeatable requests are answered from the chunk table (chunk protocol, rules 8 and 17), so no retry
        // is too old.
        if !body.rules().repeatable
            && let Some(outcome) = self.outcome_of(cx, caller.key)
        {
            reached!("requests.recalled");
            let outcome = match body {
                MasterRequest::DeleteFiles { files } => {
                    deletes::outcome_from_first_record(cx, &caller.identity, files, outcome)
                }
                _ => outcome,
            };
            out.respond(caller, outcome);
            return false;
        }
        if let Some(peers) = self.waiters.get_mut(&caller.key) {
            reached!("requests.retried_under_way");
            if !peers.contains(&caller.peer) {
                peers.push(caller.peer.clone());
            }
            return false;
        }
        true
    }

    /// Returns the outcome of a request that was executed or rejected earlier.
    fn outcome_of(&self, cx: &Context, key: RequestKey) -> Option<Outcome> {
        let logged = cx.catalog.outcome_of(key.client, key.request);
        let rejection = self.rejections.outcome_of(key.client, key.request);
        if rejection.is_some() {
            reached!("requests.refusal_recalled");
        }
        match (&logged, &rejection) {
            // Each table may have evicted an entry that the other still has.
            (Some(Err(MasterError::Unavailable(_))), Some(_)) | (None, _) => rejection,
            _ => logged,
        }
    }

    /// Renews the upload or pack that a request refers to.
    pub(super) fn renew_upload_or_pack(&mut self, cx: &Context, identity: &Identity, body: &MasterRequest) {
        let Rules { pack, upload, .. } = body.rules();
        // `KeepUpload` names an upload or a pack, and the two kinds of ids can coincide. Sessions are renewed
        // by other requests, so an unrelated upload must not keep a dead client's locks alive.
        let renews = |pack: &FileId| {
            self.packs.contains_key(pack)
                && !(upload.is_some() && cx.catalog.is_session(*pack))
                && (!cx.access.has_members() || cx.catalog.may_use_pack(identity, *pack))
        };
        if let Some(last_used) = pack.filter(renews).and_then(|pack| self.packs.get_mut(&pack)) {
            *last_used = cx.now;
        }
        let Some(upload) = upload else { return };
        let is_owned_by_another =
            cx.access.has_members() && cx.catalog.writable_upload(identity, upload).is_err();
        if !is_owned_by_another && let Some(last_used) = self.uploads.get_mut(&upload) {
            *last_used = cx.now;
        }
    }

    /// Restarts the timeouts of uploads and packs, while this log may still turn out to be an older copy. The
    /// longer log may have completed them, and `--accept-backup` protects only the chunks that are still
    /// listed. Locks and delegations expire as usual, because other clients wait for them.
    pub(super) fn postpone_expiry(&mut self, cx: &Context) {
        let packs = self.packs.iter_mut().filter(|(pack, _)| !cx.catalog.may_block_others(**pack));
        self.uploads
            .values_mut()
            .chain(packs.map(|(_, last_used)| last_used))
            .for_each(|last_used| *last_used = cx.now);
    }

    /// Expires the uploads and packs of clients that have gone silent.
    pub(super) fn expire_uploads(&mut self, cx: &Context, out: &mut Outbox) {
        let expiry = ms(cx.config.upload_expiry_ms);
        let silent: Vec<UploadId> = self
            .uploads
            .iter()
            .filter(|(_, last_used)| cx.now >= **last_used + expiry)
            .map(|(upload, _)| *upload)
            .take(cx.config.step_budget as usize)
            .collect();
        for upload in silent {
            reached!("requests.upload_expired");
            self.uploads.insert(upload, cx.now);
            out.propose(Change::ExpireUpload { upload });
        }
        // Clients end their idle packs long before this timeout.
        let pack_timeout = expiry.min(PACK_TIMEOUT);
        let packs = self.packs.iter().filter(|(pack, last_used)| {
            cx.now >= **last_used + pack_timeout && !cx.catalog.is_holder(**pack)
        });
        for pack in packs.map(|(pack, _)| *pack).collect::<Vec<_>>() {
            reached!("requests.pack_expired");
            self.packs.insert(pack, cx.now);
            out.propose(Change::EndPack { identity: as_root(), pack });
        }
    }
}

/// Fails while the log or its queue is full.
pub(super) fn check_log_capacity(cx: &Context, raft: &RaftNode) -> Result<(), MasterError> {
    if cx.log.is_full() {
        return Err(MasterError::Busy(NO_SPACE.into()));
    }
    if raft.backlog() >= MAX_BACKLOG {
        return Err(MasterError::Busy(format!("{MAX_BACKLOG} changes are waiting for the log")));
    }
    Ok(())
}
