//! The leader's side of directory delegations: it grants them, recalls them when another client waits, and revokes those that are not returned.
//!
//! A waiting client gets `Busy` and retries, so the leader keeps no state for it. The timeouts count only time in which a healthy holder could have
//! responded: not stalls of this master or its log, and not outages of the chunkservers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::Master;
use super::catalog::{as_root, not_lent, on_loan, resolve_options};
use super::command::Change;
use super::levels;
use super::machine::Fx;
use crate::config::ms;
use crate::error::MasterError;
use crate::id::{ChunkId, ClientId, FileId, Peer, RequestId, UploadId};
use crate::machine::Level;
use crate::message::{
    FileKind, Identity, LOAN_SILENCE, LentChange, MAX_QUEUED_BYTES, MasterReply, MasterRequest, Recall, Step,
    StorageOptions,
};
use crate::reached;
use crate::time::{Span, Time};

/// How long a responsive holder has to return a recalled delegation, counted while chunkservers can take its
/// writes.
const PATIENCE: Span = Span::from_ms(25_000);

/// Delegations that no client has recalled end after their holder has been silent for this long.
const ABANDONED: Span = Span::from_ms(24 * 3_600_000);

/// A waiting client retries within this time.
const ASKS_AGAIN: Span = Span::from_ms(5_000);

/// In a full cluster a holder cannot flush until a client deletes something, which its delegations may block.
const FULL_CLUSTER_TIMEOUT: Span = Span::from_ms(3_000);

/// A gap between messages that exceeds the heartbeat interval by this much, or the maximum, means that this master was stalled or cut off.
const GAP_MARGIN: Span = Span::from_ms(2_000);
const MAX_GAP: Span = Span::from_ms(5_000);

/// Delegations need free space for this many chunks, in addition to what the holders may queue.
const ROOM_FOR: u64 = 4;

/// The maximum number of recalls that `status` lists.
const TOLD: usize = 100;

/// The holders whose delegations have been recalled. These are no longer renewed.
pub(super) type Recalls = BTreeMap<FileId, Wanted>;

#[derive(Clone, Debug, Hash)]
pub(super) struct Wanted {
    since: Time,
    last: Time,
    /// Since when the holder has been able to flush its changes.
    could_since: Time,
    by: String,
    is_ending: bool,
}

/// What the leader knows about its own availability to holders.
#[derive(Clone, Debug, Default)]
pub(super) struct Availability {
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
    pub(super) fn new(now: Time) -> Availability {
        Availability { last_message: now, reachable_since: now, last_lease: now, waiting_at: None }
    }
}

impl Master {
    /// Records that a message from a chunkserver or a client has arrived.
    pub(super) fn note_contact(&mut self, now: Time) {
        if self.is_in_gap(now) {
            self.clients.availability.reachable_since = now;
        }
        self.clients.availability.last_message = now;
    }

    fn is_in_gap(&self, now: Time) -> bool {
        now > self.clients.availability.last_message + MAX_GAP.min(ms(self.config.heartbeat_ms) + GAP_MARGIN)
    }

