//! Answers of some age: how old they may be, and whose are taken while no master leads.

use crate::id::Address;
use crate::message::ANY_AGE;
use crate::time::{Span, Time};

/// When nobody has been found to lead, the others are asked again after this time.
const HOLDS: Span = Span::from_ms(30_000);

/// What a client knows of that.
#[derive(Debug, Default)]
pub(in crate::client) struct Staleness {
    /// When its last change ended: it sees what it did itself.
    changed: Option<Time>,
    offer: Option<Offer>,
    /// How old the oldest answer was that it took since no master led.
    pub(in crate::client) oldest_ms: Option<u64>,
}

/// The master with the newest catalog, of those which said that none leads.
#[derive(Debug)]
struct Offer {
    master: Address,
    /// How old that was, and when.
    age_ms: u64,
    at: Time,
    /// Until then a leader is looked for.
    taken_from: Time,
}

impl Offer {
    fn age_ms(&self, now: Time) -> u64 {
        self.age_ms.saturating_add(now.since(self.at).as_ms())
    }
}

impl Staleness {
    pub(super) fn on_changed(&mut self, now: Time) {
        self.changed = Some(now);
    }

    /// A master says that none leads, and how old its catalog is. `looks`: in this time all masters are asked.
    pub(super) fn on_behind(&mut self, now: Time, master: &Address, age_ms: u64, looks: Span) {
        let known = self.offer.take().filter(|offer| now < offer.taken_from + HOLDS);
        let taken_from = known.as_ref().map_or(now + looks, |offer| offer.taken_from);
        let newer = known.filter(|offer| offer.master != *master && offer.age_ms(now) <= age_ms);
        self.offer = newer.or_else(|| Some(Offer { master: master.clone(), age_ms, at: now, taken_from }));
    }

    /// A master has given an answer that was young enough, or this one gives none.
    pub(super) fn forget(&mut self, master: Option<&Address>) {
        self.offer.take_if(|offer| master.is_none_or(|master| offer.master == *master));
    }

    /// Who is asked for what it has, and how old that is.
    pub(super) fn source(&self, now: Time) -> Option<(&Address, u64)> {
        let offer = self.offer.as_ref()?;
        (offer.taken_from..offer.taken_from + HOLDS)
            .contains(&now)
            .then(|| (&offer.master, offer.age_ms(now)))
    }

    /// The `stale_ms` of a request to `master`, where settings permit so many; and how old the answer is, if it is older.
    pub(super) fn terms(&self, now: Time, master: &Address, permitted_ms: u64) -> (u64, Option<u64>) {
        match self.source(now) {
            Some((source, age_ms)) if source == master => (ANY_AGE, Some(age_ms)),
            _ => (self.changed.map_or(ANY_AGE, |at| now.since(at).as_ms()).clamp(1, permitted_ms), None),
        }
    }
}
