//! Shrinks a failing plan to a minimal one that still fails. It applies delta debugging (A. Zeller, R.
//! Hildebrandt, "Simplifying and isolating failure-inducing input", 2002) to the plan's lists, and then
//! simplifies the remaining values.
//!
//! Removing a step changes the run's random choices, so a failure can vanish although nothing that it needs
//! was removed. A candidate that passes is therefore tried in several worlds: the same plan with other seeds.

mod edit;
mod oracle;
mod sample;
mod simplify;

use std::time::{Duration, Instant};

use cairn_core::rng::Rng;
use thiserror::Error;

use oracle::Oracle;
use scenarios::defects::Defect;
use scenarios::plan::{FINAL_PLAN_WORLDS, Plan, PlanFile};
use scenarios::violation::Violation;

/// The budget for shrinking.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Maximum number of runs. The result depends on this, but not on `jobs`.
    pub(crate) runs: u64,
    /// A wall-time limit, which makes the result depend on the machine's speed.
    pub(crate) within: Option<Duration>,
    /// The number of parallel runs.
    pub(crate) jobs: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Runs so far.
    pub(crate) runs: u64,
    /// The number of faults that remain.
    pub(crate) injections: usize,
    /// The number of user operations that remain.
    pub(crate) operations: usize,
    /// The number of chunkservers that remain.
    pub(crate) servers: usize,
    /// The current strategy.
    pub(crate) trying: &'static str,
}

/// The result of shrinking.
#[derive(Clone, Debug)]
pub(crate) struct Shrunk {
    /// The smallest plan, with its mutant and the checker that fails.
    pub(crate) file: PlanFile,
    /// That checker's violation.
    pub(crate) violation: Violation,
    /// The number of runs used.
    pub(crate) runs: u64,
    /// In how many of [`FINAL_PLAN_WORLDS`] worlds it fails.
    pub(crate) fails_in: u64,
    /// Whether shrinking ended because nothing more could be removed, and not because the budget ran out.
    pub(crate) is_minimal: bool,
    /// Whether the time limit was reached before the run limit.
    pub(crate) out_of_time: bool,
    /// Rejected candidates that also failed without the mutant, with their violations.
    pub(crate) suspects: Vec<(Plan, Violation)>,
}

/// Each round of random sampling may use the run budget divided by this. A plan that fails in every world
/// needs no sampling.
const SAMPLING_BUDGET_DIVISOR: u64 = 4;

/// A plan with more steps than this is unlikely to be minimal.
const SMALL_PLAN_STEPS: usize = 10;

/// A plan with at most this many steps is cheap enough to try in several worlds.
const MAX_MEASURED_STEPS: usize = 60;

/// The number of worlds in which a new best plan is tried, and the number of failures that counts as
/// reliable.
const RELIABILITY_WORLDS: u64 = 10;
const RELIABLE_FAILURES: u64 = 4;

/// Maximum multiplier for the number of worlds tried before a larger plan is accepted as minimal.
const MAX_WORLD_MULTIPLIER: u64 = 8;

/// The plan cannot be shrunk.
#[derive(Debug, Error)]
pub(crate) enum ShrinkError {
    /// The plan violates no invariant.
    #[error("this run violates no invariant; find a failing seed with `cairn-sim sweep` or `mutants`")]
    Passes,
    /// The plan also fails without the mutant.
    #[error("this run also fails without the mutant ({0}); shrink it without --defect")]
    FailsWithoutDefect(Violation),
}

