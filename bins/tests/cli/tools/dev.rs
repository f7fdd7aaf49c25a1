//! `cairn dev`, restarted on the same directory with different options.

use super::*;

/// Starts a cluster with these options, checks that the file from the first start is readable, and stops the
/// cluster.
fn start_check_and_stop(home: TempDir, options: &[&str], masters: usize, is_first: bool) -> TempDir {
    let dev = Dev::start_with(home, options);
    assert_eq!(dev.banner["masters"].as_array().unwrap().len(), masters, "{options:?}");
    let identity = dev.banner["identity"].as_str().unwrap_or("none").to_owned();
    let cairn = |arguments: &[&str]| dev.cairn(&[&["--identity", &identity], arguments].concat());
    if is_first {
        let file = dev.write_local("file", b"from the first day");
        cairn(&["put", &file, "/file"]).ok();
    }
    assert_eq!(cairn(&["cat", "/file"]).ok(), "from the first day", "{options:?}");
    cairn(&["mkdir", "-p", "/day"]).ok();
    let (code, home) = dev.end(Signal::INT);
    assert_eq!(code, 0, "{options:?}");
    home
}

#[test]
fn dev_keeps_its_files_across_restarts_with_other_options() {
    let mut home = tempdir().unwrap();
    let starts: [(&[&str], usize); 4] = [
        (&["--chunkservers", "2"], 1),
        (&["--chunkservers", "1", "--masters", "3"], 3),
        (&["--chunkservers", "1", "--closed"], 3),
        (&["--chunkservers", "1"], 3),
    ];
    for (start_number, (options, masters)) in starts.into_iter().enumerate() {
        home = start_check_and_stop(home, options, masters, start_number == 0);
        let log = std::fs::read_to_string(home.path().join("dev.log")).unwrap();
        assert_eq!(log.contains("users are not authenticated"), start_number == 3, "{log}");
    }
}

#[test]
fn dev_banner_has_the_status_page_and_a_python_example() {
    let home = tempdir().unwrap();
    let mut dev = command(CAIRN, home.path());
    dev.args(["dev", "--ephemeral", "--listen", "127.0.0.1:0", "--s3"]).stdout(Stdio::piped());
    let mut dev = KillOnDrop(dev.spawn().unwrap());
    let lines = lines(dev.0.stdout.take());
    let banner: Vec<String> = lines.take_while(|line| !line.starts_with("Ctrl-C")).collect();
    let link = banner.iter().find_map(|line| line.strip_prefix("Status page: http://"));
    let address = link.unwrap().split('/').next().unwrap();
    assert_contains(&http_get(address, "/"), "</html>");
    let is_python = |line: &String| line.trim_start().starts_with("python3 -c 'import pandas");
    assert!(banner.iter().any(is_python), "{banner:?}");
}

#[test]
fn dev_cluster_stops_on_ctrl_c_and_keeps_its_files() {
    let dev = Dev::start();
    let bytes = random_bytes(6, 200_000);
    dev.put("/kept", &bytes);
    let (code, home) = dev.end(Signal::INT);
    assert_eq!(code, 0, "{}", fs::read_to_string(home.path().join("dev.log")).unwrap_or_default());
    let dev = Dev::start_with(home, &[]);
    dev.assert_has("/kept", &bytes);
    dev.cairn_with(&["put", "-f", "-", "/kept"], b"and written again").ok();
    assert_eq!(dev.cairn(&["cat", "/kept"]).ok(), "and written again");
}

#[test]
fn dev_cluster_volumes_are_private_to_their_user() {
    let dev = Dev::start();
    dev.put("/secret", b"secret");
    let volume = Path::new(dev.banner["dir"].as_str().unwrap()).join("chunkserver-1");
    assert_eq!((mode(&volume), mode(&volume.join("cairn-volume"))), (0o700, 0o600));
}

#[test]
fn dev_rejects_a_directory_with_foreign_files() {
    let home = tempdir().unwrap();
    fs::write(home.path().join("photograph"), "").unwrap();
    cairn_without_cluster(&["dev", "--dir", home.path().to_str().unwrap()], &[])
        .assert_error_has_all(2, &["photograph", "use an empty directory"]);
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
}

#[test]
fn second_dev_on_the_same_directory_is_rejected() {
    let dev = Dev::start();
    let dir = dev.banner["dir"].as_str().unwrap();
    let output =
        cairn_without_cluster(&["dev", "--dir", dir, "--listen", "127.0.0.1:0"], &[]).error_with_code(2);
    assert_contains_all(&output, &["in use by another process", "use --dir or --ephemeral"]);
    assert!(!output.contains("--listen"), "{output}");
}
