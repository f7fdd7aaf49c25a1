//! What the leader does for loans: it lends, tells holders that somebody waits, and ends those that don't give back.
//!
//! Who waits hears `Busy` and asks again, as clients of all releases do, so nothing is kept for them here. The door is in the catalog too: a change that
//! was on its way when a directory was lent is turned away when it is applied.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::Master;
use super::catalog::{as_root, not_lent, on_loan, resolve_options};
use super::command::Change;
use super::levels;
use super::machine::Fx;
use crate::error::MasterError;
use crate::id::{ChunkId, ClientId, FileId, Peer, RequestId, UploadId};
use crate::machine::Level;
use crate::message::{
    FileKind, Identity, LOAN_SILENCE, LentChange, MasterReply, MasterRequest, Recall, Step, StorageOptions,
};
use crate::reached;
use crate::time::{Span, Time};

/// A holder that lives has so long to give back, while there are chunkservers for its bytes.
const PATIENCE: Span = Span::from_ms(25_000);

/// Loans that nobody wants end when their holder has been silent for so long.
const ABANDONED: Span = Span::from_ms(24 * 3_600_000);

/// Who waits asks again within this time.
const ASKS_AGAIN: Span = Span::from_ms(5_000);

/// Nothing is lent unless chunkservers have room for so many chunks: a holder's programs would hear late that the cluster is full.
const ROOM_FOR: u64 = 4;

/// So many recalls are told of.
const TOLD: usize = 100;

/// Holders whose loans somebody has wanted. None of them is renewed any more.
pub(super) type Recalls = BTreeMap<FileId, Wanted>;

#[derive(Clone, Debug, Hash)]
pub(super) struct Wanted {
    since: Time,
    last: Time,
    /// Since when its holder could have stored what it has.
    could_since: Time,
    by: String,
    is_ending: bool,
}

impl Master {
    /// [`MasterRequest::Changes`].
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
        let (identity, client, undelete_ms) = (identity.clone(), asked.0, self.config.undelete_ms);
        let change =
            Change::Changes { identity, client, holder, pack, first, steps, options: resolved, undelete_ms };
        self.on_change(now, from, asked, change, fx);
    }

    fn may_lend(&self, quorum: u8) -> bool {
        let shares_packs = !self.catalog.has_members() || self.catalog.has_windows();
        self.catalog.rules().level >= levels::JOINED && shares_packs && self.has_room(quorum)
    }

    fn has_room(&self, servers: u8) -> bool {
        self.could_place(self.config.chunk_bytes.saturating_mul(ROOM_FOR), servers.max(1))
    }

    /// [`MasterRequest::Renew`].
    pub(super) fn renew(
        &mut self,
        now: Time,
        who: (&Identity, ClientId),
        holder: FileId,
    ) -> Result<MasterReply, MasterError> {
        self.catalog.check_holder(who, holder)?;
        self.clients.packs.insert(holder, now);
        let is_scarce = self.grace_is_over(now) && !self.has_room(self.config.replication / 2 + 1);
        let back = self.clients.recalls.contains_key(&holder) || is_scarce;
        Ok(MasterReply::Renewed { back, clock: self.wall.at(now) })
    }

    /// Wants the loans of these holders back. Returns what to tell who waits, if there are any.
    pub(super) fn recall_loans(
        &mut self,
        now: Time,
        holders: BTreeSet<FileId>,
        by: &str,
        fx: &mut Fx,
    ) -> Result<(), MasterError> {
        let takes_bytes =
            !holders.is_empty() && self.servers.usable().count() > usize::from(self.config.replication / 2);
        for holder in &holders {
            let new = Wanted { since: now, last: now, could_since: now, by: String::new(), is_ending: false };
            let wanted = self.clients.recalls.entry(*holder).or_insert(new);
            (wanted.last, wanted.by) = (now, by.into());
            if !takes_bytes {
                wanted.could_since = now;
            }
            // A new leader counts from its own beginning.
            let is_silent = self.clients.packs.get(holder).is_some_and(|heard| now >= *heard + LOAN_SILENCE);
            if (is_silent || now >= wanted.could_since + PATIENCE)
                && !core::mem::replace(&mut wanted.is_ending, true)
            {
                reached!("loans.holder_ended");
                let (host, user) = self.catalog.holder_names(*holder).unwrap_or_default();
                let text = alloc::format!(
                    "the mount of {user} on {host} does not give back what it has on loan, and {by} waits: it loses what it has not sent"
                );
                fx.note(Level::Warn, text);
                self.propose(now, Change::EndPack { identity: as_root(), pack: *holder });
            }
        }
        if holders.is_empty() { Ok(()) } else { Err(on_loan()) }
    }

    /// Ends loans that nobody will ever give back.
    pub(super) fn end_abandoned_loans(&mut self, now: Time, fx: &mut Fx) {
        let silent =
            self.clients.packs.iter().filter(|(_, heard)| now >= **heard + ABANDONED).map(|(pack, _)| *pack);
        let holders = silent.filter(|pack| self.catalog.is_holder(*pack)).collect();
        let _ = self.recall_loans(now, holders, "the master", fx);
    }

    /// Who holds whom up.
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
