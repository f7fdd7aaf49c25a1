//! Two histories: an operator had one master go on without the others (`--accept-backup`), which were not lost but out of reach.
//!
//! Where users were served all the time, from before that word was given, it was a mistake: that group goes on, and the other master ends, with all
//! that it has. Where nobody can say so, neither serves until a person has chosen. Nothing is removed either way.

use alloc::format;
use alloc::string::String;

use super::actions::Actions;
use super::letters::Letter;
use super::peers::Stand;
use super::{Group, View};
use crate::id::Address;
use crate::machine::Level;
use crate::master::levels;
use crate::message::LogPosition;
use crate::reached;
use crate::time::{Span, Time, UnixMs};

/// Users who were not served for less than this had no time to take the masters for lost.
const PAUSE: Span = Span::from_ms(60_000);

/// What is known of another history of this cluster.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Contest {
    /// Since when the group of this master has been served without a long pause, and until when.
    served: Option<(Time, Time)>,
    /// Others serve the cluster though this master goes on without them: where one is, and how far they are.
    rival: Option<(Address, LogPosition)>,
    /// The master that was told last that it went on by mistake.
    overruled: Option<Address>,
}

impl Contest {
    /// Users are served now, as far as this master knows.
    pub(super) fn on_served(&mut self, now: Time) {
        self.served = Some(match self.served {
            Some((since, last)) if now < last + PAUSE => (since, now),
            _ => (now, now),
        });
    }

    /// For how long users have been served.
    pub(super) fn served_ms(&self, now: Time) -> u64 {
        self.served.filter(|(_, last)| now < *last + PAUSE).map_or(0, |(since, _)| now.since(since).as_ms())
    }

    /// Another master of the group remembers more than this one, which may have been started since.
    pub(super) fn hear_served(&mut self, now: Time, ms: u64) {
        if let Some((since, last)) = &mut self.served
            && now < *last + PAUSE
        {
            *since = (*since).min(now - Span::from_ms(ms));
        }
    }
}

impl Group {
    /// Whether users are served, by this master or by the leader that it follows.
    pub(in crate::master) fn is_served(&self, view: View<'_>) -> bool {
        let leader = self.consensus.standing().leader;
        let leads = |(master, _, stand): (u64, &Address, &Stand)| master == leader && stand.serves;
        self.serves(view) || self.follows(view.now) && self.roll.stands.heard(view.now).any(leads)
    }

    /// Whether this master's group was served all the time since before `adopted`, when another one was told to go on without it.
    fn was_served_since(&self, view: View<'_>, adopted: Option<UnixMs>) -> bool {
        let began = view.at.0.saturating_sub(self.contest.served_ms(view.now));
        self.is_served_lately(view) && adopted.is_some_and(|adopted| began <= adopted.0)
    }

    /// Whether users were served until a moment ago.
    pub(super) fn is_served_lately(&self, view: View<'_>) -> bool {
        self.contest.served_ms(view.now) > 0
    }

    /// Another master says where it stands. Returns whether that is settled: this one is to end, or the other is.
    pub(super) fn compare_histories(
        &mut self,
        view: View<'_>,
        (from, address): (u64, &Address),
        stand: &Stand,
        out: &mut Actions,
    ) -> bool {
        let own = view.catalog.adopted();
        if own > stand.adopted && stand.serves && !view.catalog.masters().contains_key(&from) {
            if let Some(position) = stand.decided {
                self.contest.rival = Some((address.clone(), position));
            }
            return false;
        }
        let lacks = |position| !self.log_has_come_by(view, position);
        if self.adopts || stand.adopted <= own || !stand.decided.is_some_and(lacks) {
            return false;
        }
        if self.was_served_since(view, stand.adopted) {
            self.overrule(view, (from, address), stand, out);
            return true;
        }
        if !stand.serves || self.is_served_lately(view) {
            return false;
        }
        reached!("group.given_up");
        let reason = super::diagnosis::given_up(address, stand.adopted);
        out.note(Level::Alarm, reason.clone());
        out.halt(reason, false);
        true
    }

    /// Tells a master that went on without this group that the group was there all the time.
    fn overrule(
        &mut self,
        view: View<'_>,
        (from, address): (u64, &Address),
        stand: &Stand,
        out: &mut Actions,
    ) {
        if self.level_of(from) >= Some(levels::JOINED)
            && let Some(position) = view.catalog.position()
        {
            self.write_at(view, address, from, Letter::Overruled(position), out);
        }
        if self.contest.overruled.as_ref() != Some(address) {
            reached!("group.overrules");
            self.contest.overruled = Some(address.clone());
            let when = stand.adopted.map_or_else(String::new, |at| format!(" at {at}"));
            out.note(
                Level::Alarm,
                format!(
                    "the master at {address} was told{when} to go on without the others (--accept-backup), which served all the time: it is to \
                     end. What was stored through it since is in its directory alone; start it on an empty one to have it back"
                ),
            );
        }
    }

    /// The others were there all the time, and are at this position: an operator had this master go on by mistake.
    pub(super) fn on_overruled(
        &mut self,
        view: View<'_>,
        address: &Address,
        theirs: LogPosition,
        out: &mut Actions,
    ) {
        if view.catalog.adopted().is_none() || view.catalog.has_masters() {
            return;
        }
        reached!("group.overruled");
        let reason = self.two_histories(view, address, theirs);
        out.note(Level::Alarm, reason.clone());
        out.halt(reason, false);
    }

    /// Why this master does not serve though an operator had it go on alone, if others serve.
    pub(super) fn rivalry(&self, view: View<'_>) -> Option<String> {
        let (address, theirs) = self.contest.rival.as_ref()?;
        Some(self.two_histories(view, address, *theirs))
    }

    /// What each history has that the other lacks, and what to do.
    fn two_histories(&self, view: View<'_>, address: &Address, theirs: LogPosition) -> String {
        let (parted, when) = view.catalog.parted_at().unwrap_or_default();
        let own = view.catalog.applied().saturating_sub(parted);
        let others = theirs.index.saturating_sub(parted);
        format!(
            "the masters that this one was to go on without (--accept-backup, {when}) serve the cluster, as the one at {address} shows: this one has \
             {own} changes since then that they lack, and they have {others} that it lacks. Nothing was removed. To keep theirs, start this one \
             on an empty directory; to keep this one's, stop them, and start it once with --accept-backup"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Span::from_ms(seconds * 1_000)
    }

    #[test]
    fn an_election_does_not_interrupt_service_and_an_hour_does() {
        let mut contest = Contest::default();
        assert_eq!(contest.served_ms(at(5)), 0);
        [10, 20, 75].into_iter().for_each(|seconds| contest.on_served(at(seconds)));
        assert_eq!((contest.served_ms(at(100)), contest.served_ms(at(136))), (90_000, 0));
        contest.on_served(at(3_700));
        assert_eq!(contest.served_ms(at(3_701)), 1_000);
    }

    #[test]
    fn who_was_started_since_learns_from_the_others_how_long_it_has_been() {
        let mut contest = Contest::default();
        contest.hear_served(at(100), 50_000);
        assert_eq!(contest.served_ms(at(100)), 0, "nobody is served any more");
        contest.on_served(at(100));
        contest.hear_served(at(101), 50_000);
        contest.hear_served(at(102), 1_000);
        assert_eq!(contest.served_ms(at(102)), 51_000);
    }
}
