//! The master's registry of chunkservers: registration, sessions, heartbeats, liveness, space and load.
//!
//! Invariant: at most one process per server id has a session. A second process, the *contender*, waits while
//! the first may be alive. If the first proves that it is, the contender is a duplicate (a copied directory)
//! and is rejected. Otherwise the server was restarted, and the contender is admitted.

mod reachability;
mod speed;
#[cfg(test)]
pub(crate) mod visits;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use self::reachability::QuorumDemand;
use self::speed::Speed;
use crate::context::outbox::Outbox;
use crate::context::timers::Timers;
use cairn_core_types::id::{
    Address, BootId, ChunkId, ClusterId, Durability, Peer, ProcessId, ServerId, SessionId, VolumeId,
};
use cairn_core_types::message::{
    Lineage, LogPosition, Medium, Member, Pace, ToServer, Traffic, VolumeCondition, VolumeStatus,
};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// A chunkserver's registration request.
#[derive(Clone, Debug, Hash)]
pub(super) struct Registration {
    pub(super) peer: Peer,
    pub(super) server: ServerId,
    pub(super) cluster: Option<ClusterId>,
    pub(super) boot: BootId,
    pub(super) process: ProcessId,
    pub(super) address: Address,
    pub(super) rack: String,
    pub(super) volumes: Vec<VolumeStatus>,
    /// The log position of the leader that it last followed.
    pub(super) last_leader_position: Option<LogPosition>,
    /// The history that `last_leader_position` belongs to.
    pub(super) last_leader_lineage: Option<Lineage>,
    /// Whether it reports when it has persisted its last known leader.
    pub(super) reports_persisted_leader: bool,
    pub(super) checks_byte_ranges: bool,
    /// Whether it can encode and reconstruct shards.
    pub(super) can_reconstruct_shards: bool,
    /// Whether it decodes for readers.
    pub(super) can_decode: bool,
    /// Whether the master can fetch its block reports and look up single chunks.
    pub(super) has_paged_reports: bool,
    /// The paths of its volumes.
    pub(super) paths: Vec<String>,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Server {
    pub(super) address: Address,
    pub(super) rack: String,
    pub(super) boot: BootId,
    pub(super) process: ProcessId,
    pub(super) session: SessionId,
    /// The session's connection, while it is open.
    pub(super) peer: Option<Peer>,
    pub(super) volumes: Vec<VolumeStatus>,
    /// Whether it reports when it has persisted its last known leader.
    pub(super) reports_persisted_leader: bool,
    pub(super) checks_byte_ranges: bool,
    /// Whether it can encode and reconstruct shards.
    pub(super) can_reconstruct_shards: bool,
    /// Whether it decodes for readers.
    pub(super) can_decode: bool,
    /// Whether the master can fetch its block reports and look up single chunks.
    pub(super) has_paged_reports: bool,
    /// The paths of its volumes.
    pub(super) paths: Vec<String>,
    /// The bytes reserved on each volume since the last heartbeat. They are already subtracted from its free
    /// bytes.
    reserved: BTreeMap<VolumeId, u64>,
    /// The reported free space accounts for the chunks below this id.
    reported_before: ChunkId,
    pub(super) load: u32,
    /// Its most recently reported traffic.
    pub(super) traffic: Option<Traffic>,
    pub(super) speed: Speed,
    pub(super) last_heard: Time,
    /// Whether it was heard from within `dead_after_ms`.
    pub(super) live: bool,
    /// Whether it was completely drained when it died.
    is_drained: bool,
    /// Set if another process claims its id or address. Until this process proves that it is alive, its
    /// replica reports are not trusted.
    liveness_check: Option<LivenessCheck>,
}

/// A check of whether a process is still alive after its successor arrived. A message alone proves nothing,
/// because it may be delayed. The proof is a heartbeat that acknowledges a response sent after the check
/// began.
#[derive(Clone, Debug, Hash)]
struct LivenessCheck {
    /// When the process was last heard from, or when the check began.
    last_heard: Time,
    /// The sequence number of the first heartbeat that was answered since the check began.
    first_sequence: Option<u64>,
}

impl LivenessCheck {
    fn since(now: Time) -> LivenessCheck {
        LivenessCheck { last_heard: now, first_sequence: None }
    }
}

impl Server {
    /// Returns a volume's free bytes without the deduction for reservations.
    pub(super) fn free_bytes_ignoring_reservations(&self, volume: &VolumeStatus) -> u64 {
        volume.free_bytes.saturating_add(self.reserved.get(&volume.volume).copied().unwrap_or(0))
    }

