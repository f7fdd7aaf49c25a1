//! Prints the results as tables, and converts them to JSON.

use cairn_core_types::time::Span;
use serde_json::{Map, Value, json};

use crate::meter::Cost;
use crate::options::Options;
use crate::phases::{Phase, PhaseResult, Results, seconds};

/// A phase's table omits inputs that have no step this long, unless they take this share of the leader's
/// time.
const NOTABLE_STEP: Span = Span::from_ms(2);
const NOTABLE_PERCENT: u64 = 3;
const MAX_LISTED_ERRORS: usize = 5;

/// Each goal's key, its description, and its highest acceptable value.
const GOALS: [(&str, &str, f64); 10] = [
    ("longest_step_ms", "longest step of the leader, in ms", 50.0),
    ("idle_percent", "idle leader, in % of a core", 20.0),
    ("request_cost_ratio", "highest cost of a request, relative to --compare", 1.5),
    ("failover_elections", "failover: elections", 1.0),
    ("failover_needless_copies", "failover: needless copies", 0.0),
    ("failover_longest_read_seconds", "failover: longest wait of a reader, in seconds", 30.0),
    ("failover_seconds_until_confirmed", "failover: seconds until all replicas are confirmed", 10.0),
    ("failover_seconds_until_repair", "failover: seconds until repair runs", 10.0),
    ("restart_us_per_replica", "restart: cost of a reported replica, in µs", 1.0),
    ("repair_hours", "repair of 100 TB at 100 MB/s per stream, in hours (extrapolated)", 1.0),
];

fn milliseconds(span: Span) -> f64 {
    seconds(span) * 1e3
}

fn mean_microseconds(cost: &Cost) -> f64 {
    seconds(cost.time) * 1e6 / cost.count.max(1) as f64
}

fn percent(part: Span, whole: Span) -> f64 {
    seconds(part) / seconds(whole) * 100.0
}

fn format_figure(value: Option<f64>) -> String {
    value.map_or("none".into(), |value| format!("{value:.2}"))
}

pub(crate) fn print_phase(result: &PhaseResult) {
    let PhaseResult { phase, duration, counts, figures } = result;
    let total = counts.leader_total();
    let busy = percent(counts.leader_total().time, *duration);
    println!(
        "{}: {:.1} s, leader busy {busy:.1} %, {} elections",
        phase.name(),
        seconds(*duration),
        counts.elections
    );
    println!(
        "  longest request {:.0} ms, wait in the mailbox {:.1} ms, step of a follower or a starting master {:.1} ms",
        milliseconds(counts.longest_request),
        milliseconds(counts.longest_wait),
        milliseconds(counts.other_steps.longest)
    );
    println!(
        "  {} report entries, {} copies (at most {} at once, {} to one server), {} drops",
        counts.report_entries,
        counts.copies_ordered,
        counts.max_copies,
        counts.max_copies_per_server,
        counts.drops
    );
    for (key, value) in figures {
        println!(
            "  {}: {}",
            key.replace('_', " "),
            value.map_or("not within the limit".into(), |_| format_figure(*value))
        );
    }
    for (error, count) in counts.errors.iter().take(MAX_LISTED_ERRORS) {
        println!("  error ({count} times): {error}");
    }
    println!("  {:36} {:>9} {:>10} {:>11} {:>12}", "input", "steps", "mean µs", "longest ms", "% of a core");
    for ((category, name), cost) in &counts.steps {
        if cost.longest >= NOTABLE_STEP || cost.time.0 * 100 >= total.time.0 * NOTABLE_PERCENT {
            let input = format!("{category}: {name}");
            let mean = mean_microseconds(cost);
            let longest = milliseconds(cost.longest);
            println!(
                "  {input:36} {:9} {mean:10.1} {longest:11.1} {:12.1}",
                cost.count,
                percent(cost.time, *duration)
            );
        }
    }
    println!();
}

fn cost_to_json(cost: &Cost) -> Value {
    json!({
        "count": cost.count,
        "mean_us": mean_microseconds(cost),
        "longest_ms": milliseconds(cost.longest),
        "allocations": cost.allocations,
        "allocated_bytes": cost.bytes,
    })
}

