//! `--record`: every master records its inputs, and the run ends with a replay of each recording.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use cairn_core::recording::Ending;
use runtime_real::flight_recorder::{AcceptedBuilds, Replay, ReplayError, recordings};
use serde::Serialize;
use workload::violation::Violations;

use super::participant::Participant;

/// What was replayed without a finding.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct ReplayStats {
    /// One for each start of a master.
    pub(super) recordings: u64,
    pub(super) steps: u64,
}

/// Returns the value of a master's `--record`.
pub(super) fn first_file(run_dir: &Path, master: Participant) -> PathBuf {
    run_dir.join(format!("{master}.recording"))
}

/// Replays all recordings of the masters, and of the spare machine on which their clones run.
pub(super) fn replay_all(run_dir: &Path, masters: usize, violations: &Violations) -> Result<ReplayStats> {
    let mut stats = ReplayStats::default();
    for index in 0..=masters {
        let master = Participant::Master(index);
        let steps_before = stats.steps;
        for path in recordings(&first_file(run_dir, master))? {
            match replay(&path).with_context(|| format!("cairn-master replay {}", path.display())) {
                Ok(steps) => {
                    stats.recordings += 1;
                    stats.steps += steps;
                }
                Err(error) => violations.add("recordings", format!("{error:#}")),
            }
        }
        if index < masters && stats.steps == steps_before {
            violations.add("recordings", format!("no step of {master} was replayed"));
        }
    }
    Ok(stats)
}

/// Returns the number of steps.
fn replay(path: &Path) -> Result<u64> {
    let mut replay = match Replay::open(File::open(path)?, AcceptedBuilds::Same) {
        // The master was killed right after its start.
        Err(ReplayError::Empty) => return Ok(0),
        opened => opened?,
    };
    while let Some(step) = replay.next_step()? {
        if let Some(finding) = step.finding {
            bail!("step {}: {finding}", step.number);
        }
    }
    ensure!(replay.ending() != Some(Ending::Panicked), "the master panicked");
    Ok(replay.steps())
}
