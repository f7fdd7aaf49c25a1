//! `cairn bench`: checks that every measurement is taken, not how fast it is.

use super::*;
use crate::mount::may_mount;

/// Returns the figures of a report, and asserts that their ids are in lower snake case and unique.
fn checked_figures(report: &Value) -> Vec<Value> {
    let figures = report["figures"].as_array().unwrap();
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'));
    let ids = ids_of(figures);
    for (index, id) in ids.iter().enumerate() {
        assert!(id.split('_').all(is_word), "malformed id {id:?}");
        assert!(!ids[..index].contains(id), "duplicate id {id:?}");
    }
    figures.clone()
}

fn ids_of(figures: &[Value]) -> Vec<&str> {
    figures.iter().map(|figure| figure["id"].as_str().unwrap()).collect()
}

/// Runs a benchmark, asserts that it leaves no files, and returns its results.
fn run_bench(size: &str, arguments: &[&str]) -> Vec<Value> {
    let home = tempdir().unwrap();
    let dir = home.path().join("bench");
    let mut bench = command(CAIRN, home.path());
    bench.env("PATH", "/usr/bin:/bin");
    bench.args(["bench", "--json", "--size", size, "--dir"]).arg(&dir).args(arguments);
    let report = bench.run_to_end().json().remove(0);
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    checked_figures(&report)
}

