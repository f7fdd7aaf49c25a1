//! `cairn-sim replay`: runs one seed or plan and prints its trace.

use std::io::Write as _;

use anyhow::Context as _;
use cairn_core::id::ChunkId;
use runtime_sim::TraceMode;
use scenarios::explain::filter::Filter;
use scenarios::explain::subject::Subjects;
use scenarios::run::run;
use scenarios::shrink::WORLDS;
use scenarios::sweep::commit;
use scenarios::workload::printable::printable;

use crate::shared::{self, RunSelection};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    which: RunSelection,
    #[command(flatten)]
    filter: TraceFilters,
}

/// Filters for the trace. Injected faults are always printed.
#[derive(clap::Args)]
struct TraceFilters {
    /// Print only the events of this node and the messages to or from it.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Print only the lines about this chunk.
    #[arg(long, value_name = "NUMBER")]
    chunk: Option<u64>,
    /// Print only the lines about this file or directory.
    #[arg(long, value_name = "PATH")]
    file: Option<String>,
    /// Print only the events of this client and the messages to or from it.
    #[arg(long, value_name = "NUMBER")]
    client: Option<usize>,
    /// Print only the lines from this simulated second on.
    #[arg(long, value_name = "SECOND")]
    from: Option<f64>,
    /// Print only the lines up to this simulated second.
    #[arg(long, value_name = "SECOND")]
    to: Option<f64>,
}

/// Returns whether all invariants held.
pub(crate) fn execute(a: Arguments) -> anyhow::Result<bool> {
    let file = a.which.load()?;
    let TraceFilters { node, chunk, file: path, client, from, to } = a.filter;
    anyhow::ensure!(from.zip(to).is_none_or(|(from, to)| from <= to), "--from is later than --to: swap them");
    let filter = Filter { node, chunk: chunk.map(ChunkId), file: path, client, from, until: to };
    let mode = if filter.is_empty() { TraceMode::Full } else { TraceMode::Events };
    let report = run(&file.plan, shared::planted(file.defect())?, mode);
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    match &report.record {
        Some(record) => {
            for line in filter.lines(&report.trace, record, &Subjects::of(record))? {
                out.write_all(printable(line).as_bytes()).context("writing the trace")?;
            }
        }
        None => out.write_all(printable(&report.trace).as_bytes()).context("writing the trace")?,
    }
    let which = a.which.to_arguments();
    writeln!(
        out,
        "{}{which}, commit {}, trace {:016x}",
        file.plan.summary_text(),
        commit(),
        report.trace_hash
    )?;
    for violation in &report.violations {
        writeln!(out, "invariant violated: {violation}")?;
    }
    if report.violations.is_empty() {
        writeln!(out, "all invariants held")?;
        if file.checker.is_some() {
            writeln!(
                out,
                "the plan's violation may appear in another world: try --world 1 to {}",
                WORLDS - 1
            )?;
        }
    } else {
        writeln!(out, "shrink: cairn-sim shrink {which}\nexplain: cairn-sim explain {which}")?;
    }
    out.flush().context("writing the trace")?;
    Ok(report.violations.is_empty())
}
