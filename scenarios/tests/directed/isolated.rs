//! A fixture with real chunkservers and a scripted master and writer, which can send what no correct peer
//! would.

use super::*;

/// Runs a scenario in an empty simulated world.
pub(crate) fn world(scenario: impl AsyncFnOnce(World) + Send + 'static) {
    let outcome = runtime_sim::run(1, options(&shape()), move |world| async move { scenario(world).await });
    outcome.result.unwrap_or_else(|failure| panic!("{failure}"));
}

/// Chunkservers with two volumes each, under a scripted master and writer.
pub(crate) struct IsolatedServers {
    pub(crate) world: World,
}

impl IsolatedServers {
    /// Starts two chunkservers and waits until they have registered.
    pub(crate) async fn start(world: World) -> IsolatedServers {
        ScriptedPeer::start(&world, MASTER, true);
        ScriptedPeer::start(&world, WRITER, false);
        for server in ["cs0", "cs1"] {
            // The journal must not repair what a test does to a chunk file.
            let config = ChunkserverConfig { small_write_bytes: 0, ..shape().chunkserver };
            world.start_chunkserver(server, "", 2, config, &[MASTER]);
        }
        until(&world, "they are registered", || is_ready(&world, "cs0") && is_ready(&world, "cs1")).await;
        sleep_ms(&world, 500).await;
        IsolatedServers { world }
    }

    /// Returns a grant's entry for a replica on the server's first volume.
    pub(crate) fn member(&self, server: &str) -> Member {
        let (_, registration, session) =
            ScriptedPeer::server(&self.world, MASTER, server).expect("it is registered");
        let FromServer::Register { server, boot, process, volumes, .. } = registration else {
            panic!("{registration:?}")
        };
        Member { server, session, volume: volumes[0].volume, boot, process }
    }

    /// Returns the server's second volume.
    pub(crate) fn other_volume(&self, server: &str) -> VolumeId {
        match ScriptedPeer::server(&self.world, MASTER, server) {
            Some((_, FromServer::Register { volumes, .. }, _)) => volumes[1].volume,
            other => panic!("{other:?}"),
        }
    }

    /// Sends an order from the scripted master.
    pub(crate) async fn order(&self, server: &str, order: ToServer) {
        let (peer, ..) = ScriptedPeer::server(&self.world, MASTER, server).expect("it is registered");
        ScriptedPeer::send(&self.world, MASTER, peer, order).await;
        sleep_ms(&self.world, 300).await;
    }

    /// Opens `chunk` on one server alone and writes `bytes` into it.
    pub(crate) async fn write(&self, server: &str, chunk: u64, bytes: &[u8]) -> Grant {
        let grant = Grant {
            cluster: CLUSTER,
            chunk: ChunkId(chunk),
            version: ChunkVersion(1),
            members: vec![self.member(server)],
            addresses: vec![Address::new(server)],
            replication: 1,
            quorum: 1,
            durability: Durability::Sync,
            capacity: 1 << 20,
            tokens: <_>::default(),
        };
        open(&self.world, &grant).await;
        send_record(&self.world, &grant, 1, 0, bytes).await;
        sleep_ms(&self.world, 300).await;
        grant
    }

    /// Fences a granted chunk. `volume` overrides the grant's volume.
    pub(crate) async fn fence(&self, server: &str, grant: &Grant, volume: Option<VolumeId>) {
        let member = self.member(server);
        let incarnation = Incarnation { volume: volume.unwrap_or(member.volume), ..member.incarnation() };
        let Grant { chunk, version, durability, .. } = *grant;
        self.order(server, ToServer::Fence { chunk, version, incarnation, durability, awaits: 0 }).await;
    }

    /// Orders a server to complete a granted chunk from `source`, to `length` bytes with checksum `crc`.
    pub(crate) async fn complete(&self, server: &str, grant: &Grant, source: &str, length: u64, crc: u32) {
        let chunk = grant.chunk;
        let version = grant.version;
        let incarnation = self.member(server).incarnation();
        let sources = vec![Address::new(source)];
        let tokens = <_>::default();
        let marks = Vec::new();
        let order = ToServer::Complete { tokens, chunk, version, incarnation, length, crc, sources, marks };
        self.order(server, order).await;
    }

    /// Seals a granted chunk at version 2.
    pub(crate) async fn seal(&self, server: &str, grant: &Grant, length: u64, crc: u32) {
        let sealed = SealedChunk { chunk: grant.chunk, version: ChunkVersion(2), length, crc };
        self.order(server, ToServer::Seal { base: grant.version, sealed }).await;
    }

    /// Returns the last vote that the master received.
    pub(crate) fn last_vote(&self) -> Option<Vote> {
        ScriptedPeer::received(&self.world, MASTER).into_iter().rev().find_map(|message| match message {
            Message::FromServer(FromServer::Vote { vote, .. }) => Some(vote),
            _ => None,
        })
    }

    /// The state of a server's replica, if it has one.
    pub(crate) fn state(&self, server: &str, chunk: ChunkId) -> Option<ReplicaState> {
        let find = |machine: &Chunkserver| {
            machine.replicas().find(|replica| replica.chunk == chunk).map(|replica| replica.state)
        };
        self.world.inspect(server, find)?
    }
}