/// Returns the ids of the results that are compared with a baseline.
fn compared_rows(size: &str, arguments: &[&str]) -> Vec<String> {
    let figures = run_bench(size, arguments);
    let rows = figures.iter().filter(|row| row["ratio"].as_f64() > Some(0.0));
    rows.map(|row| row["id"].as_str().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "slow"]
fn bench_compares_the_gateway_with_the_client() {
    let rows = compared_rows("3MiB", &["--s3", "--files", "3"]);
    assert_eq!(rows, ["s3_put", "s3_get", "s3_small_put_latency", "s3_small_get_latency"]);
}

#[test]
#[ignore = "slow"]
fn bench_compares_results_with_baselines_and_leaves_no_files() {
    let figures = run_bench(
        "1MiB",
        &["--files", "2", "--entries", "10", "--records", "200", "--writes", "40", "--reads", "50"],
    );
    for figure in &figures {
        assert!(figure["value"].as_f64() > Some(0.0), "{figure}");
        assert!(figure["ceiling"].is_null() || figure["ratio"].as_f64() > Some(0.0), "{figure}");
    }
    let small = figures
        .iter()
        .filter(|figure| ["writes/s", "records/s", "µs"].contains(&figure["unit"].as_str().unwrap()));
    assert_eq!(small.filter(|figure| figure["ceiling"].as_f64() > Some(0.0)).count(), 5, "{figures:?}");
    let row = |name: &str| {
        figures.iter().find(|figure| figure["name"].as_str().unwrap().starts_with(name)).unwrap()
    };
    for (name, id) in [
        ("the disk alone", "disk_write"),
        ("upload, RF 3, sync", "upload_sync"),
        ("hot read, async", "hot_read_async"),
        ("make directories", "mkdir_concurrent"),
        ("list ", "list"),
        ("append one record at a time", "append_latency_median"),
    ] {
        assert_eq!(row(name)["id"], id);
    }
    let disk = row("the disk alone")["value"].as_f64().unwrap();
    assert!((row("upload, RF 3, sync")["ceiling"].as_f64().unwrap() * 3.0 / disk - 1.0).abs() < 1e-9);
    let count =
        |part: &str| figures.iter().filter(|figure| figure["name"].as_str().unwrap().contains(part)).count();
    assert_eq!(
        (count("data set"), count("read 4 KiB at random")),
        (if may_mount() { 4 } else { 2 }, 2),
        "{figures:?}"
    );
}

#[test]
#[ignore = "slow"]
fn bench_ends_each_row_at_its_time_limit() {
    // Without the limit, each of these amounts would take hours.
    let unlimited = "4000000000";
    let amounts = [
        "--files",
        unlimited,
        "--entries",
        unlimited,
        "--reads",
        unlimited,
        "--writes",
        unlimited,
        "--records",
        "0",
    ];
    let figures = run_bench("100TiB", &[&amounts[..], &["--row-seconds", "0.05"]].concat());
    assert!(
        figures.len() >= 15 && figures.iter().all(|row| row["value"].as_f64() > Some(0.0)),
        "{figures:?}"
    );
}

#[test]
fn bench_prints_a_row_and_its_progress_before_it_ends() {
    let home = tempdir().unwrap();
    let mut bench = command(CAIRN, home.path());
    // The row after the large files never ends.
    bench
        .args(["bench", "--size", "1MiB", "--row-seconds", "0", "--reads", "4000000000", "--dir"])
        .arg(home.path());
    let mut bench = KillOnDrop(bench.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    let mut rows = lines(bench.0.stdout.take());
    let mut steps = lines(bench.0.stderr.take());
    assert!(rows.any(|line| line.starts_with("hot read, sync")));
    assert!(steps.any(|line| line.contains("read 4 KiB at random places")));
    // Unlike a kill, this lets it stop its daemons.
    rustix::process::kill_process(rustix::process::Pid::from_child(&bench.0), rustix::process::Signal::TERM)
        .unwrap();
    bench.0.wait().unwrap();
}

#[test]
fn bench_measures_master_memory_per_file() {
    for packed in [&[][..], &["--packed"]] {
        let home = tempdir().unwrap();
        let mut bench = command(CAIRN, home.path());
        bench.env("TMPDIR", home.path()).args(["bench", "metadata", "--files", "1000"]).args(packed);
        // The rest of the benchmark takes a minute, so stop at this line.
        let mut bench = KillOnDrop(bench.stdout(Stdio::piped()).spawn().unwrap());
        let mut output = lines(bench.0.stdout.take());
        assert!(output.any(|line| line.contains("bytes of memory per file")), "{packed:?}");
    }
}

#[test]
#[ignore = "slow"]
fn bench_compares_a_mount_with_the_library_or_another_directory() {
    if !may_mount() {
        return;
    }
    // Skip the tree benchmarks: `initdb` alone creates a thousand files.
    let flags = ["--mount", "--files", "0", "--entries", "20"];
    let other = tempdir().unwrap();
    for compare_flags in [&[][..], &["--beside", other.path().to_str().unwrap()]] {
        let rows = compared_rows("1MiB", &[&flags, compare_flags].concat());
        assert_eq!(rows, ["write_fsync", "hot_read", "mkdir_concurrent"]);
    }
    assert_eq!(fs::read_dir(other.path()).unwrap().count(), 0);
}

#[test]
#[ignore = "slow"]
fn bench_compares_a_secure_cluster_with_an_insecure_one() {
    let rows = compared_rows("1MiB", &["--tls", "--files", "3", "--records", "20", "--writes", "20"]);
    let mounted = rows.iter().filter(|id| id.starts_with("mounted_")).count();
    assert_eq!((rows.len() - mounted, mounted), (8, if may_mount() { 3 } else { 0 }), "{rows:?}");
}

#[test]
fn benchmark_compares_a_users_degraded_read_with_roots() {
    let home = tempdir().unwrap();
    let mut bench = command(CAIRN, home.path());
    bench.env("TMPDIR", home.path()).args(["bench", "degraded", "--json", "--size", "1MiB"]);
    let report = bench.run_to_end().json().remove(0);
    assert!(report["figures"][0]["ratio"].as_f64() > Some(0.0), "{report}");
    assert_eq!(ids_of(&checked_figures(&report)), ["degraded_read_user"]);
}

#[test]
fn cold_benchmark_measures_encoding_reads_and_repair() {
    let home = tempdir().unwrap();
    let mut bench = command(CAIRN, home.path());
    bench.env("TMPDIR", home.path()).args(["bench", "cold", "--json", "--size", "1MiB"]);
    let report = bench.run_to_end().json().remove(0);
    let figures = checked_figures(&report);
    let is_measured = |figure: &Value| figure["ratio"].as_f64() > Some(0.0);
    assert!(figures.len() >= 5 && figures.iter().all(is_measured), "{report}");
    // Only a machine with vector instructions has `encode_vector`, which comes first.
    let ids = ["encode_plain", "erasure_coding", "hot_read_coded", "degraded_read", "repair"];
    assert!(ids_of(&figures).ends_with(&ids), "{report}");
}
