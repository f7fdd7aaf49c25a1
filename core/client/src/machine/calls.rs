//! Starts the application's calls, and creates the handles of the files that they open.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Client, ClientEffects, Reader, unexpected};
use crate::action::{Context, Origin, Requester};
use crate::appender::Appender;
use crate::edits::EditTarget;
use crate::edits::small_files::NewFile;
use crate::reader::{ByteRange, LOCATE_BYTES, ReadCall, unknown_length};
use crate::timers::TimerOwner;
use crate::writer::Writer;
use crate::{ClientRequest, ClientResponse};
use cairn_core_types::error::ClientError;
use cairn_core_types::id::{CallId, Durability, FileId, HandleId, UploadId};
use cairn_core_types::message::{FilePlan, Identity, MasterReply, MasterRequest, StorageOptions};

impl Client {
    pub(crate) fn on_call(
        &mut self,
        requester: Requester,
        request: ClientRequest,
        effects: &mut ClientEffects,
    ) {
        let call = requester.call;
        let is_handle_valid = match request {
            // If wrappers are nested, the innermost identity applies.
            ClientRequest::As { identity, request } => {
                return self.on_call(Requester { call, identity: Arc::new(identity) }, *request, effects);
            }
            ClientRequest::SetClock { at_zero, is_precise } => {
                self.requests.clock = Some((at_zero, is_precise));
                return effects.reply(call, Ok(ClientResponse::Done));
            }
            ClientRequest::Master(body) => {
                self.request_master(requester.identity, body, Origin::Call(call), effects);
                true
            }
            ClientRequest::Create { path, replace, mode, options } => {
                let file = NewFile { path, replace, mode, options: self.options(options) };
                if self.begin_draft(&requester, &file, effects) {
                    return;
                }
                self.request_master(
                    requester.identity.clone(),
                    file.begin_upload_request(),
                    Origin::BeginUpload(requester),
                    effects,
                );
                true
            }
            ClientRequest::Write { handle, data } if self.drafts.contains_key(&handle) => {
                self.on_draft_write(handle, call, data, effects);
                true
            }
            ClientRequest::Write { handle, data } => {
                self.with_writer(handle, effects, |writer, cx| writer.on_write(cx, call, data))
            }
            ClientRequest::Close { handle } if self.appenders.contains_key(&handle) => {
                self.with_appender(handle, effects, |appender, cx| appender.on_close(cx, call))
            }
            ClientRequest::Close { handle } if self.drafts.contains_key(&handle) => {
                self.on_draft_close(handle, call, effects);
                true
            }
            ClientRequest::Close { handle } => {
                self.with_writer(handle, effects, |writer, cx| writer.on_close(cx, call))
            }
            ClientRequest::OpenAppend { path, mode } => {
                self.on_open_append(requester, path, mode, effects);
                true
            }
            ClientRequest::Append { handle, record, expected } => {
                let append = |appender: &mut Appender, cx: &mut Context<'_>| {
                    appender.on_append(cx, call, record, expected);
                };
                self.with_appender(handle, effects, append)
            }
            ClientRequest::Flush { handle } => {
                self.with_appender(handle, effects, |appender, cx| appender.on_flush(cx, call))
            }
            ClientRequest::Follow { handle, offset, length } => {
                self.on_follow(call, handle, ByteRange { offset, length: length.max(1) }, effects)
            }
            ClientRequest::SetPackKey { handle, pack_key } => {
                self.drafts.entry(handle).and_modify(|draft| draft.pack_key = Some(pack_key));
                effects.reply(call, Ok(ClientResponse::Done));
                true
            }
            ClientRequest::Abort { handle } if self.drafts.contains_key(&handle) => {
                self.on_draft_abort(handle, call, effects);
                true
            }
            ClientRequest::Abort { handle } => {
                self.with_writer(handle, effects, |writer, cx| writer.on_abort(cx, call))
            }
            ClientRequest::Open { path } => {
                let body = MasterRequest::Locate { path: path.clone(), offset: 0, length: LOCATE_BYTES };
                self.request_master(
                    requester.identity.clone(),
                    body,
                    Origin::Open { requester, path: Arc::from(path) },
                    effects,
                );
                true
            }
            ClientRequest::OpenFile { file } => {
                let length = self.sources.cache.next_lookahead(file);
                let body = MasterRequest::LocateFile { file, offset: 0, length };
                let path = Arc::from(format!("{file}"));
                self.request_master(
                    requester.identity.clone(),
                    body,
                    Origin::Open { requester, path },
                    effects,
                );
                true
            }
            ClientRequest::Edit { file, storage: (replication, quorum), pack_key, edits } => {
                let options =
                    StorageOptions { replication, quorum, chunk_bytes: 0, durability: Durability::Sync };
                let target = EditTarget { file, options: self.options(options), key: pack_key };
                self.on_edit(requester, target, edits, effects);
                true
            }
            ClientRequest::Read { handle, offset, length } => {
                self.on_read(call, handle, ByteRange { offset, length }, effects)
            }
            ClientRequest::Fetch(plan) => {
                let Some((first, last)) = plan.extents.first().zip(plan.extents.last()) else {
                    return effects.reply(call, Ok(ClientResponse::Data(Vec::new())));
                };
                let range = first.file_offset..last.file_offset + last.length;
                let mut read =
                    ReadCall::new(requester, format!("{}", plan.file).into(), plan.file, range, self.now);
                match plan.file {
                    FileId(0) => read.fixed_extents = Some(plan.extents.into_iter().map(Arc::new).collect()),
                    _ => self.sources.cache.insert(plan),
                }
                self.reads.insert(call, read);
                return self.with_read(call, effects, |read, cx, sources| read.pump(cx, sources));
            }
            ClientRequest::Delegations(delegation_call) => {
                return self.on_delegation_call(call, delegation_call, effects);
            }
            ClientRequest::PublishSmall { file, pack_key, options } => {
                let target = EditTarget { file: FileId(0), options: self.options(options), key: pack_key };
                return self.on_publish_small(requester, target, file, effects);
            }
            ClientRequest::Age => {
                return effects.reply(call, Ok(ClientResponse::Age(self.requests.stale.oldest_ms)));
            }
            ClientRequest::Release { handle } => {
                let is_handle_valid = self.readers.remove(&handle).is_some();
                self.cancel_followers(handle, effects);
                if is_handle_valid {
                    effects.reply(call, Ok(ClientResponse::Done));
                }
                is_handle_valid
            }
        };
        if !is_handle_valid {
            effects.reply(call, Err(ClientError::BadHandle));
        }
    }

    fn on_read(
        &mut self,
        call: CallId,
        handle: HandleId,
        range: ByteRange,
        effects: &mut ClientEffects,
    ) -> bool {
        let ByteRange { offset, length } = range;
        let Some(reader) = self.readers.get(&handle) else { return false };
        let end = offset.saturating_add(u64::from(length)).min(reader.length);
        let reaches_bound = reader.is_length_unknown && end == reader.length;
        if offset >= end {
            let empty = ClientResponse::Data(Vec::new());
            effects.reply(call, if reaches_bound { Err(unknown_length(&reader.path)) } else { Ok(empty) });
            return true;
        }
        let requester = Requester { call, identity: reader.identity.clone() };
        let mut read = ReadCall::new(requester, reader.path.clone(), reader.file, offset..end, self.now);
        read.reaches_bound = reaches_bound;
        self.reads.insert(call, read);
        self.with_read(call, effects, |read, cx, sources| read.pump(cx, sources));
        true
    }

    /// Fills unset options from the client's configuration. Durability has no unset value, so the caller's
    /// always applies.
    pub(crate) fn options(&self, mut options: StorageOptions) -> StorageOptions {
        let or_default = |value: u8, default: u8| if value == 0 { default } else { value };
        if options.chunk_bytes == 0 {
            options.chunk_bytes = self.config.chunk_bytes;
        }
        options.replication = or_default(options.replication, self.config.replication);
        options.quorum = or_default(options.quorum, self.config.quorum);
        options
    }

    pub(super) fn on_upload_begun(
        &mut self,
        requester: Requester,
        result: Result<MasterReply, ClientError>,
        effects: &mut ClientEffects,
    ) {
        let Requester { call, identity } = requester;
        let response = match result {
            Ok(MasterReply::Upload { upload, options }) => {
                let handle = self.next_handle();
                self.add_writer(handle, upload, identity);
                Ok(ClientResponse::Created { handle, chunk_bytes: options.chunk_bytes, upload })
            }
            Ok(reply) => Err(unexpected("creating a file", &reply)),
            Err(error) => Err(error),
        };
        effects.reply(call, response);
    }

    pub(crate) fn add_writer(&mut self, handle: HandleId, upload: UploadId, identity: Arc<Identity>) {
        let writer =
            Writer::new(&mut Context::new(self.now, &self.config, &mut self.rng, &identity), handle, upload);
        self.timers.set(TimerOwner::Writer(handle), writer.next_wake(&self.config));
        self.writers.insert(handle, writer);
    }

    pub(super) fn on_opened(
        &mut self,
        requester: Requester,
        path: Arc<str>,
        result: Result<MasterReply, ClientError>,
        effects: &mut ClientEffects,
    ) {
        let Requester { call, identity } = requester;
        let response = match result {
            Ok(MasterReply::Located(plan)) => {
                let handle = self.next_handle();
                let FilePlan { length, file, .. } = plan;
                let is_length_unknown = plan.is_length_unknown();
                self.readers
                    .insert(handle, Reader { identity, path, file, length, is_length_unknown, tail: None });
                self.sources.cache.insert(plan);
                Ok(ClientResponse::Opened { handle, length, file })
            }
            Ok(reply) => Err(unexpected("a location request", &reply)),
            Err(error) => Err(error),
        };
        effects.reply(call, response);
    }
}
