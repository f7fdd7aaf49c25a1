//! Daemons that cannot start print one clear message, exit with code 2, and change nothing.

use super::*;

fn name_of(program: &str) -> &str {
    program.rsplit('/').next().unwrap()
}

#[test]
fn check_validates_the_configuration_without_starting() {
    let home = tempdir().unwrap();
    let check =
        |program, arguments: &[&str]| run_daemon_to_exit(program, &home, &[&["--check"], arguments].concat());
    for program in [MASTER, CHUNKSERVER] {
        let result = check(program, &["--data", "/not/there"]);
        assert!(result.code == 0 && result.err.ends_with("The configuration is valid.\n"), "{result:?}");
        check(program, &["--listen", "0.0.0.0:0"]).assert_error(2, "insecure_any_interface");
    }
    let file = home.write_local("m.yaml", b"undelete: 5\n");
    check(MASTER, &["--config", &file]).assert_error(2, "m.yaml: line 1");
}

/// Creates a directory and returns its path.
fn directory(home: &TempDir, name: &str) -> String {
    home.create_local_dir(name).display().to_string()
}

/// Returns the whole output of a daemon that exits with code 2. An excerpt of a file may follow the error
/// message.
#[track_caller]
fn startup_output(program: &str, home: &TempDir, arguments: &[&str]) -> String {
    run_daemon_to_exit(program, home, arguments)
        .error_with_code(2)
        .replace(home.path().to_str().unwrap(), "[home]")
}

/// Returns only the final error message, because the log lines before it contain timestamps.
#[track_caller]
fn final_error(program: &str, home: &TempDir, arguments: &[&str]) -> String {
    startup_output(program, home, arguments).lines().last().unwrap_or_default().to_owned()
}

#[test]
fn missing_directory_or_file_is_rejected() {
    let home = tempdir().unwrap();
    let mut transcript = String::new();
    let missing = home.path().join("missing");
    let file = home.write_local("file", b"");
    for program in [MASTER, CHUNKSERVER] {
        for (case, data) in [("missing", missing.to_str().unwrap()), ("file", &*file)] {
            transcript +=
                &format!("{} {case}: {}\n", name_of(program), final_error(program, &home, &["--data", data]));
        }
    }
    assert!(!missing.exists());
    insta::assert_snapshot!(transcript);
}

/// The parent given in `--end-with-parent` exits before the daemon can register for the parent-death signal.
#[test]
fn daemon_exits_if_its_parent_has_already_exited() {
    let home = tempdir().unwrap();
    let data = directory(&home, "data");
    for program in [MASTER, CHUNKSERVER] {
        let output = home
            .run(program, &["--data", &data, "--end-with-parent", &i32::MAX.to_string()])
            .error_with_code(2);
        assert!(output.ends_with("the parent process 2147483647 has ended"), "{output}");
    }
    assert!(fs::read_dir(&data).unwrap().next().is_none());
}

#[test]
fn unwritable_data_directory_is_rejected() {
    let home = tempdir().unwrap();
    let read_only = directory(&home, "closed");
    chmod(Path::new(&read_only), 0o555);
    // Root ignores modes, but even root cannot create files in /proc.
    let is_root = rustix::process::geteuid().is_root();
    for program in [MASTER, CHUNKSERVER] {
        let output = final_error(program, &home, &["--data", if is_root { "/proc" } else { &read_only }]);
        assert!(is_root || output.contains("can't be written"), "{output}");
    }
}

#[test]
fn directory_with_foreign_files_is_rejected() {
    let mut transcript = String::new();
    let home = tempdir().unwrap();
    let other = directory(&home, "other");
    home.write_local("other/holiday.jpg", b"not Cairn's");
    for program in [MASTER, CHUNKSERVER] {
        let output = final_error(program, &home, &["--data", &other]);
        transcript += &format!("{} in a foreign directory: {output}\n", name_of(program));
    }
    insta::assert_snapshot!(transcript);
}

