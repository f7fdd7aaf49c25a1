//! Who can hold replicas: the volumes of servers, each with a small number that stands for it in the rows of chunks.
//!
//! What happens to a server as a whole (a new session, its death) is noted here once, not at each of its replicas.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::id::{ServerId, VolumeId};

/// A volume as a server's present session told of it, or an earlier one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    pub(super) server: ServerId,
    pub(super) volume: VolumeId,
    /// By the present session.
    pub(super) is_confirmed: bool,
    /// Nothing on it counts any more. Rows may still name it.
    pub(super) is_gone: bool,
    /// Replicas in rows.
    replicas: u64,
}

/// The table of them.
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

    /// Counts one replica more, and returns its holder's number.
    pub(super) fn take(&mut self, server: ServerId, volume: VolumeId, is_confirmed: bool) -> usize {
        let place = (server, volume, is_confirmed);
        let number = self.numbers.get(&place).copied().unwrap_or_else(|| {
            let holder = Holder { server, volume, is_confirmed, is_gone: false, replicas: 0 };
            let number = self.free.pop().unwrap_or(self.list.len());
            match self.list.get_mut(number) {
                Some(free) => *free = holder,
                None => self.list.push(holder),
            }
            self.numbers.insert(place, number);
            number
        });
        self.list[number].replicas += 1;
        number
    }

    /// Counts one replica less. A number that no row has is given out again.
    pub(super) fn release(&mut self, number: usize) {
        let holder = &mut self.list[number];
        holder.replicas -= 1;
        if holder.replicas == 0 {
            let place = (holder.server, holder.volume, holder.is_confirmed);
            if self.numbers.get(&place) == Some(&number) {
                self.numbers.remove(&place);
            }
            self.free.push(number);
        }
    }

    /// What a server told is hearsay until it tells it again.
    pub(super) fn doubt(&mut self, server: ServerId) {
        for (number, holder) in self.list.iter_mut().enumerate() {
            let place = (server, holder.volume, true);
            if holder.server == server && self.numbers.get(&place) == Some(&number) {
                holder.is_confirmed = false;
                self.numbers.remove(&place);
                self.numbers.insert((server, holder.volume, false), number);
            }
        }
    }

    /// Nothing counts any more that is on these volumes of a server. Returns whether there was something.
    pub(super) fn lose(&mut self, server: ServerId, is_lost: impl Fn(VolumeId) -> bool) -> bool {
        let mut any = false;
        for holder in &mut self.list {
            if holder.server == server && holder.replicas > 0 && !holder.is_gone && is_lost(holder.volume) {
                holder.is_gone = true;
                any = true;
            }
        }
        self.numbers.retain(|(owner, volume, _), _| *owner != server || !is_lost(*volume));
        any
    }
}
