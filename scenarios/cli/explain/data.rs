//! Encodes a run compactly for the HTML page: columns instead of objects, texts as templates plus numbers,
//! and times as deltas.
//!
//! Wake-ups without effects are omitted, and so are events far from the focus in very long runs.
//! `page/model.js` reads this format.

use std::collections::{BTreeMap, BTreeSet};

use runtime_sim::record::{EventDetails, FaultTarget, TraceEventId};
use serde::Serialize;

use super::Run;
use super::event_text::describe_event;
use super::invariant::invariant_of;
use super::narrative::{Step, count, narrate};
use super::playback::Playback;
use scenarios::plan::Plan;

/// The number of events before the focus that a page includes in full.
const EVENTS_MAX: usize = 110_000;

/// Everything that the page shows.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Data {
    pub(crate) head: Head,
    /// Invariant violations.
    #[serde(rename = "broken")]
    pub(crate) violations: Vec<ShownViolation>,
    /// Nodes, in order of their lanes.
    pub(crate) nodes: Vec<String>,
    /// File paths.
    pub(crate) files: Vec<String>,
    /// The number of omitted events.
    #[serde(rename = "left_out")]
    pub(crate) omitted_events: usize,
    /// Texts, with U+0001 for each number.
    pub(crate) templates: Vec<String>,
    /// Events, by column.
    pub(crate) events: Events,
    /// All chunks with any known state.
    pub(crate) chunks: Vec<Chunk>,
    /// Fault conditions of nodes: node, component, text, start and end in nanoseconds, cause or -1.
    pub(crate) conditions: Vec<(u16, String, String, u64, u64, i64)>,
    /// Where to look first: event, chunk or -1, file or -1.
    pub(crate) focus: (u32, i64, i64),
    /// The narrative of what happened to the focus.
    #[serde(rename = "story")]
    pub(crate) narrative: Vec<Step>,
    pub(crate) playback: Playback,
}

/// Identifies the run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Head {
    /// The seed as a string, because JavaScript numbers cannot represent every `u64`.
    pub(crate) seed: String,
    /// The commit that was run.
    pub(crate) commit: String,
    /// Facts about the cluster and the run: name and value.
    pub(crate) facts: Vec<(String, String)>,
    /// Suggested follow-up commands: purpose and command line.
    pub(crate) commands: Vec<(String, String)>,
}

/// An invariant violation.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ShownViolation {
    /// The checker that found it.
    pub(crate) checker: String,
    /// The checker's message.
    pub(crate) text: String,
    /// Number in `docs/internals/testing/invariants.md`; empty if it is not there.
    pub(crate) number: String,
    /// The statement of the invariant.
    #[serde(rename = "promise")]
    pub(crate) statement: String,
    /// When the invariant must hold.
    pub(crate) when: String,
    /// The event of the violation, or -1.
    pub(crate) id: i64,
}

/// Columns of equal length. An event's index is its id.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Events {
    /// Nanoseconds since the previous event.
    pub(crate) after: Vec<u64>,
    /// One character per event: its index in `nodes`, counted from `'1'`, or `'0'` for no node.
    pub(crate) node: String,
    /// One character per event: `'0'` wake-up, `'1'` message received, `'2'` disk completion, `'3'` call,
    /// `'4'` connection lost, `'5'` message sent, `'6'` disk operation, `'7'` response, `'8'` log message,
    /// `'9'` fault, `':'` violation.
    pub(crate) kind: String,
    /// The distance back to the event's cause; 0 if it has none.
    pub(crate) cause: Vec<u32>,
    /// The other node, as in `node`.
    pub(crate) peer: String,
    /// The chunk's number, or 0.
    pub(crate) chunk: Vec<u64>,
    /// Index in `files`, or -1.
    pub(crate) file: Vec<i64>,
    /// Index in `templates`.
    pub(crate) text: Vec<u32>,
    /// The numbers of each text, separated by spaces. Events are separated by `|`.
    pub(crate) numbers: String,
    /// Maps each response to its call.
    pub(crate) calls: BTreeMap<u32, u32>,
}

/// A replica's state from an event on: event, state (empty if absent), version, staged, ready, committed,
/// durable.
pub(crate) type ReplicaState = (u32, String, u32, u64, u64, u64, u64);

