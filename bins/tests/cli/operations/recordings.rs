//! Recordings of real masters, their replay, and the dumps of a daemon that panics.

use cairn_core::message::MasterRequest;

use super::*;

fn replay(home: &impl Home, arguments: &[&str]) -> Finished {
    command(MASTER, home.home()).arg("replay").args(arguments).run_to_end()
}

/// Returns a cluster whose master has stored `/first` and `/second` while it recorded to `recording`.
fn recorded_cluster() -> Daemons {
    let mut cluster = Daemons::start(3);
    cluster.master_daemon.restart_with(&["--record", "recording"]);
    cluster.wait_settled();
    for path in ["/first", "/second"] {
        cluster.put(path, &random_bytes(1, 1_500_000));
    }
    cluster
}

#[test]
fn recordings_replay_after_a_shutdown_a_restart_and_a_kill() {
    let mut cluster = recorded_cluster();
    assert_eq!(cluster.master_daemon.terminate(), 0);
    let file = cluster.home().join("recording");
    assert_eq!(mode(&file) & 0o777, 0o600);
    let recorded = fs::read(&file).unwrap();

    cluster.master_daemon.start();
    cluster.master_daemon.await_log("recording to recording.1");
    cluster.cairn(&["mkdir", "/third\u{1b}[31m"]).ok();
    until("the request is recorded", || {
        replay(&cluster, &["recording.1", "--full"]).text().contains("/third")
    });
    cluster.master_daemon.kill();
    fs::remove_dir_all(cluster.data("master")).unwrap();

    assert!(fs::read(&file).unwrap() == recorded);
    assert_contains(&replay(&cluster, &["recording"]).ok(), "without a difference; then the master halted");
    let trace = replay(&cluster, &["recording.1", "--full"]).ok();
    assert_contains_all(&trace, &["<- wake: start", "-> disk op-", "Mkdir", "the master was killed"]);
    assert!(!trace.contains('\u{1b}'));

    fs::write(&file, &recorded[..recorded.len() / 2]).unwrap();
    assert_contains(&replay(&cluster, &["recording"]).ok(), "without a difference; the recording breaks off");
    fs::write(&file, &recorded).unwrap();
    flip_bit(&file, recorded.len() / 2);
    replay(&cluster, &["recording"]).assert_error(1, "recording is damaged at byte");
}

#[test]
fn trace_of_a_recording_has_the_simulators_filters() {
    let mut cluster = recorded_cluster();
    let chunk = *cluster.chunks_of(&["/second".into()]).first().unwrap();
    cluster.master_daemon.terminate();
    let filtered = |filter: &[&str]| {
        let text = replay(&cluster, &[&["recording"], filter].concat()).ok();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.pop();
        lines.retain(|line| !line.contains("! Alarm"));
        lines
    };
    let has = |lines: &[String], text: &str| lines.iter().any(|line| line.contains(text));

    let file = filtered(&["--file", "/second"]);
    assert!(["BeginUpload", "OpenChunk", "Fence", "Vote"].iter().all(|kind| has(&file, kind)), "{file:#?}");
    assert!(!has(&file, "/first") && !has(&file, "Heartbeat"), "{file:#?}");

    let lines = filtered(&["--chunk", &chunk.to_string()]);
    assert!(has(&lines, &format!("Grant chunk={chunk} ")), "{lines:#?}");
    assert!(!has(&lines, &format!("chunk={} ", chunk + 1)), "{lines:#?}");

    let server = cluster.servers[0].address();
    let lines = filtered(&["--node", server]);
    assert!(has(&lines, "HeartbeatAck") && lines.iter().all(|line| line.contains(server)), "{lines:#?}");

    let client = file[0].split(' ').find_map(|word| word.strip_prefix("client-")).unwrap();
    let lines = filtered(&["--client", client]);
    assert!(has(&lines, "/second") && has(&lines, "Grant") && !has(&lines, "/first"), "{lines:#?}");

    let seconds =
        |line: &String| line.split_whitespace().nth(1).unwrap().trim_end_matches('s').parse::<f64>().unwrap();
    let from = seconds(&file[0]);
    let lines = filtered(&["--from", &from.to_string(), "--to", &(from + 0.01).to_string()]);
    assert!(
        lines.contains(&file[0]) && lines.iter().all(|line| (from..=from + 0.01).contains(&seconds(line)))
    );

    assert_eq!(replay(&cluster, &["recording", "--file", "/absent"]).code, 2);
    replay(&cluster, &["recording", "--from", "2", "--to", "1"]).assert_error(2, "swap them");
}

