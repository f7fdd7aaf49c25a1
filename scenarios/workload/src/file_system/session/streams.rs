//! Writes a stream while others work, and checks its lease: it keeps other writers out, outlasts changes of
//! names and permissions, and leaves a fixed length with every flushed byte when it ends.

use bytes::Bytes;
use cairn_core::client::{Caller, ClientRequest, ClientResponse};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::{ExclusiveWriter, FileId, HandleId};
use cairn_core::message::{FileStatus, MasterReply, MasterRequest, StreamOpening, VersioningAction};
use cairn_core::time::Span;

use super::library::creation_mode;
use super::{Checked, Library, Workspace, violation};
use crate::appending::join_all;
use crate::content::Content;
use crate::file_system::call::BUCKET_PREFIX;
use crate::file_system::environment::{Failure, Pending};
use crate::file_system::model::rights::SET_ID;
use crate::file_system::model::{NodeId, parent};
use crate::file_system::{Attempt, Call, EditStep, Interface};
use crate::operation::Outcome;
use crate::perform::{RequestResult, master, status, unexpected};

/// Some streams idle for this long, as logs do, so that faults find their leases held.
const IDLE_TIME: Span = Span::from_ms(500);

/// An open stream. The model has its file up to `known_length`.
struct Writer<'a> {
    user: Library,
    attempt: &'a Attempt,
    path: &'a str,
    handle: HandleId,
    file: FileId,
    node: NodeId,
    known_length: u64,
    /// What was written after that.
    pending: Vec<u8>,
}

impl Writer<'_> {
    async fn write(&mut self, data: Bytes) -> RequestResult<()> {
        self.pending.extend_from_slice(&data);
        self.user.call(ClientRequest::Write { handle: self.handle, data }).await.map(drop)
    }

    async fn flush(&self) -> RequestResult<()> {
        self.user.call(ClientRequest::Flush { handle: self.handle }).await.map(drop)
    }

    async fn close(&self) -> RequestResult<()> {
        self.user.call(ClientRequest::Close { handle: self.handle }).await.map(drop)
    }
}

/// Returns an attempt in a form whose result does not depend on a lease, which the model lacks.
fn beside_lease(attempt: &Attempt) -> Option<Attempt> {
    use Call::*;
    let is_independent = matches!(
        attempt.call,
        Store { .. }
            | Concat { .. }
            | Make { .. }
            | Unlink { .. }
            | Delete { .. }
            | Move { .. }
            | Rename { .. }
            | Exchange { .. }
            | Mode { .. }
            | Snapshot { .. }
            | Quota { .. }
            | Class { .. }
            | Clean { .. }
            | Look
    );
    // Such a call enables versioning if there is no bucket yet.
    let needs_bucket = attempt.call.paths().iter().any(|path| path.starts_with(BUCKET_PREFIX));
    // An even variant names files by path.
    let mut other =
        Attempt { interface: Interface::Library, variant: attempt.variant & !1, ..attempt.clone() };
    if let Mode { mode, .. } = &mut other.call {
        // The next write clears these bits only if it goes to a new tail.
        *mode &= !SET_ID;
    }
    (is_independent && !needs_bucket).then_some(other)
}

/// Fences the writer of a file. Returns its final attributes, unless it was deleted.
async fn recover(root: &Library, file: FileId) -> RequestResult<Option<FileStatus>> {
    let close =
        async || match master(root, MasterRequest::CloseStream { file, term: ExclusiveWriter::NONE }).await {
            Ok(MasterReply::Status(status)) => Ok(Some(status)),
            Ok(MasterReply::Done) | Err(ClientError::Master(MasterError::NotFound(_))) => Ok(None),
            Ok(other) => Err(unexpected("CloseStream", &other)),
            Err(error) => Err(error),
        };
    match close().await? {
        Some(status) if status.growing => close().await,
        closed => Ok(closed),
    }
}

