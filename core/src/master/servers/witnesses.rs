//! Verifies that this master's log is the one that the cluster followed last. A master that starts from an
//! older copy of its directory (a rolled-back disk snapshot, a wrong path) knows nothing of the data stored
//! since, and must not act on it.
//!
//! Each chunkserver remembers the log position of its last known leader. A server that followed this log
//! votes for it, and one that followed a diverging log votes against it. With more votes against than for,
//! this master sends no orders and serves no requests. A single chunkserver from a cloned cluster therefore
//! cannot stop a master.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};

use super::rivals::Returned;
use crate::config::ms;
use crate::id::{Address, ChunkId, ClusterId, ServerId};
use crate::machine::Level;
use crate::master::Master;
use crate::master::catalog::Rules;
use crate::master::command::Change;
use crate::master::machine::{Fx, Phase};
use crate::message::{LogPosition, MasterRequest};
use crate::reached;
use crate::requests::Early;
use crate::time::Time;

/// A clock that is further ahead than this is certainly wrong.
const AHEAD_MS: u64 = 10 * 60 * 1000;

/// The chunkservers' votes on whether this log is authoritative.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Witnesses {
    /// Whether each server votes for this log. A server that never followed a leader abstains until its block
    /// report is complete.
    voices: BTreeMap<ServerId, bool>,
    /// If this log is considered outdated, the reason. The master then serves no requests.
    outdated: Option<String>,
    /// Whether the cluster had chunkservers when this master started, and none has registered yet.
    awaited: bool,
    /// Whether a chunkserver has followed this log since the process started.
    was_obeyed: bool,
    /// Another cluster whose chunkservers have tried to register here.
    foreign: Option<ClusterId>,
    /// The highest chunk id issued by a log that this accepted one replaced.
    outranked: ChunkId,
    pub(super) returned: Returned,
}

impl Witnesses {
    /// Returns the reason why this log is considered outdated, if it is.
    pub(in crate::master) fn outdated(&self) -> Option<&str> {
        self.outdated.as_deref()
    }

    /// Returns whether a chunkserver votes against this log.
    pub(in crate::master) fn is_against(&self, server: ServerId) -> bool {
        self.voices.get(&server) == Some(&false)
    }

    /// Returns whether a chunkserver has followed this log since the process started.
    pub(in crate::master) fn was_obeyed(&self) -> bool {
        self.was_obeyed
    }

    /// Returns another cluster whose chunkservers have tried to register here.
    pub(in crate::master) fn foreign(&self) -> Option<ClusterId> {
        self.foreign
    }

    /// Records that a chunkserver of another cluster tried to register.
    pub(in crate::master) fn on_foreign(&mut self, cluster: ClusterId) {
        self.foreign = Some(cluster);
    }

    pub(in crate::master) fn len(&self) -> usize {
        self.voices.len()
    }

    /// Starts a leadership term. `has_witnesses` means that the log lists chunkservers, and `is_agreed` that
    /// other masters have the same log.
    pub(in crate::master) fn begin(&mut self, has_witnesses: bool, is_agreed: bool) {
        self.awaited = has_witnesses && !is_agreed && !self.was_obeyed;
    }

    /// Resets the votes when this master steps down.
    pub(in crate::master) fn end(&mut self) {
        *self = Witnesses { was_obeyed: self.was_obeyed, ..Witnesses::default() };
    }

    /// Discards the supporting votes of removed servers. Opposing votes stay, because their servers may never
    /// have been admitted.
    pub(in crate::master) fn forget_gone(&mut self, is_here: impl Fn(ServerId) -> bool) {
        self.voices.retain(|server, speaks_for| !*speaks_for || is_here(*server));
    }

    /// Records that a chunkserver was admitted, whichever log it followed.
    pub(in crate::master) fn on_admitted(&mut self) {
        (self.awaited, self.was_obeyed) = (false, true);
    }

    fn are_against(&self) -> bool {
        let against = self.voices.values().filter(|speaks_for| !**speaks_for).count();
        against * 2 > self.voices.len()
    }
}

impl Master {
    /// Counts the vote of a registering chunkserver. Returns the reason to decline it, if there is one.
    pub(in crate::master) fn hear_witness(
        &mut self,
        now: Time,
        (server, address): (ServerId, &Address),
        obeyed: Option<LogPosition>,
        fx: &mut Fx,
    ) -> Option<String> {
        let obeyed = obeyed?;
        let knows = self.catalog.has_come_by(obeyed) || self.was_ahead(now, obeyed);
        let what = match knows {
            true => String::new(),
            false => format!("{server} at {address} has followed it up to record {}", obeyed.index),
        };
        self.weigh(server, knows, &what, fx);
        if knows {
            return None;
        }
        reached!("witnesses.another_log");
        if self.witnesses.outdated().is_none() {
            let text = format!(
                "{server} at {address} followed a master with another log of this cluster, up to \
            record {}: was its directory or the master's copied? Its replicas are compared \
            with this log; those that this log does not know are left alone",
                obeyed.index
            );
            fx.note(Level::Alarm, text);
        }
        self.witnesses.outdated.clone()
    }

