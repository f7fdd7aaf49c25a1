//! Finds further holders for a chunk that has too few to be sealed (chunk protocol, rule 7): other servers,
//! granted servers under a new incarnation, and damaged replicas that can be restored.

use alloc::vec::Vec;

use super::SealEnv;
use super::ballot::Ballot;
use super::task::{RESEND_INTERVAL, SealTask};
use super::votes::{Prefix, class_of, crc_of, holders_of, is_completion_failing};
use crate::cluster::Cluster;
use crate::cluster::candidates::Wanted;
use crate::servers::Server;
use cairn_core_types::id::ServerId;
use cairn_core_types::message::Member;
use cairn_core_types::{invariant, reached};

/// Failed completions add no stand-ins beyond this many. If these fail too, the holder is the likely cause,
/// and every further server would fail as well.
const MAX_STAND_INS: usize = 2;

impl SealTask {
    /// Returns the index under which a server votes. A server that stands in for its own earlier incarnation
    /// is listed twice, and its first entry stays void.
    pub(super) fn slot_of(&self, server: ServerId) -> Option<usize> {
        self.grant.members.iter().rposition(|member| member.server == server)
    }

    fn is_listed_twice(&self, server: ServerId) -> bool {
        self.grant.members.iter().filter(|member| member.server == server).count() > 1
    }

    fn push_stand_in(&mut self, member: Member) {
        self.grant.members.push(member);
        self.votes.push(None);
        self.forget_all_sent_orders();
    }

    /// Starts afresh with a server that has registered again, because its granted volume may be back.
    pub(super) fn forget_recovery_attempts(&mut self, server: ServerId) {
        self.restoring.remove(&server);
        self.next_restore.remove(&server);
        if let Some(slot) = self.slot_of(server)
            && self.is_listed_twice(server)
            && !self.is_proposed()
        {
            invariant!(slot >= self.granted_count, "{server} is twice in the grant of {}", self.chunk);
            self.grant.members.remove(slot);
            self.votes.remove(slot);
            self.forget_all_sent_orders();
            self.failed_completions.clear();
        }
    }

    /// Returns whether a stand-in should take over from the `short` replicas.
    pub(super) fn needs_stand_in(&self, cluster: &Cluster, ballots: &[Ballot], short: &[usize]) -> bool {
        self.votes.len() < self.granted_count + MAX_STAND_INS
            && is_completion_failing(cluster, self, ballots, short)
    }

    /// Adds a server to hold the prefix that only one surviving replica has. If the seal depended on a single
    /// disk, its failure would also lose data that other replicas still have.
    pub(super) fn add_stand_in(&mut self, env: &mut SealEnv<'_>, length: u64) {
        let SealEnv { cx, cluster, .. } = env;
        let current_servers: Vec<ServerId> = self.grant.members.iter().map(|member| member.server).collect();
        let min_free_bytes = cx.config.min_free_bytes.saturating_add(length);
        let racks = cluster.racks_of(current_servers.iter().copied());
        let wanted = Wanted { racks: &racks, ..Wanted::one(min_free_bytes, class_of(cx, self.chunk)) };
        let chosen = [false, true].into_iter().find_map(|allows_draining| {
            cluster.place(Wanted { allows_draining, ..wanted }, |id, _| !current_servers.contains(&id)).pop()
        });
        let Some(member) = chosen.and_then(|candidate| cluster.member(&candidate)) else {
            self.add_new_incarnations(env);
            return self.restore_damaged(env, length);
        };
        reached!("seal.stand_in");
        self.push_stand_in(member);
        let ballots = self.ballots(cx, cluster);
        self.request_votes(env, &ballots);
    }

    /// Makes each server whose incarnation has changed a stand-in under its current one. It cannot attest the
    /// length, but whatever it still holds is a verified prefix.
    pub(super) fn add_new_incarnations(&mut self, env: &mut SealEnv<'_>) {
        let SealEnv { cx, cluster, .. } = env;
        for (slot, ballot) in self.ballots(cx, cluster).into_iter().enumerate() {
            let old = self.grant.members[slot];
            let Some(server) = cluster.servers.by_id(old.server).filter(|server| server.is_usable()) else {
                continue;
            };
            if ballot != Ballot::Void
                || server.may_hold_acknowledged(&old, self.grant.durability)
                || self.is_listed_twice(old.server)
            {
                continue;
            }
            let volume = if server.volumes.iter().any(|status| status.volume == old.volume) {
                Some(old.volume)
            } else {
                // The granted replica may be on a disk that is out of use, and a new one must not displace
                // it.
                cluster.next_volume(&old, class_of(cx, self.chunk)).filter(|_| !server.has_unreadable_disk())
            };
            let Some(volume) = volume.filter(|volume| !server.is_volume_unusable(*volume)) else { continue };
            reached!("seal.new_incarnation");
            self.votes[slot] = Some(Ballot::Void);
            let Server { session, boot, process, .. } = *server;
            self.push_stand_in(Member { server: old.server, session, volume, boot, process });
        }
        let ballots = self.ballots(cx, cluster);
        self.request_votes(env, &ballots);
    }

    /// Orders the damaged replicas to restore their acknowledged bytes, with the help of the holders of
    /// `length` bytes unless that is 0.
    pub(super) fn restore_damaged(&mut self, env: &mut SealEnv<'_>, length: u64) {
        let SealEnv { cx, cluster, .. } = env;
        let mut damaged = Vec::new();
        for (slot, member) in self.grant.members.iter().enumerate() {
            let server = cluster.servers.by_id(member.server).filter(|server| server.is_usable());
            if self.votes[slot] == Some(Ballot::Void)
                && self.slot_of(member.server) == Some(slot)
                && server.is_some_and(|server| server.may_hold_acknowledged(member, self.grant.durability))
                && self.next_restore.get(&member.server).is_none_or(|at| cx.now >= *at)
            {
                // Each attempt can rewrite the whole replica, so the interval doubles.
                self.next_restore
                    .insert(member.server, cx.now + cx.now.since(self.started).max(RESEND_INTERVAL));
                self.restoring.insert(member.server);
                self.completion_sent_at.remove(&slot);
                damaged.push(slot);
            }
        }
        let ballots = self.ballots(cx, cluster);
        let is_source =
            |slot: &usize| length > 0 && cluster.servers.peer(self.grant.members[*slot].server).is_some();
        let holders: Vec<usize> = holders_of(&ballots, length).filter(is_source).collect();
        let prefix = if holders.is_empty() {
            Prefix { length: 0, crc: 0 }
        } else {
            Prefix { length, crc: crc_of(&ballots, length) }
        };
        self.request_completion(env, prefix, &holders, &damaged);
    }
}