impl Workspace {
    pub(super) async fn stream(&mut self, attempt: &Attempt) -> Checked<Outcome> {
        let Call::Stream { path, opening, .. } = &attempt.call else { unreachable!("it is a stream") };
        let user = self.library(attempt);
        let mut prediction = self.state.predict(attempt);
        let (handle, status) = match user.call(self.open_request(attempt, path, *opening)).await {
            Ok(ClientResponse::Streaming { handle, status }) => (handle, status),
            Ok(other) => return violation(path, format!("the response to `OpenStream` is {other:?}")),
            Err(error) => {
                // To learn the length of such a file, the stream opens a tail, which can fail in many ways.
                let may_open_tail = *opening == StreamOpening::Append
                    && self.state.node(path).is_some_and(|node| node.may_have_tail());
                return match Failure::of_change(error.clone()) {
                    Failure::Refused(MasterError::Taken { term: 0, .. }) if may_open_tail => {
                        self.discard(&error)
                    }
                    failure @ (Failure::Refused(_) | Failure::Violation(_)) => {
                        self.judge(attempt, prediction, Err(failure))
                    }
                    _ if may_open_tail => self.discard(&error),
                    failure => self.judge(attempt, prediction, Err(failure)),
                };
            }
        };
        if let Some(opened) = prediction.succeeded.as_mut().filter(|_| status.growing) {
            opened.id(path).into_iter().for_each(|node| opened.extend_stream(&attempt.identity(), node, &[]));
        }
        let checked = async {
            self.judge(attempt, prediction, Ok(None))?;
            let node = self.state.id(path).expect("the stream has a file");
            let known_length = self.state.node(path).map_or(0, |node| node.length());
            if status.length != known_length {
                return violation(
                    path,
                    format!("it has {known_length} bytes, but was opened with {}", status.length),
                );
            }
            let file = status.node;
            let writer = Writer {
                user: user.clone(),
                attempt,
                path,
                handle,
                file,
                node,
                known_length,
                pending: Vec::new(),
            };
            self.write_stream(writer).await
        };
        let outcome = checked.await;
        if outcome.is_err() {
            // The handle is gone if the stream was closed.
            let _ = user.call(ClientRequest::Abort { handle }).await;
        }
        outcome
    }

    fn open_request(&self, attempt: &Attempt, path: &str, opening: StreamOpening) -> ClientRequest {
        let options = self.storage.options();
        ClientRequest::OpenStream {
            path: self.absolute(path),
            opening,
            mode: creation_mode(attempt),
            options,
        }
    }

    async fn write_stream(&mut self, mut writer: Writer<'_>) -> Checked<Outcome> {
        let Call::Stream { pieces: [first, second], flushes, is_fenced, .. } = writer.attempt.call else {
            unreachable!("it is a stream")
        };
        let others = Vec::from_iter(writer.attempt.meanwhile.iter().filter_map(beside_lease));
        if let Err(error) = writer.write(first.all()).await {
            return self.settle_stream(writer, error).await;
        }
        if flushes || !others.is_empty() {
            if let Err(error) = writer.flush().await {
                return self.settle_stream(writer, error).await;
            }
            self.record_pending(&mut writer);
            if writer.attempt.variant.is_multiple_of(7) {
                self.environment.sleep(IDLE_TIME).await;
            }
            self.check_exclusion(&writer).await?;
            self.check_mount_is_excluded(&writer).await?;
            self.check_versioning_is_excluded(&writer).await?;
            self.run_meanwhile_to_known_state(&others).await?;
        }
        if self.state.names_of(writer.node).next().is_none() {
            // A flush may still succeed, and the trash must then have its bytes.
            let is_flushed = writer.write(second.all()).await.is_ok() && writer.flush().await.is_ok();
            if is_flushed {
                self.record_pending(&mut writer);
            } else {
                self.state.trash.forget();
                writer.pending.clear();
                self.end_all_leases().await?;
            }
            return match writer.close().await {
                Ok(()) => violation(writer.path, "its stream was closed without an error after its deletion"),
                Err(error) => self.settle_stream(writer, error).await,
            };
        }
        if let Err(error) = writer.write(second.all()).await {
            return self.settle_stream(writer, error).await;
        }
        if is_fenced {
            return self.fence(writer).await;
        }
        if let Err(error) = writer.close().await {
            return self.settle_stream(writer, error).await;
        }
        self.record_pending(&mut writer);
        self.state.close_stream(writer.node);
        Ok(Outcome::Done)
    }

