//! Starts the daemons on directories that earlier releases wrote. `.ci/record-data` creates the archives.

use super::*;

/// The archived trash must never expire.
const KEEP_TRASH: &str = "undelete_ms: 3153600000000";

fn recorded_versions() -> impl Iterator<Item = &'static str> {
    let releases = include_str!("../../released/releases.txt").lines();
    releases.map(|line| line.split_once(' ').expect("a version and a commit").0)
}

#[test]
fn every_release_in_the_changelog_is_recorded() {
    let headings =
        include_str!("../../../../CHANGELOG.md").lines().filter_map(|line| line.strip_prefix("## "));
    let released: Vec<&str> = headings.filter(|heading| *heading != "Unreleased").rev().collect();
    assert_eq!(Vec::from_iter(recorded_versions()), released, "follow \"Releasing\" in CONTRIBUTING.md");
}

#[test]
fn data_of_every_release_opens_whole_and_accepts_writes() {
    for version in recorded_versions() {
        let home = tempdir().unwrap();
        let archive = format!("{}/tests/released/data-{version}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        Command::new("tar").args(["-xzf", &archive]).current_dir(&home).run_to_end().ok();
        let mut servers = 0;
        while home.path().join(format!("chunkserver-{}", servers + 1)).exists() {
            servers += 1;
            let [from, to] = ["chunkserver-", "cs"].map(|name| home.path().join(format!("{name}{servers}")));
            fs::rename(from, to).unwrap();
        }
        let checks = fs::read_to_string(home.path().join("checks.jsonl")).unwrap();
        let mut checks: Vec<Value> = checks.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let mut cluster = Daemons::start_in(home, servers, KEEP_TRASH);
        checks.iter().for_each(|check| run_check(&cluster, version, check));

        cluster.put("/after-the-upgrade", b"new");
        cluster.master_daemon.restart();
        cluster.kill_servers();
        cluster.start_servers();
        cluster.assert_has("/after-the-upgrade", b"new");
        checks.retain(|check| check["crc32"].is_number());
        assert!(!checks.is_empty());
        checks.iter().for_each(|check| run_check(&cluster, version, check));
    }
}

/// Runs a command, and compares the checksum of its output or some keys of its first line.
fn run_check(cluster: &Daemons, version: &str, check: &Value) {
    let words: Vec<&str> = check["command"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let result = cluster.cairn(&words);
    assert_eq!(result.code, 0, "{version}: {words:?}: {}", result.err);
    if let Some(expected) = check.get("crc32") {
        assert_eq!(*expected, crc32fast::hash(&result.out), "{version}: {words:?}");
    }
    if let Some(expected) = check["json"].as_object() {
        let output = result.json().remove(0);
        for (key, value) in expected {
            assert_eq!(output[key], *value, "{version}: {key} of {words:?}");
        }
    }
}
