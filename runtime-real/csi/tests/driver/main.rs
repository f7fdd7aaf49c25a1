//! Calls the driver over its sockets, as the sidecars and the kubelet do, with a real master and chunkserver.

mod controller;
mod handover;
mod interruptions;
mod node;
#[path = "../../../tests/rig/mod.rs"]
mod rig;
#[path = "../../../../bins/tools/src/skip.rs"]
#[expect(unreachable_pub, reason = "`cairn-tools` exports the function")]
mod skip;

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use cairn_client::{Cluster, Identity};
use cairn_csi::connect::ClusterArgs;
use cairn_csi::grpc::Client;
use cairn_csi::schema::*;
use prost::Message;
use runtime_real::daemon::Handle;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::{Code, Status};

const MIB: i64 = 1 << 20;

/// A cluster, with a client that acts as root.
struct Fixture {
    cluster: Cluster,
    daemons: [Handle; 2],
    home: TempDir,
}

impl Fixture {
    async fn start() -> Fixture {
        let home = TempDir::new().unwrap();
        let mut options = rig::master_options(home.path());
        options.tuning.startup_grace_ms = 500;
        options.tuning.replication = 1;
        let daemons = rig::start_pair(options).await;
        let cluster = Cluster::connect([daemons[0].address().to_string()]);
        let cluster = cluster.with_identity(Identity { user: "root".into(), groups: vec!["root".into()] });
        rig::eventually("level 7", async || (cluster.feature_level().await.unwrap() >= 7).then_some(()))
            .await;
        Fixture { cluster, daemons, home }
    }

    fn master(&self) -> String {
        self.daemons[0].address().to_string()
    }

    async fn controller(&self) -> Controller {
        self.controller_for("/volumes", self.master()).await
    }

    async fn controller_for(&self, root: &str, master: String) -> Controller {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let endpoint = self.home.path().join(format!("{}.sock", STARTED.fetch_add(1, Ordering::Relaxed)));
        let args = cairn_csi::controller::Args {
            endpoint: endpoint.clone(),
            root: root.into(),
            driver_name: cairn_csi::DRIVER_NAME.into(),
            cluster: ClusterArgs { master: vec![master], identity: Some(PathBuf::from("none")) },
        };
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(cairn_csi::controller::serve(args, std::future::pending()));
        let runtime = Some(runtime);
        Controller { calls: Calls::connect(&endpoint, "csi.v1.Controller").await, runtime }
    }

    async fn names(&self, directory: &str) -> Vec<String> {
        self.cluster.list(directory).all().await.unwrap().into_iter().map(|entry| entry.path).collect()
    }
}

/// A client of one service.
#[derive(Clone)]
struct Calls {
    client: Client,
    service: &'static str,
}

impl Calls {
    async fn connect(socket: &Path, service: &'static str) -> Calls {
        let client = rig::eventually("the socket", async || Client::connect(socket).await.ok()).await;
        Calls { client, service }
    }

    async fn once<T: Message + Default>(&self, method: &str, request: &impl Message) -> Result<T, Status> {
        self.client.call(&format!("/{}/{method}", self.service), request).await
    }

    /// Makes a call twice, and checks that it succeeds with the same response.
    async fn ok<T: Message + Default + PartialEq + Debug>(&self, method: &str, request: &impl Message) -> T {
        let first = self.once(method, request).await.expect(method);
        assert_eq!(self.once::<T>(method, request).await.expect(method), first, "repeated {method}");
        first
    }

    /// Makes a call twice, and checks that it fails with `code` and a message that contains `text`.
    async fn fails(&self, method: &str, request: &impl Message, code: Code, text: &str) {
        for _ in 0..2 {
            let status = self.once::<Empty>(method, request).await.expect_err(text);
            assert!(status.code() == code && status.message().contains(text), "{method}, {text}: {status}");
        }
    }
}

/// A controller on its own runtime. Dropping it stops all its tasks at once, as a kill does.
struct Controller {
    calls: Calls,
    runtime: Option<Runtime>,
}

impl Drop for Controller {
    fn drop(&mut self) {
        let runtime = self.runtime.take();
        std::thread::spawn(move || drop(runtime)).join().unwrap();
    }
}

impl std::ops::Deref for Controller {
    type Target = Calls;

