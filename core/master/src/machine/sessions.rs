//! Handles messages from chunkservers: registrations, heartbeats and block reports.

use alloc::format;
use alloc::string::String;

use super::events::audit;
use crate::access::tokens::HeartbeatNumbers;
use crate::access::{Refusal, RegisteringServer};
use crate::cluster::{encryption, features};
use crate::context::{Context, Phase};
use crate::history::HistoryEnv;
use crate::locations::{BlockReportPart, PageOutcome, is_base};
use crate::raft::RecordedLeader;
use crate::repair::CopyResult;
use crate::seal::backup::predates_restore;
use crate::seal::votes::VoteReport;
use crate::servers::Heartbeat;
use crate::servers::{Admission, Registration};
use crate::stripes::ShardResponse;
use crate::tails::LengthReport;
use crate::{Master, MasterEffects, drain};
use cairn_core_catalog::command::Change;
use cairn_core_catalog::{Owner, ServerLocation};
use cairn_core_types::config::ms;
use cairn_core_types::id::{ChunkId, ChunkVersion, ClusterId, Peer, ServerId};
use cairn_core_types::limits::Limit;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{
    CHECKS_BYTE_RANGES, CONFIRMS_RUNS, DECODES, DropReason, END_OF_REPORT, FromServer, PAGED_REPORTS, PROBES,
    RECONSTRUCTS, ReplicaReport, ReplicaState, ToServer,
};
use cairn_core_types::reached;

/// The maximum number of volume paths stored per server, which is more than a chunkserver can have.
const MAX_PATHS: usize = 1_000;
/// The maximum number of servers that one step declares dead. The rest of a failed rack follows in the next
/// steps.
const MAX_DEATHS_PER_STEP: Limit<usize> = Limit::new("sessions.deaths_per_step", 4, 1);

