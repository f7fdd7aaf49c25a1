//! Executes the access workload's operations, and compares each decision and each node with the model.

use bytes::Bytes;
use cairn_core::client::{AppendMode, ClientRequest, ClientResponse, FileEdit};
use cairn_core::error::{ClientError, MasterError, Reason};
use cairn_core::message::{
    CreationMode, FileKind, FileStatus, Hold, MasterReply, MasterRequest, Replaces, StorageOptions,
};

use super::model::SET_GROUP_ID;
use super::model::{Kind, Rights};
use super::tree::{Paths, Tree};
use super::{AccessOp, Action, Creation, Use, identity};
use crate::operation::{Outcome, is_definite};
use crate::perform::{
    Caller, ClientAsUser, PAGE, RequestResult, entries, has_latest_level, master, open, status, unexpected,
};
use crate::posix::execute::held::{begin_lease, hold_files};

/// The whole tree is compared after this many operations.
const COMPARE_EVERY: u32 = 12;

/// The users of the access workload, and the model of their tree. A change with an unknown outcome may still
/// take effect later, so they then abandon the tree and start a new one.
#[derive(Clone, Debug, Default)]
pub struct AccessWorkload {
    home: String,
    /// The number of abandoned trees.
    abandoned: u32,
    is_created: bool,
    /// The current operation is a write that clears a set-group-ID bit, perhaps even if it fails.
    may_change_mode: bool,
    tree: Tree,
    /// The name of the latest snapshot, and the tree at that time.
    snapshot: Option<(String, Tree)>,
    operations: u32,
}

/// Why an operation has no expected result.
enum CheckError {
    Violation(String),
    Error(ClientError),
}

impl From<ClientError> for CheckError {
    fn from(error: ClientError) -> CheckError {
        CheckError::Error(error)
    }
}

fn is_denied(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::PermissionDenied { .. }))
}

impl AccessWorkload {
    /// Creates a team whose directories have the prefix `home`.
    pub fn new(home: String) -> AccessWorkload {
        AccessWorkload { home, ..AccessWorkload::default() }
    }

    fn top(&self) -> String {
        format!("{}-{}", self.home, self.abandoned)
    }

    /// A world-writable directory outside the tree, for the sources of copies and for staged files.
    fn staging(&self) -> String {
        format!("{}-staging", self.top())
    }

    /// Performs an operation. A violation is returned as [`Outcome::Broken`].
    pub async fn perform(&mut self, client: &impl Caller, access_op: &AccessOp) -> Outcome {
        self.operations += 1;
        self.may_change_mode = false;
        let violation = |text| Outcome::Broken(format!("{text}; the operation was {access_op:?}"));
        match self.try_perform(client, access_op).await {
            Ok(outcome) => outcome,
            Err(CheckError::Violation(text)) => violation(text),
            Err(CheckError::Error(ClientError::Master(refusal))) if is_definite(&refusal) => {
                violation(format!("unexpected refusal: {refusal}"))
            }
            Err(CheckError::Error(error))
                if matches!(access_op.action, Action::Use { .. }) && !self.may_change_mode =>
            {
                Outcome::Failed(error)
            }
            Err(CheckError::Error(error)) => {
                *self = AccessWorkload {
                    abandoned: self.abandoned + 1,
                    operations: self.operations,
                    ..AccessWorkload::new(self.home.clone())
                };
                Outcome::Unknown(error)
            }
        }
    }

