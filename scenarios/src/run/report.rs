//! The result of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::coverage::Mark;
use cairn_core::time::Time;
use runtime_sim::FaultCounts;
use runtime_sim::record::Record;
use serde::Serialize;

use crate::plan::Feature;
use crate::violation::Violation;
use crate::workload::linearizability::objects::HistoryVerdict;

#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    /// Invariant violations; empty if the run passed.
    pub violations: Vec<Violation>,
    pub figures: Figures,
    /// Hash over the trace.
    pub trace_hash: u64,
    /// The trace, if it was requested.
    pub trace: String,
    /// The recorded events, if they were requested.
    pub record: Option<Record>,
    /// Counts of the injected faults.
    pub faults: FaultCounts,
    pub features: BTreeSet<Feature>,
    /// The kinds of faults that took effect.
    pub injected: BTreeSet<String>,
    /// The planned faults and the phases, each with its start.
    pub timeline: Vec<(Time, String)>,
    /// The number of checks that each exemption skipped.
    pub exemptions: BTreeMap<String, u64>,
    /// The coverage marks that the run reached.
    pub marks: BTreeSet<Mark>,
    /// CPU time used.
    pub cpu: Duration,
}

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Figures {
    /// Inputs handled by the state machines.
    pub inputs: u64,
    /// Simulated milliseconds.
    pub simulated_ms: u64,
    /// The simulated milliseconds of the fault phase.
    pub fault_ms: u64,
    /// The inputs of the fault phase.
    pub fault_inputs: u64,
    /// Operations that succeeded.
    pub done: u64,
    /// Operations rejected for a reason that the model expects.
    pub refused: u64,
    /// Operations that failed without a change.
    pub failed: u64,
    /// Changes with an unknown outcome.
    pub unknown: u64,
    /// Calls on shared names that were linearized.
    pub ordered: u64,
    /// Shared objects whose histories were too large to check.
    pub undecided: u64,
    /// Records in files with concurrent appenders.
    pub records: u64,
}

impl Figures {
    pub(super) fn count(&mut self, verdict: HistoryVerdict) {
        self.ordered = verdict.calls as u64;
        self.undecided = verdict.undecided as u64;
    }
}
