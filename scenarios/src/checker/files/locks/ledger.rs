//! Tracks, byte by byte, which locks each program certainly holds: from the response until the release is
//! requested, and no longer than the holder's pack lives.

use std::collections::BTreeMap;

use cairn_core::id::FileId;
use cairn_core::message::{Lock, LockKind, LockPlace};
use cairn_core::time::{Span, Time};

/// The number of individually locked bytes of a file. The last one stands for all that follow.
pub(super) const BYTES: usize = 12;
/// One more slot stands for the whole file, as locked by `flock`.
const SLOTS: usize = BYTES + 1;

/// The lock that a program holds in each slot, and since when.
type Slots = [(LockKind, Time); SLOTS];

/// A client with a pack, and the locks of the programs that it acts for.
#[derive(Debug)]
struct Holder {
    host: String,
    /// By file and owner.
    slots: BTreeMap<(FileId, u64), Slots>,
    /// The master has heard from the holder at or after this time.
    last_contact: Time,
    /// Set when another holder acquired a lock that this one had not released, which means that its pack had
    /// ended.
    lost: Option<(Time, String)>,
}

/// The locks granted to all holders.
#[derive(Debug)]
pub(super) struct Ledger {
    holders: BTreeMap<FileId, Holder>,
    /// A pack certainly lives this long after the master has heard from its client.
    pack_lifetime: Span,
    /// The last jump of a master's clock, which voids that guarantee.
    pub(super) last_clock_jump: Option<Time>,
}

/// A request for a lock, and when it was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct LockRequest<'a> {
    pub(super) at: Time,
    pub(super) holder: FileId,
    pub(super) file: FileId,
    pub(super) lock: &'a Lock,
}

/// A conflicting lock: holder, owner, slot, and since when it is held.
pub(super) type Conflict = (FileId, u64, usize, Time);

impl Ledger {
    pub(super) fn new(pack_lifetime: Span) -> Ledger {
        Ledger { holders: BTreeMap::new(), pack_lifetime, last_clock_jump: None }
    }

    pub(super) fn on_holder_started(&mut self, holder: FileId, host: &str, requested_at: Time) {
        let new =
            Holder { host: host.to_owned(), slots: BTreeMap::new(), last_contact: requested_at, lost: None };
        self.holders.insert(holder, new);
    }

    /// Forgets a holder whose state is no longer certain.
    pub(super) fn forget(&mut self, holder: FileId) {
        self.holders.remove(&holder);
    }

    fn is_certain(&self, holder: &Holder, now: Time) -> bool {
        now < holder.last_contact + self.pack_lifetime
            && self.last_clock_jump.is_none_or(|jumped| jumped < holder.last_contact)
    }

    /// Records a request. From now on the program may hold no more in that range than it requested.
    pub(super) fn on_request(&mut self, request: LockRequest<'_>) {
        let Some(holder) = self.holders.get_mut(&request.holder) else { return };
        let Some(slots) = holder.slots.get_mut(&(request.file, request.lock.owner)) else { return };
        for slot in slots_of(&request.lock.place) {
            if strength(request.lock.kind) < strength(slots[slot].0) {
                slots[slot].0 = request.lock.kind;
            }
        }
    }

    /// Records a granted lock, and checks it for conflicts.
    pub(super) fn on_granted(&mut self, request: LockRequest<'_>, now: Time) -> Result<(), String> {
        self.check_alive(request.holder, request.at, "got a lock")?;
        let LockRequest { at, holder: id, file, lock } = request;
        let Some(holder) = self.holders.get_mut(&id) else { return Ok(()) };
        holder.last_contact = holder.last_contact.max(at);
        let slots = holder.slots.entry((file, lock.owner)).or_insert([(LockKind::Free, now); SLOTS]);
        slots_of(&lock.place).for_each(|slot| slots[slot] = (lock.kind, now));
        let host = holder.host.clone();
        let is_certain = self.is_certain(&self.holders[&id], now);
        for (other, _, slot, since) in self.conflicting_locks(request) {
            let other_holder = &self.holders[&other];
            if is_certain && self.is_certain(other_holder, now) {
                let range_name =
                    if slot == BYTES { "the whole file".to_owned() } else { format!("byte {slot}") };
                return Err(format!(
                    "{host} got {:?} on {file}, but {} has held a conflicting lock on {range_name} since {since:?}",
                    lock.kind, other_holder.host
                ));
            }
            if since < at
                && let Some(other_holder) = self.holders.get_mut(&other)
            {
                other_holder.lost.get_or_insert_with(|| (now, host.clone()));
            }
        }
        Ok(())
    }

    /// Checks a success that requires the holder's pack to be alive.
    pub(super) fn check_alive(&self, holder: FileId, requested_at: Time, action: &str) -> Result<(), String> {
        match self.holders.get(&holder) {
            Some(Holder { host, lost: Some((at, successor)), .. }) if *at < requested_at => Err(format!(
                "{host} {action} after its locks had ended and {successor} had acquired one of them"
            )),
            _ => Ok(()),
        }
    }

    /// Checks the master's report that a pack has ended.
    pub(super) fn check_expired(&self, holder: FileId, now: Time) -> Result<(), String> {
        match self.holders.get(&holder).filter(|holder| self.is_certain(holder, now)) {
            Some(Holder { host, last_contact, .. }) => {
                let silent = now.since(*last_contact).as_ms();
                Err(format!("{host} lost its locks, but contacted the master at most {silent} ms ago"))
            }
            None => Ok(()),
        }
    }

    /// Returns the locks granted to others that conflict with this one.
    fn conflicting_locks(&self, request: LockRequest<'_>) -> Vec<Conflict> {
        let LockRequest { holder, file, lock, .. } = request;
        let mut conflicts = Vec::new();
        for (id, other) in &self.holders {
            let others = other.slots.iter().filter(|((locked_file, owner), _)| {
                *locked_file == file && (*id, *owner) != (holder, lock.owner)
            });
            for ((_, owner), slots) in others {
                let excludes = |slot: &usize| excludes(slots[*slot].0, lock.kind);
                conflicts.extend(
                    slots_of(&lock.place).filter(excludes).map(|slot| (*id, *owner, slot, slots[slot].1)),
                );
            }
        }
        conflicts
    }

    /// Returns the conflicting locks that are certainly still held.
    pub(super) fn certain_conflicts(&self, request: LockRequest<'_>, now: Time) -> Vec<Conflict> {
        let mut conflicts = self.conflicting_locks(request);
        conflicts.retain(|(id, ..)| self.is_certain(&self.holders[id], now));
        conflicts
    }

    pub(super) fn host(&self, holder: FileId) -> &str {
        self.holders.get(&holder).map_or("an unknown holder", |holder| &holder.host)
    }
}

fn slots_of(range: &LockPlace) -> std::ops::Range<usize> {
    if range.whole { BYTES..SLOTS } else { range.from as usize..range.to.min(BYTES as u64 - 1) as usize + 1 }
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