/// Shrinks `plan`, which must fail with `defect` enabled and pass without it.
///
/// # Errors
/// The plan does not meet that condition.
pub(crate) fn shrink(
    plan: &Plan,
    defect: Option<Defect>,
    limits: Limits,
    progress: impl Fn(Progress),
) -> Result<Shrunk, ShrinkError> {
    let oracle = Oracle::of(plan, defect, limits.jobs)?;
    let mut search = Search {
        best: plan.clone(),
        world_multiplier: 1,
        reliability: 0,
        deadline: limits.within.map(|span| Instant::now() + span),
        limits,
        oracle,
        progress: &progress,
    };
    search.reliability = search.measure_reliability(plan);
    let mut rng = Rng::stream(plan.seed, "samples");
    if !search.try_samples(plan, &mut rng) {
        search.try_large_cuts();
    }
    let mut is_minimal = false;
    while !search.is_out_of_budget() && !is_minimal {
        let before = search.best.clone();
        search.remove_ranges("fewer faults", |plan| plan.injections.len(), edit::without_faults);
        search.remove_ranges("fewer operations", edit::operations, edit::without_operations);
        if search.best.steps() > SMALL_PLAN_STEPS {
            // The search is stuck in a local minimum, so try random samples.
            search.try_samples(plan, &mut rng);
            while search.cut_at_random(&mut rng) {}
        }
        search.simplify();
        if search.best == before && !search.is_out_of_budget() {
            // A failure that needs luck may just have been unlucky, so retry in more worlds.
            is_minimal =
                before.steps() <= SMALL_PLAN_STEPS || search.world_multiplier >= MAX_WORLD_MULTIPLIER;
            search.world_multiplier *= 2;
        }
    }
    Ok(search.finish(defect, is_minimal))
}

struct Search<'a> {
    best: Plan,
    /// Multiplies the worlds in which a candidate is tried.
    world_multiplier: u64,
    /// In how many of [`RELIABILITY_WORLDS`] other worlds `best` fails, up to [`RELIABLE_FAILURES`].
    reliability: u64,
    oracle: Oracle,
    limits: Limits,
    deadline: Option<Instant>,
    progress: &'a dyn Fn(Progress),
}

