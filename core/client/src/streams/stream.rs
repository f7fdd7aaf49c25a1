//! The data of one open stream.
//!
//! It goes to the file's tail as conditional appends, one at a time, each cut so that chunks fill exactly.
//! A stream that is closed while small and unflushed goes into a pack instead, and needs no chunk of its own.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use crate::action::{Context, Origin, Requester, unexpected};
use crate::call_ids;
use crate::edits::{EditTarget, MAX_SMALL_FILE_BYTES, PackEnv, Packs};
use crate::{ClientResponse, ClientResult, FileEdit, concatenate};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, ExclusiveWriter, FileId, HandleId};
use cairn_core_types::message::{FileStatus, Identity, MasterReply, MasterRequest};
use cairn_core_types::{invariant, reached, violation};

/// Returns the id of the stream's calls to its appender and to the packs.
pub(super) fn internal_call(handle: HandleId) -> CallId {
    CallId(call_ids::STREAMS.start + handle.0)
}

/// What a stream waits for.
#[derive(Debug)]
pub(super) enum Awaiting {
    Nothing,
    /// The seal of an earlier writer's tail, which determines the length. `call` opens the stream.
    Length {
        call: CallId,
        status: FileStatus,
    },
    /// A record that ends at this file offset.
    Record {
        end: u64,
    },
    /// The edit that stores all data and releases the file.
    Pack,
    Release,
}

/// The lease of a stream, and where its data goes.
#[derive(Debug)]
pub(super) struct Destination {
    pub(super) handle: HandleId,
    pub(super) identity: Arc<Identity>,
    pub(super) path: String,
    pub(super) file: FileId,
    pub(super) term: ExclusiveWriter,
    pub(super) appender: HandleId,
    /// Set while the data may still go into a pack.
    pub(super) pack: Option<EditTarget>,
}

/// A write or a flush, which completes when the file has `length` bytes.
#[derive(Debug)]
struct Waiter {
    call: CallId,
    length: u64,
}

/// How a stream has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Released,
    /// The master may still count the stream as the file's writer.
    Unconfirmed,
}

#[derive(Debug)]
pub(crate) struct Stream {
    to: Destination,
    awaiting: Awaiting,
    /// The file's committed length.
    stored: u64,
    /// Its length with all accepted writes.
    accepted: u64,
    unsent: VecDeque<Bytes>,
    waiters: Vec<Waiter>,
    is_closing: bool,
    close_call: Option<CallId>,
    /// The first error, which every later call also returns.
    error: Option<ClientError>,
    pub(super) ending: Option<Ending>,
}

impl Stream {
    pub(super) fn new(to: Destination, length: u64, awaiting: Awaiting) -> Stream {
        Stream {
            to,
            awaiting,
            stored: length,
            accepted: length,
            unsent: VecDeque::new(),
            waiters: Vec::new(),
            is_closing: false,
            close_call: None,
            error: None,
            ending: None,
        }
    }

    /// The call completes once the data fits into the write window.
    pub(crate) fn on_write(&mut self, cx: &mut Context<'_>, call: CallId, data: Bytes) {
        if !self.is_closing && self.error.is_none() && !data.is_empty() {
            self.accepted += data.len() as u64;
            self.unsent.push_back(data);
        }
        self.await_length(cx, call, self.accepted.saturating_sub(cx.config.write_window_bytes));
    }

    pub(crate) fn on_flush(&mut self, cx: &mut Context<'_>, call: CallId) {
        self.await_length(cx, call, self.accepted);
    }

    fn await_length(&mut self, cx: &mut Context<'_>, call: CallId, length: u64) {
        if self.is_closing {
            return cx.reply(call, Err(self.error.clone().unwrap_or(ClientError::BadHandle)));
        }
        self.waiters.push(Waiter { call, length });
    }

    pub(crate) fn on_close(&mut self, cx: &mut Context<'_>, call: CallId) {
        if core::mem::replace(&mut self.is_closing, true) {
            return cx.reply(call, Err(ClientError::BadHandle));
        }
        self.close_call = Some(call);
    }

    /// Discards the data that has not been sent, and releases the file in the background.
    pub(crate) fn on_abort(&mut self, cx: &mut Context<'_>, call: CallId) {
        if !core::mem::replace(&mut self.is_closing, true) {
            self.error.get_or_insert(ClientError::BadHandle);
        }
        cx.reply(call, Ok(ClientResponse::Done));
    }

    /// Handles the result of the stream's call to its appender or to the packs.
    pub(crate) fn on_internal_reply(&mut self, cx: &mut Context<'_>, result: ClientResult) {
        match (core::mem::replace(&mut self.awaiting, Awaiting::Nothing), result) {
            (Awaiting::Length { call, mut status }, Ok(ClientResponse::Appending { length, .. })) => {
                self.stored = length;
                self.accepted = length;
                status.length = length;
                cx.reply(call, Ok(ClientResponse::Streaming { handle: self.to.handle, status }));
            }
            (Awaiting::Length { call, .. }, Err(error)) => {
                self.close_call = Some(call);
                self.is_closing = true;
                self.fail(error);
            }
            (Awaiting::Record { end }, Ok(ClientResponse::Appended { .. })) => self.stored = end,
            (Awaiting::Pack, Ok(ClientResponse::Edited { length, .. })) => self.on_closed(cx, length),
            (_, Err(error)) => self.fail(error),
            (awaiting, Ok(response)) => {
                let error = cx.raise_alarm(violation!("a stream in the state {awaiting:?} got {response:?}"));
                self.fail(error);
            }
        }
    }

