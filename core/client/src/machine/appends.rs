//! Creates appenders and followers, and routes responses and chunkserver messages to them.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Client, ClientEffects};
use crate::action::{Context, Origin, Requester, unexpected};
use crate::appender::{Appender, Target};
use crate::follower::{Follower, Tail};
use crate::handles::BadHandle;
use crate::reader::sources::Sources;
use crate::reader::{ByteRange, ReadCall};
use crate::timers::TimerOwner;
use crate::{AppendMode, ClientResponse};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, ChunkVersion, ExclusiveWriter, HandleId, Peer, WriterId};
use cairn_core_types::message::{AppendMessage, FileKind, FileStatus, MasterReply, MasterRequest};

impl Client {
    /// Handles [`crate::ClientRequest::OpenAppend`].
    pub(super) fn on_open_append(
        &mut self,
        requester: Requester,
        path: String,
        mode: AppendMode,
        effects: &mut ClientEffects,
    ) {
        let identity = requester.identity.clone();
        let origin = Origin::OpenAppend { requester, exclusive: mode.exclusive };
        let body = match mode.create {
            Some((mode, options)) => {
                let options = self.options(options);
                MasterRequest::CreateFile { path, mode, options }
            }
            None => MasterRequest::Stat { path },
        };
        self.request_master(identity, body, origin, effects);
    }