    async fn try_perform(
        &mut self,
        client: &impl Caller,
        access_op: &AccessOp,
    ) -> Result<Outcome, CheckError> {
        let root = &ClientAsUser::root(client);
        let AccessOp { user, target, action } = access_op;
        if !self.is_created {
            if !has_latest_level(root).await? {
                return Ok(Outcome::Done);
            }
            self.create_directories(root).await?;
        }
        let (tree, top) = match (action, &self.snapshot) {
            (Action::Use { in_snapshot: true, .. }, Some((name, snapshot_tree))) => {
                (snapshot_tree, format!("{}/.snapshot/{name}", self.top()))
            }
            _ => (&self.tree, self.top()),
        };
        let name = format!("n{}", self.operations);
        let Some(paths) = tree.paths(action, *target, &name) else { return Ok(Outcome::Done) };
        let user = &ClientAsUser { client, identity: identity(user) };
        let target = format!("{top}{}", paths.target);
        let new = format!("{top}{}", paths.new);
        let target_status = compare_node(root, tree, &top, &paths.target).await?;
        self.may_change_mode = target_status.mode & SET_GROUP_ID != 0
            && matches!(action, Action::Use { how: Use::Write | Use::Append, .. });
        let is_allowed = tree.allows(&user.identity, action, &paths);
        let context =
            format!("{} on {target}, which has {:?}", user.identity.user, tree.rights(&paths.target));
        let result = match action {
            Action::Snapshot | Action::RestoreSnapshot => {
                self.use_snapshot(root, *action == Action::RestoreSnapshot, name).await?;
                self.compare(root).await?;
                return Ok(Outcome::Done);
            }
            Action::Create { how, mode, umask } => {
                self.create(user, *how, new, CreationMode::encode(*mode, *umask)).await
            }
            Action::Use { how, .. } => try_use(user, *how, target, &target_status).await,
            Action::Hold { is_writable } => self.hold(user, &paths, &target_status, *is_writable).await?,
            change => master(user, request_for(change, target, new, &target_status)).await.map(drop),
        };
        let outcome = match result {
            Ok(()) if is_allowed => Outcome::Done,
            Ok(()) => return Err(CheckError::Violation(format!("access was granted to {context}"))),
            Err(error) if !is_denied(&error) => return Err(error.into()),
            Err(error) if is_allowed => return Err(CheckError::Violation(format!("{error}, for {context}"))),
            Err(error) => Outcome::Failed(error),
        };
        if is_allowed {
            self.tree.apply(&user.identity, action, &paths);
        }
        if is_allowed && matches!(action, Action::Create { .. } | Action::Rename { .. }) {
            compare_node(root, &self.tree, &top, &paths.new).await?;
        }
        if self.operations.is_multiple_of(COMPARE_EVERY) {
            self.compare(root).await?;
        }
        Ok(outcome)
    }

    /// Creates the directories. These requests are harmless if they take effect late.
    async fn create_directories(&mut self, root: &impl Caller) -> RequestResult<()> {
        for path in [self.top(), self.staging()] {
            master(root, MasterRequest::Mkdir { path, parents: true, mode: 0o777 }).await?;
        }
        let path = format!("{}/source", self.staging());
        let options = StorageOptions::default();
        master(root, MasterRequest::CreateFile { path, mode: 0o644, options }).await?;
        self.is_created = true;
        Ok(())
    }

    async fn create(&self, user: &impl Caller, how: Creation, path: String, mode: u16) -> RequestResult<()> {
        let options = StorageOptions::default();
        let replace = false;
        let request = match how {
            Creation::Mkdir => MasterRequest::Mkdir { path, parents: false, mode },
            Creation::MakeNode => MasterRequest::MakeNode {
                path,
                mode,
                kind: FileKind::Regular,
                target: String::new(),
                options,
            },
            Creation::Symlink => MasterRequest::MakeNode {
                path,
                mode: 0o777,
                kind: FileKind::Link,
                target: "nothing".into(),
                options,
            },
            Creation::CreateFile => MasterRequest::CreateFile { path, mode, options },
            Creation::Upload => {
                match master(user, MasterRequest::BeginUpload { path, replace, mode, options }).await? {
                    MasterReply::Upload { upload, .. } => MasterRequest::CompleteUpload { upload, length: 0 },
                    other => return Err(unexpected("BeginUpload", &other)),
                }
            }
            Creation::Packed => {
                let handle = match user.call(ClientRequest::Create { path, replace, mode, options }).await? {
                    ClientResponse::Created { handle, .. } => handle,
                    other => return Err(unexpected("Create", &other)),
                };
                // `Close` reports a failed write too, and always frees the handle.
                let _ = user.call(ClientRequest::Write { handle, data: Bytes::from_static(b"small") }).await;
                return user.call(ClientRequest::Close { handle }).await.map(drop);
            }
            Creation::Concat => MasterRequest::Concat {
                sources: vec![format!("{}/source", self.staging())],
                to: path,
                replace,
                mode,
            },
            Creation::Publish => {
                let from = format!("{}/n{}", self.staging(), self.operations);
                master(user, MasterRequest::CreateFile { path: from.clone(), mode: 0o600, options }).await?;
                MasterRequest::PublishNew {
                    from,
                    to: path,
                    replaces: Replaces::Nothing,
                    notes: String::new(),
                    mode,
                }
            }
            Creation::Unnamed => {
                let directory = super::tree::parent(&path).to_owned();
                let file =
                    status(user, "MakeUnnamed", MasterRequest::MakeUnnamed { directory, mode, options })
                        .await?;
                MasterRequest::Link { file: file.node, to: path }
            }
        };
        master(user, request).await.map(drop)
    }

