//! Renders a state machine's metrics in the Prometheus text format.
//!
//! State machines count in milliseconds and follow no naming convention. Prometheus expects base units
//! (seconds, bytes), and the suffix `_total` on counters only. A metric that breaks these rules is also
//! served under a conforming name; the old name remains for existing dashboards.

use cairn_core::stats::{Metric, MetricKind, Metrics};
use metrics::{Key, Label, Level, Metadata, Recorder, Unit};
use metrics_exporter_prometheus::PrometheusBuilder;

/// Uses a new recorder for each scrape, so that metrics that are no longer reported disappear.
pub(crate) fn render(metrics: &Metrics, ready: bool) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    let metadata = Metadata::new("cairn", Level::INFO, None);
    let record = |metric: &Metric| {
        let labels: Vec<Label> =
            metric.label.iter().map(|(key, value)| Label::new(key.clone(), value.clone())).collect();
        let key = Key::from_parts(metric.name.clone(), labels);
        let name = metric.name.clone().into();
        let help = metric.help.clone().into();
        match metric.kind {
            MetricKind::Counter => {
                recorder.describe_counter(name, None::<Unit>, help);
                recorder.register_counter(&key, &metadata).absolute(metric.value as u64);
            }
            MetricKind::Gauge => {
                recorder.describe_gauge(name, None::<Unit>, help);
                recorder.register_gauge(&key, &metadata).set(metric.value);
            }
        }
    };
    process_metrics(ready).iter().for_each(record);
    for metric in metrics {
        match renamed(metric).filter(|new| !metrics.iter().any(|other| other.name == new.name)) {
            Some(new) => {
                record(&Metric { help: format!("Old name of {}.", new.name), ..metric.clone() });
                record(&new);
            }
            None => record(metric),
        }
    }
    recorder.handle().render()
}

/// Returns the metric under its conventional name, if that differs.
fn renamed(metric: &Metric) -> Option<Metric> {
    let stem = metric.name.strip_suffix("_total").unwrap_or(&metric.name);
    let (stem, value, help) = match stem.strip_suffix("_ms") {
        Some(stem) => {
            let help = metric.help.replace("Milliseconds", "Seconds").replace("milliseconds", "seconds");
            (format!("{stem}_seconds"), metric.value / 1000.0, help)
        }
        None => (stem.to_owned(), metric.value, metric.help.clone()),
    };
    let name = match metric.kind {
        MetricKind::Counter => format!("{stem}_total"),
        MetricKind::Gauge => stem,
    };
    // The recorder stores counters as integers, so fractions of a second would be lost.
    let kind = metric.kind;
    (name != metric.name).then_some(Metric { name, value, help, kind, label: metric.label.clone() })
}

