//! Decides whether a candidate still fails like the original run: the same checker fails with the mutant, and
//! none fails without it.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use runtime_sim::TraceMode;

use super::ShrinkError;
use scenarios::defects::Defect;
use scenarios::plan::Plan;
use scenarios::run::run;
use scenarios::sweep::parallel;
use scenarios::violation::Violation;

/// Maximum number of suspects to retain. One is enough to start investigating.
const MAX_SUSPECTS: usize = 5;

#[derive(Debug)]
pub(super) struct Oracle {
    defect: Option<Defect>,
    original: Violation,
    jobs: usize,
    /// The number of runs so far.
    pub(super) runs: u64,
    /// Candidates that also fail without the mutant.
    pub(super) suspects: Vec<(Plan, Violation)>,
}

/// The outcome of testing one candidate.
enum Finding {
    Passes,
    Fails,
    FailsAnyway(Violation),
}

impl Oracle {
    pub(super) fn of(plan: &Plan, defect: Option<Defect>, jobs: usize) -> Result<Oracle, ShrinkError> {
        let original = first_violation(plan, defect).ok_or(ShrinkError::Passes)?;
        if defect.is_some()
            && let Some(violation) = first_violation(plan, None)
        {
            return Err(ShrinkError::FailsWithoutDefect(violation));
        }
        Ok(Oracle { defect, original, jobs, runs: 2, suspects: Vec::new() })
    }

    /// Returns the first of `candidates` that fails, independently of the number of parallel jobs.
    pub(super) fn first_failing(
        &mut self,
        candidates: &[(usize, Plan)],
        runs_left: u64,
        deadline: Option<Instant>,
    ) -> Option<(usize, Plan)> {
        let candidates = &candidates[..candidates.len().min(runs_left as usize)];
        let failing = AtomicUsize::new(usize::MAX);
        // Candidates before the earliest known failure must still run, because one of them may fail too.
        let is_due =
            |i: &usize| *i <= failing.load(Ordering::SeqCst) && deadline.is_none_or(|at| Instant::now() < at);
        let findings = parallel::each((0..candidates.len()).take_while(is_due), self.jobs, |i| {
            let finding = self.test_candidate(&candidates[i].1);
            if matches!(finding, Finding::Fails) {
                failing.fetch_min(i, Ordering::SeqCst);
            }
            finding
        });
        // Runs after the first failure depend on the number of jobs, so they are not counted.
        for ((number, plan), finding) in candidates.iter().zip(findings) {
            match finding {
                Finding::Passes => self.runs += 1,
                Finding::Fails => {
                    self.runs += 2;
                    return Some((*number, plan.clone()));
                }
                Finding::FailsAnyway(violation) => {
                    self.runs += 2;
                    if self.suspects.len() < MAX_SUSPECTS {
                        self.suspects.push((plan.clone(), violation));
                    }
                }
            }
        }
        None
    }

    /// Returns the violation that `plan` causes.
    pub(super) fn violation_of(&self, plan: &Plan) -> Violation {
        first_violation(plan, self.defect).unwrap_or_else(|| self.original.clone())
    }

    /// Returns in how many of these worlds the same checker fails.
    pub(super) fn fails_in(&mut self, plan: &Plan, worlds: Range<u64>) -> u64 {
        self.runs += worlds.end - worlds.start;
        let fails = |world: u64| {
            let plan = Plan { seed: plan.seed.wrapping_add(world), ..plan.clone() };
            u64::from(
                first_violation(&plan, self.defect).is_some_and(|violation| self.is_same_failure(&violation)),
            )
        };
        parallel::each(worlds, self.jobs, fails).into_iter().sum()
    }

    fn test_candidate(&self, plan: &Plan) -> Finding {
        match first_violation(plan, self.defect) {
            Some(first) if self.is_same_failure(&first) => {}
            _ => return Finding::Passes,
        }
        if self.defect.is_some()
            && let Some(violation) = first_violation(plan, None)
        {
            return Finding::FailsAnyway(violation);
        }
        Finding::Fails
    }

    fn is_same_failure(&self, violation: &Violation) -> bool {
        violation.checker == self.original.checker
            && (violation.checker != "panic" || panic_location(violation) == panic_location(&self.original))
    }
}

/// `file:line` of a panic.
fn panic_location(violation: &Violation) -> &str {
    violation.text.rsplit_once('(').map_or("", |(_, location)| location)
}

fn first_violation(plan: &Plan, defect: Option<Defect>) -> Option<Violation> {
    run(plan, defect, TraceMode::Off).violations.into_iter().next()
}
