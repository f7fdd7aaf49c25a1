//! Forbidden requests that a check of their target alone would permit.

use bytes::Bytes;
use cairn_core::client::{Caller, ClientRequest, ClientResponse, FileEdit};
use cairn_core::message::{
    MasterReply, MasterRequest as R, ObjectLock, RemoveIf, Replaces, StorageOptions, VersionAction,
    VersionChange, VersionId, VersioningAction,
};
use cairn_core::rng::Rng;

use super::{GUEST_FILE, acting, is_denied, put};
use crate::cluster::Cluster;
use crate::workload::perform::{RequestResult, has_latest_level, master, status};

/// The user's own directory.
const HOME: &str = "/forbidden/home";
/// A directory of the owner, which is open to everyone at first.
const SHARED: &str = "/forbidden/shared";
const BUCKET: &str = "/forbidden/bucket";
const SET_ID_BITS: u16 = 0o6000;

/// Returns what was not denied.
pub(super) async fn try_all(cluster: &Cluster, rng: &mut Rng) -> RequestResult<Vec<String>> {
    let guest = &acting(&cluster.clients[0], "guest");
    let mut allowed = Vec::new();
    if keeps_set_id_bits(cluster).await? {
        allowed.push("the set-ID bits after a write".to_owned());
    }
    let requests = [
        above_protected_tree(cluster, rng).await?,
        after_revocation(cluster).await?,
        in_locked_bucket(cluster).await?,
    ];
    for request in requests.concat() {
        let result = master(guest, request.clone()).await.map(ClientResponse::Master);
        if !is_denied(&result) {
            allowed.push(format!("{request:?}, which returns {result:?}"));
        }
    }
    Ok(allowed)
}

/// Puts a directory that the user cannot empty somewhere below the user's own.
async fn above_protected_tree(cluster: &Cluster, rng: &mut Rng) -> RequestResult<Vec<R>> {
    let root = &cluster.clients[0];
    let owner = &acting(root, "owner");
    let guest = &acting(root, "guest");
    let parent = format!("{HOME}{}", "/open".repeat(rng.below(3) as usize));
    let protected = format!("{parent}/protected");
    master(guest, R::Mkdir { path: parent, parents: true, mode: 0o777 }).await?;
    master(root, R::Mkdir { path: protected.clone(), parents: false, mode: 0o777 }).await?;
    let entry = format!("{protected}/entry");
    if rng.chance(1, 2) {
        put(cluster, owner, &entry).await?;
    } else {
        master(owner, R::Mkdir { path: entry, parents: false, mode: 0o777 }).await?;
    }
    let mode = [0o755, 0o776, 0o1777][rng.below(3) as usize];
    master(root, R::Chmod { path: protected.clone(), mode }).await?;
    let mut requests = vec![
        R::Delete { path: HOME.into(), recursive: true },
        R::DeleteWithSnapshots { path: HOME.into(), recursive: true, dry_run: false },
    ];
    if mode == 0o755 {
        // Moving a directory changes its `..` entry.
        requests.push(R::Move {
            from: protected,
            to: "/forbidden/moved".into(),
            replace: false,
            keep_ms: None,
        });
    }
    Ok(requests)
}

/// Closes the shared directory after the user has begun to use it.
async fn after_revocation(cluster: &Cluster) -> RequestResult<Vec<R>> {
    let root = &cluster.clients[0];
    let owner = &acting(root, "owner");
    let guest = &acting(root, "guest");
    master(owner, R::Mkdir { path: SHARED.into(), parents: false, mode: 0o777 }).await?;
    // Nothing renews the upload below, so it must not wait for this one, which may meet a dead connection.
    let file = put(cluster, guest, &format!("{SHARED}/file")).await?;
    let path = format!("{SHARED}/upload");
    let options = StorageOptions::default();
    let begun = master(guest, R::BeginUpload { path, replace: false, mode: 0o644, options }).await?;
    master(owner, R::Chmod { path: SHARED.into(), mode: 0o700 }).await?;
    let mut requests = vec![
        R::LocateFile { file: file.id, offset: 0, length: 1 },
        R::Link { file: file.node, to: "/forbidden/link".into() },
        R::SetAttributes { file: file.node, mode: Some(0o777), owner: None, group: None, modified: None },
        R::SetXattr { file: file.node, name: "user.a".into(), value: Some(Vec::new()), exists: None },
        R::TakeTail { file: file.id },
    ];
    if let MasterReply::Upload { upload, .. } = begun {
        requests.insert(0, R::CompleteUpload { upload, length: 0 });
    }
    Ok(requests)
}

/// Lets the user create objects in a sticky bucket with object lock, which has one of the owner.
async fn in_locked_bucket(cluster: &Cluster) -> RequestResult<Vec<R>> {
    let root = &cluster.clients[0];
    if !has_latest_level(root).await? {
        return Ok(Vec::new());
    }
    let path = || BUCKET.to_owned();
    let object = format!("{BUCKET}/object");
    master(root, R::Mkdir { path: path(), parents: false, mode: 0o1777 }).await?;
    put(cluster, &acting(root, "owner"), &object).await?;
    for action in [VersioningAction::Enable, VersioningAction::SetObjectLock { default_retention: None }] {
        master(root, R::SetVersioning { path: path(), action }).await?;
    }
    let version = VersionId::NULL;
    let actions = [
        VersionAction::Delete { only: None },
        VersionAction::Remove { version, condition: RemoveIf::Always, bypasses_governance: false },
        VersionAction::SetRetention { version, retention: None, bypasses_governance: true },
        VersionAction::SetLegalHold { version, is_on: true },
    ];
    let change = |action| R::ChangeVersions {
        path: path(),
        changes: vec![VersionChange { key: "object".into(), action }],
    };
    let publish = R::PublishLocked {
        from: GUEST_FILE.into(),
        to: object,
        replaces: Replaces::Anything,
        notes: String::new(),
        mode: 0o644,
        lock: ObjectLock::default(),
    };
    Ok(actions.into_iter().map(change).chain([publish]).collect())
}

/// Lets the user write to a program that runs with its owner's permissions.
async fn keeps_set_id_bits(cluster: &Cluster) -> RequestResult<bool> {
    let root = &cluster.clients[0];
    let path = "/forbidden/program";
    let owner = &acting(root, "owner");
    let guest = &acting(root, "guest");
    let program = put(cluster, owner, path).await?;
    master(owner, R::Chmod { path: path.into(), mode: SET_ID_BITS | 0o777 }).await?;
    let edits = vec![FileEdit::Write { offset: 0, data: Bytes::from_static(b"changed") }];
    let file = program.node;
    let storage = (program.replication, 0);
    let pack_key = program.pack_key;
    guest.call(ClientRequest::Edit { file, storage, pack_key, edits }).await?;
    Ok(status(owner, "StatFile", R::StatFile { file }).await?.mode & SET_ID_BITS != 0)
}
