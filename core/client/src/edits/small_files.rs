//! Packs small files into shared chunks. A file that is closed while still small goes into a pack, and needs
//! neither an upload nor its own chunk.
//!
//! Its data is buffered here until then. A file that outgrows the limit becomes an ordinary upload.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use super::{EditTarget, PackScope, PackSettings, Packs};
use crate::action::{Origin, Requester, raise_alarm};
use crate::concatenate;
use crate::machine::{Client, ClientEffects, unexpected};
use crate::{ClientResponse, FileEdit, SmallFile};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, Durability, FileId, HandleId, UploadId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{Identity, MasterReply, MasterRequest, PackKey, StorageOptions};
use cairn_core_types::reached;
use cairn_core_types::violation;

/// Files below this length are packed.
const MAX_SMALL_FILE_BYTES: Limit<u64> = Limit::new("edits.small_file_bytes", 1 << 20, 1_024);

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
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(super) identity: Arc<Identity>,
    pub(super) file: NewFile,
    /// Overrides the pack key of its directory.
    pub(crate) pack_key: Option<PackKey>,
    data: Vec<Bytes>,
    length: u64,
    /// The length at which the file becomes an upload: a packed file must fit into one record of the pack.
    upload_threshold: u64,
    /// Set while the file is being converted to an upload: the calls received since then.
    deferred_calls: Option<Vec<DeferredCall>>,
}

#[derive(Clone, Debug)]
enum DeferredCall {
    Write(CallId, Bytes),
    Close(CallId),
}

impl Client {
    /// Handles [`crate::ClientRequest::Create`] if a suitable pack is open. Otherwise returns false,
    /// and may open a pack for later files.
    pub(crate) fn begin_draft(
        &mut self,
        requester: &Requester,
        file: &NewFile,
        effects: &mut ClientEffects,
    ) -> bool {
        let settings = PackSettings { identity: requester.identity.clone(), options: file.options };
        if file.options.durability != Durability::Sync || !self.ensure_shared_pack(&settings, effects) {
            return false;
        }
        let packs = self.packs.packs.values().filter(|pack| pack.settings.options == file.options);
        let upload_threshold = packs
            .filter_map(|pack| pack.open)
            .map(|open| open.record_bytes)
            .fold(MAX_SMALL_FILE_BYTES.get(), u64::min);
        let draft = Draft {
            identity: requester.identity.clone(),
            file: file.clone(),
            pack_key: None,
            data: Vec::new(),
            length: 0,
            upload_threshold,
            deferred_calls: None,
        };
        self.request_directory_key(&draft, effects);
        let body =
            MasterRequest::CheckCreate { path: file.path.clone(), replace: file.replace, mode: file.mode };
        self.request_master(
            settings.identity,
            body,
            Origin::Draft { call: requester.call, draft: Box::new(draft) },
            effects,
        );
        true
    }

    /// Handles [`crate::ClientRequest::PublishSmall`]. It opens no pack: the caller falls back to
    /// `Create`, which does.
    pub(crate) fn on_publish_small(
        &mut self,
        requester: Requester,
        target: EditTarget,
        file: SmallFile,
        effects: &mut ClientEffects,
    ) {
        let settings = PackSettings { identity: requester.identity.clone(), options: target.options };
        let pack = self.find_pack(&settings, None, PackScope::default());
        let open = pack.and_then(|number| self.packs.packs.get(&number)?.open);
        let fits = open
            .is_some_and(|open| (file.data.len() as u64) < open.record_bytes.min(MAX_SMALL_FILE_BYTES.get()));
        if !fits || self.now < self.packs.separate_packs_until {
            return effects.reply(requester.call, Ok(ClientResponse::Done));
        }
        self.on_edit(requester, target, Vec::from([FileEdit::Publish(file)]), effects);
    }

    /// Handles the response to [`MasterRequest::CheckCreate`].
    pub(crate) fn on_draft_checked(
        &mut self,
        call: CallId,
        draft: Draft,
        result: Result<MasterReply, ClientError>,
        effects: &mut ClientEffects,
    ) {
        let response = match result {
            Ok(reply @ (MasterReply::Done | MasterReply::Classes { .. })) => {
                let handle = self.next_handle();
                let chunk_bytes = draft.file.options.chunk_bytes;
                self.drafts.insert(handle, draft);
                if matches!(reply, MasterReply::Classes { .. }) {
                    // Its storage class differs from that of the files with which it would share a chunk.
                    reached!("client.draft_apart");
                    self.convert_draft_to_upload(handle, Vec::new(), effects);
                }
                Ok(ClientResponse::Created { handle, chunk_bytes, upload: UploadId(0) })
            }
            Ok(reply) => Err(unexpected("creating a file", &reply)),
            Err(error) => Err(error),
        };
        effects.reply(call, response);
    }

