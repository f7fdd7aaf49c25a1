//! The state of a benchmark run: its time limit, its progress display and the rows measured so far.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_common::output::Output;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::measurement::Measurement;

/// Rows are printed before the later ones are known, so the columns have fixed widths.
const NAME_WIDTH: usize = 76;
const VALUE_WIDTH: usize = 18;

/// How long one measurement may go on starting operations.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit(Option<Duration>);

impl Limit {
    pub(super) const NONE: Limit = Limit(None);

    /// 0 means no limit.
    pub(super) fn from_ms(ms: u64) -> Limit {
        Limit((ms > 0).then(|| Duration::from_millis(ms)))
    }

    pub(super) fn ms(self) -> u64 {
        self.0.map_or(0, |limit| (limit.as_millis() as u64).max(1))
    }

    /// Returns the limit for each of `parts` equal parts of a measurement.
    pub(super) fn divided_by(self, parts: u32) -> Limit {
        Limit(self.0.map(|limit| limit / parts))
    }

    pub(super) fn start(self) -> Timer {
        Timer { started: Instant::now(), limit: self }
    }
}

/// A measurement in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timer {
    started: Instant,
    limit: Limit,
}

impl Timer {
    /// Whether another operation may start after `completed` of them. The first always may, so every row has
    /// a value.
    pub(super) fn allows_more(self, completed: u64) -> bool {
        completed == 0 || self.limit.0.is_none_or(|limit| self.started.elapsed() < limit)
    }

    /// Returns `amount` per second since the start.
    pub(super) fn rate(self, amount: u64) -> f64 {
        amount as f64 / self.started.elapsed().as_secs_f64()
    }
}

/// Shows the current step on standard error: as a spinner on a terminal, and otherwise as one line per step.
pub(super) struct Progress {
    out: Output,
    spinner: Option<ProgressBar>,
}

impl Progress {
    pub(super) fn new(out: Output) -> Progress {
        let spinner = (!out.quiet && std::io::stderr().is_terminal()).then(|| {
            let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
            if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}") {
                spinner.set_style(style);
            }
            spinner.enable_steady_tick(Duration::from_millis(250));
            spinner
        });
        Progress { out, spinner }
    }

    pub(super) fn step(&self, step_name: &str) {
        match &self.spinner {
            Some(spinner) => spinner.set_message(step_name.to_owned()),
            None => drop(self.out.notice(step_name)),
        }
    }

    /// Prints something without mixing it with the spinner.
    fn print(&self, print: impl Fn(Output) -> Result<()>) -> Result<()> {
        match &self.spinner {
            Some(spinner) => spinner.suspend(|| print(self.out)),
            None => print(self.out),
        }
    }

    pub(super) fn note(&self, text: &str) -> Result<()> {
        self.print(|out| out.notice(text))
    }
}

pub(super) struct Run<'a> {
    pub(super) limit: Limit,
    pub(super) measurements: Vec<Measurement>,
    progress: Option<&'a Progress>,
}

impl<'a> Run<'a> {
    /// Starts a run that prints each row as soon as it is known.
    pub(super) fn printing(progress: &'a Progress, limit: Limit) -> Run<'a> {
        Run { limit, measurements: Vec::new(), progress: Some(progress) }
    }

    /// Starts one of several rounds whose medians are reported. It has no time limit and prints nothing.
    pub(super) fn round() -> Run<'a> {
        Run { limit: Limit::NONE, measurements: Vec::new(), progress: None }
    }

    pub(super) fn step(&self, step_name: &str) {
        if let Some(progress) = self.progress {
            progress.step(step_name);
        }
    }

    pub(super) fn note(&self, text: &str) -> Result<()> {
        self.progress.map_or(Ok(()), |progress| progress.note(text))
    }

    pub(super) fn add(&mut self, measurement: Measurement) -> Result<()> {
        let header = ["", "CAIRN", "BASELINE", "RATIO"].map(str::to_owned);
        for [name, value, baseline, ratio] in
            self.measurements.is_empty().then_some(header).into_iter().chain([measurement.cells()])
        {
            let line =
                format!("{name:NAME_WIDTH$} {value:>VALUE_WIDTH$} {baseline:>VALUE_WIDTH$} {ratio:>7}");
            // With `--json`, standard output holds only the final document.
            let print =
                |out: Output| if out.json { out.notice(&line) } else { out.print_result(&line, &().into()) };
            self.progress.map_or(Ok(()), |progress| progress.print(print))?;
        }
        self.measurements.push(measurement);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_timer_allows_only_the_first_operation() {
        let expired = Limit(Some(Duration::ZERO)).start();
        assert!(expired.allows_more(0) && !expired.allows_more(1));
        assert!(Limit::from_ms(0).divided_by(3).start().allows_more(1));
        assert_eq!(Limit::from_ms(1).divided_by(3).ms(), 1, "a short limit must not turn into none");
    }
}
