//! A gateway that starts during an outage waits for the cluster.

use super::*;

#[test]
fn gateway_waits_for_the_master_and_is_not_ready_meanwhile() {
    let mut cluster = Daemons::start(1);
    let [mut gateway, mut stopped] = ["gateway", "stopped"].map(|name| cluster.gateway(name));
    let http = ReservedPort::new().unwrap();
    gateway.set_option("--http-listen", &http.address());
    cluster.master_daemon.kill();
    let config =
        cluster.write_local(".config/cairn/client.yaml", b"tuning: { operation_deadline_ms: 2000 }\n");
    for gateway in [&mut gateway, &mut stopped] {
        gateway.kill();
        gateway.spawn().unwrap();
    }
    for gateway in [&gateway, &stopped] {
        gateway.await_log("cannot serve S3 yet");
    }
    fs::remove_file(config).unwrap();
    let response = try_http_get(&http.address(), "/health").unwrap_err();
    assert_contains_all(&response, &["503", "waiting for the cluster"]);
    assert_contains(&http_get(&http.address(), "/metrics"), "cairn_log_lines_dropped_total");
    assert_eq!(stopped.terminate(), 0);

    cluster.master_daemon.start();
    until("the gateway serves", || gateway.has_bound_ports().unwrap());
    until("the gateway is ready", || try_http_get(&http.address(), "/health").is_ok());
    until("a request is answered", || Client::new(&gateway, "missing", None).get("object").0 == 403);
}

#[test]
fn gateway_does_not_wait_with_an_unusable_identity() {
    let home = tempdir().unwrap();
    let master = ReservedPort::new().unwrap();
    home.write_local(".config/cairn/client.yaml", b"identity: missing-identity\n");
    run_daemon_to_exit(GATEWAY, &home, &["--master", &master.address()]).assert_error(4, "missing-identity");
}