    /// Handles [`MasterRequest::Changes`].
    pub(super) fn on_steps(
        &mut self,
        now: Time,
        (from, asked): (Peer, (ClientId, RequestId)),
        identity: &Identity,
        (holder, pack, first): (FileId, FileId, u64),
        (steps, options): (Vec<Step>, StorageOptions),
        fx: &mut Fx,
    ) {
        let resolved = resolve_options(options, &self.config);
        if let [Step { change: LentChange::Borrow { path, mode, .. }, .. }] = &steps[..]
            && !(self.may_lend(resolved.quorum) && self.catalog.has_class_of_holder(holder, &steps[0].change))
        {
            let (path, mode, kind, target) = (path.clone(), *mode, FileKind::Regular, String::new());
            let body = MasterRequest::MakeNode { path, mode, kind, target, options };
            return self.carry_out(now, from, asked, identity, body, ChunkId(u64::MAX), fx);
        }
        if matches!(steps[..], [Step { change: LentChange::BorrowTree { .. }, .. }])
            && !(self.may_lend(resolved.quorum) && self.catalog.has_class_of_holder(holder, &steps[0].change))
        {
            return self.reply(from, asked.1, Err(not_lent()), fx);
        }
        if self.catalog.rules().level < levels::JOINED {
            return self.reply(from, asked.1, Err(MasterError::UploadGone(UploadId(holder.0))), fx);
        }
        if matches!(
            steps[..],
            [Step { change: LentChange::Borrow { .. } | LentChange::BorrowTree { .. }, .. }]
        ) {
            self.clients.availability.last_lease = now;
        }
        let (identity, client, undelete_ms) = (identity.clone(), asked.0, self.config.undelete_ms);
        let change =
            Change::Changes { identity, client, holder, pack, first, steps, options: resolved, undelete_ms };
        self.on_change(now, from, asked, change, fx);
    }

    fn may_lend(&self, quorum: u8) -> bool {
        let shares_packs = !self.catalog.has_members() || self.catalog.has_windows();
        self.catalog.rules().level >= levels::JOINED && shares_packs && self.has_room(quorum)
    }

    /// Whether the queues of all holders would fit. A mount acknowledges queued writes, so it must stop queueing before the cluster is full.
    fn has_room(&self, servers: u8) -> bool {
        let replicas = self.catalog.active_holders() * usize::from(self.config.replication);
        let queues = replicas.div_ceil(self.servers.usable().count().max(1)).max(1);
        let bytes = self
            .config
            .chunk_bytes
            .saturating_mul(ROOM_FOR)
            .saturating_add((queues * MAX_QUEUED_BYTES) as u64);
        self.could_place(bytes, servers.max(1))
    }

    fn default_quorum(&self) -> u8 {
        self.config.replication / 2 + 1
    }

    fn has_write_quorum(&self) -> bool {
        self.servers.usable().count() >= usize::from(self.default_quorum())
    }

    fn is_out_of_space(&self, now: Time) -> bool {
        self.grace_is_over(now)
            && self.has_write_quorum()
            && !self.could_place(self.config.chunk_bytes, self.default_quorum())
    }

    /// Handles [`MasterRequest::Renew`]. [`MasterError::NotEnoughServers`] tells the holder that the cluster
    /// is full.
    pub(super) fn renew(
        &mut self,
        now: Time,
        who: (&Identity, ClientId),
        holder: FileId,
    ) -> Result<MasterReply, MasterError> {
        self.catalog.check_holder(who, holder)?;
        self.clients.packs.insert(holder, now);
        if self.is_out_of_space(now) {
            return Err(MasterError::NotEnoughServers { needed: self.default_quorum(), live: 0 });
        }
        let is_scarce = self.grace_is_over(now) && !self.has_room(self.default_quorum());
        let back = self.clients.recalls.contains_key(&holder) || self.catalog.is_revoked(holder) || is_scarce;
        if !back {
            self.clients.availability.last_lease = now;
        }
        Ok(MasterReply::Renewed { back, clock: self.wall.at(now) })
    }

    /// Recalls the delegations of these holders. If there are any, returns the error for the waiting client.
    pub(super) fn recall_loans(
        &mut self,
        now: Time,
        holders: BTreeSet<FileId>,
        by: &str,
        fx: &mut Fx,
    ) -> Result<(), MasterError> {
        for holder in &holders {
            let new = Wanted { since: now, last: now, could_since: now, by: String::new(), is_ending: false };
            let wanted = self.clients.recalls.entry(*holder).or_insert(new);
            (wanted.last, wanted.by) = (now, by.into());
            if let Some(reason) = self.reason_to_revoke(now, *holder) {
                self.revoke(now, *holder, reason, fx);
            }
        }
        if holders.is_empty() { Ok(()) } else { Err(on_loan()) }
    }

