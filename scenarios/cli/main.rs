//! The simulator's command line, and the tools that only it needs. `cargo test` does not build it;
//! `.ci/run simulation` runs its tests.

mod commands;
mod explain;
mod explore;
mod mutation;
mod shrink;
#[cfg(test)]
mod tests;

use std::io::{Error, ErrorKind, Write as _};
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Runs Cairn's production state machines in a deterministic simulation, injects faults, and checks all
/// invariants.
#[derive(Parser)]
#[command(name = "cairn-sim", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run many seeds, each with a different cluster, workload and set of faults.
    Sweep(commands::sweep::Arguments),
    /// Run the fixed set of seeds that CI uses, and report what they do not cover.
    Ci(commands::ci::Arguments),
    /// Run one seed and print its trace, followed by any violations.
    Replay(commands::replay::Arguments),
    /// Print the plan of a seed as JSON that `replay --plan` takes.
    Plan(commands::plan::Arguments),
    /// Reduce a failing run to a minimal plan by removing faults and operations.
    Shrink(commands::shrink::Arguments),
    /// Run one seed and write an HTML page that explains what happened.
    Explain(commands::explain::Arguments),
    /// Print the hash of each seed's trace, which is independent of the machine, the build and the number of
    /// jobs.
    Hashes(commands::hashes::Arguments),
    /// Run the model checker: try every order of events in small models of the production state machines.
    Explore(commands::explore::Arguments),
    /// Kill the leaders of highly available clusters, and print how long writes were unavailable.
    Failovers(commands::failovers::Arguments),
    /// Enable each hand-written mutant and check that the checkers detect it.
    Mutants(commands::mutants::Arguments),
    /// Generate one-line mutants and check whether unit tests or simulation runs detect them.
    Mistakes(commands::generated_mutants::Arguments),
}

fn main() -> ExitCode {
    match execute(Arguments::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            // A broken pipe needs no message, but an incomplete run must not count as a success.
            if !is_broken_pipe(&error) {
                // If stderr is closed too, the error cannot be reported.
                let _ = writeln!(std::io::stderr(), "cairn-sim: {error:#}");
            }
            ExitCode::from(2)
        }
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.chain().filter_map(|cause| cause.downcast_ref::<Error>()).any(|e| e.kind() == ErrorKind::BrokenPipe)
}

/// Runs a subcommand and returns whether its checks passed.
fn execute(command: Command) -> anyhow::Result<bool> {
    match command {
        Command::Sweep(arguments) => commands::sweep::execute(arguments),
        Command::Ci(arguments) => commands::ci::execute(arguments),
        Command::Replay(arguments) => commands::replay::execute(arguments),
        Command::Plan(arguments) => commands::plan::execute(arguments),
        Command::Shrink(arguments) => commands::shrink::execute(arguments),
        Command::Explain(arguments) => commands::explain::execute(arguments),
        Command::Hashes(arguments) => commands::hashes::execute(arguments),
        Command::Explore(arguments) => commands::explore::execute(arguments),
        Command::Failovers(arguments) => commands::failovers::execute(arguments),
        Command::Mutants(arguments) => commands::mutants::execute(arguments),
        Command::Mistakes(arguments) => commands::generated_mutants::execute(arguments),
    }
}
