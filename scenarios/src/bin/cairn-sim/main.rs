//! The simulator's command line. Each subcommand has its own module.

mod ci;
mod explain;
mod explore;
mod failovers;
mod generated_mutants;
mod hashes;
mod interrupt;
mod mutants;
mod plan;
mod replay;
mod shared;
mod shrink;
mod sweep;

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
    Sweep(sweep::Arguments),
    /// Run the fixed set of seeds that CI uses, and report what they do not cover.
    Ci(ci::Arguments),
    /// Run one seed and print its trace, followed by any violations.
    Replay(replay::Arguments),
    /// Print the plan of a seed as JSON that `replay --plan` takes.
    Plan(plan::Arguments),
    /// Reduce a failing run to a minimal plan by removing faults and operations.
    Shrink(shrink::Arguments),
    /// Run one seed and write an HTML page that explains what happened.
    Explain(explain::Arguments),
    /// Print the hash of each seed's trace, which is independent of the machine, the build and the number of
    /// jobs.
    Hashes(hashes::Arguments),
    /// Run the model checker: try every order of events in small models of the production state machines.
    Explore(explore::Arguments),
    /// Kill the leaders of highly available clusters, and print how long writes were unavailable.
    Failovers(failovers::Arguments),
    /// Enable each hand-written mutant and check that the checkers detect it.
    Mutants(mutants::Arguments),
    /// Generate one-line mutants and check whether unit tests or simulation runs detect them.
    Mistakes(generated_mutants::Arguments),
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
        Command::Sweep(arguments) => sweep::execute(arguments),
        Command::Ci(arguments) => ci::execute(arguments),
        Command::Replay(arguments) => replay::execute(arguments),
        Command::Plan(arguments) => plan::execute(arguments),
        Command::Shrink(arguments) => shrink::execute(arguments),
        Command::Explain(arguments) => explain::execute(arguments),
        Command::Hashes(arguments) => hashes::execute(arguments),
        Command::Explore(arguments) => explore::execute(arguments),
        Command::Failovers(arguments) => failovers::execute(arguments),
        Command::Mutants(arguments) => mutants::execute(arguments),
        Command::Mistakes(arguments) => generated_mutants::execute(arguments),
    }
}
