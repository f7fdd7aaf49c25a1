//! The command falls back to older requests when the master does not know the newer ones.

use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};

use super::*;

/// The calls of the gRPC service `Master` in the first release that had snapshots.
const KNOWN_CALLS: &str = "Mkdir List Stat Chmod SetModified PurgeTrash Chown Rename Concat Delete ListTrash Restore BeginUpload \
    AssignChunk SealChunk KeepUpload CompleteUpload AbortUpload GetChunkLocation LocateFile CreateFile OpenTail SealTail TakeTail ReleaseTail \
    ReportBadReplica Drain GetClusterStatus Fsck ListStrays Publish AddMaster RemoveMaster Invite Join Revoke ListMembers GetMasters \
    DeleteFiles BeginPack Edit EndPack StatFile ListParts CheckCreate MakeNode Unlink Move SetAttributes Link SetXattr Xattrs SetClass \
    ListClasses CreateSnapshot DeleteSnapshot ListSnapshots KeepSnapshots SetLock TestLock";

/// Forwards [`KNOWN_CALLS`] to a master, and rejects all others as that release does.
#[derive(Clone)]
struct Proxy(Channel);

impl Service<http::Request<Body>> for Proxy {
    type Response = http::Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let name = request.uri().path().rsplit('/').next();
        if KNOWN_CALLS.split(' ').any(|known| Some(known) == name) {
            Box::pin(self.0.call(request))
        } else {
            Box::pin(async { Ok(tonic::Status::unimplemented("").into_http()) })
        }
    }
}

/// A cluster as its clients see it through a [`Proxy`].
struct EarlierMaster {
    current: Dev,
    address: String,
    _runtime: tokio::runtime::Runtime,
}

impl EarlierMaster {
    fn start() -> EarlierMaster {
        let (current, runtime) = (Dev::start(), tokio::runtime::Runtime::new().unwrap());
        let address = runtime.block_on(async {
            let master = Channel::from_shared(format!("http://{}", current.master())).unwrap().connect_lazy();
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
            tokio::spawn(Server::builder().serve_with_incoming(Proxy(master), incoming));
            address
        });
        let earlier = EarlierMaster { current, address, _runtime: runtime };
        earlier.run("snapshot restore / none").refused(1, "earlier release");
        earlier
    }

    fn run(&self, command: &str) -> Done {
        self.cairn(&command.split(' ').collect::<Vec<_>>())
    }
}

impl Home for EarlierMaster {
    fn home(&self) -> &Path {
        self.current.home()
    }
}

impl Target for EarlierMaster {
    fn master(&self) -> &str {
        &self.address
    }
}

#[test]
fn snapshot_diff_by_listing_reports_what_the_master_reports() {
    let cluster = EarlierMaster::start();
    for name in ["same", "mode", "replaced", "log", "dir/stays", "dir/renamed", "gone/too"] {
        cluster.local(&format!("d/{name}"), b"old");
    }
    for command in [
        "put -r d /d",
        "snapshot create /d first",
        "chmod 400 /d/mode",
        "put -f d/same /d/replaced",
        "mv /d/log /d/log.1",
        "touch /d/log",
        "mv /d/dir /d/moved",
        "mv /d/moved/renamed /d/moved/other",
        "rm -r /d/gone",
        "mkdir -p /d/new/below",
        "snapshot create /d second",
    ] {
        cluster.run(command).ok();
    }
    let sorted = |text: String| text.lines().map(str::to_owned).collect::<std::collections::BTreeSet<_>>();
    let expected = sorted(cluster.current.cairn(&["snapshot", "diff", "/d", "first"]).ok());
    assert_eq!(expected.len(), 8, "{expected:?}");
    assert_eq!(sorted(cluster.run("snapshot diff /d first").ok()), expected);
    assert_eq!(sorted(cluster.run("snapshot diff /d first second").ok()), expected);
    assert_eq!(cluster.run("snapshot diff /d second").ok(), "");
    cluster.run("snapshot diff /d none").failed(2);
}

#[test]
#[ignore = "slow"]
fn released_commands_work_with_a_master_that_lacks_newer_requests() {
    let cluster = EarlierMaster::start();
    cluster.run("mkdir -p /d/sub /other /scratch").ok();
    cluster.put("/d/sub/file", b"data");
    cluster.run("cp -r --at-once /d /copy").ok();
    cluster.assert_has("/copy/sub/file", b"data");
    assert_eq!(cluster.run("snapshot list").ok(), "There are no snapshots.\n");

    cluster.run("class set standard --replicas 2 --wait /d /copy").ok();
    cluster.run("class set scratch /scratch").ok();
    cluster.put("/scratch/file", b"data");
    for command in [
        "cp /scratch/file /a",
        "concat /scratch/file /b",
        "sync cairn:/scratch cairn:/c",
        "mv /scratch/file /e",
    ] {
        cluster.run(command).refused(0, "too old to report");
    }
    for command in ["clean", "df", "status", "stat /d/sub/file", "class list", "class show /d"] {
        cluster.run(command).ok();
    }

    // A delete that will be rejected must not delete the snapshots first.
    cluster.run("snapshot create /d/sub kept").ok();
    cluster.run("rm --snapshots /d").refused(3, "not empty");
    cluster.run("--user eve rm -r --snapshots /d").failed(3);
    cluster.run("rm -r --snapshots /d /missing").refused(2, "nothing was deleted");
    cluster.assert_has("/d/sub/.snapshot/kept/file", b"data");
    cluster.run("rm -r --snapshots /d /other").refused(0, "deleted snapshot kept of /d/sub");
    cluster.run("stat /d").failed(2);
}

#[test]
fn du_walks_and_quota_and_acl_commands_explain_that_the_master_is_too_old() {
    let cluster = EarlierMaster::start();
    cluster.run("mkdir -p /d/sub").ok();
    cluster.put("/d/sub/file", b"data");
    assert_eq!(cluster.run("du -b /d").ok(), "4  1 files  2 directories  /d\n");
    assert_contains(&cluster.run("df /d").ok(), "live chunkservers");
    assert_contains(&cluster.run("getfacl /d").ok(), "user::rwx");
    for command in ["quota set /d --bytes 1", "quota list", "setfacl -m u:ann:r /d", "touch -d @-1 /d/old"] {
        cluster.run(command).refused(1, "earlier release");
    }
    cluster.run("stat /d/old").failed(2);
    cluster.run("touch -d @1.0019 /d").refused(0, "rounded to milliseconds");
    assert_eq!(cluster.json(&["stat", "/d"])["modified_ms"], 1001);
}
