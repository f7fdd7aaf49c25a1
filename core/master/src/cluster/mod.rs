//! The chunkservers together with their replicas, and the queries that need both. Components that place or
//! move data work on this.

pub(super) mod budget;
pub(super) mod candidates;
pub(super) mod encryption;
pub(super) mod features;
pub(super) mod placement;
mod pool;
pub(super) mod racks;
pub(super) mod replicas;
pub(super) mod roster;
pub(super) mod space_demand;

use alloc::format;
use core::hash::{Hash, Hasher};

use self::roster::Roster;
use self::space_demand::SpaceDemands;
use crate::context::outbox::Outbox;
use crate::context::{Context, Phase, RECONNECT_TIMEOUT};
use crate::locations::{Locations, Replica, StorageTarget};
use crate::servers::Servers;
use cairn_core_catalog::ServerLocation;
use cairn_core_catalog::command::Change;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{Address, ChunkId, ChunkVersion, ServerId};
use cairn_core_types::message::{Grant, Member, ToServer};
use cairn_core_types::reached;
use cairn_core_types::rng::Rng;

/// The leader's view of the chunkservers. It is rebuilt from their reports after each election.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub(crate) servers: Servers,
    /// The replicas that each chunkserver holds.
    pub(crate) locations: Locations,
    pub(crate) roster: Roster,
    /// The source of the master's random choices, most of which are choices of chunkservers.
    pub(crate) rng: Rng,
    /// Whether an operator has told this leader that no chunkserver unknown to a restored backup will
    /// connect.
    pub(crate) is_restore_finished: bool,
    space_demands: SpaceDemands,
    /// The work done so far: see [`budget`].
    work: u64,
}

impl Hash for Cluster {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Cluster { servers, locations, roster: _, rng: _, is_restore_finished, space_demands, work: _ } =
            self;
        (servers, locations, is_restore_finished, space_demands).hash(state);
    }
}

impl Cluster {
    pub(crate) fn new(rng: Rng) -> Cluster {
        Cluster {
            servers: Servers::default(),
            locations: Locations::default(),
            roster: Roster::default(),
            rng,
            is_restore_finished: false,
            space_demands: SpaceDemands::default(),
            work: 0,
        }
    }

    /// Forgets the servers when this master stops leading. Their replicas become hints.
    pub(crate) fn reset(&mut self) {
        self.servers = Servers::default();
        self.locations.keep_as_hints();
        self.roster = Roster::default();
        self.is_restore_finished = false;
        self.space_demands = SpaceDemands::default();
    }

    /// Orders a server to verify a replica that a client has reported as bad.
    pub(super) fn verify_replica(
        &self,
        chunk: ChunkId,
        version: ChunkVersion,
        server: ServerId,
        out: &mut Outbox,
    ) {
        if let Some(peer) = self.servers.peer(server) {
            reached!("requests.verify_bad_replica");
            out.send(peer, ToServer::Verify { chunk, version });
        }
    }

    /// Returns the cluster's chunkservers that have not registered since the master started.
    pub(super) fn absent<'a>(
        &'a self,
        cx: &'a Context,
    ) -> impl Iterator<Item = (ServerId, &'a ServerLocation)> {
        cx.catalog.places().filter(|(server, _)| self.servers.by_id(*server).is_none())
    }

    /// Returns whether every chunkserver in the catalog has sent a complete block report.
    pub(super) fn have_all_servers_reported(&self, cx: &Context) -> bool {
        cx.is_ready() && cx.catalog.places().all(|(server, _)| self.locations.has_reported_all(server))
    }

    /// Returns whether the leader of a Raft group knows all replicas, so that repair need not wait for the end
    /// of the grace period.
    pub(super) fn has_taken_over(&self, cx: &Context) -> bool {
        cx.catalog.voters() > 1 && self.locations.is_indexed() && self.have_all_servers_reported(cx)
    }

    /// Returns whether chunkservers are still registering or reporting, so that a missing chunk may appear in
    /// a moment.
    pub(super) fn awaits_reports(&self, cx: &Context) -> bool {
        let Phase::Ready { since } = cx.phase else { return false };
        let may_reconnect = cx.now < since + RECONNECT_TIMEOUT;
        cx.catalog.places().any(|(server, _)| match self.servers.by_id(server) {
            Some(known) => known.live && !self.locations.has_reported_all(server),
            None => may_reconnect,
        })
    }

    /// Returns whether a server is not draining, so that its replicas count.
    pub(super) fn remains_in_cluster(&self, server: ServerId) -> bool {
        !self.locations.index().is_draining(server)
    }

    /// Returns whether a replica counts towards its chunk's target: its server is not draining, its disk is
    /// writable, and its medium is as durable as the class requires.
    pub(super) fn counts_towards_target(&self, replica: &Replica, target: StorageTarget) -> bool {
        let locations = &self.locations;
        self.remains_in_cluster(replica.server)
            && !locations.is_on_read_only_volume(replica)
            && locations.is_durable_for(replica, target)
    }

    /// Rejects the drain of an unknown server. A drain of a mistyped id would never finish.
    pub(super) fn check_drain_target(&self, cx: &Context, change: &Change) -> Result<(), MasterError> {
        match change {
            Change::Drain { server, draining: true, .. }
                if self.servers.by_id(*server).is_none() && cx.catalog.place(*server).is_none() =>
            {
                Err(MasterError::InvalidArgument(format!(
                    "{server} is not one of the chunkservers that `cairn status` shows"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Fills in the current address of each replica. A server that has not registered since this master
    /// started gets a placeholder.
    pub(super) fn fill_addresses(&self, grant: &mut Grant) {
        let address = |member: &Member| match self.servers.by_id(member.server) {
            Some(server) => server.address.clone(),
            None => Address::new("unknown"),
        };
        grant.addresses = grant.members.iter().map(address).collect();
    }

    /// Returns the rack of a registered server.
    pub(super) fn rack_of(&self, server: ServerId) -> Option<&str> {
        self.servers.by_id(server).map(|server| server.rack.as_str())
    }

    /// Orders the chunkservers to empty their quarantines. Returns whether any was not empty.
    pub(super) fn empty_quarantines(&self, out: &mut Outbox) -> bool {
        let has_quarantine = |id: ServerId| {
            let volumes = self.servers.by_id(id).into_iter().flat_map(|server| &server.volumes);
            volumes.map(|volume| volume.quarantine_bytes).any(|bytes| bytes > 0)
        };
        let mut any = false;
        for server in self.servers.usable().map(|(id, _)| id).filter(|id| has_quarantine(*id)) {
            if let Some(peer) = self.servers.peer(server) {
                out.send(peer, ToServer::EmptyQuarantine);
                any = true;
            }
        }
        any
    }
}