    /// Returns the reason to revoke a recalled holder's delegations, if its time is up. Each rule waits until
    /// the holder has stopped serving from memory.
    fn reason_to_revoke(&self, now: Time, holder: FileId) -> Option<&'static str> {
        let wanted =
            self.clients.recalls.get(&holder).filter(|wanted| !wanted.is_ending && !self.is_in_gap(now))?;
        let Availability { reachable_since, last_lease, .. } = self.clients.availability;
        let heard = *self.clients.packs.get(&holder)?;
        if now >= heard.max(reachable_since) + LOAN_SILENCE {
            return Some("it does not respond");
        }
        if now >= wanted.could_since.max(reachable_since) + PATIENCE {
            return Some("it has not flushed its changes in time");
        }
        let is_blocking = now >= wanted.since + FULL_CLUSTER_TIMEOUT && now >= last_lease + LOAN_SILENCE;
        (is_blocking && self.allows_replay() && self.is_out_of_space(now)).then_some("the cluster is full")
    }

    fn allows_replay(&self) -> bool {
        self.catalog.rules().level >= levels::SAFETY
    }

    fn revoke(&mut self, now: Time, holder: FileId, reason: &str, fx: &mut Fx) {
        reached!("loans.holder_ended");
        let Some(wanted) = self.clients.recalls.get_mut(&holder) else { return };
        wanted.is_ending = true;
        let (host, user) = self.catalog.holder_names(holder).unwrap_or_default();
        let by = &wanted.by;
        let text = alloc::format!(
            "revoking the delegations of the mount of {user} on {host}: {reason}, and {by} is waiting. Its queued changes are not in the cluster"
        );
        fx.note(Level::Warn, text);
        let change = match self.allows_replay() {
            true => Change::RevokeDelegations { holder },
            false => Change::EndPack { identity: as_root(), pack: holder },
        };
        self.propose(now, change);
    }

    /// Restarts the recall timeouts while holders cannot flush, whether or not a client is waiting at the moment.
    pub(super) fn suspend_recalls(&mut self, now: Time) {
        let waiting_at = (self.backlog() > 0).then(|| self.catalog.applied());
        let before = core::mem::replace(&mut self.clients.availability.waiting_at, waiting_at);
        let is_log_stalled = self.log.is_full() || waiting_at.is_some() && waiting_at == before;
        if !self.clients.recalls.is_empty() && (is_log_stalled || !self.has_write_quorum()) {
            self.clients.recalls.values_mut().for_each(|wanted| wanted.could_since = now);
        }
    }

    /// Ends holders whose mounts are gone, revoked or not.
    pub(super) fn end_abandoned_loans(&mut self, now: Time, fx: &mut Fx) {
        let silent =
            self.clients.packs.iter().filter(|(_, heard)| now >= **heard + ABANDONED).map(|(pack, _)| *pack);
        let holders: Vec<FileId> = silent.filter(|pack| self.catalog.is_holder(*pack)).collect();
        for holder in holders {
            self.clients.packs.insert(holder, now);
            let (host, user) = self.catalog.holder_names(holder).unwrap_or_default();
            let text = alloc::format!(
                "ending the delegations of the mount of {user} on {host}: it has not responded for a day"
            );
            fx.note(Level::Info, text);
            self.propose(now, Change::EndPack { identity: as_root(), pack: holder });
        }
    }

    /// Returns the recalls for which a client is currently waiting, for `status`.
    pub(super) fn recalls(&self, now: Time) -> Vec<Recall> {
        let waits = self.clients.recalls.iter().filter(|(_, wanted)| now < wanted.last + ASKS_AGAIN);
        let told = waits.filter_map(|(holder, wanted)| {
            let (host, user) = self.catalog.holder_names(*holder)?;
            let waited_ms = now.since(wanted.since).as_ms();
            Some(Recall { host: host.into(), user: user.into(), waiter: wanted.by.clone(), waited_ms })
        });
        told.take(TOLD).collect()
    }
}
