//! The leader's side of directory delegations: it grants them, recalls them when another client waits, and
//! revokes those that are not returned.
//!
//! A waiting client gets `Busy` and retries, so the leader keeps no state for it. The timeouts count only
//! time in which a healthy holder could have responded: not stalls of this master or its log, and not outages
//! of the chunkservers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::caller::{Caller, Parked, WaitFor};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::{ComponentEvent, Outbox};
use crate::raft::RaftNode;
use crate::requests::Clients;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::{as_root, not_delegated, recall_pending, resolve_options};
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{FileId, UploadId};
use cairn_core_types::levels;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{
    DELEGATION_TIMEOUT, DelegatedChange, FileKind, MAX_QUEUED_BYTES, MasterReply, MasterRequest, Recall,
    Step, StorageOptions,
};
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{invariant_violated, reached};

/// How long a responsive holder has to return a recalled delegation, counted while chunkservers can take its
/// writes.
const RECALL_TIMEOUT: Span = Span::from_ms(25_000);
/// Delegations that no client has recalled end after their holder has been silent for this long.
const ABANDONED_TIMEOUT: Span = Span::from_ms(24 * 3_600_000);
/// A waiting client retries within this time.
const WAITER_TTL: Span = Span::from_ms(5_000);
/// In a full cluster a holder cannot flush until a client deletes something, which its delegations may block.
const FULL_CLUSTER_TIMEOUT: Span = Span::from_ms(3_000);
/// A gap between messages that exceeds the heartbeat interval by this much, or the maximum, means that this
/// master was stalled or cut off.
const GAP_MARGIN: Span = Span::from_ms(2_000);
const MAX_GAP: Span = Span::from_ms(5_000);
/// Delegations need free space for this many chunks, in addition to what the holders may queue.
const HEADROOM_CHUNKS: u64 = 4;
/// How long a check of the free space serves further requests. It visits all chunkservers, and thousands of
/// holders renew ten times a second. The reports that it reads are up to a heartbeat old anyway.
const SPACE_CHECK_TTL: Span = Span::from_ms(20);
/// The maximum number of recalls that `status` lists.
const MAX_LISTED_RECALLS: usize = 100;

/// The holders whose delegations have been recalled. These are no longer renewed.
type Recalls = BTreeMap<FileId, PendingRecall>;

#[derive(Clone, Debug, Hash)]
struct PendingRecall {
    started: Time,
    last_requested: Time,
    /// Since when the holder has been able to flush its changes.
    can_flush_since: Time,
    waiter: String,
    is_revoking: bool,
}

/// What delegations use of the rest of the master.
pub(crate) struct DelegationEnv<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) cluster: &'a Cluster,
    pub(crate) clients: &'a mut Clients,
    pub(crate) out: &'a mut Outbox,
}

/// See [`MasterRequest::Changes`].
pub(crate) struct ChangesArgs {
    pub(crate) holder: FileId,
    pub(crate) pack: FileId,
    pub(crate) first: u64,
    pub(crate) steps: Vec<Step>,
    pub(crate) options: StorageOptions,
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
    applied_at_last_step: Option<u64>,
}

impl Availability {
    /// A new leader cannot know which leases its predecessor granted.
    fn new(now: Time) -> Availability {
        Availability { last_message: now, reachable_since: now, last_lease: now, applied_at_last_step: None }
    }
}

/// The result of a check of the free space, for writes with the default quorum.
#[derive(Clone, Copy, Debug)]
struct SpaceCheck {
    at: Time,
    /// The number of holders whose queues it has allowed for.
    holders: usize,
    has_room: bool,
    is_out_of_space: bool,
}

/// The recalls in progress. The delegations themselves are in the catalog.
#[derive(Clone, Debug, Default)]
pub(crate) struct Delegations {
    recalls: Recalls,
    availability: Availability,
    space: Option<SpaceCheck>,
}

impl Hash for Delegations {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Delegations { recalls, availability: _, space: _ } = self;
        recalls.hash(state);
    }
}

impl Delegations {
    /// The state of a master that begins to lead.
    pub(crate) fn new(now: Time) -> Delegations {
        Delegations { recalls: Recalls::new(), availability: Availability::new(now), space: None }
    }

    /// A holder has returned or lost its delegations.
    pub(crate) fn end_recall(&mut self, holder: FileId) {
        self.recalls.remove(&holder);
    }

    /// Records that a message from a chunkserver or a client has arrived.
    pub(super) fn record_contact(&mut self, cx: &Context) {
        if self.is_in_gap(cx) {
            self.availability.reachable_since = cx.now;
        }
        self.availability.last_message = cx.now;
    }

