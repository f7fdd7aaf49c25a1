//! Starts the application's calls, and creates the handles of the files that they open.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Client, ClientEffects};
use crate::action::{Context, Origin, Requester, unexpected};
use crate::drafts::{BegunUpload, DeferredCall, NewFile};
use crate::edits::{EditTarget, TargetFile};
use crate::follower::Reader;
use crate::handles::BadHandle;
use crate::reader::{ByteRange, LOCATE_BYTES, ReadCall, unknown_length};
use crate::streams::NewStream;
use crate::timers::TimerOwner;
use crate::writer::Writer;
use crate::{ClientRequest, ClientResponse};
use cairn_core_types::error::ClientError;
use cairn_core_types::id::{CallId, Durability, HandleId, UploadId};
use cairn_core_types::message::{FilePlan, Identity, MasterReply, MasterRequest, StorageOptions};

impl Client {
    pub(super) fn on_call(
        &mut self,
        requester: Requester,
        request: ClientRequest,
        effects: &mut ClientEffects,
    ) {
        let call = requester.call;
        if let Err(BadHandle) = self.route_call(requester, request, effects) {
            effects.reply(call, Err(ClientError::BadHandle));
        }
    }

    fn route_call(
        &mut self,
        requester: Requester,
        request: ClientRequest,
        effects: &mut ClientEffects,
    ) -> Result<(), BadHandle> {
        let call = requester.call;
        match request {
            // If wrappers are nested, the innermost identity applies.
            ClientRequest::As { identity, request } => {
                self.route_call(Requester { call, identity: Arc::new(identity) }, *request, effects)?;
            }
            ClientRequest::SetClock { at_zero, is_precise } => {
                self.requests.clock = Some((at_zero, is_precise));
                effects.reply(call, Ok(ClientResponse::Done));
            }
            ClientRequest::SetHost(host) => {
                self.set_host(host);
                effects.reply(call, Ok(ClientResponse::Done));
            }
            ClientRequest::Master(body) => {
                self.request_master(requester.identity, body, Origin::Call(call), effects);
            }
            ClientRequest::Create { path, replace, mode, options } => {
                self.on_create(
                    requester,
                    NewFile { path, replace, mode, options: self.options(options) },
                    effects,
                );
            }
            ClientRequest::OpenStream { path, opening, mode, options } => {
                let new = NewStream { path, opening, mode, options: self.options(options) };
                self.with_streams(effects, |streams, _, env| streams.on_open(env, requester, new));
            }
            ClientRequest::Write { handle, data } if self.streams.contains(handle) => {
                self.with_stream(handle, effects, |stream, cx| stream.on_write(cx, call, data))?;
            }
            ClientRequest::Flush { handle } if self.streams.contains(handle) => {
                self.with_stream(handle, effects, |stream, cx| stream.on_flush(cx, call))?;
            }
            ClientRequest::Close { handle } if self.streams.contains(handle) => {
                self.with_stream(handle, effects, |stream, cx| stream.on_close(cx, call))?;
            }
            ClientRequest::Abort { handle } if self.streams.contains(handle) => {
                self.with_stream(handle, effects, |stream, cx| stream.on_abort(cx, call))?;
            }
            ClientRequest::Write { handle, data } if self.drafts.contains(handle) => {
                self.with_drafts(effects, |drafts, _, env| drafts.on_write(&mut env.cx, handle, call, data))?;
            }
            ClientRequest::Write { handle, data } => {
                self.with_writer(handle, effects, |writer, cx| writer.on_write(cx, call, data))?;
            }
            ClientRequest::Close { handle } if self.appenders.contains(handle) => {
                self.with_appender(handle, effects, |appender, cx| appender.on_close(cx, call))?;
            }
            ClientRequest::Close { handle } if self.drafts.contains(handle) => {
                self.with_drafts(effects, |drafts, packs, env| drafts.on_close(env, packs, handle, call))?;
            }
            ClientRequest::Close { handle } => {
                self.with_writer(handle, effects, |writer, cx| writer.on_close(cx, call))?;
            }
            ClientRequest::OpenAppend { path, mode } => self.on_open_append(requester, path, mode, effects),
            ClientRequest::Append { handle, record, expected } => {
                self.with_appender(handle, effects, |appender, cx| {
                    appender.on_append(cx, call, record, expected)
                })?;
            }
            ClientRequest::Flush { handle } => {
                self.with_appender(handle, effects, |appender, cx| appender.on_flush(cx, call))?;
            }
            ClientRequest::Follow { handle, offset, length } => {
                self.on_follow(call, handle, ByteRange { offset, length: length.max(1) }, effects)?;
            }
            ClientRequest::SetPackKey { handle, pack_key } => {
                self.drafts.set_pack_key(handle, pack_key);
                effects.reply(call, Ok(ClientResponse::Done));
            }
            ClientRequest::Abort { handle } if self.drafts.contains(handle) => {
                self.with_drafts(effects, |drafts, _, env| drafts.on_abort(&mut env.cx, handle, call))?;
            }
            ClientRequest::Abort { handle } => {
                self.with_writer(handle, effects, |writer, cx| writer.on_abort(cx, call))?;
            }
            ClientRequest::Open { path } => {
                let body = MasterRequest::Locate { path: path.clone(), offset: 0, length: LOCATE_BYTES };
                self.open(requester, body, Arc::from(path), effects);
            }
            ClientRequest::OpenFile { file } => {
                let length = self.sources.cache.next_lookahead(file);
                let body = MasterRequest::LocateFile { file, offset: 0, length };
                self.open(requester, body, Arc::from(format!("{file}")), effects);
            }
            ClientRequest::Edit { file, storage: (replication, quorum), pack_key, edits } => {
                let options =
                    StorageOptions { replication, quorum, chunk_bytes: 0, durability: Durability::Sync };
                let file = file.non_zero().map_or(TargetFile::New, TargetFile::Existing);
                let target = EditTarget { file, options: self.options(options), key: pack_key };
                self.with_packs(effects, |packs, env| packs.on_edit(env, requester, target, edits));
            }
            ClientRequest::Read { handle, offset, length } => {
                self.on_read(call, handle, ByteRange { offset, length }, effects)?;
            }
            ClientRequest::Fetch(plan) => self.on_fetch(requester, plan, effects),
            ClientRequest::Delegations(request) => self.on_delegation_call(call, request, effects),
            ClientRequest::PublishSmall { file, pack_key, options } => {
                let target =
                    EditTarget { file: TargetFile::New, options: self.options(options), key: pack_key };
                self.with_packs(effects, |packs, env| packs.on_publish_small(env, requester, target, file));
            }
            ClientRequest::Age => effects.reply(call, Ok(ClientResponse::Age(self.requests.stale.oldest_ms))),
            ClientRequest::Release { handle } => {
                self.readers.remove(&handle).ok_or(BadHandle)?;
                self.cancel_followers(handle, effects);
                effects.reply(call, Ok(ClientResponse::Done));
            }
        }
        Ok(())
    }

