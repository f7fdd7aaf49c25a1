//! Interns the volumes that hold replicas, so that a chunk's row can refer to each by a small number.
//!
//! Events that affect a whole server, such as a new session or its death, are recorded once here instead of
//! in every row.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use cairn_core_types::id::{ChunkId, ServerId, VolumeId};

/// What the master's knowledge of a replica rests on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    CurrentSession,
    EarlierSession,
    Hint,
}

/// A volume, as reported in its server's current session or in an earlier one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    pub(super) server: ServerId,
    pub(super) volume: VolumeId,
    /// Whether it was reported in the current session.
    pub(super) is_confirmed: bool,
    /// Its replicas from this chunk on are hints.
    hints_from: Option<ChunkId>,
    /// Whether its replicas no longer count. Rows may still refer to it.
    pub(super) is_gone: bool,
    /// The number of references from rows.
    replicas: u64,
}

impl Holder {
    pub(super) fn is_hint(&self, chunk: ChunkId) -> bool {
        self.hints_from.is_some_and(|first| chunk >= first)
    }

    fn key(&self) -> (ServerId, VolumeId, Evidence) {
        let evidence = match self.hints_from {
            Some(_) => Evidence::Hint,
            None if self.is_confirmed => Evidence::CurrentSession,
            None => Evidence::EarlierSession,
        };
        (self.server, self.volume, evidence)
    }

    fn is_in_use(&self) -> bool {
        self.replicas > 0 && !self.is_gone
    }
}

/// The reference-counted table of holders.
#[derive(Clone, Debug, Default)]
pub(super) struct Holders {
    list: Vec<Holder>,
    /// The holders that new references use. Rows may refer to others with the same key.
    numbers: BTreeMap<(ServerId, VolumeId, Evidence), usize>,
    free: Vec<usize>,
}

impl Holders {
    pub(super) fn get(&self, number: usize) -> Holder {
        self.list[number]
    }

    /// Adds a reference to a holder and returns its number.
    pub(super) fn acquire(&mut self, server: ServerId, volume: VolumeId, evidence: Evidence) -> usize {
        let key = (server, volume, evidence);
        let number = self.numbers.get(&key).copied().unwrap_or_else(|| {
            let is_confirmed = evidence != Evidence::EarlierSession;
            let hints_from = (evidence == Evidence::Hint).then_some(ChunkId::MIN);
            let holder = Holder { server, volume, is_confirmed, hints_from, is_gone: false, replicas: 0 };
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
            let key = holder.key();
            if self.numbers.get(&key) == Some(&number) {
                self.numbers.remove(&key);
            }
            self.free.push(number);
        }
    }

    fn in_use_by(&mut self, server: ServerId) -> impl Iterator<Item = &mut Holder> {
        self.list.iter_mut().filter(move |holder| holder.server == server && holder.is_in_use())
    }

    /// Keeps new references from using those holders of a server that `is_retired` selects.
    fn retire(&mut self, server: ServerId, is_retired: impl Fn(VolumeId, Evidence) -> bool) {
        let keys =
            (server, VolumeId(0), Evidence::CurrentSession)..=(server, VolumeId(u64::MAX), Evidence::Hint);
        self.numbers
            .extract_if(keys, |(_, volume, evidence), _| is_retired(*volume, *evidence))
            .for_each(drop);
    }

    /// Applies to all replicas of a server, until it reports them again.
    pub(super) fn mark_unconfirmed(&mut self, server: ServerId) {
        self.in_use_by(server).for_each(|holder| holder.is_confirmed = false);
        self.retire(server, |_, evidence| evidence == Evidence::CurrentSession);
    }

    /// Turns all replicas into hints.
    pub(super) fn mark_as_hints(&mut self) {
        self.numbers.clear();
        for (number, holder) in self.list.iter_mut().enumerate().filter(|(_, holder)| holder.is_in_use()) {
            holder.hints_from = Some(ChunkId::MIN);
            self.numbers.insert(holder.key(), number);
        }
    }

    /// Confirms a server's hints before the chunk `end`, or all of them.
    pub(super) fn confirm_hints(&mut self, server: ServerId, end: Option<ChunkId>) {
        for holder in self.in_use_by(server).filter(|holder| holder.hints_from.is_some()) {
            holder.hints_from = end;
        }
        self.retire(server, |_, evidence| evidence == Evidence::Hint && end.is_none());
    }

    /// Returns whether all replicas of a server are hints, on volumes that it has.
    pub(super) fn has_only_hints(&self, server: ServerId, has_volume: impl Fn(VolumeId) -> bool) -> bool {
        let mut holders = self.list.iter().filter(|holder| holder.server == server && holder.is_in_use());
        holders.all(|holder| holder.is_hint(ChunkId::MIN) && has_volume(holder.volume))
    }

    /// Returns the servers with replicas from an earlier session.
    pub(super) fn unconfirmed_servers(&self) -> BTreeSet<ServerId> {
        let unconfirmed = self.list.iter().filter(|holder| holder.is_in_use() && !holder.is_confirmed);
        unconfirmed.map(|holder| holder.server).collect()
    }

    /// Marks the matching volumes of a server as gone. Returns whether any of them held replicas.
    pub(super) fn mark_gone(&mut self, server: ServerId, is_lost: impl Fn(VolumeId) -> bool) -> bool {
        let mut had_replicas = false;
        for holder in self.in_use_by(server).filter(|holder| is_lost(holder.volume)) {
            holder.is_gone = true;
            had_replicas = true;
        }
        self.retire(server, |volume, _| is_lost(volume));
        had_replicas
    }
}
