//! The leader's side of directory delegations: it grants them, recalls them when another client waits, and revokes those that are not returned.
//!
//! A waiting client gets `Busy` and retries, so the leader keeps no state for it. The timeouts count only time in which a healthy holder could have
//! responded: not stalls of this master or its log, and not outages of the chunkservers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::{ComponentEvent, Outbox};
use crate::raft::RaftNode;
use crate::requests::Clients;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::{as_root, not_delegated, recall_pending, resolve_options};
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ClientId, FileId, Peer, RequestId, UploadId};
use cairn_core_types::levels;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{
    DELEGATION_TIMEOUT, DelegatedChange, FileKind, Identity, MAX_QUEUED_BYTES, MasterReply, MasterRequest,
    Recall, Step, StorageOptions,
};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// How long a responsive holder has to return a recalled delegation, counted while chunkservers can take its
/// writes.
const RECALL_TIMEOUT: Span = Span::from_ms(25_000);
/// Delegations that no client has recalled end after their holder has been silent for this long.
const ABANDONED_TIMEOUT: Span = Span::from_ms(24 * 3_600_000);
/// A waiting client retries within this time.
const WAITER_TTL: Span = Span::from_ms(5_000);
/// In a full cluster a holder cannot flush until a client deletes something, which its delegations may block.
const FULL_CLUSTER_TIMEOUT: Span = Span::from_ms(3_000);
/// A gap between messages that exceeds the heartbeat interval by this much, or the maximum, means that this master was stalled or cut off.
const GAP_MARGIN: Span = Span::from_ms(2_000);
const MAX_GAP: Span = Span::from_ms(5_000);
/// Delegations need free space for this many chunks, in addition to what the holders may queue.
const HEADROOM_CHUNKS: u64 = 4;
/// The maximum number of recalls that `status` lists.
const MAX_LISTED_RECALLS: usize = 100;

/// The holders whose delegations have been recalled. These are no longer renewed.
type Recalls = BTreeMap<FileId, Wanted>;

#[derive(Clone, Debug, Hash)]
struct Wanted {
    since: Time,
    last: Time,
    /// Since when the holder has been able to flush its changes.
    could_since: Time,
    by: String,
    is_ending: bool,
}

/// The leader's view of its own availability to holders.
#[derive(Clone, Debug, Default)]
struct Availability {
    last_message: Time,
    /// Messages have arrived without a gap since then.
    reachable_since: Time,
    /// When a holder was last allowed to serve requests from memory.
    last_lease: Time,
    /// The applied index at the last background step, if records were waiting for the log then.
    waiting_at: Option<u64>,
}

impl Availability {
    /// A new leader cannot know which leases its predecessor granted.
    fn new(now: Time) -> Availability {
        Availability { last_message: now, reachable_since: now, last_lease: now, waiting_at: None }
    }
}

/// The recalls in progress. The delegations themselves are in the catalog.
#[derive(Clone, Debug, Default)]
pub(crate) struct Delegations {
    recalls: Recalls,
    availability: Availability,
}

impl Hash for Delegations {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Delegations { recalls, availability: _ } = self;
        recalls.hash(state);
    }
}

impl Delegations {
    /// The state of a master that begins to lead.
    pub(crate) fn new(now: Time) -> Delegations {
        Delegations { recalls: Recalls::new(), availability: Availability::new(now) }
    }

    /// A holder has returned or lost its delegations.
    pub(crate) fn end_recall(&mut self, holder: FileId) {
        self.recalls.remove(&holder);
    }

    /// Records that a message from a chunkserver or a client has arrived.
    pub(super) fn note_contact(&mut self, cx: &Context) {
        if self.is_in_gap(cx) {
            self.availability.reachable_since = cx.now;
        }
        self.availability.last_message = cx.now;
    }

    fn is_in_gap(&self, cx: &Context) -> bool {
        cx.now > self.availability.last_message + MAX_GAP.min(ms(cx.config.heartbeat_ms) + GAP_MARGIN)
    }