    /// Buffers a new file if a pack could take it, and otherwise starts its upload.
    fn on_create(&mut self, requester: Requester, file: NewFile, effects: &mut ClientEffects) {
        self.with_drafts(effects, |drafts, packs, env| {
            match packs.small_file_limit(env, &requester, file.options) {
                Some(limit) => drafts.begin(&mut env.cx, requester, file, limit),
                None => {
                    let identity = requester.identity.clone();
                    env.cx.request_as(identity, file.begin_upload_request(), Origin::BeginUpload(requester));
                }
            }
        });
    }

    fn open(
        &mut self,
        requester: Requester,
        body: MasterRequest,
        path: Arc<str>,
        effects: &mut ClientEffects,
    ) {
        self.request_master(requester.identity.clone(), body, Origin::Open { requester, path }, effects);
    }

    fn on_fetch(&mut self, requester: Requester, plan: FilePlan, effects: &mut ClientEffects) {
        let call = requester.call;
        let Some((first, last)) = plan.extents.first().zip(plan.extents.last()) else {
            return effects.reply(call, Ok(ClientResponse::Data(Vec::new())));
        };
        let range = first.file_offset..last.file_offset + last.length;
        let mut read = ReadCall::new(requester, format!("{}", plan.file).into(), plan.file, range, self.now);
        match plan.file.non_zero() {
            Some(_) => self.sources.cache.insert(plan),
            None => read.fixed_extents = Some(plan.extents.into_iter().map(Arc::new).collect()),
        }
        self.reads.insert(call, read);
        self.with_read(call, effects, |read, cx, sources| read.pump(cx, sources));
    }

    fn on_read(
        &mut self,
        call: CallId,
        handle: HandleId,
        range: ByteRange,
        effects: &mut ClientEffects,
    ) -> Result<(), BadHandle> {
        let ByteRange { offset, length } = range;
        let reader = self.readers.get(&handle).ok_or(BadHandle)?;
        let end = offset.saturating_add(u64::from(length)).min(reader.length);
        let reaches_bound = reader.is_length_unknown && end == reader.length;
        if offset >= end {
            let empty = ClientResponse::Data(Vec::new());
            effects.reply(call, if reaches_bound { Err(unknown_length(&reader.path)) } else { Ok(empty) });
            return Ok(());
        }
        let requester = Requester { call, identity: reader.identity.clone() };
        let mut read = ReadCall::new(requester, reader.path.clone(), reader.file, offset..end, self.now);
        read.reaches_bound = reaches_bound;
        self.reads.insert(call, read);
        self.with_read(call, effects, |read, cx, sources| read.pump(cx, sources));
        Ok(())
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
                let handle = self.handles.allocate();
                self.add_writer(handle, upload, identity);
                Ok(ClientResponse::Created { handle, chunk_bytes: options.chunk_bytes, upload })
            }
            Ok(reply) => Err(unexpected("creating a file", &reply)),
            Err(error) => Err(error),
        };
        effects.reply(call, response);
    }

    /// Hands a buffered file over to a writer.
    pub(super) fn on_draft_upload_begun(
        &mut self,
        handle: HandleId,
        result: Result<MasterReply, ClientError>,
        effects: &mut ClientEffects,
    ) {
        let begun =
            self.with_drafts(effects, |drafts, _, env| drafts.on_upload_begun(&mut env.cx, handle, result));
        let Some(BegunUpload { upload, identity, calls }) = begun else { return };
        self.add_writer(handle, upload, identity);
        for deferred in calls {
            _ = self.with_writer(handle, effects, |writer, cx| match deferred {
                DeferredCall::Write(call, data) => writer.on_write(cx, call, data),
                DeferredCall::Close(call) => writer.on_close(cx, call),
            });
        }
    }

    fn add_writer(&mut self, handle: HandleId, upload: UploadId, identity: Arc<Identity>) {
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
                let handle = self.handles.allocate();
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
