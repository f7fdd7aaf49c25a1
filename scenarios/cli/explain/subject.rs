//! Determines the chunk and the files that each event of a run is about. Replies inherit them from their
//! requests, and disk operations from their paths or from the input that caused them.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::client::{ClientRequest, ClientResponse};
use cairn_core::id::{ChunkId, HandleId, RequestId, ServerId, UploadId};
use cairn_core::message::{FromServer, MasterReply, MasterRequest, Message, ReadMessage};
use cairn_trace::subject::{chunk_of_disk, chunk_of_message, chunk_of_reply, chunks_in};
use runtime_sim::record::{EventDetails, NodeNumber, Record, TraceEvent, TraceEventId};

/// An index into [`Subjects::files`].
pub(crate) type FileNumber = u32;

/// What one event is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct About {
    pub(crate) chunk: Option<ChunkId>,
    /// The file and, for a rename, its other name.
    pub(crate) files: [Option<FileNumber>; 2],
}

/// What all events of a run are about.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subjects {
    /// Indexed by event.
    pub(crate) about: Vec<About>,
    /// The receive event of each sent message, and the completion of each disk operation.
    pub(crate) outcome: Vec<Option<TraceEventId>>,
    /// Paths, in order of first appearance.
    pub(crate) files: Vec<String>,
    /// Which node a chunkserver's id belongs to.
    pub(crate) servers: BTreeMap<ServerId, NodeNumber>,
    /// Files that were written to or read from each chunk.
    pub(crate) chunks: BTreeMap<ChunkId, BTreeSet<FileNumber>>,
    /// The chunks of a file as the master reported them: event, file, chunks.
    pub(crate) located: Vec<(TraceEventId, FileNumber, Vec<ChunkId>)>,
}

/// State of the pass over the events.
#[derive(Default)]
struct Walk {
    subjects: Subjects,
    numbers: BTreeMap<String, FileNumber>,
    uploads: BTreeMap<UploadId, FileNumber>,
    /// Each client's requests: their send events and their subjects.
    requests: BTreeMap<(NodeNumber, RequestId), (Vec<TraceEventId>, About)>,
    /// Keyed by reader, server and read number.
    reads: BTreeMap<(NodeNumber, NodeNumber, u64), About>,
    handles: BTreeMap<(NodeNumber, HandleId), About>,
}

impl Subjects {
    /// Analyzes a recorded run.
    pub(crate) fn of(record: &Record) -> Subjects {
        let mut walk = Walk::default();
        walk.subjects.outcome = vec![None; record.trace_events.len()];
        for (id, trace_event) in record.trace_events.iter().enumerate() {
            let id = id as TraceEventId;
            let about = walk.about(id, trace_event);
            walk.subjects.about.push(about);
            if let (EventDetails::Received { .. } | EventDetails::DiskCompleted { .. }, Some(cause)) =
                (&trace_event.details, trace_event.cause)
            {
                walk.subjects.outcome[cause as usize] = Some(id);
            }
        }
        walk.subjects
    }

    /// The number of a path, if the run knows it.
    pub(crate) fn file(&self, path: &str) -> Option<FileNumber> {
        self.files.iter().position(|known| known == path).map(|at| at as FileNumber)
    }

    /// Returns the known path that occurs first in `text`, preferring a full path to its prefix.
    pub(crate) fn file_in(&self, text: &str) -> Option<FileNumber> {
        let is_path_end =
            |rest: &str| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '/' || c == '_');
        let first_position = |path: &str| {
            text.match_indices(path).map(|(at, _)| at).find(|at| is_path_end(&text[at + path.len()..]))
        };
        let matches = self.files.iter().enumerate().filter(|(_, path)| path.len() > 1);
        let matches = matches
            .filter_map(|(number, path)| Some((first_position(path)?, usize::MAX - path.len(), number)));
        matches.min().map(|(_, _, number)| number as FileNumber)
    }

    /// Returns the file's chunks as the master last reported them before `until`, or else all chunks that
    /// were written for it.
    pub(crate) fn chunks_of(&self, file: FileNumber, until: TraceEventId) -> Vec<ChunkId> {
        let last_located =
            self.located.iter().rev().find(|(id, located_file, chunks)| {
                *id <= until && *located_file == file && !chunks.is_empty()
            });
        match last_located {
            Some((_, _, chunks)) => chunks.clone(),
            None => self
                .chunks
                .iter()
                .filter(|(_, files)| files.contains(&file))
                .map(|(chunk, _)| *chunk)
                .collect(),
        }
    }
}