    /// Handles [`MasterRequest::Changes`].
    pub(super) fn on_steps(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        (from, asked): (Peer, (ClientId, RequestId)),
        identity: &Identity,
        (holder, pack, first): (FileId, FileId, u64),
        (steps, options): (Vec<Step>, StorageOptions),
        out: &mut Outbox,
    ) {
        let resolved = resolve_options(options, &cx.config);
        if let [Step { change: DelegatedChange::Borrow { path, mode, .. }, .. }] = &steps[..]
            && !(may_delegate(cx, cluster, resolved.quorum)
                && cx.catalog.has_class_of_holder(holder, &steps[0].change))
        {
            let (path, mode, kind, target) = (path.clone(), *mode, FileKind::Regular, String::new());
            let body = MasterRequest::MakeNode { path, mode, kind, target, options };
            return out
                .push(ComponentEvent::Resume((from, asked, identity.clone(), body), ChunkId(u64::MAX)));
        }
        if matches!(steps[..], [Step { change: DelegatedChange::BorrowTree { .. }, .. }])
            && !(may_delegate(cx, cluster, resolved.quorum)
                && cx.catalog.has_class_of_holder(holder, &steps[0].change))
        {
            return out.reply(from, asked.1, Err(not_delegated()));
        }
        if cx.catalog.rules().level < levels::JOINED {
            return out.reply(from, asked.1, Err(MasterError::UploadGone(UploadId(holder.0))));
        }
        if matches!(
            steps[..],
            [Step { change: DelegatedChange::Borrow { .. } | DelegatedChange::BorrowTree { .. }, .. }]
        ) {
            self.availability.last_lease = cx.now;
        }
        let (identity, client, undelete_ms) = (identity.clone(), asked.0, cx.config.undelete_ms);
        let change =
            Change::Changes { identity, client, holder, pack, first, steps, options: resolved, undelete_ms };
        out.submit(from, asked, change);
    }

    /// Handles [`MasterRequest::Renew`]. [`MasterError::NotEnoughServers`] tells the holder that the cluster
    /// is full.
    pub(super) fn renew(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        clients: &mut Clients,
        caller: (&Identity, ClientId),
        holder: FileId,
    ) -> Result<MasterReply, MasterError> {
        cx.catalog.check_holder(caller, holder)?;
        clients.touch_pack(holder, cx.now);
        if is_out_of_space(cx, cluster) {
            return Err(MasterError::NotEnoughServers { needed: default_quorum(cx), live: 0 });
        }
        let is_space_scarce = cx.grace_is_over() && !has_room(cx, cluster, default_quorum(cx));
        let back = self.recalls.contains_key(&holder)
            || cx.catalog.is_revoked(holder)
            || is_space_scarce
            || !cx.catalog.may_refill_allowance(holder);
        if !back {
            self.availability.last_lease = cx.now;
        }
        Ok(MasterReply::Renewed { back, clock: cx.wall.at(cx.now) })
    }

    /// Recalls the delegations of these holders. If there are any, returns the error for the waiting client.
    pub(super) fn recall_delegations(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        clients: &Clients,
        holders: BTreeSet<FileId>,
        by: &str,
        out: &mut Outbox,
    ) -> Result<(), MasterError> {
        for holder in &holders {
            let new = Wanted {
                since: cx.now,
                last: cx.now,
                could_since: cx.now,
                by: String::new(),
                is_ending: false,
            };
            let wanted = self.recalls.entry(*holder).or_insert(new);
            (wanted.last, wanted.by) = (cx.now, by.into());
            if let Some(reason) = self.reason_to_revoke(cx, cluster, clients, *holder) {
                self.revoke(cx, *holder, reason, out);
            }
        }
        if holders.is_empty() { Ok(()) } else { Err(recall_pending()) }
    }

