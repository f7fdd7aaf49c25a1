//! Kills the controller after each of the requests that a call sends to the master, and repeats the call.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::{Channel, Server};

use super::*;

/// Stands in for the master. It forwards a number of requests, and holds back the others.
#[derive(Clone)]
struct Gate {
    master: Channel,
    state: watch::Sender<Counts>,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    allowed: usize,
    arrived: usize,
    answered: usize,
}

impl Service<http::Request<Body>> for Gate {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        // Refusing the stream makes each request a call of its own, which can be counted.
        if request.uri().path().starts_with("/cairn.v1.MasterCalls/") {
            return Box::pin(std::future::ready(Ok(Status::unimplemented("").into_http())));
        }
        let Gate { mut master, state } = self.clone();
        let mut number = 0;
        state.send_modify(|counts| {
            counts.arrived += 1;
            number = counts.arrived;
        });
        Box::pin(async move {
            state.subscribe().wait_for(|counts| number <= counts.allowed).await.map(drop).unwrap();
            std::future::poll_fn(|context| master.poll_ready(context)).await.unwrap();
            let response = master.call(request).await;
            state.send_modify(|counts| counts.answered += 1);
            Ok(response.unwrap_or_else(|error| Status::unavailable(error.to_string()).into_http()))
        })
    }
}

/// A controller whose master is a gate.
struct Gated {
    controller: Controller,
    state: watch::Sender<Counts>,
    _server: JoinSet<Result<(), tonic::transport::Error>>,
}

impl Gated {
    async fn start(fixture: &Fixture, allowed: usize) -> Gated {
        let master =
            Channel::from_shared(format!("http://{}", fixture.master())).unwrap().connect().await.unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let state = watch::Sender::new(Counts { allowed, ..Counts::default() });
        let mut server = JoinSet::new();
        let incoming = tokio_stream::StreamExt::map(TcpListenerStream::new(listener), |stream| {
            stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream))
        });
        server.spawn(Server::builder().serve_with_incoming(Gate { master, state: state.clone() }, incoming));
        Gated { controller: fixture.controller_for("/volumes", address).await, state, _server: server }
    }

    /// Waits until all allowed requests are answered and another one is held back.
    async fn stalled(&self) {
        let is_stalled =
            |counts: &Counts| counts.arrived > counts.allowed && counts.answered == counts.allowed;
        self.state.subscribe().wait_for(is_stalled).await.unwrap();
    }
}

/// Starts a call, and kills its controller after `steps` requests. Returns whether the call has finished
/// before.
async fn interrupt(fixture: &Fixture, steps: usize, method: &str, request: &impl Message) -> bool {
    let gated = Gated::start(fixture, steps).await;
    tokio::select! {
        response = gated.controller.once::<Empty>(method, request) => response.map(|_| true).expect(method),
        () = gated.stalled() => false,
    }
}

/// Runs `round` with more and more steps, until its call finishes.
async fn at_each_step(min_steps: usize, round: impl AsyncFn(usize, &str) -> bool) {
    let mut steps = 0;
    while !round(steps, &format!("v{steps}")).await {
        steps += 1;
    }
    assert!(steps >= min_steps, "the call took only {steps} requests");
}

