//! Unread or unwritable output: the command still does its work, and the exit code reflects that work.

use super::*;

const FILES: usize = 12;

/// Runs `cairn` with standard output connected to a pipe without a reader.
fn with_closed_stdout(dev: &Dev, arguments: &[&str]) -> Finished {
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    with_stdout(dev, arguments, writer.into())
}

/// Runs `cairn` with standard output on `/dev/full`.
fn with_full_stdout(dev: &Dev, arguments: &[&str]) -> Finished {
    with_stdout(dev, arguments, File::options().write(true).open("/dev/full").unwrap().into())
}

fn with_stdout(dev: &Dev, arguments: &[&str], out: Stdio) -> Finished {
    dev.cairn_command(arguments).stdout(out).run_to_end()
}

fn create_tree(dev: &Dev) {
    for number in 0..FILES {
        dev.write_local(&format!("tree/f{number:02}"), format!("file {number}").as_bytes());
    }
}

fn entry_count(dev: &Dev, path: &str) -> usize {
    dev.cairn(&["ls", path]).ok().lines().count()
}

#[test]
fn commands_finish_their_work_when_stdout_has_no_reader() {
    let dev = Dev::start();
    create_tree(&dev);
    with_closed_stdout(&dev, &["put", "-r", "tree", "/plain"]).ok();
    with_closed_stdout(&dev, &["put", "-r", "--json", "tree", "/json"]).ok();
    assert_eq!((entry_count(&dev, "/plain"), entry_count(&dev, "/json")), (FILES, FILES));
    with_closed_stdout(&dev, &["get", "-r", "--json", "/json", "copy"]).ok();
    assert_eq!(fs::read_dir(dev.home().join("copy")).unwrap().count(), FILES);
    let names: Vec<String> = (0..FILES).map(|number| format!("/json/f{number:02}")).collect();
    let mut arguments = vec!["rm", "--json"];
    arguments.extend(names.iter().map(String::as_str));
    with_closed_stdout(&dev, &arguments).ok();
    assert_eq!(entry_count(&dev, "/json"), 0);
    // A command that only prints stops there and succeeds, unless an earlier error occurred.
    with_closed_stdout(&dev, &["ls", "-l", "/plain"]).ok();
    with_closed_stdout(&dev, &["cat", "/plain/f01", "/plain/f02"]).ok();
    with_closed_stdout(&dev, &["cat", "/none", "/plain/f01"]).error_with_code(2);
}

#[test]
fn unwritable_output_is_reported_after_the_work_is_done() {
    let dev = Dev::start();
    create_tree(&dev);
    let output = with_full_stdout(&dev, &["put", "-r", "--json", "tree", "/tree"]).error_with_code(1);
    assert!(
        output.ends_with(
            "the command succeeded, but not all of its output could be written to standard output: \
            No space left on device (os error 28)"
        ),
        "{output}"
    );
    assert_eq!(entry_count(&dev, "/tree"), FILES);
    for arguments in
        [&["ls", "/tree"][..], &["cat", "/tree/f00"], &["get", "/tree/f00", "-"], &["status"], &["--help"]]
    {
        with_full_stdout(&dev, arguments).error_with_code(1);
    }
    // If standard error is unwritable, the exit code still reports the failure.
    let full = File::options().write(true).open("/dev/full").unwrap();
    let status = dev.cairn_command(&["cat", "/none"]).stderr(full).status().unwrap();
    assert_eq!(status.code(), Some(2));
}

#[test]
fn get_into_a_fifo_without_a_reader_fails() {
    let dev = Dev::start();
    dev.put("/file", &random_bytes(1, 4 * 1024 * 1024));
    let pipe = dev.home().join("pipe");
    make_pipe(&pipe);
    let get = dev.spawn(&["get", "/file", "pipe"]);
    drop(File::open(&pipe).unwrap());
    Finished::after(get).assert_error(1, "writing pipe: Broken pipe");
}

#[test]
fn a_signal_ends_a_command_whose_reader_does_not_read() {
    let dev = Dev::start();
    dev.put("/file", &random_bytes(2, 4 * 1024 * 1024));
    let mut cat = KillOnDrop(dev.spawn(&["cat", "/file"]));
    cat.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    assert_eq!(cat.end(Signal::TERM), 143);
}

#[test]
fn closed_streams_are_not_empty_files() {
    let dev = Dev::start();
    dev.put("/file", b"bytes");
    let closed = |stream: &str, arguments: &[&str]| {
        dev.cairn_through(&["sh", "-c", &format!("exec \"$@\" {stream}"), "sh"], arguments).run_to_end()
    };
    closed("<&-", &["put", "-f", "-", "/file"]).assert_error_is(2, "cairn: standard input is closed");
    closed(">&-", &["cat", "/file"]).assert_error_is(1, "cairn: standard output is closed");
    closed(">&-", &["put", "-r", "--json", "data", "/data"]).assert_error(1, "3 of ");
    assert_eq!(dev.cairn(&["cat", "/file"]).ok(), "bytes");
    // The uploaded directory contains the cluster's own data.
    assert_eq!(dev.cairn(&["ls", "/data/cairn/dev"]).ok(), "master/\n");
}
