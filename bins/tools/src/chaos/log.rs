//! The event log of a chaos run, written to standard output and to `events.log`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use cairn_common::output::Output;

use super::plan::{Injection, Kind};

/// Writes timestamped events and counts the injected faults.
pub(super) struct Log {
    out: Output,
    file: File,
    start: Instant,
    injections: BTreeMap<Kind, u64>,
}

impl Log {
    pub(super) fn new(out: Output, dir: &Path) -> Result<Log> {
        let file = File::create(dir.join("events.log"))?;
        Ok(Log { out, file, start: Instant::now(), injections: BTreeMap::new() })
    }

    pub(super) fn announce(&mut self, text: &str) -> Result<()> {
        self.record(text)?;
        self.out.print_text(&self.stamped(text))
    }

    /// Writes a line to `events.log` only.
    pub(super) fn record(&mut self, text: &str) -> Result<()> {
        let line = self.stamped(text);
        Ok(writeln!(self.file, "{line}")?)
    }

    fn stamped(&self, text: &str) -> String {
        format!("{:7.1} s  {text}", self.seconds())
    }

    pub(super) fn injection(&mut self, injection: &Injection) -> Result<()> {
        *self.injections.entry(injection.fault.kind()).or_default() += 1;
        self.announce(&format!("  {injection}"))
    }

    /// Returns the seconds since the run began.
    pub(super) fn seconds(&self) -> f64 {
        self.start.elapsed().as_secs_f64()
    }

    /// Returns the number of injected faults of each kind.
    pub(super) fn injections(&self) -> &BTreeMap<Kind, u64> {
        &self.injections
    }
}
