//! Verifies that this master's log is the one that the cluster followed last. A master that starts from an
//! older copy of its directory (a rolled-back disk snapshot, a wrong path) knows nothing of the data stored
//! since, and must not act on it.
//!
//! Each chunkserver remembers the log position of its last known leader. A server that followed this log
//! votes for it, and one that followed a diverging log votes against it. With more votes against than for,
//! this master sends no orders and serves no requests. A single chunkserver from a cloned cluster therefore
//! cannot stop a master.

mod diverged;
pub(super) mod hold;
mod readiness;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};

use self::diverged::ReturnedServers;
use crate::cluster::Cluster;
use crate::context::outbox::Outbox;
use crate::context::{Context, Phase};
use crate::raft::RaftNode;
use crate::servers::Registration;
use cairn_core_catalog::Rules;
use cairn_core_catalog::command::Change;
use cairn_core_types::config::ms;
use cairn_core_types::id::{ChunkId, ClusterId, ServerId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::LogPosition;
use cairn_core_types::reached;

/// A clock that is further ahead than this is certainly wrong.
const MAX_CLOCK_LEAD_MS: u64 = 10 * 60 * 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogVote {
    Supports,
    Opposes,
}

/// The chunkservers' votes on whether this log is authoritative.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct LogAuthorityVotes {
    /// Whether each server votes for this log. A server that never followed a leader abstains until its block
    /// report is complete.
    votes_by_server: BTreeMap<ServerId, bool>,
    /// If this log is considered outdated, the reason. The master then serves no requests.
    outdated: Option<String>,
    /// Whether the cluster had chunkservers when this master started, and none has registered yet.
    awaits_witness: bool,
    /// Whether a chunkserver has followed this log since the process started.
    was_followed: bool,
    /// Another cluster whose chunkservers have tried to register here.
    foreign: Option<ClusterId>,
    /// The highest chunk id issued by a log that this accepted one replaced.
    replaced_max_chunk: ChunkId,
    returned: ReturnedServers,
}

/// What skipping the chunk ids of another log borrows from the rest of the master.
pub(crate) struct HistoryEnv<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) raft: &'a RaftNode,
    pub(crate) cluster: &'a mut Cluster,
}

impl LogAuthorityVotes {
    /// Returns the reason why this log is considered outdated, if it is.
    pub(crate) fn outdated(&self) -> Option<&str> {
        self.outdated.as_deref()
    }

    /// Returns whether a chunkserver votes against this log.
    pub(crate) fn votes_against(&self, server: ServerId) -> bool {
        self.votes_by_server.get(&server) == Some(&false)
    }

    /// Returns whether a chunkserver has followed this log since the process started.
    pub(crate) fn was_followed(&self) -> bool {
        self.was_followed
    }

    /// Returns whether the log lists chunkservers and none has registered with this process. The agreement of
    /// the other masters does not count, because their disks may have been rolled back too.
    pub(crate) fn has_seen_no_server(&self, cx: &Context) -> bool {
        !self.was_followed && cx.catalog.places().next().is_some()
    }

    /// Returns another cluster whose chunkservers have tried to register here.
    pub(crate) fn foreign(&self) -> Option<ClusterId> {
        self.foreign
    }

    /// Records that a chunkserver of another cluster tried to register.
    pub(crate) fn on_foreign(&mut self, cluster: ClusterId) {
        self.foreign = Some(cluster);
    }

    pub(crate) fn len(&self) -> usize {
        self.votes_by_server.len()
    }

    /// Starts a leadership term. `has_witnesses` means that the log lists chunkservers, and `is_agreed` that
    /// other masters have the same log.
    pub(crate) fn begin(&mut self, has_witnesses: bool, is_agreed: bool) {
        self.awaits_witness = has_witnesses && !is_agreed && !self.was_followed;
    }

    /// Resets the votes when this master steps down.
    pub(crate) fn end(&mut self) {
        *self = LogAuthorityVotes { was_followed: self.was_followed, ..LogAuthorityVotes::default() };
    }

    /// Discards the supporting votes of removed servers. Opposing votes stay, because their servers may never
    /// have been admitted.
    pub(crate) fn forget_gone(&mut self, is_registered: impl Fn(ServerId) -> bool) {
        self.votes_by_server.retain(|server, is_supporting| !*is_supporting || is_registered(*server));
    }

    /// Records that a chunkserver was admitted, whichever log it followed.
    pub(crate) fn on_admitted(&mut self) {
        self.awaits_witness = false;
        self.was_followed = true;
    }

    fn has_majority_against(&self) -> bool {
        let against = self.votes_by_server.values().filter(|is_supporting| !**is_supporting).count();
        against * 2 > self.votes_by_server.len()
    }

