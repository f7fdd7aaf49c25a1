//! Command-line errors: each prints one message that says what to do, and exits with the documented code.

use super::*;

#[test]
fn wrong_paths_and_names() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "-p", "/dir/sub"]).ok();
    dev.put("/file", b"bytes");
    let long = format!("/{}", "n".repeat(256));
    let mut said = String::new();
    let mut try_it = |arguments: &[&str]| {
        let done = dev.cairn(arguments);
        let (line, error) = (dev.scrub(&arguments.join(" ")), dev.scrub(done.err.trim_end()));
        said.push_str(&format!("{}\n  {} {error}\n", line.replace(&long, "/[256 bytes]"), done.code));
    };
    try_it(&["cat", "/nowhere"]);
    try_it(&["ls", "/nowhere"]);
    try_it(&["cat", "relative"]);
    try_it(&["stat", "/dir//sub"]);
    try_it(&["stat", "/dir/../file"]);
    try_it(&["mkdir", &long]);
    try_it(&["put", "/dev/null", &long]);
    try_it(&["cat", "/dir"]);
    try_it(&["ls", "/file/below"]);
    try_it(&["mkdir", "/no/parent"]);
    try_it(&["mkdir", "/dir"]);
    try_it(&["put", "/no/such/local", "/x"]);
    try_it(&["put", "-", "/no/parent"]);
    try_it(&["put", "-", "/dir"]);
    try_it(&["put", "-", "/new/"]);
    try_it(&["put", "--chunk-size", "1000", "-", "/x"]);
    try_it(&["put", "--replication", "2", "--quorum", "3", "-", "/x"]);
    try_it(&["get", "/file", "/no/such/local"]);
    try_it(&["get", "/dir", "local"]);
    try_it(&["mv", "/dir", "/dir/sub/x"]);
    try_it(&["mv", "/nowhere", "/x"]);
    try_it(&["mv", "/file", "/x/"]);
    try_it(&["rm", "/dir"]);
    try_it(&["rm", "-r", "/"]);
    try_it(&["checksum", "/dir"]);
    try_it(&["restore", "/never-was"]);
    try_it(&["restore", "4711"]);
    insta::assert_snapshot!(said);
}

fn alone(arguments: &[&str], set: &[(&str, &str)]) -> Done {
    let home = tempdir().unwrap();
    let mut done = command(CAIRN, home.path()).args(arguments).envs(set.iter().copied()).done();
    done.err = done.err.replace(home.path().to_str().unwrap(), "[home]");
    done
}

#[test]
fn unreachable_or_malformed_master_address_is_reported() {
    let closed = ReservedPort::new();
    let address = closed.address();
    let said = alone(&["--master", &address, "--timeout", "1", "ls"], &[]).without_waiting_note().failed(4);
    assert!(said.contains("unavailable") || said.contains("timed out"), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
    // `status` has a shorter default timeout than other commands.
    alone(&["--master", &address, "status"], &[]).refused(4, "did not respond within 5000 ms");
    let said = alone(&["--master", "nonsense", "ls"], &[]).failed(2);
    insta::assert_snapshot!(said, @r#"cairn: masters: "nonsense" is not a master's address: use host:port (the port is missing)"#);
    for address in ["http://127.0.0.1:7400", "127.0.0.1:70000"] {
        alone(&["--master", address, "ls"], &[]).refused(2, "is not a master's address: use host:port");
    }
    alone(&["--timeout", "0", "ls"], &[]).failed(2);
}

#[test]
fn waiting_for_a_master_is_reported_unless_quiet() {
    // A listener that never responds.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // The note is due after two seconds, and is not printed once the timeout has expired.
    let said = alone(&["--master", &address, "--timeout", "8", "ls"], &[]).failed(4);
    let note = format!("cairn: waiting for the master at {address}: no response\n");
    assert!(said.starts_with(&note), "{said}");
    assert_eq!(said.lines().count(), 2, "{said}");
    let said = alone(&["--master", &address, "--timeout", "3", "--quiet", "ls"], &[]).failed(4);
    assert_eq!(said.lines().count(), 1, "{said}");
}

#[test]
fn http_port_as_master_address_is_a_protocol_error() {
    let dev = Dev::start();
    let http = dev.greeting["master_http"].as_str().unwrap();
    let said = dev.cairn(&["--master", http, "ls"]).failed(1);
    assert_eq!(said, format!("cairn: protocol error: {http} is not a Cairn master's gRPC port"));
}

#[test]
fn completions_handle_full_and_closed_output() {
    let to = |stdout: Stdio| {
        let home = tempdir().unwrap();
        command(CAIRN, home.path()).args(["completions", "bash"]).stdout(stdout).done()
    };
    let full = File::options().write(true).open("/dev/full").unwrap();
    to(full.into()).refused_as(1, "cairn: No space left on device (os error 28)");
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    to(writer.into()).ok();
}

#[test]
fn missing_or_invalid_client_configuration_is_rejected() {
    let named = [("CAIRN_CONFIG", "/no/such/file.yaml")];
    insta::assert_snapshot!("a named configuration that is missing", alone(&["ls"], &named).failed(2));
    let home = tempdir().unwrap();
    let config = &*home.local("client.yaml", b"masters: [127.0.0.1:1]\nmaster: x\n");
    let said = alone(&["ls"], &[("CAIRN_CONFIG", config)]).failed(2);
    insta::assert_snapshot!("a configuration with an unknown key", said.replace(config, "client.yaml"));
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
        alone(arguments, &[]).failed(2);
    }
    let version = format!("cairn {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(alone(&["--version"], &[]).ok(), version);
}

#[test]
fn dev_rejects_a_directory_with_foreign_files() {
    let home = tempdir().unwrap();
    fs::write(home.path().join("photograph"), "").unwrap();
    alone(&["dev", "--dir", home.path().to_str().unwrap()], &[])
        .refused_all(2, &["photograph", "use an empty directory"]);
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
}

#[test]
fn second_dev_on_the_same_directory_is_rejected() {
    let dev = Dev::start();
    let dir = dev.greeting["dir"].as_str().unwrap();
    let said = alone(&["dev", "--dir", dir, "--listen", "127.0.0.1:0"], &[]).failed(2);
    assert_contains_all(&said, &["in use by another process", "use --dir or --ephemeral"]);
    assert!(!said.contains("--listen"), "{said}");
}

#[test]
fn help_names_every_command() {
    insta::assert_snapshot!(alone(&["--help"], &[("COLUMNS", "120")]).ok());
}
