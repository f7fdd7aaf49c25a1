//! Makes a change with the client library. Where several requests can express it, the attempt's variant
//! selects one.

use bytes::Bytes;
use cairn_core::access::Privilege;
use cairn_core::client::{AppendMode, Caller, ClientRequest, ClientResponse, FileEdit, SmallFile};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::{FileId, HandleId, UploadId};
use cairn_core::message::{
    CreationMode, Deletion, FeedSettings, FileKind, FileStatus, FileToDelete, MasterReply, MasterRequest,
    Replaces, StandbyAction, StorageClass, Xattr,
};
use cairn_core::time::UnixNs;

use super::changes::Sent;
use super::{Library, Workspace, missing};
use crate::content::Content;
use crate::file_system::environment::{DataChange, Failure};
use crate::file_system::model::{Prediction, State, data_changes, is_handle};
use crate::file_system::{Attempt, Call, EditStep, EmptyNode, Precondition, identity};
use crate::perform::{master, status, unexpected};

/// How long a permanently deleted file stays readable while it is open but not held, and at other times.
const OPEN_FILE_RETENTION_MS: u64 = 600_000;
const SHORT_RETENTION_MS: u64 = 100;
/// Bytes per write call of an upload.
const PIECE: usize = 16 << 10;
/// A longer file is always uploaded.
const MAX_SMALL_FILE: u32 = 4 << 10;

fn wrong<T>(text: String) -> Result<T, Failure> {
    Err(Failure::Violation(text))
}

/// Returns a content id that a file does not have: its first one, if that has been replaced.
fn other_content(status: &FileStatus) -> FileId {
    if status.id == status.node { FileId(status.id.0 + 1) } else { status.node }
}

pub(super) fn creation_mode(attempt: &Attempt) -> u16 {
    match &attempt.call {
        Call::Store { replace: true, overwrite: true, .. }
        | Call::Concat { replace: true, overwrite: true, .. } => CreationMode::overwrite(attempt.file_mode()),
        Call::Make { what: EmptyNode::Directory, .. } | Call::MakeAll { .. } => {
            CreationMode::encode(attempt.directory_mode(), attempt.umask)
        }
        Call::Make { what: EmptyNode::Link(_), .. } => 0o777,
        _ => CreationMode::encode(attempt.file_mode(), attempt.umask),
    }
}

impl Workspace {
    /// Returns the attributes that root gets for a path or a handle. The cluster's ids are public.
    pub(super) async fn status_of(&self, path: &str) -> Result<FileStatus, Failure> {
        let request = match self.state.id(path).filter(|_| is_handle(path)) {
            Some(file) => {
                MasterRequest::StatFile { file: self.learned.id_of(file).ok_or_else(|| missing(path))? }
            }
            None => MasterRequest::Stat { path: self.absolute(path) },
        };
        status(&self.root(), "Stat", request).await.map_err(Failure::of_read)
    }

    pub(super) async fn send(&mut self, attempt: &Attempt, prediction: &mut Prediction) -> Sent {
        let user = &self.library(attempt);
        match &attempt.call {
            Call::Edit { file, steps } => self.edit(attempt, file, steps).await,
            Call::Append { file, content, mistaken } => self.append(user, file, *content, *mistaken).await,
            Call::Store { .. } => self.store(attempt).await,
            Call::Concat { sources, .. } => self.concat(attempt, sources).await,
            Call::ConcatInto { .. } | Call::Versioning { .. } => {
                self.send_request(attempt).await.map_err(|failure| match failure {
                    // A mount releases its holds in the background.
                    Failure::Refused(error @ MasterError::Taken { .. }) => Failure::NoEffect(error.into()),
                    failure => failure,
                })
            }
            Call::DeleteFiles { files } => {
                self.delete_files(user, files, prediction.succeeded.as_ref()).await
            }
            Call::Hold { file, is_read_only } => self.hold(attempt, file, *is_read_only).await,
            Call::MakeUnnamed { directory } => {
                let request = MasterRequest::MakeUnnamed {
                    directory: self.absolute(directory),
                    mode: creation_mode(attempt),
                    options: self.storage.options(),
                };
                self.make_unnamed(attempt, request, prediction.succeeded.as_ref()).await
            }
            Call::Lock { .. } => self.lock(attempt).await,
            Call::Class { path, class } => {
                self.set_class(attempt, path, *class, prediction.succeeded.as_mut()).await
            }
            _ => self.send_request(attempt).await,
        }
    }