impl Walk {
    fn number(&mut self, path: &str) -> FileNumber {
        if let Some(number) = self.numbers.get(path) {
            return *number;
        }
        let number = self.subjects.files.len() as FileNumber;
        self.subjects.files.push(path.to_owned());
        self.numbers.insert(path.to_owned(), number);
        number
    }

    fn about_path(&mut self, path: &str) -> About {
        About { chunk: None, files: [Some(self.number(path)), None] }
    }

    fn of_cause(&self, trace_event: &TraceEvent) -> About {
        trace_event.cause.map_or_else(About::default, |cause| self.subjects.about[cause as usize])
    }

    fn about(&mut self, id: TraceEventId, trace_event: &TraceEvent) -> About {
        match &trace_event.details {
            EventDetails::Woken { .. } | EventDetails::PeerLost { .. } => About::default(),
            EventDetails::Received { message: None, .. } | EventDetails::DiskCompleted { .. } => {
                self.of_cause(trace_event)
            }
            EventDetails::Received { from, message: Some(message) } => {
                self.message(id, *from, trace_event.node, message)
            }
            EventDetails::Sent { to, message } => self.message(id, trace_event.node, *to, message),
            EventDetails::DiskStarted { request, .. } => match chunk_of_disk(request) {
                Some(chunk) => self.about_chunk(chunk),
                None => self.of_cause(trace_event),
            },
            EventDetails::Called { request, .. } => match (request, trace_event.node) {
                (Some(request), Some(node)) => self.call(node, request),
                _ => About::default(),
            },
            EventDetails::Replied { called, response, .. } => {
                let about = called.map_or_else(About::default, |call| self.subjects.about[call as usize]);
                let opened = match response.as_deref() {
                    Some(Ok(
                        ClientResponse::Created { handle, .. } | ClientResponse::Opened { handle, .. },
                    )) => Some(*handle),
                    _ => None,
                };
                if let (Some(handle), Some(node)) = (opened, trace_event.node) {
                    self.handles.insert((node, handle), about);
                }
                about
            }
            EventDetails::Logged { text } => match chunks_in(text).first() {
                Some(chunk) => self.about_chunk(*chunk),
                None => self.of_cause(trace_event),
            },
            EventDetails::World { text } => {
                chunks_in(text).first().map_or_else(About::default, |chunk| self.about_chunk(*chunk))
            }
            EventDetails::Violation { text, .. } => {
                let mut about = chunks_in(text).first().map_or_else(About::default, |c| self.about_chunk(*c));
                about.files[0] = self.subjects.file_in(text).or(about.files[0]);
                about
            }
        }
    }

    /// Returns a chunk as a subject, with its file if it has exactly one.
    fn about_chunk(&self, chunk: ChunkId) -> About {
        let files = self.subjects.chunks.get(&chunk);
        let file = files.filter(|files| files.len() == 1).and_then(|files| files.first().copied());
        About { chunk: Some(chunk), files: [file, None] }
    }

    fn call(&mut self, node: NodeNumber, request: &ClientRequest) -> About {
        match request {
            ClientRequest::As { request, .. } => self.call(node, request),
            ClientRequest::Master(request) => self.request(request),
            ClientRequest::PublishSmall { file, .. } => self.about_path(&file.path),
            ClientRequest::Create { path, .. }
            | ClientRequest::Open { path }
            | ClientRequest::OpenStream { path, .. }
            | ClientRequest::OpenAppend { path, .. } => self.about_path(path),
            ClientRequest::Write { handle, .. }
            | ClientRequest::Close { handle }
            | ClientRequest::Abort { handle }
            | ClientRequest::SetPackKey { handle, .. }
            | ClientRequest::Append { handle, .. }
            | ClientRequest::Flush { handle }
            | ClientRequest::Follow { handle, .. }
            | ClientRequest::Read { handle, .. }
            | ClientRequest::Release { handle } => {
                self.handles.get(&(node, *handle)).copied().unwrap_or_default()
            }
            ClientRequest::Edit { .. }
            | ClientRequest::OpenFile { .. }
            | ClientRequest::Fetch(_)
            | ClientRequest::Delegations(_)
            | ClientRequest::SetClock { .. }
            | ClientRequest::SetHost(_)
            | ClientRequest::Age => About::default(),
        }
    }

