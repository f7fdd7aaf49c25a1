//! Interrupted commands leave nothing behind, locally or in the cluster.

use super::*;

/// Starts a `put` from a pipe that stays open, and waits until the cluster has some of its bytes.
fn put_half(cluster: &impl Target, path: &str, timeout: &str) -> (Child, std::process::ChildStdin) {
    let mut put = cluster.spawn(&["put", "--timeout", timeout, "--replication", "1", "-", path]);
    let mut stdin = put.stdin.take().unwrap();
    stdin.write_all(&random_bytes(1, 6 * 1024 * 1024)).unwrap();
    until("the upload has chunks", || {
        let status = cluster.json(&["status"]);
        status["uploads"] == 1 && status["chunks"].as_u64() > Some(0)
    });
    (put, stdin)
}

#[test]
fn interrupted_put_aborts_its_upload() {
    let dev = Dev::start();
    for (signal, message) in
        [(Signal::HUP, "hung up"), (Signal::INT, "interrupted"), (Signal::TERM, "terminated")]
    {
        let (put, stdin) = put_half(&dev, "/file", "60");
        send_signal(&put, signal);
        let output = put.wait_with_output().unwrap();
        // The process must die of the signal itself, as shells expect.
        assert_eq!(output.status.signal(), Some(signal.as_raw()));
        assert_eq!(Finished::of(output).without_waiting_note().err, format!("cairn: {message}\n"));
        drop(stdin);
        // The command waits only a few seconds for the response. An upload that is not aborted stays for an
        // hour.
        until("the upload is aborted", || {
            let status = dev.json(&["status"]);
            status["uploads"] == 0 && status["open_chunks"] == 0
        });
    }
    assert_eq!(dev.cairn(&["ls"]).ok(), "");
}

#[test]
fn put_under_nohup_survives_sighup() {
    let dev = Dev::start();
    let mut put = dev.cairn_through(&["nohup"], &["put", "-", "/file"]);
    let mut put = put.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let mut stdin = put.stdin.take().unwrap();
    stdin.write_all(b"before").unwrap();
    until("the upload has begun", || dev.json(&["status"])["uploads"] == 1);
    send_signal(&put, Signal::HUP);
    stdin.write_all(b" and after").unwrap();
    drop(stdin);
    assert!(put.wait().unwrap().success());
    assert_eq!(dev.cairn(&["cat", "/file"]).ok(), "before and after");
    // `cairn dev` shuts down cleanly when its terminal hangs up.
    assert_eq!(dev.end(Signal::HUP).0, 0);
}

#[test]
fn failed_put_aborts_its_upload() {
    let mut cluster = Daemons::start_with(1, DEAD_SOON);
    let (put, mut stdin) = put_half(&cluster, "/file", "10");
    // No chunkserver is left to store the bytes.
    cluster.servers[0].kill();
    let bytes = random_bytes(2, 1024 * 1024);
    // The command may fail before it has read all its input.
    let _ = (0..64).try_for_each(|_| stdin.write_all(&bytes));
    drop(stdin);
    Finished::after(put).error_with_code(4);
    cluster.wait_for("the upload is aborted", |status| status["uploads"] == 0);
}

#[test]
fn an_interrupted_get_leaves_no_temporary_file() {
    let dev = Dev::start();
    dev.put("/file", &random_bytes(3, 64 * MIB));
    let local = dev.create_local_dir("local");
    let get = dev.spawn(&["get", "/file", local.to_str().unwrap()]);
    until("the download has created a file", || !names(&local).is_empty());
    send_signal(&get, Signal::INT);
    let result = Finished::after(get);
    let remaining = names(&local);
    if remaining.is_empty() {
        assert_eq!(result.code, 130, "{}", result.err);
    } else {
        // The signal arrived after the download was complete.
        assert_eq!(remaining, ["file"]);
        assert_eq!(fs::metadata(local.join("file")).unwrap().len(), 64 * MIB as u64);
    }
}