    /// Makes a call that needs a single request.
    pub(super) async fn send_request(&self, attempt: &Attempt) -> Sent {
        let mut user = self.library(attempt);
        if matches!(&attempt.call, Call::Xattr { name, .. } if name.starts_with(Xattr::SECURITY))
            && attempt.user == "root"
            && attempt.variant.is_multiple_of(2)
        {
            // As a shared mount does for a process with `CAP_SYS_ADMIN`.
            user.identity = Some(Privilege::Ownership.grant(identity("ann")));
        }
        match master(&user, self.request(attempt).await?).await.map_err(Failure::of_change)? {
            MasterReply::Status(status) => Ok(Some(status.into())),
            _ => Ok(None),
        }
    }

    async fn request(&self, attempt: &Attempt) -> Result<MasterRequest, Failure> {
        use MasterRequest as R;
        let absolute = |path: &str| self.absolute(path);
        let retention_ms = if self.retains_open_file() { OPEN_FILE_RETENTION_MS } else { SHORT_RETENTION_MS };
        let mode = creation_mode(attempt);
        Ok(match attempt.call.clone() {
            Call::Make { path, what } => self.creation(attempt, &path, &what),
            Call::MakeAll { path } => R::Mkdir { path: absolute(&path), parents: true, mode },
            Call::Concat { sources, to, replace, .. } => R::Concat {
                sources: sources.iter().map(|path| absolute(path)).collect(),
                to: absolute(&to),
                replace,
                mode,
            },
            Call::ConcatInto { target, sources } => {
                R::ConcatInto { files: [target].iter().chain(&sources).map(|path| absolute(path)).collect() }
            }
            Call::Link { file, to } => R::Link { file: self.status_of(&file).await?.node, to: absolute(&to) },
            Call::Unlink { path, kept, mistaken } => {
                let directory = self.state.is_directory(&path) != mistaken;
                R::Unlink { path: absolute(&path), directory, keep_ms: kept.then_some(retention_ms) }
            }
            Call::Delete { path, recursive } => R::Delete { path: absolute(&path), recursive },
            Call::DeleteWithSnapshots { path, recursive } => {
                R::DeleteWithSnapshots { path: absolute(&path), recursive, dry_run: false }
            }
            Call::Move { from, to, replace, kept, whiteout: true } => R::MoveWithWhiteout {
                from: absolute(&from),
                to: absolute(&to),
                replace,
                keep_ms: kept.then_some(retention_ms),
            },
            Call::Move { from, to, replace, kept, .. } => R::Move {
                from: absolute(&from),
                to: absolute(&to),
                replace,
                keep_ms: kept.then_some(retention_ms),
            },
            Call::Rename { from, to, replace } => {
                R::Rename { from: absolute(&from), to: absolute(&to), replace }
            }
            Call::Exchange { first, second } => {
                R::Exchange { first: absolute(&first), second: absolute(&second) }
            }
            Call::Publish { from, to, precondition, metadata: notes, as_new, lock } => {
                let replaces = self.replaces(&to, precondition).await?;
                if let Some(lock) = lock {
                    let lock = lock.beginning(self.state.wall_time.now);
                    R::PublishLocked { from: absolute(&from), to: absolute(&to), replaces, notes, mode, lock }
                } else if as_new {
                    R::PublishNew { from: absolute(&from), to: absolute(&to), replaces, notes, mode }
                } else {
                    R::Publish { from: absolute(&from), to: absolute(&to), replaces, notes }
                }
            }
            Call::Versioning { directory, action } => {
                R::SetVersioning { path: absolute(&directory), action: action.to_protocol() }
            }
            Call::Restore { path, to } => {
                let entry =
                    self.state.trash.latest(&path).and_then(|entry| entry.id).filter(|_| attempt.is_by_id());
                R::Restore { entry, path: absolute(&path), to: to.as_deref().map(absolute) }
            }
            Call::Purge { path } => R::PurgeTrash {
                entries: Vec::from_iter(self.state.trash.latest(&path).and_then(|entry| entry.id)),
            },
            Call::Snapshot { directory, name } => R::CreateSnapshot { path: absolute(&directory), name },
            Call::DropSnapshot { directory, name } => R::DeleteSnapshot { path: absolute(&directory), name },
            Call::RenameSnapshot { directory, name, to } => {
                R::RenameSnapshot { path: absolute(&directory), from: name, to }
            }
            Call::RestoreSnapshot { directory, name, keep_as } => {
                R::RestoreSnapshot { path: absolute(&directory), name, keep_as }
            }
            Call::Quota { directory, bytes, inodes, snapshots, merge } => {
                let limits = self.state.limits_with_headroom(&directory, [bytes, inodes, snapshots]);
                R::SetQuota { path: absolute(&directory), limits, merge }
            }
            Call::Feed { directory, bytes, group } => R::SetFeed {
                path: absolute(&directory),
                settings: bytes.map(|bytes| FeedSettings { bytes, group }),
            },
            Call::Promote { directory, force } => {
                let action = if force { StandbyAction::Promote } else { StandbyAction::PromoteIfComplete };
                R::Standby { path: absolute(&directory), action }
            }
            Call::Demote { directory } => {
                R::Standby { path: absolute(&directory), action: StandbyAction::Demote }
            }
            _ => self.attribute_request(attempt).await?,
        })
    }

