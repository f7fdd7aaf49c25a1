//! Packs small files into shared chunks. A file that is closed while still small goes into a pack, and needs
//! neither an upload nor its own chunk.
//!
//! Its data is buffered here until then. A file that outgrows the limit becomes an ordinary upload.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use super::Packs;
use crate::action::Origin;
use crate::joined;
use crate::machine::{Client, Fx, unexpected};
use crate::{ClientResponse, FileEdit, SmallFile};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, Durability, FileId, HandleId, UploadId};
use cairn_core_types::message::{Identity, MasterReply, MasterRequest, PackKey, StorageOptions};
use cairn_core_types::reached;
use cairn_core_types::time::Time;

/// Files below this length are packed.
const SMALL: u64 = 1 << 20;

/// A buffered file that may stay small.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(super) identity: Arc<Identity>,
    pub(super) path: String,
    /// Overrides the pack key of its directory.
    pub(crate) pack_key: Option<PackKey>,
    replace: bool,
    mode: u16,
    options: StorageOptions,
    data: Vec<Bytes>,
    length: u64,
    /// The length at which the file becomes an upload: a packed file must fit into one record of the pack.
    limit: u64,
    /// Set while the file is being converted to an upload: the calls received since then.
    asked: Option<Vec<DeferredCall>>,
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
        now: Time,
        call: CallId,
        identity: &Arc<Identity>,
        (path, replace, mode): (&String, bool, u16),
        options: StorageOptions,
        fx: &mut Fx,
    ) -> bool {
        if options.durability != Durability::Sync || !self.has_pack(now, identity, options, fx) {
            return false;
        }
        let packs = self.packs.packs.values().filter(|pack| pack.options == options);
        let limit = packs.filter_map(|pack| pack.open).map(|open| open.record_bytes).fold(SMALL, u64::min);
        let path = path.clone();
        let (data, asked, pack_key) = (Vec::new(), None, None);
        let draft = Draft {
            identity: identity.clone(),
            path,
            pack_key,
            replace,
            mode,
            options,
            data,
            length: 0,
            limit,
            asked,
        };
        self.request_directory_key(now, &draft, fx);
        let body = MasterRequest::CheckCreate { path: draft.path.clone(), replace, mode };
        self.ask(now, identity.clone(), body, Origin::Draft { call, draft: Box::new(draft) }, fx);
        true
    }

    /// Handles [`crate::ClientRequest::PublishSmall`]. It opens no pack: the caller falls back to
    /// `Create`, which does.
    pub(crate) fn on_publish_small(
        &mut self,
        now: Time,
        call: CallId,
        identity: Arc<Identity>,
        (file, key): (SmallFile, PackKey),
        options: StorageOptions,
        fx: &mut Fx,
    ) {
        let options = self.options(options);
        let pack = self.find_pack(&identity, options, None, (None, false));
        let open = pack.and_then(|number| self.packs.packs.get(&number)?.open);
        let fits = open.is_some_and(|open| (file.data.len() as u64) < open.record_bytes.min(SMALL));
        if !fits || now < self.packs.separate_packs_until {
            return fx.reply(call, Ok(ClientResponse::Done));
        }
        self.on_edit(
            now,
            call,
            identity,
            (FileId(0), options, key),
            Vec::from([FileEdit::Publish(file)]),
            fx,
        );
    }

    /// Handles the response to [`MasterRequest::CheckCreate`].
    pub(crate) fn on_draft_checked(
        &mut self,
        now: Time,
        call: CallId,
        draft: Draft,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        let response = match result {
            Ok(reply @ (MasterReply::Done | MasterReply::Classes { .. })) => {
                let handle = self.next_handle();
                let chunk_bytes = draft.options.chunk_bytes;
                self.drafts.insert(handle, draft);
                if matches!(reply, MasterReply::Classes { .. }) {
                    // Its storage class differs from that of the files with which it would share a chunk.
                    reached!("client.draft_apart");
                    self.convert_draft_to_upload(now, handle, Vec::new(), fx);
                }
                Ok(ClientResponse::Created { handle, chunk_bytes, upload: UploadId(0) })
            }
            Ok(reply) => Err(unexpected("creating a file", &reply)),
            Err(error) => Err(error),
        };
        fx.reply(call, response);
    }

    pub(crate) fn on_draft_write(
        &mut self,
        now: Time,
        handle: HandleId,
        (call, data): (CallId, Bytes),
        fx: &mut Fx,
    ) {
        let Some(draft) = self.drafts.get_mut(&handle) else { return };
        if let Some(asked) = &mut draft.asked {
            return asked.push(DeferredCall::Write(call, data));
        }
        if draft.length + data.len() as u64 >= draft.limit {
            reached!("client.draft_grows");
            return self.convert_draft_to_upload(
                now,
                handle,
                Vec::from([DeferredCall::Write(call, data)]),
                fx,
            );
        }
        draft.length += data.len() as u64;
        draft.data.push(data);
        fx.reply(call, Ok(ClientResponse::Done));
    }

    /// Converts a buffered file to an upload with its own chunks.
    fn convert_draft_to_upload(
        &mut self,
        now: Time,
        handle: HandleId,
        asked: Vec<DeferredCall>,
        fx: &mut Fx,
    ) {
        let Some(draft) = self.drafts.get_mut(&handle) else { return };
        draft.asked = Some(asked);
        let (path, replace, mode, options) = (draft.path.clone(), draft.replace, draft.mode, draft.options);
        let (identity, body) =
            (draft.identity.clone(), MasterRequest::BeginUpload { path, replace, mode, options });
        self.ask(now, identity, body, Origin::DraftToUpload(handle), fx);
    }

    /// Handles the response to [`MasterRequest::BeginUpload`] for a buffered file.
    pub(crate) fn on_draft_upload_begun(
        &mut self,
        now: Time,
        handle: HandleId,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        let Some(draft) = self.drafts.remove(&handle) else { return };
        let asked = draft.asked.unwrap_or_default();
        let upload = match result {
            Ok(MasterReply::Upload { upload, .. }) => upload,
            Ok(reply) => return refuse(asked, &unexpected("creating a file", &reply), fx),
            Err(error) => return refuse(asked, &error, fx),
        };
        self.add_writer(now, handle, upload, draft.identity);
        // These writes were already acknowledged.
        for data in draft.data {
            self.with_writer(now, handle, fx, |writer, cx| writer.on_write(cx, Packs::IGNORED_CALL, data));
        }
        for one in asked {
            self.with_writer(now, handle, fx, |writer, cx| match one {
                DeferredCall::Write(call, data) => writer.on_write(cx, call, data),
                DeferredCall::Close(call) => writer.on_close(cx, call),
            });
        }
    }

    pub(crate) fn on_draft_close(&mut self, now: Time, handle: HandleId, call: CallId, fx: &mut Fx) {
        if let Some(asked) = self.drafts.get_mut(&handle).and_then(|draft| draft.asked.as_mut()) {
            return asked.push(DeferredCall::Close(call));
        }
        let Some(draft) = self.drafts.remove(&handle) else { return };
        match draft.pack_key {
            Some(key) => self.store_draft(now, call, draft, key, fx),
            None => self.store_with_directory_key(now, call, draft, fx),
        }
    }

    /// Puts a closed file into a pack with this key.
    pub(super) fn store_draft(&mut self, now: Time, call: CallId, draft: Draft, key: PackKey, fx: &mut Fx) {
        let data = joined(draft.data);
        let (path, replace, mode) = (draft.path, draft.replace, draft.mode);
        let edits = Vec::from([FileEdit::Make { path, replace, mode, data }]);
        self.on_edit(now, call, draft.identity, (FileId(0), draft.options, key), edits, fx);
    }

    pub(crate) fn on_draft_abort(&mut self, handle: HandleId, call: CallId, fx: &mut Fx) {
        let Some(draft) = self.drafts.remove(&handle) else { return };
        refuse(draft.asked.unwrap_or_default(), &ClientError::BadHandle, fx);
        fx.reply(call, Ok(ClientResponse::Done));
    }
}

fn refuse(asked: Vec<DeferredCall>, error: &ClientError, fx: &mut Fx) {
    for DeferredCall::Write(call, _) | DeferredCall::Close(call) in asked {
        fx.reply(call, Err(error.clone()));
    }
}

/// Returns the error for a small file that can no longer be packed because authentication was enabled.
pub(super) fn became_secure() -> ClientError {
    ClientError::Master(MasterError::Busy(
        "authentication was just enabled on the cluster; store the file again".into(),
    ))
}
