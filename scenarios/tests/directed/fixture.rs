//! The fixture for directed tests on a whole cluster.

use super::*;

/// Chunks of 64 KiB, so that small files have many.
pub(crate) const CHUNK: u64 = 65_536;

/// Returns a cluster of four servers in two racks, with one volume each, three replicas, a quorum of two, and
/// short timeouts.
pub(crate) fn shape() -> Shape {
    Shape {
        servers: (0..4).map(|i| ServerShape::new(i % 2, 1)).collect(),
        clients: 2,
        storages: vec![storage()],
        master: MasterConfig {
            heartbeat_ms: 100,
            dead_after_ms: 1_000,
            block_report_ms: 1_000,
            lease_ms: 500,
            seal_grace_ms: 50,
            seal_timeout_ms: 1_000,
            upload_expiry_ms: 4_000,
            undelete_ms: 60_000,
            startup_grace_ms: 1_500,
            repair_delay_ms: 200,
            repair_timeout_ms: 4_000,
            chunk_bytes: CHUNK,
            min_free_bytes: 1 << 20,
            ..MasterConfig::default()
        },
        chunkserver: ChunkserverConfig {
            reserve_bytes: 1 << 20,
            quarantine_ms: 1_000,
            scrub_bytes_per_second: 4 << 20,
            reconnect_ms: 50,
            copy_timeout_ms: 500,
            ..ChunkserverConfig::default()
        },
        client: ClientConfig {
            request_timeout_ms: 300,
            operation_deadline_ms: 10_000,
            retry_ms: 20,
            read_timeout_ms: 300,
            append_timeout_ms: 500,
            write_window_bytes: 65_536,
            frame_bytes: 8_192,
            read_bytes: 32_768,
            keep_upload_ms: 800,
            ..ClientConfig::default()
        },
        jitter_us: 100,
        ..Shape::default()
    }
}

/// Returns the same cluster with three servers, so that each has a replica of everything.
pub(crate) fn three_servers() -> Shape {
    let mut shape = shape();
    shape.servers.truncate(3);
    shape
}

/// Returns the storage options of the directed tests.
pub(crate) fn storage() -> Storage {
    Storage { replication: 3, quorum: 2, chunk_bytes: CHUNK, relaxed: false }
}

/// A cluster for a directed test.
#[derive(Clone)]
pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) world: World,
    violations: Violations,
}

/// Runs a scenario on a cluster of [`shape`]. At the end the cluster must converge, and no checker may report
/// a violation.
pub(crate) fn run_scenario(seed: u64, scenario: impl AsyncFnOnce(Fixture) + Send + 'static) {
    run_scenario_on(seed, shape(), true, scenario);
}

/// Runs a scenario on the given cluster. With `must_converge`, the cluster must converge at the end.
pub(crate) fn run_scenario_on(
    seed: u64,
    shape: Shape,
    must_converge: bool,
    scenario: impl AsyncFnOnce(Fixture) + Send + 'static,
) {
    let mut world_options = options(&shape);
    // The file for the test's trace: see docs/internals/testing/debugging-a-seed.md.
    let traced = std::env::var_os("CAIRN_TRACE");
    if traced.is_some() {
        world_options.trace = runtime_sim::TraceMode::Full;
    }
    let outcome = runtime_sim::run(seed, world_options, move |world| async move {
        // The limit moves to the world, where a scenario can lift it to upgrade the masters.
        let mut shape = shape;
        world.set_max_level(std::mem::replace(
            &mut shape.master.max_level,
            cairn_core::master::levels::LATEST,
        ));
        let cluster = Cluster::start(&world, &shape).await;
        let fixture = Fixture { cluster: cluster.clone(), world, violations: Violations::default() };
        ack_durability::watch(&cluster, &fixture.violations);
        live_status::watch(&cluster, &fixture.violations);
        log_agreement::watch(&cluster, &fixture.violations);
        one_primary::watch(&cluster, &fixture.violations);
        claims::watch(&cluster, &fixture.violations);
        tokens::watch(&cluster, &fixture.violations);
        versions::watch(&cluster, &fixture.violations);
        assert!(cluster.until_ready(Span::from_ms(20_000)).await, "the cluster does not start");
        scenario(fixture.clone()).await;
        if must_converge {
            convergence::check(&cluster, &fixture.violations).await;
        }
        fixture.violations.take()
    });
    if let Some(path) = traced {
        std::fs::write(path, &outcome.trace).expect("the trace file is writable");
    }
    match outcome.result {
        Ok(violations) => assert_eq!(violations, [], "seed {seed}"),
        Err(failure) => panic!("seed {seed}: {failure}"),
    }
}

/// Returns contents of `length` bytes that differ for each `number`.
pub(crate) fn content(number: u32, length: u64) -> Content {
    Content { number, length: length as u32 }
}

impl Fixture {
    pub(crate) async fn until_status(&self, description: &str, condition: impl Fn(&ClusterStatus) -> bool) {
        for _ in 0..100 {
            if condition(&self.status().await) {
                return;
            }
            self.sleep_ms(200).await;
        }
        panic!("timed out waiting for: {description}; {:?}", self.status().await);
    }

    pub(crate) fn violations(&self) -> &Violations {
        &self.violations
    }

    /// Performs an operation as client 0.
    pub(crate) async fn perform(&self, operation: &Operation) -> Outcome {
        perform(&self.cluster.clients[0], operation).await
    }

    /// Writes a file, which must succeed.
    pub(crate) async fn put(&self, path: &str, content: Content) {
        let outcome = self.try_put(path, content).await;
        let expected = Outcome::Stored { length: u64::from(content.length), crc: content.crc() };
        assert_eq!(outcome, expected, "put {path}");
    }

