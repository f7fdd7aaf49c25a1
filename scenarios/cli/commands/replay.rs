//! `cairn-sim replay`: runs one seed or plan and prints a summary or its trace.

use std::io::Write as _;

use crate::explain::Run;
use crate::explain::filter::Filter;
use anyhow::Context as _;
use cairn_core::coverage::{COVERAGE_MARKS, Mark};
use cairn_core::id::ChunkId;
use cairn_trace::TraceFilters;
use runtime_sim::TraceMode;
use scenarios::plan::FINAL_PLAN_WORLDS;
use scenarios::run::run;
use scenarios::sweep::commit;
use scenarios::workload::printable::printable;

use super::shared::{self, RunSelection};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    selection: RunSelection,
    /// Print the whole trace, instead of the faults and the last events that concern a violation.
    #[arg(long)]
    full: bool,
    /// Also print the coverage marks that the run reached.
    #[arg(long)]
    marks: bool,
    #[command(flatten)]
    filter: TraceFilters,
}

/// Returns whether all invariants held.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    let file = args.selection.load()?;
    args.filter.validate()?;
    let TraceFilters { node, chunk, file: path, client, from, to } = args.filter;
    let filter = Filter { node, chunk: chunk.map(ChunkId), file: path, client, from, until: to };
    let defect = shared::ensure_mutant_build(file.defect())?;
    let (report, text) = if args.full && filter.is_empty() {
        let mut report = run(&file.plan, defect, TraceMode::Full);
        let trace = std::mem::take(&mut report.trace);
        (report, trace)
    } else {
        let run = Run::of(&file.plan, defect);
        let text = if filter.is_empty() {
            run.digest()
        } else {
            filter.lines(&run.report.trace, &run.record, &run.subjects)?.collect()
        };
        (run.report, text)
    };
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    out.write_all(printable(&text).as_bytes()).context("writing the trace")?;
    let selection = args.selection.to_arguments();
    writeln!(
        out,
        "{}{selection}, commit {}, trace {:016x}",
        file.plan.summary_text(),
        commit(),
        report.trace_hash
    )?;
    if args.marks {
        let reached = COVERAGE_MARKS.iter().copied().filter(|name| report.marks.contains(&Mark::new(name)));
        writeln!(out, "marks reached: {}", Vec::from_iter(reached).join(", "))?;
    }
    for violation in &report.violations {
        writeln!(out, "invariant violated: {violation}")?;
    }
    if report.violations.is_empty() {
        writeln!(out, "all invariants held")?;
        if file.checker.is_some() {
            writeln!(
                out,
                "the plan's violation may appear in another world: try --world 1 to {}",
                FINAL_PLAN_WORLDS - 1
            )?;
        }
    } else {
        writeln!(
            out,
            "whole trace: cairn-sim replay {selection} --full\nshrink: cairn-sim shrink {selection}\nexplain: cairn-sim explain {selection}"
        )?;
    }
    out.flush().context("writing the trace")?;
    Ok(report.violations.is_empty())
}
