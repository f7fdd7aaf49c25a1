//! Whether this master may serve requests and give irreversible orders, and the reason if it may not.

use alloc::format;
use alloc::string::{String, ToString};

use super::Witnesses;
use crate::config::ms;
use crate::error::MasterError;
use crate::master::context::{Context, NO_SPACE, Phase};
use crate::master::raft::{Group, View};
use crate::message::MasterRequest;
use crate::requests::Early;
use crate::time::Time;

impl Witnesses {
    /// Whether this master may order what can't be taken back: as far as it knows, its log is the right one.
    pub(in crate::master) fn is_trusted(&self, cx: &Context, raft: &Group) -> bool {
        self.outdated().is_none() && self.may_lead_alone(cx, raft).is_ok()
    }

    /// What the group sees of the other parts.
    pub(in crate::master) fn view<'a>(&self, cx: &'a Context) -> View<'a> {
        let (at, may_serve) = (cx.wall.at(cx.now), self.may_serve(cx));
        View { now: cx.now, at, may_serve, config: &cx.config, catalog: &cx.catalog, log: &cx.log }
    }

    /// Whether requests are served, else the error for those that come.
    pub(in crate::master) fn readiness(&self, cx: &Context, raft: &Group) -> Result<(), MasterError> {
        match cx.phase {
            Phase::Ready { since } => match self.outdated() {
                Some(reason) => Err(MasterError::Outdated(reason.to_string())),
                None if let Err(error) = self.may_lead_alone(cx, raft) => Err(error),
                None if self.awaits_witness(cx, since) => {
                    Err(MasterError::Unavailable("starting: waiting for the first chunkserver".to_string()))
                }
                None => Ok(()),
            },
            Phase::Starting if cx.log.is_full() => {
                Err(MasterError::Unavailable(format!("starting: {NO_SPACE}")))
            }
            Phase::Starting if let Some(reason) = raft.membership.trouble() => {
                Err(MasterError::Unavailable(reason.to_string()))
            }
            Phase::Starting if cx.catalog.has_masters() && !cx.log.is_recovering() => {
                Err(MasterError::Unavailable(raft.leader_name(self.view(cx))))
            }
            Phase::Starting => {
                Err(MasterError::Unavailable("starting: reading the operation log".to_string()))
            }
            Phase::Closing | Phase::Halted => Err(MasterError::Unavailable("shutting down".to_string())),
        }
    }

    /// Whether nothing but the other masters can keep this one from serving.
    pub(in crate::master) fn may_serve(&self, cx: &Context) -> bool {
        let Phase::Ready { since } = cx.phase else { return false };
        let is_trusted = self.outdated().is_none() && !self.awaits_witness(cx, since);
        is_trusted && !self.awaits_first_server(cx)
    }

    /// Whether this master, which leads, may serve as far as the other masters and the first chunkserver have a say.
    pub(super) fn may_lead_alone(&self, cx: &Context, raft: &Group) -> Result<(), MasterError> {
        raft.may_lead(self.view(cx))?;
        if self.awaits_first_server(cx) {
            return Err(MasterError::Unavailable(match self.foreign() {
                Some(cluster) => {
                    format!("chunkservers of {cluster} are here: is this master's disk not mounted?")
                }
                None => "waiting for its first chunkserver".to_string(),
            }));
        }
        Ok(())
    }

    /// Whether no chunkserver has ever belonged to this cluster.
    pub(in crate::master) fn awaits_first_server(&self, cx: &Context) -> bool {
        !self.was_obeyed() && cx.catalog.places().next().is_none()
    }

    /// Why what this master has may not be what the cluster had, if that is so.
    pub(in crate::master) fn why_outdated(&self, cx: &Context, raft: &Group) -> Option<String> {
        match self.readiness(cx, raft) {
            Err(MasterError::Outdated(reason)) => Some(reason),
            Err(MasterError::Unavailable(reason)) if self.foreign().is_some() => Some(reason),
            _ => None,
        }
    }

    /// Whether all is well with this master: it serves requests, or follows one that does.
    pub(in crate::master) fn health(&self, cx: &Context, raft: &Group) -> Result<(), MasterError> {
        if raft.follows(cx.now) { Ok(()) } else { self.readiness(cx, raft) }
    }

    /// What a request is told that comes while the masters settle who leads; `None` at other times.
    pub(in crate::master) fn who_leads(&self, cx: &Context, raft: &Group) -> Option<MasterError> {
        let may_lead =
            cx.catalog.has_masters() && raft.membership.trouble().is_none() && !cx.log.is_recovering();
        if cx.phase != Phase::Starting || !may_lead || cx.log.is_full() {
            return None;
        }
        if raft.leads_in.is_some() {
            return Some(MasterError::Busy("this master begins to lead".into()));
        }
        let masters = raft.masters_status(self.view(cx));
        let voters = masters.iter().filter(|master| master.votes);
        let silent = voters.clone().filter(|master| !master.live).count();
        let is_choosing = raft.consensus.standing().leader == 0 && silent * 2 < voters.count();
        is_choosing.then(|| MasterError::Unavailable(raft.why_nobody_leads(self.view(cx))))
    }

    /// Whether this log may still turn out to be an older copy: what it would be asked to change, or tell, could be wrong. Chunkservers
    /// that belong to the cluster are waited for no longer than until they would count as dead.
    fn awaits_witness(&self, cx: &Context, since: Time) -> bool {
        self.awaited && cx.now < since + ms(cx.config.dead_after_ms)
    }

    /// Whether a request is answered before a chunkserver has confirmed that the log is the right one.
    pub(in crate::master) fn is_served_early(&self, cx: &Context, body: &MasterRequest) -> bool {
        match body.rules().early {
            Early::No => false,
            Early::Yes => true,
            Early::UnlessOutdated => self.outdated().is_none(),
            Early::WithoutServers => self.awaits_first_server(cx),
        }
    }
}