async fn source(fixture: &Fixture, controller: &Controller) -> Vec<String> {
    controller.create(&claim("source")).await;
    let file = fixture.cluster.write("/volumes/source/data/file", "contents").await.unwrap();
    fixture.cluster.hard_link(file.node, "/volumes/source/data/link").await.unwrap();
    fixture.cluster.set_xattr(file.node, "user.a", Some(b"b".into())).await.unwrap();
    describe_tree(&fixture.cluster, "/volumes/source/data").await
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_creation_is_completed_by_the_next_controller() {
    let fixture = Fixture::start().await;
    let cluster = &fixture.cluster;
    let successor = fixture.controller().await;
    at_each_step(12, async |steps, name| {
        let request = claim_with(name, &[("mode", "0750"), ("inodes", "9"), ("storageClass", "hot")]);
        let is_finished = interrupt(&fixture, steps, "CreateVolume", &request).await;
        let path = &successor.create(&request).await.volume_context["path"];
        assert_eq!(cluster.stat(path).await.unwrap().mode, 0o750);
        let limits = cluster.quotas_at(path).await.unwrap()[0].limits;
        assert_eq!((limits.bytes, limits.inodes), (Some(MIB as u64), Some(9)));
        assert_eq!(cluster.class_of(path).await.unwrap().keeping.class.name(), "hot");
        let root = cluster.stat("/volumes").await.unwrap();
        assert_eq!((root.mode, &*root.group), (0o710, cairn_csi::VOLUMES_GROUP));
        assert_eq!(fixture.names("/volumes/.new").await, [""; 0]);
        // The next round creates the root again.
        cluster.delete("/volumes", true).await.unwrap();
        is_finished
    })
    .await;
}

/// Checks that a partial copy never shows, and that the next controller makes a whole one.
async fn interrupt_copy(fixture: &Fixture, successor: &Controller, request: CreateVolumeRequest) {
    let cluster = &fixture.cluster;
    let path = format!("/volumes/{}/data", request.name);
    let original = describe_tree(cluster, "/volumes/source/data").await;
    let snapshots = successor.snapshot_ids(Default::default()).await;
    at_each_step(20, async |steps, _| {
        let is_finished = interrupt(fixture, steps, "CreateVolume", &request).await;
        if cluster.stat(&path).await.is_ok() {
            assert_eq!(describe_tree(cluster, &path).await, original);
        }
        assert_eq!(successor.create(&request).await.capacity_bytes, MIB);
        assert_eq!(describe_tree(cluster, &path).await, original);
        assert_eq!(successor.snapshot_ids(Default::default()).await, snapshots);
        successor.delete(&request.name).await;
        is_finished
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_clone_is_completed_by_the_next_controller() {
    let fixture = Fixture::start().await;
    let successor = fixture.controller().await;
    source(&fixture, &successor).await;
    interrupt_copy(&fixture, &successor, clone_of("source", "new")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_restore_into_a_reused_name_is_completed_by_the_next_controller() {
    let fixture = Fixture::start().await;
    let successor = fixture.controller().await;
    source(&fixture, &successor).await;
    successor.snapshot("source", "s").await;
    // A name whose earlier volume has left a snapshot is committed in another way.
    successor.create(&claim("reused")).await;
    successor.snapshot("reused", "old").await;
    successor.delete("reused").await;
    interrupt_copy(&fixture, &successor, restore_of("source@s", "reused")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_interrupted_calls_are_completed_by_the_next_controller() {
    let fixture = Fixture::start().await;
    let successor = fixture.controller().await;
    at_each_step(6, async |steps, name| {
        successor.create(&claim(name)).await;
        let expand = expansion(name, 2 * MIB);
        let mut is_finished = interrupt(&fixture, steps, "ControllerExpandVolume", &expand).await;
        successor.ok::<Empty>("ControllerExpandVolume", &expand).await;
        assert_eq!(successor.create(&claim(name)).await.capacity_bytes, 2 * MIB);
        is_finished &= interrupt(&fixture, steps, "CreateSnapshot", &snapshot_of(name, "s")).await;
        let snapshot = successor.snapshot(name, "s").await.snapshot_id;
        is_finished &= interrupt(&fixture, steps, "DeleteVolume", &id(name)).await;
        successor.delete(name).await;
        assert_eq!(fixture.names(&format!("/volumes/{name}")).await, [""; 0]);
        assert_eq!(successor.snapshot_ids(Default::default()).await.0, [&*snapshot]);
        is_finished &= interrupt(&fixture, steps, "DeleteSnapshot", &id(&snapshot)).await;
        successor.ok::<Empty>("DeleteSnapshot", &id(&snapshot)).await;
        successor.create(&claim("plain")).await;
        is_finished &= interrupt(&fixture, steps, "DeleteVolume", &id("plain")).await;
        successor.delete("plain").await;
        assert_eq!(fixture.names("/volumes").await, [".new"]);
        is_finished
    })
    .await;
}

/// Lets requests through one at a time, until the controller has begun to copy.
async fn advance_into_copy(fixture: &Fixture, gated: &Gated) {
    loop {
        gated.stalled().await;
        if fixture.cluster.walk("/volumes/.new", None).await.unwrap().len() > 1 {
            return;
        }
        gated.state.send_modify(|counts| counts.allowed += 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_goes_on_without_its_caller_and_keeps_other_calls_away() {
    let fixture = Fixture::start().await;
    let first = fixture.controller().await;
    let original = source(&fixture, &first).await;
    first.snapshot("source", "s").await;
    let gated = Gated::start(&fixture, 0).await;
    let request = restore_of("source@s", "a");
    let controller = &gated.controller;
    tokio::select! {
        response = controller.once::<Empty>("CreateVolume", &request) => panic!("{response:?}"),
        () = advance_into_copy(&fixture, &gated) => {}
    }
    controller.fails("CreateVolume", &request, Code::Aborted, "in progress").await;
    controller.fails("DeleteVolume", &id("a"), Code::Aborted, "in progress").await;
    controller.fails("DeleteSnapshot", &id("source@s"), Code::FailedPrecondition, "restored").await;
    gated.state.send_modify(|counts| counts.allowed = usize::MAX);
    rig::eventually("the volume", async || fixture.cluster.stat("/volumes/a").await.ok()).await;
    assert_eq!(describe_tree(&fixture.cluster, "/volumes/a/data").await, original);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_controller_removes_what_no_repeated_call_would() {
    let fixture = Fixture::start().await;
    let first = fixture.controller().await;
    source(&fixture, &first).await;
    first.snapshot("source", "s").await;
    let gated = Gated::start(&fixture, 0).await;
    let request = restore_of("source@s", "abandoned");
    tokio::select! {
        response = gated.controller.once::<Empty>("CreateVolume", &request) => panic!("{response:?}"),
        () = advance_into_copy(&fixture, &gated) => {}
    }
    drop(gated);
    first.delete("source").await;
    fixture.cluster.delete_snapshot("/volumes/source", "s").await.unwrap();
    fixture.cluster.create_dir_all("/volumes/foreign").await.unwrap();
    let _next = fixture.controller().await;
    let is_swept = async || fixture.names("/volumes").await == [".new", "foreign"];
    rig::eventually("the sweep", async || is_swept().await.then_some(())).await;
    assert_eq!(fixture.names("/volumes/.new").await, [""; 0]);
}
