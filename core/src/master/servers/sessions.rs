//! Handles messages from chunkservers: registrations, heartbeats and block reports.

use alloc::format;

use super::{Admission, Registration};
use crate::config::ms;
use crate::id::{ChunkVersion, Peer, ServerId};
use crate::machine::Level;
use crate::master::Master;
use crate::master::catalog::{Chunk, Owner, Place};
use crate::master::chunks::locations::is_base;
use crate::master::command::Change;
use crate::master::expected;
use crate::master::levels;
use crate::master::machine::{Fx, Phase, audit};
use crate::message::{
    CHECKS_WINDOWS, CONFIRMS_RUNS, DECODES, DERIVES, DropReason, FromServer, PROBES, ReplicaReport,
    ReplicaState, ToServer, VolumeStatus,
};
use crate::reached;
use crate::time::{Span, Time};

/// The interval between reindexing steps after an event that affected a whole server. Other requests are
/// served in between.
const JUDGING_PAUSE: Span = Span::from_ms(2);

/// The maximum number of volume paths stored per server, which is more than a chunkserver can have.
const MAX_PATHS: usize = 1_000;

impl Master {
    pub(in crate::master) fn on_server_message(
        &mut self,
        now: Time,
        from: Peer,
        message: FromServer,
        fx: &mut Fx,
    ) {
        if let FromServer::Register {
            server,
            cluster,
            boot,
            process,
            address,
            rack,
            volumes,
            obeyed,
            knows,
            paths,
            lineage,
        } = message
        {
            if knows & PROBES != 0 {
                return self.on_probe(now, from, server, cluster, fx);
            }
            let confirms = knows & CONFIRMS_RUNS != 0;
            let peer = from;
            let asked = Registration {
                peer,
                server,
                cluster,
                boot,
                process,
                address,
                rack,
                volumes,
                obeyed,
                lineage,
                confirms,
                checks_windows: knows & CHECKS_WINDOWS != 0,
                derives: knows & DERIVES != 0,
                decodes: knows & DECODES != 0,
                paths: paths.into_iter().take(MAX_PATHS).collect(),
            };
            return self.on_register(now, asked, fx);
        }
        let Some(server) = self.servers.by_peer(&from) else { return };
        if self.servers.hear(now, server) {
            self.on_revived(now, server, fx);
        }
        match message {
            FromServer::Register { .. } => {}
            FromServer::Heartbeat { sequence, acked, volumes, load, traffic, written, pace } => {
                self.servers.count(server, traffic, pace);
                self.on_heartbeat(now, server, from, (sequence, acked), volumes, load, fx);
                if !self.witnesses.is_against(server) {
                    let confirms = self.servers.by_id(server).is_some_and(|known| known.confirms);
                    self.group.hear_obeys(now, &self.catalog, (server, confirms), acked, written);
                }
            }
            FromServer::BlockReport { report, replicas, last } => {
                let catalog = &self.catalog;
                let expected = |chunk| expected(catalog, chunk);
                let concerns = self.chunks.locations.report_part(server, report, &replicas, last, expected);
                for replica in &concerns {
                    self.judge_replica(now, server, replica, fx);
                }
                if last {
                    self.hear_of_all(server, fx);
                }
            }
            FromServer::ReplicaChanged(replica) => self.on_replica_changed(now, server, &replica, fx),
            FromServer::Vote { chunk, version, incarnation, vote, marks } => {
                self.on_vote(now, server, chunk, version, incarnation, (vote, marks), fx);
            }
            FromServer::Measured { chunk, version, question, committed, idle_ms } => {
                self.on_measured(now, server, (chunk, version), question, committed, idle_ms, fx);
            }
            FromServer::Retire { chunk, version } => {
                let is_tail =
                    |entry: &Chunk| entry.version == version && matches!(entry.owner, Owner::File(_));
                if self.catalog.chunk(chunk).is_some_and(|entry| is_tail(&entry)) {
                    reached!("seal.tail_retired");
                    self.want_seal(now, chunk, fx);
                }
            }
            FromServer::CopyDone { target, error } => {
                self.on_member_made(now, server, target, error.as_deref(), fx);
                self.on_copy_done(now, server, target.chunk, error, fx);
            }
            FromServer::Checked { group, chunk, error } => {
                self.on_checked(now, group, (server, chunk), error.as_deref(), fx)
            }
            FromServer::TurnedAway { peer, chunk, reason, others } => {
                let text =
                    format!("{server} denied {peer:?} access to {chunk}: {reason:?}; {others} others since");
                audit(self.access.on_refusal_by(server, &text), fx);
            }
            FromServer::DropDone { chunk, version, dropped } => {
                self.chunks.locations.drop_answered(server, chunk);
                if dropped {
                    self.chunks.locations.dropped(server, chunk, version, self.expected(chunk));
                } else {
                    reached!("collect.drop_refused");
                    fx.note(
                        Level::Warn,
                        format!("{server} refused to drop {chunk} {version}: its replica has a newer version"),
                    );
                }
            }
        }
    }

