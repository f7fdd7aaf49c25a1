//! Output that nobody takes: the work is done all the same, and the exit code tells of the work.

use std::process::Stdio;

use rustix::fs::{FileType, Mode};
use rustix::process::Signal;

use crate::cluster::{Dev, Target, noise};
use crate::programs::{Done, Run, code, eventually, send_signal};

const FILES: usize = 12;

/// `cairn` with a standard output of which the reader has gone.
fn unread(dev: &Dev, arguments: &[&str]) -> Done {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    to(dev, arguments, writer.into())
}

/// `cairn` with a standard output that takes nothing.
fn full(dev: &Dev, arguments: &[&str]) -> Done {
    to(dev, arguments, std::fs::File::options().write(true).open("/dev/full").unwrap().into())
}

fn to(dev: &Dev, arguments: &[&str], out: Stdio) -> Done {
    dev.cairn_command(arguments).stdout(out).done()
}

fn tree(dev: &Dev) {
    std::fs::create_dir(dev.home().join("tree")).unwrap();
    for number in 0..FILES {
        dev.local(&format!("tree/f{number:02}"), format!("file {number}").as_bytes());
        // Each brings a note that it is left out.
        let pipe = dev.home().join(format!("tree/pipe{number:02}"));
        rustix::fs::mknodat(rustix::fs::CWD, pipe, FileType::Fifo, Mode::RUSR, 0).unwrap();
    }
}

fn stored(dev: &Dev, path: &str) -> usize {
    dev.cairn(&["ls", path]).ok().lines().count()
}

#[test]
fn work_does_not_stop_with_the_reader_of_its_output() {
    let dev = Dev::start();
    tree(&dev);
    unread(&dev, &["put", "-r", "tree", "/plain"]).ok();
    unread(&dev, &["put", "-r", "--json", "tree", "/json"]).ok();
    assert_eq!((stored(&dev, "/plain"), stored(&dev, "/json")), (FILES, FILES));
    unread(&dev, &["get", "-r", "--json", "/json", "copy"]).ok();
    assert_eq!(std::fs::read_dir(dev.home().join("copy")).unwrap().count(), FILES);
    let names: Vec<String> = (0..FILES).map(|number| format!("/json/f{number:02}")).collect();
    let mut arguments = vec!["rm", "--json"];
    arguments.extend(names.iter().map(String::as_str));
    unread(&dev, &arguments).ok();
    assert_eq!(stored(&dev, "/json"), 0);
    // One that was to print and nothing else ends there, and is content, unless something was wrong before.
    unread(&dev, &["ls", "-l", "/plain"]).ok();
    unread(&dev, &["cat", "/plain/f01", "/plain/f02"]).ok();
    unread(&dev, &["cat", "/none", "/plain/f01"]).failed(2);
}

#[test]
fn output_that_is_lost_is_told_when_all_is_done() {
    let dev = Dev::start();
    tree(&dev);
    let said = full(&dev, &["put", "-r", "--json", "tree", "/tree"]).failed(1);
    assert!(said.ends_with("all was done, but not all could be written to standard output: No space left on device (os error 28)"), "{said}");
    assert_eq!(stored(&dev, "/tree"), FILES);
    for arguments in
        [&["ls", "/tree"][..], &["cat", "/tree/f00"], &["get", "/tree/f00", "-"], &["status"], &["--help"]]
    {
        full(&dev, arguments).failed(1);
    }
    // Where errors can't be told, the code tells.
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let status = dev.cairn_command(&["cat", "/none"]).stderr(full).status().unwrap();
    assert_eq!(status.code(), Some(2));
}

#[test]
fn a_pipe_without_its_reader_is_no_place_for_a_file() {
    let dev = Dev::start();
    dev.put("/file", &noise(1, 4 * 1024 * 1024));
    let pipe = dev.home().join("pipe");
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
    let mut get = dev.cairn_command(&["get", "/file", "pipe"]);
    let get = get.stderr(Stdio::piped()).spawn().unwrap();
    drop(std::fs::File::open(&pipe).unwrap());
    Done::after(get).refused(1, "writing pipe: Broken pipe");
}

#[test]
fn a_signal_ends_a_command_whose_reader_does_not_read() {
    let dev = Dev::start();
    dev.put("/file", &noise(2, 4 * 1024 * 1024));
    let (mut reader, writer) = std::io::pipe().unwrap();
    let mut cat = dev.cairn_command(&["cat", "/file"]).stdout(writer).stderr(Stdio::null()).spawn().unwrap();
    let mut first = [0; 1];
    std::io::Read::read_exact(&mut reader, &mut first).unwrap();
    send_signal(&cat, Signal::TERM);
    let status = eventually("it ends", || cat.try_wait().unwrap());
    assert_eq!(code(status), 143);
}

#[test]
fn closed_streams_are_not_empty_files() {
    let dev = Dev::start();
    dev.put("/file", b"bytes");
    let closed = |stream: &str, arguments: &[&str]| {
        dev.cairn_through(&["sh", "-c", &format!("exec \"$@\" {stream}"), "sh"], arguments).done()
    };
    let said = closed("<&-", &["put", "-f", "-", "/file"]).failed(2);
    assert_eq!(said, "cairn: standard input is closed");
    let said = closed(">&-", &["cat", "/file"]).failed(1);
    assert_eq!(said, "cairn: standard output is closed");
    closed(">&-", &["put", "-r", "--json", "data", "/data"]).ok();
    assert_eq!(dev.cairn(&["cat", "/file"]).ok(), "bytes");
    // The cluster itself was in that directory.
    let volume = dev.cairn(&["ls", "/data/cairn/dev"]).ok();
    assert_eq!(volume, "master/\n");
}
