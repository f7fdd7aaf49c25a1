//! Tests of directory delegations: a mount's state machine talks to a master, and no chunkserver stores its
//! data.

mod attributes;
mod full;
mod paths;
mod quotas;
mod recalls;
mod revocation;
mod trees;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use bytes::Bytes;

use super::*;
use cairn_core_catalog::{Catalog, recall_pending};
use cairn_core_client::delegation::{Delegated, DelegationCall, Out, QueueReport};
use cairn_core_client::{ClientRequest, ClientResponse, ClientResult, FileEdit};
use cairn_core_types::error::ClientError;
use cairn_core_types::path::numbered;

const SERVERS: &[u64] = &[1, 2, 3];
const HOST: u64 = 77;

/// A mount whose requests reach the master only when the test delivers them.
struct Host {
    rig: Rig,
    delegated: Delegated,
    identity: Arc<Identity>,
    unsent: VecDeque<Out>,
    results: BTreeMap<CallId, ClientResult>,
    calls: u64,
    appended: u64,
    /// Appends get no response.
    is_full: bool,
    loses_renewals: bool,
}

impl Host {
    /// Returns a mount that holds a delegation on `/above/top`, and that directory.
    fn new(user: &str) -> (Host, FileId) {
        let (mut host, above) = Host::without_delegations(user);
        let call = host.call(make_node(above, "top/", 0o2755));
        host.send();
        let top = expect_status(host.results.remove(&call)).node;
        (host, top)
    }

    /// Returns a mount without delegations, and the directory `/above`.
    fn without_delegations(user: &str) -> (Host, FileId) {
        let mut rig = Rig::with_servers(3);
        rig.call(MasterRequest::Mkdir { path: "/above".into(), parents: false, mode: 0o777 }).unwrap();
        let above = rig.stat("/above").node;
        let identity = Arc::new(Identity { user: user.into(), groups: Vec::from(["staff".into()]) });

        let delegated = Delegated::new("laptop".into(), Span::from_ms(60_000), StorageOptions::default());
        let host = Host {
            rig,
            delegated,
            identity,
            unsent: VecDeque::new(),
            results: BTreeMap::new(),
            calls: 0,
            appended: 0,
            is_full: false,
            loses_renewals: false,
        };
        (host, above)
    }

    fn call(&mut self, request: impl Into<HostRequest>) -> CallId {
        self.calls += 1;
        self.delegated.on_call(self.rig.now, CallId(self.calls), self.identity.clone(), request.into().0);
        self.collect();
        CallId(self.calls)
    }

    /// Makes a call, and returns its result if the mount completes it without sending anything.
    fn call_from_memory(&mut self, request: impl Into<HostRequest>) -> Option<ClientResult> {
        let call = self.call(request);
        self.results.remove(&call)
    }

    fn collect(&mut self) {
        while let Some(out) = self.delegated.next_action() {
            match out {
                Out::Reply(call, result) => {
                    self.results.insert(call, result);
                }
                out => self.unsent.push_back(out),
            }
        }
    }

    fn call_master(&mut self, body: MasterRequest) -> RequestResult {
        self.calls += 1;
        self.rig.send(HOST, request_key(HOST, self.calls), (*self.identity).clone(), body);
        self.rig.last_result(HOST)
    }

    fn send(&mut self) {
        // Wait longer than the mount's batching delay.
        self.rig.advance(30 * u64::from(self.delegated.unsent().0 > 0), SERVERS);
        self.delegated.make_progress(self.rig.now);
        self.collect();
        self.deliver();
    }

