//! Streams: files with one writer, whose flushed data is visible at once. This module acquires their leases.

mod sessions;
mod stream;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use self::sessions::Sessions;
pub(crate) use self::stream::Stream;
use self::stream::{Awaiting, Destination, Ending, internal_call};
use crate::action::{Context, Origin, Requester, unexpected};
use crate::appender::{Appender, Target};
use crate::edits::{EditTarget, PackEnv, Packs, TargetFile};
use crate::handles::BadHandle;
use crate::{ClientResponse, call_ids};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, Durability, ExclusiveWriter, HandleId, WriterId};
use cairn_core_types::message::{FileStatus, MasterReply, MasterRequest, StorageOptions, StreamOpening};
use cairn_core_types::reached;

/// The arguments of [`crate::ClientRequest::OpenStream`].
#[derive(Debug)]
pub(crate) struct NewStream {
    pub(crate) path: String,
    pub(crate) opening: StreamOpening,
    pub(crate) mode: u16,
    pub(crate) options: StorageOptions,
}

/// A stream that waits for its session or its lease.
#[derive(Debug)]
struct Opening {
    requester: Requester,
    new: NewStream,
    term: ExclusiveWriter,
    session: u64,
    is_requested: bool,
    /// It joined a session that existed already, and which may have expired unnoticed.
    may_retry: bool,
}

#[derive(Debug)]
struct OpenStream {
    stream: Stream,
    session: u64,
}

/// All streams of a client.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    opening: BTreeMap<HandleId, Opening>,
    open: BTreeMap<HandleId, OpenStream>,
    sessions: Sessions,
}

impl Streams {
    pub(crate) fn len(&self) -> usize {
        self.opening.len() + self.open.len()
    }

    pub(crate) fn session_count(&self) -> usize {
        self.sessions.len()
    }

    pub(crate) fn contains(&self, handle: HandleId) -> bool {
        self.open.contains_key(&handle)
    }

    /// Returns the stream that has made this call, if it is an internal one.
    pub(crate) fn caller_of(call: CallId) -> Option<HandleId> {
        call_ids::STREAMS.contains(&call.0).then(|| HandleId(call.0 - call_ids::STREAMS.start))
    }

    pub(crate) fn on_open(&mut self, env: &mut PackEnv<'_>, requester: Requester, new: NewStream) {
        let session = self.sessions.join(env, &requester.identity);
        let term = ExclusiveWriter(env.cx.rng.u64() | ExclusiveWriter::STREAM.0);
        let may_retry = self.sessions.holder(session).is_some();
        let handle = env.handles.allocate();
        self.opening
            .insert(handle, Opening { requester, new, term, session, is_requested: false, may_retry });
        self.request_lease(&mut env.cx, handle);
    }

    fn request_lease(&mut self, cx: &mut Context<'_>, handle: HandleId) {
        let Some(entry) = self.opening.get_mut(&handle).filter(|entry| !entry.is_requested) else { return };
        let Some(holder) = self.sessions.holder(entry.session) else { return };
        entry.is_requested = true;
        let NewStream { ref path, opening, mode, options } = entry.new;
        let term = entry.term;
        let body = MasterRequest::OpenStream { path: path.clone(), opening, mode, options, holder, term };
        cx.request_as(entry.requester.identity.clone(), body, Origin::Stream(handle));
    }

    pub(crate) fn on_session_response(
        &mut self,
        env: &mut PackEnv<'_>,
        session: u64,
        result: Result<MasterReply, ClientError>,
    ) {
        let outcome = self.sessions.on_response(env, session, result);
        let members = self.opening.iter().filter(|(_, entry)| entry.session == session);
        for handle in members.map(|(handle, _)| *handle).collect::<Vec<_>>() {
            match &outcome {
                Ok(()) => self.request_lease(&mut env.cx, handle),
                Err(error) => {
                    let entry = self.opening.remove(&handle);
                    entry
                        .into_iter()
                        .for_each(|entry| env.cx.reply(entry.requester.call, Err(error.clone())));
                }
            }
        }
    }