#[test]
fn file_filter_finds_requests_by_id() {
    let mut cluster = recorded_cluster();
    with_client(&cluster, "root", async |client| {
        let root = client.stat("/").await.unwrap().node;
        let file = client.stat(&format!("{}/second", cairn_core::path::numbered(root))).await.unwrap().node;
        client.master(MasterRequest::StatFile { file }).await.unwrap();
    });
    cluster.master_daemon.terminate();
    let trace = |file| replay(&cluster, &["recording", "--file", file]).ok();
    assert_contains_all(&trace("/second/"), &["Stat path=\"\\0file-", "StatFile"]);
    assert!(!trace("/first").contains("/second"));
}

#[test]
fn master_stops_recording_to_a_deleted_file() {
    let cluster = recorded_cluster();
    fs::remove_file(cluster.home().join("recording")).unwrap();
    cluster.master_daemon.await_log("it was deleted or truncated");
    cluster.cairn(&["mkdir", "/after"]).ok();
}

#[test]
fn master_serves_after_its_recording_has_reached_the_limit() {
    let mut cluster = Daemons::start(1);
    cluster.master_daemon.restart_with(&["--record", "recording", "--record-limit", "1MiB"]);
    cluster.wait_settled();
    with_client(&cluster, "root", async |client| {
        let path = format!("/{}", "long/".repeat(700));
        for _ in 0..400 {
            client.stat(&path).await.unwrap_err();
        }
    });
    cluster.master_daemon.await_log("has stopped because it has reached --record-limit");
    cluster.cairn(&["mkdir", "/after"]).ok();
    assert_contains(&replay(&cluster, &["recording"]).ok(), "reached its size limit");
    cluster.master_daemon.restart();
    cluster.master_daemon.await_log("not recording");
    cluster.cairn(&["ls", "/after"]).ok();
}

#[test]
fn unusable_files_are_rejected() {
    let home = tempdir().unwrap();
    home.create_local_dir("data");
    make_pipe(&home.path().join("pipe"));
    for (file, error) in [
        ("data/recording", "inside the data directory"),
        ("missing/recording", "create its directory first"),
        ("pipe", "not a regular file"),
        ("new/", "not a regular file"),
    ] {
        let arguments = ["--data", "data", "--listen", "127.0.0.1:0", "--http-listen", "", "--record", file];
        command(MASTER, home.path()).args(arguments).run_to_end().assert_error(2, error);
    }
    home.write_local("empty", b"");
    home.write_local("text", b"some text");
    for (file, error) in [("empty", "is empty"), ("text", "is not a recording"), ("data", "can't be read")] {
        replay(&home, &[file]).assert_error(2, error);
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only debug builds panic on request")]
fn daemon_that_panics_leaves_a_dump_and_completes_its_recording() {
    let cluster = Daemons::start(0);
    let run_until = |program, name, text, arguments: &[&str]| {
        let data = cluster.create_local_dir(name);
        let mut daemon = command(program, cluster.home());
        daemon.args(["--data", name, "--listen", "127.0.0.1:0", "--http-listen", ""]).args(arguments);
        daemon.env("CAIRN_PANIC_AT", text).run_to_end().assert_error(101, "dumped the latest inputs to");
        let dump = names(&data).into_iter().find(|name| name.contains("-dump-")).unwrap();
        fs::read_to_string(data.join(dump)).unwrap()
    };
    // The state machine's thread logs the first text, and the main thread the second.
    let dump = run_until(CHUNKSERVER, "server", "registered with", &["--master", cluster.master()]);
    assert_contains_all(&dump, &["the process panicked", "DiskDone op=", " Registered\n"]);
    let dump = run_until(MASTER, "other-master", "gRPC is served", &["--record", "recording"]);
    assert_contains(&dump, "the process panicked");
    assert_contains(&replay(&cluster, &["recording"]).ok(), "then the process panicked");
}
