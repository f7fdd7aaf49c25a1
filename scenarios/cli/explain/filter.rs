//! Selects the trace lines that concern a node, chunk, file or client. Injected faults are always included,
//! because they explain the rest.

use cairn_core::id::ChunkId;
use runtime_sim::record::{EventDetails, Record, TraceEvent};

use super::subject::{FileNumber, Subjects};

/// The lines to keep. A field that is `None` matches everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct Filter {
    /// Events of this node, and messages to or from it.
    pub(crate) node: Option<String>,
    /// Only about this chunk.
    pub(crate) chunk: Option<ChunkId>,
    /// Only about this file or directory.
    pub(crate) file: Option<String>,
    /// Events of this client, and messages to or from it.
    pub(crate) client: Option<usize>,
    /// Only from this simulated second on.
    pub(crate) from: Option<f64>,
    /// Only until this simulated second.
    pub(crate) until: Option<f64>,
}

/// A filter refers to something that does not occur in the run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unknown {
    /// No such node.
    #[error("unknown node {name}; choose one of {}", known.join(", "))]
    Node {
        /// The requested name.
        name: String,
        /// The names of all nodes.
        known: Vec<String>,
    },
    /// The run never names the path.
    #[error("the run never uses {0}; replay it with --full to see its paths")]
    File(String),
    /// The run never grants the chunk.
    #[error("the run has no {0}; replay it with --full to see which chunks it has")]
    Chunk(ChunkId),
}

impl Filter {
    /// Returns whether the filter matches everything.
    pub(crate) fn is_empty(&self) -> bool {
        self.node.is_none()
            && self.chunk.is_none()
            && self.file.is_none()
            && self.client.is_none()
            && self.from.is_none()
            && self.until.is_none()
    }

    /// Returns the matching lines of `trace`.
    pub(crate) fn lines<'a>(
        &self,
        trace: &'a str,
        record: &Record,
        subjects: &Subjects,
    ) -> Result<impl Iterator<Item = &'a str>, Unknown> {
        let file = match &self.file {
            Some(path) => Some(subjects.file(path).ok_or_else(|| Unknown::File(path.clone()))?),
            None => None,
        };
        if let Some(chunk) = self.chunk
            && !subjects.about.iter().any(|about| about.chunk == Some(chunk))
        {
            return Err(Unknown::Chunk(chunk));
        }
        let mut nodes = Vec::new();
        for name in self.node.iter().cloned().chain(self.client.map(scenarios::cluster::client_name)) {
            let Some(node) = record.nodes.iter().position(|known| *known == name) else {
                return Err(Unknown::Node { name, known: record.nodes.clone() });
            };
            nodes.push(node as u16);
        }
        let matching: Vec<_> = (record.trace_events.iter().zip(&subjects.about))
            .filter(|(trace_event, about)| {
                self.in_time(trace_event)
                    && (matches!(
                        trace_event.details,
                        EventDetails::World { .. } | EventDetails::Violation { .. }
                    ) || self.chunk.is_none_or(|chunk| about.chunk == Some(chunk))
                        && file.is_none_or(|file: FileNumber| about.files.contains(&Some(file)))
                        && nodes.iter().all(|node| concerns(trace_event, *node)))
            })
            .map(|(trace_event, _)| &trace[trace_event.line.clone()])
            .collect();
        Ok(matching.into_iter())
    }

    fn in_time(&self, trace_event: &TraceEvent) -> bool {
        cairn_trace::is_between(trace_event.at, self.from, self.until)
    }
}

/// Returns whether an event happened on `node` or has it as its peer.
fn concerns(trace_event: &TraceEvent, node: u16) -> bool {
    let other = match &trace_event.details {
        EventDetails::Received { from, .. } => *from,
        EventDetails::Sent { to, .. } => *to,
        EventDetails::PeerLost { other } => *other,
        _ => None,
    };
    trace_event.node == Some(node) || other == Some(node)
}
