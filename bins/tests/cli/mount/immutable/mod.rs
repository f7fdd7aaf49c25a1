//! `-o immutable`: what it shows, what it costs, and which mounts it rejects.

mod access;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirEntryExt;

use rustix::fs::{SeekFrom, XattrFlags, getxattr, listxattr, seek, setxattr, statvfs};

use super::fstab::with_fstab_line_for;
use super::*;

const SNAPSHOT: &str = "/set/.snapshot/v1";
const MIB: usize = 1 << 20;

/// Creates `/set` and mounts it for writing.
fn writer(cluster: &impl Target) -> Mount {
    cluster.cairn(&["mkdir", "/set"]).ok();
    Mount::new(cluster, "writer", &["--path", "/set"])
}

/// Creates the snapshot and mounts it.
fn snapshot(cluster: &impl Target, arguments: &[&str]) -> Mount {
    cluster.cairn(&["snapshot", "create", "/set", "v1"]).ok();
    Mount::new(cluster, "immutable", &[&["--path", SNAPSHOT, "-o", "immutable"], arguments].concat())
}

fn sample(index: u64) -> Vec<u8> {
    random_bytes(index, 2_000 + index as usize)
}

/// Stores files in `/set/many`, next to each other in a pack.
fn put_samples(cluster: &impl Target, count: u64) {
    (0..count).for_each(|index| drop(cluster.write_local(&format!("many/{index:03}"), &sample(index))));
    cluster.cairn(&["mkdir", "-p", "/set"]).ok();
    cluster.cairn(&["put", "-r", "many", "/set"]).ok();
}

fn read_sample(mount: &Mount, index: u64) -> io::Result<()> {
    let read = fs::read(mount.path(&format!("many/{index:03}")))?;
    assert!(read == sample(index), "file {index} differs");
    Ok(())
}

#[test]
fn other_roots_and_contradicting_options_are_rejected() {
    let Some(dev) = dev_if_mountable() else { return };
    dev.cairn(&["mkdir", "/set", "/a b"]).ok();
    dev.cairn(&["snapshot", "create", "/set", "v1"]).ok();
    let at = dev.create_local_dir("at");
    let _cleanup = Mount::unmounted_on_drop(&dev, at.clone());
    let mount = |path, flags: &[&str]| {
        dev.cairn(&[&["mount", at.to_str().unwrap(), "--path", path, "-o", "immutable"], flags].concat())
    };
    let commands = ["cairn snapshot create '/a b' NAME", "--path '/a b/.snapshot'/NAME -o immutable"];
    mount("/a b", &[]).assert_error_has_all(2, &commands);
    mount("/", &[]).assert_error(2, "--path /.snapshot/NAME");
    mount("/set/.snapshot", &[]).assert_error(2, "cairn ls /set/.snapshot");
    mount(SNAPSHOT, &["--allow-other", "--user", "ann"]).assert_error(2, "root's identity");
    for option in ["rw", "writeback", "sync", "trash", "actimeo=5", "entry_timeout=0"] {
        mount(SNAPSHOT, &["-o", option]).assert_error(2, &format!("-o {option} contradicts -o immutable"));
    }
}