    /// Returns whether it is live and connected.
    pub(super) fn is_usable(&self) -> bool {
        self.live && self.peer.is_some()
    }

    /// Returns whether one of its disks is unreadable.
    pub(super) fn has_unreadable_disk(&self) -> bool {
        use VolumeCondition::{Failed, Hung, Locked, Missing, Starting};
        self.volumes
            .iter()
            .any(|volume| matches!(volume.condition, Some(Failed | Hung | Locked | Missing | Starting)))
    }

    /// Returns whether one of its disks hangs or is locked. It reports the replicas on that disk only when
    /// the disk responds again.
    pub(super) fn has_hung_disk(&self) -> bool {
        self.volumes
            .iter()
            .any(|volume| matches!(volume.condition, Some(VolumeCondition::Hung | VolumeCondition::Locked)))
    }

    /// Returns whether one of its volumes has failed, hangs, is locked or missing, or has become read-only.
    pub(super) fn is_volume_unusable(&self, id: VolumeId) -> bool {
        use VolumeCondition::{Failed, Hung, Locked, Missing, ReadOnly};
        self.volumes.iter().any(|volume| {
            volume.volume == id
                && matches!(volume.condition, Some(Failed | Hung | Locked | Missing | ReadOnly))
        })
    }

    /// Returns whether it is much slower than the other servers.
    pub(super) fn is_slow(&self) -> bool {
        self.speed.is_slow()
    }

    /// Returns the medium of one of its volumes, if reported.
    pub(super) fn medium_of(&self, volume: VolumeId) -> Option<Medium> {
        self.volumes.iter().find(|known| known.volume == volume)?.medium
    }

    /// Returns whether it has a volume that is not RAM. An unreadable volume may be a disk, so it counts.
    pub(super) fn has_disk(&self) -> bool {
        self.volumes.iter().any(|volume| volume.medium != Some(Medium::Ram))
    }

    /// Returns the reported free bytes on its volumes.
    pub(super) fn free_bytes(&self) -> u64 {
        self.volumes.iter().fold(0, |sum, v| sum.saturating_add(v.free_bytes))
    }

    /// Returns the reported capacity of its volumes.
    pub(super) fn total_bytes(&self) -> u64 {
        self.volumes.iter().fold(0, |sum, v| sum.saturating_add(v.total_bytes))
    }

    /// Returns whether the data that `member` acknowledged can still be on this server: the volume exists
    /// and, in async mode, the machine has not rebooted.
    pub(super) fn may_hold_acknowledged(&self, member: &Member, durability: Durability) -> bool {
        self.volumes.iter().any(|v| v.volume == member.volume)
            && match durability {
                Durability::Sync => true,
                Durability::Async => self.boot == member.boot,
            }
    }
}

/// The outcome of a registration.
#[derive(Clone, Debug, Hash)]
pub(super) enum Admission {
    /// Registered under this session; `replaced` is the connection of an older session.
    Admitted { session: SessionId, replaced: Option<Peer> },
    /// Another process of this server was heard from recently. The registration waits until it is known
    /// whether that one is alive.
    Parked,
    /// Rejected permanently, for this reason.
    Refused(String),
}

/// All chunkservers that have registered since the master started.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Servers {
    map: BTreeMap<ServerId, Server>,
    /// The `last_heard` of each live server.
    live_heard: Timers<ServerId>,
    /// No server is declared dead before this time.
    grace_end: Time,
    /// The server whose session each connection carries. Other connections may only register.
    by_peer: BTreeMap<Peer, ServerId>,
    /// Registrations that wait because another process has the session.
    contenders: BTreeMap<ServerId, Registration>,
    epoch: u32,
    sessions: u32,
    demand: QuorumDemand,
}

