//! The fixture for the counterexamples: a production master and chunkservers in the simulated world, and a
//! scripted writer, so that the test controls when each record, retry and late message is sent.

use super::*;

/// The rules of the chunk protocol, and the mutants that remove them.
const RULES: &[(&str, &str)] = &[
    ("rule_1", "non-members-vote"),
    ("rule_2", "any-incarnation-votes"),
    ("rule_3", "no-tombstone"),
    ("rule_4", "resume-after-restart"),
    ("rule_5", "vote-before-sync"),
    ("rule_5", "fence-not-persisted"),
    ("rule_6", "truncate-damage"),
    ("rule_6", "damaged-votes"),
    ("rule_7", "seal-single-holder"),
    ("rule_8", "seal-again"),
    ("rule_10", "ack-duplicate-early"),
    ("rule_11", "gap-accepted"),
];

/// What a power loss discards is random, so a mutant may show in only one of this many worlds.
const WORLDS: u64 = 6;

/// The result of a scenario. An error describes the violated invariant.
pub(crate) type ScenarioResult = Result<(), String>;

/// A cluster with a writer that holds the grant for a file's first chunk.
pub(crate) struct ProtocolFixture {
    pub(crate) world: World,
    upload: UploadId,
    pub(crate) grant: Grant,
}

/// Runs a rule's scenario. It must pass on the production code, and fail in at least one world with each of
/// the rule's mutants, or it would prove nothing (`cairn-sim mutants --tests`).
pub(crate) fn check_rule(
    rule: &str,
    replicas: u8,
    quorum: u8,
    scenario: impl AsyncFnOnce(ProtocolFixture) -> ScenarioResult + Clone + Send + 'static,
) {
    for seed in 1..=WORLDS {
        let (correct, trace) = run_scenario(seed, None, replicas, quorum, scenario.clone());
        assert_eq!(correct, Ok(()), "without a mutant\n{trace}");
    }
    for (_, name) in RULES.iter().filter(|(name_of_rule, _)| *name_of_rule == rule) {
        let defect = Some(Defect::by_name(name).expect("the mutant exists"));
        let breaks = |seed| run_scenario(seed, defect, replicas, quorum, scenario.clone()).0.is_err();
        assert!(!HAS_MUTANTS || (1..=WORLDS).any(breaks), "{name} must make this scenario fail");
    }
}

fn run_scenario(
    seed: u64,
    defect: Option<Defect>,
    replicas: u8,
    quorum: u8,
    scenario: impl AsyncFnOnce(ProtocolFixture) -> ScenarioResult + Send + 'static,
) -> (ScenarioResult, String) {
    let options = Options { trace: TraceMode::Full, ..options(&shape()) };
    let outcome = runtime_sim::run(seed, options, move |world| async move {
        switch(defect);
        scenario(ProtocolFixture::start(world, replicas, quorum).await).await
    });
    // An assertion in a state machine may fail before the scenario's own check.
    (outcome.result.unwrap_or_else(|failure| Err(failure.to_string())), outcome.trace)
}

impl ProtocolFixture {
    async fn start(world: World, replicas: u8, quorum: u8) -> ProtocolFixture {
        let mut shape = shape();
        // The scenarios test the order of chunk file syncs, so bypass the journal.
        shape.chunkserver.small_write_bytes = 0;
        // No failure detection, repair or expiry happens during a scenario.
        let config = MasterConfig {
            dead_after_ms: 300_000,
            repair_delay_ms: 300_000,
            upload_expiry_ms: 300_000,
            seal_timeout_ms: 20_000,
            lease_ms: 5_000,
            ..shape.master.clone()
        };
        world.start_master(MASTER, config);
        for server in ["cs0", "cs1", "cs2"] {
            world.start_chunkserver(server, "", 2, shape.chunkserver.clone(), &[MASTER]);
        }
        ScriptedPeer::start(&world, WRITER, false);
        until_ready(&world).await;
        let upload = begin_upload(&world, replicas, quorum).await.expect("an upload");
        ProtocolFixture { grant: first_grant(&world, upload).await, world, upload }
    }

    /// Returns the server names of the first `N` replicas.
    pub(crate) fn members<const N: usize>(&self) -> [String; N] {
        std::array::from_fn(|position| self.grant.addresses[position].0.to_string())
    }

    /// Opens the chunk at its primary, which forwards the request.
    pub(crate) async fn open(&self) {
        scripted_peer::open(&self.world, &self.grant).await;
        self.sleep_ms(20).await;
    }