/// A chunk's state over time.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Chunk {
    pub(crate) id: u64,
    /// The chunk's files, as indexes into `files`.
    pub(crate) files: Vec<u32>,
    /// Changes on each node.
    pub(crate) replicas: BTreeMap<String, Vec<ReplicaState>>,
    /// The master's view: event and description.
    pub(crate) master: Vec<(u32, String)>,
}

/// Returns which events are included, and their new indexes. An omitted event gets the index of the last
/// included one before it.
fn renumber(run: &Run) -> (Vec<bool>, Vec<u32>) {
    let trace_events = &run.record.trace_events;
    let mut is_included: Vec<bool> =
        trace_events.iter().map(|event| !matches!(event.details, EventDetails::Woken { .. })).collect();
    for trace_event in trace_events {
        if let Some(cause) = trace_event.cause {
            is_included[cause as usize] = true;
        }
    }
    // If the run is too long for one page, keep only the events that are close to the focus in time or
    // concern it. Also keep the messages about chunks, because the player offers every chunk as a filter.
    let first_near = (run.focus.event as usize).saturating_sub(EVENTS_MAX);
    for (at, trace_event) in trace_events.iter().enumerate().take(first_near) {
        let about = run.subjects.about[at];
        let is_message =
            matches!(trace_event.details, EventDetails::Sent { .. } | EventDetails::Received { .. });
        is_included[at] &=
            matches!(trace_event.details, EventDetails::World { .. } | EventDetails::Violation { .. })
                || is_message && about.chunk.is_some()
                || run.focus.chunk.is_some() && about.chunk == run.focus.chunk
                || run.focus.file.is_some() && about.files.contains(&run.focus.file);
    }
    let mut count = 0_u32;
    let new_ids = is_included.iter().map(|is_included| {
        count += u32::from(*is_included);
        count.saturating_sub(1)
    });
    let new_ids = new_ids.collect();
    (is_included, new_ids)
}

impl Data {
    pub(crate) fn of(run: &Run, plan: &Plan, head: Head) -> Data {
        let (is_included, new_ids) = renumber(run);
        let new_id = |id: TraceEventId| new_ids.get(id as usize).copied().unwrap_or(0);
        let mut narrative = narrate(&run.record, &run.subjects, &run.timeline, &run.focus);
        for step in &mut narrative {
            step.id = new_id(step.id);
        }
        let (events, templates) = events(run, &is_included, &new_ids);
        let conditions = run.record.conditions.iter().map(|condition| {
            let part = match condition.part {
                FaultTarget::Process => "process".to_owned(),
                FaultTarget::Cut => "cut".to_owned(),
                FaultTarget::Link => "link".to_owned(),
                FaultTarget::Disk(volume) => format!("disk {volume}"),
            };
            let cause = condition.cause.map_or(-1, |cause| i64::from(new_id(cause)));
            (condition.node, part, condition.text.clone(), condition.from.0, condition.until.0, cause)
        });
        let mut head = head;
        head.facts = facts(plan, run).into_iter().chain(head.facts).collect();
        Data {
            head,
            violations: violations_of(run, &new_ids),
            nodes: run.record.nodes.clone(),
            files: run.subjects.files.clone(),
            omitted_events: is_included.iter().filter(|is_included| !**is_included).count(),
            templates,
            events,
            chunks: chunks(run, &new_ids),
            conditions: conditions.collect(),
            focus: (
                new_id(run.focus.event),
                run.focus.chunk.map_or(-1, |chunk| chunk.0 as i64),
                run.focus.file.map_or(-1, i64::from),
            ),
            narrative,
            playback: Playback::of(run, plan),
        }
    }
}

fn violations_of(run: &Run, new_ids: &[u32]) -> Vec<ShownViolation> {
    let trace_events = &run.record.trace_events;
    let violations = run.report.violations.iter().map(|violation| {
        let invariant = invariant_of(&violation.checker);
        let at = trace_events.iter().position(
            |event| matches!(&event.details, EventDetails::Violation { text, checker } if (text, checker) == (&violation.text, &violation.checker)),
        );
        let (number, statement, when) = invariant.map_or_else(Default::default, |invariant| {
            (invariant.number.to_string(), invariant.statement, invariant.when)
        });
        let id = at.map_or(-1, |at| i64::from(new_ids[at]));
        ShownViolation { checker: violation.checker.clone(), text: violation.text.clone(), number, statement, when, id }
    });
    violations.collect()
}

