//! Formats and filters the trace of a recording: one line for each input and each effect.
//!
//! The simulator knows a whole run before it filters. A recording may not fit into memory, so this trace is
//! filtered as it streams, and remembers only what concerns the selected file, chunk or client.

use std::collections::{HashMap, HashSet};
use std::io::{self, Write};

use cairn_common::text::escaped;
use cairn_core::id::{Address, ChunkId, ConnId, OpId, Peer, RequestId, UploadId};
use cairn_core::machine::{Effect, Input, Level};
use cairn_core::master::catalog::{Catalog, as_root};
use cairn_core::master::peer_messages::Envelope;
use cairn_core::master::{MasterCall, MasterCallReply};
use cairn_core::message::{FromServer, MasterReply, MasterRequest, Message};
use cairn_core::path::numbered;
use cairn_core::trace::DiskLine;
use cairn_trace::subject::{chunk_of_message, chunk_of_reply, chunks_in};
use cairn_trace::{TraceFilters, describe_message, is_between};
use runtime_real::flight_recorder::Step;

/// Which of the filters' subjects a line is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct About {
    chunk: bool,
    file: bool,
    client: bool,
}

pub(super) struct Trace {
    filters: TraceFilters,
    own_address: Address,
    /// The client or the address behind each open connection.
    names: HashMap<ConnId, String>,
    /// The unanswered requests that are about a subject. A reply inherits that from its request.
    requests: HashMap<Peer, HashMap<RequestId, About>>,
    /// The disk operations in flight, for the lines of their completions.
    disk_requests: HashMap<OpId, (String, About)>,
    /// How a request's `Debug` form names the selected file: by its path, by its id, or by a path that
    /// starts at the id of an ancestor, as mounts do.
    file_mentions: Vec<String>,
    file_uploads: HashSet<UploadId>,
    file_chunks: HashSet<ChunkId>,
    /// The subjects that any line was about.
    seen: About,
    has_seen_node: bool,
}

struct Line {
    text: String,
    peer: Option<Peer>,
    about: About,
    is_alarm: bool,
}

impl Line {
    fn new(text: String, about: About) -> Line {
        Line { text, peer: None, about, is_alarm: false }
    }
}

impl Trace {
    pub(super) fn new(filters: TraceFilters, own_address: &Address) -> Trace {
        Trace {
            filters,
            own_address: own_address.clone(),
            names: HashMap::new(),
            requests: HashMap::new(),
            disk_requests: HashMap::new(),
            file_mentions: Vec::new(),
            file_uploads: HashSet::new(),
            file_chunks: HashSet::new(),
            seen: About::default(),
            has_seen_node: false,
        }
    }

    /// Looks up the ids that the selected file and its ancestors have now.
    pub(super) fn locate_file(&mut self, catalog: &Catalog) {
        let Some(file) = &self.filters.file else { return };
        let path = if file == "/" { file } else { file.trim_end_matches('/') };
        let id_of = |path| catalog.resolve_path(&as_root(), path).ok();
        let below_ancestors = path
            .match_indices('/')
            .filter_map(|(end, _)| Some(numbered(id_of(&path[..end.max(1)])?) + &path[end..]));
        let paths = below_ancestors.chain([path.to_owned()]).chain(id_of(path).map(numbered));
        self.file_mentions = paths.map(|path| format!("{path:?}")).collect();
        self.file_mentions.extend(id_of(path).map(|id| format!("{id:?}")));
    }

    /// Takes note of a step that is not printed.
    pub(super) fn learn_names(&mut self, step: &Step) {
        self.name_sender(&step.input);
        self.forget_closed(step);
    }

