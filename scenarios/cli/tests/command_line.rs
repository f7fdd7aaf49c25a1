//! Runs the `cairn-sim` program, and checks its output and exit status.

use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};

fn command(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cairn-sim"));
    command.args(arguments.split(' '));
    command
}

/// Returns the exit code, standard output and standard error.
fn run(arguments: &str) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = command(arguments).output().unwrap();
    (status.code(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

#[test]
fn terminated_sweep_reports_the_finished_seeds_and_how_to_continue() {
    let mut sweep = command("sweep --profile short --seeds 100 --jobs 1 --junit /dev/stdout");
    let mut sweep = sweep.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(sweep.stderr.take().unwrap());
    let mut messages = String::new();
    stderr.read_line(&mut messages).unwrap();
    assert!(messages.starts_with("10 of 100 seeds"), "{messages}");
    kill_process(Pid::from_child(&sweep), Signal::TERM).unwrap();
    let Output { status, stdout, .. } = sweep.wait_with_output().unwrap();
    stderr.read_to_string(&mut messages).unwrap();

    assert_eq!(status.signal(), Some(Signal::TERM.as_raw()));
    let output = String::from_utf8(stdout).unwrap();
    let runs = output.matches(r#"name="seed "#).count();
    assert!((10..100).contains(&runs), "{output}");
    let advice = format!("interrupted: continue with --first {} --seeds {}", runs + 1, 100 - runs);
    assert!(messages.contains(&advice), "{messages}");
    assert!(output.contains(&format!(r#"<error message="{advice}"#)), "{output}");
    assert!(output.ends_with(&format!("{runs} seeds passed, and {} were not run\n", 100 - runs)), "{output}");
}

#[test]
fn missed_marks_are_an_error_in_the_junit_report() {
    let (code, output, _) = run("sweep --seeds 1 --shard 1/2 --require-marks --junit /dev/stdout");
    assert_eq!(code, Some(2));
    assert!(output.contains(r#"tests="1" failures="0" errors="1""#), "{output}");
}

#[test]
fn summary_is_printed_although_the_junit_report_cannot_be_written() {
    let (code, output, messages) = run("sweep --seeds 1 --shard 1/2 --junit /dev/full");
    assert_eq!(code, Some(2));
    assert!(output.contains("no seed was run"), "{output}");
    assert!(messages.contains("cannot write the JUnit report"), "{messages}");
}

#[test]
fn sweep_of_no_seeds_is_a_usage_error() {
    let (code, output, messages) = run("sweep --seeds 0");
    assert_eq!((code, output.as_str()), (Some(2), ""));
    assert!(messages.contains("--seeds"), "{messages}");
}

#[test]
fn overflowing_range_of_seeds_is_rejected() {
    for subcommand in ["sweep", "hashes", "mutants --list", "mistakes --list src"] {
        let (code, _, messages) = run(&format!("{subcommand} --first {} --seeds 2", u64::MAX));
        assert_eq!(code, Some(2), "{subcommand}");
        assert!(messages.contains("lower --first or --seeds"), "{subcommand}: {messages}");
    }
}

#[test]
fn control_characters_in_a_trace_are_escaped() {
    // The paths of a mount contain a NUL.
    let mut traces = (1..=10).map(|seed| run(&format!("replay --full --profile hosts --seed {seed}")).1);
    let trace = traces.find(|trace| trace.contains(r"\u{0}file-")).expect("an escaped NUL");
    assert!(!trace.contains(|c: char| c.is_control() && c != '\n'));
}