    pub(crate) fn on_session_due(&mut self, env: &mut PackEnv<'_>, session: u64) {
        self.sessions.on_due(env, session);
    }

    /// Handles the response to [`MasterRequest::OpenStream`] or [`MasterRequest::CloseStream`].
    pub(crate) fn on_response(
        &mut self,
        env: &mut PackEnv<'_>,
        packs: &mut Packs,
        handle: HandleId,
        result: Result<MasterReply, ClientError>,
    ) {
        let Some(entry) = self.opening.remove(&handle) else {
            _ = self.run(env, packs, handle, |stream, cx| stream.on_released(cx, result));
            return;
        };
        let error = match result {
            Ok(MasterReply::Status(status)) => return self.add(env, handle, entry, status),
            Ok(reply) => unexpected("opening a stream", &reply),
            Err(error) => error,
        };
        let has_expired = matches!(error, ClientError::Master(MasterError::UploadGone(_)));
        let may_have_lease = matches!(error, ClientError::Timeout(_));
        if has_expired || may_have_lease {
            self.sessions.retire(entry.session);
        }
        self.sessions.leave(env, entry.session);
        if has_expired && entry.may_retry {
            reached!("client.stream_session_replaced");
            return self.on_open(env, entry.requester, entry.new);
        }
        env.cx.reply(entry.requester.call, Err(error));
    }

    fn add(&mut self, env: &mut PackEnv<'_>, handle: HandleId, entry: Opening, status: FileStatus) {
        let Opening { requester: Requester { call, identity }, new, term, session, .. } = entry;
        let file = status.node;
        let appender = env.handles.allocate();
        let writer = WriterId(env.cx.rng.u64() | 1);
        let path = new.path.as_str().into();
        let target = Target { handle: appender, path, file, term, writer, chunk_bytes: status.chunk_bytes };
        // Opening a tail of its own seals that of the earlier writer.
        let length_call = status.growing.then_some(internal_call(handle));
        env.appenders.add(Appender::new(target, identity.clone(), length_call, env.cx.now));
        env.with_appender(appender, Appender::pump);

        let options = StorageOptions {
            replication: status.replication,
            quorum: new.options.quorum.min(status.replication),
            chunk_bytes: env.cx.config.chunk_bytes,
            durability: Durability::Sync,
        };
        let may_pack = !status.growing && new.options.durability == Durability::Sync;
        let pack = may_pack.then_some(EditTarget {
            file: TargetFile::Existing(file),
            options,
            key: status.pack_key,
        });
        let to = Destination { handle, identity, path: new.path, file, term, appender, pack };
        let length = status.length;
        let awaiting = if status.growing {
            reached!("client.stream_follows_open_tail");
            Awaiting::Length { call, status }
        } else {
            env.cx.reply(call, Ok(ClientResponse::Streaming { handle, status }));
            Awaiting::Nothing
        };
        self.open.insert(handle, OpenStream { stream: Stream::new(to, length, awaiting), session });
    }

    /// Runs one step of an open stream, and removes the stream if that has ended it.
    pub(crate) fn run(
        &mut self,
        env: &mut PackEnv<'_>,
        packs: &mut Packs,
        handle: HandleId,
        step: impl FnOnce(&mut Stream, &mut Context<'_>),
    ) -> Result<(), BadHandle> {
        let OpenStream { stream, session } = self.open.get_mut(&handle).ok_or(BadHandle)?;
        step(stream, &mut env.cx);
        stream.pump(env, packs);
        if let Some(ending) = stream.ending {
            env.appenders.remove(stream.appender(), env.timers);
            if ending == Ending::Unconfirmed {
                self.sessions.retire(*session);
            }
            self.sessions.leave(env, *session);
            self.open.remove(&handle);
        }
        Ok(())
    }
}
