//! Explains a run with an HTML page that needs no knowledge of the code, and with filtered traces.
//!
//! [`Run::of`] executes a plan and records all its events ([`runtime_sim::record`]). `subject` determines
//! what each event is about, `timeline` tracks each chunk's state, `focus` chooses what to show first, and
//! the narrative describes what happened there. `data` encodes all this, `playback` adds what the player
//! shows, and `page` assembles the HTML.

pub(crate) mod calls;
pub(crate) mod data;
mod digest;
pub(crate) mod event_text;
pub(crate) mod filter;
pub(crate) mod focus;
pub(crate) mod invariant;
pub(crate) mod narrative;
pub(crate) mod page;
pub(crate) mod playback;
pub(crate) mod roles;
pub(crate) mod subject;
pub(crate) mod timeline;

use std::sync::{Arc, Mutex};

use cairn_core::time::Time;
use runtime_sim::TraceMode;
use runtime_sim::record::{EventDetails, Record, TraceEvent, TraceEventId};

use focus::Focus;
use roles::Roles;
use scenarios::cluster::lock;
use scenarios::defects::Defect;
use scenarios::plan::Plan;
use scenarios::run::{Report, run_watched};
use subject::Subjects;
use timeline::ChunkTimeline;

/// A finished run with its analysis.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) report: Report,
    /// The recorded events.
    pub(crate) record: Record,
    /// What each event is about.
    pub(crate) subjects: Subjects,
    /// States of chunks.
    pub(crate) timeline: ChunkTimeline,
    pub(crate) roles: Roles,
    /// Where to look first.
    pub(crate) focus: Focus,
}

impl Run {
    pub(crate) fn of(plan: &Plan, defect: Option<Defect>) -> Run {
        let timeline: Arc<Mutex<Option<Arc<Mutex<ChunkTimeline>>>>> = Arc::default();
        let timeline_handle = timeline.clone();
        let roles: Arc<Mutex<Roles>> = Arc::default();
        let roles_handle = roles.clone();
        let mut report = run_watched(plan, defect, TraceMode::Events, move |cluster| {
            *lock(&timeline_handle) = Some(ChunkTimeline::watch(&cluster.world));
            roles::watch(&cluster.world, &roles_handle);
        });
        let mut record = report.record.take().unwrap_or_default();
        record_panic(&report, &mut record);
        attribute_violations_to_responses(&mut record);
        let timeline = lock(&timeline).take().unwrap_or_default();
        let timeline = std::mem::take(&mut *lock(&timeline));
        let subjects = Subjects::of(&record);
        let focus = Focus::of(&record, &subjects, &timeline);
        let roles = std::mem::take(&mut *lock(&roles));
        Run { report, record, subjects, timeline, roles, focus }
    }
}

/// Records a panic as a violation, caused by the input that was being handled.
fn record_panic(report: &Report, record: &mut Record) {
    let is_input = |details: &EventDetails| {
        matches!(
            details,
            EventDetails::Woken { .. }
                | EventDetails::Received { .. }
                | EventDetails::DiskCompleted { .. }
                | EventDetails::Called { .. }
                | EventDetails::PeerLost { .. }
        )
    };
    for violation in report.violations.iter().filter(|violation| violation.checker == "panic") {
        let cause = record.trace_events.iter().rposition(|trace_event| is_input(&trace_event.details));
        let at = record.trace_events.last().map_or(Time::ZERO, |trace_event| trace_event.at);
        let checker = violation.checker.clone();
        let text = violation.text.clone();
        let details = EventDetails::Violation { checker, text };
        record.trace_events.push(TraceEvent {
            at,
            node: None,
            cause: cause.map(|at| at as TraceEventId),
            details,
            line: 0..0,
        });
    }
}

/// Gives each violation without a cause the last response to a user as its cause. That is where users detect
/// violations, and the test's own checks have no better cause.
fn attribute_violations_to_responses(record: &mut Record) {
    let mut last_response = None;
    for id in 0..record.trace_events.len() {
        match &record.trace_events[id].details {
            EventDetails::Replied { response: Some(_), .. } => last_response = Some(id as TraceEventId),
            EventDetails::Violation { .. } => {
                let cause = &mut record.trace_events[id].cause;
                *cause = cause.or(last_response);
            }
            _ => {}
        }
    }
}
