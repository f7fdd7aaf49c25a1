//! Chooses what the page shows first: the event, chunk and file that a violation refers to.

use std::collections::BTreeMap;

use cairn_core::id::ChunkId;
use cairn_core::message::{AppendMessage, FromServer, Message, ReadMessage, ToServer};
use cairn_trace::subject::chunks_in;
use runtime_sim::record::{EventDetails, Record, TraceEventId};

use super::subject::{FileNumber, Subjects};
use super::timeline::ChunkTimeline;

/// Checkers whose violations concern the whole cluster.
const CLUSTER_WIDE_CHECKERS: [&str; 5] = ["bounds", "convergence", "health", "leaks", "replication"];

/// The initial selection of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Focus {
    /// The event at which the violation was found, or the run's last event.
    pub(crate) event: TraceEventId,
    pub(crate) chunk: Option<ChunkId>,
    pub(crate) file: Option<FileNumber>,
}

impl Focus {
    /// Focuses on the first violation or, if the run passed, on the chunk with the most unusual events.
    pub(crate) fn of(record: &Record, subjects: &Subjects, timeline: &ChunkTimeline) -> Focus {
        let violation =
            record.trace_events.iter().enumerate().find_map(|(id, trace_event)| match &trace_event.details {
                EventDetails::Violation { text, checker } => Some((id as TraceEventId, text, checker)),
                _ => None,
            });
        let anomaly_scores = anomaly_scores(record, subjects);
        let most_anomalous = |candidates: &[ChunkId]| {
            // Break ties in favor of the newest chunk, which is more likely to be the one that failed.
            candidates
                .iter()
                .copied()
                .max_by_key(|chunk| (anomaly_scores.get(chunk).copied().unwrap_or(0), *chunk))
        };
        let Some((event, text, checker)) = violation else {
            let chunk = most_anomalous(&anomaly_scores.keys().copied().collect::<Vec<_>>());
            let file = chunk.and_then(|chunk| subjects.chunks.get(&chunk)?.first().copied());
            return Focus { event: record.trace_events.len().saturating_sub(1) as TraceEventId, chunk, file };
        };
        let file = subjects.file_in(text);
        let named = chunks_in(text);
        let chunk = match file {
            _ if !named.is_empty() => most_anomalous(&named),
            None if CLUSTER_WIDE_CHECKERS.contains(&checker.as_str()) => timeline.unsettled(event),
            Some(file) => most_anomalous(&subjects.chunks_of(file, event)),
            None => record.trace_events[event as usize]
                .cause
                .and_then(|cause| subjects.about[cause as usize].chunk),
        };
        let file = file.or_else(|| chunk.and_then(|chunk| subjects.chunks.get(&chunk)?.first().copied()));
        Focus { event, chunk, file }
    }
}

/// Returns a weighted count of each chunk's unusual events.
fn anomaly_scores(record: &Record, subjects: &Subjects) -> BTreeMap<ChunkId, u32> {
    let mut scores: BTreeMap<ChunkId, u32> = BTreeMap::new();
    for (trace_event, about) in record.trace_events.iter().zip(&subjects.about) {
        let Some(chunk) = about.chunk else { continue };
        let weight = match &trace_event.details {
            EventDetails::Sent { message, .. } => weight(message),
            EventDetails::DiskCompleted { result: Err(_), .. } | EventDetails::World { .. } => 3,
            _ => 0,
        };
        *scores.entry(chunk).or_default() += weight;
    }
    scores
}

fn weight(message: &Message) -> u32 {
    match message {
        Message::ToServer(ToServer::Fence { .. } | ToServer::Complete { .. }) => 2,
        Message::ToServer(ToServer::Copy { .. } | ToServer::Drop { .. } | ToServer::Verify { .. })
        | Message::FromServer(FromServer::Vote { .. })
        | Message::Append(AppendMessage::Failed { .. }) => 1,
        Message::Read(ReadMessage::Reply { result: Err(_), .. }) => 2,
        _ => 0,
    }
}
