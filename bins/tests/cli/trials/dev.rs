//! `cairn dev`, restarted on the same directory with different options.

use super::*;

/// Starts a cluster with these options, checks that the file from the first start is readable, and stops the
/// cluster.
fn day(home: TempDir, options: &[&str], masters: usize, is_first: bool) -> TempDir {
    let dev = Dev::start_with(home, options);
    assert_eq!(dev.greeting["masters"].as_array().unwrap().len(), masters, "{options:?}");
    let identity = dev.greeting["identity"].as_str().unwrap_or("none").to_owned();
    let cairn = |arguments: &[&str]| dev.cairn(&[&["--identity", &identity], arguments].concat());
    if is_first {
        let file = dev.local("file", b"from the first day");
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
    let days: [(&[&str], usize); 4] = [
        (&["--chunkservers", "2"], 1),
        (&["--chunkservers", "1", "--masters", "3"], 3),
        (&["--chunkservers", "1", "--closed"], 3),
        (&["--chunkservers", "1"], 3),
    ];
    for (day_number, (options, masters)) in days.into_iter().enumerate() {
        home = day(home, options, masters, day_number == 0);
        let log = std::fs::read_to_string(home.path().join("dev.log")).unwrap();
        assert_eq!(log.contains("users are not authenticated"), day_number == 3, "{log}");
    }
}

#[test]
fn dev_banner_has_the_status_page_and_a_python_example() {
    let home = tempdir().unwrap();
    let mut dev = command(CAIRN, home.path());
    dev.args(["dev", "--ephemeral", "--listen", "127.0.0.1:0", "--s3"]).stdout(Stdio::piped());
    let mut dev = KillOnDrop(dev.spawn().unwrap());
    let lines = lines(dev.0.stdout.take());
    let greeting: Vec<String> = lines.take_while(|line| !line.starts_with("Ctrl-C")).collect();
    let link = greeting.iter().find_map(|line| line.strip_prefix("Status page: http://"));
    let address = link.unwrap().split('/').next().unwrap();
    assert_contains(&page(address, "/"), "</html>");
    let is_python = |line: &String| line.trim_start().starts_with("python3 -c 'import pandas");
    assert!(greeting.iter().any(is_python), "{greeting:?}");
}