#[test]
fn every_kind_of_file_is_shown_as_it_was_and_cannot_be_changed() {
    let Some(dev) = dev_if_mountable() else { return };
    let writer = writer(&dev);
    let large = random_bytes(1, 3 * MIB + 5);
    let odd_name = OsStr::from_bytes(b"odd\xff");
    fs::create_dir(writer.path("sub")).unwrap();
    fs::write(writer.path("sub/file"), b"text").unwrap();
    fs::write(writer.path("large"), &large).unwrap();
    fs::write(writer.path("empty"), b"").unwrap();
    fs::write(writer.mount_point.join(odd_name), b"odd").unwrap();
    fs::hard_link(writer.path("sub/file"), writer.path("hard")).unwrap();
    symlink("sub/file", writer.path("soft")).unwrap();
    setxattr(writer.path("hard"), "user.label", b"cat", XattrFlags::empty()).unwrap();
    File::create(writer.path("sparse")).unwrap().write_all_at(b"end", 1 << 30).unwrap();
    assert!(Command::new("cp").arg("/bin/echo").arg(writer.path("echo")).status().unwrap().success());
    dev.cairn_with(&["append", "/set/log"], b"first\n").ok();
    let mount = snapshot(&dev, &[]);
    dev.cairn_with(&["append", "/set/log"], b"second\n").ok();
    fs::write(writer.path("sub/file"), b"changed").unwrap();

    for (name, bytes) in [("soft", &b"text"[..]), ("large", &large), ("empty", b""), ("log", b"first\n")] {
        assert!(fs::read(mount.path(name)).unwrap() == bytes, "{name} differs");
    }
    assert_eq!(fs::read(mount.mount_point.join(odd_name)).unwrap(), b"odd");
    assert_eq!(Command::new(mount.path("echo")).arg("runs").output().unwrap().stdout, b"runs\n");
    let [file, hard] = ["sub/file", "hard"].map(|name| fs::metadata(mount.path(name)).unwrap());
    assert_eq!((file.ino(), file.nlink()), (hard.ino(), 2));
    let again = Mount::new(&dev, "again", &["--path", &format!("{SNAPSHOT}/sub"), "-o", "immutable"]);
    assert_eq!(fs::metadata(again.path("file")).unwrap().ino(), file.ino());
    assert_eq!(fs::read_dir(&mount.mount_point).unwrap().count(), 9);
    for entry in fs::read_dir(&mount.mount_point).unwrap().map(Result::unwrap) {
        assert_eq!(entry.ino(), entry.metadata().unwrap().ino());
    }

    let sparse = File::open(mount.path("sparse")).unwrap();
    let mut end = [1; 4];
    sparse.read_exact_at(&mut end, (1 << 30) - 1).unwrap();
    assert_eq!(&end, b"\0end");
    assert!(
        seek(&sparse, SeekFrom::Data(0)).unwrap() > 1 << 29 && sparse.metadata().unwrap().blocks() < 1 << 20
    );
    let mut value = [0; 32];
    assert_eq!(getxattr(mount.path("hard"), "user.label", &mut value), Ok(3));
    assert_eq!(listxattr(mount.path("hard"), &mut value), Ok("user.label\0".len()));
    assert!(statvfs(&mount.mount_point).unwrap().f_blocks > 0);
    flock(&sparse, FlockOperation::LockExclusive).unwrap();
    let other = File::open(mount.path("sparse")).unwrap();
    assert_eq!(flock(&other, FlockOperation::NonBlockingLockShared), Err(Errno::WOULDBLOCK));

    assert_eq!(errno_of(File::options().write(true).open(mount.path("hard"))), Errno::ROFS);
    assert_eq!(errno_of(fs::write(mount.path("new"), b"")), Errno::ROFS);
    assert_eq!(errno_of(fs::remove_file(mount.path("hard"))), Errno::ROFS);
    assert_eq!(errno_of(fs::metadata(mount.path(&"n".repeat(256)))), Errno::NAMETOOLONG);
    drop((sparse, other));
    dev.cairn(&["umount", mount.mount_point.to_str().unwrap()]).ok();
}

