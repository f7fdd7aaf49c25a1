//! The results of a benchmark, and their output.

use anyhow::Result;
use cairn_common::output::{self, Output};
use serde_json::{Value, json};

pub(super) struct Measurement {
    /// Identifies the figure for scripts, so it must never change. It is in lower snake case, unique within
    /// a report, and independent of the parameters and the machine.
    pub(super) id: String,
    pub(super) name: String,
    pub(super) value: f64,
    pub(super) unit: &'static str,
    pub(super) baseline_value: Option<f64>,
}

impl Measurement {
    pub(super) fn new(
        id: impl Into<String>,
        name: impl Into<String>,
        value: f64,
        unit: &'static str,
    ) -> Measurement {
        Measurement { id: id.into(), name: name.into(), value, unit, baseline_value: None }
    }

    pub(super) fn with_baseline(self, baseline_value: f64) -> Measurement {
        Measurement { baseline_value: Some(baseline_value), ..self }
    }

    fn ratio(&self) -> Option<f64> {
        self.baseline_value.map(|baseline_value| self.value / baseline_value)
    }

    /// Returns the name, the value, the baseline and the ratio as text.
    pub(super) fn cells(&self) -> [String; 4] {
        let format_value = |value: f64| match self.unit {
            "B/s" => format!("{}/s", output::size(value as u64)),
            unit => format!("{value:.0} {unit}"),
        };
        [
            self.name.clone(),
            format_value(self.value),
            self.baseline_value.map_or_else(|| "-".into(), format_value),
            self.ratio().map_or_else(|| "-".into(), |ratio| format!("{:.0} %", ratio * 100.0)),
        ]
    }
}

pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Pairs the medians of two alternating series of rounds by id. The baseline may lack some rows.
pub(super) fn compare(
    cairn_rounds: &[Vec<Measurement>],
    baseline_rounds: &[Vec<Measurement>],
) -> Vec<Measurement> {
    let median_of = |rounds: &[Vec<Measurement>], id: &str| {
        let matching = rounds.iter().flatten().filter(|measurement| measurement.id == id);
        Some(matching.map(|measurement| measurement.value).collect::<Vec<f64>>())
            .filter(|values| !values.is_empty())
            .map(median)
    };
    let row = |Measurement { id, name, unit, .. }: &Measurement| {
        Some(Measurement {
            id: id.clone(),
            name: name.clone(),
            value: median_of(cairn_rounds, id)?,
            unit,
            baseline_value: median_of(baseline_rounds, id),
        })
    };
    cairn_rounds.first().into_iter().flatten().filter_map(row).collect()
}

/// Prints the rows of a benchmark that knows them only at its end.
pub(super) fn report(
    out: Output,
    baseline_title: &str,
    measurements: &[Measurement],
    memory: &[(String, u64)],
) -> Result<()> {
    let rows = measurements.iter().map(|measurement| measurement.cells().into()).collect();
    let table = output::table(&["", "CAIRN", baseline_title, "RATIO"], rows, &[1, 2, 3]);
    print_summary(out, &format!("{table}\n"), measurements, memory)
}

/// Prints `table` and the peak memory, or with `--json` all results.
pub(super) fn print_summary(
    out: Output,
    table: &str,
    measurements: &[Measurement],
    memory: &[(String, u64)],
) -> Result<()> {
    let peaks: Vec<String> =
        memory.iter().map(|(name, bytes)| format!("{name} {}", output::size(*bytes))).collect();
    let text = format!("{table}peak memory: {}", peaks.join(", "));
    let values: Vec<Value> = measurements
        .iter()
        .map(|measurement| {
            json!({
                "id": measurement.id, "name": measurement.name, "value": measurement.value,
                "unit": measurement.unit, "ceiling": measurement.baseline_value, "ratio": measurement.ratio(),
            })
        })
        .collect();
    let memory: serde_json::Map<String, Value> =
        memory.iter().map(|(name, bytes)| (name.clone(), (*bytes).into())).collect();
    out.print_result(&text, &json!({ "figures": values, "peak_memory_bytes": memory }))
}