    /// Returns the reason to revoke a recalled holder's delegations, if its time is up. Each rule waits until
    /// the holder has stopped serving from memory.
    fn reason_to_revoke(
        &self,
        cx: &Context,
        cluster: &Cluster,
        clients: &Clients,
        holder: FileId,
    ) -> Option<&'static str> {
        let wanted = self.recalls.get(&holder).filter(|wanted| !wanted.is_ending && !self.is_in_gap(cx))?;
        let Availability { reachable_since, last_lease, .. } = self.availability;
        let heard = *clients.packs().get(&holder)?;
        if cx.now >= heard.max(reachable_since) + DELEGATION_TIMEOUT {
            return Some("it does not respond");
        }
        if cx.now >= wanted.could_since.max(reachable_since) + RECALL_TIMEOUT {
            return Some("it has not flushed its changes in time");
        }
        let is_blocking =
            cx.now >= wanted.since + FULL_CLUSTER_TIMEOUT && cx.now >= last_lease + DELEGATION_TIMEOUT;
        (is_blocking && allows_replay(cx) && is_out_of_space(cx, cluster)).then_some("the cluster is full")
    }

    fn revoke(&mut self, cx: &Context, holder: FileId, reason: &str, out: &mut Outbox) {
        reached!("loans.holder_ended");
        let Some(wanted) = self.recalls.get_mut(&holder) else { return };
        wanted.is_ending = true;
        let (host, user) = cx.catalog.holder_names(holder).unwrap_or_default();
        let by = &wanted.by;
        let text = alloc::format!(
            "revoking the delegations of the mount of {user} on {host}: {reason}, and {by} is waiting. Its queued changes are not in the cluster"
        );
        out.note(Level::Warn, text);
        let change = match allows_replay(cx) {
            true => Change::RevokeDelegations { holder },
            false => Change::EndPack { identity: as_root(), pack: holder },
        };
        out.propose(change);
    }

    /// Restarts the recall timeouts while holders cannot flush, whether or not a client is waiting at the moment.
    pub(super) fn suspend_recalls(&mut self, cx: &Context, raft: &RaftNode, cluster: &Cluster) {
        let waiting_at = (raft.backlog() > 0).then(|| cx.catalog.applied());
        let before = core::mem::replace(&mut self.availability.waiting_at, waiting_at);
        let is_log_stalled = cx.log.is_full() || waiting_at.is_some() && waiting_at == before;
        if !self.recalls.is_empty() && (is_log_stalled || !has_write_quorum(cx, cluster)) {
            self.recalls.values_mut().for_each(|wanted| wanted.could_since = cx.now);
        }
    }

    /// Returns the recalls for which a client is currently waiting, for `status`.
    pub(super) fn recalls(&self, cx: &Context) -> Vec<Recall> {
        let waits = self.recalls.iter().filter(|(_, wanted)| cx.now < wanted.last + WAITER_TTL);
        let told = waits.filter_map(|(holder, wanted)| {
            let (host, user) = cx.catalog.holder_names(*holder)?;
            let waited_ms = cx.now.since(wanted.since).as_ms();
            Some(Recall { host: host.into(), user: user.into(), waiter: wanted.by.clone(), waited_ms })
        });
        told.take(MAX_LISTED_RECALLS).collect()
    }
}

fn may_delegate(cx: &Context, cluster: &Cluster, quorum: u8) -> bool {
    let shares_packs = !cx.catalog.has_members() || cx.catalog.has_range_tokens();
    cx.catalog.rules().level >= levels::JOINED && shares_packs && has_room(cx, cluster, quorum)
}

/// Whether the queues of all holders would fit. A mount acknowledges queued writes, so it must stop queueing before the cluster is full.
fn has_room(cx: &Context, cluster: &Cluster, servers: u8) -> bool {
    let replicas = cx.catalog.active_holders() * usize::from(cx.config.replication);
    let queues = replicas.div_ceil(cluster.servers.usable().count().max(1)).max(1);
    let bytes = cx
        .config
        .chunk_bytes
        .saturating_mul(HEADROOM_CHUNKS)
        .saturating_add((queues * MAX_QUEUED_BYTES) as u64);
    cluster.could_place(cx, bytes, servers.max(1))
}

fn default_quorum(cx: &Context) -> u8 {
    cx.config.replication / 2 + 1
}

fn has_write_quorum(cx: &Context, cluster: &Cluster) -> bool {
    cluster.servers.usable().count() >= usize::from(default_quorum(cx))
}

pub(super) fn is_out_of_space(cx: &Context, cluster: &Cluster) -> bool {
    cx.grace_is_over()
        && has_write_quorum(cx, cluster)
        && !cluster.could_place(cx, cx.config.chunk_bytes, default_quorum(cx))
}

fn allows_replay(cx: &Context) -> bool {
    cx.catalog.rules().level >= levels::SAFETY
}

/// Ends holders whose mounts are gone, revoked or not.
pub(super) fn end_abandoned_delegations(cx: &Context, clients: &mut Clients, out: &mut Outbox) {
    let silent = clients
        .packs()
        .iter()
        .filter(|(_, heard)| cx.now >= **heard + ABANDONED_TIMEOUT)
        .map(|(pack, _)| *pack);
    let holders: Vec<FileId> = silent.filter(|pack| cx.catalog.is_holder(*pack)).collect();
    for holder in holders {
        clients.touch_pack(holder, cx.now);
        let (host, user) = cx.catalog.holder_names(holder).unwrap_or_default();
        let text = alloc::format!(
            "ending the delegations of the mount of {user} on {host}: it has not responded for a day"
        );
        out.note(Level::Info, text);
        out.propose(Change::EndPack { identity: as_root(), pack: holder });
    }
}