    fn deliver(&mut self) {
        while let Some(out) = self.unsent.pop_front() {
            let (call, result) = match out {
                Out::Call(_, _, ClientRequest::Master(MasterRequest::Renew { .. }))
                    if self.loses_renewals =>
                {
                    continue;
                }
                Out::Call(call, _, ClientRequest::Master(body)) => {
                    (call, self.call_master(body).map(ClientResponse::Master).map_err(ClientError::Master))
                }
                Out::Call(_, _, ClientRequest::Append { .. }) if self.is_full => continue,
                Out::Call(call, _, ClientRequest::Append { record, .. }) => {
                    self.appended += record.len() as u64;
                    (call, Ok(ClientResponse::Appended { offset: self.appended - record.len() as u64 }))
                }
                Out::Call(call, ..) => (call, Ok(ClientResponse::Done)),
                Out::Open(call, _, Pack { file, .. }) => {
                    assert!(self.call_master(open_tail_request(file)).is_ok() || self.is_full);
                    (call, Ok(ClientResponse::Appending { handle: HandleId(1), file, length: 0, term: 0 }))
                }
                Out::Reply(..) => continue,
            };
            self.delegated.on_reply(self.rig.now, call, result);
            self.collect();
        }
    }

    fn holder(&self) -> Option<FileId> {
        let catalog = self.rig.master.catalog();
        catalog.packs().find(|pack| catalog.is_holder(*pack))
    }

    fn is_revoked(&self) -> bool {
        self.rig.master.catalog().holders().any(|holder| holder.is_revoked)
    }

    fn poll(&mut self) -> QueueReport {
        match self.call_from_memory(DelegationCall::Poll { copy: false }) {
            Some(Ok(ClientResponse::Queue(report))) => report,
            other => panic!("a report, not {other:?}"),
        }
    }

    /// The result of a call after everything was sent.
    fn complete(&mut self, request: impl Into<HostRequest>) -> Option<ClientResult> {
        let call = self.call(request);
        self.send();
        self.results.remove(&call)
    }

    /// Returns whether another client's request is rejected because of a delegation.
    fn other_client_waits(&mut self, request: MasterRequest) -> bool {
        self.rig.call(request) == Err(recall_pending())
    }
}

struct HostRequest(ClientRequest);

impl From<MasterRequest> for HostRequest {
    fn from(request: MasterRequest) -> HostRequest {
        HostRequest(ClientRequest::Master(request))
    }
}

impl From<DelegationCall> for HostRequest {
    fn from(call: DelegationCall) -> HostRequest {
        HostRequest(ClientRequest::Delegations(call))
    }
}

fn child_path(directory: FileId, name: &str) -> String {
    format!("{}/{name}", numbered(directory))
}

fn make_node(directory: FileId, name: &str, mode: u16) -> MasterRequest {
    let kind = FileKind::Regular;
    let target = String::new();
    let options = StorageOptions::default();
    MasterRequest::MakeNode { path: child_path(directory, name), mode, kind, target, options }
}

fn edit<const N: usize>(file: FileId, edits: [FileEdit; N]) -> HostRequest {
    HostRequest(ClientRequest::Edit {
        file,
        storage: (3, 0),
        pack_key: Default::default(),
        edits: edits.into(),
    })
}

fn write(offset: u64, length: usize) -> FileEdit {
    FileEdit::Write { offset, data: Bytes::from(alloc::vec![7; length]) }
}

fn chmod(file: FileId, mode: u16) -> MasterRequest {
    MasterRequest::SetAttributes { file, mode: Some(mode), owner: None, group: None, modified: None }
}

fn one_step(holder: FileId, first: u64, number: FileId, change: DelegatedChange) -> MasterRequest {
    let steps = Vec::from([Step { number, at: UnixMs(0), change, precise: None }]);
    let options = StorageOptions::default();
    MasterRequest::Changes { holder, pack: FileId(0), first, steps, options }
}

/// Returns the request with which a client acquires its first delegation.
fn borrow(change: DelegatedChange) -> MasterRequest {
    one_step(FileId(0), 0, FileId(0), change)
}

fn unlink(directory: FileId, name: &str, is_directory: bool) -> MasterRequest {
    MasterRequest::Unlink { path: child_path(directory, name), directory: is_directory, keep_ms: Some(0) }
}

fn list(directory: FileId) -> MasterRequest {
    MasterRequest::List { path: numbered(directory), after: None, limit: 100 }
}

fn move_node(from: String, to: String, replace: bool) -> MasterRequest {
    MasterRequest::Move { from, to, replace, keep_ms: None }
}