    /// Writes a file, and waits until the cluster has converged.
    pub(crate) async fn put_and_converge(&self, path: &str, content: Content) {
        self.put(path, content).await;
        self.until_converged().await;
    }

    /// Writes a file.
    pub(crate) async fn try_put(&self, path: &str, content: Content) -> Outcome {
        self.perform(&Operation::put(path, content, true, 16_384, storage())).await
    }

    pub(crate) async fn get(&self, path: &str) -> Outcome {
        self.perform(&Operation::Get { path: path.into() }).await
    }

    /// Reads a file, which must have exactly this content.
    pub(crate) async fn expect(&self, path: &str, content: Content) {
        let outcome = self.get(path).await;
        let Outcome::Read { length, crc, .. } = outcome else { panic!("get {path}: {outcome:?}") };
        assert_eq!((length, crc), (u64::from(content.length), content.crc()), "get {path}");
    }

    /// Makes a call as client 0, which must succeed.
    pub(crate) async fn call(&self, request: ClientRequest) -> ClientResponse {
        let description = format!("{request:?}");
        match self.cluster.clients[0].call(request).await {
            Ok(response) => response,
            Err(error) => panic!("{description:.200}: {error}"),
        }
    }

    /// Sends a request to the master as client 0, which must succeed.
    pub(crate) async fn request(&self, request: MasterRequest) -> MasterReply {
        match self.call(ClientRequest::Master(request)).await {
            ClientResponse::Master(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the cluster status that the master reports.
    pub(crate) async fn status(&self) -> ClusterStatus {
        health::status(&self.cluster.clients[0]).await.expect("a status")
    }

    /// All nodes but those that are `spared`.
    pub(crate) fn all_but(&self, spared: impl Fn(&str) -> bool) -> Vec<String> {
        self.cluster.node_names().into_iter().filter(|node| !spared(node)).collect()
    }

    /// Opens `/log` for appending, and creates it if necessary.
    pub(crate) async fn open_log(&self) -> HandleId {
        let mode = AppendMode { create: Some((0o644, storage().options())), exclusive: false };
        match self.call(ClientRequest::OpenAppend { path: "/log".into(), mode }).await {
            ClientResponse::Appending { handle, .. } => handle,
            other => panic!("{other:?}"),
        }
    }

    /// Cuts the power of these nodes, and restarts them after `ms`.
    pub(crate) async fn power_cycle(&self, nodes: &[impl AsRef<str>], ms: u64) {
        nodes.iter().for_each(|node| self.world.power_cut(node.as_ref()));
        self.sleep_ms(ms).await;
        nodes.iter().for_each(|node| self.world.restart(node.as_ref()));
    }

    /// Counts the messages of a kind that arrive from now on.
    pub(crate) fn count(&self, predicate: fn(&Message) -> bool) -> impl Fn() -> u32 + use<> {
        let count = Arc::new(AtomicU32::new(0));
        let count_handle = count.clone();
        self.world.observe_messages(move |_, _, _, message| {
            count_handle.fetch_add(predicate(message).into(), Ordering::Relaxed);
        });
        move || count.load(Ordering::Relaxed)
    }

    /// Starts writing a file.
    pub(crate) async fn create(&self, path: &str) -> HandleId {
        let path = path.into();
        let options = storage().options();
        match self.call(ClientRequest::Create { path, replace: false, mode: 0o644, options }).await {
            ClientResponse::Created { handle, .. } => handle,
            other => panic!("{other:?}"),
        }
    }

    /// Writes the content's bytes `from..to`.
    pub(crate) async fn write(&self, handle: HandleId, content: Content, from: u64, to: u64) {
        let mut at = from;
        while at < to {
            let data = content.bytes(at, 16_384.min(to - at));
            at += data.len() as u64;
            self.call(ClientRequest::Write { handle, data }).await;
        }
    }

    pub(crate) async fn close(&self, handle: HandleId) {
        self.call(ClientRequest::Close { handle }).await;
    }

    /// Sleeps for `ms` simulated milliseconds.
    pub(crate) async fn sleep_ms(&self, ms: u64) {
        self.world.sleep(Span::from_ms(ms)).await;
    }

    /// Waits until `condition` holds, and panics after 60 simulated seconds.
    pub(crate) async fn until(&self, description: &str, condition: impl FnMut() -> bool) {
        assert!(
            self.world.eventually(Span::from_ms(60_000), condition).await,
            "timed out waiting for: {description}"
        );
    }

    /// Waits until the cluster has converged, according to both the disks and the master.
    pub(crate) async fn until_converged(&self) {
        convergence::check(&self.cluster, &self.violations).await;
        let violations = self.violations.take();
        assert_eq!(violations, []);
    }

    /// Discards the violations so far, which must all come from these checkers. The test caused them on
    /// purpose.
    pub(crate) fn expect_violations_only_from(&self, checkers: &[&str]) {
        let violations = self.violations.take();
        assert!(violations.iter().all(|v| checkers.contains(&v.checker.as_str())), "{violations:?}");
    }

    /// A server that holds chunk files, with one of them: `(server, volume, path, length)`.
    pub(crate) fn some_replica(&self) -> (String, u16, String, u64) {
        let first = |server: String| {
            let (volume, path, length, _) = self.cluster.chunk_files(&server).into_iter().next()?;
            Some((server, volume, path, length))
        };
        self.cluster.server_names().into_iter().find_map(first).expect("no server holds a chunk")
    }
}