    fn is_in_gap(&self, cx: &Context) -> bool {
        cx.now > self.availability.last_message + MAX_GAP.min(ms(cx.config.heartbeat_ms) + GAP_MARGIN)
    }

    fn check_space(&mut self, cx: &Context, cluster: &Cluster) -> SpaceCheck {
        let holders = cx.catalog.active_holders();
        self.space.take_if(|check| cx.now >= check.at + SPACE_CHECK_TTL || check.holders < holders);
        *self.space.get_or_insert_with(|| SpaceCheck {
            at: cx.now,
            holders,
            has_room: has_room(cx, cluster, default_quorum(cx)),
            is_out_of_space: is_out_of_space(cx, cluster),
        })
    }

    fn may_delegate(&mut self, cx: &Context, cluster: &Cluster, quorum: u8) -> bool {
        let shares_packs = !cx.catalog.has_members() || cx.catalog.has_range_tokens();
        cx.catalog.rules().level >= levels::DELEGATIONS
            && shares_packs
            && if quorum == default_quorum(cx) {
                self.check_space(cx, cluster).has_room
            } else {
                has_room(cx, cluster, quorum)
            }
    }

    pub(super) fn on_changes(&mut self, env: &mut DelegationEnv<'_>, caller: Caller, args: ChangesArgs) {
        let DelegationEnv { cx, cluster, out, .. } = env;
        let ChangesArgs { holder, pack, first, steps, options } = args;
        let resolved = resolve_options(options, &cx.config);
        if let [Step { change, .. }] = &steps[..]
            && matches!(change, DelegatedChange::Borrow { .. } | DelegatedChange::BorrowTree { .. })
        {
            if self.may_delegate(cx, cluster, cx.catalog.quorum_of_requested_tree(change, resolved))
                && cx.catalog.has_class_of_holder(holder, change)
            {
                self.availability.last_lease = cx.now;
            } else if let DelegatedChange::Borrow { path, mode, .. } = change {
                // The directory is created without a delegation.
                let body = MasterRequest::MakeNode {
                    path: path.clone(),
                    mode: *mode,
                    kind: FileKind::Regular,
                    target: String::new(),
                    options,
                };
                return out.push(ComponentEvent::Resume(Parked { caller, body }, WaitFor::AllTails));
            } else {
                return out.respond(&caller, Err(not_delegated()));
            }
        }
        if cx.catalog.rules().level < levels::DELEGATIONS {
            return out.respond(&caller, Err(MasterError::UploadGone(UploadId(holder.0))));
        }
        let change = Change::Changes {
            identity: caller.identity.clone(),
            client: caller.key.client,
            holder,
            pack,
            first,
            steps,
            options: resolved,
            undelete_ms: cx.config.undelete_ms,
        };
        out.submit(caller, change);
    }

    /// Handles [`MasterRequest::Renew`]. [`MasterError::NotEnoughServers`] tells the holder that the cluster
    /// is full.
    pub(super) fn renew(
        &mut self,
        env: &mut DelegationEnv<'_>,
        caller: &Caller,
        holder: FileId,
    ) -> Result<MasterReply, MasterError> {
        let DelegationEnv { cx, cluster, clients, .. } = env;
        cx.catalog.check_holder(&caller.identity, caller.key.client, holder)?;
        clients.touch_pack(holder, cx.now);
        let space = self.check_space(cx, cluster);
        if space.is_out_of_space {
            return Err(MasterError::NotEnoughServers { needed: default_quorum(cx), live: 0 });
        }
        // A queue that cannot be stored would hold back all later changes of its mount.
        let class_lacks_servers = |quorum| quorum > default_quorum(cx) && !has_room(cx, cluster, quorum);
        let is_space_scarce = cx.grace_is_over()
            && (!space.has_room || cx.catalog.quorum_of_holder(holder).is_some_and(class_lacks_servers));
        let must_return = self.recalls.contains_key(&holder)
            || cx.catalog.is_revoked(holder)
            || is_space_scarce
            || !cx.catalog.may_refill_allowance(holder);
        if !must_return {
            self.availability.last_lease = cx.now;
        }
        Ok(MasterReply::Renewed { back: must_return, clock: cx.wall.at(cx.now) })
    }

