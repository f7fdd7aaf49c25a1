//! Interns the volumes that hold replicas, so that a chunk's row can refer to each by a small number.
//!
//! Events that affect a whole server, such as a new session or its death, are recorded once here instead of
//! in every row.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use cairn_core_types::id::{ServerId, VolumeId};

/// A volume, as reported in its server's current session or in an earlier one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    pub(super) server: ServerId,
    pub(super) volume: VolumeId,
    /// Whether it was reported in the current session.
    pub(super) is_confirmed: bool,
    /// Whether its replicas no longer count. Rows may still refer to it.
    pub(super) is_gone: bool,
    /// The number of references from rows.
    replicas: u64,
}

/// The reference-counted table of holders.
#[derive(Clone, Debug, Default)]
pub(super) struct Holders {
    list: Vec<Holder>,
    numbers: BTreeMap<(ServerId, VolumeId, bool), usize>,
    free: Vec<usize>,
}

impl Holders {
    pub(super) fn get(&self, number: usize) -> Holder {
        self.list[number]
    }

    /// Adds a reference to a holder and returns its number.
    pub(super) fn acquire(&mut self, server: ServerId, volume: VolumeId, is_confirmed: bool) -> usize {
        let key = (server, volume, is_confirmed);
        let number = self.numbers.get(&key).copied().unwrap_or_else(|| {
            let holder = Holder { server, volume, is_confirmed, is_gone: false, replicas: 0 };
            let number = self.free.pop().unwrap_or(self.list.len());
            match self.list.get_mut(number) {
                Some(free) => *free = holder,
                None => self.list.push(holder),
            }
            self.numbers.insert(key, number);
            number
        });
        self.list[number].replicas += 1;
        number
    }

    /// Removes a reference. The number of an unreferenced holder is reused.
    pub(super) fn release(&mut self, number: usize) {
        let holder = &mut self.list[number];
        holder.replicas -= 1;
        if holder.replicas == 0 {
            let key = (holder.server, holder.volume, holder.is_confirmed);
            if self.numbers.get(&key) == Some(&number) {
                self.numbers.remove(&key);
            }
            self.free.push(number);
        }
    }

    /// Applies to all replicas of a server, until it reports them again.
    pub(super) fn mark_unconfirmed(&mut self, server: ServerId) {
        for (number, holder) in self.list.iter_mut().enumerate() {
            let key = (server, holder.volume, true);
            if holder.server == server && self.numbers.get(&key) == Some(&number) {
                holder.is_confirmed = false;
                self.numbers.remove(&key);
                self.numbers.insert((server, holder.volume, false), number);
            }
        }
    }

    /// Marks the matching volumes of a server as gone. Returns whether any of them held replicas.
    pub(super) fn mark_gone(&mut self, server: ServerId, is_lost: impl Fn(VolumeId) -> bool) -> bool {
        let mut had_replicas = false;
        for holder in &mut self.list {
            if holder.server == server && holder.replicas > 0 && !holder.is_gone && is_lost(holder.volume) {
                holder.is_gone = true;
                had_replicas = true;
            }
        }
        self.numbers.retain(|(owner, volume, _), _| *owner != server || !is_lost(*volume));
        had_replicas
    }
}
