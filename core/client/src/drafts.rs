//! Packs small files into shared chunks. A file that is closed while still small goes into a pack, and needs
//! neither an upload nor its own chunk.
//!
//! Its data is buffered here until then. A file that outgrows the limit becomes an ordinary upload.

mod directory_keys;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use self::directory_keys::DirectoryKeys;
use crate::action::{Context, Origin, Requester, unexpected};
use crate::edits::{EditTarget, PackEnv, Packs, TargetFile};
use crate::handles::{BadHandle, Handles};
use crate::{ClientResponse, FileEdit, concatenate};
use cairn_core_types::error::ClientError;
use cairn_core_types::id::{CallId, HandleId, UploadId};
use cairn_core_types::message::{Identity, MasterReply, MasterRequest, PackKey, StorageOptions};
use cairn_core_types::{reached, violation};

/// The arguments of [`crate::ClientRequest::Create`].
#[derive(Clone, Debug)]
pub(crate) struct NewFile {
    pub(crate) path: String,
    pub(crate) replace: bool,
    pub(crate) mode: u16,
    pub(crate) options: StorageOptions,
}

impl NewFile {
    pub(crate) fn begin_upload_request(self) -> MasterRequest {
        let NewFile { path, replace, mode, options } = self;
        MasterRequest::BeginUpload { path, replace, mode, options }
    }
}

/// A buffered file that may stay small.
#[derive(Debug)]
struct Draft {
    identity: Arc<Identity>,
    file: NewFile,
    /// Overrides the pack key of its directory.
    pack_key: Option<PackKey>,
    data: Vec<Bytes>,
    length: u64,
    /// The length at which the file becomes an upload: a packed file must fit into one record of the pack.
    upload_threshold: u64,
    /// Set while the file is being converted to an upload: the calls received since then.
    deferred_calls: Option<Vec<DeferredCall>>,
}

/// A call that a draft passes on to the writer of its upload.
#[derive(Debug)]
pub(crate) enum DeferredCall {
    Write(CallId, Bytes),
    Close(CallId),
}

/// A draft that has become an upload. Its writer must get `calls` first.
pub(crate) struct BegunUpload {
    pub(crate) upload: UploadId,
    pub(crate) identity: Arc<Identity>,
    pub(crate) calls: Vec<DeferredCall>,
}

/// All buffered files of a client.
#[derive(Debug, Default)]
pub(crate) struct Drafts {
    /// Files whose creation the master is checking, by the call that creates them.
    unchecked: BTreeMap<CallId, Draft>,
    open: BTreeMap<HandleId, Draft>,
    directory_keys: DirectoryKeys,
}

impl Drafts {
    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn contains(&self, handle: HandleId) -> bool {
        self.open.contains_key(&handle)
    }

    /// Handles [`crate::ClientRequest::Create`] for a file that is packed if it stays below
    /// `upload_threshold`.
    pub(crate) fn begin(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        file: NewFile,
        upload_threshold: u64,
    ) {
        let Requester { call, identity } = requester;
        let body =
            MasterRequest::CheckCreate { path: file.path.clone(), replace: file.replace, mode: file.mode };
        let draft = Draft {
            identity: identity.clone(),
            file,
            pack_key: None,
            data: Vec::new(),
            length: 0,
            upload_threshold,
            deferred_calls: None,
        };
        self.directory_keys.request(cx, &draft);
        cx.request_as(identity, body, Origin::Draft(call));
        self.unchecked.insert(call, draft);
    }

    /// Handles the response to [`MasterRequest::CheckCreate`].
    pub(crate) fn on_checked(
        &mut self,
        cx: &mut Context<'_>,
        handles: &mut Handles,
        call: CallId,
        result: Result<MasterReply, ClientError>,
    ) {
        let response = match (self.unchecked.remove(&call), result) {
            (None, _) => Err(cx.raise_alarm(violation!("{call} is not creating a buffered file"))),
            (Some(mut draft), Ok(reply @ (MasterReply::Done | MasterReply::Classes { .. }))) => {
                let handle = handles.allocate();
                let chunk_bytes = draft.file.options.chunk_bytes;
                if matches!(reply, MasterReply::Classes { .. }) {
                    // Its storage class differs from that of the files with which it would share a chunk.
                    reached!("client.draft_apart");
                    draft.convert_to_upload(cx, handle, Vec::new());
                }
                self.open.insert(handle, draft);
                Ok(ClientResponse::Created { handle, chunk_bytes, upload: UploadId::NONE })
            }
            (Some(_), Ok(reply)) => Err(unexpected("creating a file", &reply)),
            (Some(_), Err(error)) => Err(error),
        };
        cx.reply(call, response);
    }