    fn record_pending(&mut self, writer: &mut Writer<'_>) {
        self.state.extend_stream(&writer.attempt.identity(), writer.node, &writer.pending);
        writer.known_length += std::mem::take(&mut writer.pending).len() as u64;
    }

    /// Another client sees the flushed length, and can become a writer only if the lease has expired.
    async fn check_exclusion(&self, writer: &Writer<'_>) -> Checked {
        let root = &self.root();
        let open = self.open_request(writer.attempt, writer.path, StreamOpening::Append);
        let stat = MasterRequest::StatFile { file: writer.file };
        match status(root, "StatFile", stat).await {
            Ok(status) if status.length != writer.known_length => violation(
                writer.path,
                format!("{} bytes are flushed, but it has {}", writer.known_length, status.length),
            ),
            Ok(_) if writer.attempt.variant.is_multiple_of(2) => match root.call(open).await {
                Err(ClientError::Master(MasterError::Taken { term: 1.., .. })) => Ok(()),
                Ok(ClientResponse::Streaming { handle, .. }) => {
                    let _ = root.call(ClientRequest::Close { handle }).await;
                    match writer.close().await {
                        Ok(()) => violation(writer.path, "it has had two streams at once"),
                        Err(error) => self.discard(&error),
                    }
                }
                Ok(other) => violation(writer.path, format!("the response to `OpenStream` is {other:?}")),
                Err(error) => self.discard(&error),
            },
            _ => Ok(()),
        }
    }

    /// A mount learns from `write` or `close` that it cannot write to the file, unless the lease has expired.
    async fn check_mount_is_excluded(&self, writer: &Writer<'_>) -> Checked {
        let Some(other) = writer.attempt.meanwhile.iter().find(|other| other.is_native()) else {
            return Ok(());
        };
        let steps =
            vec![EditStep::Write { at: other.variant.into(), content: Content { number: 1, length: 9 } }];
        let edit = Attempt::by("root", Call::Edit { file: writer.path.into(), steps });
        let edit = Attempt { host: other.host, interface: other.interface, ..edit };
        // Linux removes a capability before it tries the write.
        let is_plain = self.state.node(writer.path).is_some_and(|node| node.xattrs.is_empty());
        let Some(call) = self.native_call(&edit).filter(|_| is_plain) else { return Ok(()) };
        match self.send_native(&edit, &call).await? {
            Err(Failure::Refused(_) | Failure::NoEffect(_)) => Ok(()),
            Err(Failure::Interrupted(error) | Failure::Unknown(error)) => self.discard(&error),
            Err(Failure::Violation(text)) => violation(writer.path, text),
            Ok(_) | Err(Failure::OverQuota(_)) => match writer.close().await {
                Ok(()) => {
                    violation(writer.path, "a mount's write was admitted in spite of the stream's lease")
                }
                Err(error) => self.discard(&error),
            },
        }
    }