    fn creation(&self, attempt: &Attempt, path: &str, what: &EmptyNode) -> MasterRequest {
        // `CreateFile` accepts an existing file.
        let is_free = self.state.id(path).is_none() && attempt.meanwhile.is_empty();
        let path = self.absolute(path);
        let mode = creation_mode(attempt);
        let options = self.storage.options();
        match what.kind_and_target() {
            (None, _) => MasterRequest::Mkdir { path, parents: false, mode },
            (Some(FileKind::Regular), _) if is_free && attempt.variant % 2 == 1 => {
                MasterRequest::CreateFile { path, mode, options }
            }
            (Some(kind), target) => MasterRequest::MakeNode { path, mode, kind, target, options },
        }
    }

    async fn attribute_request(&self, attempt: &Attempt) -> Result<MasterRequest, Failure> {
        use MasterRequest as R;
        let relative = attempt.call.paths().concat();
        let path = self.absolute(&relative);
        let request = match attempt.call.clone() {
            _ if attempt.is_by_id() => None,
            Call::Mode { mode, .. } => Some(R::Chmod { path, mode }),
            Call::Chown { owner, group, .. } => Some(R::Chown { path, owner, group }),
            Call::Touch { seconds, nanos, .. } => {
                Some(R::SetModified { path, modified: UnixNs { seconds, nanos }.to_ms() })
            }
            _ => None,
        };
        if let Some(request) = request {
            return Ok(request);
        }
        let status = self.status_of(&relative).await?;
        let file = status.node;
        Ok(match attempt.call.clone() {
            Call::Mode { mode, .. } => {
                R::SetAttributes { file, mode: Some(mode), owner: None, group: None, modified: None }
            }
            Call::Chown { owner, group, .. } => {
                R::SetAttributes { file, mode: None, owner, group, modified: None }
            }
            Call::Touch { seconds, nanos, .. } => R::SetAttributesNs {
                file,
                mode: None,
                owner: None,
                group: None,
                modified: UnixNs { seconds, nanos },
            },
            Call::Xattr { name, value, exists, .. } => {
                R::SetXattr { file, name, value: value.map(String::into_bytes), exists }
            }
            Call::SetAccessAcl { acl, mistaken, .. } => {
                let mut expected = status.acls();
                expected.access.mode ^= u16::from(mistaken);
                R::SetAcl {
                    file,
                    access: Some(acl.to_protocol()),
                    default: None,
                    remove_default: false,
                    expected: Some(expected),
                }
            }
            Call::SetDefaultAcl { acl, .. } => {
                let default = acl.map(|acl| acl.to_protocol());
                R::SetAcl { file, access: None, remove_default: default.is_none(), default, expected: None }
            }
            other => unreachable!("{other:?} needs several requests"),
        })
    }

    pub(super) async fn replaces(&self, path: &str, precondition: Precondition) -> Result<Replaces, Failure> {
        Ok(match precondition {
            Precondition::Anything => Replaces::Anything,
            Precondition::Nothing => Replaces::Nothing,
            _ if self.state.id(path).is_none() => Replaces::File(FileId(1)),
            Precondition::CurrentContent => Replaces::File(self.status_of(path).await?.id),
            Precondition::OtherContent => Replaces::File(other_content(&self.status_of(path).await?)),
        })
    }