/// What a chunkserver reports in a heartbeat.
pub(crate) struct Heartbeat {
    pub(crate) volumes: Vec<VolumeStatus>,
    pub(crate) load: u32,
    pub(crate) sequence: u64,
    pub(crate) acked: u64,
}

impl Servers {
    /// Sets the master's epoch, which prefixes new session ids.
    pub(super) fn begin(&mut self, epoch: u32) {
        self.epoch = epoch;
    }

    /// Returns whether a server is declared dead or unknown.
    pub(super) fn is_dead(&self, server: ServerId) -> bool {
        self.by_id(server).is_none_or(|server| !server.live)
    }

    pub(super) fn by_id(&self, server: ServerId) -> Option<&Server> {
        #[cfg(test)]
        visits::record();
        self.map.get(&server)
    }

    fn start_liveness_check(&mut self, now: Time, server: ServerId) {
        if let Some(entry) = self.map.get_mut(&server) {
            entry.liveness_check = Some(LivenessCheck::since(now));
        }
    }

    /// Returns whether a server's reports can be trusted: it is reachable, and no other process claims its
    /// place.
    pub(super) fn has_trusted_reports(&self, server: ServerId) -> bool {
        self.map.get(&server).is_some_and(|s| s.is_usable() && s.liveness_check.is_none())
    }

    /// Returns the connection to a server, if it is usable.
    pub(super) fn peer(&self, server: ServerId) -> Option<Peer> {
        self.map.get(&server).filter(|s| s.is_usable()).and_then(|s| s.peer.clone())
    }

    /// Sends a message to a server, if it is reachable.
    pub(super) fn send(&self, server: ServerId, message: ToServer, out: &mut Outbox) {
        if let Some(peer) = self.peer(server) {
            out.send(peer, message);
        }
    }

    pub(super) fn by_peer(&self, peer: &Peer) -> Option<ServerId> {
        self.by_peer.get(peer).copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ServerId, &Server)> {
        self.map.iter().map(|(id, server)| {
            #[cfg(test)]
            visits::record();
            (*id, server)
        })
    }

    /// Returns the servers that are live and connected.
    pub(super) fn usable(&self) -> impl Iterator<Item = (ServerId, &Server)> {
        self.iter().filter(|(_, server)| server.is_usable())
    }

    /// Handles a registration.
    pub(super) fn register(&mut self, now: Time, cluster: ClusterId, request: Registration) -> Admission {
        if let Some(foreign) = request.cluster.filter(|c| *c != cluster) {
            return Admission::Refused(format!(
                "this chunkserver's volumes belong to {foreign}, this master serves {cluster}; point it at its own \
                 master, or give it empty volumes"
            ));
        }
        if let Some(old) = self.map.get(&request.server) {
            let is_active = old.is_usable() && old.peer.as_ref() != Some(&request.peer);
            if is_active && old.process != request.process {
                reached!("servers.contender");
                // A retry by the same process does not restart the liveness check.
                if self.contenders.get(&request.server).is_none_or(|known| known.process != request.process) {
                    self.start_liveness_check(now, request.server);
                }
                self.contenders.insert(request.server, request);
                return Admission::Parked;
            }
        }
        self.admit(now, request)
    }

    fn admit(&mut self, now: Time, request: Registration) -> Admission {
        self.contenders.remove(&request.server);
        self.check_replaced_servers(now, &request);
        self.sessions += 1;
        let session = SessionId(u64::from(self.epoch) << 32 | u64::from(self.sessions));
        // Retain the speed history: a restart does not make a disk faster.
        let speed = self.map.get(&request.server).map(|old| old.speed.clone()).unwrap_or_default();
        let server = Server {
            address: request.address,
            rack: request.rack,
            boot: request.boot,
            process: request.process,
            session,
            peer: Some(request.peer.clone()),
            volumes: request.volumes,
            reports_persisted_leader: request.reports_persisted_leader,
            checks_byte_ranges: request.checks_byte_ranges,
            can_reconstruct_shards: request.can_reconstruct_shards,
            can_decode: request.can_decode,
            has_paged_reports: request.has_paged_reports,
            paths: request.paths,
            reserved: BTreeMap::new(),
            reported_before: ChunkId::MIN,
            load: 0,
            traffic: None,
            speed,
            last_heard: now,
            live: true,
            is_drained: false,
            liveness_check: None,
        };
        self.live_heard.set(request.server, now);
        let replaced = self.map.insert(request.server, server).and_then(|old| old.peer);
        if let Some(peer) = &replaced {
            self.by_peer.remove(peer);
        }
        let replaced = replaced.filter(|peer| *peer != request.peer);
        self.by_peer.insert(request.peer, request.server);
        Admission::Admitted { session, replaced }
    }