    pub(crate) fn on_draft_write(
        &mut self,
        handle: HandleId,
        call: CallId,
        data: Bytes,
        effects: &mut ClientEffects,
    ) {
        let Some(draft) = self.drafts.get_mut(&handle) else {
            return fail_without_draft(handle, call, effects);
        };
        if let Some(deferred_calls) = &mut draft.deferred_calls {
            return deferred_calls.push(DeferredCall::Write(call, data));
        }
        if draft.length + data.len() as u64 >= draft.upload_threshold {
            reached!("client.draft_grows");
            return self.convert_draft_to_upload(
                handle,
                Vec::from([DeferredCall::Write(call, data)]),
                effects,
            );
        }
        draft.length += data.len() as u64;
        draft.data.push(data);
        effects.reply(call, Ok(ClientResponse::Done));
    }

    /// Converts a buffered file to an upload with its own chunks.
    fn convert_draft_to_upload(
        &mut self,
        handle: HandleId,
        deferred_calls: Vec<DeferredCall>,
        effects: &mut ClientEffects,
    ) {
        let Some(draft) = self.drafts.get_mut(&handle) else {
            let error = raise_alarm(violation!("{handle} has no buffered file to convert"), effects);
            return fail_calls(deferred_calls, &error, effects);
        };
        draft.deferred_calls = Some(deferred_calls);
        let identity = draft.identity.clone();
        let body = draft.file.clone().begin_upload_request();
        self.request_master(identity, body, Origin::DraftToUpload(handle), effects);
    }

    /// Handles the response to [`MasterRequest::BeginUpload`] for a buffered file.
    pub(crate) fn on_draft_upload_begun(
        &mut self,
        handle: HandleId,
        result: Result<MasterReply, ClientError>,
        effects: &mut ClientEffects,
    ) {
        let Some(draft) = self.drafts.remove(&handle) else { return };
        let deferred_calls = draft.deferred_calls.unwrap_or_default();
        let upload = match result {
            Ok(MasterReply::Upload { upload, .. }) => upload,
            Ok(reply) => return fail_calls(deferred_calls, &unexpected("creating a file", &reply), effects),
            Err(error) => return fail_calls(deferred_calls, &error, effects),
        };
        self.add_writer(handle, upload, draft.identity);
        // These writes were already acknowledged.
        for data in draft.data {
            self.with_writer(handle, effects, |writer, cx| writer.on_write(cx, Packs::IGNORED_CALL, data));
        }
        for deferred in deferred_calls {
            self.with_writer(handle, effects, |writer, cx| match deferred {
                DeferredCall::Write(call, data) => writer.on_write(cx, call, data),
                DeferredCall::Close(call) => writer.on_close(cx, call),
            });
        }
    }

    pub(crate) fn on_draft_close(&mut self, handle: HandleId, call: CallId, effects: &mut ClientEffects) {
        if let Some(deferred_calls) =
            self.drafts.get_mut(&handle).and_then(|draft| draft.deferred_calls.as_mut())
        {
            return deferred_calls.push(DeferredCall::Close(call));
        }
        let Some(draft) = self.drafts.remove(&handle) else {
            return fail_without_draft(handle, call, effects);
        };
        match draft.pack_key {
            Some(key) => self.store_draft(call, draft, key, effects),
            None => self.store_with_directory_key(call, draft, effects),
        }
    }

    /// Puts a closed file into a pack with this key.
    pub(super) fn store_draft(
        &mut self,
        call: CallId,
        draft: Draft,
        key: PackKey,
        effects: &mut ClientEffects,
    ) {
        let data = concatenate(draft.data);
        let NewFile { path, replace, mode, options } = draft.file;
        let edits = Vec::from([FileEdit::Make { path, replace, mode, data }]);
        let target = EditTarget { file: FileId(0), options, key };
        self.on_edit(Requester { call, identity: draft.identity }, target, edits, effects);
    }

    pub(crate) fn on_draft_abort(&mut self, handle: HandleId, call: CallId, effects: &mut ClientEffects) {
        let Some(draft) = self.drafts.remove(&handle) else {
            return fail_without_draft(handle, call, effects);
        };
        fail_calls(draft.deferred_calls.unwrap_or_default(), &ClientError::BadHandle, effects);
        effects.reply(call, Ok(ClientResponse::Done));
    }
}

fn fail_without_draft(handle: HandleId, call: CallId, effects: &mut ClientEffects) {
    let error =
        raise_alarm(violation!("{call} was routed to {handle}, which is not a buffered file"), effects);
    effects.reply(call, Err(error));
}

fn fail_calls(deferred_calls: Vec<DeferredCall>, error: &ClientError, effects: &mut ClientEffects) {
    for DeferredCall::Write(call, _) | DeferredCall::Close(call) in deferred_calls {
        effects.reply(call, Err(error.clone()));
    }
}

/// Returns the error for a small file that can no longer be packed because authentication was enabled.
pub(super) fn became_secure() -> ClientError {
    ClientError::Master(MasterError::Busy(
        "authentication was just enabled on the cluster; store the file again".into(),
    ))
}
