//! Stale reads: how old a response may be, and which master serves reads while there is no leader.

use cairn_core_types::id::Address;
use cairn_core_types::message::UNBOUNDED_STALENESS;
use cairn_core_types::time::{Span, Time};

/// How long to use a fallback master before searching for a leader again.
const FALLBACK_TTL: Span = Span::from_ms(30_000);

/// The client's state for stale reads.
#[derive(Debug, Default)]
pub(crate) struct Staleness {
    /// When the client's last change completed. Stale reads must include its own changes.
    last_change: Option<Time>,
    fallback: Option<Fallback>,
    /// The age of the oldest response accepted while there was no leader.
    pub(crate) oldest_ms: Option<u64>,
}

/// The master with the newest catalog among those that reported no leader.
#[derive(Debug)]
struct Fallback {
    master: Address,
    /// The age of its catalog at time `at`.
    age_ms: u64,
    at: Time,
    /// The client searches for a leader until this time.
    usable_from: Time,
}

impl Fallback {
    fn age_ms(&self, now: Time) -> u64 {
        self.age_ms.saturating_add(now.since(self.at).as_ms())
    }
}

impl Staleness {
    pub(super) fn on_changed(&mut self, now: Time) {
        self.last_change = Some(now);
    }

    /// Records that a master has no leader and a catalog of age `age_ms`. `search_time` is the time needed to
    /// try all masters.
    pub(super) fn on_leaderless_reply(
        &mut self,
        now: Time,
        master: &Address,
        age_ms: u64,
        search_time: Span,
    ) {
        let current = self.fallback.take().filter(|fallback| now < fallback.usable_from + FALLBACK_TTL);
        let usable_from = current.as_ref().map_or(now + search_time, |fallback| fallback.usable_from);
        let fresher = current.filter(|fallback| fallback.master != *master && fallback.age_ms(now) <= age_ms);
        self.fallback =
            fresher.or_else(|| Some(Fallback { master: master.clone(), age_ms, at: now, usable_from }));
    }

    /// Drops the fallback: after a sufficiently fresh response (`None`), or if it is `master`, which stopped
    /// serving.
    pub(super) fn forget(&mut self, master: Option<&Address>) {
        self.fallback.take_if(|fallback| master.is_none_or(|master| fallback.master == *master));
    }

    /// Returns the fallback master, if one is in use, and the age of its catalog.
    pub(super) fn usable_fallback(&self, now: Time) -> Option<(&Address, u64)> {
        let fallback = self.fallback.as_ref()?;
        (fallback.usable_from..fallback.usable_from + FALLBACK_TTL)
            .contains(&now)
            .then(|| (&fallback.master, fallback.age_ms(now)))
    }

    /// Returns the `stale_ms` for a request to `master`, given the configured limit. For the fallback master,
    /// also returns the age of its catalog.
    pub(super) fn staleness_for(&self, now: Time, master: &Address, permitted_ms: u64) -> (u64, Option<u64>) {
        match self.usable_fallback(now) {
            Some((fallback_master, age_ms)) if fallback_master == master => {
                (UNBOUNDED_STALENESS, Some(age_ms))
            }
            _ => (
                self.last_change
                    .map_or(UNBOUNDED_STALENESS, |at| now.since(at).as_ms())
                    .clamp(1, permitted_ms),
                None,
            ),
        }
    }
}
