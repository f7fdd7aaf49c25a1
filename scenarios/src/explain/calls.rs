//! Lists the calls that users made before a violation was found, with their results.

use runtime_sim::record::{Record, TraceEvent, TraceEventId, What};

use super::event_text::words;
use super::focus::Focus;
use super::subject::Subjects;

/// The number of user calls to show with, and without, a chunk's history.
const MAX_CALLS_SHOWN: (usize, usize) = (4, 40);

/// Calls on file contents, which change nothing in the namespace.
const DATA_CALLS: [&str; 3] = ["Read ", "Write ", "Release "];

/// Returns the last calls and results of the client whose response revealed the violation.
pub fn asked(record: &Record, subjects: &Subjects, focus: &Focus) -> Vec<(TraceEventId, String)> {
    let Some(TraceEvent { what: What::Broken { .. }, cause: Some(cause), .. }) =
        record.trace_events.get(focus.event as usize)
    else {
        return Vec::new();
    };
    let TraceEvent { node: Some(node), what: What::Replied { .. }, .. } =
        &record.trace_events[*cause as usize]
    else {
        return Vec::new();
    };
    // Only checkers request the cluster status, not users.
    if words(record, subjects, &record.trace_events[*cause as usize]).starts_with("Cluster ") {
        return Vec::new();
    }
    let many = if focus.chunk.is_some() { MAX_CALLS_SHOWN.0 } else { MAX_CALLS_SHOWN.1 };
    let name = &record.nodes[usize::from(*node)];
    let until = record.trace_events.iter().enumerate().take(focus.event as usize).rev();
    let mut told: Vec<_> = until
        .filter_map(|(id, happening)| match happening.what {
            What::Replied { called: Some(called), response: Some(_), .. }
                if happening.node == Some(*node) =>
            {
                let call = words(record, subjects, &record.trace_events[called as usize]);
                let answer = words(record, subjects, happening);
                let dull = focus.chunk.is_none() && DATA_CALLS.iter().any(|verb| call.starts_with(verb));
                (!dull && call != "ClusterStatus")
                    .then(|| (id as TraceEventId, format!("A user calls {name}: {call} — result: {answer}.")))
            }
            _ => None,
        })
        .take(many)
        .collect();
    told.reverse();
    told
}
