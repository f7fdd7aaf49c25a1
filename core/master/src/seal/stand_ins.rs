//! Finds further holders for a chunk that has too few to be sealed (chunk protocol, rule 7): other servers,
//! granted servers under a new incarnation, and damaged replicas that can be restored.

use alloc::vec::Vec;

use super::ballot::Ballot;
use super::votes::{self, class_of, crc_of, holders_of, is_completion_failing};
use super::{RESEND_INTERVAL, SealTask, Seals};
use crate::cluster::{Cluster, placement};
use crate::context::Context;
use crate::context::outbox::Outbox;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::message::Member;
use cairn_core_types::reached;

/// Failed completions add no stand-ins beyond this many. If these fail too, the holder is the likely cause, and
/// every further server would fail as well.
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
        // The keys of `asked` depend on the number of replicas.
        self.asked.clear();
    }

    /// Starts afresh with a server that has registered again, because its granted volume may be back.
    pub(super) fn reset_reuse(&mut self, server: ServerId) {
        self.restoring.remove(&server);
        self.next_restore.remove(&server);
        if let Some(slot) = self.slot_of(server)
            && self.is_listed_twice(server)
            && self.proposed.is_none()
        {
            self.grant.members.remove(slot);
            self.votes.remove(slot);
            self.asked.clear();
            self.failed_completions.clear();
        }
    }
}

impl Seals {
    /// Returns whether a stand-in should take over from the `short` replicas.
    pub(super) fn needs_stand_in(
        &self,
        cluster: &Cluster,
        chunk: ChunkId,
        ballots: &[Ballot],
        short: &[usize],
    ) -> bool {
        let Some(task) = self.tasks.get(&chunk) else { return false };
        task.votes.len() < task.members + MAX_STAND_INS
            && is_completion_failing(cluster, task, ballots, short)
    }

    /// Adds a server to hold the prefix that only one surviving replica has. If the seal depended on a single
    /// disk, its failure would also lose data that other replicas still have.
    pub(super) fn add_stand_in(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        chunk: ChunkId,
        length: u64,
        out: &mut Outbox,
    ) {
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        let known: Vec<ServerId> = task.grant.members.iter().map(|member| member.server).collect();
        let floor = cx.config.min_free_bytes.saturating_add(length);
        let mut candidates =
            cluster.candidates_among(floor, class_of(cx, chunk), &known, |id, _| !known.contains(&id));
        if candidates.iter().any(|candidate| cluster.stays(candidate.server)) {
            candidates.retain(|candidate| cluster.stays(candidate.server));
        }
        let racks = cluster.racks_of(known.iter().copied());
        let chosen = placement::choose(&candidates, 1, &racks, &mut cluster.rng);
        let Some(member) = chosen.first().and_then(|candidate| cluster.member(candidate)) else {
            self.add_new_incarnations(cx, cluster, chunk, out);
            return self.restore_damaged(cx, cluster, chunk, length, out);
        };
        reached!("seal.stand_in");
        task.push_stand_in(member);
        let ballots = votes::ballots(cx, cluster, chunk, task);
        self.request_votes(cx, cluster, chunk, &ballots, out);
    }

    /// Makes each server whose incarnation has changed a stand-in under its current one. It cannot attest the
    /// length, but whatever it still holds is a verified prefix.
    pub(super) fn add_new_incarnations(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        chunk: ChunkId,
        out: &mut Outbox,
    ) {
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        for (slot, ballot) in votes::ballots(cx, cluster, chunk, task).into_iter().enumerate() {
            let old = task.grant.members[slot];
            let Some(server) = cluster.servers.by_id(old.server).filter(|it| it.is_usable()) else {
                continue;
            };
            if ballot != Ballot::Void
                || server.stands(&old, task.grant.durability)
                || task.is_listed_twice(old.server)
            {
                continue;
            }
            let volume = match server.volumes.iter().any(|it| it.volume == old.volume) {
                true => Some(old.volume),
                // The granted replica may be on a disk that is out of use, and a new one must not displace it.
                false => cluster.next_volume(&old, class_of(cx, chunk)).filter(|_| !server.has_disk_out()),
            };
            let Some(volume) = volume.filter(|volume| !server.has_lost_use_of(*volume)) else { continue };
            reached!("seal.new_incarnation");
            task.votes[slot] = Some(Ballot::Void);
            let (session, boot, process) = (server.session, server.boot, server.process);
            task.push_stand_in(Member { server: old.server, session, volume, boot, process });
        }
        let ballots = votes::ballots(cx, cluster, chunk, task);
        self.request_votes(cx, cluster, chunk, &ballots, out);
    }

    /// Orders the damaged replicas to restore their acknowledged bytes, with the help of the holders of
    /// `length` bytes unless that is 0.
    pub(super) fn restore_damaged(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        chunk: ChunkId,
        length: u64,
        out: &mut Outbox,
    ) {
        let Some(task) = self.tasks.get_mut(&chunk) else { return };
        let mut damaged = Vec::new();
        for (slot, member) in task.grant.members.iter().enumerate() {
            let server = cluster.servers.by_id(member.server).filter(|it| it.is_usable());
            if task.votes[slot] == Some(Ballot::Void)
                && task.slot_of(member.server) == Some(slot)
                && server.is_some_and(|server| server.stands(member, task.grant.durability))
                && task.next_restore.get(&member.server).is_none_or(|at| cx.now >= *at)
            {
                // Each attempt can rewrite the whole replica, so the interval doubles.
                task.next_restore
                    .insert(member.server, cx.now + cx.now.since(task.started).max(RESEND_INTERVAL));
                task.restoring.insert(member.server);
                task.asked.remove(&(task.votes.len() + slot));
                damaged.push(slot);
            }
        }
        let ballots = votes::ballots(cx, cluster, chunk, task);
        let is_source =
            |slot: &usize| length > 0 && cluster.servers.peer(task.grant.members[*slot].server).is_some();
        let holders: Vec<usize> = holders_of(&ballots, length).filter(is_source).collect();
        let prefix = if holders.is_empty() { (0, 0) } else { (length, crc_of(&ballots, length)) };
        self.request_completion(cx, cluster, chunk, prefix, &holders, &damaged, out);
    }
}