    /// Does nothing if the file is not buffered, because only packed files have a key.
    pub(crate) fn set_pack_key(&mut self, handle: HandleId, key: PackKey) {
        self.open.entry(handle).and_modify(|draft| draft.pack_key = Some(key));
    }

    pub(crate) fn on_write(
        &mut self,
        cx: &mut Context<'_>,
        handle: HandleId,
        call: CallId,
        data: Bytes,
    ) -> Result<(), BadHandle> {
        let draft = self.open.get_mut(&handle).ok_or(BadHandle)?;
        if let Some(deferred_calls) = &mut draft.deferred_calls {
            deferred_calls.push(DeferredCall::Write(call, data));
        } else if draft.length + data.len() as u64 >= draft.upload_threshold {
            reached!("client.draft_grows");
            draft.convert_to_upload(cx, handle, Vec::from([DeferredCall::Write(call, data)]));
        } else {
            draft.length += data.len() as u64;
            draft.data.push(data);
            cx.reply(call, Ok(ClientResponse::Done));
        }
        Ok(())
    }

    /// Handles the response to [`MasterRequest::BeginUpload`] for a buffered file.
    pub(crate) fn on_upload_begun(
        &mut self,
        cx: &mut Context<'_>,
        handle: HandleId,
        result: Result<MasterReply, ClientError>,
    ) -> Option<BegunUpload> {
        let draft = self.open.remove(&handle)?;
        let deferred_calls = draft.deferred_calls.unwrap_or_default();
        let error = match result {
            Ok(MasterReply::Upload { upload, .. }) => {
                // These writes were already acknowledged.
                let writes =
                    draft.data.into_iter().map(|data| DeferredCall::Write(Packs::IGNORED_CALL, data));
                let calls = writes.chain(deferred_calls).collect();
                return Some(BegunUpload { upload, identity: draft.identity, calls });
            }
            Ok(reply) => unexpected("creating a file", &reply),
            Err(error) => error,
        };
        fail_calls(cx, deferred_calls, &error);
        None
    }

    pub(crate) fn on_close(
        &mut self,
        env: &mut PackEnv<'_>,
        packs: &mut Packs,
        handle: HandleId,
        call: CallId,
    ) -> Result<(), BadHandle> {
        if let Some(deferred_calls) =
            self.open.get_mut(&handle).and_then(|draft| draft.deferred_calls.as_mut())
        {
            deferred_calls.push(DeferredCall::Close(call));
            return Ok(());
        }
        let draft = self.open.remove(&handle).ok_or(BadHandle)?;
        match draft.pack_key {
            Some(key) => draft.store(env, packs, call, key),
            None => self.directory_keys.store_when_known(env, packs, call, draft),
        }
        Ok(())
    }

    /// Handles the response to the `Stat` of a directory.
    pub(crate) fn on_directory_key(
        &mut self,
        env: &mut PackEnv<'_>,
        packs: &mut Packs,
        path: String,
        result: &Result<MasterReply, ClientError>,
    ) {
        self.directory_keys.on_response(env, packs, path, result);
    }

    pub(crate) fn on_abort(
        &mut self,
        cx: &mut Context<'_>,
        handle: HandleId,
        call: CallId,
    ) -> Result<(), BadHandle> {
        let draft = self.open.remove(&handle).ok_or(BadHandle)?;
        fail_calls(cx, draft.deferred_calls.unwrap_or_default(), &ClientError::BadHandle);
        cx.reply(call, Ok(ClientResponse::Done));
        Ok(())
    }
}

impl Draft {
    /// Converts the file to an upload with its own chunks.
    fn convert_to_upload(
        &mut self,
        cx: &mut Context<'_>,
        handle: HandleId,
        deferred_calls: Vec<DeferredCall>,
    ) {
        self.deferred_calls = Some(deferred_calls);
        let body = self.file.clone().begin_upload_request();
        cx.request_as(self.identity.clone(), body, Origin::DraftToUpload(handle));
    }

    /// Puts the closed file into a pack with this key.
    fn store(self, env: &mut PackEnv<'_>, packs: &mut Packs, call: CallId, key: PackKey) {
        let data = concatenate(self.data);
        let NewFile { path, replace, mode, options } = self.file;
        let edits = Vec::from([FileEdit::Make { path, replace, mode, data }]);
        let target = EditTarget { file: TargetFile::New, options, key };
        packs.on_edit(env, Requester { call, identity: self.identity }, target, edits);
    }
}

fn fail_calls(cx: &mut Context<'_>, deferred_calls: Vec<DeferredCall>, error: &ClientError) {
    for DeferredCall::Write(call, _) | DeferredCall::Close(call) in deferred_calls {
        cx.reply(call, Err(error.clone()));
    }
}