impl Master {
    pub(super) fn on_server_message(&mut self, from: Peer, message: FromServer, effects: &mut MasterEffects) {
        let now = self.cx.now;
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
                return self.on_probe(from, server, cluster, effects);
            }
            let registration = Registration {
                peer: from,
                server,
                cluster,
                boot,
                process,
                address,
                rack,
                volumes,
                last_leader_position: obeyed,
                last_leader_lineage: lineage,
                reports_persisted_leader: knows & CONFIRMS_RUNS != 0,
                checks_byte_ranges: knows & CHECKS_BYTE_RANGES != 0,
                can_reconstruct_shards: knows & RECONSTRUCTS != 0,
                can_decode: knows & DECODES != 0,
                has_paged_reports: knows & PAGED_REPORTS != 0,
                paths: paths.into_iter().take(MAX_PATHS).collect(),
            };
            return self.on_register(registration, effects);
        }
        let Some(server) = self.cluster.servers.by_peer(&from) else { return };
        if self.cluster.servers.revive_if_dead(now, server) {
            self.on_revived(server, effects);
        }
        match message {
            FromServer::Register { .. } => {}
            FromServer::Heartbeat { sequence, acked, volumes, load, traffic, written, pace, scrubs } => {
                self.cluster.servers.record_traffic(server, traffic, pace);
                self.cluster.locations.set_volumes(server, &volumes);
                let next_chunk = self.cx.catalog.next_chunk();
                let heartbeat = Heartbeat { volumes, load, sequence, acked };
                if let Some(peer) = self.cluster.servers.heartbeat(now, server, heartbeat, next_chunk) {
                    refuse_duplicate(server, peer, effects);
                }
                self.cluster.update_roster(server);
                self.acknowledge_heartbeat(server, from, HeartbeatNumbers { sequence, acked }, effects);
                self.run(effects, |master, out| {
                    master.leader.duties.on_heartbeat(&master.cx, &master.cluster, server, &scrubs, out)
                });
                if !self.log_authority.votes_against(server) {
                    let reports_persisted_leader = self
                        .cluster
                        .servers
                        .by_id(server)
                        .is_some_and(|known| known.reports_persisted_leader);
                    let report = RecordedLeader { server, reports_persisted_leader, acked, written };
                    self.raft.on_leader_recorded(now, &self.cx.catalog, report);
                }
            }
            FromServer::BlockReport { report, replicas, last } => {
                let expected = |chunk| self.cx.expected(chunk);
                let part = BlockReportPart { number: report, replicas: &replicas, last };
                let outcome = self.cluster.locations.report_part(server, part, expected);
                self.on_page_applied(server, outcome, effects);
                if last {
                    self.run(effects, |master, out| master.log_authority.on_full_report(server, out));
                }
            }
            FromServer::ReportReady => {
                self.leader.reports.on_report_ready(&mut self.cluster.locations, server);
                self.request_report_pages(effects);
            }
            FromServer::ReportPage { report, first, last, replicas } => {
                // The page of an abandoned report is as current as any other message of the session.
                if let Some(first) = first {
                    let expected = |chunk| self.cx.expected(chunk);
                    let part =
                        BlockReportPart { number: report, replicas: &replicas, last: last == END_OF_REPORT };
                    let outcome = self.cluster.locations.report_range(server, first..=last, part, expected);
                    self.on_page_applied(server, outcome, effects);
                } else {
                    reached!("reports.ranges_unchanged");
                }
                if self.leader.reports.on_page(&mut self.cluster.locations, server, report, last) {
                    self.leader.lookups.set_unreported(server, false);
                    self.run(effects, |master, out| master.log_authority.on_full_report(server, out));
                }
                self.request_report_pages(effects);
            }
            FromServer::ReplicaChanged(replica) => self.on_replica_changed(server, &replica, effects),
            FromServer::Vote { chunk, version, incarnation, vote, marks } => {
                let report = VoteReport { chunk, version, incarnation, vote, writer_sequences: marks };
                self.with_seals(effects, |seals, env| seals.on_vote(env, server, report));
            }
            FromServer::Measured { chunk, version, question, committed, idle_ms } => {
                let report = LengthReport { chunk, version, query_id: question, committed, idle_ms };
                self.run(effects, |master, out| {
                    master.leader.tails.on_length_report(&master.cx, server, report, out)
                });
            }
            FromServer::Retire { chunk, version } => {
                if may_retire(&self.cx, chunk, version) {
                    reached!("seal.tail_retired");
                    self.request_seal(chunk, effects);
                }
            }
            FromServer::CopyDone { target, error } => {
                self.with_stripes(effects, |stripes, env| {
                    stripes.on_shard_created(env, server, target, error.as_deref())
                });
                let is_reconstruction = self.leader.repair.is_reconstruction(target.chunk, server);
                if is_reconstruction {
                    self.leader.stripes.count_reconstruction(error.is_none());
                }
                // The replica counts through the server's own report of it, because one that already existed
                // may be on another volume.
                let result = CopyResult { server, chunk: target.chunk, error };
                let has_succeeded = self
                    .run(effects, |master, out| master.leader.repair.on_copy_done(&master.cx, result, out));
                if has_succeeded && (self.cx.grace_is_over() || self.leader.repair.has_reports()) {
                    self.with_stripes(effects, |stripes, env| stripes.continue_repairs(env));
                }
            }
            FromServer::Checked { group, chunk, error } => self.with_stripes(effects, |stripes, env| {
                stripes.on_checked(env, group, ShardResponse { server, chunk, error: error.as_deref() })
            }),
            FromServer::TurnedAway { peer, chunk, reason, others } => {
                let text =
                    format!("{server} denied {peer:?} access to {chunk}: {reason:?}; {others} others since");
                audit(self.cx.access.audit_rejection_by(server, &text), effects);
            }
            FromServer::DropDone { chunk, version, dropped } => {
                self.cluster.locations.on_drop_acknowledged(server, chunk);
                self.leader.duties.on_drop_done(now, server, dropped);
                if dropped {
                    self.cluster.locations.dropped(server, chunk, version, self.cx.expected(chunk));
                } else {
                    reached!("collect.drop_refused");
                    effects.note(
                        Level::Warn,
                        format!(
                            "{server} refused to drop {chunk} {version}: its replica has a newer version"
                        ),
                    );
                }
            }
        }
    }

    pub(super) fn on_register(&mut self, registration: Registration, effects: &mut MasterEffects) {
        let now = self.cx.now;
        if self.cx.phase == Phase::Closing {
            // After `--accept-backup`, this process has no epoch that would make a session id unique.
            return self.close_connection(registration.peer, effects);
        }
        self.raft.callers.on_server(now, registration.server);
        if self.cx.phase == Phase::Starting
            && self.raft.leader_term.is_none()
            && (self.cx.catalog.was_ever_replicated()
                || self.raft.membership.awaited_checkpoint_reason().is_some())
        {
            // This master is not the leader, so the chunkserver tries the next one.
            if registration.cluster == Some(self.cx.catalog.cluster())
                && self.cx.catalog.was_ever_replicated()
            {
                let is_returning =
                    self.log_authority.comes_from_mistaken_history(&self.cx, &self.raft, &registration);
                let position =
                    if is_returning { self.cx.catalog.position() } else { registration.last_leader_position };
                return self.raft.on_leader_search(registration.peer, registration.server, position);
            }
            return self.close_connection(registration.peer, effects);
        }
        if let Some(reason) = self.check_server_admission(&registration, effects) {
            return effects.send(registration.peer, ToServer::Declined { reason });
        }
        if self.cx.phase == Phase::Starting {
            self.early_registrations.retain(|other| other.peer != registration.peer);
            self.early_registrations.push(registration);
            return;
        }
        if let Some(reason) = features::lacks_token_ranges(&self.cx, &self.raft, &registration) {
            return effects.send(registration.peer, ToServer::Declined { reason });
        }
        if registration.cluster == Some(self.cx.log.cluster())
            && let Some(reason) = self.run(effects, |master, out| {
                master.log_authority.check_history(&master.cx, &master.raft, &registration, out)
            })
        {
            return effects.send(registration.peer, ToServer::Declined { reason });
        }
        if let Some(cluster) = registration.cluster.filter(|cluster| {
            *cluster != self.cx.log.cluster() && self.log_authority.awaits_first_server(&self.cx)
        }) {
            // This master's disk may not be mounted. Decline only temporarily, so that the other cluster's
            // chunkservers keep running.
            self.log_authority.on_foreign(cluster);
            let reason = format!(
                "it has no chunkserver yet, and this one belongs to {cluster}: is the master's disk \
            not mounted?"
            );
            return effects.send(registration.peer, ToServer::Declined { reason });
        }
        let admission = self.cluster.servers.register(now, self.cx.log.cluster(), registration.clone());
        self.apply_admission(&registration, admission, effects);
    }

    fn apply_admission(
        &mut self,
        registration: &Registration,
        admission: Admission,
        effects: &mut MasterEffects,
    ) {
        let server = registration.server;
        match admission {
            Admission::Parked => {
                effects.note(
                    Level::Info,
                    format!("{server} is registering again while its old process may still be running"),
                );
            }
            Admission::Refused(reason) => {
                reached!("servers.refused");
                effects.note(Level::Warn, format!("{server} at {} refused: {reason}", registration.address));
                effects.send(registration.peer.clone(), ToServer::Refused { reason });
            }
            Admission::Admitted { session, replaced } => {
                self.log_authority.on_admitted();
                if let Some(peer) = replaced {
                    self.close_connection(peer, effects);
                }
                let has_volume = |volume| registration.volumes.iter().any(|v| v.volume == volume);
                if !registration.has_paged_reports {
                    self.cluster.locations.discard_hints(server);
                }
                self.cluster.locations.new_session(server, has_volume);
                self.restart_reporting(server);
                self.cluster.locations.set_draining(server, self.cx.catalog.is_draining(server));
                self.cluster.locations.set_volumes(server, &registration.volumes);
                self.cluster.update_roster(server);
                self.forget_gone_servers(effects);
                self.cluster.update_memory_durability(&self.cx);
                self.leader.stripes.detect_layout_change(&self.cx, &self.cluster);
                effects.note(
                    Level::Info,
                    format!("{server} at {} registered as {session}", registration.address),
                );
                effects.send(
                    registration.peer.clone(),
                    ToServer::Registered {
                        cluster: self.cx.log.cluster(),
                        session,
                        heartbeat_ms: self.cx.config.heartbeat_ms,
                        block_report_ms: self.cx.config.block_report_ms,
                        paged_reports: registration.has_paged_reports,
                    },
                );
                if let Some(keys) = self.cx.access.issue_keys(self.cx.now, server, &registration.peer) {
                    effects.send(registration.peer.clone(), keys);
                }
                self.leader.repair.fail_copies_to(&self.cx, server);
                self.run(effects, |master, out| {
                    master.leader.stripes.abort_encodings_on(&master.cx, server, out)
                });
                self.with_seals(effects, |seals, env| seals.on_server_returned(env, server));
                self.run(effects, |master, out| {
                    master.leader.tails.query_lengths_on(&master.cx, &master.cluster, server, out)
                });
                let place =
                    ServerLocation { address: registration.address.clone(), rack: registration.rack.clone() };
                if self.cx.catalog.place(server) != Some(&place) {
                    let ServerLocation { address, rack } = place;
                    self.propose(Change::SetServer { server, address, rack });
                }
            }
        }
    }

    /// Admits restarted servers whose old process has not been heard from again.
    pub(super) fn admit_contenders(&mut self, effects: &mut MasterEffects) {
        let now = self.cx.now;
        if !self.cluster.servers.has_contenders() {
            return;
        }
        for registration in
            self.cluster.servers.take_admissible_contenders(now, ms(self.cx.config.heartbeat_ms * 2))
        {
            if let Some(reason) = self
                .check_server_admission(&registration, effects)
                .or_else(|| features::lacks_token_ranges(&self.cx, &self.raft, &registration))
            {
                effects.send(registration.peer, ToServer::Declined { reason });
                continue;
            }
            let admission = self.cluster.servers.readmit(now, registration.clone());
            self.apply_admission(&registration, admission, effects);
        }
    }

    fn acknowledge_heartbeat(
        &mut self,
        server: ServerId,
        from: Peer,
        heartbeat: HeartbeatNumbers,
        effects: &mut MasterEffects,
    ) {
        let now = self.cx.now;
        let sequence = heartbeat.sequence;
        // Send this log's position only once it is verified, so that a server with data unknown to this log
        // does not adopt it as authoritative.
        let is_trusted = self.cluster.locations.has_reported_all(server)
            && self.log_authority.outdated().is_none()
            && !self.log_authority.awaits_skipped_ids(server)
            && self.raft.master_ahead(self.log_authority.view(&self.cx)).is_none();
        let position = if is_trusted { self.cx.catalog.position() } else { None };
        if position.is_some() {
            self.raft.on_position_sent(now, server, sequence);
        }
        let lease_ms = self.cx.config.lease_ms;
        let masters = self.cx.master_addresses();
        let lineage = position.map(|_| self.cx.catalog.lineage());
        let probe = self.raft.wants_probes(self.log_authority.view(&self.cx));
        let ack = ToServer::HeartbeatAck { sequence, lease_ms, position, masters, lineage, probe };
        effects.send(from.clone(), ack);
        if let Some(keys) = self.cx.access.resend_keys(now, server, &from, heartbeat) {
            effects.send(from, keys);
        }
    }

    /// Handles a message on the old connection of a server that was declared dead.
    fn on_revived(&mut self, server: ServerId, effects: &mut MasterEffects) {
        reached!("servers.revived");
        self.cluster.update_roster(server);
        self.forget_gone_servers(effects);
        effects.note(Level::Info, format!("{server} is responding again"));
        self.request_report(server, effects);
        self.with_seals(effects, |seals, env| seals.on_server_returned(env, server));
    }

    /// Has a server report again, after the master has stopped counting its replicas.
    pub(super) fn request_report(&mut self, server: ServerId, effects: &mut MasterEffects) {
        self.restart_reporting(server);
        if let Some(peer) = self.cluster.servers.peer(server) {
            effects.send(peer, ToServer::RequestReport);
        }
    }

    /// Abandons the report that is being fetched from a server. Until its next one, lookups go to it if it is
    /// usable.
    fn restart_reporting(&mut self, server: ServerId) {
        self.leader.reports.abandon(server);
        let known = self.cluster.servers.by_id(server);
        self.leader
            .lookups
            .set_unreported(server, known.is_some_and(|known| known.is_usable() && known.has_paged_reports));
    }

    pub(super) fn request_report_pages(&mut self, effects: &mut MasterEffects) {
        self.run(effects, |master, out| {
            master.leader.reports.request_pages(master.cx.now, &master.cluster, out)
        });
    }

    fn on_page_applied(&mut self, server: ServerId, outcome: PageOutcome, effects: &mut MasterEffects) {
        for replica in &outcome.to_examine {
            self.handle_reported_replica(server, replica, effects);
        }
        if outcome.needs_new_report {
            effects
                .note(Level::Warn, format!("{server} has lost many replicas: requesting a new block report"));
            self.request_report(server, effects);
        }
    }

    fn on_replica_changed(&mut self, server: ServerId, replica: &ReplicaReport, effects: &mut MasterEffects) {
        let expected = self.cx.expected(replica.chunk);
        if replica.state == ReplicaState::Gone {
            // A server has at most one replica of a chunk, and may not know on which volume it was.
            self.cluster.locations.dropped(server, replica.chunk, ChunkVersion::MAX, expected);
            return;
        }
        if replica.state == ReplicaState::Damaged {
            // If the chunk was sealed without this replica, it may simply have fallen behind, and its disk is
            // fine.
            let missed_the_seal = expected.is_some_and(|(sealed, _)| replica.version < sealed.version);
            let (level, description) = if missed_the_seal {
                (Level::Info, "obsolete (see its own log)")
            } else {
                (Level::Warn, "damaged")
            };
            effects.note(level, format!("{server} reports its replica of {} {description}", replica.chunk));
        }
        self.cluster.locations.set_reported(server, *replica, expected);
        self.handle_reported_replica(server, replica, effects);
    }

    /// Acts on a reported replica: orders it sealed, queues it for dropping if its chunk is gone, or treats
    /// it as evidence of another log.
    fn handle_reported_replica(
        &mut self,
        server: ServerId,
        replica: &ReplicaReport,
        effects: &mut MasterEffects,
    ) {
        let chunk = replica.chunk;
        if replica.state == ReplicaState::Damaged {
            self.leader.seals.void_vote(server, chunk);
        }
        if !self.cx.catalog.has_allocated(chunk) {
            if chunk >= self.cx.catalog.next_chunk()
                && !self.skip_if_of_mistaken_history(server, chunk, effects)
            {
                self.run(effects, |master, out| {
                    master.log_authority.on_foreign_chunk_id(
                        HistoryEnv { cx: &master.cx, raft: &master.raft, cluster: &mut master.cluster },
                        server,
                        chunk,
                        out,
                    )
                });
            }
            return;
        }
        if self.cx.catalog.is_pending_parity(chunk) {
            return;
        }
        let Some(entry) = self.cx.catalog.chunk(chunk) else {
            return self.leader.deletion.queue(server, replica, DropReason::Reclaimed);
        };
        let unsealed = matches!(replica.state, ReplicaState::Open | ReplicaState::Fenced);
        match entry.sealed(chunk) {
            Some(sealed) if unsealed && is_base(replica.version, sealed) => {
                if let Some(peer) = self.cluster.servers.peer(server) {
                    effects.send(peer, ToServer::Seal { base: replica.version, sealed });
                }
            }
            Some(_) => {}
            None if replica.state == ReplicaState::Sealed || replica.version > entry.version => {
                if predates_restore(&self.cx, chunk) {
                    // Another log may still turn out to be the authoritative one.
                    if self.log_authority.outdated().is_none() {
                        self.with_seals(effects, |seals, env| seals.adopt_seal(env, chunk));
                    }
                    return;
                }
                if self.skip_if_of_mistaken_history(server, chunk, effects) {
                    return;
                }
                let description = format!("{chunk} {:?} at {}", replica.state, replica.version);
                self.run(effects, |master, out| {
                    master.log_authority.on_unknown_replica(server, &description, out)
                });
            }
            None => {}
        }
    }

    fn skip_if_of_mistaken_history(
        &mut self,
        server: ServerId,
        chunk: ChunkId,
        effects: &mut MasterEffects,
    ) -> bool {
        self.run(effects, |master, out| {
            let env = HistoryEnv { cx: &master.cx, raft: &master.raft, cluster: &mut master.cluster };
            master.log_authority.skip_if_of_mistaken_history(env, server, chunk, out)
        })
    }

    pub(super) fn on_peer_lost(&mut self, peer: &Peer, effects: &mut MasterEffects) {
        self.cx.access.on_peer_lost(peer);
        self.raft.on_searcher_lost(peer);
        self.early_registrations.retain(|registration| registration.peer != *peer);
        self.leader.seals.on_peer_lost(peer);
        self.leader.tails.on_peer_lost(peer);
        let Some(server) = self.cluster.servers.on_peer_lost(peer) else { return };
        self.cluster.update_roster(server);
        effects.note(Level::Info, format!("connection to {server} lost"));
        self.restart_reporting(server);
        self.leader.repair.fail_copies_to(&self.cx, server);
        self.run(effects, |master, out| master.leader.stripes.abort_encodings_on(&master.cx, server, out));
        if self.is_ready() {
            self.admit_contenders(effects);
            self.with_seals(effects, |seals, env| seals.on_server_lost(env, server));
        }
    }

    pub(super) fn declare_silent_servers_dead(&mut self, effects: &mut MasterEffects) {
        let now = self.cx.now;
        let mut dead = self.cluster.servers.silent(now, ms(self.cx.config.dead_after_ms));
        // Process draining servers last, so that replicas on the other dead servers no longer count when
        // their drain is evaluated.
        dead.sort_by_key(|server| !self.cluster.remains_in_cluster(*server));
        dead.truncate(MAX_DEATHS_PER_STEP.get());
        for &server in &dead {
            self.cluster.servers.declare_dead(server);
            self.cluster.update_roster(server);
        }
        for &server in &dead {
            reached!("servers.dead");
            let is_drained = drain::is_drained(&self.cx, &self.cluster, &self.leader.stripes, server);
            if is_drained {
                self.run(effects, |master, out| {
                    drain::remove_drained_server(&mut master.cluster, server, out)
                });
            } else {
                let replicas = self.cluster.locations.held_by(server);
                let text = format!("{server} is dead: silent for too long; it had {replicas} replicas");
                effects.note(Level::Warn, text);
            }
            self.cluster.locations.server_died(server);
            self.restart_reporting(server);
            if is_drained {
                self.cluster.locations.set_draining(server, false);
            }
            // With few replicas per server, this finishes reindexing before the next dead server is
            // evaluated.
            self.leader.assessment.prioritize(now);
            self.reindex_replicas();
            self.leader.repair.fail_copies_to(&self.cx, server);
            self.run(effects, |master, out| {
                master.leader.stripes.abort_encodings_on(&master.cx, server, out)
            });
            self.with_seals(effects, |seals, env| seals.on_server_lost(env, server));
        }
        if !dead.is_empty() {
            self.forget_gone_servers(effects);
        }
    }

    pub(super) fn forget_absent_drained_server(&mut self, effects: &mut MasterEffects) {
        if let Some(server) =
            drain::remove_absent_drained_server(&self.cx, &self.raft, &self.cluster, &self.leader.stripes)
        {
            self.run(effects, |master, out| drain::remove_drained_server(&mut master.cluster, server, out));
            self.cluster.locations.set_draining(server, false);
            self.forget_gone_servers(effects);
        }
    }

    /// Forgets all state about servers that were drained, or replaced by another server at the same address.
    fn forget_gone_servers(&mut self, effects: &mut MasterEffects) {
        for peer in self.cluster.servers.forget_gone() {
            self.close_connection(peer, effects);
        }
        let servers = &self.cluster.servers;
        self.cx.access.forget_keys(|server| servers.by_id(server).is_some());
        self.log_authority.forget_gone(|server| servers.by_id(server).is_some());
        self.cluster.locations.forget_servers(|server| servers.by_id(server).is_none());
    }

    /// Returns the reason to reject a chunkserver's registration, if there is one.
    fn check_server_admission(
        &mut self,
        registration: &Registration,
        effects: &mut MasterEffects,
    ) -> Option<String> {
        let now = self.cx.now;
        let catalog = if self.cx.phase == Phase::Starting { None } else { Some(&self.cx.catalog) };
        let registering = RegisteringServer {
            peer: &registration.peer,
            server: registration.server,
            address: &registration.address,
        };
        let refusal = self.cx.access.check_server_admission(catalog, now, self.cx.wall.at(now), registering);
        let Refusal { reason, line } = refusal.or_else(|| {
            let reason = encryption::has_plain_volume(&self.cx, registration)?;
            Some(self.cx.access.reject_server(now, registering, reason))
        })?;
        audit(line, effects);
        Some(reason)
    }

    /// Handles a probe, by which a chunkserver that has a session with the leader shows that it also reaches
    /// this master.
    fn on_probe(
        &mut self,
        from: Peer,
        server: ServerId,
        cluster: Option<ClusterId>,
        effects: &mut MasterEffects,
    ) {
        // The leader is probed by servers that know it under another address, and counts them as connected
        // already.
        if self.raft.leader_term.is_none() && cluster == Some(self.cx.catalog.cluster()) {
            self.raft.callers.on_server(self.cx.now, server);
        }
        self.on_peer_lost(&from, effects);
        self.close_connection(from, effects);
    }
}

/// Refuses a second process that claims the id of a running chunkserver.
fn refuse_duplicate(server: ServerId, peer: Peer, effects: &mut MasterEffects) {
    reached!("servers.duplicate");
    let reason = format!(
        "{server} is already running elsewhere: each chunkserver needs data directories of its own; stop the \
                 other process or remove the copied directory"
    );
    effects.note(Level::Alarm, reason.clone());
    effects.send(peer, ToServer::Refused { reason });
}

/// Returns whether a chunkserver can have this version of a chunk sealed. After a restore, the granted
/// servers of an upload may have passed its chunk on, and would seal it as empty.
fn may_retire(cx: &Context, chunk: ChunkId, version: ChunkVersion) -> bool {
    cx.catalog.chunk(chunk).filter(|entry| entry.version == version).is_some_and(|entry| {
        matches!(entry.owner, Owner::File(_))
            || entry.open().is_some() && !cx.catalog.predates_accepted_backup(chunk)
    })
}