    async fn delete_files(
        &self,
        user: &Library,
        files: &[(String, Precondition)],
        after: Option<&State>,
    ) -> Sent {
        let mut conditions = Vec::new();
        for (path, precondition) in files {
            let only = if let Replaces::File(id) = self.replaces(path, *precondition).await? {
                Some(id)
            } else {
                None
            };
            conditions.push(FileToDelete { path: self.absolute(path), only });
        }
        let reply = master(user, MasterRequest::DeleteFiles { files: conditions })
            .await
            .map_err(Failure::of_change)?;
        let MasterReply::Deleted { files: results } = reply else {
            return wrong(format!("the response is {reply}"));
        };
        let Some(after) = after else { return Ok(None) };
        // "Not there" counts as deleted, so it must not be said of a file that stays.
        let is_true = |((path, _), result): (&(String, _), &Deletion)| match result {
            Deletion::Trashed(_) => self.state.id(path).is_some() && after.id(path).is_none(),
            Deletion::NotThere => self.state.look_up(&identity("root"), path).is_err(),
            _ => self.state.id(path) == after.id(path),
        };
        if results.len() == files.len() && files.iter().zip(&results).all(is_true) {
            Ok(None)
        } else {
            wrong(format!("the results are {results:?}"))
        }
    }

    async fn concat(&self, attempt: &Attempt, sources: &[String]) -> Sent {
        let sent = self.send_request(attempt).await;
        if let Err(Failure::Refused(error @ MasterError::InvalidArgument(_))) = &sent {
            // Without classes, the sources must have the same number of replicas, which the model does not
            // follow.
            let mut counts = Vec::new();
            for source in sources {
                counts.push(self.status_of(source).await?.replication);
            }
            if counts.iter().any(|count| *count != counts[0]) {
                return Err(Failure::NoEffect(error.clone().into()));
            }
        }
        sent
    }

    async fn set_class(
        &self,
        attempt: &Attempt,
        path: &str,
        number: Option<u8>,
        after: Option<&mut State>,
    ) -> Sent {
        let keeping = number.and_then(|number| self.environment.request_class(number));
        after.into_iter().for_each(|after| after.record_class(path, keeping));
        let path = self.absolute(path);
        let replicas = keeping.map_or(0, |keeping| keeping.replicas);
        let request = match keeping.map(|keeping| keeping.class) {
            Some(StorageClass::Cold) if attempt.variant % 2 == 1 => {
                MasterRequest::SetColdAfter { path, replicas, after_ms: 500 }
            }
            class => MasterRequest::SetClass { path, class, replicas },
        };
        match master(&self.library(attempt), request).await {
            Err(error @ ClientError::Master(MasterError::InvalidArgument(_)))
                if self.may_lack_servers(replicas).await =>
            {
                Err(Failure::NoEffect(error))
            }
            result => result.map(|_| None).map_err(Failure::of_change),
        }
    }

    /// The operator may have drained or removed a chunkserver that a class needs.
    async fn may_lack_servers(&self, replicas: u8) -> bool {
        match master(&self.root(), MasterRequest::ClusterStatus).await {
            Ok(MasterReply::Cluster(status)) => {
                status.servers.iter().filter(|server| !server.draining).count() < replicas.into()
            }
            _ => true,
        }
    }

    /// Begins the upload of a [`Call::Store`], and writes its data. Nothing is visible yet.
    pub(super) async fn begin_upload(&self, attempt: &Attempt) -> Result<(HandleId, UploadId), Failure> {
        let Call::Store { path, content, replace, .. } = &attempt.call else {
            unreachable!("only a store uploads")
        };
        let user = self.library(attempt);
        let create = ClientRequest::Create {
            path: self.absolute(path),
            replace: *replace,
            mode: creation_mode(attempt),
            options: self.storage.options(),
        };
        let (handle, upload) = match user.call(create).await.map_err(Failure::of_read)? {
            ClientResponse::Created { handle, upload, .. } => (handle, upload),
            other => return Err(Failure::NoEffect(unexpected("Create", &other))),
        };
        let data = content.all();
        for piece in data.chunks(PIECE) {
            if let Err(error) = user.call(ClientRequest::Write { handle, data: data.slice_ref(piece) }).await
            {
                // The result of the abort does not affect the outcome.
                let _ = user.call(ClientRequest::Abort { handle }).await;
                return Err(Failure::of_read(error));
            }
        }
        Ok((handle, upload))
    }

    pub(super) async fn complete_upload(&self, attempt: &Attempt, handle: HandleId) -> Sent {
        match self.library(attempt).call(ClientRequest::Close { handle }).await.map_err(Failure::of_change)? {
            ClientResponse::Status(status) => Ok(Some(status.into())),
            other => wrong(format!("the response to `Close` is {other:?}")),
        }
    }