    pub(in crate::master) fn on_register(&mut self, now: Time, asked: Registration, fx: &mut Fx) {
        self.group.callers.on_server(now, asked.server);
        if self.phase == Phase::Starting
            && self.group.leads_in.is_none()
            && (self.catalog.has_masters() || self.group.membership.awaits().is_some())
        {
            // This master is not the leader, so the chunkserver tries the next one.
            if asked.cluster == Some(self.catalog.cluster()) && self.catalog.has_masters() {
                let is_returning = self.comes_from_mistaken_history(now, &asked);
                let obeyed = if is_returning { self.catalog.position() } else { asked.obeyed };
                return self.group.hear_caller(asked.peer, asked.server, obeyed);
            }
            return self.hang_up(asked.peer, fx);
        }
        if let Some(reason) = self.turns_away(now, &asked, fx) {
            return fx.send(asked.peer, ToServer::Declined { reason });
        }
        if self.phase == Phase::Starting {
            self.early.retain(|other| other.peer != asked.peer);
            self.early.push(asked);
            return;
        }
        if let Some(reason) = self.lacks_windows(&asked) {
            return fx.send(asked.peer, ToServer::Declined { reason });
        }
        if asked.cluster == Some(self.log.cluster())
            && let Some(reason) = self.check_history(now, &asked, fx)
        {
            return fx.send(asked.peer, ToServer::Declined { reason });
        }
        if let Some(cluster) =
            asked.cluster.filter(|cluster| *cluster != self.log.cluster() && self.awaits_first_server())
        {
            // This master's disk may not be mounted. Decline only temporarily, so that the other cluster's
            // chunkservers keep running.
            self.witnesses.on_foreign(cluster);
            let reason = format!(
                "it has no chunkserver yet, and this one belongs to {cluster}: is the master's disk \
            not mounted?"
            );
            return fx.send(asked.peer, ToServer::Declined { reason });
        }
        let admission = self.servers.register(now, self.log.cluster(), asked.clone());
        self.take_admission(now, &asked, admission, fx);
    }

    fn take_admission(&mut self, now: Time, asked: &Registration, admission: Admission, fx: &mut Fx) {
        let server = asked.server;
        match admission {
            Admission::Parked => {
                fx.note(
                    Level::Info,
                    format!("{server} is registering again while its old process may still be running"),
                );
            }
            Admission::Refused(reason) => {
                reached!("servers.refused");
                fx.note(Level::Warn, format!("{server} at {} refused: {reason}", asked.address));
                fx.send(asked.peer.clone(), ToServer::Refused { reason });
            }
            Admission::Admitted { session, replaced } => {
                self.witnesses.on_admitted();
                if let Some(peer) = replaced {
                    self.hang_up(peer, fx);
                }
                let has = |volume| asked.volumes.iter().any(|v| v.volume == volume);
                self.chunks.locations.new_session(server, has);
                self.chunks.locations.set_draining(server, self.catalog.is_draining(server));
                self.chunks.locations.set_volumes(server, &asked.volumes);
                self.forget_gone_servers(fx);
                self.compare_media();
                self.compare_layout(now);
                fx.note(Level::Info, format!("{server} at {} registered as {session}", asked.address));
                fx.send(
                    asked.peer.clone(),
                    ToServer::Registered {
                        cluster: self.log.cluster(),
                        session,
                        heartbeat_ms: self.config.heartbeat_ms,
                        block_report_ms: self.config.block_report_ms,
                    },
                );
                if let Some(keys) = self.access.give_keys(now, server, &asked.peer) {
                    fx.send(asked.peer.clone(), keys);
                }
                self.copies_lost_with(now, server);
                self.makings_lost_with(now, server, fx);
                self.fence_again(now, server, fx);
                self.ask_lengths_of(server, fx);
                let place = Place { address: asked.address.clone(), rack: asked.rack.clone() };
                if self.catalog.place(server) != Some(&place) {
                    let Place { address, rack } = place;
                    self.propose(now, Change::SetServer { server, address, rack });
                }
            }
        }
    }

