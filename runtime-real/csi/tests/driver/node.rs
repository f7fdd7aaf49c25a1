//! The Node service of the real program, with real mounts. These tests are skipped without the right to
//! mount.

use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use cairn_mount::table;
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use rustix::process::{Pid, Signal, kill_process_group};
use rustix::thread::CapabilitySet;

use super::*;

/// A node plugin without a keeper, and the kubelet's directory.
struct Plugin {
    process: Child,
    calls: Calls,
    kubelet: PathBuf,
}

pub(super) async fn fixture_if_privileged() -> Option<Fixture> {
    let is_admin =
        rustix::thread::capabilities(None).is_ok_and(|own| own.effective.contains(CapabilitySet::SYS_ADMIN));
    if !is_admin || fs::File::options().read(true).write(true).open("/dev/fuse").is_err() {
        skip::skip_test("this user is not permitted to mount on this machine");
        return None;
    }
    let fixture = Fixture::start().await;
    fs::set_permissions(fixture.home.path(), fs::Permissions::from_mode(0o755)).unwrap();
    Some(fixture)
}

impl Plugin {
    async fn start(fixture: &Fixture) -> Plugin {
        let kubelet = fixture.home.path().canonicalize().unwrap().join("k");
        fs::create_dir(&kubelet).unwrap();
        // Other users pass through it to their volumes.
        fs::set_permissions(&kubelet, fs::Permissions::from_mode(0o755)).unwrap();
        let (process, calls) = Plugin::spawn(fixture, &kubelet).await;
        Plugin { process, calls, kubelet }
    }

    /// Starts the program, and finds its socket as the kubelet does.
    async fn spawn(fixture: &Fixture, kubelet: &Path) -> (Child, Calls) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cairn-csi"));
        command.args(["node", "--node-id", "n1", "--identity", "none", "--master", &fixture.master()]);
        command.arg("--kubelet-dir").arg(kubelet).arg("--state-dir").arg(kubelet.join("state"));
        let process = command.env("CAIRN_LOG", "error").process_group(0).spawn().unwrap();
        let socket = kubelet.join("plugins_registry/csi.cairn@reg.sock");
        let registration = Calls::connect(&socket, "pluginregistration.Registration").await;
        let info: PluginInfo = registration.ok("GetInfo", &Empty {}).await;
        assert_eq!((&*info.kind, &*info.name), ("CSIPlugin", "csi.cairn"));
        let status = RegistrationStatus { plugin_registered: true, error: String::new() };
        registration.ok::<Empty>("NotifyRegistrationStatus", &status).await;
        (process, Calls::connect(Path::new(&info.endpoint), "csi.v1.Node").await)
    }

    fn signal(&self, signal: Signal) {
        let _ = kill_process_group(Pid::from_child(&self.process), signal);
    }

    /// Kills the plugin and its mount processes, and starts another.
    async fn crash(&mut self, fixture: &Fixture) {
        self.signal(Signal::KILL);
        self.process.wait().unwrap();
        (self.process, self.calls) = Plugin::spawn(fixture, &self.kubelet).await;
    }

    fn path(&self, name: &str) -> String {
        self.kubelet.join(name).to_str().unwrap().to_owned()
    }

    fn staging(&self, volume: &Volume, capability: VolumeCapability) -> NodeStageVolumeRequest {
        let staging_target_path = self.path(&format!("staged {}", volume.volume_id));
        // This fails if a dead mount is there.
        let _ = fs::create_dir(&staging_target_path);
        NodeStageVolumeRequest {
            volume_id: volume.volume_id.clone(),
            staging_target_path,
            volume_capability: Some(capability),
            volume_context: volume.volume_context.clone(),
        }
    }

    fn publication(&self, staged: &NodeStageVolumeRequest, pod: &str) -> NodePublishVolumeRequest {
        NodePublishVolumeRequest {
            volume_id: staged.volume_id.clone(),
            staging_target_path: staged.staging_target_path.clone(),
            target_path: self.path(pod),
            volume_capability: staged.volume_capability.clone(),
            readonly: false,
        }
    }

    fn at(&self, volume: &str, name: &str) -> VolumeAtPath {
        VolumeAtPath { volume_id: volume.into(), path: self.path(name) }
    }

    async fn call_ok(&self, method: &str, request: &impl Message) {
        self.calls.ok::<Empty>(method, request).await;
    }

    async fn statistics(&self, volume: &str, pod: &str) -> (Vec<VolumeUsage>, VolumeCondition) {
        let request = self.at(volume, pod);
        let response: NodeGetVolumeStatsResponse =
            self.calls.once("NodeGetVolumeStats", &request).await.unwrap();
        (response.usage, response.volume_condition.unwrap())
    }

    fn mounts(&self) -> Vec<PathBuf> {
        let all = table::all().unwrap().into_iter().map(|entry| entry.at);
        all.filter(|at| at.starts_with(&self.kubelet)).collect()
    }
}