fn link(path: String, target: &str) -> MasterRequest {
    let kind = FileKind::Link;
    let options = StorageOptions::default();
    MasterRequest::MakeNode { path, mode: 0o777, kind, target: target.into(), options }
}

fn expect_status(answer: Option<ClientResult>) -> FileStatus {
    match answer {
        Some(Ok(ClientResponse::Master(MasterReply::Status(status)))) => status,
        other => panic!("a file, not {other:?}"),
    }
}

fn is_lost(answer: Option<ClientResult>) -> bool {
    matches!(answer, Some(Err(ClientError::Master(MasterError::Taken { term: 0, .. }))))
}

#[test]
fn replayed_changes_match_the_results_returned_by_the_mount() {
    for user in ["root", "ann"] {
        let (mut host, top) = Host::new(user);
        let below = expect_status(host.call_from_memory(make_node(top, "below/", 0o700))).node;
        let [one, other, gone] = ["one", "other", "gone"]
            .map(|name| expect_status(host.call_from_memory(make_node(below, name, 0o600))).node);
        let stamp = |ms| FileEdit::Stamp { modified: UnixMs(host.rig.master.catalog().latest().0 + ms) };
        let owner = (user == "root").then(|| String::from("bob"));
        let calls: [HostRequest; 9] = [
            link(child_path(top, "link"), "one").into(),
            edit(one, [write(0, 100), stamp(1)]),
            edit(one, [write(50, 100), write(0, 10), stamp(500)]),
            edit(other, [FileEdit::Append { data: Bytes::from_static(b"log") }, FileEdit::Cut { length: 2 }]),
            edit(gone, [write(0, 5)]),
            MasterRequest::SetAttributes {
                file: one,
                mode: Some(0o644),
                owner,
                group: None,
                modified: Some(UnixMs(5)),
            }
            .into(),
            move_node(child_path(below, "other"), child_path(top, "moved"), false).into(),
            MasterRequest::Unlink { path: child_path(below, "gone"), directory: false, keep_ms: Some(0) }
                .into(),
            chmod(below, 0o2755).into(),
        ];
        for call in calls {
            host.rig.advance(10, SERVERS);
            assert!(matches!(host.call_from_memory(call), Some(Ok(_))));
        }
        let without_storage_details = |reply| match reply {
            MasterReply::Entries { entries, .. } => entries
                .into_iter()
                .map(|entry| FileStatus { crc: 0, unsummed: false, extents: 0, ..entry })
                .collect::<Vec<_>>(),
            other => panic!("entries, not {other:?}"),
        };
        let cached = [top, below].map(|directory| match host.call_from_memory(list(directory)) {
            Some(Ok(ClientResponse::Master(reply))) => without_storage_details(reply),
            other => panic!("entries, not {other:?}"),
        });
        let before = host.rig.master.applied_index();
        let end = host.call(DelegationCall::End);
        host.send();
        assert_eq!(host.results.remove(&end), Some(Ok(ClientResponse::Done)));
        assert_eq!(
            cached,
            [top, below].map(|directory| without_storage_details(host.rig.call(list(directory)).unwrap()))
        );
        assert!(host.rig.master.applied_index() - before < 10 && host.holder().is_none());
    }
}

