use super::*;
use crate::runs::chaos;

fn events() -> Options {
    Options { trace: TraceMode::Events, ..Options::default() }
}

fn kind_of(record: &Record, id: u32) -> &EventDetails {
    &record.trace_events[id as usize].details
}

#[test]
fn every_arrival_and_completion_links_to_its_cause() {
    let outcome = chaos(5, events(), 400);
    let full = chaos(5, options(), 400);
    assert_eq!((outcome.trace_hash, &outcome.trace), (full.trace_hash, &full.trace));
    assert!(full.record.is_none());
    let record = outcome.record.expect("event recording is on");
    let mut arrivals = 0;
    let mut completions = 0;
    let mut effects = 0;
    for (id, event) in record.trace_events.iter().enumerate() {
        let cause = event.cause.map(|cause| {
            assert!((cause as usize) < id, "{id} comes from {cause}");
            let cause = &record.trace_events[cause as usize];
            assert!(cause.at <= event.at);
            cause
        });
        match (&event.details, cause) {
            (EventDetails::Received { from, message: None }, Some(cause)) => {
                arrivals += 1;
                assert_eq!(cause.node, *from);
                assert!(
                    matches!(&cause.details, EventDetails::Sent { to, .. } if *to == event.node),
                    "{cause:?}"
                );
            }
            (EventDetails::DiskCompleted { op, .. }, Some(cause)) => {
                completions += 1;
                assert_eq!(cause.node, event.node);
                assert!(
                    matches!(&cause.details, EventDetails::DiskStarted { op: begun, .. } if begun == op),
                    "{cause:?}"
                );
            }
            (
                EventDetails::Sent { .. } | EventDetails::DiskStarted { .. } | EventDetails::Replied { .. },
                Some(cause),
            ) => {
                effects += 1;
                assert_eq!((cause.node, cause.at), (event.node, event.at));
            }
            (
                EventDetails::Received { message: None, .. }
                | EventDetails::DiskCompleted { .. }
                | EventDetails::Sent { .. },
                None,
            ) => {
                panic!("{event:?} has no cause")
            }
            _ => {}
        }
        if let EventDetails::Replied { called: Some(called), call, .. } = &event.details {
            assert!(
                matches!(kind_of(&record, *called), EventDetails::Called { call: called_id, .. } if called_id == call)
            );
        }
        let line = &outcome.trace[event.line.clone()];
        assert!(line.is_empty() || line.ends_with('\n') && line.matches('\n').count() == 1, "{line:?}");
    }
    assert!(arrivals > 50 && completions > 50 && effects > 400, "{arrivals} {completions} {effects}");
    let lines: usize = record.trace_events.iter().map(|event| event.line.len()).sum();
    assert_eq!(lines, outcome.trace.len(), "each line belongs to one event");
}

#[test]
fn condition_lasts_from_injection_to_healing() {
    let outcome = run(1, events(), |world| async move {
        start(&world, "a", true);
        start(&world, "b", true);
        world.sleep(Span::from_ms(10)).await;
        world.partition(&["a"], &["b"]);
        world.kill("b");
        world.sleep(Span::from_ms(100)).await;
        send(&world, "a", dial("b"), read_request(1)).await;
        world.restart("b");
        world.sleep(Span::from_ms(100)).await;
        world.heal_all();
        world.trace_violation("test", "nothing is wrong");
        execute(&world, "b", Command::WakeIn(Span::from_ms(1))).await;
    });
    let record = outcome.record.expect("event recording is on");
    let conditions: Vec<_> = (record.conditions.iter())
        .map(|c| {
            let span = (c.until.0 - c.from.0) / 1_000_000;
            (record.nodes[usize::from(c.node)].as_str(), c.part, c.text.as_str(), span)
        })
        .collect();
    assert!(conditions.contains(&("b", FaultTarget::Process, "down", 100)), "{conditions:?}");
    assert!(conditions.contains(&("a", FaultTarget::Cut, "cut off from b", 200)), "{conditions:?}");
    assert!(
        record.trace_events.iter().any(
            |event| matches!(&event.details, EventDetails::Violation { checker, .. } if checker == "test")
        )
    );
    assert!(
        outcome.trace.contains("world    ! invariant violated: test: nothing is wrong\n"),
        "{}",
        outcome.trace
    );
}