    async fn store(&self, attempt: &Attempt) -> Sent {
        let Call::Store { path, content, replace, metadata, .. } = attempt.call.clone() else {
            unreachable!("it is a store")
        };
        let path = self.absolute(&path);
        let mode = creation_mode(attempt);
        let data = content.all();
        let edit = match metadata {
            Some(notes) => {
                let replaces = if replace { Replaces::Anything } else { Replaces::Nothing };
                FileEdit::Publish(SmallFile { path, replaces, mode, notes, data })
            }
            None if attempt.variant % 2 == 1 && content.length <= MAX_SMALL_FILE => {
                FileEdit::Make { path, replace, mode, data }
            }
            None => return self.complete_upload(attempt, self.begin_upload(attempt).await?.0).await,
        };
        let storage = (self.storage.replication, self.storage.quorum);
        let request =
            ClientRequest::Edit { file: FileId(0), storage, pack_key: Default::default(), edits: vec![edit] };
        self.library(attempt).call(request).await.map(|_| None).map_err(Failure::of_change)
    }

    async fn edit(&self, attempt: &Attempt, file: &str, steps: &[EditStep]) -> Sent {
        let status = self.status_of(file).await?;
        let old_length = self.state.look_up(&identity("root"), file).map_or(0, |entry| entry.node.length());
        let changes = data_changes(attempt, steps, old_length);
        let mut length = old_length;
        let mut edits = Vec::new();
        for change in &changes {
            edits.push(match change.clone() {
                DataChange::Write { offset, data } => FileEdit::Write { offset, data },
                DataChange::Append(data) => FileEdit::Append { data },
                DataChange::Resize(to) if to > length => FileEdit::Grow { from: length, length: to },
                DataChange::Resize(to) => FileEdit::Cut { length: to },
                DataChange::Hole { offset, length } => FileEdit::Hole { offset, length },
            });
            length = change.length_after(length);
        }
        let expected = (changes.first().map_or(old_length, |first| first.start(old_length)), length);
        let request = ClientRequest::Edit {
            file: status.node,
            storage: (status.replication, 0),
            pack_key: status.pack_key,
            edits,
        };
        match self.library(attempt).call(request).await {
            Ok(ClientResponse::Edited { offset, length, .. }) if (offset, length) == expected => Ok(None),
            Ok(other) => {
                wrong(format!("the response is {other:?}, but the offset and length are {expected:?}"))
            }
            // A dead client's request may still arrive. A living one makes sure that it cannot.
            Err(error @ (ClientError::Closed | ClientError::BadHandle)) => Err(Failure::Unknown(error)),
            Err(error) => Err(match Failure::of_change(error) {
                Failure::Unknown(error) | Failure::NoEffect(error) => Failure::Interrupted(error),
                failure => failure,
            }),
        }
    }

    /// Appends a record on the condition that the file has the model's length, or one that is off by a byte.
    async fn append(&self, user: &Library, file: &str, content: Content, is_mistaken: bool) -> Sent {
        let end = self.state.look_up(&identity("root"), file).map_or(0, |entry| entry.node.length());
        let open = ClientRequest::OpenAppend { path: self.absolute(file), mode: AppendMode::default() };
        let (handle, length) = match user.call(open).await.map_err(Failure::of_change)? {
            ClientResponse::Appending { handle, length, .. } => (handle, length),
            other => return wrong(format!("the response to `OpenAppend` is {other:?}")),
        };
        let record: Bytes = content.all();
        let expected = Some(match is_mistaken {
            false => end,
            true if content.number.is_multiple_of(2) && end > 0 => end - 1,
            true => end + 1,
        });
        let response = user.call(ClientRequest::Append { handle, record, expected }).await;
        // The outcome of the record is already known.
        let _ = user.call(ClientRequest::Close { handle }).await;
        match response {
            _ if length != end => wrong(format!("it has {end} bytes, but was opened with {length}")),
            Ok(ClientResponse::Appended { offset }) if offset == end => Ok(None),
            Err(ClientError::LengthDiffers { length, path }) if length == end => {
                Err(Failure::Refused(MasterError::Changed(path)))
            }
            other @ (Ok(_) | Err(ClientError::LengthDiffers { .. })) => {
                wrong(format!("it has {end} bytes, but: {other:?}"))
            }
            Err(error) => Err(match Failure::of_change(error) {
                Failure::NoEffect(error) => Failure::Unknown(error),
                failure => failure,
            }),
        }
    }
}
