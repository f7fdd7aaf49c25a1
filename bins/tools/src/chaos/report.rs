//! The result of a chaos run, as text and as JSON.

use std::time::Duration;

use cairn_common::output;
use serde_json::{Value, json};
use workload::violation::Violation;

use super::check::CheckStats;
use super::log::Log;
use super::recordings::ReplayStats;
use super::workloads::cold_files::ColdStats;
use super::workloads::editors::EditStats;
use super::workloads::file_system::Counts;
use super::workloads::users::OperationStats;
use super::workloads::writers::AppendStats;

/// Maximum bytes printed per violation. The model's violations list every possible state and can be long.
const MAX_VIOLATION_BYTES: usize = 600;

/// The totals of a run.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// The network mode, as `--network` names it.
    pub(super) network: &'static str,
    pub(super) rounds: usize,
    pub(super) stats: OperationStats,
    pub(super) records: AppendStats,
    pub(super) edits: EditStats,
    pub(super) model: Counts,
    pub(super) cold: Option<ColdStats>,
    /// With `--record`.
    pub(super) replayed: Option<ReplayStats>,
    /// Totals over all checks, and the longest convergence time.
    pub(super) checked: CheckStats,
    /// Number of calls on shared names that were checked for linearizability.
    pub(super) linearized_calls: usize,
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
        let OperationStats { done, refused, failed, unknown, stored_bytes, read_bytes } = self.stats;
        let AppendStats { acknowledged, unknown: unknown_appends, followed_bytes, found } = self.records;
        let synced = self.edits.synced;
        let injections: Vec<String> =
            log.injections().iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        let mut text = format!(
            "chaos: {:.0} s, {} rounds, network: {}; faults: {}\n  \
             operations: {done} done, {refused} correctly rejected, {failed} failed, {unknown} with unknown outcome; {} stored, {} read\n  \
             checked afterwards: {} files ({}), {} replicas of chunks on disks; converged at most {:.1} s after healing\n  \
             {} calls on shared names checked for linearizability\n  \
             records appended to shared files: {acknowledged} acknowledged, {unknown_appends} with unknown outcome; {} followed; {found} found afterwards\n  \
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
            self.checked.convergence_seconds,
            self.linearized_calls,
            output::size(followed_bytes),
            self.edits.unknown,
            self.edits.checked,
        );
        if !self.model.is_empty() {
            let counts = self.model.iter().map(|(name, count)| format!("{count} {}", name.replace('_', " ")));
            text.push_str(&format!("\n  model of the file system: {}", Vec::from_iter(counts).join(", ")));
        }
        if self.checked.stripe_count > 0 {
            let encoded = output::size(self.checked.coded_bytes);
            let stripe_count = self.checked.stripe_count;
            text.push_str(&format!(
                "\n  cold files: {encoded} encoded, parity of {stripe_count} stripes verified"
            ));
        }
        if let Some(ColdStats { degraded_reads, derived }) = self.cold {
            text.push_str(&format!(
                "\n  {degraded_reads} degraded reads of cold files; at least {derived} shards reconstructed"
            ));
        }
        if let Some(ReplayStats { recordings, steps }) = self.replayed {
            text.push_str(&format!(
                "\n  {recordings} recordings of masters replayed without a difference: {steps} steps"
            ));
        }
        for (outages, description) in
            [(&self.failovers, "leader kills"), (&self.vanished, "times the leader's machine vanished")]
        {
            let Some(longest) = outages.last() else { continue };
            text.push_str(&format!(
                "\n  {} {description}: writes unavailable for {} ms (median), {} ms at most",
                outages.len(),
                outages[outages.len() / 2].as_millis(),
                longest.as_millis()
            ));
        }
        for violation in &self.violations {
            let mut line = violation.to_string();
            if line.len() > MAX_VIOLATION_BYTES {
                line.truncate(line.floor_char_boundary(MAX_VIOLATION_BYTES));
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
        let OperationStats { done, refused, failed, unknown, stored_bytes, read_bytes } = self.stats;
        let AppendStats { acknowledged, unknown: unknown_appends, followed_bytes, found } = self.records;
        let injections: serde_json::Map<String, Value> =
            log.injections().iter().map(|(kind, count)| (kind.to_string(), json!(count))).collect();
        let violations: Vec<Value> = self
            .violations
            .iter()
            .map(|violation| json!({ "checker": violation.checker, "text": violation.text }))
            .collect();
        let milliseconds =
            |outages: &[Duration]| outages.iter().map(|outage| outage.as_millis() as u64).collect::<Vec<_>>();
        json!({
            "seed": seed, "seconds": log.seconds(), "rounds": self.rounds, "network": self.network, "faults": injections,
            "done": done, "refused": refused, "failed": failed, "unknown": unknown,
            "stored_bytes": stored_bytes, "read_bytes": read_bytes, "ordered": self.linearized_calls,
            "checked_files": self.checked.files, "checked_bytes": self.checked.bytes,
            "checked_replicas": self.checked.replicas, "whole_after_seconds": self.checked.convergence_seconds,
            "appended": acknowledged, "append_unknown": unknown_appends, "followed_bytes": followed_bytes, "checked_records": found,
            "edited": self.edits.synced, "edit_unknown": self.edits.unknown, "checked_edited": self.edits.checked,
            "checked_groups": self.checked.stripe_count, "checked_coded_bytes": self.checked.coded_bytes,
            "read_around": self.cold.map(|cold| cold.degraded_reads), "derived": self.cold.map(|cold| cold.derived),
            "failover_ms": milliseconds(&self.failovers), "vanished_ms": milliseconds(&self.vanished),
            "model": self.model, "replayed": self.replayed,
            "violations": violations, "clean": self.is_clean(),
        })
    }
}