/// Returns the process metrics, under the names that all Prometheus client libraries use.
fn process_metrics(ready: bool) -> Vec<Metric> {
    let gauge = |name: &str, help: &str, value: Option<u64>| {
        let name = name.into();
        let help = help.into();
        value.map(|value| Metric { name, help, value: value as f64, label: None, kind: MetricKind::Gauge })
    };
    let descriptors = std::fs::read_dir("/proc/self/fd").ok().map(|open| open.count() as u64);
    let max = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let (name, help) = cairn_node::console::DROPPED_LINES_METRIC;
    let dropped = gauge(name, help, Some(cairn_node::console::dropped_lines()));
    [
        gauge("cairn_ready", "1 if the daemon is serving requests, otherwise 0.", Some(u64::from(ready))),
        dropped.map(|metric| Metric { kind: MetricKind::Counter, ..metric }),
        gauge("process_resident_memory_bytes", "Resident memory size in bytes.", resident_bytes()),
        gauge("process_open_fds", "Number of open file descriptors.", descriptors),
        gauge("process_max_fds", "Maximum number of open file descriptors.", max),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kib| kib * 1024)
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};

    use super::*;

    fn metric(name: &str, label: Option<(&str, &str)>, kind: MetricKind, value: f64) -> Metric {
        let label = label.map(|(key, value)| (key.into(), value.into()));
        Metric { name: name.into(), label, kind, help: "Milliseconds of \"x\\y\"\nand more.".into(), value }
    }

    /// A sample: name, label and value.
    type Sample = (String, Option<(String, String)>, f64);

    /// Reverses the format's escaping. `quotes` says whether quotation marks are escaped.
    fn unescape(text: &str, quotes: bool) -> String {
        let mut chars = text.chars();
        let mut out = String::new();
        while let Some(c) = chars.next() {
            assert!(c != '\n' && (!quotes || c != '"'), "not escaped in {text:?}");
            out.push(match c {
                '\\' => match chars.next() {
                    Some('n') => '\n',
                    Some('\\') => '\\',
                    Some('"') if quotes => '"',
                    other => panic!("invalid escape \\{other:?} in {text:?}"),
                },
                c => c,
            });
        }
        out
    }

    fn is_name(name: &str) -> bool {
        name.starts_with(|c: char| c.is_ascii_alphabetic() || matches!(c, '_' | ':'))
            && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | ':'))
    }

    /// Parses the text format (version 0.0.4) strictly: HELP and TYPE precede a metric's samples, which are
    /// contiguous and unique.
    fn parse(text: &str) -> (HashMap<String, String>, HashMap<String, String>, Vec<Sample>) {
        assert!(text.is_empty() || text.ends_with('\n'));
        let mut helps = HashMap::new();
        let mut types = HashMap::new();
        let mut samples = Vec::<Sample>::new();
        let mut current_name = String::new();
        let mut finished_names = HashSet::new();
        let mut seen = HashSet::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let comment = line.strip_prefix("# ").map(|rest| rest.splitn(3, ' ').collect::<Vec<_>>());
            let name = match comment.as_deref() {
                Some(["HELP", name, help]) => {
                    assert!(helps.insert(name.to_string(), unescape(help, false)).is_none(), "{line}");
                    name.to_string()
                }
                Some(["TYPE", name, kind @ ("counter" | "gauge")]) => {
                    assert!(types.insert(name.to_string(), kind.to_string()).is_none(), "{line}");
                    name.to_string()
                }
                Some(_) => panic!("{line}"),
                None => {
                    let (series, value) = line.rsplit_once(' ').unwrap();
                    let (name, label) = match series.split_once('{') {
                        Some((name, rest)) => {
                            let (key, value) = rest.strip_suffix("\"}").unwrap().split_once("=\"").unwrap();
                            assert!(is_name(key), "{line}");
                            (name, Some((key.to_owned(), unescape(value, true))))
                        }
                        None => (series, None),
                    };
                    assert!(types.contains_key(name), "a sample without type: {line}");
                    assert!(seen.insert(series.to_owned()), "twice: {line}");
                    samples.push((name.to_owned(), label, value.parse().unwrap()));
                    name.to_owned()
                }
            };
            assert!(is_name(&name), "{line}");
            if name != current_name {
                assert!(finished_names.insert(name.clone()), "{name} is in two places");
                current_name = name;
            }
        }
        (helps, types, samples)
    }

    #[test]
    fn output_is_valid_prometheus_text_with_old_and_conventional_names() {
        let odd = "a \"b\" \\ c\nd}";
        let text = render(
            &vec![
                metric("cairn_appends_total", None, MetricKind::Counter, 3.0),
                metric("cairn_written_bytes", None, MetricKind::Counter, 5.0),
                metric("cairn_free_bytes", Some(("volume", "1")), MetricKind::Gauge, 7.0),
                metric("cairn_free_bytes", Some(("volume", odd)), MetricKind::Gauge, 8.0),
                metric("cairn_uptime_ms", None, MetricKind::Gauge, 1500.0),
            ],
            true,
        );
        let (helps, types, samples) = parse(&text);
        let value = |name: &str, label: Option<&str>| {
            let mut found = samples.iter().filter(|(sample_name, sample_label, _)| {
                sample_name == name && sample_label.as_ref().map(|(_, value)| value.as_str()) == label
            });
            let value = found.next().unwrap_or_else(|| panic!("{name} is not in\n{text}")).2;
            assert!(found.next().is_none());
            value
        };
        assert_eq!(value("cairn_appends_total", None), 3.0);
        assert_eq!(
            (value("cairn_written_bytes", None), value("cairn_written_bytes_total", None)),
            (5.0, 5.0)
        );
        assert_eq!((value("cairn_free_bytes", Some("1")), value("cairn_free_bytes", Some(odd))), (7.0, 8.0));
        assert_eq!((value("cairn_uptime_ms", None), value("cairn_uptime_seconds", None)), (1500.0, 1.5));
        assert_eq!(value("cairn_ready", None), 1.0);
        assert!(value("process_open_fds", None) > 0.0 && value("process_resident_memory_bytes", None) > 0.0);
        assert_eq!(helps["cairn_uptime_seconds"], "Seconds of \"x\\y\"\nand more.");
        assert_eq!(helps["cairn_uptime_ms"], "Old name of cairn_uptime_seconds.");
        assert_eq!(
            (types["cairn_written_bytes_total"].as_str(), types["cairn_uptime_seconds"].as_str()),
            ("counter", "gauge")
        );
        for name in types.keys().filter(|name| !helps[*name].starts_with("Old name of ")) {
            assert_eq!(name.ends_with("_total"), types[name] == "counter", "{name}");
            assert!(!name.ends_with("_ms"), "{name}");
        }
    }
}