    /// Sends a record to the primary, and waits for it to be processed.
    pub(crate) async fn append(&self, record: u64, offset: u64, bytes: &[u8]) {
        scripted_peer::send_record(&self.world, &self.grant, record, offset, bytes).await;
        self.sleep_ms(200).await;
    }

    /// Returns the committed length and the last record that were acknowledged to the writer.
    pub(crate) fn committed(&self) -> (u64, u64) {
        let commits =
            ScriptedPeer::received(&self.world, WRITER).into_iter().filter_map(|message| match message {
                Message::Append(AppendMessage::Committed { end, record, .. }) => Some((end, record)),
                _ => None,
            });
        commits.max().unwrap_or_default()
    }

    /// Requests the seal without waiting for it.
    pub(crate) async fn request_seal(&self) -> RequestId {
        scripted_peer::request_seal(&self.world, self.upload, &self.grant).await
    }

    /// Returns the seal, if the master reports it within `ms`.
    pub(crate) async fn sealed_within(&self, request_id: RequestId, ms: u64) -> Option<SealedChunk> {
        self.world.eventually(Span::from_ms(ms), || response_to(&self.world, request_id).is_some()).await;
        match response_to(&self.world, request_id) {
            Some(Ok(MasterReply::Sealed(sealed))) => Some(sealed),
            _ => None,
        }
    }

    /// Requests the seal, and waits up to ten seconds for it.
    pub(crate) async fn seal(&self) -> Option<SealedChunk> {
        self.sealed_within(self.request_seal().await, 10_000).await
    }

    /// Returns a server's view of its replica.
    pub(crate) fn replica(&self, server: &str) -> Option<ReplicaView> {
        self.world.inspect(server, |machine: &Chunkserver| {
            machine.replicas().find(|replica| replica.chunk == self.grant.chunk)
        })?
    }

    /// Returns the volume and path of a server's files for the chunk.
    pub(crate) fn files(&self, server: &str) -> Vec<(u16, String)> {
        let files_on =
            |volume| self.world.files(server, volume).into_iter().map(move |(path, _)| (volume, path));
        (0..2).flat_map(files_on).filter(|(_, path)| chunk_of(path) == Some(self.grant.chunk)).collect()
    }

    /// How many servers would still have these bytes of the chunk after losing power now.
    pub(crate) fn durable_holders(&self, bytes: &[u8]) -> usize {
        let holds = |server: &str| {
            let durable = |(volume, path): (u16, String)| self.world.durable_file(server, volume, &path);
            self.files(server).into_iter().filter_map(durable).any(|file| file.starts_with(bytes))
        };
        ["cs0", "cs1", "cs2"].into_iter().filter(|server| holds(server)).count()
    }

    /// Cuts the network between two nodes, in both directions.
    pub(crate) fn cut(&self, a: &str, b: &str) {
        self.world.partition(&[a], &[b]);
    }

    /// Slows a node's disks down by `factor`.
    pub(crate) fn slow_disks(&self, node: &str, volumes: u16, factor: u32) {
        for volume in 0..volumes {
            let faults = DiskFaults { slow_factor: factor, ..DiskFaults::default() };
            self.world.set_disk_faults(node, volume, faults);
        }
    }

    /// Starts a server that is down, and waits until it has a session.
    pub(crate) async fn restart(&self, server: &str) {
        self.world.restart(server);
        until(&self.world, "it is registered", || is_ready(&self.world, server)).await;
        self.sleep_ms(500).await;
    }

    pub(crate) async fn sleep_ms(&self, ms: u64) {
        sleep_ms(&self.world, ms).await;
    }
}

/// Waits until the master considers all three servers live, and a little longer for their leases.
async fn until_ready(world: &World) {
    for _ in 0..1_000 {
        if let Ok(MasterReply::Cluster(status)) = request(world, MasterRequest::ClusterStatus).await
            && status.servers.iter().filter(|s| s.live).count() >= 3
            && !status.starting
        {
            return sleep_ms(world, 500).await;
        }
        sleep_ms(world, 50).await;
    }
    panic!("the cluster does not start");
}

/// Checks the invariant of most scenarios: the seal covers everything that was acknowledged to the writer.
pub(crate) fn seal_covers_commits(fixture: &ProtocolFixture, sealed: Option<SealedChunk>) -> ScenarioResult {
    let (end, _) = fixture.committed();
    match sealed {
        Some(sealed) if sealed.length < end => {
            Err(format!("{end} bytes were acknowledged, the chunk was sealed at {}", sealed.length))
        }
        _ => Ok(()),
    }
}
