//! Whether this master may serve requests and give irreversible orders, and the reason if it may not.

use alloc::format;
use alloc::string::{String, ToString};

use super::LogAuthorityVotes;
use crate::context::{Context, NO_SPACE, Phase};
use crate::raft::{RaftNode, View};
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::message::MasterRequest;
use cairn_core_types::requests::BeforeLogConfirmed;
use cairn_core_types::time::Time;

impl LogAuthorityVotes {
    /// Returns whether this master may order irreversible actions: as far as it knows, its log is the
    /// authoritative one.
    pub(crate) fn is_trusted(&self, cx: &Context, raft: &RaftNode) -> bool {
        self.outdated().is_none() && self.check_may_lead(cx, raft).is_ok()
    }

    /// Returns the Raft group's read-only view of the rest of the master.
    pub(crate) fn view<'a>(&self, cx: &'a Context) -> View<'a> {
        let at = cx.wall.at(cx.now);
        let may_serve = self.may_serve(cx);
        View { now: cx.now, at, may_serve, config: &cx.config, catalog: &cx.catalog, log: &cx.log }
    }

    /// Returns `Ok` if requests are being served, otherwise the error to respond with.
    pub(crate) fn readiness(&self, cx: &Context, raft: &RaftNode) -> Result<(), MasterError> {
        match cx.phase {
            Phase::Ready { since } => match self.outdated() {
                Some(reason) => Err(MasterError::Outdated(reason.to_string())),
                None if let Err(error) = self.check_may_lead(cx, raft) => Err(error),
                None if self.awaits_log_confirmation(cx, since) => {
                    Err(MasterError::Unavailable("starting: waiting for the first chunkserver".to_string()))
                }
                None => Ok(()),
            },
            Phase::Starting if cx.log.is_full() => {
                Err(MasterError::Unavailable(format!("starting: {NO_SPACE}")))
            }
            Phase::Starting if let Some(reason) = raft.membership.unusable_log_reason() => {
                Err(MasterError::Unavailable(reason.to_string()))
            }
            Phase::Starting if cx.catalog.was_ever_replicated() && !cx.log.is_recovering() => {
                Err(MasterError::Unavailable(raft.leader_name(self.view(cx))))
            }
            Phase::Starting => {
                Err(MasterError::Unavailable("starting: reading the operation log".to_string()))
            }
            Phase::Closing | Phase::Halted => Err(MasterError::Unavailable("shutting down".to_string())),
        }
    }

    /// Returns whether this master is ready to serve, apart from what depends on the other masters.
    pub(crate) fn may_serve(&self, cx: &Context) -> bool {
        let Phase::Ready { since } = cx.phase else { return false };
        let is_trusted = self.outdated().is_none() && !self.awaits_log_confirmation(cx, since);
        is_trusted && !self.awaits_first_server(cx)
    }

    /// Checks the conditions for a leader to serve that depend on the other masters and on the first
    /// chunkserver.
    pub(super) fn check_may_lead(&self, cx: &Context, raft: &RaftNode) -> Result<(), MasterError> {
        raft.may_lead(self.view(cx))?;
        if self.awaits_first_server(cx) {
            return Err(MasterError::Unavailable(match self.foreign() {
                Some(cluster) => {
                    format!("chunkservers of {cluster} are connecting: is this master's disk not mounted?")
                }
                None => "waiting for its first chunkserver".to_string(),
            }));
        }
        Ok(())
    }

    /// Returns whether no chunkserver has ever belonged to this cluster.
    pub(crate) fn awaits_first_server(&self, cx: &Context) -> bool {
        !self.was_followed() && cx.catalog.places().next().is_none()
    }

    /// Returns the reason to suspect that this master's metadata is not the cluster's latest, if there is
    /// one.
    pub(crate) fn why_outdated(&self, cx: &Context, raft: &RaftNode) -> Option<String> {
        match self.readiness(cx, raft) {
            Err(MasterError::Outdated(reason)) => Some(reason),
            Err(MasterError::Unavailable(reason)) if self.foreign().is_some() => Some(reason),
            _ => None,
        }
    }

    /// Returns `Ok` if this master serves requests or follows a leader that does.
    pub(crate) fn health(&self, cx: &Context, raft: &RaftNode) -> Result<(), MasterError> {
        if raft.follows(cx.now) { Ok(()) } else { self.readiness(cx, raft) }
    }

    /// Returns the error for a request that arrives during a leader election or takeover, and `None` at other
    /// times.
    pub(crate) fn election_error(&self, cx: &Context, raft: &RaftNode) -> Option<MasterError> {
        let may_lead = cx.catalog.was_ever_replicated()
            && raft.membership.unusable_log_reason().is_none()
            && !cx.log.is_recovering();
        if cx.phase != Phase::Starting || !may_lead || cx.log.is_full() {
            return None;
        }
        if raft.leader_term.is_some() {
            return Some(MasterError::Busy("this master is becoming the leader".into()));
        }
        let masters = raft.masters_status(self.view(cx));
        let voters = masters.iter().filter(|master| master.votes);
        let silent = voters.clone().filter(|master| !master.live).count();
        let is_electing = raft.consensus.raft_status().leader == 0 && silent * 2 < voters.count();
        is_electing.then(|| MasterError::Unavailable(raft.why_no_leader(self.view(cx))))
    }

    /// Returns whether this log may still turn out to be an older copy, in which case responses and changes
    /// could be wrong. The master waits for a chunkserver for at most `dead_after_ms`.
    fn awaits_log_confirmation(&self, cx: &Context, since: Time) -> bool {
        self.awaits_witness && cx.now < since + ms(cx.config.dead_after_ms)
    }

    /// Returns whether a request may be served before a chunkserver has confirmed this log.
    pub(crate) fn is_served_early(&self, cx: &Context, body: &MasterRequest) -> bool {
        match body.rules().early {
            BeforeLogConfirmed::No => false,
            BeforeLogConfirmed::Yes => true,
            BeforeLogConfirmed::UnlessOutdated => self.outdated().is_none(),
            BeforeLogConfirmed::WithoutServers => self.awaits_first_server(cx),
        }
    }
}
