//! Tells clients why a seal does not finish. See [`Obstacle`].

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::backup::{awaits_seal_since_backup, may_have_moved};
use super::ballot::{ABSENT, Ballot};
use super::outcome::fail_waiter;
use super::task::{Continuation, RESEND_INTERVAL, SealTask, Waiter};
use super::{SealEnv, Seals};
use crate::caller::Obstacle;
use crate::cluster::Cluster;
use crate::context::Context;
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::message::{MasterRequest, Member, VolumeCondition};
use cairn_core_types::reached;
use cairn_core_types::time::Span;

impl SealTask {
    /// Returns why the seal takes longer than an ordinary one, if it does.
    pub(super) fn obstacle(&self, cx: &Context, cluster: &Cluster) -> Option<Obstacle> {
        if self.is_proposed() || cx.now < self.edit_deadline(cx) {
            return None;
        }
        if awaits_seal_since_backup(cx, cluster, self.chunk)
            || self.votes[..self.granted_count].contains(&Some(ABSENT))
                && may_have_moved(cx, cluster, self.chunk)
        {
            return Some(Obstacle::Restore);
        }
        let waiting = self.members_where(cx, cluster, |ballot| ballot == Ballot::Waiting);
        let lacks_space = !waiting.is_empty() && waiting.iter().all(|member| is_full(cluster, member));
        Some(if lacks_space { Obstacle::NoSpace } else { Obstacle::Replicas })
    }

    fn members_where(&self, cx: &Context, cluster: &Cluster, matches: fn(Ballot) -> bool) -> Vec<&Member> {
        let members = self.grant.members.iter().zip(self.ballots(cx, cluster));
        members.filter(|(_, ballot)| matches(*ballot)).map(|(member, _)| member).collect()
    }

    fn describe(&self, cx: &Context, cluster: &Cluster, obstacle: Obstacle) -> String {
        let addresses = |matches| {
            let members = self.members_where(cx, cluster, matches);
            members.iter().map(|member| address_of(cx, member.server)).collect::<Vec<_>>().join(", ")
        };
        let cause = match obstacle {
            Obstacle::Restore => {
                "waits after a restore; see `cairn status` and `cairn admin finish-restore`".to_string()
            }
            Obstacle::NoSpace => {
                let full = addresses(|ballot| ballot == Ballot::Waiting);
                format!("can't be sealed because there is no space on the disks of {full}; free some")
            }
            Obstacle::Primary | Obstacle::Replicas => {
                match addresses(|ballot| !matches!(ballot, Ballot::Prefix { .. })) {
                    silent if silent.is_empty() => {
                        "can't be sealed until its replicas agree on its end".into()
                    }
                    silent => format!(
                        "can't be sealed safely while its replicas on {silent} are unavailable; see `cairn status`"
                    ),
                }
            }
        };
        format!("the open {} {cause}", self.chunk)
    }

    /// Returns the error for a request that waits no longer, when `answered` of the `needed` votes have
    /// arrived.
    pub(super) fn failure(&self, cx: &Context, cluster: &Cluster, needed: u8, answered: u8) -> MasterError {
        match self.obstacle(cx, cluster) {
            Some(Obstacle::NoSpace) => MasterError::NotEnoughServers { needed, live: answered },
            _ => MasterError::QuorumLost { chunk: self.chunk, needed, answered },
        }
    }

    pub(super) fn explain_wait(&mut self, env: &mut SealEnv<'_>, needed: u8, answered: u8) {
        let SealEnv { cx, cluster, out, .. } = env;
        self.awaited_retries.retain(|_, (deadline, _)| cx.now < *deadline);
        let Some(obstacle) = self.obstacle(cx, cluster).filter(|_| !self.waiters.is_empty()) else { return };
        let text = self.describe(cx, cluster, obstacle);
        let failure = self.failure(cx, cluster, needed, answered);
        for waiter in self.waiters.extract_if(.., |waiter| waiter.explained != Some(obstacle)) {
            // Writers retry after this error too, and a mount turns it into `ENOSPC`.
            if obstacle == Obstacle::NoSpace && is_writer(&waiter) {
                fail_waiter(waiter, failure.clone(), out);
                continue;
            }
            reached!("seal.wait_explained");
            self.awaited_retries.insert(waiter.caller.key, (waiter.deadline, obstacle));
            out.respond(&waiter.caller, Err(MasterError::Busy(text.clone())));
        }
    }
}

impl Seals {
    /// Returns the obstacle of a reader that has waited this long for the length of a tail, with its
    /// description.
    pub(crate) fn explain_unknown_length(
        &self,
        cx: &Context,
        cluster: &Cluster,
        chunk: ChunkId,
        waited: Span,
    ) -> Option<(Obstacle, String)> {
        if let Some(task) = self.tasks.get(&chunk) {
            let obstacle = task.obstacle(cx, cluster)?;
            return Some((obstacle, task.describe(cx, cluster, obstacle)));
        }
        let primary = cx.catalog.open_chunk(chunk)?.members.first()?.server;
        (waited >= ms(cx.config.seal_grace_ms) || cluster.servers.peer(primary).is_none()).then(|| {
            let address = address_of(cx, primary);
            let text = format!("the length of the open {chunk} is unknown while {address} is unavailable");
            (Obstacle::Primary, text)
        })
    }

    /// Returns whether full disks have kept the replicas from voting for longer than slow ones would.
    pub(crate) fn has_long_lacked_space(&self, cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
        self.tasks.get(&chunk).is_some_and(|task| {
            cx.now >= task.started + RESEND_INTERVAL && task.obstacle(cx, cluster) == Some(Obstacle::NoSpace)
        })
    }
}

fn is_writer(waiter: &Waiter) -> bool {
    match &waiter.continuation {
        Continuation::ReplyWithLength | Continuation::ReplyWithTailEnd(_) => true,
        Continuation::Resume { body, .. } => matches!(body, MasterRequest::OpenTail { .. }),
    }
}

fn is_full(cluster: &Cluster, member: &Member) -> bool {
    let mut volumes = cluster.servers.by_id(member.server).into_iter().flat_map(|server| &server.volumes);
    volumes.any(|volume| {
        volume.volume == member.volume
            && matches!(volume.condition, Some(VolumeCondition::Full | VolumeCondition::NoInodes))
    })
}

fn address_of(cx: &Context, server: ServerId) -> String {
    cx.catalog.place(server).map_or_else(|| server.to_string(), |place| place.address.to_string())
}
