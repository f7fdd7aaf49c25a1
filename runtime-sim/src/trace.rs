//! The trace of a run: a hash and, on request, one aligned line per transition and the linked events. The
//! hash covers what happened, not the wording of the lines, so renaming a type does not change it.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::hash::{Hash, Hasher};
use std::ops::Range;

use cairn_core::client::{ClientRequest, ClientResponse, ClientResult};
use cairn_core::disk::{DiskOk, DiskRequest, DiskResult};
use cairn_core::id::{CallId, OpId};
use cairn_core::machine::Input;
use cairn_core::time::Time;
use cairn_trace::describe_message;

use crate::options::TraceMode;
use crate::record::{EventDetails, NodeNumber, Record, Recorder, TraceEventId};

/// Collects the trace of a run.
#[derive(Debug)]
pub(crate) struct Trace {
    mode: TraceMode,
    sink: Sink,
    /// The disk operations in flight, by node, if lines are recorded.
    disk_requests: BTreeMap<(String, OpId), String>,
    /// The event recorder, if events are recorded.
    pub(crate) recorder: Option<Box<Recorder>>,
}

/// Where an input came from.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Origin {
    /// The sender, or the node at the other end of the connection.
    pub(crate) node: Option<NodeNumber>,
    /// The send event or disk request, if events are recorded.
    pub(crate) cause: Option<TraceEventId>,
}

/// Hashes the run, and optionally stores the trace lines.
#[derive(Debug, Default)]
struct Sink {
    hash: u64,
    text: Option<String>,
}

