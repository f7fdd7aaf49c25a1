//! Grants a user one right, and then tries every request that this right does not permit (invariant 87).

mod indirect;

use bytes::Bytes;
use cairn_core::client::{Caller, ClientRequest, ClientResponse, ClientResult, FileEdit};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::{Address, ChunkId, ExclusiveWriter, FileId};
use cairn_core::levels;
use cairn_core::message::{
    Deletion, FeedSettings, FeedStart, FileKind, FileStatus, FileToDelete, Hold, Identity, MasterReply,
    MasterRequest, QuotaLimits, Replaces, Schedule, StandbyAction, StorageClass, StorageOptions,
    VersionOutcome, VersioningAction,
};
use cairn_core::mount::Owner;
use cairn_core::rng::Rng;
use cairn_core::time::{UnixMs, UnixNs};

use crate::cluster::Cluster;
use crate::violation::Violations;
use crate::workload::content::Content;
use crate::workload::file_system::model::rights::{Acl, READ, Rights, SEARCH, STICKY, WRITE};
use crate::workload::file_system::{begin_lease, hold_files};
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{ClientAsUser, RequestResult, master, perform, status, trash};

const NAME: &str = "forbidden";

/// A directory and a file of the owner, and a file of the user.
const DIRECTORY: &str = "/forbidden/owned";
const FILE: &str = "/forbidden/owned/file";
const GUEST_FILE: &str = "/forbidden/own";
/// Unused names, in the owner's directory and where the user may create files.
const INSIDE: &str = "/forbidden/owned/new";
const OUTSIDE: &str = "/forbidden/new";
const SNAPSHOT: &str = "daily";

/// A group of the user, which may also be that of the owner's files.
const GROUP: &str = "visitors";

/// The permissions of the owner's directory and file.
#[derive(Clone, Debug)]
struct GuestRights {
    directory: Rights,
    file: Rights,
    /// Whether the user holds the file open, as far as the permissions allow it.
    is_held: bool,
    /// Whether the directory is open to all while a file is deleted from it. Otherwise it is opened at the end.
    is_open_at_deletion: bool,
}

impl GuestRights {
    fn draw(rng: &mut Rng) -> GuestRights {
        let mut draw_rights = || {
            let access = if rng.chance(1, 2) {
                Acl::draw(rng, &["guest"], &[GROUP, "outsiders"])
            } else {
                Acl::of_mode(rng.below(0o100) as u16 | if rng.chance(1, 2) { 0o011 } else { 0 })
            };
            let group = if rng.chance(1, 2) { GROUP } else { "owner" };
            Rights { access: Acl { owner: 7, ..access }, ..Rights::plain("owner", group, 0) }
        };
        let mut directory = draw_rights();
        let file = draw_rights();
        if directory.grants(&identity("guest"), WRITE | SEARCH) {
            directory.special = STICKY;
        }
        GuestRights { directory, file, is_held: rng.chance(1, 2), is_open_at_deletion: rng.chance(1, 2) }
    }

    fn directory_allows(&self, bits: u8) -> bool {
        self.directory.grants(&identity("guest"), bits)
    }

    fn allows(&self, bits: u8) -> bool {
        self.directory_allows(SEARCH) && self.file.grants(&identity("guest"), bits)
    }
}

fn identity(user: &str) -> Identity {
    Identity { user: user.into(), groups: vec![user.into(), GROUP.into()] }
}

fn acting<'a, C>(client: &'a C, user: &str) -> ClientAsUser<'a, C> {
    ClientAsUser { client, identity: identity(user) }
}

pub(crate) async fn check(cluster: &Cluster, violations: &Violations) {
    let mut rng = cluster.world.rng(NAME);
    let guest_rights = GuestRights::draw(&mut rng);
    let attempts = async {
        RequestResult::Ok(
            [try_all(cluster, &guest_rights).await?, indirect::try_all(cluster, &mut rng).await?].concat(),
        )
    };
    match attempts.await {
        Ok(allowed) if allowed.is_empty() => {}
        Ok(allowed) => violations
            .add(NAME, format!("another user is not denied {}, with {guest_rights:?}", allowed.join("; "))),
        Err(error) => violations.add(NAME, format!("a permitted request fails: {error}")),
    }
}