fn phase_to_json(result: &PhaseResult) -> Value {
    let PhaseResult { duration, counts, figures, .. } = result;
    let steps = counts
        .steps
        .iter()
        .map(|((category, name), cost)| (format!("{category}: {name}"), cost_to_json(cost)));
    let requests = counts.requests.iter().map(|(name, cost)| (name.to_string(), cost_to_json(cost)));
    let mut json = json!({
        "seconds": seconds(*duration),
        "busy_percent": percent(counts.leader_total().time, *duration),
        "longest_step_ms": milliseconds(counts.leader_total().longest),
        "longest_wait_ms": milliseconds(counts.longest_wait),
        "longest_request_ms": milliseconds(counts.longest_request),
    "elections": counts.elections,
        "report_entries": counts.report_entries,
        "copies": counts.copies_ordered,
        "needless_copies": counts.copies_ordered.saturating_sub(counts.lost_replicas),
        "max_copies_per_server": counts.max_copies_per_server,
        "max_copies": counts.max_copies,
    "drops": counts.drops,
        "errors": counts.errors,
        "steps": steps.collect::<Map<_, _>>(),
        "requests": requests.collect::<Map<_, _>>(),
    });
    figures.iter().for_each(|(key, value)| json[key] = json!(value));
    json
}

/// `baseline` is the JSON of another run.
pub(crate) fn to_json(options: &Options, results: &Results, baseline: Option<&Value>) -> Value {
    let phases = results.phases.iter().map(|result| (result.phase.name().to_string(), phase_to_json(result)));
    let mut phases = Value::Object(phases.collect());
    let mut highest_ratio = None;
    if let Some(Value::Object(requests)) = phases.pointer_mut("/load/requests") {
        for (name, cost) in requests {
            let other =
                baseline.and_then(|json| json["phases"]["load"]["requests"][name]["mean_us"].as_f64());
            let ratio = cost["mean_us"].as_f64().zip(other).map(|(own, other)| own / other);
            highest_ratio = highest_ratio.into_iter().chain(ratio).reduce(f64::max);
            cost["ratio"] = json!(ratio);
        }
    }
    let longest = results.phases.iter().map(|result| result.counts.leader_total().longest).max();
    let failover = &phases[Phase::Failover.name()];
    json!({
        "servers": options.servers,
        "mounts": options.mounts,
        "files": options.files,
        "masters": options.masters,
        "leader_heap_bytes": results.leader_bytes,
        "goals": {
            "longest_step_ms": longest.map(milliseconds),
            "idle_percent": phases[Phase::Idle.name()]["busy_percent"],
            "request_cost_ratio": highest_ratio,
            "failover_elections": failover["seconds_until_leader"].as_f64().map(|_| &failover["elections"]),
            "failover_needless_copies": failover["needless_copies"],
            "failover_longest_read_seconds": failover["seconds_until_all_replicas_known"].as_f64().and(failover["longest_request_ms"].as_f64()).map(|ms| ms / 1e3),
            "failover_seconds_until_confirmed": failover["seconds_until_all_replicas_known"],
            "failover_seconds_until_repair": failover["seconds_until_repair"],
            "restart_us_per_replica": phases[Phase::Start.name()]["microseconds_per_replica"],
            "repair_hours": phases[Phase::LoseServer.name()]["extrapolated_hours_for_100_tb"],
        },
        "phases": phases,
    })
}

pub(crate) fn print_summary(json: &Value) {
    if let Some(requests) = json["phases"]["load"]["requests"].as_object() {
        println!("{:20} {:>9} {:>10} {:>8}", "request under load", "count", "mean µs", "ratio");
        for (name, cost) in requests {
            let [mean, ratio] = ["mean_us", "ratio"].map(|key| format_figure(cost[key].as_f64()));
            println!("{name:20} {:>9} {mean:>10} {ratio:>8}", cost["count"].to_string());
        }
        println!();
    }
    let [servers, mounts, files, masters] = ["servers", "mounts", "files", "masters"].map(|key| &json[key]);
    println!("{servers} emulated chunkservers, {mounts} emulated mounts, {files} files, masters: {masters}");
    println!("{:66} {:>10} {:>6}", "measure", "result", "goal");
    for (key, description, goal) in GOALS {
        let value = json["goals"][key].as_f64();
        let verdict = value.map_or("", |value| if value <= goal { "met" } else { "MISSED" });
        println!("{description:66} {:>10} {goal:6} {verdict}", format_figure(value));
    }
    if let Some((bytes, files)) = json["leader_heap_bytes"].as_f64().zip(files.as_f64()) {
        println!(
            "heap of the leader at the end: {:.0} MB, or {:.0} bytes per file",
            bytes / 1e6,
            bytes / files
        );
    }
}
