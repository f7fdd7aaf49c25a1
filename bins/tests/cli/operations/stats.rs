//! Traffic statistics in the terminal, over HTTP, and in an HTML file.

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use super::*;

const MIB: u64 = 1024 * 1024;

/// Fetches the body of a page from the master's HTTP port.
fn fetch_page(cluster: &Daemons, path: &str) -> String {
    http_get(cluster.master_daemon.http_address(), path)
}

/// Returns the bytes written per second for each step of the history.
fn write_rates(state: &Value) -> impl Iterator<Item = u64> {
    let steps = &state["history"]["written_bytes_per_second"];
    steps.as_array().into_iter().flatten().filter_map(Value::as_u64)
}

#[test]
#[ignore = "slow"]
fn status_stats_and_http_report_the_same_traffic() {
    let mut cluster = Daemons::start(3);
    until("the master has taken its first sample", || write_rates(&cluster.json(&["stats"])).count() > 0);
    let bytes = random_bytes(5, 3 * MIB as usize);
    // With a smaller quorum, a lagging replica may get its bytes as a copy, which does not count as written.
    cluster.cairn_with(&["put", "--replication", "3", "--quorum", "3", "-", "/file"], &bytes).ok();
    cluster.assert_has("/file", &bytes);
    let status = eventually("heartbeats report the traffic", || {
        let status = cluster.status()?;
        let sum = |key: &str| -> u64 {
            status["servers"].as_array().unwrap().iter().filter_map(|server| server[key].as_u64()).sum()
        };
        (sum("written_bytes") >= 9 * MIB && sum("read_bytes") >= 3 * MIB).then(|| status.clone())
    });
    let state = eventually("the traffic appears in the history", || {
        let state = cluster.json(&["stats"]);
        (write_rates(&state).sum::<u64>() * 5 + 100 >= 9 * MIB).then_some(state)
    });
    let missing_keys = |subset: &Value, superset: &Value| {
        subset
            .as_object()
            .unwrap()
            .keys()
            .filter(|key| superset.get(key).is_none())
            .cloned()
            .collect::<Vec<_>>()
    };
    assert_eq!(missing_keys(&status, &state), [""; 0]);
    assert_eq!(missing_keys(&status["servers"][0], &state["servers"][0]), [""; 0]);
    // Background work can change the log and the health between two requests.
    until("all three report the same state", || {
        let status = cluster.json(&["status"]);
        let state = cluster.json(&["stats"]);
        let served: Value = serde_json::from_str(&fetch_page(&cluster, "/status.json?minutes=180")).unwrap();
        assert_eq!(served["history"]["minutes"], 180);
        let keys = ["cluster", "health", "files", "chunks", "log_index"];
        keys.into_iter().all(|key| served[key] == status[key] && state[key] == status[key])
    });
    // On a busy machine, the headline can report a slow chunkserver for a while.
    let text = eventually("stats shows no problem", || {
        Some(cluster.cairn(&["stats"]).ok()).filter(|text| text.contains("  fully replicated\n"))
    });
    assert_contains(&text, "LAST 15 MINUTES");
    assert!(cluster.servers.iter().all(|server| text.contains(server.address())), "{text}");
    assert!(fetch_page(&cluster, "/").ends_with("</html>\n"));

    cluster.cairn(&["stats", "--html", "page.html"]).ok();
    let html = || fs::read_to_string(cluster.home().join("page.html")).unwrap();
    assert_contains(&html(), r#""minutes":1440"#);
    let refused = cluster.cairn(&["stats", "--html", "page.html"]).error_with_code(3);
    assert_eq!(refused, "cairn: page.html exists already (use -f to overwrite)");
    until("the page shows no problem", || {
        cluster.cairn(&["stats", "--html", "page.html", "-f"]).ok();
        html().contains(r#""headline":"fully replicated""#)
    });
    assert!(cluster.cairn(&["stats", "--html", "-"]).ok().ends_with("</html>\n"));
    cluster.cairn(&["stats", "--minutes", "16"]).error_with_code(2);

    cluster.servers[0].kill();
    eventually("the lost chunkserver is shown", || {
        let text = cluster.cairn(&["stats"]).ok();
        let row = text.lines().find(|line| line.starts_with(cluster.servers[0].address()))?;
        (row.contains("LOST") || row.contains("DEAD")).then_some(())
    });
    cluster.master_daemon.kill();
    cluster.cairn(&["stats", "--timeout", "1"]).error_with_code(4);
}

#[test]
fn stats_refreshes_in_a_terminal_until_ctrl_c() {
    let cluster = Daemons::start(1);
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap().into_string().unwrap();
    let mut command = cluster.cairn_command(&["stats", "--interval", "1"]);
    command.stdout(File::options().read(true).write(true).open(name).unwrap());
    let mut stats_process = KillOnDrop(command.spawn().unwrap());
    // Reads of the terminal end only when all descriptors of its other side are closed.
    drop(command);

    let mut terminal = File::from(terminal);
    let mut screen = Vec::new();
    let mut read_more = |screen: &mut Vec<u8>| {
        let mut bytes = [0; 4096];
        let count = terminal.read(&mut bytes).unwrap_or(0);
        screen.extend_from_slice(&bytes[..count]);
        count > 0
    };
    let frame_start = b"\x1b[H";
    while screen.windows(frame_start.len()).filter(|part| part == frame_start).count() < 3 {
        assert!(read_more(&mut screen), "the command exited early: {}", String::from_utf8_lossy(&screen));
    }
    send_signal(&stats_process.0, Signal::INT);
    while read_more(&mut screen) {}
    assert_eq!(stats_process.0.wait().unwrap().signal(), Some(Signal::INT.as_raw()));
    let screen = String::from_utf8(screen).unwrap();
    let last = screen.rsplit_once("\x1b[?7h\x1b[?25h\x1b[?1049l").expect("the terminal is restored").1;
    assert!(last.contains("LAST 15 MINUTES") && last.contains(cluster.servers[0].address()), "{last}");
}

#[test]
fn health_and_metrics_are_served() {
    let dev = Dev::start();
    let servers = dev.banner["chunkservers_http"].as_array().unwrap();
    for address in std::iter::once(&dev.banner["master_http"]).chain(servers) {
        let address = address.as_str().unwrap();
        http_get(address, "/health");
        assert_contains(&http_get(address, "/metrics"), "# TYPE cairn_");
    }
}