async fn put(cluster: &Cluster, client: &impl Caller, path: &str) -> RequestResult<FileStatus> {
    let content = Content { number: 8, length: 100 };
    let put = Operation::put(path, content, false, 100, cluster.shape.storage());
    // After the full restart, each connection that the client has not yet found broken costs it a timeout.
    for _ in cluster.server_names() {
        if matches!(perform(client, &put).await, Outcome::Stored { .. }) {
            break;
        }
    }
    status(client, "Stat", MasterRequest::Stat { path: path.into() }).await
}

async fn set_rights(root: &impl Caller, path: &str, rights: &Rights) -> RequestResult<FileStatus> {
    master(root, MasterRequest::Chown { path: path.into(), owner: None, group: Some(rights.group.clone()) })
        .await?;
    master(root, MasterRequest::Chmod { path: path.into(), mode: rights.special }).await?;
    let file = status(root, "Stat", MasterRequest::Stat { path: path.into() }).await?.node;
    let access = Some(rights.access.to_protocol());
    let request =
        MasterRequest::SetAcl { file, access, default: None, remove_default: false, expected: None };
    status(root, "SetAcl", request).await
}

/// Returns the forbidden requests that were not denied.
async fn try_all(cluster: &Cluster, guest_rights: &GuestRights) -> RequestResult<Vec<String>> {
    use MasterRequest as R;
    let root = &cluster.clients[0];
    let owner = &acting(root, "owner");
    let guest = &acting(root, "guest");
    master(root, R::Mkdir { path: "/forbidden".into(), parents: false, mode: 0o1777 }).await?;
    master(owner, R::Mkdir { path: DIRECTORY.into(), parents: false, mode: 0o700 }).await?;
    let guest_file = put(cluster, guest, GUEST_FILE).await?;
    put(cluster, owner, FILE).await?;
    put(cluster, owner, INSIDE).await?;
    let file = set_rights(root, FILE, &guest_rights.file).await?;
    let deleted = set_rights(root, INSIDE, &guest_rights.file).await?;
    set_rights(root, DIRECTORY, &guest_rights.directory).await?;
    master(root, R::CreateSnapshot { path: DIRECTORY.into(), name: SNAPSHOT.into() }).await?;
    let settings = Some(FeedSettings { bytes: 4_096, group: Some("outsiders".into()) });
    master(root, R::SetFeed { path: DIRECTORY.into(), settings }).await?;
    let open = Rights::plain("owner", "owner", 0o755);
    if guest_rights.is_open_at_deletion {
        set_rights(root, DIRECTORY, &open).await?;
    }
    master(owner, R::Delete { path: INSIDE.into(), recursive: false }).await?;
    set_rights(root, DIRECTORY, &guest_rights.directory).await?;
    let in_snapshot =
        status(owner, "Stat", R::Stat { path: format!("{DIRECTORY}/.snapshot/{SNAPSHOT}/file") }).await?;
    let keeps_trash = crate::plan::keeps_trash(&cluster.shape);
    // The owner's hold must give other users nothing.
    let lease = begin_lease(owner).await?;
    let guest_lease = begin_lease(guest).await?;
    hold_files(owner, lease, Some(Hold { file: file.node, is_writable: true }), None).await?;

    let mut allowed = Vec::new();
    for (is_writable, bits) in [(false, READ), (true, WRITE)].into_iter().filter(|_| guest_rights.is_held) {
        let refused =
            hold_files(guest, guest_lease, Some(Hold { file: file.node, is_writable }), None).await?;
        if refused.is_empty() && !guest_rights.allows(bits) {
            allowed.push(format!("a hold with permission {bits}"));
        }
    }
    let mut requests = vec![
        R::HoldFiles { holder: lease, hold: Vec::new(), release: vec![file.node] },
        R::OpenTail { file: lease, term: ExclusiveWriter::NONE, avoid: Vec::new() },
        R::EndPack { pack: lease },
        R::SetLock {
            holder: lease,
            file: guest_file.node,
            lock: Owner { file: guest_file.node, id: 1, whole: true }.free(),
        },
    ];
    for entry in trash(owner).await?.into_iter().filter(|_| keeps_trash) {
        requests.push(R::Restore { entry: Some(entry.id), path: entry.path, to: Some(OUTSIDE.into()) });
        requests.push(R::PurgeTrash { entries: vec![entry.id] });
    }
    allowed.extend(trash(guest).await?.into_iter().map(|entry| format!("the trash entry {}", entry.path)));
    if !guest_rights.allows(READ) {
        let copies = [in_snapshot.id].into_iter().chain(keeps_trash.then_some(deleted.id));
        requests.extend(copies.map(|file| R::LocateFile { file, offset: 0, length: 1 }));
        match status(guest, "Stat", R::Stat { path: FILE.into() }).await {
            Ok(file_status) if file_status.crc != 0 => allowed.push("the file's checksum".to_owned()),
            Ok(_) | Err(ClientError::Master(MasterError::PermissionDenied { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    requests.extend(root_only_requests(cluster));
    requests.extend(owner_only_requests(file.node));
    requests.extend(ungranted_requests(guest_rights, &file, guest_file.node));
    let data = Bytes::from_static(b"forbidden");
    let edits = [
        FileEdit::Append { data: data.clone() },
        FileEdit::Write { offset: 0, data },
        FileEdit::Cut { length: 0 },
        FileEdit::Grow { from: 100, length: 200 },
    ];
    let edit = |edit| ClientRequest::Edit {
        file: file.node,
        storage: (file.replication, 0),
        pack_key: file.pack_key,
        edits: vec![edit],
    };
    let edits = edits.into_iter().filter(|_| !guest_rights.allows(WRITE)).map(edit);
    for request in requests.into_iter().map(ClientRequest::Master).chain(edits) {
        let result = guest.call(request.clone()).await;
        if !is_denied(&result) {
            allowed.push(format!("{request:?} returns {result:?}"));
        }
    }
    master(root, R::DeleteSnapshot { path: DIRECTORY.into(), name: SNAPSHOT.into() }).await?;
    let remembers_directories =
        cluster.catalog(|catalog| catalog.rules().level >= levels::FORMER_DIRECTORIES);
    if keeps_trash
        && remembers_directories == Some(true)
        && !guest_rights.is_open_at_deletion
        && !guest_rights.allows(READ)
    {
        set_rights(root, DIRECTORY, &open).await?;
        let request = R::LocateFile { file: deleted.id, offset: 0, length: 1 };
        if !is_denied(&guest.call(ClientRequest::Master(request)).await) {
            allowed.push("a deleted file, once its directory is open".to_owned());
        }
    }
    Ok(allowed)
}

fn is_denied(result: &ClientResult) -> bool {
    match result {
        Ok(ClientResponse::Master(MasterReply::Deleted { files })) => {
            matches!(files[..], [Deletion::Refused(_)])
        }
        Ok(ClientResponse::Master(MasterReply::VersionsChanged { outcomes })) => {
            matches!(outcomes[..], [VersionOutcome::Refused(MasterError::PermissionDenied { .. })])
        }
        Ok(ClientResponse::Master(MasterReply::SmallFiles(small))) => small.files.is_empty(),
        other => matches!(other, Err(ClientError::Master(MasterError::PermissionDenied { .. }))),
    }
}

fn root_only_requests(cluster: &Cluster) -> Vec<MasterRequest> {
    use MasterRequest as R;
    let server = cluster.catalog(|catalog| catalog.places().next().map(|(id, _)| id)).flatten();
    let mut requests = vec![
        R::Chown { path: GUEST_FILE.into(), owner: Some("owner".into()), group: None },
        R::SetQuota {
            path: DIRECTORY.into(),
            limits: QuotaLimits { bytes: Some(1), ..QuotaLimits::default() },
            merge: false,
        },
        R::AddMaster { address: Address::new("guest"), votes: true },
        R::RemoveMaster { address: Address::new(&cluster.leader()) },
        R::ListParts { after: None, limit: 10, dead_percent: 1 },
        R::RecoverLog { path: FILE.into(), chunk: None, accept: Some(0) },
        R::LocateChunks { chunks: vec![ChunkId(1)] },
        R::ListScattered { from: None, rest_ms: 0 },
        R::Chown { path: GUEST_FILE.into(), owner: None, group: Some("outsiders".into()) },
        R::MakeNode {
            path: OUTSIDE.into(),
            mode: 0o600,
            kind: FileKind::BlockDevice,
            target: "8:0".into(),
            options: StorageOptions::default(),
        },
        R::FinishRestore,
        R::FreeRetained,
        R::MergeHoles { file: FileId(1), offset: 0, chunk: ChunkId(1), at: 0, length: 1 },
        R::ReportLifecycle { path: DIRECTORY.into(), due_in_ms: Some(0), pause_ms: 0, has_progressed: false },
        R::SetFeed { path: DIRECTORY.into(), settings: None },
        R::Standby { path: DIRECTORY.into(), action: StandbyAction::Demote },
        R::ListStandbys,
        R::ListChangedNodes {
            path: DIRECTORY.into(),
            from: SNAPSHOT.into(),
            to: SNAPSHOT.into(),
            position: Vec::new(),
        },
        R::ListHardLinks { file: FileId(1), after: None },
        R::ListLostFiles { path: DIRECTORY.into(), after: None },
        R::ListSettings { path: DIRECTORY.into() },
        R::SetVersioning { path: DIRECTORY.into(), action: VersioningAction::Enable },
        R::ListVersions {
            path: DIRECTORY.into(),
            directory: String::new(),
            after: None,
            after_version: None,
            limit: 10,
        },
        R::StatVersion { path: DIRECTORY.into(), key: "file".into(), version: None },
        R::ReadFeed { path: DIRECTORY.into(), start: FeedStart::Oldest, limit: 1 },
    ];
    requests.extend(server.map(|server| R::Drain { server, draining: true }));
    requests
}

/// The requests that no grant permits, because the directory is either sticky or not writable.
fn owner_only_requests(file: FileId) -> Vec<MasterRequest> {
    use MasterRequest as R;
    let path = || FILE.to_owned();
    let directory = || DIRECTORY.to_owned();
    let name = || SNAPSHOT.to_owned();
    let guest = || Some("guest".to_owned());
    let options = StorageOptions::default();
    let mut requests = vec![
        R::Chmod { path: path(), mode: 0o077 },
        R::Chown { path: path(), owner: None, group: guest() },
        R::SetAttributes { file, mode: Some(0o077), owner: None, group: None, modified: None },
        R::SetAttributes { file, mode: None, owner: guest(), group: None, modified: None },
        R::SetAttributesNs { file, mode: None, owner: None, group: guest(), modified: UnixNs::EPOCH },
        R::SetAcl {
            file,
            access: Some(Acl::default().to_protocol()),
            default: None,
            remove_default: false,
            expected: None,
        },
        R::SetClass { path: path(), class: Some(StorageClass::Hot), replicas: 1 },
        R::SetColdAfter { path: directory(), replicas: 3, after_ms: 1 },
        R::Delete { path: path(), recursive: false },
        R::DeleteFiles { files: vec![FileToDelete { path: path(), only: None }] },
        R::Unlink { path: path(), directory: false, keep_ms: Some(0) },
        R::BeginUpload { path: path(), replace: true, mode: 0o644, options },
        R::Concat { sources: vec![GUEST_FILE.into()], to: path(), replace: true, mode: 0o644 },
        R::ConcatInto { files: vec![GUEST_FILE.into(), path()] },
        R::CreateSnapshot { path: directory(), name: "new".into() },
        R::RenameSnapshot { path: directory(), from: name(), to: "new".into() },
        R::RestoreSnapshot { path: directory(), name: name(), keep_as: "new".into() },
        R::KeepSnapshots { path: directory(), schedule: Schedule { hourly: 1, daily: 0, weekly: 0 } },
        R::DeleteSnapshot { path: directory(), name: name() },
        R::DeleteWithSnapshots { path: directory(), recursive: true, dry_run: false },
    ];
    requests.extend([(FILE, GUEST_FILE), (GUEST_FILE, FILE)].into_iter().flat_map(|(from, to)| {
        rename_requests(from, to).into_iter().chain([R::Exchange { first: from.into(), second: to.into() }])
    }));
    requests
}

fn rename_requests(from: &str, to: &str) -> [MasterRequest; 4] {
    let from = || from.to_owned();
    let to = || to.to_owned();
    [
        MasterRequest::Rename { from: from(), to: to(), replace: true },
        MasterRequest::Move { from: from(), to: to(), replace: true, keep_ms: None },
        MasterRequest::Publish { from: from(), to: to(), replaces: Replaces::Anything, notes: String::new() },
        MasterRequest::PublishNew {
            from: from(),
            to: to(),
            replaces: Replaces::Anything,
            notes: String::new(),
            mode: 0o644,
        },
    ]
}

/// The requests that another grant would permit.
fn ungranted_requests(
    guest_rights: &GuestRights,
    status: &FileStatus,
    guest_file: FileId,
) -> Vec<MasterRequest> {
    use MasterRequest as R;
    let file = status.node;
    let options = StorageOptions::default();
    let mode = 0o644;
    let mut requests = Vec::new();
    if !guest_rights.allows(READ) {
        for path in [FILE.to_owned(), format!("{DIRECTORY}/.snapshot/{SNAPSHOT}/file")] {
            requests.push(R::Locate { path: path.clone(), offset: 0, length: 1 });
            requests.push(R::Concat {
                sources: vec![GUEST_FILE.into(), path],
                to: OUTSIDE.into(),
                replace: true,
                mode,
            });
        }
        requests.extend([
            R::LocateFile { file: status.id, offset: 0, length: 1 },
            R::ListExtents { file: status.node, offset: 0 },
            R::LocateSmallFiles { path: DIRECTORY.into(), after: None },
            R::Link { file, to: OUTSIDE.into() },
        ]);
    }
    if !guest_rights.allows(WRITE) {
        requests.extend([
            R::OpenTail { file: status.id, term: ExclusiveWriter::NONE, avoid: Vec::new() },
            R::TakeTail { file: status.id },
            R::CloseStream { file, term: ExclusiveWriter::NONE },
            R::SetXattr { file, name: "user.a".into(), value: Some(Vec::new()), exists: None },
            R::SetModified { path: FILE.into(), modified: UnixMs(1) },
            R::SetAttributes { file, mode: None, owner: None, group: None, modified: Some(UnixMs(1)) },
            R::Link { file, to: OUTSIDE.into() },
        ]);
    }
    if !guest_rights.directory_allows(READ) {
        requests.extend([
            R::List { path: DIRECTORY.into(), after: None, limit: 10 },
            R::List { path: format!("{DIRECTORY}/.snapshot/{SNAPSHOT}"), after: None, limit: 10 },
            R::DiffSnapshots { path: DIRECTORY.into(), from: SNAPSHOT.into(), to: None, after: None },
        ]);
    }
    if !guest_rights.directory_allows(SEARCH) {
        requests.extend([
            R::Stat { path: FILE.into() },
            R::StatFile { file },
            R::Xattrs { file },
            R::HistoryUsage { path: FILE.into() },
        ]);
    }
    if !guest_rights.directory_allows(WRITE | SEARCH) {
        requests.extend(rename_requests(GUEST_FILE, INSIDE));
        requests.extend([
            R::Mkdir { path: format!("{INSIDE}/below"), parents: true, mode },
            R::CreateFile { path: INSIDE.into(), mode, options },
            R::MakeNode { path: INSIDE.into(), mode, kind: FileKind::Link, target: "a".into(), options },
            R::MakeUnnamed { directory: DIRECTORY.into(), mode, options },
            R::Link { file: guest_file, to: INSIDE.into() },
        ]);
    }
    requests
}
