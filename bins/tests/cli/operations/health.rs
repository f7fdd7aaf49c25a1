//! `cairn health`.

use super::*;

/// Runs the command until it gives up for this reason. On a busy machine, a short timeout may have another.
#[track_caller]
fn assert_not_ready(cluster: &Daemons, options: &[&str], reason: &str) {
    until(reason, || {
        let result = cluster.cairn(&[&["--json", "health", "--timeout", "1"], options].concat());
        let value: Value = serde_json::from_slice(&result.out).unwrap();
        let is_reported = result.err.contains(reason) && value["reason"].to_string().contains(reason);
        result.code == 4 && value["ready"] == false && is_reported
    });
}

#[test]
fn health_waits_for_the_gateway_and_each_bucket() {
    let cluster = Daemons::start(2);
    let mut gateway = cluster.gateway_with("gateway", &["--root", "/srv"]);
    gateway.kill();
    gateway.reserve_port().unwrap();
    gateway.start();
    let address = gateway.address().to_owned();
    let options = ["--s3", &address, "--root", "/srv", "--bucket", "first", "--bucket", "second"];
    cluster.cairn(&["mkdir", "/srv/first", "/second"]).ok();
    assert_not_ready(&cluster, &options, "the bucket second does not exist");
    cluster.put("/srv/second", b"a file");
    assert_not_ready(&cluster, &options, "the bucket second does not exist");
    cluster.cairn(&["rm", "/srv/second"]).ok();

    gateway.signal(Signal::STOP);
    assert_not_ready(&cluster, &options, &format!("the gateway at {address} does not respond"));
    gateway.kill();
    let mut waiting = cluster.spawn(&[&["health", "--timeout", "90"], &options[..]].concat());
    cluster.cairn(&["mkdir", "/srv/second"]).ok();
    assert_not_ready(&cluster, &options, &format!("the gateway at {address}"));
    assert!(waiting.try_wait().unwrap().is_none());
    gateway.start();
    assert_eq!(Finished::after(waiting).ok(), "ready\n");
    cluster.cairn(&["health", "--timeout", "90", "--s3", gateway.http_address()]).ok();
}

#[test]
fn health_needs_a_master_and_chunkservers_that_accept_writes() {
    let mut cluster = Daemons::start(2);
    assert_eq!(cluster.json(&["health", "--timeout", "90"])["ready"], true);
    cluster.kill_servers();
    assert_not_ready(&cluster, &[], "chunkservers that accept writes: 0");
    cluster.master_daemon.kill();
    assert_not_ready(&cluster, &[], "master");
}

#[test]
fn health_does_not_take_another_server_for_a_gateway() {
    let cluster = Daemons::start(2);
    for (response, reason) in [
        ("HTTP/1.1 403 Forbidden\r\nX-Amz-Request-Id: 1\r\nX-Amz-Id-2: 2\r\n\r\n", "another S3 server"),
        ("HTTP/1.1 404 Not Found\r\n\r\n", "HTTP status 404"),
        ("HTTP/1.1 503 Service Unavailable\r\nx-amz-request-id: 1\r\n\r\n", "HTTP status 503"),
        ("220 ready\r\n", "not HTTP"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        // The thread ends with the test program.
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                // The command may have reached its timeout.
                let _ = stream.write_all(response.as_bytes());
            }
        });
        assert_not_ready(&cluster, &["--s3", &address], reason);
    }
}

#[test]
fn health_rejects_invalid_options_without_waiting() {
    let master = ReservedPort::new().unwrap();
    for options in [
        &["--s3", "http://127.0.0.1:0"][..],
        &["--s3", "127.0.0.1"],
        &["--s3", "127.0.0.1:0"],
        &["--bucket", "uploads"],
    ] {
        cairn_without_cluster(&[&["health", "--master", &master.address()], options].concat(), &[])
            .assert_error(2, "--s3");
    }
}