    /// Counts the vote of a registering chunkserver. Returns the reason to decline it, if there is one.
    fn count_registration_vote(
        &mut self,
        cx: &Context,
        registration: &Registration,
        out: &mut Outbox,
    ) -> Option<String> {
        let Registration { server, address, .. } = registration;
        let followed = registration.last_leader_position?;
        let is_in_this_log = cx.catalog.has_passed(followed) || was_clock_ahead(cx, followed);
        let evidence = if is_in_this_log {
            String::new()
        } else {
            format!("{server} at {address} has followed it up to record {}", followed.index)
        };
        let vote = if is_in_this_log { LogVote::Supports } else { LogVote::Opposes };
        self.record_vote(*server, vote, &evidence, out);
        if is_in_this_log {
            return None;
        }
        reached!("witnesses.another_log");
        if self.outdated().is_none() {
            let text = format!(
                "{server} at {address} followed a master with another log of this cluster, up to \
            record {}: was its directory or the master's copied? Its replicas are compared \
            with this log; those that this log does not know are left alone",
                followed.index
            );
            out.note(Level::Alarm, text);
        }
        self.outdated.clone()
    }

    /// Handles a reported chunk whose id only another log can have issued. If this log was just accepted in
    /// place of that one, it skips past the id.
    pub(super) fn on_foreign_chunk_id(
        &mut self,
        env: HistoryEnv<'_>,
        server: ServerId,
        chunk: ChunkId,
        out: &mut Outbox,
    ) {
        let HistoryEnv { cx, raft, cluster } = env;
        if !cx.catalog.is_newly_accepted() {
            return self.on_unknown_replica(server, &chunk.to_string(), out);
        }
        self.replaced_max_chunk = self.replaced_max_chunk.max(chunk);
        self.skip_replaced_log_ids(cx, raft, cluster, out);
    }

    /// Skips past the chunk ids that the replaced log issued, so that none is reused.
    pub(super) fn skip_replaced_log_ids(
        &self,
        cx: &Context,
        raft: &RaftNode,
        cluster: &mut Cluster,
        out: &mut Outbox,
    ) {
        let next = cx.catalog.next_chunk();
        if self.replaced_max_chunk >= next && !raft.proposes(|change| matches!(change, Change::Accept { .. }))
        {
            reached!("witnesses.outranked");
            let drawn = cx.catalog.skip_past(self.replaced_max_chunk, cluster.rng.u64());
            out.propose(Change::Accept { drawn });
        }
    }

    /// Finalizes `--accept-backup` once a majority of the chunkservers has reported. From then on, evidence
    /// of another log counts as a vote against this one.
    pub(super) fn settle_acceptance(
        &self,
        cx: &Context,
        raft: &RaftNode,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let Phase::Ready { since } = cx.phase else { return };
        if !cx.catalog.is_newly_accepted() || self.check_may_lead(cx, raft).is_err() {
            return;
        }
        let known = cx.catalog.places().count();
        let reported =
            cx.catalog.places().filter(|(server, _)| cluster.locations.has_reported_all(*server)).count();
        let is_late = cx.now >= since + ms(cx.config.dead_after_ms);
        let is_settled = reported * 2 > known || is_late;
        if is_settled
            && !raft.proposes(|change| matches!(change, Change::Accept { .. } | Change::Raise { .. }))
        {
            let Rules { level, clients } = cx.catalog.rules();
            out.propose(Change::Raise { level, clients });
        }
    }

    /// Counts a vote against this log, because a chunkserver has a replica that only a longer log can
    /// explain.
    pub(super) fn on_unknown_replica(&mut self, server: ServerId, evidence: &str, out: &mut Outbox) {
        if self.votes_by_server.get(&server) != Some(&false) {
            out.note(
                Level::Alarm,
                format!("{server} has {evidence}, which this log does not know: it is left alone"),
            );
            self.record_vote(server, LogVote::Opposes, &format!("{server} has {evidence}"), out);
        }
    }

    /// Handles a complete block report. A server without unknown replicas votes for this log, unless it
    /// followed another one.
    pub(super) fn on_full_report(&mut self, server: ServerId, out: &mut Outbox) {
        if !self.votes_by_server.contains_key(&server) {
            self.record_vote(server, LogVote::Supports, "", out);
        }
    }

    fn record_vote(&mut self, server: ServerId, vote: LogVote, evidence: &str, out: &mut Outbox) {
        self.votes_by_server.insert(server, vote == LogVote::Supports);
        let has_majority_against = self.has_majority_against();
        if has_majority_against && self.outdated.is_none() {
            let reason = format!(
                "this master's directory is an older copy (a backup, a snapshot, a wrong path): the \
            cluster's log was longer, {evidence}. Nothing was changed. Stop this master and start \
            it with the right directory; to continue with this one anyway, and lose what was \
            stored since, start it once with --accept-backup"
            );
            out.note(Level::Alarm, reason.clone());
            self.outdated = Some(reason);
        } else if !has_majority_against && self.outdated.take().is_some() {
            out.note(
                Level::Info,
                "at least half of the chunkservers followed this log: it is served after all",
            );
        }
    }
}

/// Returns whether a position belongs to a longer log that this accepted one replaced, although it seems to
/// have started later because its master's clock was ahead. Once clients are being served, this is assumed
/// only if the skew is obvious and this master's clock is not behind its own log.
fn was_clock_ahead(cx: &Context, followed: LogPosition) -> bool {
    let wall = cx.wall.at(cx.now);
    let is_accepted = cx.catalog.adopted().is_some_and(|at| at <= wall);
    cx.catalog.is_newly_accepted()
        || is_accepted && followed.began.0 > wall.0.saturating_add(MAX_CLOCK_LEAD_MS)
}