#[test]
fn directory_of_another_role_or_cluster_is_rejected() {
    let mut transcript = String::new();
    let home = tempdir().unwrap();
    let one = Daemons::start(1);
    let mut other = Daemons::start(1);
    // A chunkserver stores data only after it has recorded its cluster on the volume.
    other.cairn_with(&["put", "--replication", "1", "-", "/file"], b"bytes").ok();
    other.servers[0].kill();
    let volume = other.data("cs1");
    let volume = volume.to_str().unwrap();
    let output = run_daemon_to_exit(CHUNKSERVER, &home, &["--data", volume, "--master", one.master()])
        .error_with_code(2);
    let mut record =
        |case: &str, output: String| transcript.push_str(&format!("{case}: {}\n", without_ids(&output)));
    record("a volume of another cluster", output.replace(volume, "[volume]").replace(one.master(), "[one]"));

    other.master_daemon.kill();
    let master_dir = other.data("master");
    let master_dir = master_dir.to_str().unwrap();
    let output = run_daemon_to_exit(CHUNKSERVER, &home, &["--data", master_dir, "--master", one.master()])
        .error_with_code(2);
    record("a chunkserver on a master's directory", output.replace(master_dir, "[log]"));
    let output = run_daemon_to_exit(MASTER, &home, &["--data", volume]).error_with_code(2);
    record("a master on a chunkserver's directory", output.replace(volume, "[volume]"));
    insta::assert_snapshot!(transcript);
}

/// Returns the last line, with numbers of eight or more hexadecimal digits replaced by `[id]`.
fn without_ids(text: &str) -> String {
    let line = text.lines().last().unwrap_or_default();
    let parts = line.as_bytes().chunk_by(|one, next| one.is_ascii_hexdigit() == next.is_ascii_hexdigit());
    let is_id = |part: &[u8]| part[0].is_ascii_hexdigit() && part.len() >= 8;
    let bytes = parts.flat_map(|part| if is_id(part) { &b"[id]"[..] } else { part });
    String::from_utf8(bytes.copied().collect()).unwrap().trim_end().to_owned()
}

#[test]
fn require_formatted_rejects_blank_directories() {
    let home = tempdir().unwrap();
    for program in [MASTER, CHUNKSERVER] {
        let blank = directory(&home, name_of(program));
        let output = final_error(program, &home, &["--data", &blank, "--require-formatted"]);
        assert!(output.contains("mount the correct disk"), "{output}");
        assert_eq!(fs::read_dir(&blank).unwrap().count(), 0);
    }
}