    /// In a secure cluster, enables chunk sharing between files once all chunkservers enforce the byte ranges
    /// of tokens.
    pub(in crate::master) fn open_windows(&mut self, now: Time) {
        let is_due = self.access.has_members()
            && !self.catalog.has_windows()
            && self.catalog.rules().level >= levels::JOINED;
        if is_due
            && self.absent().next().is_none()
            && self.servers.iter().next().is_some()
            && self.servers.iter().all(|(_, server)| server.checks_windows)
            && !self.group.proposes(|change| *change == Change::Windows {})
        {
            self.propose(now, Change::Windows {});
        }
    }

    /// Returns the reason to decline a chunkserver that does not enforce byte ranges, if this cluster
    /// requires that.
    fn lacks_windows(&self, asked: &Registration) -> Option<alloc::string::String> {
        let has_windows =
            self.catalog.has_windows() || self.group.proposes(|change| *change == Change::Windows {});
        let reason = "files of different users share chunks in this cluster, and a chunkserver of this \
            release would let them read each other's data: upgrade it";
        (has_windows && !asked.checks_windows).then(|| reason.into())
    }

    /// Admits restarted servers whose old process has not been heard from again.
    pub(in crate::master) fn admit_contenders(&mut self, now: Time, fx: &mut Fx) {
        if !self.servers.has_contenders() {
            return;
        }
        for asked in self.servers.ripe_contenders(now, ms(self.config.heartbeat_ms * 2)) {
            if let Some(reason) = self.turns_away(now, &asked, fx).or_else(|| self.lacks_windows(&asked)) {
                fx.send(asked.peer, ToServer::Declined { reason });
                continue;
            }
            let admission = self.servers.readmit(now, asked.clone());
            self.take_admission(now, &asked, admission, fx);
        }
    }

    fn on_heartbeat(
        &mut self,
        now: Time,
        server: ServerId,
        from: Peer,
        (sequence, acked): (u64, u64),
        volumes: alloc::vec::Vec<VolumeStatus>,
        load: u32,
        fx: &mut Fx,
    ) {
        self.chunks.locations.set_volumes(server, &volumes);
        let next_chunk = self.catalog.next_chunk();
        let duplicate = self.servers.heartbeat(now, server, volumes, load, (sequence, acked), next_chunk);
        if let Some(peer) = duplicate {
            reached!("servers.duplicate");
            let reason = format!(
                "{server} is already running elsewhere: each chunkserver needs data directories of its own; stop the \
                 other process or remove the copied directory"
            );
            fx.note(Level::Alarm, reason.clone());
            fx.send(peer, ToServer::Refused { reason });
        }
        // Send this log's position only once it is verified, so that a server with data unknown to this log
        // does not adopt it as authoritative.
        let is_trusted = self.chunks.locations.has_told_all(server)
            && self.witnesses.outdated().is_none()
            && !self.awaits_skipped_ids(server)
            && self.group.objector(self.view(now)).is_none();
        let position = if is_trusted { self.catalog.position() } else { None };
        if position.is_some() {
            self.group.on_told(now, server, sequence);
        }
        let (lease_ms, masters) = (self.config.lease_ms, self.master_addresses());
        let lineage = position.map(|_| self.catalog.lineage());
        let probe = self.group.wants_probes(self.view(now));
        fx.send(from, ToServer::HeartbeatAck { sequence, lease_ms, position, masters, lineage, probe });
    }

    /// Handles a message on the old connection of a server that was declared dead.
    fn on_revived(&mut self, now: Time, server: ServerId, fx: &mut Fx) {
        reached!("servers.revived");
        fx.note(Level::Info, format!("{server} is responding again"));
        self.servers.send(server, ToServer::RequestReport, fx);
        self.fence_again(now, server, fx);
    }