    /// Recalls the delegations of these holders. If there are any, returns the error for the waiting client.
    pub(super) fn recall(
        &mut self,
        env: &mut DelegationEnv<'_>,
        holders: BTreeSet<FileId>,
        waiter: &str,
    ) -> Result<(), MasterError> {
        let DelegationEnv { cx, cluster, clients, out } = env;
        for holder in &holders {
            let new = PendingRecall {
                started: cx.now,
                last_requested: cx.now,
                can_flush_since: cx.now,
                waiter: String::new(),
                is_revoking: false,
            };
            let recall = self.recalls.entry(*holder).or_insert(new);
            recall.last_requested = cx.now;
            recall.waiter = waiter.into();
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
        let recall = self.recalls.get(&holder)?;
        if recall.is_revoking || self.is_in_gap(cx) {
            return None;
        }
        let Availability { reachable_since, last_lease, .. } = self.availability;
        let last_renewal = *clients.packs().get(&holder)?;
        if cx.now >= last_renewal.max(reachable_since) + DELEGATION_TIMEOUT {
            return Some("it does not respond");
        }
        if cx.now >= recall.can_flush_since.max(reachable_since) + RECALL_TIMEOUT {
            return Some("it has not flushed its changes in time");
        }
        let is_blocking =
            cx.now >= recall.started + FULL_CLUSTER_TIMEOUT && cx.now >= last_lease + DELEGATION_TIMEOUT;
        (is_blocking && allows_replay(cx) && is_out_of_space(cx, cluster)).then_some("the cluster is full")
    }

    fn revoke(&mut self, cx: &Context, holder: FileId, reason: &str, out: &mut Outbox) {
        reached!("loans.holder_ended");
        let Some(recall) = self.recalls.get_mut(&holder) else {
            return invariant_violated!(out, "{holder} is revoked without a recall");
        };
        recall.is_revoking = true;
        let (host, user) = cx.catalog.holder_names(holder).unwrap_or_default();
        let waiter = &recall.waiter;
        let text = alloc::format!(
            "revoking the delegations of the mount of {user} on {host}: {reason}, and {waiter} is waiting. Its queued changes are not in the cluster"
        );
        out.note(Level::Warn, text);
        let change = if allows_replay(cx) {
            Change::RevokeDelegations { holder }
        } else {
            Change::EndPack { identity: as_root(), pack: holder }
        };
        out.propose(change);
    }

    /// Restarts the recall timeouts while holders cannot flush, whether or not a client is waiting at the
    /// moment.
    pub(super) fn suspend_recalls(&mut self, cx: &Context, raft: &RaftNode, cluster: &Cluster) {
        let applied_at_last_step = (raft.backlog() > 0).then(|| cx.catalog.applied());
        let before = core::mem::replace(&mut self.availability.applied_at_last_step, applied_at_last_step);
        let is_log_stalled =
            cx.log.is_full() || applied_at_last_step.is_some() && applied_at_last_step == before;
        if !self.recalls.is_empty() && (is_log_stalled || !has_write_quorum(cx, cluster)) {
            self.recalls.values_mut().for_each(|recall| recall.can_flush_since = cx.now);
        }
    }

    /// Returns the recalls for which a client is currently waiting, for `status`.
    pub(super) fn recalls(&self, cx: &Context) -> Vec<Recall> {
        let current = self.recalls.iter().filter(|(_, recall)| cx.now < recall.last_requested + WAITER_TTL);
        let described = current.filter_map(|(holder, recall)| {
            let (host, user) = cx.catalog.holder_names(*holder)?;
            let waited_ms = cx.now.since(recall.started).as_ms();
            Some(Recall { host: host.into(), user: user.into(), waiter: recall.waiter.clone(), waited_ms })
        });
        described.take(MAX_LISTED_RECALLS).collect()
    }
}

/// Whether the queues of all holders would fit. A mount acknowledges queued writes, so it must stop queueing
/// before the cluster is full.
fn has_room(cx: &Context, cluster: &Cluster, servers: u8) -> bool {
    let replicas = cx.catalog.active_holders() * usize::from(cx.config.replication);
    let queues = replicas.div_ceil(cluster.roster.usable().max(1)).max(1);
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
    cluster.roster.usable() >= usize::from(default_quorum(cx))
}

pub(super) fn is_out_of_space(cx: &Context, cluster: &Cluster) -> bool {
    cx.grace_is_over()
        && has_write_quorum(cx, cluster)
        && !cluster.could_place(cx, cx.config.chunk_bytes, default_quorum(cx))
}

fn allows_replay(cx: &Context) -> bool {
    cx.catalog.rules().level >= levels::DELEGATION_REPLAY
}

/// Ends holders whose mounts are gone, revoked or not.
pub(super) fn end_abandoned_delegations(cx: &Context, clients: &mut Clients, out: &mut Outbox) {
    let silent = clients
        .packs()
        .iter()
        .filter(|(_, last_renewal)| cx.now >= **last_renewal + ABANDONED_TIMEOUT)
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