fn facts(plan: &Plan, run: &Run) -> Vec<(String, String)> {
    let shape = &plan.shape;
    let volumes: u32 = shape.servers.iter().map(|server| u32::from(server.volumes)).sum();
    let storages: Vec<_> = (shape.storages.iter())
        .map(|s| {
            let durability = if s.relaxed { "in page caches (async)" } else { "on disk (sync)" };
            format!(
                "{} replicas, write quorum {} {durability}, chunks of {} KiB",
                s.replication,
                s.quorum,
                s.chunk_bytes >> 10
            )
        })
        .collect();
    let figures = run.report.figures;
    let fact = |name: &str, value: String| (name.to_owned(), value);
    vec![
        fact("Profile", plan.profile.to_string()),
        fact(
            "Cluster",
            format!(
                "{}, {} with {} on {}",
                count(shape.masters as u64, "master"),
                count(shape.servers.len() as u64, "chunkserver"),
                count(volumes.into(), "volume"),
                count(shape.racks().len() as u64, "rack")
            ),
        ),
        fact("Users", format!("{} on {}", shape.users, count(shape.clients as u64, "client"))),
        fact("Files", storages.join("; ")),
        fact("Faults planned", plan.injections.len().to_string()),
        fact(
            "Ran for",
            format!("{:.3} simulated s, {} inputs", figures.simulated_ms as f64 / 1e3, figures.inputs),
        ),
    ]
}

fn chunks(run: &Run, new_ids: &[u32]) -> Vec<Chunk> {
    let new_id = |id: TraceEventId| new_ids.get(id as usize).copied().unwrap_or(0);
    let about = run.subjects.about.iter().filter_map(|about| about.chunk);
    let ids: BTreeSet<_> = about.chain(run.timeline.entries.keys().copied()).collect();
    let encode_chunk = |id: &cairn_core::id::ChunkId| {
        let replicas = run.timeline.replicas.get(id).into_iter().flatten().map(|(server, changes)| {
            let states = changes.iter().map(|change| match change.now {
                Some(replica) => {
                    let state = format!("{:?}", replica.state).to_lowercase();
                    (
                        new_id(change.after),
                        state,
                        replica.version,
                        replica.staged,
                        replica.ready,
                        replica.committed,
                        replica.durable,
                    )
                }
                None => (new_id(change.after), String::new(), 0, 0, 0, 0, 0),
            });
            (server.clone(), states.collect())
        });
        let entry_changes = run.timeline.entries.get(id).into_iter().flatten();
        Chunk {
            id: id.0,
            files: run.subjects.chunks.get(id).into_iter().flatten().copied().collect(),
            replicas: replicas.collect(),
            master: entry_changes
                .map(|change| (new_id(change.after), describe_entry(run, change.now.as_ref())))
                .collect(),
        }
    };
    ids.iter().map(encode_chunk).collect()
}

fn describe_entry(run: &Run, entry: Option<&super::timeline::Entry>) -> String {
    let Some(entry) = entry else { return "not in the catalog".into() };
    let file = entry.file.as_ref().map_or(String::new(), |file| format!(" · {file}"));
    match entry.sealed {
        Some(length) => {
            format!(
                "sealed v{} · {length} bytes · {} of {} replicas good{file}",
                entry.version, entry.good, entry.target
            )
        }
        None => {
            let names: Vec<_> = (entry.members.iter())
                .map(|member| match run.subjects.servers.get(member) {
                    Some(node) => run.record.nodes[usize::from(*node)].clone(),
                    None => member.to_string(),
                })
                .collect();
            format!("open v{} on {} · write quorum {}{file}", entry.version, names.join(", "), entry.quorum)
        }
    }
}

