//! Offline inspection of a master's directory.

use super::*;

fn inspect(directory: &Path, arguments: &[&str]) -> Finished {
    command(MASTER, directory).args(arguments).arg(directory).run_to_end()
}

fn checkpoints(directory: &Path) -> Vec<PathBuf> {
    let found = names(directory).into_iter().filter(|name| name.ends_with(".tree"));
    found.map(|name| directory.join(name)).collect()
}

#[test]
fn checkpoints_and_logs_are_printed_and_verified() {
    let mut cluster =
        Daemons::start_with(3, "dead_after_ms: 1500, checkpoint_bytes: 4096, log_segment_bytes: 2048");
    let directory = cluster.data("master");
    assert!(inspect(&directory, &["log"]).ok().contains("Format"));
    cluster.cairn(&["put", &cluster.write_local("file", b"four"), "/kept file"]).ok();
    // Every change eventually reaches a checkpoint, after which the older log segments are deleted.
    until("two checkpoints exist and the first log segment is deleted", || {
        cluster.cairn(&["mkdir", "-p", "/some/directory/that/is/removed"]).ok();
        cluster.cairn(&["rm", "-r", "/some"]).ok();
        let has_first_segment = directory.join(format!("master-{:020}.log", 1)).exists();
        checkpoints(&directory).len() == 2 && !has_first_segment
    });
    assert_contains(&inspect(&directory, &["image"]).ok(), "/kept");
    let lines = inspect(&directory, &["image", "--json"]).json();
    let entry = lines.iter().find(|line| line["path"] == "/kept file").expect("the file");
    assert_eq!((&entry["length"], &entry["extents"][0]["length"]), (&Value::from(4), &Value::from(4)));
    assert!(inspect(&directory, &["log", "--json"]).json().iter().all(|record| record["index"].is_u64()));

    assert_eq!(cluster.master_daemon.terminate(), 0);
    flip_bit(&checkpoints(&directory).pop().unwrap(), 100);
    inspect(&directory, &["image"]).assert_error_has_all(1, &["checkpoint-", "at byte"]);
    // The previous checkpoint and the log together contain every change.
    cluster.master_daemon.start();
    cluster.wait_settled();
    assert_eq!(cluster.cairn(&["cat", "/kept file"]).ok(), "four");
}
