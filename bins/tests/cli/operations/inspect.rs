//! Offline inspection of a master's directory.

use cairn_core::message::{FileKind, MasterRequest, StorageOptions};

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
    let odd_name = cairn_core::name::escape(b"/odd\n\xff").into_owned();
    let nodes = [
        ("/device", FileKind::BlockDevice, "8:0", "device"),
        ("/pipe", FileKind::Fifo, "", "pipe"),
        ("/socket", FileKind::Socket, "", "socket"),
        ("/dangling", FileKind::Link, "nowhere", "link"),
        ("/loop", FileKind::Link, "loop", "link"),
        ("/to-directory", FileKind::Link, ".", "link"),
        ("/to-file", FileKind::Link, "kept file", "link"),
        (&odd_name, FileKind::Regular, "", "file"),
    ];
    with_client(&cluster, "root", async |client| {
        for (path, kind, target, _) in nodes {
            let options = StorageOptions::default();
            let request = MasterRequest::MakeNode {
                path: path.into(),
                mode: 0o600,
                kind,
                target: target.into(),
                options,
            };
            client.master(request).await.unwrap();
        }
        client.hard_link(client.stat("/kept file").await.unwrap().node, "/second name").await.unwrap();
    });
    let earlier = checkpoints(&directory);
    // Every change eventually reaches a checkpoint, after which the older log segments are deleted.
    until("two checkpoints exist and the first log segment is deleted", || {
        cluster.cairn(&["mkdir", "-p", "/some/directory/that/is/removed"]).ok();
        cluster.cairn(&["rm", "-r", "/some"]).ok();
        let has_first_segment = directory.join(format!("master-{:020}.log", 1)).exists();
        let current = checkpoints(&directory);
        current.len() == 2 && !current.iter().any(|path| earlier.contains(path)) && !has_first_segment
    });
    assert_contains(&inspect(&directory, &["image"]).ok(), "/kept");
    let lines = inspect(&directory, &["image", "--json"]).json();
    let entry = |path: &str| lines.iter().find(|line| line["path"] == path).expect(path);
    for file in ["/kept file", "/second name"].map(entry) {
        assert_eq!((&file["length"], &file["extents"][0]["length"]), (&Value::from(4), &Value::from(4)));
    }
    for (path, _, _, type_name) in nodes {
        assert_eq!(
            (&entry(path)["type"], &entry(path)["extents"]),
            (&type_name.into(), &Value::Array(Vec::new()))
        );
    }
    assert_eq!(entry("/device")["target"], "8:0");
    assert!(inspect(&directory, &["log", "--json"]).json().iter().all(|record| record["index"].is_u64()));

    assert_eq!(cluster.master_daemon.terminate(), 0);
    flip_bit(&checkpoints(&directory).pop().unwrap(), 100);
    inspect(&directory, &["image"]).assert_error_has_all(1, &["checkpoint-", "at byte"]);
    // The previous checkpoint and the log together contain every change.
    cluster.master_daemon.start();
    cluster.wait_settled();
    assert_eq!(cluster.cairn(&["cat", "/kept file"]).ok(), "four");
}
