//! `cairn-sim explore`: checks every order of events in small models.

use std::io::Write as _;

use crate::explore::{Outcome, SCOPES, Scope, explore};
use anyhow::Context as _;

use super::shared;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Check only this model [default: all].
    #[arg(long)]
    scope: Option<String>,
    /// Stop checking a model after this many distinct states.
    #[arg(long, default_value_t = 100_000_000)]
    states: u64,
    /// Enable this mutant; the command then succeeds only if it finds a counterexample.
    #[arg(long)]
    defect: Option<String>,
    /// Print the outcomes as JSON.
    #[arg(long)]
    json: bool,
    /// List the models with their descriptions.
    #[arg(long)]
    list: bool,
}

/// Returns whether the outcome is as expected: no counterexample without a mutant, and one with a mutant.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    if args.list {
        for scope in SCOPES {
            writeln!(std::io::stdout(), "{:14} {}", scope.name, scope.about)?;
        }
        return Ok(true);
    }
    let scopes: Vec<&Scope> = match &args.scope {
        Some(name) => vec![Scope::by_name(name).with_context(|| {
            let names: Vec<_> = SCOPES.iter().map(|scope| scope.name).collect();
            format!("unknown model {name}; choose one of {}", names.join(", "))
        })?],
        None => SCOPES.iter().collect(),
    };
    let defect = match &args.defect {
        Some(name) => shared::ensure_mutant_build(Some(shared::defect_by_name(name)?))?,
        None => None,
    };
    let mut outcomes = Vec::new();
    for scope in scopes {
        let outcome = explore(scope, defect, args.states);
        if !args.json {
            print(&outcome)?;
        }
        let has_counterexample = outcome.counterexample.is_some();
        outcomes.push(outcome);
        if has_counterexample {
            break;
        }
    }
    if args.json {
        shared::print_json(&outcomes)?;
    }
    let has_counterexample = outcomes.iter().any(|outcome| outcome.counterexample.is_some());
    Ok(has_counterexample == args.defect.is_some())
}

fn print(outcome: &Outcome) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    let seconds = outcome.wall_ms as f64 / 1e3;
    writeln!(
        out,
        "{:14} {} states, {} steps, depth {}, {} node states, {seconds:.1} s, {:.0} states/s: {}",
        outcome.scope,
        outcome.states,
        outcome.transitions,
        outcome.depth,
        outcome.node_states,
        outcome.states as f64 / seconds.max(1e-3),
        match (&outcome.counterexample, outcome.exhausted) {
            (Some(_), _) => "invariant violated",
            (None, true) => "exhausted, all invariants held",
            (None, false) => "NOT exhausted, all invariants held so far",
        }
    )?;
    if let Some(counterexample) = &outcome.counterexample {
        for (i, step) in counterexample.steps.iter().enumerate() {
            writeln!(out, "{:>4}. {step}", i + 1)?;
        }
        writeln!(out, "violation: {}: {}", counterexample.broken.invariant, counterexample.broken.text)?;
    }
    Ok(())
}
