//! Lists the calls that users made before a violation was found, with their results.

use runtime_sim::record::{EventDetails, Record, TraceEvent, TraceEventId};

use super::event_text::describe_event;
use super::focus::Focus;
use super::subject::Subjects;

/// The number of user calls to show with, and without, a chunk's history.
const MAX_CALLS_SHOWN: (usize, usize) = (4, 40);

/// Calls on file contents, which change nothing in the namespace.
const DATA_CALLS: [&str; 3] = ["Read ", "Write ", "Release "];

/// Returns the last calls and results of the client whose response revealed the violation.
pub(crate) fn recent_calls(
    record: &Record,
    subjects: &Subjects,
    focus: &Focus,
) -> Vec<(TraceEventId, String)> {
    let Some(TraceEvent { details: EventDetails::Violation { .. }, cause: Some(cause), .. }) =
        record.trace_events.get(focus.event as usize)
    else {
        return Vec::new();
    };
    let TraceEvent { node: Some(node), details: EventDetails::Replied { .. }, .. } =
        &record.trace_events[*cause as usize]
    else {
        return Vec::new();
    };
    // Only checkers request the cluster status, not users.
    if describe_event(record, subjects, &record.trace_events[*cause as usize]).starts_with("Cluster ") {
        return Vec::new();
    }
    let limit = if focus.chunk.is_some() { MAX_CALLS_SHOWN.0 } else { MAX_CALLS_SHOWN.1 };
    let name = &record.nodes[usize::from(*node)];
    let earlier_events = record.trace_events.iter().enumerate().take(focus.event as usize).rev();
    let mut calls: Vec<_> = earlier_events
        .filter_map(|(id, trace_event)| match trace_event.details {
            EventDetails::Replied { called: Some(called), response: Some(_), .. }
                if trace_event.node == Some(*node) =>
            {
                let call = describe_event(record, subjects, &record.trace_events[called as usize]);
                let result = describe_event(record, subjects, trace_event);
                let is_data_call =
                    focus.chunk.is_none() && DATA_CALLS.iter().any(|verb| call.starts_with(verb));
                (!is_data_call && call != "ClusterStatus")
                    .then(|| (id as TraceEventId, format!("A user calls {name}: {call} — result: {result}.")))
            }
            _ => None,
        })
        .take(limit)
        .collect();
    calls.reverse();
    calls
}