impl Hasher for Sink {
    fn write(&mut self, bytes: &[u8]) {
        for word in bytes.chunks(8) {
            let mut padded = [0; 8];
            padded[..word.len()].copy_from_slice(word);
            self.write_u64(u64::from_le_bytes(padded));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.hash = (self.hash.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    // Hash integers by value, so that the result does not depend on byte order.
    fn write_u8(&mut self, n: u8) {
        self.write_u64(n.into());
    }

    fn write_u16(&mut self, n: u16) {
        self.write_u64(n.into());
    }

    fn write_u32(&mut self, n: u32) {
        self.write_u64(n.into());
    }

    fn write_usize(&mut self, n: usize) {
        self.write_u64(n as u64);
    }

    fn finish(&self) -> u64 {
        self.hash
    }
}

impl Trace {
    pub(crate) fn new(mode: TraceMode) -> Trace {
        let text = matches!(mode, TraceMode::Full | TraceMode::Events).then(String::new);
        let recorder = (mode == TraceMode::Events).then(Box::default);
        Trace { mode, sink: Sink { hash: 0, text }, disk_requests: BTreeMap::new(), recorder }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.mode != TraceMode::Off
    }

    pub(crate) fn hash(&self) -> u64 {
        self.sink.hash
    }

    /// Adds a value to the hash.
    pub(crate) fn add_to_hash(&mut self, value: &impl Hash) {
        if self.is_on() {
            value.hash(&mut self.sink);
        }
    }

    /// Remembers a disk operation for the line of its completion.
    pub(crate) fn disk_request(&mut self, node: &str, op: OpId, request: &DiskRequest) {
        if self.sink.text.is_some() {
            self.disk_requests.insert((node.to_owned(), op), request.to_string());
        }
    }

    /// Takes the recorded lines.
    pub(crate) fn take(&mut self) -> String {
        self.sink.text.take().unwrap_or_default()
    }

    /// Takes the recorded events, if any.
    pub(crate) fn take_record(&mut self, end: Time) -> Option<Record> {
        self.recorder.take().map(|recorder| recorder.finish(end))
    }

    /// Writes a line attributed to `source`, which is the world or a node.
    pub(crate) fn line(&mut self, now: Time, source: &str, text_args: fmt::Arguments<'_>) {
        let line = self.write(now, source, text_args);
        if let Some(recorder) = &mut self.recorder {
            let text = text_args.to_string();
            recorder.line(now, source, text.strip_prefix("! ").unwrap_or(&text).to_owned(), line);
        }
    }

    pub(crate) fn violation(&mut self, now: Time, checker: &str, text: &str) {
        let line = self.write(now, "world", format_args!("! invariant violated: {checker}: {text}"));
        if let Some(recorder) = &mut self.recorder {
            recorder.violation(now, checker, text, line);
        }
    }

    /// Writes a line and returns its byte range.
    fn write(&mut self, now: Time, source: &str, text_args: fmt::Arguments<'_>) -> Range<usize> {
        let start = self.length();
        if self.is_on() {
            now.0.hash(&mut self.sink);
            source.hash(&mut self.sink);
        }
        if let Some(text) = &mut self.sink.text {
            let seconds = now.0 / 1_000_000_000;
            let micros = now.0 / 1_000 % 1_000_000;
            // Writing to a `String` cannot fail.
            let _ = writeln!(text, "{seconds:>5}.{micros:06}s {source:<8} {text_args}");
        }
        start..self.length()
    }

    /// Returns the size of the recorded lines in bytes.
    pub(crate) fn length(&self) -> usize {
        self.sink.text.as_ref().map_or(0, String::len)
    }
}

/// Traces an input, and returns the byte range of its line.
pub(crate) fn input<Q: Hash + 'static>(
    trace: &mut Trace,
    now: Time,
    name: &str,
    other: Option<&str>,
    input: &Input<Q>,
) -> Range<usize> {
    trace.add_to_hash(input);
    let other = other.unwrap_or("?");
    let mut write = |text_args: fmt::Arguments<'_>| trace.write(now, name, text_args);
    match input {
        Input::Wake => write(format_args!("<- wake")),
        Input::Message { from, message } => {
            write(format_args!("<- {other:<8} {from} {}", describe_message(message)))
        }
        Input::DiskDone { op, result } => {
            let request = trace.disk_requests.remove(&(name.to_owned(), *op)).unwrap_or_default();
            trace.write(now, name, format_args!("<- disk     {op} {request}: {}", disk_result(result)))
        }
        Input::Call { call, request } => match (request as &dyn Any).downcast_ref::<ClientRequest>() {
            Some(ClientRequest::Write { handle, data }) => {
                write(format_args!("<- user     {call} Write {handle} len={}", data.len()))
            }
            Some(request) => write(format_args!("<- user     {call} {request:?}")),
            None => write(format_args!("<- host     {call}")),
        },
        Input::PeerAuthenticated { peer, by } => write(format_args!("<- {other:<8} {peer} is {by}")),
        Input::PeerLost { peer } => write(format_args!("<- {other:<8} {peer} lost")),
    }
}

/// Formats the result of a disk operation.
pub fn disk_result(result: &DiskResult) -> String {
    match result {
        Ok(DiskOk::Done) => "done".into(),
        Ok(DiskOk::Data(data)) => format!("at={} len={}", data.offset, data.len()),
        Ok(DiskOk::Entries(entries)) => format!("entries={}", entries.len()),
        Ok(DiskOk::DirectoryStamp(stamp)) => format!("stamp={stamp:?}"),
        Ok(DiskOk::Space { free, .. }) => format!("free={free}"),
        Err(error) => format!("error: {error}"),
    }
}

/// Converts an input into an event. `wake_reason` supplies the reason for a wake-up.
pub(crate) fn event<Q: 'static>(
    origin: Origin,
    wake_reason: impl FnOnce() -> &'static str,
    input: &Input<Q>,
) -> EventDetails {
    match input {
        Input::Wake => EventDetails::Woken { reason: wake_reason() },
        Input::Message { message, .. } => {
            // A sent message is already stored in its send event.
            let message = origin.cause.is_none().then(|| Box::new(message.clone()));
            EventDetails::Received { from: origin.node, message }
        }
        Input::DiskDone { op, result } => EventDetails::DiskCompleted { op: *op, result: result.clone() },
        Input::Call { call, request } => {
            let request = (request as &dyn Any).downcast_ref::<ClientRequest>().cloned().map(Box::new);
            EventDetails::Called { call: *call, request }
        }
        Input::PeerAuthenticated { .. } => EventDetails::Received { from: origin.node, message: None },
        Input::PeerLost { .. } => EventDetails::PeerLost { other: origin.node },
    }
}

/// Traces the reply to a call.
pub(crate) fn reply(
    trace: &mut Trace,
    now: Time,
    node: NodeNumber,
    name: &str,
    call: CallId,
    response: &dyn Any,
) {
    let result = response.downcast_ref::<ClientResult>();
    trace.add_to_hash(&result);
    let line = match result {
        Some(Ok(ClientResponse::Data(pieces))) => {
            let length: usize = pieces.iter().map(|piece| piece.len()).sum();
            trace.write(now, name, format_args!("-> user     {call} Data len={length}"))
        }
        Some(Ok(response)) => trace.write(now, name, format_args!("-> user     {call} {response:?}")),
        Some(Err(error)) => trace.write(now, name, format_args!("-> user     {call} error: {error}")),
        None => trace.write(now, name, format_args!("-> host     {call}")),
    };
    if let Some(recorder) = &mut trace.recorder {
        recorder.reply(now, node, call, result.cloned().map(Box::new), line);
    }
}
