//! Whether this log is the one that the cluster obeyed last. A master that was started on an older copy of its directory (a
//! snapshot that was rolled back, a wrong path) knows nothing of what was stored since, and must not judge it.
//!
//! Each chunkserver remembers how far the log was that it obeyed. One that obeyed a log with which this one has nothing in common
//! from some point on speaks against it, one that obeyed this log speaks for it; with more voices against it than for it, this
//! master gives no orders and serves nobody. A single chunkserver that comes from a copied cluster stops no master.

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

/// Clocks that differ by more are wrong.
const AHEAD_MS: u64 = 10 * 60 * 1000;

/// What chunkservers say of this log.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Witnesses {
    /// Whether each of them speaks for it. Who never obeyed anybody says nothing.
    voices: BTreeMap<ServerId, bool>,
    /// Why this master serves nobody, if it does not.
    outdated: Option<String>,
    /// When this master started, the cluster had chunkservers, and none of them has registered yet.
    awaited: bool,
    /// Whether a chunkserver obeyed this log since the process began.
    was_obeyed: bool,
    /// Another cluster, whose chunkservers have asked for this master.
    foreign: Option<ClusterId>,
    /// The newest chunk that another log gave out in whose place this one was accepted.
    outranked: ChunkId,
    pub(super) returned: Returned,
}

impl Witnesses {
    /// Why this master serves nobody, if it does not.
    pub(in crate::master) fn outdated(&self) -> Option<&str> {
        self.outdated.as_deref()
    }

    /// Whether a chunkserver speaks against this log.
    pub(in crate::master) fn is_against(&self, server: ServerId) -> bool {
        self.voices.get(&server) == Some(&false)
    }

    /// Whether a chunkserver obeyed this log since the process began.
    pub(in crate::master) fn was_obeyed(&self) -> bool {
        self.was_obeyed
    }

    /// Another cluster, whose chunkservers have asked for this master.
    pub(in crate::master) fn foreign(&self) -> Option<ClusterId> {
        self.foreign
    }

    /// A chunkserver of another cluster asked for this master.
    pub(in crate::master) fn on_foreign(&mut self, cluster: ClusterId) {
        self.foreign = Some(cluster);
    }

    pub(in crate::master) fn len(&self) -> usize {
        self.voices.len()
    }

    /// A master begins to lead. `has_witnesses`: its log knows of chunkservers. `is_agreed`: other masters have the same log.
    pub(in crate::master) fn begin(&mut self, has_witnesses: bool, is_agreed: bool) {
        self.awaited = has_witnesses && !is_agreed && !self.was_obeyed;
    }

    /// Another master leads.
    pub(in crate::master) fn end(&mut self) {
        *self = Witnesses { was_obeyed: self.was_obeyed, ..Witnesses::default() };
    }

    /// Who is gone has no say any more; who is not obeyed by this master never was here.
    pub(in crate::master) fn forget_gone(&mut self, is_here: impl Fn(ServerId) -> bool) {
        self.voices.retain(|server, speaks_for| !*speaks_for || is_here(*server));
    }

    /// A chunkserver was admitted, whatever it remembers.
    pub(in crate::master) fn on_admitted(&mut self) {
        (self.awaited, self.was_obeyed) = (false, true);
    }

    fn are_against(&self) -> bool {
        let against = self.voices.values().filter(|speaks_for| !**speaks_for).count();
        against * 2 > self.voices.len()
    }
}

impl Master {
    /// Takes a chunkserver's word when it registers. Returns why its registration is declined, if it is.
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
            false => format!("{server} at {address} has obeyed it up to record {}", obeyed.index),
        };
        self.weigh(server, knows, &what, fx);
        if knows {
            return None;
        }
        reached!("witnesses.another_log");
        if self.witnesses.outdated().is_none() {
            let text = format!(
                "{server} at {address} obeyed a master with another log of this cluster, up to record {}: was its directory or the \
                 master's copied? What it has is compared with this log; what this log does not know is left alone",
                obeyed.index
            );
            fx.note(Level::Alarm, text);
        }
        self.witnesses.outdated.clone()
    }

    /// Whether a position is of a longer log in whose place an operator has this one go on, though it seems to have begun since: its master's
    /// clock was ahead. Once users are served, only if that is plain, and the clock of this one is not behind its own log.
    fn was_ahead(&self, now: Time, obeyed: LogPosition) -> bool {
        let wall = self.wall.at(now);
        let is_accepted = self.catalog.adopted().is_some_and(|at| at <= wall);
        self.catalog.is_newly_accepted() || is_accepted && obeyed.began.0 > wall.0.saturating_add(AHEAD_MS)
    }

    /// A chunkserver has a chunk that only another log can have given out. One in whose place this one was accepted: it goes on behind that.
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

    /// No id may be given out that another log has.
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

    /// Once most chunkservers have told what they have, no other log is one that was there before this one was accepted: it speaks against it.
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

    /// A chunkserver has what only a longer log can have given out.
    pub(in crate::master) fn hear_of_unknown(&mut self, server: ServerId, what: &str, fx: &mut Fx) {
        if self.witnesses.voices.get(&server) != Some(&false) {
            fx.note(
                Level::Alarm,
                format!("{server} has {what}, which this log does not know: it is left alone"),
            );
            self.weigh(server, false, &format!("{server} has {what}"), fx);
        }
    }

    /// A chunkserver has told all that it has. Who has nothing unknown speaks for this log, unless it obeyed another one.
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
                "this master's directory is an older copy (a backup, a snapshot, a wrong path): the cluster's log was longer, {what}. \
                 Nothing was changed. Stop this master and start it with the right directory; to go on with this one all the \
                 same, and without what was stored since, start it once with --accept-backup"
            );
            fx.note(Level::Alarm, reason.clone());
            self.witnesses.outdated = Some(reason);
        } else if !are_against && self.witnesses.outdated.take().is_some() {
            fx.note(Level::Info, "most chunkservers obeyed this log: it is served after all");
        }
    }

    /// Whether this log may still turn out to be an older copy: what it would be asked to change, or tell, could be wrong. Chunkservers
    /// that belong to the cluster are waited for no longer than until they would count as dead.
    pub(in crate::master) fn awaits_witness(&self, now: Time, since: Time) -> bool {
        self.witnesses.awaited && now < since + ms(self.config.dead_after_ms)
    }

    /// Whether a request is answered before a chunkserver has confirmed that the log is the right one.
    pub(in crate::master) fn is_served_early(&self, body: &MasterRequest) -> bool {
        match body.rules().early {
            Early::No => false,
            Early::Yes => true,
            Early::UnlessOutdated => self.witnesses.outdated().is_none(),
            Early::WithoutServers => self.awaits_first_server(),
        }
    }
}