    /// The file's directory cannot become a versioned bucket, unless the lease has expired.
    async fn check_versioning_is_excluded(&self, writer: &Writer<'_>) -> Checked {
        let is_wanted = |other: &Attempt| matches!(other.call, Call::Versioning { .. });
        if !self.has_latest_level || !writer.attempt.meanwhile.iter().any(is_wanted) {
            return Ok(());
        }
        let path = self.absolute(parent(writer.path));
        match master(&self.root(), MasterRequest::SetVersioning { path, action: VersioningAction::Enable })
            .await
        {
            Err(error) if matches!(Failure::of_change(error.clone()), Failure::Refused(_)) => Ok(()),
            Err(error) => self.discard(&error),
            Ok(_) => match writer.close().await {
                Ok(()) => {
                    violation(writer.path, "its directory has become a versioned bucket under its stream")
                }
                Err(error) => self.discard(&error),
            },
        }
    }

    /// Recovers the lease during a flush. The writer must not get any further.
    async fn fence(&mut self, mut writer: Writer<'_>) -> Checked<Outcome> {
        let root = self.root();
        let flush: Pending<'_, _> = Box::pin(async { writer.flush().await.map(|()| None) });
        let recovery: Pending<'_, _> = Box::pin(recover(&root, writer.file));
        let [flushed, recovered] =
            <[_; 2]>::try_from(join_all([flush, recovery].into_iter()).await).expect("two calls");
        if flushed.is_ok() {
            self.record_pending(&mut writer);
        }
        let recovered = match recovered {
            Ok(recovered) => recovered.map(|status| status.length),
            Err(error) => return self.settle_stream(writer, error).await,
        };
        let late = ClientRequest::Write { handle: writer.handle, data: Bytes::from_static(b"late") };
        let _ = writer.user.call(late).await;
        let result = if writer.attempt.variant.is_multiple_of(2) {
            writer.flush().await
        } else {
            writer.close().await
        };
        let Err(error) = result else { return violation(writer.path, "its stream works after a recovery") };
        let node = writer.node;
        let path = writer.path;
        let outcome = self.settle_stream(writer, error).await?;
        let length =
            self.state.names_of(node).next().and_then(|name| self.state.node(name)).map(|node| node.length());
        if length != recovered {
            return violation(path, format!("it was recovered with {recovered:?} bytes, but has {length:?}"));
        }
        Ok(outcome)
    }

    /// Ends a stream that has failed, and learns how much of its pending data the file has.
    async fn settle_stream(&mut self, mut writer: Writer<'_>, error: ClientError) -> Checked<Outcome> {
        self.environment.note(&format_args!("{}: the stream has failed: {error}", self.top));
        match Failure::of_change(error.clone()) {
            Failure::Violation(text) => return violation(writer.path, text),
            Failure::OverQuota(_) if !self.state.has_quotas() => return violation(writer.path, &error),
            _ if matches!(error, ClientError::LengthDiffers { .. }) => return violation(writer.path, &error),
            _ => {}
        }
        let _ = writer.user.call(ClientRequest::Abort { handle: writer.handle }).await;
        let recovered = match recover(&self.root(), writer.file).await {
            Ok(Some(status)) => status,
            Ok(None) if writer.pending.is_empty() => return Ok(Outcome::Failed(error)),
            Ok(None) => return violation(writer.path, "the file of a stream has vanished"),
            Err(error) => return self.discard(&error),
        };
        let stored = recovered.length.checked_sub(writer.known_length).map(|stored| stored as usize);
        let Some(stored) = stored.filter(|stored| *stored <= writer.pending.len()) else {
            let text = format!(
                "{} bytes are flushed and {} more written, but it has {}",
                writer.known_length,
                writer.pending.len(),
                recovered.length
            );
            return violation(writer.path, text);
        };
        if recovered.growing || recovered.has_exclusive_writer() {
            return violation(writer.path, "it still has a writer after a recovery");
        }
        if stored == 0 {
            // The stream may have opened no tail.
            self.possible.push(self.state.clone());
        }
        writer.pending.truncate(stored);
        self.record_pending(&mut writer);
        self.state.close_stream(writer.node);
        if stored == 0 {
            self.possible.push(self.state.clone());
        }
        Ok(Outcome::Failed(error))
    }
}