    fn request(&mut self, request: &MasterRequest) -> About {
        match request {
            MasterRequest::OpenChunk { upload, .. }
            | MasterRequest::KeepUpload { upload }
            | MasterRequest::CompleteUpload { upload, .. }
            | MasterRequest::AbortUpload { upload } => {
                About { files: [self.uploads.get(upload).copied(), None], chunk: None }
            }
            MasterRequest::SealChunk { chunk, upload, .. } => {
                About { files: [self.uploads.get(upload).copied(), None], chunk: Some(*chunk) }
            }
            MasterRequest::ReportBadReplica { chunk, .. } | MasterRequest::SealTail { chunk, .. } => {
                self.about_chunk(*chunk)
            }
            // An estimate of space, and the target of a copy that has not begun, are not part of a file's
            // history.
            MasterRequest::WeighSnapshots { .. } => About::default(),
            MasterRequest::BorrowSnapshot { path, .. } => self.about_path(path),
            request => match request.paths()[..] {
                [] => About::default(),
                [path] => self.about_path(path),
                [first, .., last] => {
                    About { files: [Some(self.number(first)), Some(self.number(last))], chunk: None }
                }
            },
        }
    }

    /// Returns the subject of a message. A reply can also refine the subject of its request.
    fn message(
        &mut self,
        id: TraceEventId,
        from: Option<NodeNumber>,
        to: Option<NodeNumber>,
        message: &Message,
    ) -> About {
        match message {
            Message::MasterRequest { request, body, .. } => {
                let about = self.request(body);
                if let Some(from) = from {
                    let known = self.requests.entry((from, *request)).or_insert((Vec::new(), about));
                    known.0.push(id);
                }
                about
            }
            Message::MasterReply { request, result } => {
                let Some((send_events, mut about)) =
                    to.and_then(|to| self.requests.get(&(to, *request)).cloned())
                else {
                    return About::default();
                };
                let chunk = result.as_ref().ok().and_then(chunk_of_reply);
                if let (Ok(MasterReply::Upload { upload, .. }), Some(file)) = (result, about.files[0]) {
                    self.uploads.insert(*upload, file);
                }
                if let (Ok(MasterReply::Located(plan)), Some(file)) = (result, about.files[0]) {
                    let chunks: Vec<_> = plan.extents.iter().map(|extent| extent.chunk.chunk).collect();
                    for chunk in &chunks {
                        self.subjects.chunks.entry(*chunk).or_default().insert(file);
                    }
                    self.subjects.located.push((id, file, chunks));
                }
                if let Some(chunk) = chunk {
                    about.chunk = Some(chunk);
                    if let Some(file) = about.files[0] {
                        self.subjects.chunks.entry(chunk).or_default().insert(file);
                    }
                    self.attribute_to_chunk(&send_events, chunk);
                }
                about
            }
            Message::Read(
                ReadMessage::Request { read, chunk, .. } | ReadMessage::Next { read, chunk, .. },
            ) => {
                let about = self.about_chunk(*chunk);
                if let (Some(from), Some(to)) = (from, to) {
                    self.reads.insert((from, to, *read), about);
                }
                about
            }
            Message::Read(ReadMessage::Decode { read, ticket, .. }) => {
                let about = self.about_chunk(ticket.wanted_shard().chunk);
                if let (Some(from), Some(to)) = (from, to) {
                    self.reads.insert((from, to, *read), about);
                }
                about
            }
            Message::Read(ReadMessage::Reply { read, .. }) => {
                let key = to.zip(from).map(|(to, from)| (to, from, *read));
                key.and_then(|key| self.reads.get(&key).copied()).unwrap_or_default()
            }
            Message::FromServer(FromServer::Register { server, .. }) => {
                self.subjects.servers.extend(from.map(|from| (*server, from)));
                About::default()
            }
            _ => chunk_of_message(message).map_or_else(About::default, |chunk| self.about_chunk(chunk)),
        }
    }

    /// Attributes a request's events to the chunk that its reply names.
    fn attribute_to_chunk(&mut self, send_events: &[TraceEventId], chunk: ChunkId) {
        for send_event in send_events {
            let arrival = self.subjects.outcome[*send_event as usize];
            for id in [Some(*send_event), arrival].into_iter().flatten() {
                if let Some(about) = self.subjects.about.get_mut(id as usize) {
                    about.chunk.get_or_insert(chunk);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_paths_are_matched_in_text() {
        let files = ["/", "/u/f", "/u/f1"].map(str::to_owned).to_vec();
        let subjects = Subjects { files, ..Subjects::default() };
        assert_eq!(subjects.file_in("/u/f1 must be"), Some(2));
        assert_eq!(subjects.file_in("\"/u/f\" must be"), Some(1));
        assert_eq!(subjects.file_in("/u/f12 must be"), None);
        assert_eq!(subjects.file_in("/u/f is not /u/f1"), Some(1));
    }
}
