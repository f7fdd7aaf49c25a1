//! `cairn bench`: not how fast it is, but that everything is measured.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::cluster::{Done, Killed, command};
use crate::mount::may_mount;

#[test]
fn the_gateway_is_measured_beside_the_client() {
    let home = tempfile::tempdir().unwrap();
    let mut bench = command(env!("CARGO_BIN_EXE_cairn"), home.path());
    bench.args(["bench", "--json", "--s3", "--size", "3MiB", "--files", "3", "--dir"]).arg(home.path());
    let told = Done::of(bench.output().unwrap()).json().remove(0);
    let figures = told["figures"].as_array().unwrap();
    let is_beside = |figure: &&serde_json::Value| figure["ratio"].as_f64() > Some(0.0);
    assert_eq!(figures.iter().filter(is_beside).count(), 4, "{told}");
}

#[test]
fn everything_is_measured_beside_its_ceiling_and_nothing_is_left() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("bench");
    let mut bench = command(env!("CARGO_BIN_EXE_cairn"), home.path());
    bench.args(["bench", "--json", "--size", "1MiB", "--files", "2", "--entries", "10", "--records", "200"]);
    bench.args(["--writes", "40"]);
    let told = Done::of(bench.arg("--dir").arg(&dir).output().unwrap()).json().remove(0);
    let figures = told["figures"].as_array().unwrap();
    for figure in figures {
        assert!(figure["value"].as_f64() > Some(0.0), "{figure}");
        assert!(figure["ceiling"].is_null() || figure["ratio"].as_f64() > Some(0.0), "{figure}");
    }
    let small = figures
        .iter()
        .filter(|figure| ["writes/s", "records/s", "µs"].contains(&figure["unit"].as_str().unwrap()));
    assert_eq!(small.filter(|figure| figure["ceiling"].as_f64() > Some(0.0)).count(), 5, "{told}");
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
}

#[test]
fn the_memory_that_files_cost_a_master_is_measured() {
    for packed in [&[][..], &["--packed"]] {
        let home = tempfile::tempdir().unwrap();
        let mut bench = command(env!("CARGO_BIN_EXE_cairn"), home.path());
        bench.env("TMPDIR", home.path()).args(["bench", "metadata", "--files", "1000"]).args(packed);
        let mut child = bench.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        // What comes after that takes a minute.
        let _bench = Killed(child);
        assert!(lines.map(Result::unwrap).any(|line| line.contains("bytes of memory a file")), "{packed:?}");
    }
}

/// The names of the rows that have a figure beside them.
fn compared(arguments: &[&str]) -> Vec<String> {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("bench");
    let mut bench = command(env!("CARGO_BIN_EXE_cairn"), home.path());
    bench.args(["bench", "--json", "--size", "1MiB"]).args(arguments).arg("--dir").arg(&dir);
    let told = Done::of(bench.env("PATH", "/usr/bin:/bin").output().unwrap()).json().remove(0);
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
    let rows = told["figures"].as_array().unwrap().iter().filter(|row| row["ratio"].as_f64() > Some(0.0));
    rows.map(|row| row["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_mount_is_measured_beside_the_library_or_another_directory() {
    if !may_mount() {
        return;
    }
    // Without a tree: `initdb` alone makes a thousand files.
    let few = ["--mount", "--files", "0", "--entries", "20"];
    let other = tempfile::tempdir().unwrap();
    for beside in [&[][..], &["--beside", other.path().to_str().unwrap()]] {
        let rows = compared(&[&few, beside].concat());
        assert_eq!(rows.len(), 3, "{rows:?}");
    }
    assert_eq!(std::fs::read_dir(other.path()).unwrap().count(), 0);
}

#[test]
fn a_closed_cluster_is_measured_beside_an_open_one() {
    let rows = compared(&["--tls", "--files", "3", "--records", "20", "--writes", "20"]);
    let mounted = rows.iter().filter(|name| name.starts_with("mounted: ")).count();
    assert_eq!((rows.len() - mounted, mounted), (8, if may_mount() { 3 } else { 0 }), "{rows:?}");
}
