//! `cairn-sim explain`: writes an HTML page that explains one run.

use std::io::Write as _;
use std::path::PathBuf;

use crate::explain::Run;
use crate::explain::data::{Data, Head};
use crate::explain::page::page;
use scenarios::sweep::commit;

use super::shared::{self, RunSelection};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    selection: RunSelection,
    /// Where to write the page [default: explain-SEED.html].
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// Writes the page, whether or not the invariants held.
pub(crate) fn execute(args: Arguments) -> anyhow::Result<bool> {
    let file = args.selection.load()?;
    let run = Run::of(&file.plan, shared::ensure_mutant_build(file.defect())?);
    let arguments = args.selection.to_arguments();
    let command =
        |verb: &str| format!("cargo run --release -p scenarios --bin cairn-sim -- {verb} {arguments}");
    let mut commands = vec![("Print this run's trace".to_owned(), command("replay") + " --full")];
    if let Some(chunk) = run.focus.chunk {
        commands.push((
            "Print only the lines about this chunk".to_owned(),
            command("replay") + &format!(" --chunk {}", chunk.0),
        ));
    }
    if !run.report.violations.is_empty() {
        commands.push(("Find the smallest plan that still fails".to_owned(), command("shrink")));
    }
    let facts = file.defect().map(|defect| ("Mutant".to_owned(), defect.name().to_owned()));
    let head = Head {
        seed: file.plan.seed.to_string(),
        commit: commit(),
        facts: facts.into_iter().collect(),
        commands,
    };
    let text = page(&Data::of(&run, &file.plan, head))?;
    let output = args.output.unwrap_or_else(|| PathBuf::from(format!("explain-{}.html", file.plan.seed)));
    shared::write_file(&output, &text)?;
    let mut out = std::io::stdout().lock();
    match run.report.violations.first() {
        Some(violation) => writeln!(out, "{violation}")?,
        None => writeln!(out, "all invariants held")?,
    }
    writeln!(
        out,
        "{}: {} events, {} KiB",
        output.display(),
        run.record.trace_events.len(),
        text.len() >> 10
    )?;
    Ok(true)
}
