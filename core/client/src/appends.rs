//! Creates appenders and followers, and routes responses and chunkserver messages to them.

use alloc::sync::Arc;

use super::action::{Context, Origin};
use super::appender::{Appender, Target};
use super::follower::{Follower, Tail};
use super::machine::{Client, Fx, unexpected};
use super::reader::ReadCall;
use super::reader::sources::Sources;
use super::timers::Sleeper;
use super::{AppendMode, ClientResponse};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, ChunkId, ChunkVersion, ExclusiveWriter, HandleId, Peer, WriterId};
use cairn_core_types::message::{AppendMessage, FileKind, FileStatus, Identity, MasterReply, MasterRequest};
use cairn_core_types::time::Time;

impl Client {
    /// Handles [`super::ClientRequest::OpenAppend`].
    pub(super) fn on_open_append(
        &mut self,
        now: Time,
        call: CallId,
        identity: Arc<Identity>,
        (path, mode): (alloc::string::String, AppendMode),
        fx: &mut Fx,
    ) {
        let then = Origin::OpenAppend { call, identity: identity.clone(), exclusive: mode.exclusive };
        let body = match mode.create {
            Some((mode, options)) => {
                let options = self.options(options);
                MasterRequest::CreateFile { path, mode, options }
            }
            None => MasterRequest::Stat { path },
        };
        self.ask(now, identity, body, then, fx);
    }

    /// Handles the response to the lookup or creation of the file to append to.
    pub(super) fn on_append_target(
        &mut self,
        now: Time,
        call: CallId,
        identity: Arc<Identity>,
        exclusive: bool,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        let status = match result {
            Ok(MasterReply::Status(status)) if status.directory => {
                Err(ClientError::Master(MasterError::IsADirectory(status.path)))
            }
            Ok(MasterReply::Status(status)) if status.kind != FileKind::Regular => {
                let text = alloc::format!("{:?} is a link, a device, a pipe or a socket", status.path);
                Err(ClientError::Master(MasterError::InvalidArgument(text)))
            }
            Ok(MasterReply::Status(status)) => Ok(status),
            Ok(reply) => Err(unexpected("opening a file for append", &reply)),
            Err(error) => Err(error),
        };
        match status {
            Ok(status) if exclusive => {
                let file = if status.node.0 == 0 { status.id } else { status.node };
                let body = MasterRequest::TakeTail { file };
                let then = Origin::Take { call, identity: identity.clone(), status: status.into() };
                self.ask(now, identity, body, then, fx);
            }
            Ok(status) => self.add_appender(now, call, identity, &status, ExclusiveWriter::NONE, fx),
            Err(error) => fx.reply(call, Err(error)),
        }
    }

    /// Handles the response to a request for exclusive access.
    pub(super) fn on_taken(
        &mut self,
        now: Time,
        call: CallId,
        (identity, status): (Arc<Identity>, &FileStatus),
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        match result {
            Ok(MasterReply::Taken(term)) => self.add_appender(now, call, identity, status, term, fx),
            Ok(reply) => fx.reply(call, Err(unexpected("a request for exclusive access", &reply))),
            Err(error) => fx.reply(call, Err(error)),
        }
    }

    fn add_appender(
        &mut self,
        now: Time,
        call: CallId,
        identity: Arc<Identity>,
        status: &FileStatus,
        term: ExclusiveWriter,
        fx: &mut Fx,
    ) {
        let handle = self.next_handle();
        let (file, length) = (status.id, status.length);
        // Use the node id, because an edit by another client changes the content id.
        let node = if status.node.0 == 0 { file } else { status.node };
        let target = Target {
            handle,
            path: Arc::from(status.path.as_str()),
            file: node,
            term,
            writer: WriterId(self.rng.u64() | 1),
            chunk_bytes: status.chunk_bytes,
        };
        let is_exclusive = term != ExclusiveWriter::NONE;
        let appender = Appender::new(target, identity, is_exclusive.then_some(call), now);
        self.appenders.insert(handle, appender);
        if !is_exclusive {
            fx.reply(call, Ok(ClientResponse::Appending { handle, file, length, term: term.0 }));
        }
        self.with_appender(now, handle, fx, |appender, cx| appender.pump(cx));
    }

