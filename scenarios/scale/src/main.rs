//! `cairn-scale`: measures the master in a cluster that is too large to run on one machine.
//!
//! The masters are the real state machines. Chunkservers, mounts, disks and the network are emulated, and one
//! event queue drives them all in virtual time. Each step of a master advances that master's clock by the
//! processor time that it took, so an overloaded master causes real timeouts and elections. Start reading at
//! [`phases`].
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod catalog;
mod disk;
mod host;
mod meter;
mod mounts;
mod network;
mod options;
mod output;
mod phases;
mod placement;
mod servers;
#[cfg(test)]
mod tests;
mod world;

use std::process::ExitCode;

use options::{Options, USAGE};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        print!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    match Options::parse(&arguments).and_then(|options| run(&options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cairn-scale: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<()> {
    let read = |path| Result::Ok(serde_json::from_slice(&std::fs::read(path)?)?);
    let baseline = options.compare.as_ref().map(read).transpose()?;
    let results = phases::run(options, output::print_phase)?;
    let json = output::to_json(options, &results, baseline.as_ref());
    output::print_summary(&json);
    if let Some(path) = &options.json {
        std::fs::write(path, format!("{json:#}\n"))?;
    }
    Ok(())
}
