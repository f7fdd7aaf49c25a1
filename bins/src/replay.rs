//! `cairn-master replay`: replays a recording, prints its trace, and reports what is wrong with it.

mod trace;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Result;
use cairn_common::exit::{Exit, usage};
use cairn_common::text::display_path;
use cairn_core::recording::{Ending, RecordingError};
use cairn_trace::TraceFilters;
use runtime_real::flight_recorder::{AcceptedBuilds, Finding, Replay, ReplayError, Step};

use self::trace::Trace;

/// The number of steps that are printed without `--full` or a filter.
const LAST_STEPS: usize = 20;

/// Arguments of `replay`.
#[derive(Debug, clap::Args)]
pub struct ReplayArgs {
    /// A file that `--record` wrote.
    #[arg(value_name = "FILE")]
    recording: PathBuf,
    /// Print the whole trace, instead of the steps just before the first problem or the end.
    #[arg(long)]
    full: bool,
    /// Accept a recording of another build, for example to test a fix.
    #[arg(long)]
    any_build: bool,
    #[command(flatten)]
    filters: TraceFilters,
}

/// Prints all steps, or only the last ones before the first finding or the end.
struct Printer {
    trace: Trace,
    prints_all: bool,
    held_back: VecDeque<Step>,
    has_printed_last_steps: bool,
}

impl Printer {
    fn add(&mut self, out: &mut impl Write, step: Step) -> io::Result<()> {
        if self.prints_all {
            return self.trace.print(out, &step);
        }
        if self.held_back.len() == LAST_STEPS {
            self.held_back.pop_front().iter().for_each(|step| self.trace.learn_names(step));
        }
        self.held_back.push_back(step);
        Ok(())
    }

    fn print_last_steps(&mut self, out: &mut impl Write) -> io::Result<()> {
        self.has_printed_last_steps = true;
        self.held_back.drain(..).try_for_each(|step| self.trace.print(out, &step))
    }
}

pub(crate) fn replay(out: &mut impl Write, args: &ReplayArgs) -> Result<()> {
    args.filters.validate().map_err(usage)?;
    let unusable = |error: ReplayError| {
        let is_damaged = matches!(error, ReplayError::Format(RecordingError::Damaged(_)));
        let exit = if is_damaged { Exit::Failed } else { Exit::Usage };
        exit.because(format!("{} {error}", display_path(&args.recording)))
    };
    let accepted = if args.any_build { AcceptedBuilds::Any } else { AcceptedBuilds::Same };
    let file = File::open(&args.recording).map_err(|error| unusable(error.into()))?;
    let mut replay = Replay::open(file, accepted).map_err(unusable)?;
    let mut printer = Printer {
        trace: Trace::new(args.filters.clone(), &replay.setup().address),
        prints_all: args.full || args.filters != TraceFilters::default(),
        held_back: VecDeque::new(),
        has_printed_last_steps: false,
    };
    // The first violation, and whatever ends the replay early.
    let mut problems = Vec::new();
    let error = loop {
        let step = match replay.next_step() {
            Ok(Some(step)) => step,
            end => break end.err(),
        };
        let finding =
            step.finding.as_ref().filter(|finding| problems.is_empty() || **finding != Finding::Violation);
        let problem = finding.map(|finding| format!("step {} at {}: {finding}", step.number, step.now));
        printer.trace.locate_file(replay.catalog());
        printer.add(out, step)?;
        if let Some(problem) = problem {
            printer.print_last_steps(out)?;
            problems.push(problem);
        }
    };
    if !printer.has_printed_last_steps {
        printer.print_last_steps(out)?;
    }
    let steps = replay.steps();
    if let Some(error) = error {
        problems.push(format!("the replay has stopped after {steps} steps"));
        return Err(unusable(error).context(problems.join("\n")));
    }
    if !problems.is_empty() {
        return Err(Exit::Failed.because(problems.join("\n")));
    }
    let started = replay.setup().wall.at_zero;
    let ending = describe(replay.ending());
    writeln!(out, "{steps} steps since {started} replayed without a difference; {ending}")?;
    printer.trace.unmatched_filter().map_or(Ok(()), |filter| {
        Err(usage(format!(
            "the recording has no line for {filter}; replay it with --full to see what it has"
        )))
    })
}

fn describe(ending: Option<Ending>) -> &'static str {
    match ending {
        None => "the recording breaks off: the master was killed or still runs, or the file was cut short",
        Some(Ending::Halted) => "then the master halted",
        Some(Ending::Stopped) => "then the master was stopped",
        Some(Ending::Panicked) => "then the process panicked, which the replay does not reproduce",
        Some(Ending::SizeLimit) => "then the recording reached its size limit",
        Some(Ending::DiskFull) => "then the recording's disk was almost full",
        Some(Ending::DiskTooSlow) => "then the recording's disk was too slow",
    }
}