#[test]
fn other_clients_wait_for_a_delegated_directory_and_its_ancestors() {
    let (mut host, top) = Host::new("ann");
    let file = expect_status(host.call_from_memory(make_node(top, "file", 0o644))).node;
    host.send();
    host.rig.mkdir("/elsewhere").unwrap();
    let path = String::from;
    let harmless = [
        stat("/above"),
        MasterRequest::List { path: path("/"), after: None, limit: 10 },
        MasterRequest::Mkdir { path: path("/above/beside"), parents: true, mode: 0o755 },
        MasterRequest::CreateSnapshot { path: path("/elsewhere"), name: path("s") },
    ];
    harmless.into_iter().for_each(|request| assert!(host.rig.call(request).is_ok()));
    let files = Vec::from([FileToDelete { path: path("/above/top/unsent"), only: None }]);
    for request in [
        stat("/above/top/unsent"),
        MasterRequest::List { path: path("/above"), after: None, limit: 10 },
        MasterRequest::OpenDirectory {
            path: path("/above"),
            directory: host.rig.stat("/above").node,
            limit: 10,
        },
        MasterRequest::ListTrash { after: None, limit: 10 },
        MasterRequest::StatFile { file },
        MasterRequest::LocateFile { file, offset: 0, length: 1 },
        make_node(top, "unsent", 0o644),
        MasterRequest::DeleteFiles { files },
        MasterRequest::Link { file, to: path("/elsewhere/link") },
        open_tail_request(file),
        MasterRequest::Rename { from: path("/elsewhere"), to: path("/above/top/in"), replace: false },
        MasterRequest::Rename { from: path("/above"), to: path("/moved"), replace: false },
        MasterRequest::Delete { path: path("/above"), recursive: true },
        MasterRequest::Chmod { path: path("/"), mode: 0o700 },
        MasterRequest::CreateSnapshot { path: path("/"), name: path("s") },
        MasterRequest::SetClass { path: path("/above"), class: Some(StorageClass::Hot), replicas: 0 },
    ] {
        assert!(host.other_client_waits(request.clone()), "{request}");
    }
    let cluster = host.rig.status();
    let [Recall { host: name, user, waiter, .. }] = &cluster.recalls[..] else {
        panic!("{:?}", cluster.recalls)
    };
    assert_eq!([name, user, waiter], ["laptop", "ann", "root"]);
    expect_status(host.call_from_memory(make_node(top, "unsent", 0o644)));
    host.rig.advance(100, SERVERS);
    host.send();
    assert!(host.rig.exists("/above/top/unsent"));
}

#[test]
fn request_in_flight_during_a_delegation_grant_is_rejected_and_can_be_retried() {
    let mut rig = Rig::with_servers(3);
    rig.disk_held = true;
    let change =
        DelegatedChange::Borrow { path: child_path(FileId(1), "top/"), mode: 0o755, host: "h".into() };
    let borrow = rig.send_request(borrow(change));
    let late = rig.send_request(mkdir("/top/mine"));
    rig.release_disk();
    let Some(Ok(MasterReply::Changed(changed))) = rig.take_result(borrow) else {
        panic!("no delegation was granted")
    };
    assert_eq!(rig.take_result(late), Some(Err(recall_pending())));
    rig.call(MasterRequest::EndPack { pack: changed.loan.unwrap().holder }).unwrap();
    rig.send_numbered(late, mkdir("/top/mine"));
    assert_eq!(rig.take_result(late), Some(Ok(MasterReply::Done)));
}

#[test]
fn silent_holder_loses_nothing_if_no_client_waits() {
    let (mut host, top) = Host::new("ann");
    let file = expect_status(host.call_from_memory(make_node(top, "file", 0o644))).node;
    host.rig.advance(100_000, SERVERS);
    let catalog = host.rig.master.catalog();
    let read = Catalog::from_image(catalog.image(), catalog.image_version()).unwrap();
    assert!(read.digest() == catalog.digest() && read.is_holder(host.holder().unwrap()));
    let late = host.call(make_node(top, "late", 0o644));
    assert!(!host.results.contains_key(&late), "the mount cannot know that it still holds the delegation");
    let synced = host.call(DelegationCall::Settle(Some(file)));
    host.send();
    assert_eq!(host.results.remove(&synced), Some(Ok(ClientResponse::Done)));
    assert!(host.rig.exists("/above/top/file") && host.rig.exists("/above/top/late"));
}

#[test]
fn live_holder_that_ignores_a_recall_is_revoked() {
    let (mut host, _) = Host::new("ann");
    let holder = host.holder().unwrap();
    for _ in 0..25 {
        assert!(host.other_client_waits(stat("/above/top")));
        assert!(matches!(
            host.call_master(MasterRequest::Renew { holder }),
            Ok(MasterReply::Renewed { back: true, .. })
        ));
        host.rig.advance(1_000, SERVERS);
    }
    assert!(host.other_client_waits(stat("/above/top")) && host.rig.exists("/above/top"));
}

