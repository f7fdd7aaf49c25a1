//! Summarizes a run in about two screens: its faults, and the last events that concern its violation.

use std::fmt::Write as _;

use cairn_core::disk::DiskRequest;
use cairn_core::message::{FromServer, Message, ToServer};
use cairn_core::time::Time;
use runtime_sim::record::{EventDetails, TraceEvent};

use super::Run;
use super::event_text::shorten;

const MAX_FAULTS: usize = 25;
const MAX_EVENTS: usize = 50;
const MAX_LINE_CHARS: usize = 150;

impl Run {
    pub(crate) fn digest(&self) -> String {
        let mut out = String::new();
        let line = |(at, text): &(Time, String)| format!("{:>12.6}s {text}", at.0 as f64 / 1e9);
        self.section(
            &mut out,
            "faults and phases",
            self.report.timeline.iter().map(line).collect(),
            MAX_FAULTS,
        );
        if let Some(violation) = self.report.violations.first() {
            self.section(&mut out, "related events", self.related_lines(&violation.text), MAX_EVENTS);
        }
        out
    }

    fn section(&self, out: &mut String, title: &str, lines: Vec<String>, limit: usize) {
        let omitted = lines.len().saturating_sub(limit);
        let extent =
            if omitted > 0 { format!(" (the last {limit} of {})", lines.len()) } else { String::new() };
        // Writing to a `String` cannot fail.
        let _ = writeln!(out, "{title}{extent}:");
        let name =
            |server| self.subjects.servers.get(&server).map(|node| &*self.record.nodes[usize::from(*node)]);
        for line in &lines[omitted..] {
            let line = shorten(line.trim_end(), name);
            let end = line.floor_char_boundary(MAX_LINE_CHARS);
            let _ = writeln!(out, "{}{}", &line[..end], if end < line.len() { "…" } else { "" });
        }
        out.push('\n');
    }

    /// Selects the events before the violation by the chunk or file that it concerns, or else by the nodes
    /// that it names. The disk operations of those nodes count too, because a journal belongs to no single
    /// chunk.
    fn related_lines(&self, violation: &str) -> Vec<String> {
        let is_named =
            |node: &String| violation.split(|c: char| !c.is_alphanumeric()).any(|word| word == node);
        let named: Vec<bool> = self.record.nodes.iter().map(is_named).collect();
        let chunk = self.focus.chunk;
        let file = self.focus.file;
        let events =
            self.record.trace_events.iter().zip(&self.subjects.about).take(self.focus.event as usize);
        let related = events.filter(|(event, about)| {
            let is_on_named = event.node.is_some_and(|node| named[usize::from(node)]);
            let is_related = match &event.details {
                EventDetails::World { .. } => true,
                _ if chunk.is_none() && file.is_none() => is_on_named || !named.contains(&true),
                EventDetails::DiskCompleted { .. } | EventDetails::Logged { .. }
                    if is_on_named && about.chunk.is_none() =>
                {
                    true
                }
                _ => chunk.is_some() && about.chunk == chunk || file.is_some() && about.files.contains(&file),
            };
            is_related && !event.line.is_empty() && !self.is_periodic(event)
        });
        related.map(|(event, _)| self.report.trace[event.line.clone()].to_owned()).collect()
    }

    fn is_periodic(&self, event: &TraceEvent) -> bool {
        let cause = event.cause.map(|cause| &self.record.trace_events[cause as usize].details);
        match (&event.details, cause) {
            (EventDetails::Woken { .. }, _) => true,
            (
                EventDetails::DiskCompleted { result: Ok(_), .. },
                Some(EventDetails::DiskStarted { request, .. }),
            ) => {
                matches!(
                    **request,
                    DiskRequest::DirectoryStamp(_) | DiskRequest::Space { .. } | DiskRequest::List(_)
                )
            }
            (EventDetails::Received { .. }, Some(EventDetails::Sent { message, .. })) => matches!(
                **message,
                Message::FromServer(FromServer::Heartbeat { .. })
                    | Message::ToServer(ToServer::HeartbeatAck { .. })
            ),
            _ => false,
        }
    }
}