    pub(super) fn with_appender(
        &mut self,
        now: Time,
        handle: HandleId,
        fx: &mut Fx,
        run: impl FnOnce(&mut Appender, &mut Context<'_>),
    ) -> bool {
        let Some(appender) = self.appenders.get_mut(&handle) else { return false };
        let mut cx = Context::new(now, &self.config, &mut self.rng, &appender.identity);
        run(appender, &mut cx);
        let wanted = cx.out;
        self.perform(now, wanted, fx);
        let Some(appender) = self.appenders.get(&handle) else { return true };
        if appender.gone {
            self.appenders.remove(&handle);
            self.timers.set(Sleeper::Appender(handle), None);
        } else {
            self.timers.set(Sleeper::Appender(handle), appender.next_wake(&self.config));
        }
        true
    }

    /// Routes a chunkserver's message about a tail to the appenders that it concerns.
    pub(super) fn on_tail_message(
        &mut self,
        now: Time,
        from: &Peer,
        (chunk, version): (ChunkId, ChunkVersion),
        message: &AppendMessage,
        fx: &mut Fx,
    ) {
        let to = match message {
            AppendMessage::Placed { mark, .. } => Some(mark.writer),
            AppendMessage::Declined { writer, .. } => Some(*writer),
            _ => None,
        };
        let concerns =
            |a: &Appender| a.is_at(chunk, version, from) && to.is_none_or(|writer| writer == a.target.writer);
        let handles: alloc::vec::Vec<HandleId> =
            self.appenders.iter().filter(|(_, a)| concerns(a)).map(|(handle, _)| *handle).collect();
        for handle in handles {
            self.with_appender(now, handle, fx, |appender, cx| match message {
                AppendMessage::Placed { mark, .. } => appender.on_placed(cx, *mark),
                AppendMessage::Declined { number, error, .. } => appender.on_declined(cx, *number, error),
                AppendMessage::Failed { server, error, .. } => appender.on_failed(cx, *server, error),
                _ => {}
            });
        }
    }

    /// Handles [`super::ClientRequest::Follow`].
    pub(super) fn on_follow(
        &mut self,
        now: Time,
        call: CallId,
        handle: HandleId,
        range: (u64, u32),
        fx: &mut Fx,
    ) -> bool {
        let Some(reader) = self.readers.get(&handle) else { return false };
        let (identity, file) = (reader.identity.clone(), (reader.path.clone(), reader.file));
        let follower = Follower::new((call, handle), identity, file, range, reader.tail.clone(), now);
        self.followers.insert(call, follower);
        self.with_follower(now, call, fx, |follower, cx, sources| follower.pump(cx, sources));
        true
    }

    /// Handles the locations of a followed file. If data is already available, the follower becomes an
    /// ordinary read.
    pub(super) fn on_follow_located(
        &mut self,
        now: Time,
        call: CallId,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        let mut found = None;
        self.with_follower(now, call, fx, |follower, cx, sources| {
            found = follower.on_located(cx, sources, result);
        });
        let Some(plan) = found else { return };
        let Some(follower) = self.followers.remove(&call) else { return };
        self.timers.set(Sleeper::Follower(call), None);
        let range = follower.range(plan.length);
        // A follower that has caught up must not need the master for its next call.
        if let Some(reader) = self.readers.get_mut(&follower.handle).filter(|_| range.end == plan.length) {
            reader.tail = Tail::of(&plan, now);
        }
        let read = follower.into_read(range, now);
        self.sources.cache.insert(plan);
        self.reads.insert(call, read);
        self.with_read(now, call, fx, |read: &mut ReadCall, cx, sources| read.pump(cx, sources));
    }

    pub(super) fn with_follower(
        &mut self,
        now: Time,
        call: CallId,
        fx: &mut Fx,
        run: impl FnOnce(&mut Follower, &mut Context<'_>, &mut Sources),
    ) {
        let Some(follower) = self.followers.get_mut(&call) else { return };
        let mut cx = Context::new(now, &self.config, &mut self.rng, &follower.identity);
        run(follower, &mut cx, &mut self.sources);
        let wanted = cx.out;
        self.perform(now, wanted, fx);
        let Some(follower) = self.followers.get(&call) else { return };
        if follower.gone {
            if let Some(reader) = self.readers.get_mut(&follower.handle) {
                reader.tail = follower.tail.clone();
            }
            self.followers.remove(&call);
            self.timers.set(Sleeper::Follower(call), None);
        } else {
            self.timers.set(Sleeper::Follower(call), follower.next_wake());
        }
    }

    /// Cancels the followers of a file that is being closed.
    pub(super) fn cancel_followers(&mut self, now: Time, handle: HandleId, fx: &mut Fx) {
        let calls: alloc::vec::Vec<CallId> =
            self.followers.iter().filter(|(_, f)| f.handle == handle).map(|(call, _)| *call).collect();
        for call in calls {
            self.with_follower(now, call, fx, |follower, cx, sources| follower.cancel(cx, sources));
        }
    }
}