impl Drop for Plugin {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.process.wait();
        for at in self.mounts() {
            let _ = unmount(&at, UnmountFlags::DETACH);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_share_a_volume_with_its_quota_and_group() {
    let Some(fixture) = fixture_if_privileged().await else { return };
    let controller = fixture.controller().await;
    let node = Plugin::start(&fixture).await;
    assert_eq!(node.calls.ok::<NodeGetInfoResponse>("NodeGetInfo", &Empty {}).await.node_id, "n1");
    let volume = controller.create(&claim_with("a", &[("mode", "0700"), ("inodes", "20")])).await;
    let mount = MountVolume { volume_mount_group: "54321".into(), ..Default::default() };
    let staged = node.staging(&volume, capability(access::MULTI_NODE_MULTI_WRITER, mount));
    node.call_ok("NodeStageVolume", &staged).await;
    let writer = node.publication(&staged, "writer");
    let reader = NodePublishVolumeRequest { readonly: true, ..node.publication(&staged, "reader") };
    tokio::join!(node.call_ok("NodePublishVolume", &writer), node.call_ok("NodePublishVolume", &reader));
    assert_eq!(node.mounts().len(), 3);

    let top = fixture.cluster.stat("/volumes/a/data").await.unwrap();
    assert_eq!((&*top.group, top.mode), ("54321", 0o2770));
    let write_as = |group| {
        let mut shell = Command::new("sh");
        shell.args(["-c", "echo shared > \"$0\"", &node.path("writer/f")]).uid(54_000).gid(group);
        shell.output().unwrap().status.success()
    };
    assert_eq!([54_000, 54_321].map(write_as), [false, true]);
    assert_eq!(fs::read_to_string(node.path("reader/f")).unwrap(), "shared\n");
    assert_eq!(fs::write(node.path("reader/g"), "").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    fs::write(node.path("writer/g"), "").unwrap();
    assert_eq!(fs::metadata(node.path("reader/g")).unwrap().gid(), 54_321);
    assert_eq!(fs::metadata(node.path("reader/g")).unwrap().mode() & 0o777, 0o660, "the group can write");

    let (usage, condition) = node.statistics("a", "reader").await;
    let bytes = VolumeUsage { unit: unit::BYTES, total: MIB, used: 7, available: MIB - 7 };
    let inodes = VolumeUsage { unit: unit::INODES, total: 20, used: 3, available: 17 };
    assert_eq!((usage, condition.abnormal), (vec![bytes, inodes], false));
    let write_large = |name| {
        let mut file = fs::File::create(node.path(name))?;
        file.write_all(&vec![7; 2 * MIB as usize]).and_then(|()| file.sync_all())
    };
    assert_eq!(write_large("writer/refused").unwrap_err().kind(), ErrorKind::QuotaExceeded);
    controller.ok::<Empty>("ControllerExpandVolume", &expansion("a", 8 * MIB)).await;
    write_large("writer/large").unwrap();
    assert_eq!(node.statistics("a", "writer").await.0[0].total, 8 * MIB);

    for pod in ["writer", "reader"] {
        node.call_ok("NodeUnpublishVolume", &node.at("a", pod)).await;
        assert!(!fs::exists(node.path(pod)).unwrap());
    }
    node.call_ok("NodeUnstageVolume", &node.at("a", "staged a")).await;
    assert_eq!(node.mounts().len(), 0);
    assert_eq!(fixture.cluster.read("/volumes/a/data/f").await.unwrap(), "shared\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_and_invalid_calls_get_the_codes_of_the_specification() {
    let Some(fixture) = fixture_if_privileged().await else { return };
    let node = Plugin::start(&fixture).await;
    let calls = &node.calls;
    fixture.cluster.create_dir_all("/static/one").await.unwrap();
    fixture.cluster.symlink("/static", "/link").await.unwrap();
    let volume = |id: &str, context: &[_]| Volume {
        volume_id: id.into(),
        volume_context: map(context),
        ..Default::default()
    };
    for (context, capability, code, text) in [
        (&[][..], shared(), Code::InvalidArgument, "path"),
        (&[("path", "/static/../x")], shared(), Code::InvalidArgument, "path"),
        (&[("path", "/static"), ("replicas", "2")], shared(), Code::InvalidArgument, "replicas"),
        (&[("path", "/none")], shared(), Code::NotFound, "/none"),
        (&[("path", "/link")], shared(), Code::NotFound, "/link"),
        (&[("path", "/static")], block(), Code::FailedPrecondition, "Block"),
        (&[("path", "/static")], with_option("soft"), Code::FailedPrecondition, "soft"),
    ] {
        calls.fails("NodeStageVolume", &node.staging(&volume("a", context), capability), code, text).await;
    }

    let single_writer = capability(access::SINGLE_NODE_SINGLE_WRITER, MountVolume::default());
    let staged = node.staging(&volume("a", &[("path", "/static")]), single_writer);
    let first = node.publication(&staged, "first");
    calls.fails("NodePublishVolume", &first, Code::FailedPrecondition, "not staged").await;
    assert!(node.mounts().is_empty() && !fs::exists(node.path("first")).unwrap());
    node.call_ok("NodeStageVolume", &staged).await;
    let other = NodeStageVolumeRequest { volume_capability: Some(with_option("ro")), ..staged.clone() };
    calls.fails("NodeStageVolume", &other, Code::AlreadyExists, "staged").await;
    node.call_ok("NodePublishVolume", &first).await;
    let unstaged = NodePublishVolumeRequest { staging_target_path: String::new(), ..first.clone() };
    calls.fails("NodePublishVolume", &unstaged, Code::FailedPrecondition, "staging_target_path").await;
    let read_only = NodePublishVolumeRequest { readonly: true, ..first.clone() };
    calls.fails("NodePublishVolume", &read_only, Code::AlreadyExists, "readonly").await;
    calls
        .fails("NodePublishVolume", &node.publication(&staged, "second"), Code::FailedPrecondition, "one pod")
        .await;

    let readers = capability(access::MULTI_NODE_READER_ONLY, MountVolume::default());
    let second = node.staging(&volume("b", &[("path", "/static/one")]), readers);
    node.call_ok("NodeStageVolume", &second).await;
    calls
        .fails(
            "NodePublishVolume",
            &node.publication(&second, "first"),
            Code::AlreadyExists,
            "another volume",
        )
        .await;
    node.call_ok("NodePublishVolume", &node.publication(&second, "second")).await;
    assert_eq!(fs::write(node.path("second/f"), "").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    for request in [node.at("c", "first"), node.at("a", "nowhere")] {
        calls.fails("NodeGetVolumeStats", &request, Code::NotFound, "not mounted").await;
    }
    fixture.cluster.delete("/static/one", true).await.unwrap();
    let (_, condition) = node.statistics("b", "second").await;
    assert!(condition.abnormal && condition.message.contains("/static/one"), "{condition:?}");

    // Files that are not the plugin's stay, even in its way.
    fs::create_dir_all(node.path("full/kept")).unwrap();
    calls.fails("NodeUnpublishVolume", &node.at("a", "full"), Code::Internal, "remove").await;
    node.call_ok("NodeUnpublishVolume", &node.at("a", "gone/pod")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_mounts_are_reported_replaced_and_removed() {
    let Some(fixture) = fixture_if_privileged().await else { return };
    let controller = fixture.controller().await;
    let mut node = Plugin::start(&fixture).await;
    let staged = node.staging(&controller.create(&claim("a")).await, shared());
    node.call_ok("NodeStageVolume", &staged).await;
    for pod in ["old", "again"] {
        node.call_ok("NodePublishVolume", &node.publication(&staged, pod)).await;
    }
    fs::write(node.path("old/f"), "kept").unwrap();
    // These are the steps after which a publication can be cut off.
    fs::create_dir(node.path("new")).unwrap();
    mount_bind(&staged.staging_target_path, node.path("state/bind")).unwrap();
    node.crash(&fixture).await;

    assert!(node.statistics("a", "old").await.1.abnormal);
    for pod in ["new", "again"] {
        node.call_ok("NodePublishVolume", &node.publication(&staged, pod)).await;
        assert_eq!(fs::read_to_string(node.path(&format!("{pod}/f"))).unwrap(), "kept");
        assert!(!node.statistics("a", pod).await.1.abnormal);
    }
    let (_, condition) = node.statistics("a", "old").await;
    assert!(condition.abnormal && condition.message.contains("restart"), "{condition:?}");
    assert_eq!(node.mounts().len(), 4);

    // A pod never gets the bare directory below a mount that has gone.
    for pod in ["new", "again"] {
        node.call_ok("NodeUnpublishVolume", &node.at("a", pod)).await;
    }
    unmount(&staged.staging_target_path, UnmountFlags::DETACH).unwrap();
    node.call_ok("NodePublishVolume", &node.publication(&staged, "new")).await;
    assert_eq!(fs::read_to_string(node.path("new/f")).unwrap(), "kept");

    node.crash(&fixture).await;
    for pod in ["old", "new"] {
        node.call_ok("NodeUnpublishVolume", &node.at("a", pod)).await;
    }
    node.call_ok("NodeUnstageVolume", &node.at("a", "staged a")).await;
    assert_eq!(node.mounts().len(), 0);
    assert_eq!(fixture.cluster.read("/volumes/a/data/f").await.unwrap(), "kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_mount_blocks_neither_statistics_nor_unpublishing() {
    let Some(fixture) = fixture_if_privileged().await else { return };
    let controller = fixture.controller().await;
    let node = Plugin::start(&fixture).await;
    let staged = node.staging(&controller.create(&claim("a")).await, with_option("actimeo=0"));
    node.call_ok("NodeStageVolume", &staged).await;
    node.call_ok("NodePublishVolume", &node.publication(&staged, "pod")).await;
    // Only the mount process stays stopped.
    node.signal(Signal::STOP);
    rustix::process::kill_process(Pid::from_child(&node.process), Signal::CONT).unwrap();
    let calls = async {
        assert_eq!(node.statistics("a", "pod").await.0[0].total, MIB);
        node.call_ok("NodeUnpublishVolume", &node.at("a", "pod")).await;
    };
    tokio::time::timeout(rig::LIMIT, calls).await.unwrap();
    assert_eq!(node.mounts().len(), 1);
}