impl Search<'_> {
    fn is_out_of_budget(&self) -> bool {
        self.oracle.runs >= self.limits.runs || self.deadline.is_some_and(|at| Instant::now() >= at)
    }

    /// Returns the number of worlds in which to try a candidate. In a smaller plan, runs are cheaper and each
    /// step matters more.
    fn worlds(&self) -> u64 {
        let worlds = match self.best.steps() {
            0..=12 => 6,
            13..=40 => 4,
            _ => 2,
        };
        worlds * self.world_multiplier
    }

    /// Adopts the first candidate that still fails in one of `worlds` worlds, and returns its index.
    fn adopt_first_failing(
        &mut self,
        worlds: u64,
        trying: &'static str,
        candidates: &[Plan],
    ) -> Option<usize> {
        let survivable = self.best.is_survivable();
        for world in 0..worlds {
            let tried: Vec<(usize, Plan)> = candidates
                .iter()
                .enumerate()
                .filter(|(_, plan)| plan.check().is_ok() && (plan.is_survivable() || !survivable))
                .map(|(i, plan)| (i, Plan { seed: plan.seed.wrapping_add(world), ..plan.clone() }))
                .collect();
            if self.is_out_of_budget() {
                return None;
            }
            (self.progress)(Progress {
                runs: self.oracle.runs,
                injections: self.best.injections.len(),
                operations: edit::operations(&self.best),
                servers: self.best.shape.servers.len(),
                trying,
            });
            let mut from = 0;
            while !self.is_out_of_budget()
                && let runs_left = self.limits.runs - self.oracle.runs
                && let Some((i, plan)) = self.oracle.first_failing(&tried[from..], runs_left, self.deadline)
            {
                // Reject candidates that fail less reliably. A plan that gets flakier with each removal soon
                // cannot be shrunk further.
                let reliability = self.measure_reliability(&plan);
                if reliability >= self.reliability {
                    self.best = plan;
                    self.reliability = reliability;
                    return Some(i);
                }
                from = tried.iter().position(|(other, _)| *other == i).map_or(tried.len(), |at| at + 1);
            }
        }
        None
    }

    /// Returns in how many other worlds a plan fails, up to `RELIABLE_FAILURES`. Testing a long plan would
    /// take too long, so it is assumed to be as reliable as the best one.
    fn measure_reliability(&mut self, plan: &Plan) -> u64 {
        if plan.steps() > MAX_MEASURED_STEPS {
            return self.reliability;
        }
        self.oracle.fails_in(plan, 1..1 + RELIABILITY_WORLDS).min(RELIABLE_FAILURES)
    }

    /// Tries small random samples of `whole`, and returns whether one fails.
    fn try_samples(&mut self, whole: &Plan, rng: &mut Rng) -> bool {
        let steps = self.best.steps();
        let count = self.limits.runs / SAMPLING_BUDGET_DIVISOR;
        let mut samples: Vec<Plan> = (0..count).map(|_| sample::sample(whole, rng)).collect();
        samples.retain(|plan| plan.steps() < steps);
        self.adopt_first_failing(1, "small samples", &samples).is_some()
    }

    /// Removes many random steps at once, because some can only be removed together. Returns whether that
    /// succeeded.
    fn cut_at_random(&mut self, rng: &mut Rng) -> bool {
        let count = self.limits.runs / SAMPLING_BUDGET_DIVISOR;
        let mut samples: Vec<Plan> = (0..count).map(|_| sample::thinned(&self.best, rng)).collect();
        samples.retain(|plan| plan.steps() < self.best.steps());
        self.adopt_first_failing(1, "random cuts", &samples).is_some()
    }

    /// Tries the largest cuts first, while runs are still long.
    fn try_large_cuts(&mut self) {
        loop {
            let plan = &self.best;
            let users = 0..plan.users.len();
            let mut cuts: Vec<Plan> = Vec::new();
            cuts.extend(
                users.clone().map(|user| edit::without_faults(&edit::only_user(plan, user), 0..usize::MAX)),
            );
            cuts.push(edit::without_faults(plan, 0..usize::MAX));
            cuts.extend([8, 4, 2].map(|part| edit::beginning(plan, part)));
            cuts.extend(users.clone().map(|user| edit::only_user(plan, user)));
            cuts.extend(users.map(|user| edit::without_user(plan, user)));
            cuts.retain(|cut| cut.steps() < plan.steps());
            if self.adopt_first_failing(self.worlds(), "large cuts", &cuts).is_none() {
                return;
            }
        }
    }

    /// Removes ever smaller ranges of a list.
    fn remove_ranges(
        &mut self,
        trying: &'static str,
        length: impl Fn(&Plan) -> usize,
        without: impl Fn(&Plan, std::ops::Range<usize>) -> Plan,
    ) {
        let mut size = length(&self.best).div_ceil(2);
        while size > 0 && !self.is_out_of_budget() {
            let mut from = 0;
            loop {
                let count = length(&self.best);
                let starts: Vec<usize> = (from..count).step_by(size).collect();
                let candidates: Vec<Plan> =
                    starts.iter().map(|&at| without(&self.best, at..(at + size).min(count))).collect();
                match self.adopt_first_failing(self.worlds(), trying, &candidates) {
                    Some(i) => from = starts[i],
                    None => break,
                }
            }
            size = if size == 1 { 0 } else { size.div_ceil(2) };
        }
    }

    fn finish(mut self, defect: Option<Defect>, is_minimal: bool) -> Shrunk {
        let out_of_time = !is_minimal && self.oracle.runs < self.limits.runs;
        let violation = self.oracle.violation_of(&self.best);
        let runs = self.oracle.runs;
        let fails_in = self.oracle.fails_in(&self.best, 0..FINAL_PLAN_WORLDS);
        let file = PlanFile {
            defect: defect.map(|d| d.name().to_owned()),
            checker: Some(violation.checker.clone()),
            fails_in: Some(fails_in),
            ..PlanFile::new(self.best)
        };
        let suspects = std::mem::take(&mut self.oracle.suspects);
        Shrunk { file, violation, runs, fails_in, is_minimal, out_of_time, suspects }
    }
}