    /// Holds a file, has root take all permissions away, and checks that they last until the release.
    /// Returns the response to the hold.
    async fn hold<C: Caller>(
        &self,
        user: &ClientAsUser<'_, C>,
        paths: &Paths,
        target_status: &FileStatus,
        is_writable: bool,
    ) -> Result<RequestResult<()>, CheckError> {
        let holder = begin_lease(user).await?;
        let path = format!("{}{}", self.top(), paths.target);
        if !hold_files(user, holder, Some(Hold { file: target_status.node, is_writable }), None)
            .await?
            .is_empty()
        {
            master(user, MasterRequest::EndPack { pack: holder }).await?;
            return Ok(Err(ClientError::Master(MasterError::PermissionDenied {
                path,
                needs: "a hold".into(),
            })));
        }
        master(&ClientAsUser::root(user.client), MasterRequest::Chmod { path: path.clone(), mode: 0 })
            .await?;
        let read =
            || master(user, MasterRequest::LocateFile { file: target_status.id, offset: 0, length: 1 });
        let held = if is_writable {
            try_use(user, Use::Write, path.clone(), target_status).await
        } else {
            read().await.map(drop)
        };
        // This fails if the lease has expired meanwhile.
        hold_files(user, holder, None, Some(target_status.node)).await?;
        if held.as_ref().is_err_and(is_denied) {
            return Err(CheckError::Violation(format!(
                "{path} is held, but a `chmod` took its permissions away"
            )));
        }
        if !is_writable && read().await.is_ok() {
            return Err(CheckError::Violation(format!(
                "{path} has mode 0, but is readable after its release"
            )));
        }
        master(user, MasterRequest::EndPack { pack: holder }).await?;
        Ok(Ok(()))
    }

    /// Takes a snapshot, or restores the previous one. Only the one that the model knows is kept.
    async fn use_snapshot(&mut self, root: &impl Caller, restores: bool, new: String) -> RequestResult<()> {
        let path = self.top();
        let obsolete = match self.snapshot.clone() {
            Some((name, snapshot_tree)) if restores => {
                master(
                    root,
                    MasterRequest::RestoreSnapshot { path: path.clone(), name, keep_as: new.clone() },
                )
                .await?;
                self.tree = snapshot_tree;
                Some(new)
            }
            _ => {
                master(root, MasterRequest::CreateSnapshot { path: path.clone(), name: new.clone() }).await?;
                self.snapshot.replace((new, self.tree.clone())).map(|(name, _)| name)
            }
        };
        if let Some(name) = obsolete {
            master(root, MasterRequest::DeleteSnapshot { path, name }).await?;
        }
        Ok(())
    }

    async fn compare(&self, root: &impl Caller) -> Result<(), CheckError> {
        compare_tree(root, &self.tree, &self.top()).await?;
        match &self.snapshot {
            Some((name, snapshot_tree)) => {
                compare_tree(root, snapshot_tree, &format!("{}/.snapshot/{name}", self.top())).await
            }
            None => Ok(()),
        }
    }

    /// Compares the tree and its snapshot with the model, after the faults have ended.
    pub async fn settle(&self, root: &impl Caller) -> Result<(), String> {
        if !self.is_created {
            return Ok(());
        }
        self.compare(root).await.map_err(|error| match error {
            CheckError::Violation(text) => text,
            CheckError::Error(error) => format!("cannot list {}: {error}", self.top()),
        })
    }

    /// Records that the snapshot is about to be deleted.
    pub fn forget_snapshot(&mut self) {
        self.snapshot = None;
    }
}