#[test]
fn restricting_permissions_and_fsync_wait_for_the_master() {
    let (mut host, top) = Host::new("root");
    let file = expect_status(host.call_from_memory(make_node(top, "file", 0o640))).node;
    expect_status(host.call_from_memory(chmod(file, 0o644)));
    let group = MasterRequest::SetAttributes {
        file,
        mode: None,
        owner: None,
        group: Some("g".into()),
        modified: None,
    };
    let calls =
        [chmod(file, 0o640).into(), group.into(), HostRequest::from(DelegationCall::Settle(Some(file)))];
    let calls = calls.map(|call| host.call(call));
    assert!(host.results.is_empty());
    host.send();
    assert!(
        calls.iter().all(|call| matches!(host.results.get(call), Some(Ok(_)))) && host.holder().is_some()
    );
}

#[test]
fn steps_apply_once_in_order_and_only_with_the_holders_ids_and_directories() {
    let (mut host, top) = Host::new("ann");
    let holder = host.holder().unwrap();
    let mut steps = |first, number, directory, name| {
        let path = child_path(directory, name);
        let kind = FileKind::Regular;
        let change = DelegatedChange::Make { path, mode: 0o644, kind, target: String::new() };
        match host.call_master(one_step(holder, first, number, change)) {
            Ok(MasterReply::Changed(changed)) => Some((changed.done, changed.refusal.is_some())),
            _ => None,
        }
    };
    let own = FileId(holder.0 + 1);
    assert_eq!(steps(1, own, top, "early"), None);
    assert_eq!(steps(0, top, top, "taken"), Some((0, true)));
    assert_eq!(steps(0, FileId(1 << 40), top, "unknown"), Some((0, true)));
    assert_eq!(steps(0, own, FileId(1), "outside"), Some((0, true)));
    assert_eq!(steps(0, own, top, "good"), Some((1, false)));
    assert_eq!(steps(0, own, top, "good"), Some((1, false)));
    assert_eq!(steps(1, own, top, "again"), Some((1, true)));
    assert!(
        host.rig.call(MasterRequest::Renew { holder }).is_err(),
        "the delegation belongs to another client"
    );
}

#[test]
fn symlinks_may_point_into_snapshots_and_reads_through_one_wait_for_a_recall() {
    let (mut host, top) = Host::new("ann");
    host.rig.mkdir("/kept").unwrap();
    host.rig.call(MasterRequest::CreateSnapshot { path: "/kept".into(), name: "s".into() }).unwrap();
    expect_status(host.call_from_memory(link(child_path(top, "old"), "/kept/.snapshot/s")));
    let synced = host.call(DelegationCall::Settle(None));
    host.send();
    assert_eq!(host.results.remove(&synced), Some(Ok(ClientResponse::Done)));
    host.rig.call(link("/latest".into(), "above/top/unsent")).unwrap();
    host.rig.call(link("/current".into(), "latest")).unwrap();
    assert!(host.other_client_waits(MasterRequest::Locate { path: "/current".into(), offset: 0, length: 1 }));
}

#[test]
fn denied_request_does_not_recall_a_delegation() {
    let (mut host, _) = Host::new("ann");
    let refused = host.call_master(MasterRequest::Chmod { path: "/above".into(), mode: 0 });
    assert!(matches!(refused, Err(MasterError::PermissionDenied { .. })), "{refused:?}");
    assert!(host.rig.master.leader.delegations.recalls(&host.rig.master.cx).is_empty());
}

#[test]
fn live_holder_is_not_revoked_while_no_chunkserver_is_available() {
    let (mut host, _) = Host::new("ann");
    let holder = host.holder().unwrap();
    for _ in 0..200 {
        host.rig.advance(1_000, &[]);
        host.call_master(MasterRequest::Renew { holder }).unwrap();
        assert!(
            host.rig.master.cluster.servers.usable().count() > 0
                || host.other_client_waits(stat("/above/top"))
        );
    }
    assert!(host.other_client_waits(stat("/above/top")) && host.holder().is_some());
}