    /// Handles the response to [`MasterRequest::CloseStream`].
    pub(super) fn on_released(&mut self, cx: &mut Context<'_>, result: Result<MasterReply, ClientError>) {
        let (error, ending) = match result {
            Ok(MasterReply::Status(status)) => return self.on_closed(cx, status.length),
            Ok(MasterReply::Done) => (MasterError::NotFound(String::new()).into(), Ending::Released),
            Ok(reply) => (unexpected("closing a stream", &reply), Ending::Unconfirmed),
            Err(error @ ClientError::Master(MasterError::Taken { .. })) => (error, Ending::Released),
            Err(error) => (error, Ending::Unconfirmed),
        };
        self.fail(error);
        self.end(cx, ending);
    }

    fn on_closed(&mut self, cx: &mut Context<'_>, length: u64) {
        // A snapshot restore or an operator can change a file in spite of its lease.
        if length != self.accepted {
            self.fail(ClientError::LengthDiffers { path: self.to.path.clone(), length });
        }
        self.end(cx, Ending::Released);
    }

    fn end(&mut self, cx: &mut Context<'_>, ending: Ending) {
        self.complete_close(cx);
        self.ending = Some(ending);
    }

    fn complete_close(&mut self, cx: &mut Context<'_>) {
        if let Some(call) = self.close_call.take() {
            cx.reply(call, self.error.clone().map_or(Ok(ClientResponse::Done), Err));
        }
    }

    /// The master names a file by its id, or not at all, so the error gets the path that the caller knows.
    fn fail(&mut self, error: ClientError) {
        let path = self.to.path.clone();
        self.error.get_or_insert(match error {
            ClientError::Master(MasterError::NotFound(_)) => MasterError::NotFound(path).into(),
            ClientError::Master(MasterError::Taken { term, .. }) => MasterError::Taken { path, term }.into(),
            error => error,
        });
    }

    /// Makes all progress that is currently possible.
    pub(super) fn pump(&mut self, env: &mut PackEnv<'_>, packs: &mut Packs) {
        for waiter in
            self.waiters.extract_if(.., |waiter| self.error.is_some() || waiter.length <= self.stored)
        {
            env.cx.reply(waiter.call, self.error.clone().map_or(Ok(ClientResponse::Done), Err));
        }
        if !matches!(self.awaiting, Awaiting::Nothing) || self.ending.is_some() {
            return;
        }
        if self.error.is_some() {
            self.unsent.clear();
        }
        if !self.waiters.is_empty() || self.accepted - self.stored >= MAX_SMALL_FILE_BYTES.get() {
            self.to.pack = None;
        }
        match self.to.pack {
            _ if self.unsent.is_empty() && self.is_closing => self.release(env),
            _ if self.unsent.is_empty() => {}
            None => self.send_record(env),
            Some(target) if self.is_closing => self.store_in_pack(env, packs, target),
            Some(_) => {}
        }
    }

    fn internal_call(&self) -> CallId {
        internal_call(self.to.handle)
    }

    fn send_record(&mut self, env: &mut PackEnv<'_>) {
        let room = env.with_appender(self.to.appender, |appender, _| appender.room_at(self.stored));
        let mut room = room.unwrap_or_default() as usize;
        invariant!(room > 0, "the stream {} has lost its appender", self.to.handle);
        // Joining buffers copies them, which is only worthwhile for those that do not fill a frame.
        let frame_bytes = env.cx.config.frame_bytes.max(1) as usize;
        let mut parts = Vec::new();
        let mut length = 0;
        while let Some(next) = self.unsent.front_mut().filter(|_| room > 0 && length < frame_bytes) {
            let part = next.split_to(next.len().min(room));
            room -= part.len();
            length += part.len();
            parts.push(part);
            self.unsent.pop_front_if(|rest| rest.is_empty());
        }
        self.awaiting = Awaiting::Record { end: self.stored + length as u64 };
        let call = self.internal_call();
        env.with_appender(self.to.appender, |appender, cx| {
            appender.on_append(cx, call, concatenate(parts), Some(self.stored))
        });
    }

    fn store_in_pack(&mut self, env: &mut PackEnv<'_>, packs: &mut Packs, target: EditTarget) {
        reached!("client.stream_packed");
        self.awaiting = Awaiting::Pack;
        let data = concatenate(core::mem::take(&mut self.unsent).into());
        let edits = Vec::from([FileEdit::CloseStream { term: self.to.term }, FileEdit::Append { data }]);
        let requester = Requester { call: self.internal_call(), identity: self.to.identity.clone() };
        packs.on_edit(env, requester, target, edits);
    }

    fn release(&mut self, env: &mut PackEnv<'_>) {
        self.awaiting = Awaiting::Release;
        env.appenders.remove(self.to.appender, env.timers);
        if matches!(self.error, Some(ClientError::Timeout(_))) {
            // The outage may last, and the caller has waited for one timeout already.
            self.complete_close(&mut env.cx);
        }
        let body = MasterRequest::CloseStream { file: self.to.file, term: self.to.term };
        env.cx.request_as(self.to.identity.clone(), body, Origin::Stream(self.to.handle));
    }

    pub(super) fn appender(&self) -> HandleId {
        self.to.appender
    }
}
