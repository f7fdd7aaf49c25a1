//! The result of a chaos run, as text and as JSON.

use std::time::Duration;

use cairn_common::output;
use serde_json::{Value, json};
use workload::violation::Violation;

use super::check::Checked;
use super::log::Log;
use super::workloads::archive::Cold;
use super::workloads::editors::Edits;
use super::workloads::users::OperationStats;
use super::workloads::writers::Records;

/// Maximum bytes printed per violation. The model's violations list every possible state and can be long.
const SHOWN: usize = 600;

/// The totals of a run.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// The network mode, as `--network` names it.
    pub(super) network: &'static str,
    pub(super) rounds: usize,
    pub(super) figures: OperationStats,
    pub(super) records: Records,
    pub(super) edits: Edits,
    pub(super) cold: Option<Cold>,
    /// Totals over all checks, and the longest convergence time.
    pub(super) checked: Checked,
    /// Number of calls on shared names that were checked for linearizability.
    pub(super) ordered: usize,
    pub(super) violations: Vec<Violation>,
    /// How long writes were unavailable after each kill of the leader, in ascending order.
    pub(super) failovers: Vec<Duration>,
    /// The same, for each time that the leader's machine vanished.
    pub(super) vanished: Vec<Duration>,
}

impl Report {
    /// Returns whether the run passed. A run that checked no replica does not.
    pub(super) fn is_clean(&self) -> bool {
        self.violations.is_empty() && self.checked.replicas > 0
    }

    pub(super) fn text(&self, log: &Log) -> String {
        let OperationStats { done, refused, failed, unknown, stored_bytes, read_bytes } = self.figures;
        let Records { acknowledged, doubtful, followed_bytes, found } = self.records;
        let synced = self.edits.synced;
        let injections: Vec<String> =
            log.injections().iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        let mut text = format!(
            "chaos: {:.0} s, {} rounds, network: {}; faults: {}\n  \
             operations: {done} done, {refused} correctly rejected, {failed} failed, {unknown} with unknown outcome; {} stored, {} read\n  \
             checked afterwards: {} files ({}), {} replicas of chunks on disks; converged at most {:.1} s after healing\n  \
             {} calls on shared names checked for linearizability\n  \
             records appended to shared files: {acknowledged} acknowledged, {doubtful} with unknown outcome; {} followed; {found} found afterwards\n  \
             overwrites: {synced} synced, {} with unknown outcome; {} files compared afterwards",
            log.seconds(),
            self.rounds,
            self.network,
            if injections.is_empty() { "none".into() } else { injections.join(", ") },
            output::size(stored_bytes),
            output::size(read_bytes),
            self.checked.files,
            output::size(self.checked.bytes),
            self.checked.replicas,
            self.checked.after,
            self.ordered,
            output::size(followed_bytes),
            self.edits.doubtful,
            self.edits.checked,
        );
        if self.checked.groups > 0 {
            let (encoded, groups) = (output::size(self.checked.coded_bytes), self.checked.groups);
            text.push_str(&format!("\n  cold files: {encoded} encoded, parity of {groups} stripes verified"));
        }
        if let Some(Cold { read_around, derived }) = self.cold {
            text.push_str(&format!(
                "\n  {read_around} degraded reads of cold files; at least {derived} shards reconstructed"
            ));
        }
        for (gaps, what) in
            [(&self.failovers, "leader kills"), (&self.vanished, "times the leader's machine vanished")]
        {
            let Some(longest) = gaps.last() else { continue };
            text.push_str(&format!(
                "\n  {} {what}: writes unavailable for {} ms (median), {} ms at most",
                gaps.len(),
                gaps[gaps.len() / 2].as_millis(),
                longest.as_millis()
            ));
        }
        for violation in &self.violations {
            let mut line = violation.to_string();
            if line.len() > SHOWN {
                line.truncate(line.floor_char_boundary(SHOWN));
                line.push_str("… (see events.log for the rest)");
            }
            text.push_str(&format!("\n  VIOLATION {line}"));
        }
        text.push_str(match (self.is_clean(), self.violations.is_empty()) {
            (true, _) => "\nclean",
            (false, true) => "\nFAILED: nothing was stored, so nothing was tested",
            (false, false) => "\nFAILED",
        });
        text
    }

    pub(super) fn json(&self, seed: u64, log: &Log) -> Value {
        let OperationStats { done, refused, failed, unknown, stored_bytes, read_bytes } = self.figures;
        let Records { acknowledged, doubtful, followed_bytes, found } = self.records;
        let injections: serde_json::Map<String, Value> =
            log.injections().iter().map(|(kind, count)| (kind.to_string(), json!(count))).collect();
        let violations: Vec<Value> = self
            .violations
            .iter()
            .map(|violation| json!({ "checker": violation.checker, "text": violation.text }))
            .collect();
        let milliseconds =
            |gaps: &[Duration]| gaps.iter().map(|gap| gap.as_millis() as u64).collect::<Vec<_>>();
        json!({
            "seed": seed, "seconds": log.seconds(), "rounds": self.rounds, "network": self.network, "faults": injections,
            "done": done, "refused": refused, "failed": failed, "unknown": unknown,
            "stored_bytes": stored_bytes, "read_bytes": read_bytes, "ordered": self.ordered,
            "checked_files": self.checked.files, "checked_bytes": self.checked.bytes,
            "checked_replicas": self.checked.replicas, "whole_after_seconds": self.checked.after,
            "appended": acknowledged, "append_unknown": doubtful, "followed_bytes": followed_bytes, "checked_records": found,
            "edited": self.edits.synced, "edit_unknown": self.edits.doubtful, "checked_edited": self.edits.checked,
            "checked_groups": self.checked.groups, "checked_coded_bytes": self.checked.coded_bytes,
            "read_around": self.cold.map(|cold| cold.read_around), "derived": self.cold.map(|cold| cold.derived),
            "failover_ms": milliseconds(&self.failovers), "vanished_ms": milliseconds(&self.vanished),
            "violations": violations, "clean": self.is_clean(),
        })
    }
}