fn request_for(action: &Action, path: String, new: String, target_status: &FileStatus) -> MasterRequest {
    let file = target_status.node;
    let expected = Some(target_status.acls());
    match action {
        Action::SetAccess(acl) => {
            let access = Some(acl.to_protocol());
            MasterRequest::SetAcl { file, access, default: None, remove_default: false, expected }
        }
        Action::SetDefault(acl) => {
            let default = acl.as_ref().map(|acl| acl.to_protocol());
            let remove_default = acl.is_none();
            MasterRequest::SetAcl { file, access: None, default, remove_default, expected: None }
        }
        Action::Chmod { mode, by_id: true } => {
            MasterRequest::SetAttributes { file, mode: Some(*mode), owner: None, group: None, modified: None }
        }
        Action::Chmod { mode, .. } => MasterRequest::Chmod { path, mode: *mode },
        Action::Chown { owner, group } => {
            MasterRequest::Chown { path, owner: Some(owner.clone()), group: Some(group.clone()) }
        }
        Action::Rename { .. } => MasterRequest::Rename { from: path, to: new, replace: false },
        Action::Delete => MasterRequest::Delete { path, recursive: false },
        other => unreachable!("{other:?} needs more than one request"),
    }
}

async fn try_use(
    user: &impl Caller,
    how: Use,
    path: String,
    target_status: &FileStatus,
) -> RequestResult<()> {
    let request = match how {
        Use::Stat => ClientRequest::Master(MasterRequest::Stat { path }),
        // Both requests need the same permissions, so each is tried on half of the directories.
        Use::List => ClientRequest::Master(match target_status.node {
            directory if directory.0 % 2 == 0 => MasterRequest::OpenDirectory { path, directory, limit: 1 },
            _ => MasterRequest::List { path, after: None, limit: 1 },
        }),
        Use::Usage => {
            return match master(user, MasterRequest::Usage { path: path.clone() }).await {
                // While the master counts, the caller must walk. The model has nothing to say about that.
                Err(ClientError::Master(error)) if error.reason() == Some(Reason::UsageUnknown) => {
                    Err(ClientError::Timeout(path))
                }
                result => result.map(drop),
            };
        }
        Use::Read => ClientRequest::Release { handle: open(user, &path).await?.0 },
        Use::Write => ClientRequest::Edit {
            file: target_status.node,
            storage: (target_status.replication, 0),
            pack_key: target_status.pack_key,
            edits: vec![FileEdit::Append { data: Bytes::from_static(b"more") }],
        },
        Use::Append => {
            let handle =
                match user.call(ClientRequest::OpenAppend { path, mode: AppendMode::default() }).await? {
                    ClientResponse::Appending { handle, .. } => handle,
                    other => return Err(unexpected("OpenAppend", &other)),
                };
            let record = Bytes::from_static(b"record");
            let appended = user.call(ClientRequest::Append { handle, record, expected: None }).await;
            // The outcome of the record is already known.
            let _ = user.call(ClientRequest::Close { handle }).await;
            return appended.map(drop);
        }
    };
    user.call(request).await.map(drop)
}

fn check_status(tree: &Tree, top: &str, path: &str, status: &FileStatus) -> Result<(), CheckError> {
    let kind = match status.kind {
        _ if status.directory => Kind::Directory,
        FileKind::Link => Kind::Symlink,
        _ => Kind::File,
    };
    let found = (kind, Rights::of_status(status));
    let expected = tree.0.get(path);
    if expected == Some(&found) {
        return Ok(());
    }
    Err(CheckError::Violation(format!("{top}{path} is {found:?}, expected {expected:?}")))
}

async fn compare_node(
    root: &impl Caller,
    tree: &Tree,
    top: &str,
    path: &str,
) -> Result<FileStatus, CheckError> {
    let target_status = status(root, "Stat", MasterRequest::Stat { path: format!("{top}{path}") }).await?;
    check_status(tree, top, path, &target_status).map(|()| target_status)
}

async fn compare_tree(root: &impl Caller, tree: &Tree, top: &str) -> Result<(), CheckError> {
    compare_node(root, tree, top, "").await?;
    for (directory, _) in tree.0.iter().filter(|(_, (kind, _))| *kind == Kind::Directory) {
        let listed = entries(root, &format!("{top}{directory}"), PAGE).await?;
        for status in &listed {
            check_status(tree, top, &format!("{directory}/{}", status.path), status)?;
        }
        if listed.len() != tree.entries(directory).count() {
            return Err(CheckError::Violation(format!("{top}{directory} has only {} entries", listed.len())));
        }
    }
    Ok(())
}