#[test]
fn first_pass_needs_few_requests_and_the_second_not_even_the_mount() {
    const FILES: u64 = 300;
    let Some(dev) = dev_if_mountable() else { return };
    put_samples(&dev, FILES);
    dev.cairn(&["snapshot", "create", "/set", "v1"]).ok();
    let mount = Mount::unmounted_on_drop(&dev, dev.create_local_dir("at"));
    let at = mount.mount_point.to_str().unwrap();
    let process = spawn_mount(dev.cairn_command(&["mount", "-f", "--path", SNAPSHOT, "-o", "immutable", at]));
    let pass = || {
        (0..FILES).for_each(|index| read_sample(&mount, index * 7 % FILES).unwrap());
        assert_eq!(fs::read_dir(mount.path("many")).unwrap().count() as u64, FILES);
        assert_eq!(errno_of(File::open(mount.path("many/missing"))), Errno::NOENT);
    };
    let before = requests(&dev);
    pass();
    let requests = requests(&dev) - before;
    assert!(requests < FILES / 4, "{requests} requests");

    send_signal(&process.0, Signal::STOP);
    std::thread::scope(|scope| {
        // If the pass waits for the mount, killing that ends it.
        let _process = process;
        let second = scope.spawn(pass);
        until("the second pass has ended", || second.is_finished());
    });
}

#[test]
fn fstab_line_mounts_read_only_and_cannot_be_remounted_writable() {
    let Some(dev) = dev_if_mountable() else { return };
    put_samples(&dev, 1);
    dev.cairn(&["snapshot", "create", "/set", "v1"]).ok();
    let script = r#"
        mount -T "$fstab" "$at"; show; ls "$at"
        mount -o remount,rw "$at" 2>&1 | grep -o 'cannot become writable'
        mount -o remount,noexec "$at"; show"#;
    let shown = with_fstab_line_for(&dev, SNAPSHOT, "defaults,immutable,allow_other", script);
    let expected =
        ["fuse.cairn ro,nosuid,nodev", "many", "cannot become writable", "fuse.cairn ro,nosuid,nodev,noexec"];
    assert_eq!(shown.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn reads_follow_data_that_compaction_has_moved() {
    let Some(dev) = dev_if_mountable() else { return };
    put_samples(&dev, 200);
    dev.cairn(&["rm", "/set/many/0*", "/set/many/1[0-7]*"]).ok();
    dev.cairn(&["trash", "empty"]).ok();
    let mount = snapshot(&dev, &[]);
    read_sample(&mount, 180).unwrap();
    let chunk = || dev.json(&["stat", &format!("{SNAPSHOT}/many/199")])["chunks"][0]["chunk"].clone();
    let before = chunk();
    until("compaction has moved the files", || {
        dev.cairn(&["compact"]).ok();
        chunk() != before
    });
    (180..200).for_each(|index| read_sample(&mount, index).unwrap());
}

#[test]
#[ignore = "slow"]
fn open_file_is_read_after_erasure_coding_with_a_server_down() {
    let Some(mut cluster) = may_mount().then(|| Daemons::start(5)) else { return };
    put_samples(&cluster, 20);
    let large = random_bytes(1, 12 * MIB);
    cluster.put("/set/large", &large);
    let mount = snapshot(&cluster, &[]);
    let mut file = File::open(mount.path("large")).unwrap();
    let mut read = vec![0; 4_096];
    file.read_exact(&mut read).unwrap();
    read_sample(&mount, 0).unwrap();
    cluster.cairn(&["class", "set", "cold", "--wait", "--timeout", "90", "/set"]).ok();
    cluster.servers[0].kill();
    file.read_to_end(&mut read).unwrap();
    assert!(read == large);
    (0..20).for_each(|index| read_sample(&mount, index).unwrap());
}

#[test]
fn snapshot_on_an_ordinary_mount_needs_no_request_for_each_listed_file() {
    const FILES: u64 = 60;
    let Some(dev) = dev_if_mountable() else { return };
    put_samples(&dev, FILES);
    dev.cairn(&["snapshot", "create", "/set", "v1"]).ok();
    let mount = Mount::new(&dev, "ordinary", &["-o", "actimeo=3600"]);
    let before = requests(&dev);
    for entry in fs::read_dir(mount.path("set/.snapshot/v1/many")).unwrap() {
        assert!(entry.unwrap().metadata().unwrap().len() >= 2_000);
    }
    let requests = requests(&dev) - before;
    assert!(requests < FILES / 2, "{requests} requests");
}