    fn deref(&self) -> &Calls {
        &self.calls
    }
}

impl Controller {
    async fn create(&self, request: &CreateVolumeRequest) -> Volume {
        self.ok::<CreateVolumeResponse>("CreateVolume", request).await.volume.unwrap()
    }

    async fn delete(&self, volume: &str) {
        self.ok::<Empty>("DeleteVolume", &id(volume)).await;
    }

    async fn snapshot(&self, volume: &str, name: &str) -> Snapshot {
        self.ok::<SnapshotEntry>("CreateSnapshot", &snapshot_of(volume, name)).await.snapshot.unwrap()
    }

    async fn snapshot_ids(&self, request: ListSnapshotsRequest) -> (Vec<String>, String) {
        let page: ListSnapshotsResponse = self.ok("ListSnapshots", &request).await;
        (page.entries.into_iter().map(|entry| entry.snapshot.unwrap().snapshot_id).collect(), page.next_token)
    }
}

fn id(id: &str) -> Id {
    Id { id: id.into() }
}

fn map(entries: &[(&str, &str)]) -> Map {
    entries.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn range(required_bytes: i64, limit_bytes: i64) -> Option<CapacityRange> {
    Some(CapacityRange { required_bytes, limit_bytes })
}

fn capability(mode: i32, mount: MountVolume) -> VolumeCapability {
    VolumeCapability { block: None, mount: Some(mount), access_mode: Some(AccessMode { mode }) }
}

fn shared() -> VolumeCapability {
    capability(access::MULTI_NODE_MULTI_WRITER, MountVolume::default())
}

fn with_option(option: &str) -> VolumeCapability {
    let mount = MountVolume { mount_flags: vec![option.into()], ..Default::default() };
    capability(access::MULTI_NODE_MULTI_WRITER, mount)
}

fn block() -> VolumeCapability {
    VolumeCapability { block: Some(Empty {}), mount: None, ..shared() }
}

/// A request for an empty volume of 1 MiB.
fn claim(name: &str) -> CreateVolumeRequest {
    let name = name.into();
    let volume_capabilities = vec![shared()];
    CreateVolumeRequest { name, capacity_range: range(MIB, 0), volume_capabilities, ..Default::default() }
}

fn claim_with(name: &str, parameters: &[(&str, &str)]) -> CreateVolumeRequest {
    CreateVolumeRequest { parameters: map(parameters), ..claim(name) }
}

fn restore_of(snapshot: &str, name: &str) -> CreateVolumeRequest {
    let source = VolumeContentSource { snapshot: Some(id(snapshot)), volume: None };
    CreateVolumeRequest { volume_content_source: Some(source), ..claim(name) }
}

fn clone_of(volume: &str, name: &str) -> CreateVolumeRequest {
    let source = VolumeContentSource { snapshot: None, volume: Some(id(volume)) };
    CreateVolumeRequest { volume_content_source: Some(source), ..claim(name) }
}

fn snapshot_of(volume: &str, name: &str) -> CreateSnapshotRequest {
    CreateSnapshotRequest { source_volume_id: volume.into(), name: name.into(), parameters: Map::new() }
}

fn expansion(volume: &str, bytes: i64) -> ControllerExpandVolumeRequest {
    ControllerExpandVolumeRequest {
        volume_id: volume.into(),
        capacity_range: range(bytes, 0),
        volume_capability: None,
    }
}

/// Describes each entry of a tree with all that a copy must keep. A hard link is described by its first name.
async fn describe_tree(cluster: &Cluster, top: &str) -> Vec<String> {
    let mut entries = cluster.walk(top, None).await.unwrap();
    entries.push(cluster.stat(top).await.unwrap());
    entries.sort_by(|a, b| a.path.cmp(&b.path));
    let mut all = Vec::new();
    for entry in &entries {
        let first = entries.iter().position(|other| other.node == entry.node);
        let contents =
            (entry.path.strip_prefix(top), entry.kind, entry.length, entry.holes, entry.crc, first);
        let attributes =
            (&entry.owner, &entry.group, entry.mode, entry.acls(), entry.modified_at(), &entry.notes);
        all.push(format!("{contents:?} {attributes:?} {:?}", cluster.xattrs(entry.node).await.unwrap()));
    }
    all
}
