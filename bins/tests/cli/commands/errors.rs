//! Command-line errors: each prints one message that says what to do, and exits with the documented code.

use super::*;

#[test]
fn wrong_paths_and_names() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "-p", "/dir/sub"]).ok();
    dev.put("/file", b"bytes");
    let long_path = format!("/{}", "n".repeat(256));
    let mut output = String::new();
    let mut record = |arguments: &[&str]| {
        let result = dev.cairn(arguments);
        let line = dev.scrub(&arguments.join(" "));
        let error = dev.scrub(result.err.trim_end());
        output.push_str(&format!(
            "{}\n  {} {error}\n",
            line.replace(&long_path, "/[256 bytes]"),
            result.code
        ));
    };
    record(&["cat", "/nowhere"]);
    record(&["ls", "/nowhere"]);
    record(&["cat", "relative"]);
    record(&["stat", "/dir//sub"]);
    record(&["stat", "/dir/../file"]);
    record(&["mkdir", &long_path]);
    record(&["put", "/dev/null", &long_path]);
    record(&["cat", "/dir"]);
    record(&["ls", "/file/below"]);
    record(&["mkdir", "/no/parent"]);
    record(&["mkdir", "/dir"]);
    record(&["put", "/no/such/local", "/x"]);
    record(&["put", "-", "/no/parent"]);
    record(&["put", "-", "/dir"]);
    record(&["put", "-", "/new/"]);
    record(&["put", "--chunk-size", "1000", "-", "/x"]);
    record(&["put", "--replication", "2", "--quorum", "3", "-", "/x"]);
    record(&["get", "/file", "/no/such/local"]);
    record(&["get", "/dir", "local"]);
    record(&["mv", "/dir", "/dir/sub/x"]);
    record(&["mv", "/nowhere", "/x"]);
    record(&["mv", "/file", "/x/"]);
    record(&["rm", "/dir"]);
    record(&["rm", "-r", "/"]);
    record(&["checksum", "/dir"]);
    record(&["restore", "/never-was"]);
    record(&["restore", "4711"]);
    insta::assert_snapshot!(output);
}

#[test]
fn unreachable_or_malformed_master_address_is_reported() {
    let closed_port = ReservedPort::new().unwrap();
    let address = closed_port.address();
    let output = cairn_without_cluster(&["--master", &address, "--timeout", "1", "ls"], &[])
        .without_waiting_note()
        .error_with_code(4);
    assert!(output.contains("unavailable") || output.contains("timed out"), "{output}");
    assert_eq!(output.lines().count(), 1, "{output}");
    // `status` has a shorter default timeout than other commands.
    cairn_without_cluster(&["--master", &address, "status"], &[])
        .assert_error(4, "did not respond within 5000 ms");
    let output = cairn_without_cluster(&["--master", "nonsense", "ls"], &[]).error_with_code(2);
    insta::assert_snapshot!(output, @r#"cairn: masters: "nonsense" is not a master's address: use host:port (the port is missing)"#);
    for address in ["http://127.0.0.1:7400", "127.0.0.1:70000"] {
        cairn_without_cluster(&["--master", address, "ls"], &[])
            .assert_error(2, "is not a master's address: use host:port");
    }
    cairn_without_cluster(&["--timeout", "0", "ls"], &[]).error_with_code(2);
}

#[test]
fn waiting_for_a_master_is_reported_unless_quiet() {
    // A listener that never responds.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // The note is due after two seconds, and is not printed once the timeout has expired.
    let output =
        cairn_without_cluster(&["--master", &address, "--timeout", "8", "ls"], &[]).error_with_code(4);
    let note = format!("cairn: waiting for the master at {address}: no response\n");
    assert!(output.starts_with(&note), "{output}");
    assert_eq!(output.lines().count(), 2, "{output}");
    let output = cairn_without_cluster(&["--master", &address, "--timeout", "3", "--quiet", "ls"], &[])
        .error_with_code(4);
    assert_eq!(output.lines().count(), 1, "{output}");
}

#[test]
fn http_port_as_master_address_is_a_protocol_error() {
    let dev = Dev::start();
    let http = dev.banner["master_http"].as_str().unwrap();
    let output = dev.cairn(&["--master", http, "ls"]).error_with_code(1);
    assert_eq!(output, format!("cairn: protocol error: {http} is not a Cairn master's gRPC port"));
}

#[test]
fn completions_handle_full_and_closed_output() {
    let complete_into = |stdout: Stdio| {
        let home = tempdir().unwrap();
        command(CAIRN, home.path()).args(["completions", "bash"]).stdout(stdout).run_to_end()
    };
    let full = File::options().write(true).open("/dev/full").unwrap();
    complete_into(full.into()).assert_error_is(1, "cairn: No space left on device (os error 28)");
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    complete_into(writer.into()).ok();
}

#[test]
fn missing_or_invalid_client_configuration_is_rejected() {
    let variables = [("CAIRN_CONFIG", "/no/such/file.yaml")];
    insta::assert_snapshot!(
        "a named configuration that is missing",
        cairn_without_cluster(&["ls"], &variables).error_with_code(2)
    );
    let home = tempdir().unwrap();
    let config = &*home.write_local("client.yaml", b"masters: [127.0.0.1:1]\nmaster: x\n");
    let output = cairn_without_cluster(&["ls"], &[("CAIRN_CONFIG", config)]).error_with_code(2);
    insta::assert_snapshot!("a configuration with an unknown key", output.replace(config, "client.yaml"));
}

#[test]
fn invalid_usage_exits_with_code_2() {
    for arguments in [
        &["frobnicate"][..],
        &["put", "only-one"],
        &["chmod", "999", "/x"],
        &["chown", ":", "/x"],
        &["chaos", "--minutes", "0"],
        &["chaos", "--network", "pigeons"],
        &["dev", "--chunkservers", "0"],
    ] {
        cairn_without_cluster(arguments, &[]).error_with_code(2);
    }
    let version = format!("cairn {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(cairn_without_cluster(&["--version"], &[]).ok(), version);
}

#[test]
fn help_names_every_command() {
    insta::assert_snapshot!(cairn_without_cluster(&["--help"], &[("COLUMNS", "120")]).ok());
}
