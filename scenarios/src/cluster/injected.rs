//! Records which kinds of faults a run has really injected. A planned fault is not injected if its cue never
//! comes, or if there is nothing for it to hit.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cairn_core::time::Time;
use runtime_sim::FaultCounts;

use super::{Cluster, lock};
use crate::plan::{Fault, Target};

/// The kinds of faults that have been injected so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Injected {
    kinds: Arc<Mutex<BTreeSet<String>>>,
    timeline: Arc<Mutex<Vec<(Time, String)>>>,
}

impl Cluster {
    /// Adds the start of a fault or a phase to the trace and to the report.
    pub(crate) fn announce(&self, text: String) {
        self.world.note(&text);
        lock(&self.injected.timeline).push((self.world.now(), text));
    }
}

impl Injected {
    pub(crate) fn timeline(&self) -> Vec<(Time, String)> {
        lock(&self.timeline).clone()
    }

    pub(crate) fn record(&self, kind: &str) {
        lock(&self.kinds).insert(kind.to_owned());
    }

    /// Returns the recorded kinds, without those that only set a trigger that never fired.
    pub(crate) fn confirmed_by(&self, counts: &FaultCounts) -> BTreeSet<String> {
        let mut kinds = lock(&self.kinds).clone();
        kinds.retain(|kind| match kind.as_str() {
            "crash-point" => counts.crash_points > 0,
            "garble" => counts.corrupted_frames > 0,
            "repeats" => counts.repeats > 0,
            "omits" => counts.omissions > 0,
            _ => true,
        });
        kinds
    }
}

impl Fault {
    /// Returns the name under which a sweep counts the fault, or `None` if it only enables a feature.
    pub(crate) fn counted_as(&self) -> Option<String> {
        Some(match self {
            Fault::Snapshot
            | Fault::Locks
            | Fault::Writers
            | Fault::SharedFile
            | Fault::Mirror
            | Fault::Reclaim
            | Fault::StaleReads
            | Fault::Hosts
            | Fault::Mounts { .. }
            | Fault::Compact { .. }
            | Fault::NearlyFull { .. }
            | Fault::SetClass { .. }
            | Fault::KeepSnapshots { .. }
            | Fault::Busy { .. } => return None,
            Fault::LongPause { target } if target.is_master() => "long-pause-master".to_owned(),
            Fault::LongPause { target: Target::Client(_) } => "long-pause-client".to_owned(),
            Fault::LongPause { .. } => "long-pause-server".to_owned(),
            _ => self.kind(),
        })
    }
}