    /// Returns whether a position belongs to a longer log that this accepted one replaced, although it seems
    /// to have started later because its master's clock was ahead. Once clients are being served, this is
    /// assumed only if the skew is obvious and this master's clock is not behind its own log.
    fn was_ahead(&self, now: Time, obeyed: LogPosition) -> bool {
        let wall = self.wall.at(now);
        let is_accepted = self.catalog.adopted().is_some_and(|at| at <= wall);
        self.catalog.is_newly_accepted() || is_accepted && obeyed.began.0 > wall.0.saturating_add(AHEAD_MS)
    }

    /// Handles a reported chunk whose id only another log can have issued. If this log was just accepted in
    /// place of that one, it skips past the id.
    pub(in crate::master) fn hear_of_later(
        &mut self,
        now: Time,
        server: ServerId,
        chunk: ChunkId,
        fx: &mut Fx,
    ) {
        if !self.catalog.is_newly_accepted() {
            return self.hear_of_unknown(server, &chunk.to_string(), fx);
        }
        self.witnesses.outranked = self.witnesses.outranked.max(chunk);
        self.leap_behind_outranked(now);
    }

    /// Skips past the chunk ids that the replaced log issued, so that none is reused.
    pub(in crate::master) fn leap_behind_outranked(&mut self, now: Time) {
        let next = self.catalog.next_chunk();
        if self.witnesses.outranked >= next
            && !self.group.proposes(|change| matches!(change, Change::Accept { .. }))
        {
            reached!("witnesses.outranked");
            let drawn = self.catalog.leap_behind(self.witnesses.outranked, self.rng.u64());
            self.propose(now, Change::Accept { drawn });
        }
    }

    /// Finalizes `--accept-backup` once a majority of the chunkservers has reported. From then on, evidence
    /// of another log counts as a vote against this one.
    pub(in crate::master) fn settle_acceptance(&mut self, now: Time) {
        let Phase::Ready { since } = self.phase else { return };
        if !self.catalog.is_newly_accepted() || self.may_lead_alone(now).is_err() {
            return;
        }
        let known = self.catalog.places().count();
        let told =
            self.catalog.places().filter(|(server, _)| self.chunks.locations.has_told_all(*server)).count();
        let is_late = now >= since + ms(self.config.dead_after_ms);
        let is_settled = told * 2 > known || is_late;
        if is_settled
            && !self.group.proposes(|change| matches!(change, Change::Accept { .. } | Change::Raise { .. }))
        {
            let Rules { level, clients } = self.catalog.rules();
            self.propose(now, Change::Raise { level, clients });
        }
    }

    /// Counts a vote against this log, because a chunkserver has a replica that only a longer log can
    /// explain.
    pub(in crate::master) fn hear_of_unknown(&mut self, server: ServerId, what: &str, fx: &mut Fx) {
        if self.witnesses.voices.get(&server) != Some(&false) {
            fx.note(
                Level::Alarm,
                format!("{server} has {what}, which this log does not know: it is left alone"),
            );
            self.weigh(server, false, &format!("{server} has {what}"), fx);
        }
    }

    /// Handles a complete block report. A server without unknown replicas votes for this log, unless it
    /// followed another one.
    pub(in crate::master) fn hear_of_all(&mut self, server: ServerId, fx: &mut Fx) {
        if !self.witnesses.voices.contains_key(&server) {
            self.weigh(server, true, "", fx);
        }
    }

    pub(super) fn weigh(&mut self, server: ServerId, speaks_for: bool, what: &str, fx: &mut Fx) {
        self.witnesses.voices.insert(server, speaks_for);
        let are_against = self.witnesses.are_against();
        if are_against && self.witnesses.outdated.is_none() {
            let reason = format!(
                "this master's directory is an older copy (a backup, a snapshot, a wrong path): the \
            cluster's log was longer, {what}. Nothing was changed. Stop this master and start \
            it with the right directory; to continue with this one anyway, and lose what was \
            stored since, start it once with --accept-backup"
            );
            fx.note(Level::Alarm, reason.clone());
            self.witnesses.outdated = Some(reason);
        } else if !are_against && self.witnesses.outdated.take().is_some() {
            fx.note(Level::Info, "at least half of the chunkservers followed this log: it is served after all");
        }
    }

    /// Returns whether this log may still turn out to be an older copy, in which case responses and changes
    /// could be wrong. The master waits for a chunkserver for at most `dead_after_ms`.
    pub(in crate::master) fn awaits_witness(&self, now: Time, since: Time) -> bool {
        self.witnesses.awaited && now < since + ms(self.config.dead_after_ms)
    }

    /// Returns whether a request may be served before a chunkserver has confirmed this log.
    pub(in crate::master) fn is_served_early(&self, body: &MasterRequest) -> bool {
        match body.rules().early {
            Early::No => false,
            Early::Yes => true,
            Early::UnlessOutdated => self.witnesses.outdated().is_none(),
            Early::WithoutServers => self.awaits_first_server(),
        }
    }
}