    /// Starts a liveness check of other servers at the same address. Two servers cannot share one, so unless
    /// they respond, their disks were replaced.
    fn check_replaced_servers(&mut self, now: Time, request: &Registration) {
        for (id, other) in &mut self.map {
            if *id != request.server && other.live && other.address == request.address {
                reached!("servers.replaced_while_live");
                other.liveness_check = Some(LivenessCheck::since(now));
            }
        }
    }

    /// Records a message from a server. Returns `true` if it was declared dead, in which case it is live
    /// again.
    pub(super) fn revive_if_dead(&mut self, now: Time, server: ServerId) -> bool {
        let Some(entry) = self.map.get_mut(&server).filter(|entry| !entry.live) else { return false };
        entry.live = true;
        entry.last_heard = now;
        self.live_heard.set(server, now);
        true
    }

    /// Records a heartbeat. `sequence` is its number, and `acked` that of the latest heartbeat whose response
    /// the server has received. No chunk from `next_chunk` on has been opened yet. Returns the connection of
    /// a contender that this proves to be a duplicate.
    pub(super) fn heartbeat(
        &mut self,
        now: Time,
        server: ServerId,
        heartbeat: Heartbeat,
        next_chunk: ChunkId,
    ) -> Option<Peer> {
        let Heartbeat { volumes, load, sequence, acked } = heartbeat;
        let entry = self.map.get_mut(&server)?;
        entry.last_heard = now;
        if entry.live {
            self.live_heard.set(server, now);
        }
        entry.volumes = volumes;
        entry.reserved.clear();
        entry.reported_before = next_chunk;
        entry.load = load;
        let check = entry.liveness_check.as_mut()?;
        check.last_heard = now;
        if check.first_sequence.is_some_and(|first_sequence| acked >= first_sequence) {
            entry.liveness_check = None;
            return self.contenders.remove(&server).map(|request| request.peer);
        }
        check.first_sequence = check.first_sequence.or(Some(sequence));
        None
    }

    /// Records a server's reported traffic and latency.
    pub(super) fn record_traffic(&mut self, server: ServerId, traffic: Option<Traffic>, pace: Option<Pace>) {
        if let Some(entry) = self.map.get_mut(&server) {
            entry.traffic = traffic;
            entry.speed.reported_pace = pace;
        }
    }

    /// Handles a closed connection. Returns the server whose session it carried.
    pub(super) fn on_peer_lost(&mut self, peer: &Peer) -> Option<ServerId> {
        self.contenders.retain(|_, request| request.peer != *peer);
        let server = self.by_peer.remove(peer)?;
        if let Some(entry) = self.map.get_mut(&server).filter(|e| e.peer.as_ref() == Some(peer)) {
            entry.peer = None;
        }
        Some(server)
    }

    /// Removes and returns the contenders whose predecessor is disconnected or has been silent for long
    /// enough. The caller admits them with [`Servers::readmit`].
    pub(super) fn take_admissible_contenders(&mut self, now: Time, timeout: Span) -> Vec<Registration> {
        let map = &self.map;
        let is_admissible = |id: &ServerId| {
            map.get(id).filter(|predecessor| predecessor.is_usable()).is_none_or(|predecessor| {
                predecessor.liveness_check.as_ref().is_none_or(|check| now >= check.last_heard + timeout)
            })
        };
        let ids: Vec<ServerId> = self.contenders.keys().filter(|id| is_admissible(id)).copied().collect();
        ids.iter().filter_map(|id| self.contenders.remove(id)).collect()
    }

    /// Admits a contender whose predecessor has gone silent.
    pub(super) fn readmit(&mut self, now: Time, request: Registration) -> Admission {
        reached!("servers.contender_admitted");
        self.admit(now, request)
    }

