//! Tracks, byte by byte, which locks each program certainly holds: from the response until the release is
//! requested, and no longer than the holder's pack lives.

use std::collections::BTreeMap;

use cairn_core::id::FileId;
use cairn_core::message::{Lock, LockKind, LockPlace};
use cairn_core::time::{Span, Time};

/// The number of individually locked bytes of a file. The last one stands for all that follow.
pub(super) const BYTES: usize = 12;
/// One more slot stands for the whole file, as locked by `flock`.
const PLACES: usize = BYTES + 1;

/// The lock that a program holds in each slot, and since when.
type Places = [(LockKind, Time); PLACES];

/// A client with a pack, and the locks of the programs that it acts for.
#[derive(Debug)]
struct Holder {
    host: String,
    /// By file and owner.
    has: BTreeMap<(FileId, u64), Places>,
    /// The master has heard from the holder at or after this time.
    told: Time,
    /// Set when another holder acquired a lock that this one had not released, which means that its pack had
    /// ended.
    lost: Option<(Time, String)>,
}

/// The locks granted to all holders.
#[derive(Debug)]
pub(super) struct Ledger {
    holders: BTreeMap<FileId, Holder>,
    /// A pack certainly lives this long after the master has heard from its client.
    life: Span,
    /// The last jump of a master's clock, which voids that guarantee.
    pub(super) jumped: Option<Time>,
}

/// A request for a lock, and when it was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked<'a> {
    pub(super) at: Time,
    pub(super) holder: FileId,
    pub(super) file: FileId,
    pub(super) lock: &'a Lock,
}

/// A conflicting lock: holder, owner, slot, and since when it is held.
pub(super) type Obstacle = (FileId, u64, usize, Time);

impl Ledger {
    pub(super) fn new(life: Span) -> Ledger {
        Ledger { holders: BTreeMap::new(), life, jumped: None }
    }

    pub(super) fn begins(&mut self, holder: FileId, host: &str, asked: Time) {
        let new = Holder { host: host.to_owned(), has: BTreeMap::new(), told: asked, lost: None };
        self.holders.insert(holder, new);
    }

    /// Forgets a holder whose state is no longer certain.
    pub(super) fn forget(&mut self, holder: FileId) {
        self.holders.remove(&holder);
    }

    fn is_certain(&self, holder: &Holder, now: Time) -> bool {
        now < holder.told + self.life && self.jumped.is_none_or(|jumped| jumped < holder.told)
    }

    /// Records a request. From now on the program may hold no more in that range than it requested.
    pub(super) fn asks(&mut self, asked: Asked<'_>) {
        let Some(holder) = self.holders.get_mut(&asked.holder) else { return };
        let Some(has) = holder.has.get_mut(&(asked.file, asked.lock.owner)) else { return };
        for place in places(&asked.lock.place) {
            if strength(asked.lock.kind) < strength(has[place].0) {
                has[place].0 = asked.lock.kind;
            }
        }
    }

    /// Records a granted lock, and checks it for conflicts.
    pub(super) fn granted(&mut self, asked: Asked<'_>, now: Time) -> Result<(), String> {
        self.lives(asked.holder, asked.at, "got a lock")?;
        let Asked { at, holder: id, file, lock } = asked;
        let Some(holder) = self.holders.get_mut(&id) else { return Ok(()) };
        holder.told = holder.told.max(at);
        let has = holder.has.entry((file, lock.owner)).or_insert([(LockKind::Free, now); PLACES]);
        places(&lock.place).for_each(|place| has[place] = (lock.kind, now));
        let host = holder.host.clone();
        let is_certain = self.is_certain(&self.holders[&id], now);
        for (other, _, place, since) in self.conflicting_locks(asked) {
            let theirs = &self.holders[&other];
            if is_certain && self.is_certain(theirs, now) {
                let what = if place == BYTES { "the whole file".to_owned() } else { format!("byte {place}") };
                return Err(format!(
                    "{host} got {:?} on {file}, but {} has held a conflicting lock on {what} since {since:?}",
                    lock.kind, theirs.host
                ));
            }
            if since < at
                && let Some(theirs) = self.holders.get_mut(&other)
            {
                theirs.lost.get_or_insert_with(|| (now, host.clone()));
            }
        }
        Ok(())
    }

    /// Checks a success that requires the holder's pack to be alive.
    pub(super) fn lives(&self, holder: FileId, asked: Time, did: &str) -> Result<(), String> {
        match self.holders.get(&holder) {
            Some(Holder { host, lost: Some((at, by)), .. }) if *at < asked => {
                Err(format!("{host} {did} after its locks had ended and {by} had acquired one of them"))
            }
            _ => Ok(()),
        }
    }

    /// Checks the master's report that a pack has ended.
    pub(super) fn ended(&self, holder: FileId, now: Time) -> Result<(), String> {
        match self.holders.get(&holder).filter(|holder| self.is_certain(holder, now)) {
            Some(Holder { host, told, .. }) => {
                let silent = now.since(*told).as_ms();
                Err(format!("{host} lost its locks, but contacted the master at most {silent} ms ago"))
            }
            None => Ok(()),
        }
    }

    /// Returns the locks granted to others that conflict with this one.
    fn conflicting_locks(&self, asked: Asked<'_>) -> Vec<Obstacle> {
        let Asked { holder, file, lock, .. } = asked;
        let mut found = Vec::new();
        for (id, other) in &self.holders {
            let others = other
                .has
                .iter()
                .filter(|((of, owner), _)| *of == file && (*id, *owner) != (holder, lock.owner));
            for ((_, owner), has) in others {
                let excludes = |place: &usize| excludes(has[*place].0, lock.kind);
                found.extend(places(&lock.place).filter(excludes).map(|at| (*id, *owner, at, has[at].1)));
            }
        }
        found
    }

    /// Returns the conflicting locks that are certainly still held.
    pub(super) fn certain_conflicts(&self, asked: Asked<'_>, now: Time) -> Vec<Obstacle> {
        let mut found = self.conflicting_locks(asked);
        found.retain(|(id, ..)| self.is_certain(&self.holders[id], now));
        found
    }

    pub(super) fn host(&self, holder: FileId) -> &str {
        self.holders.get(&holder).map_or("an unknown holder", |holder| &holder.host)
    }
}

fn places(place: &LockPlace) -> std::ops::Range<usize> {
    match place.whole {
        true => BYTES..PLACES,
        false => place.from as usize..place.to.min(BYTES as u64 - 1) as usize + 1,
    }
}

fn strength(kind: LockKind) -> u8 {
    match kind {
        LockKind::Free => 0,
        LockKind::Shared => 1,
        LockKind::Exclusive => 2,
    }
}

/// Returns whether two programs cannot hold these locks at the same time.
pub(super) fn excludes(one: LockKind, other: LockKind) -> bool {
    strength(one) + strength(other) > 2 && one != LockKind::Free && other != LockKind::Free
}