    fn on_replica_changed(&mut self, now: Time, server: ServerId, replica: &ReplicaReport, fx: &mut Fx) {
        let expected = self.expected(replica.chunk);
        if replica.state == ReplicaState::Gone {
            // A server has at most one replica of a chunk, and may not know on which volume it was.
            self.chunks.locations.dropped(server, replica.chunk, ChunkVersion(u32::MAX), expected);
            return;
        }
        if replica.state == ReplicaState::Damaged {
            // If the chunk was sealed without this replica, it may simply have fallen behind, and its disk is
            // fine.
            let left_behind = expected.is_some_and(|(sealed, _)| replica.version < sealed.version);
            let (level, what) = match left_behind {
                true => (Level::Info, "obsolete (see its own log)"),
                false => (Level::Warn, "damaged"),
            };
            fx.note(level, format!("{server} reports its replica of {} {what}", replica.chunk));
        }
        self.chunks.locations.set(server, *replica, expected);
        self.judge_replica(now, server, replica, fx);
    }

    /// Acts on a reported replica: orders it sealed, queues it for dropping if its chunk is gone, or treats
    /// it as evidence of another log.
    fn judge_replica(&mut self, now: Time, server: ServerId, replica: &ReplicaReport, fx: &mut Fx) {
        let chunk = replica.chunk;
        if replica.state == ReplicaState::Damaged {
            self.take_vote_back(server, chunk);
        }
        if !self.catalog.gave_out(chunk) {
            if chunk >= self.catalog.next_chunk() && !self.skip_if_of_mistaken_history(now, server, chunk) {
                self.hear_of_later(now, server, chunk, fx);
            }
            return;
        }
        if self.catalog.is_begun_parity(chunk) {
            return;
        }
        let Some(entry) = self.catalog.chunk(chunk) else {
            return self.chunks.drops.queue(server, replica, DropReason::Reclaimed);
        };
        let unsealed = matches!(replica.state, ReplicaState::Open | ReplicaState::Fenced);
        match entry.sealed(chunk) {
            Some(sealed) if unsealed && is_base(replica.version, sealed) => {
                self.servers.send(server, ToServer::Seal { base: replica.version, sealed }, fx);
            }
            Some(_) => {}
            None if replica.state == ReplicaState::Sealed || replica.version > entry.version => {
                if self.is_accepted(chunk) {
                    return self.take_seal_over(now, chunk, fx);
                }
                if self.skip_if_of_mistaken_history(now, server, chunk) {
                    return;
                }
                let what = format!("{chunk} {:?} at {}", replica.state, replica.version);
                self.hear_of_unknown(server, &what, fx);
            }
            None => {}
        }
    }

    pub(in crate::master) fn on_peer_lost(&mut self, now: Time, peer: &Peer, fx: &mut Fx) {
        self.access.lost(peer);
        self.group.lose_caller(peer);
        self.early.retain(|asked| asked.peer != *peer);
        for task in self.chunks.seals.values_mut() {
            task.waiters.retain(|waiter| waiter.peer != *peer);
        }
        self.chunks.growing.on_peer_lost(peer);
        let Some(server) = self.servers.lose(peer) else { return };
        fx.note(Level::Info, format!("connection to {server} lost"));
        self.copies_lost_with(now, server);
        self.makings_lost_with(now, server, fx);
        if self.is_ready() {
            self.admit_contenders(now, fx);
            self.advance_seals_of(now, server, fx);
        }
    }

    pub(in crate::master) fn bury_silent_servers(&mut self, now: Time, fx: &mut Fx) {
        let mut dead = self.servers.bury(now, ms(self.config.dead_after_ms));
        // Process draining servers last, so that replicas on the other dead servers no longer count when
        // their drain is evaluated.
        dead.sort_by_key(|server| !self.stays(*server));
        for &server in &dead {
            reached!("servers.dead");
            let is_emptied = self.is_emptied(now, server);
            if is_emptied {
                self.let_leave(now, server, fx);
            } else {
                let replicas = self.chunks.locations.held_by(server);
                let text = format!("{server} is dead: silent for too long; it had {replicas} replicas");
                fx.note(Level::Warn, text);
            }
            self.chunks.locations.server_died(server);
            if is_emptied {
                self.chunks.locations.set_draining(server, false);
            }
            // With few replicas per server, this finishes reindexing before the next dead server is
            // evaluated.
            self.chunks.next_judging = now;
            self.judge_replicas(now);
            self.copies_lost_with(now, server);
            self.makings_lost_with(now, server, fx);
            self.advance_seals_of(now, server, fx);
        }
        if !dead.is_empty() {
            self.forget_gone_servers(fx);
        }
    }