    pub(super) fn print(&mut self, out: &mut impl Write, step: &Step) -> io::Result<()> {
        self.name_sender(&step.input);
        let input = self.input_line(step);
        let cause = input.about;
        let mut lines = vec![input];
        lines.extend(step.effects.iter().map(|effect| self.effect_line(effect, cause)));
        let is_in_time = is_between(step.now, self.filters.from, self.filters.to);
        for line in lines {
            if self.selects(&line) && is_in_time {
                writeln!(out, "{:>8} {:>13} {}", step.number, step.now.to_string(), escaped(&line.text))?;
            }
        }
        self.forget_closed(step);
        Ok(())
    }

    /// Returns a filter that no line has matched.
    pub(super) fn unmatched_filter(&self) -> Option<&'static str> {
        let TraceFilters { node, chunk, file, client, .. } = &self.filters;
        let unmatched = [
            ("--node", node.is_some() && !self.has_seen_node),
            ("--chunk", chunk.is_some() && !self.seen.chunk),
            ("--file", file.is_some() && !self.seen.file),
            ("--client", client.is_some() && !self.seen.client),
        ];
        unmatched.into_iter().find_map(|(flag, is_unmatched)| is_unmatched.then_some(flag))
    }

    fn selects(&mut self, line: &Line) -> bool {
        let TraceFilters { node, chunk, file, client, .. } = &self.filters;
        let is_node = node.as_ref().is_none_or(|node| {
            let is_peer = |peer: &Peer| peer.to_string() == *node || self.name_of(peer) == Some(node);
            **node == *self.own_address.0 || line.peer.as_ref().is_some_and(is_peer)
        });
        self.has_seen_node |= is_node;
        self.seen.chunk |= line.about.chunk;
        self.seen.file |= line.about.file;
        self.seen.client |= line.about.client;
        line.is_alarm
            || is_node
                && (chunk.is_none() || line.about.chunk)
                && (file.is_none() || line.about.file)
                && (client.is_none() || line.about.client)
    }

    fn name_of(&self, peer: &Peer) -> Option<&String> {
        match peer {
            Peer::Conn(conn) => self.names.get(conn),
            Peer::Dial(_) => None,
        }
    }

    fn name_sender(&mut self, input: &Input<MasterCall>) {
        let Input::Message { from: Peer::Conn(conn), message } = input else { return };
        if self.names.contains_key(conn) {
            return;
        }
        let name = match message {
            Message::MasterRequest { client, .. } => Some(client.to_string()),
            Message::FromServer(FromServer::Register { address, .. }) => Some(address.to_string()),
            Message::Masters(bytes) => {
                Envelope::read(bytes).map(|envelope| envelope.sender_address().to_string())
            }
            _ => None,
        };
        self.names.extend(name.map(|name| (*conn, name)));
    }

    fn forget_closed(&mut self, step: &Step) {
        let lost = if let Input::PeerLost { peer } = &step.input { Some(peer) } else { None };
        let closed = step.effects.iter().filter_map(|effect| match effect {
            Effect::Close { peer } => Some(peer),
            _ => None,
        });
        for peer in closed.chain(lost) {
            self.requests.remove(peer);
            if let Peer::Conn(conn) = peer {
                self.names.remove(conn);
            }
        }
    }

    fn peer_line(&self, arrow: &str, peer: &Peer, text: &str, about: About) -> Line {
        let name = self.name_of(peer).map_or_else(String::new, |name| format!("{name} "));
        Line { peer: Some(peer.clone()), ..Line::new(format!("{arrow} {name}{peer} {text}"), about) }
    }

    fn input_line(&mut self, step: &Step) -> Line {
        let nothing = About::default();
        match &step.input {
            Input::Wake => Line::new(format!("<- wake: {}", step.wake_reason), nothing),
            Input::Message { from, message } => {
                let about = self.about_message(from, message);
                self.peer_line("<-", from, &describe_message(message), about)
            }
            Input::DiskDone { op, result } => {
                let (request, about) = self.disk_requests.remove(op).unwrap_or_default();
                Line::new(format!("<- disk {op}{request}: {}", DiskLine(result)), about)
            }
            Input::Call { call, request } => Line::new(format!("<- host {call} {request:?}"), nothing),
            Input::PeerAuthenticated { peer, by } => self.peer_line("<-", peer, &format!("is {by}"), nothing),
            Input::PeerLost { peer } => self.peer_line("<-", peer, "lost", nothing),
        }
    }

    /// An effect without a subject of its own inherits `cause`, the subjects of its input.
    fn effect_line(&mut self, effect: &Effect<MasterCallReply>, cause: About) -> Line {
        match effect {
            Effect::Send { to, message } => {
                let about = self.about_message(to, message);
                self.peer_line("->", to, &describe_message(message), about)
            }
            Effect::Close { peer } => self.peer_line("->", peer, "close", cause),
            Effect::Disk { op, request } => {
                self.disk_requests.insert(*op, (format!(" {request}"), cause));
                Line::new(format!("-> disk {op} {request}"), cause)
            }
            Effect::Reply { call, .. } => Line::new(format!("-> host {call}"), cause),
            Effect::Note { level, text } => {
                let about = chunks_in(text).first().map_or(cause, |chunk| self.about_chunk(Some(*chunk)));
                Line { is_alarm: *level == Level::Alarm, ..Line::new(format!("! {level:?}: {text}"), about) }
            }
            Effect::Halt { reason, failed } => {
                Line { is_alarm: *failed, ..Line::new(format!("! Halt: {reason}"), cause) }
            }
        }
    }

    fn about_chunk(&self, chunk: Option<ChunkId>) -> About {
        let Some(chunk) = chunk else { return About::default() };
        About {
            chunk: self.filters.chunk == Some(chunk.0),
            file: self.file_chunks.contains(&chunk),
            client: false,
        }
    }

    fn about_message(&mut self, peer: &Peer, message: &Message) -> About {
        match message {
            Message::MasterRequest { client, request, body, .. } => {
                let is_client = self.filters.client.is_some_and(|number| number as u64 == client.0);
                let about = About { client: is_client, ..self.about_request(body) };
                if about != About::default() {
                    self.requests.entry(peer.clone()).or_default().insert(*request, about);
                }
                about
            }
            Message::MasterReply { request, result } => {
                let known = self.requests.get_mut(peer).and_then(|requests| requests.remove(request));
                let about = known.unwrap_or_default();
                result.as_ref().map_or(about, |reply| self.about_reply(reply, about))
            }
            _ => self.about_chunk(chunk_of_message(message)),
        }
    }

    fn about_request(&self, request: &MasterRequest) -> About {
        let chunk = match request {
            MasterRequest::SealChunk { chunk, .. }
            | MasterRequest::SealTail { chunk, .. }
            | MasterRequest::ReportBadReplica { chunk, .. } => Some(*chunk),
            _ => None,
        };
        let upload = match request {
            MasterRequest::AbortUpload { upload } => Some(*upload),
            _ => request.rules().upload,
        };
        let mut about = self.about_chunk(chunk);
        about.file |= upload.is_some_and(|upload| self.file_uploads.contains(&upload));
        if !self.file_mentions.is_empty() {
            let text = format!("{request:?}");
            about.file |= self.file_mentions.iter().any(|mention| text.contains(mention));
        }
        about
    }

    /// A reply about the selected file tells which uploads and chunks belong to it.
    fn about_reply(&mut self, reply: &MasterReply, request: About) -> About {
        let chunk = chunk_of_reply(reply);
        if request.file {
            self.file_chunks.extend(chunk);
            match reply {
                MasterReply::Upload { upload, .. } => self.file_uploads.extend([*upload]),
                MasterReply::Located(plan) => {
                    self.file_chunks.extend(plan.extents.iter().map(|extent| extent.chunk.chunk));
                }
                _ => {}
            }
        }
        About { chunk: request.chunk || self.about_chunk(chunk).chunk, ..request }
    }
}