#[test]
fn invalid_setting_values_are_rejected() {
    let home = tempdir().unwrap();
    let data = directory(&home, "data");
    let master = home.write_local("master.yaml", b"tuning: { log_segment_bytes: 0 }\n");
    let output =
        final_error(MASTER, &home, &["--config", &master, "--data", &data, "--listen", "127.0.0.1:0"]);
    insta::assert_snapshot!(output, @r#"cairn-master: [home]/master.yaml: line 1: tuning.log_segment_bytes is "0"; it must be at least 1KiB"#);
    let server = home.write_local("server.yaml", b"tuning: { append_window_bytes: 4096 }\n");
    let output =
        final_error(CHUNKSERVER, &home, &["--config", &server, "--data", &data, "--listen", "127.0.0.1:0"]);
    insta::assert_snapshot!(output, @"cairn-chunkserver: [home]/server.yaml: line 1: tuning.append_window_bytes is 4096; it must be at least twice the largest frame of a client, which is 1048576");
    for (bad, reason) in
        [("localhost", "the port is missing"), ("http://localhost:7400", "write the host without `http://`")]
    {
        let output = final_error(CHUNKSERVER, &home, &["--data", &data, "--master", bad]);
        let expected = format!("masters: {bad:?} is not a master's address: use host:port ({reason})");
        assert_eq!(output, format!("cairn-chunkserver: {expected}"));
    }
    for program in [MASTER, CHUNKSERVER] {
        let output = final_error(program, &home, &["--data", &data, "--log-filter", "((("]);
        assert!(output.contains("log_filter: \"(((\" is not a valid filter"), "{output}");
    }
    assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
}

#[test]
fn directory_in_use_is_rejected() {
    let mut transcript = String::new();
    let home = tempdir().unwrap();
    let cluster = Daemons::start(1);
    let [master_dir, volume] = ["master", "cs1"].map(|name| cluster.data(name).display().to_string());
    let output = final_error(MASTER, &home, &["--data", &master_dir]);
    transcript += &format!("a master's directory in use: {}\n", output.replace(&master_dir, "[data]"));
    let output = final_error(CHUNKSERVER, &home, &["--data", &volume, "--master", cluster.master()]);
    transcript += &format!("a volume in use: {}\n", output.replace(&volume, "[data]"));
    let twice = directory(&home, "twice");
    let output = final_error(CHUNKSERVER, &home, &["--data", &twice, "--data", &twice]);
    transcript += &format!("one volume twice: {output}\n");
    insta::assert_snapshot!(transcript);
}

#[test]
fn unusable_address_is_rejected() {
    let mut transcript = String::new();
    let home = tempdir().unwrap();
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let busy = busy.local_addr().unwrap().to_string();
    for program in [MASTER, CHUNKSERVER] {
        let name = name_of(program);
        let data = directory(&home, name);
        for (case, flag, address) in [
            ("busy port", "--listen", &*busy),
            ("busy HTTP port", "--http-listen", &*busy),
            ("any interface", "--listen", "0.0.0.0:0"),
            ("no address", "--listen", "localhost"),
        ] {
            let output = final_error(program, &home, &["--data", &data, flag, address]);
            transcript += &format!("{name} {case}: {}\n", output.replace(&busy, "[busy]"));
        }
    }
    insta::assert_snapshot!(transcript);
}

#[test]
fn invalid_configuration_is_rejected() {
    let mut transcript = String::new();
    let home = tempdir().unwrap();
    let texts = [
        ("bad YAML", "listen: [\n"),
        ("unknown key", "data: x\nlisten_htp: y\n"),
        ("unknown tuning", "tuning:\n  no_such_thing: 1\n"),
        ("wrong type", "tuning: { heartbeat_ms: often }\n"),
        ("wrong format", "log_format: xml\n"),
    ];
    let output_for = |program: &str, config: &str| startup_output(program, &home, &["--config", config]);
    for (name, text) in texts {
        transcript += &format!(
            "master {name}: {}\n",
            output_for(MASTER, &home.write_local("config.yaml", text.as_bytes()))
        );
    }
    transcript += &format!(
        "no configuration: {}\n",
        output_for(MASTER, home.path().join("none.yaml").to_str().unwrap())
    );
    let config = home.write_local("config.yaml", b"data: {}\n");
    transcript += &format!("chunkserver wrong type: {}\n", output_for(CHUNKSERVER, &config));
    insta::assert_snapshot!(transcript);
}

#[test]
fn chunkserver_waits_for_its_master_and_exits_on_sigterm() {
    let home = tempdir().unwrap();
    home.create_local_dir("volume");
    let ports = home.path().join("ports");
    let mut daemon = command(CHUNKSERVER, home.path());
    daemon.args(["--data", "volume", "--listen", "127.0.0.1:0", "--http-listen", ""]);
    // Nothing listens on port 1.
    daemon.args(["--master", "127.0.0.1:1", "--ports-file"]).arg(&ports);
    daemon.stderr(File::create(home.path().join("log")).unwrap());
    let mut process = KillOnDrop(daemon.spawn().unwrap());
    until("the chunkserver binds its ports", || ports.exists());
    assert!(process.0.try_wait().unwrap().is_none());
    let log = || fs::read_to_string(home.path().join("log")).unwrap();
    let unreachable = "no session with the master at 127.0.0.1:1: ";
    until("the chunkserver logs that the master is unreachable", || log().contains(unreachable));
    let started = Instant::now();
    assert_eq!(process.end(Signal::TERM), 0, "{}", log());
    let bound = fs::read_to_string(&ports).unwrap();
    let bound = bound.trim().strip_prefix("listen=").unwrap();
    let expected = [
        format!("data is served on {bound}, /health and /metrics are disabled; volumes: 1"),
        "SIGTERM".into(),
    ];
    for message in expected.iter().map(String::as_str).chain([unreachable]) {
        assert_eq!(log().matches(message).count(), 1, "{message}: {}", log());
    }
    let elapsed = started.elapsed();
    assert!(elapsed < Duration::from_secs(10), "a shutdown without work took {elapsed:?}");
}

#[test]
fn daemon_reloads_its_configuration_on_sighup() {
    let mut cluster = Daemons::start(1);
    let file = cluster.home().join("master.yaml");
    let before = fs::read_to_string(&file).unwrap();
    let reload = |text: &str, expected: &str| {
        fs::write(&file, text).unwrap();
        cluster.master_daemon.signal(Signal::HUP);
        cluster.master_daemon.await_log(expected);
    };
    reload(&before, "SIGHUP: reloaded log_filter and log_format\n");
    reload(&format!("{before}log_format: json\ndisk_threads: 3\n"), "need a restart: disk_threads\"");
    reload("log_filter: (((\n", "the configuration is unchanged\"");
    cluster.servers[0].signal(Signal::HUP);
    until("the chunkserver reloads its configuration", || {
        cluster.servers[0].log().contains("SIGHUP: reloaded")
    });
    cluster.cairn(&["mkdir", "/after"]).ok();
    assert_eq!((cluster.master_daemon.terminate(), cluster.servers[0].terminate()), (0, 0));
}

#[test]
fn empty_data_setting_does_not_fall_back_to_the_default() {
    let home = tempdir().unwrap();
    fs::write(home.path().join("m.yaml"), "data:\n#  - /srv/cairn\nlisten: 127.0.0.1:0\n").unwrap();
    for program in [MASTER, CHUNKSERVER] {
        let output = home.run(program, &["--config", "m.yaml", "--check"]).error_with_code(2);
        let reason = "data: no directory is named; specify one, or remove the line to use the default";
        assert!(output.ends_with(&format!("m.yaml: line 1: {reason}")), "{output}");
    }
}

#[test]
fn secure_cluster_is_not_advised_to_enable_authentication() {
    let home = tempdir().unwrap();
    let check = |program, flags: &[&str]| home.run(program, &[&["--check", "--data", "."], flags].concat());
    let monitoring_flags = ["--closed", "--listen", "0.0.0.0:7400", "--http-listen", "0.0.0.0:7401"];
    let output = check(MASTER, &monitoring_flags).error_with_code(2);
    assert_contains_all(&output, &["http_listen: 0.0.0.0:7401", "the cluster stays secure"]);
    assert!(!output.contains("this cluster is insecure"), "{output}");
    check(MASTER, &[&monitoring_flags[..], &["--insecure-any-interface"]].concat()).ok();

    let public_flags = ["--listen", "0.0.0.0:7410", "--advertise", "s1.example:7410"];
    check(CHUNKSERVER, &public_flags)
        .assert_error_has_all(2, &["has not joined a secure cluster", "cairn invite servers"]);
    fs::write(home.path().join("cairn-volume-member"), "").unwrap();
    check(CHUNKSERVER, &public_flags).ok();
    let output = check(CHUNKSERVER, &[&public_flags[..], &["--http-listen", "0.0.0.0:7411"]].concat())
        .error_with_code(2);
    assert!(
        output.contains("http_listen: 0.0.0.0:7411") && !output.contains("this cluster is insecure"),
        "{output}"
    );
}
