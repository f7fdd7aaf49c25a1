//! A daemon serves whatever happens to its log, and ends at its first panic.

use super::*;

/// The exit code of a Rust program after a panic.
const PANICKED: i32 = 101;

/// Returns the arguments of each daemon, with the text that it logs once it serves.
fn daemons(cluster: &Daemons) -> [(&'static str, Vec<String>, &'static str); 3] {
    let data = |name| cluster.create_local_dir(name).display().to_string();
    let master = || cluster.master().to_owned();
    [
        (MASTER, vec!["--data".into(), data("other-master")], "/health and /metrics on"),
        (
            CHUNKSERVER,
            vec!["--data".into(), data("other-server"), "--master".into(), master()],
            "registered with",
        ),
        (GATEWAY, vec!["--master".into(), master()], "S3 is served"),
    ]
}

fn daemon_command(cluster: &Daemons, program: &str, arguments: &[String]) -> Command {
    let mut daemon = command(program, cluster.home());
    daemon.args(arguments).args(["--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"]);
    daemon
}

/// Returns a pipe that takes no more bytes until its reader reads.
fn full_pipe() -> (io::PipeReader, io::PipeWriter) {
    let (reader, mut writer) = io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

/// Starts a daemon, and waits until it serves. Returns its HTTP address too.
fn serve(cluster: &Daemons, mut daemon: Command, log: impl Into<Stdio>) -> (KillOnDrop, String) {
    let ports = cluster.home().join("ports");
    let _ = fs::remove_file(&ports);
    let process = KillOnDrop(daemon.arg("--ports-file").arg(&ports).stderr(log).spawn().unwrap());
    let text = eventually("the daemon binds its ports", || fs::read_to_string(&ports).ok());
    let http = text.lines().find_map(|line| line.strip_prefix("http=")).unwrap().to_owned();
    // A master is healthy only with a chunkserver.
    let is_serving = |text: String| text.contains("first chunkserver");
    until("the daemon serves", || try_http_get(&http, "/health").map_or_else(is_serving, |_| true));
    (process, http)
}

#[test]
fn daemons_serve_with_a_full_or_closed_log_and_count_the_dropped_lines() {
    let cluster = Daemons::start(1);
    for (program, arguments, _) in daemons(&cluster) {
        let full_disk = File::options().write(true).open("/dev/full").unwrap();
        let closed_pipe = io::pipe().unwrap().1;
        for log in [Stdio::from(full_disk), closed_pipe.into()] {
            let (mut process, http) = serve(&cluster, daemon_command(&cluster, program, &arguments), log);
            until("a dropped line is counted", || {
                let metrics = http_get(&http, "/metrics");
                metrics.lines().find_map(|line| line.strip_prefix("cairn_log_lines_dropped_total ")).unwrap()
                    != "0"
            });
            assert_eq!(process.end(Signal::TERM), 0, "{program}");
        }
    }
}

#[test]
fn daemons_serve_with_a_blocked_log_and_write_it_when_it_is_read() {
    let cluster = Daemons::start(1);
    for (program, arguments, serving) in daemons(&cluster) {
        let (reader, writer) = full_pipe();
        let (process, _) = serve(&cluster, daemon_command(&cluster, program, &arguments), writer);
        let mut log = lines(Some(reader));
        assert!(log.any(|line| line.contains(serving)), "{program}");
        send_signal(&process.0, Signal::TERM);
        assert!(log.any(|line| line.contains("shutting down gracefully")), "{program}");
    }
}

#[test]
#[ignore = "slow"]
fn blocked_log_does_not_keep_a_daemon_from_exiting() {
    let cluster = Daemons::start(0);
    let [(program, arguments, _), ..] = daemons(&cluster);
    let (_reader, writer) = full_pipe();
    let (mut process, _) = serve(&cluster, daemon_command(&cluster, program, &arguments), writer);
    assert_eq!(process.end(Signal::TERM), 0);
}

#[test]
fn mirror_continues_with_blocked_output() {
    let cluster = Dev::start();
    cluster.cairn_line("mkdir -p /data/dir").ok();
    let (_reader, writer) = full_pipe();
    let mut mirror = cluster.cairn_command(&[
        "mirror",
        "run",
        "/data",
        "/copy",
        "--every",
        "200ms",
        "--source-master",
        cluster.master(),
    ]);
    let _mirror = KillOnDrop(mirror.stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap());
    for name in ["first", "second"] {
        cluster.put(&format!("/data/{name}"), b"bytes");
        until("the file arrives", || cluster.cairn(&["cat", &format!("/copy/{name}")]).out == b"bytes");
    }
}

#[track_caller]
fn assert_panics_at(text: &str, mut daemon: Command, thread: &str) {
    let fragments =
        [&format!("thread '{thread}"), "CAIRN_PANIC_AT has requested a panic", "exiting after a panic"];
    daemon.env("CAIRN_PANIC_AT", text).run_to_end().assert_error_has_all(PANICKED, &fragments);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only debug builds panic on request")]
fn panic_in_any_thread_ends_the_daemon() {
    let cluster = Daemons::start(0);
    for ((program, arguments, serving), thread) in
        daemons(&cluster).into_iter().zip(["main", "chunkserver", "main"])
    {
        assert_panics_at(serving, daemon_command(&cluster, program, &arguments), thread);
    }
    let mut dev = command(CAIRN, cluster.home());
    dev.args(["dev", "--listen", "127.0.0.1:0"]).env("CAIRN_LOG", "info");
    assert_panics_at("registered as", dev, "master");
}

#[test]
fn systemd_restarts_every_daemon_after_a_panic() {
    for name in ["master", "chunkserver", "gateway", "mirror@"] {
        let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../packaging/cairn-{name}.service"));
        let unit = fs::read_to_string(unit).unwrap();
        assert_contains(&unit, "\nRestart=on-failure\n");
        let mut exempt = unit.lines().filter(|line| line.contains("ExitStatus="));
        assert!(!exempt.any(|line| line.contains(&PANICKED.to_string())), "{name}");
    }
}