    /// Reindexes a batch of chunks after an event that affected a whole server, and assesses the affected
    /// stripes. Other requests are served between batches.
    pub(in crate::master) fn judge_replicas(&mut self, now: Time) {
        if self.chunks.next_groups.is_some_and(|at| now < at) {
            self.chunks.next_judging = self.chunks.next_judging.max(self.chunks.next_groups.unwrap_or(now));
            return;
        }
        if !self.chunks.locations.is_judged() && now >= self.chunks.next_judging {
            // A lost shard counts as missing until its stripe is assessed, so assessment must keep up.
            let has_groups = !self.catalog.group_codes().is_empty();
            let budget = if has_groups { self.groups_a_step() } else { self.config.step_budget as usize };
            let catalog = &self.catalog;
            self.chunks.locations.judge_some(budget, |chunk| expected(catalog, chunk));
            self.chunks.next_judging = now + JUDGING_PAUSE;
        }
        self.judge_groups(now);
        self.chunks.next_groups = self.has_groups_to_judge(now).then(|| now + JUDGING_PAUSE);
    }

    /// Lets replicas in memory count as durable if the cluster has no disks. An absent server may have disks,
    /// unless the log records that the cluster has none.
    pub(in crate::master) fn compare_media(&mut self) {
        let has_disk = self.servers.iter().any(|(_, server)| server.has_disk());
        let is_replaced =
            |place: &Place| self.servers.iter().any(|(_, known)| known.address == place.address);
        let must_do = !has_disk
            && self.servers.iter().next().is_some()
            && (self.catalog.is_memory_only() || self.absent().all(|(_, place)| is_replaced(place)));
        self.chunks.locations.set_memory_must_do(must_do);
    }

    /// Logs whether the cluster is memory-only when that changes, because the next leader may not see all
    /// chunkservers.
    pub(in crate::master) fn note_media(&mut self, now: Time) {
        let is_so = self.chunks.locations.memory_must_do();
        let has_disk = self.servers.iter().any(|(_, server)| server.has_disk());
        if is_so != self.catalog.is_memory_only()
            && (is_so || has_disk)
            && self.catalog.rules().level >= levels::JOINED
            && !self.log.is_full()
            && !self.group.proposes(|change| matches!(change, Change::SetMemoryOnly { .. }))
        {
            self.propose(now, Change::SetMemoryOnly { is_so });
        }
    }

    /// Returns the cluster's chunkservers that have not registered since the master started.
    pub(in crate::master) fn absent(&self) -> impl Iterator<Item = (ServerId, &Place)> {
        self.catalog.places().filter(|(server, _)| self.servers.by_id(*server).is_none())
    }

    /// Removes an absent draining server once no chunk is under-replicated, so that its disks cannot hold
    /// anything that is still needed.
    pub(in crate::master) fn forget_absent(&mut self, now: Time, fx: &mut Fx) {
        let (below, ..) = self.class_counts();
        if below > 0 || !self.chunks.locations.is_judged() || self.backlog() > 0 {
            return;
        }
        let is_away = |server: &ServerId| match self.servers.by_id(*server) {
            Some(known) => !known.live && self.catalog.open_on(*server) == 0,
            None => true,
        };
        let leaves = |server: &ServerId| self.catalog.is_draining(*server) && is_away(server);
        let gone = self.catalog.places().map(|(server, _)| server).find(leaves);
        if let Some(server) = gone {
            self.let_leave(now, server, fx);
            self.chunks.locations.set_draining(server, false);
            self.forget_gone_servers(fx);
        }
    }

    /// Removes a completely drained server from the cluster.
    fn let_leave(&mut self, now: Time, server: ServerId, fx: &mut Fx) {
        self.servers.mark_emptied(server);
        self.propose(now, Change::ForgetServer { server });
        fx.note(Level::Info, format!("{server} was drained and has been removed"));
    }

    /// Forgets all state about servers that were drained, or replaced by another server at the same address.
    fn forget_gone_servers(&mut self, fx: &mut Fx) {
        for peer in self.servers.forget_gone() {
            self.hang_up(peer, fx);
        }
        let servers = &self.servers;
        self.access.forget_keys(|server| servers.by_id(server).is_some());
        self.witnesses.forget_gone(|server| servers.by_id(server).is_some());
        self.chunks.locations.forget_leavers(|server| servers.by_id(server).is_none());
    }
}
