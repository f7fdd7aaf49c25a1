//! Tests the output of `cairn-sim explain` and of a filtered `replay`. `.ci/explain-page` tests the page in a
//! browser.

use std::collections::BTreeSet;

use cairn_core::id::ChunkId;
use runtime_sim::record::EventDetails;
use scenarios::defects::Defect;
use scenarios::plan::Plan;
use scenarios::workload::operation::Operation;

use crate::explain::Run;
use crate::explain::data::{Data, Head};
use crate::explain::filter::{Filter, Unknown};
use crate::explain::narrative::{Step, Tone};
use crate::explain::page::page;

fn head() -> Head {
    Head { seed: "1".into(), commit: "abc".into(), facts: Vec::new(), commands: Vec::new() }
}

fn explained(plan: &Plan, defect: Option<Defect>) -> (Run, Data) {
    let run = Run::of(plan, defect);
    let data = Data::of(&run, plan, head());
    (run, data)
}

/// Extracts the JSON data that is embedded in a page.
fn embedded(html: &str) -> serde_json::Value {
    let start = html.find("id=\"data\">").expect("there is data") + "id=\"data\">".len();
    let end = start + html[start..].find("</script>").expect("it ends");
    serde_json::from_str(&html[start..end]).expect("it is JSON")
}

#[test]
fn fault_free_run_has_a_plain_narrative() {
    let (run, data) = explained(&Plan::tiny(1), None);
    assert_eq!(run.report.violations, []);
    assert!(data.violations.is_empty());
    let steps: Vec<_> = data.narrative.iter().map(|step| format!("{:?}: {}", step.tone, step.text)).collect();
    let is_unsuspicious = |step: &Step| matches!(step.tone, Tone::Plain | Tone::Fault);
    assert!(
        data.narrative.iter().all(is_unsuspicious),
        "nothing is suspicious in a fault-free run: {steps:#?}"
    );
    // The order of steps changes with any change to a state machine, but the set of sentences only with its
    // behavior.
    let sentences: BTreeSet<_> =
        data.narrative.iter().map(|step| step.text.split(" cs").next().unwrap_or_default()).collect();
    insta::assert_snapshot!(sentences.into_iter().collect::<Vec<_>>().join("\n"));
}

#[test]
fn page_is_deterministic_and_its_columns_have_equal_length() {
    let (_, first) = explained(&Plan::tiny(2), None);
    let (_, second) = explained(&Plan::tiny(2), None);
    let html = page(&first).expect("it can be written");
    assert_eq!(html, page(&second).expect("it can be written"));
    assert!(html.len() < 5 << 20, "{} bytes", html.len());
    let events = embedded(&html)["events"].take();
    let count = events["after"].as_array().expect("a column").len();
    assert!(count > 300, "{count} events");
    for column in ["cause", "chunk", "file", "text"] {
        assert_eq!(events[column].as_array().map(Vec::len), Some(count), "{column}");
    }
    for column in ["node", "kind", "peer"] {
        assert_eq!(events[column].as_str().map(|text| text.chars().count()), Some(count), "{column}");
    }
    assert_eq!(events["numbers"].as_str().map(|text| text.split('|').count()), Some(count));
    for (id, cause) in events["cause"].as_array().expect("a column").iter().enumerate() {
        assert!(cause.as_u64().is_some_and(|back| back <= id as u64), "{id} comes from {cause} before it");
    }
}