    /// Returns whether any contender is waiting.
    pub(super) fn has_contenders(&self) -> bool {
        !self.contenders.is_empty()
    }

    /// Gives the servers time to be heard, because this master has been paused.
    pub(super) fn grant_grace(&mut self, until: Time) {
        self.grace_end = self.grace_end.max(until);
    }

    /// Returns the live servers that have been silent for `dead_after`, ordered by id.
    pub(super) fn silent(&self, now: Time, dead_after: Span) -> Vec<ServerId> {
        let is_due = |heard: Time| now >= self.grace_end.max(heard + dead_after);
        let mut silent: Vec<ServerId> = self.live_heard.due(is_due).collect();
        silent.sort_unstable();
        silent
    }

    pub(super) fn declare_dead(&mut self, server: ServerId) {
        self.live_heard.remove(server);
        if let Some(entry) = self.map.get_mut(&server) {
            entry.live = false;
        }
    }

    /// Marks a server that has just died as completely drained.
    pub(super) fn mark_drained(&mut self, server: ServerId) {
        if let Some(entry) = self.map.get_mut(&server) {
            entry.is_drained = true;
        }
    }

    /// Forgets dead servers that will not return: those that were drained, and those whose address a live
    /// server now has because their disks were replaced. Returns their open connections for the caller to
    /// close, so that a server that is alive after all registers again.
    pub(super) fn forget_gone(&mut self) -> Vec<Peer> {
        if self.live_heard.len() == self.map.len() {
            return Vec::new();
        }
        let live: BTreeSet<Address> =
            self.map.values().filter(|s| s.live).map(|s| s.address.clone()).collect();
        self.map.retain(|_, server| {
            let replaced = live.contains(&server.address);
            if !server.live && replaced {
                reached!("servers.replaced");
            }
            server.live || !(replaced || server.is_drained)
        });
        let map = &self.map;
        let mut closed = Vec::new();
        self.by_peer.retain(|peer, server| {
            let known = map.contains_key(server);
            if !known {
                closed.push(peer.clone());
            }
            known
        });
        closed
    }

    /// Returns when the next server will be declared dead if it stays silent.
    pub(super) fn next_death(&self, dead_after: Span) -> Option<Time> {
        self.live_heard.earliest().map(|heard| self.grace_end.max(heard + dead_after))
    }

    /// Releases the reservations on volumes that would have `floor` bytes free without them. Returns whether
    /// there were any.
    pub(super) fn release_reserved(&mut self, floor: u64) -> bool {
        let mut any = false;
        for server in self.map.values_mut() {
            for volume in &mut server.volumes {
                let reserved = server.reserved.get(&volume.volume).copied().unwrap_or(0);
                if volume.writable && volume.free_bytes < floor && volume.free_bytes + reserved >= floor {
                    volume.free_bytes += reserved;
                    server.reserved.remove(&volume.volume);
                    any = true;
                }
            }
        }
        any
    }

    /// Subtracts a sealed chunk from a volume's free space until the next heartbeat. Unlike a reservation,
    /// this cannot be released, because a heavy writer quickly fills every chunk.
    pub(super) fn deduct_sealed_bytes(
        &mut self,
        server: ServerId,
        volume: VolumeId,
        chunk: ChunkId,
        bytes: u64,
    ) {
        let Some(server) = self.map.get_mut(&server).filter(|server| chunk >= server.reported_before) else {
            return;
        };
        if let Some(entry) = server.volumes.iter_mut().find(|v| v.volume == volume) {
            entry.free_bytes = entry.free_bytes.saturating_sub(bytes);
        }
    }

    /// Reserves space on a volume until the next heartbeat reports the real usage.
    pub(super) fn reserve(&mut self, server: ServerId, volume: VolumeId, bytes: u64) {
        let Some(server) = self.map.get_mut(&server) else { return };
        server.load = server.load.saturating_add(1);
        if let Some(entry) = server.volumes.iter_mut().find(|v| v.volume == volume) {
            let taken = entry.free_bytes.min(bytes);
            entry.free_bytes -= taken;
            *server.reserved.entry(volume).or_default() += taken;
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