fn events(run: &Run, is_included: &[bool], new_ids: &[u32]) -> (Events, Vec<String>) {
    let mut out = Events::default();
    let mut templates: BTreeMap<String, u32> = BTreeMap::new();
    let mut previous_time = 0;
    for (at, trace_event) in run.record.trace_events.iter().enumerate().filter(|(at, _)| is_included[*at]) {
        let new_id = new_ids[at];
        let (kind, peer) = kind(&trace_event.details);
        // A received message has the same text as its send event, so it is not repeated.
        let repeats = matches!(trace_event.details, EventDetails::Received { message: None, .. })
            && trace_event.cause.is_some();
        let text =
            if repeats { String::new() } else { describe_event(&run.record, &run.subjects, trace_event) };
        let (template, numbers) = split_numbers(&text);
        let count = templates.len() as u32;
        let about = run.subjects.about[at];
        out.after.push(trace_event.at.0 - previous_time);
        previous_time = trace_event.at.0;
        out.node.push(digit(trace_event.node.map_or(0, |node| node + 1)));
        out.kind.push(digit(kind));
        let cause = trace_event.cause.filter(|cause| is_included[*cause as usize]);
        out.cause.push(cause.map_or(0, |cause| new_id - new_ids[cause as usize]));
        out.peer.push(digit(peer.map_or(0, |node| node + 1)));
        out.chunk.push(about.chunk.map_or(0, |chunk| chunk.0));
        out.file.push(about.files[0].map_or(-1, i64::from));
        out.text.push(*templates.entry(template).or_insert(count));
        if new_id > 0 {
            out.numbers.push('|');
        }
        out.numbers.push_str(&numbers);
        if let EventDetails::Replied { called: Some(called), .. } = trace_event.details
            && is_included[called as usize]
        {
            out.calls.insert(new_id, new_ids[called as usize]);
        }
    }
    let mut ordered_templates = vec![String::new(); templates.len()];
    for (template, index) in templates {
        ordered_templates[index as usize] = template;
    }
    (out, ordered_templates)
}

/// Encodes a number as one character, counted from `'0'`.
fn digit(number: u16) -> char {
    char::from_u32(u32::from('0') + u32::from(number)).unwrap_or('0')
}

fn kind(details: &EventDetails) -> (u16, Option<u16>) {
    match details {
        EventDetails::Woken { .. } => (0, None),
        EventDetails::Received { from, .. } => (1, *from),
        EventDetails::DiskCompleted { .. } => (2, None),
        EventDetails::Called { .. } => (3, None),
        EventDetails::PeerLost { other } => (4, *other),
        EventDetails::Sent { to, .. } => (5, *to),
        EventDetails::DiskStarted { .. } => (6, None),
        EventDetails::Replied { .. } => (7, None),
        EventDetails::Logged { .. } => (8, None),
        EventDetails::World { .. } => (9, None),
        EventDetails::Violation { .. } => (10, None),
    }
}

/// Splits a text into a template and its numbers, including checksums. Most texts differ only in those.
fn split_numbers(text: &str) -> (String, String) {
    let mut template = String::new();
    let mut numbers = Vec::new();
    let mut rest = text;
    while let Some(at) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
        template.push_str(&rest[..at]);
        rest = &rest[at..];
        let word = &rest[..rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len())];
        rest = &rest[word.len()..];
        let is_checksum = word.len() >= 8
            && word.bytes().all(|b| b.is_ascii_hexdigit())
            && word.bytes().any(|b| b.is_ascii_digit());
        if is_checksum {
            template.push('\u{1}');
            numbers.push(word);
            continue;
        }
        let mut unparsed = word;
        while let Some(at) = unparsed.find(|c: char| c.is_ascii_digit()) {
            template.push_str(&unparsed[..at]);
            template.push('\u{1}');
            let digits =
                unparsed.len() - at - unparsed[at..].trim_start_matches(|c: char| c.is_ascii_digit()).len();
            numbers.push(&unparsed[at..at + digits]);
            unparsed = &unparsed[at + digits..];
        }
        template.push_str(unparsed);
    }
    template.push_str(rest);
    (template, numbers.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips_through_template_and_numbers() {
        let text = "Seal chunk=7 v=2 len=65536 crc=0a1b2c3d on cs1 é 12";
        let (template, numbers) = split_numbers(text);
        assert_eq!(template, "Seal chunk=\u{1} v=\u{1} len=\u{1} crc=\u{1} on cs\u{1} é \u{1}");
        assert_eq!(numbers, "7 2 65536 0a1b2c3d 1 12");
        let mut parts = numbers.split(' ');
        let rebuilt: String = template
            .chars()
            .map(
                |character| {
                    if character == '\u{1}' { parts.next().unwrap().into() } else { character.to_string() }
                },
            )
            .collect();
        assert_eq!(rebuilt, text);
    }
}