#[test]
#[cfg_attr(not(feature = "planted"), ignore = "needs mutants: run `cairn-sim mutants --tests`")]
fn with_mutant_violation_links_back_to_the_step_that_caused_it() {
    let (run, data) = explained(&Plan::tiny(1), Defect::by_name("ack-before-data-sync"));
    let violation = data.violations.first().expect("the premature acknowledgement is detected");
    assert_eq!((violation.checker.as_str(), violation.number.as_str()), ("ack-durability", "3"));
    assert!(violation.statement.contains("is held by W replicas"), "{}", violation.statement);
    assert!(violation.id >= 0 && data.events.kind.as_bytes()[violation.id as usize] == b':');
    assert!(run.focus.chunk.is_some() && run.focus.file.is_some(), "{:?}", run.focus);
    assert_eq!(data.narrative.last().map(|step| step.tone), Some(Tone::Violation));
    let odd =
        data.narrative.iter().find(|step| step.tone == Tone::Odd).expect("the faulty step is highlighted");
    assert!(odd.text.contains("are committed, but none"), "{odd:?}");
    let mut at = run.focus.event;
    let mut chain = Vec::new();
    while let Some(cause) = run.record.trace_events[at as usize].cause {
        chain.push(&run.record.trace_events[cause as usize].details);
        at = cause;
    }
    let sent = chain.iter().filter(|details| matches!(details, EventDetails::Sent { .. })).count();
    let ends = chain.iter().filter(|details| matches!(details, EventDetails::DiskCompleted { .. })).count();
    assert!(
        sent >= 2 && ends >= 1,
        "the causes lead from the acknowledgement back through a disk: {chain:?}"
    );
    assert!(
        matches!(chain.last(), Some(EventDetails::Called { .. } | EventDetails::Woken { .. })),
        "{chain:?}"
    );
}

#[test]
fn file_names_are_escaped_in_the_page() {
    let mut plan = Plan::tiny(1);
    let name = "/user0/</script><script>alert(1)</script><img src=x>";
    for step in plan.users.iter_mut().flatten() {
        match &mut step.operation {
            Operation::Put { path, .. } | Operation::Get { path } => *path = name.into(),
            Operation::Rename { from, .. } => *from = name.into(),
            _ => {}
        }
    }
    let (_, data) = explained(&plan, None);
    let html = page(&data).expect("it can be written");
    assert!(!html.contains("<script>alert") && !html.contains("<img"));
    assert_eq!(html.matches("</script>").count(), 2);
    let files = embedded(&html)["files"].take();
    assert!(files.as_array().expect("a list").iter().any(|file| file == name), "{files}");
}

#[test]
fn trace_can_be_filtered_by_chunk_file_or_node() {
    let run = Run::of(&Plan::tiny(1), None);
    let filtered = |filter: Filter| -> Vec<String> {
        let lines = filter.lines(&run.report.trace, &run.record, &run.subjects).expect("the run has it");
        lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
    };
    let all = filtered(Filter::default());
    assert_eq!(all.concat(), run.report.trace);
    let chunk = filtered(Filter { chunk: Some(ChunkId(1)), ..Filter::default() });
    assert!(chunk.len() > 20 && chunk.len() < all.len() / 2, "{} of {}", chunk.len(), all.len());
    assert!(chunk.iter().any(|line| line.contains("ChunkAppend chunk=1 ")), "{chunk:#?}");
    assert!(!chunk.iter().any(|line| line.contains("chunk=2 ")), "{chunk:#?}");
    assert!(chunk.iter().any(|line| line.contains("<- disk")), "{chunk:#?}");
    let both = Filter { chunk: Some(ChunkId(1)), node: Some("cs1".into()), ..Filter::default() };
    assert!(filtered(both).iter().all(|line| line.contains("cs1") || line.contains("world")));
    let file = filtered(Filter { file: Some("/user0/f".into()), ..Filter::default() });
    assert!(
        file.iter().any(|line| line.contains("OpenChunk")) && file.iter().any(|line| line.contains("Rename"))
    );
    let client = filtered(Filter { client: Some(0), ..Filter::default() });
    assert!(client.iter().any(|line| line.contains("client0  <- user")));
    let middle = filtered(Filter { from: Some(1.0), until: Some(1.5), ..Filter::default() });
    assert!(!middle.is_empty() && middle.iter().all(|line| line.trim_start().starts_with("1.")));
    let absent = Filter { node: Some("cs9".into()), ..Filter::default() };
    assert!(matches!(
        absent.lines(&run.report.trace, &run.record, &run.subjects).err(),
        Some(Unknown::Node { .. })
    ));
    let absent = Filter { chunk: Some(ChunkId(999)), ..Filter::default() };
    assert!(absent.lines(&run.report.trace, &run.record, &run.subjects).is_err());
}