    /// Handles the response to the lookup or creation of the file to append to.
    pub(super) fn on_append_target(
        &mut self,
        requester: Requester,
        exclusive: bool,
        result: Result<MasterReply, ClientError>,
        effects: &mut ClientEffects,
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
                let file = status.node.non_zero().unwrap_or(status.id);
                let body = MasterRequest::TakeTail { file };
                self.request_master(
                    requester.identity.clone(),
                    body,
                    Origin::TakeTail { requester, status: status.into() },
                    effects,
                );
            }
            Ok(status) => self.add_appender(requester, &status, ExclusiveWriter::NONE, effects),
            Err(error) => effects.reply(requester.call, Err(error)),
        }
    }

    /// Handles the response to a request for exclusive access.
    pub(super) fn on_tail_taken(
        &mut self,
        requester: Requester,
        status: &FileStatus,
        result: Result<MasterReply, ClientError>,
        effects: &mut ClientEffects,
    ) {
        let call = requester.call;
        match result {
            Ok(MasterReply::Taken(term)) => self.add_appender(requester, status, term, effects),
            Ok(reply) => effects.reply(call, Err(unexpected("a request for exclusive access", &reply))),
            Err(error) => effects.reply(call, Err(error)),
        }
    }

    fn add_appender(
        &mut self,
        requester: Requester,
        status: &FileStatus,
        term: ExclusiveWriter,
        effects: &mut ClientEffects,
    ) {
        let Requester { call, identity } = requester;
        let handle = self.handles.allocate();
        let FileStatus { id: file, length, .. } = *status;
        // Use the node id, because an edit by another client changes the content id.
        let node = status.node.non_zero().unwrap_or(file);
        let target = Target {
            handle,
            path: Arc::from(status.path.as_str()),
            file: node,
            term,
            writer: WriterId(self.rng.u64() | 1),
            chunk_bytes: status.chunk_bytes,
        };
        let is_exclusive = term != ExclusiveWriter::NONE;
        let appender = Appender::new(target, identity, is_exclusive.then_some(call), self.now);
        self.appenders.add(appender);
        if !is_exclusive {
            effects.reply(call, Ok(ClientResponse::Appending { handle, file, length, term: term.0 }));
        }
        _ = self.with_appender(handle, effects, |appender, cx| appender.pump(cx));
    }

    pub(super) fn with_appender(
        &mut self,
        handle: HandleId,
        effects: &mut ClientEffects,
        run: impl FnOnce(&mut Appender, &mut Context<'_>),
    ) -> Result<(), BadHandle> {
        let mut cx = Context::new(self.now, &self.config, &mut self.rng, &self.identity);
        self.appenders.run(&mut cx, handle, run)?;
        let actions = cx.actions;
        self.perform(actions, effects);
        self.appenders.reschedule(handle, &self.config, &mut self.timers);
        Ok(())
    }

    /// Routes a chunkserver's message about a tail to the appenders that it concerns.
    pub(super) fn on_tail_message(
        &mut self,
        from: &Peer,
        version: ChunkVersion,
        message: &AppendMessage,
        effects: &mut ClientEffects,
    ) {
        let is_concerned = |appender: &Appender| appender.is_from_primary_of(message.chunk(), version, from);
        let handles = match message {
            AppendMessage::Placed { mark, .. } => self.appenders.handles_of(mark.writer, is_concerned),
            AppendMessage::Declined { writer, .. } => self.appenders.handles_of(*writer, is_concerned),
            _ => self.appenders.handles_where(is_concerned),
        };
        for handle in handles {
            _ = self.with_appender(handle, effects, |appender, cx| match message {
                AppendMessage::Placed { mark, .. } => appender.on_placed(cx, *mark),
                AppendMessage::Declined { number, error, .. } => appender.on_declined(cx, *number, error),
                AppendMessage::Failed { server, error, .. } => appender.on_failed(cx, *server, error),
                _ => {}
            });
        }
    }

    /// Handles [`crate::ClientRequest::Follow`].
    pub(super) fn on_follow(
        &mut self,
        call: CallId,
        handle: HandleId,
        range: ByteRange,
        effects: &mut ClientEffects,
    ) -> Result<(), BadHandle> {
        let reader = self.readers.get(&handle).ok_or(BadHandle)?;
        let follower = Follower::new(call, handle, reader, range, self.now);
        self.followers.insert(call, follower);
        self.with_follower(call, effects, |follower, cx, sources| follower.pump(cx, sources));
        Ok(())
    }

    /// Handles the locations of a followed file. If data is already available, the follower becomes an
    /// ordinary read.
    pub(super) fn on_follow_located(
        &mut self,
        call: CallId,
        result: Result<MasterReply, ClientError>,
        effects: &mut ClientEffects,
    ) {
        let mut readable_plan = None;
        self.with_follower(call, effects, |follower, cx, sources| {
            readable_plan = follower.on_located(cx, sources, result);
        });
        let Some(plan) = readable_plan else { return };
        let Some(follower) = self.followers.remove(&call) else { return };
        self.timers.set(TimerOwner::Follower(call), None);
        let range = follower.range(plan.length);
        // A follower that has caught up must not need the master for its next call.
        if range.end == plan.length
            && let Some(reader) = self.readers.get_mut(&follower.handle)
        {
            reader.tail = Tail::of(&plan, self.now);
        }
        let read = follower.into_read(range, self.now);
        self.sources.cache.insert(plan);
        self.reads.insert(call, read);
        self.with_read(call, effects, |read: &mut ReadCall, cx, sources| read.pump(cx, sources));
    }

    pub(super) fn with_follower(
        &mut self,
        call: CallId,
        effects: &mut ClientEffects,
        run: impl FnOnce(&mut Follower, &mut Context<'_>, &mut Sources),
    ) {
        let Some(follower) = self.followers.get_mut(&call) else { return };
        let mut cx = Context::new(self.now, &self.config, &mut self.rng, &follower.identity);
        run(follower, &mut cx, &mut self.sources);
        let actions = cx.actions;
        self.perform(actions, effects);
        let Some(follower) = self.followers.get(&call) else { return };
        if follower.is_finished {
            if let Some(reader) = self.readers.get_mut(&follower.handle) {
                reader.tail = follower.tail.clone();
            }
            self.followers.remove(&call);
            self.timers.set(TimerOwner::Follower(call), None);
        } else {
            self.timers.set(TimerOwner::Follower(call), follower.next_wake());
        }
    }

    /// Cancels the followers of a file that is being closed.
    pub(super) fn cancel_followers(&mut self, handle: HandleId, effects: &mut ClientEffects) {
        let calls: Vec<CallId> = self
            .followers
            .iter()
            .filter(|(_, follower)| follower.handle == handle)
            .map(|(call, _)| *call)
            .collect();
        for call in calls {
            self.with_follower(call, effects, |follower, cx, sources| follower.cancel(cx, sources));
        }
    }
}
