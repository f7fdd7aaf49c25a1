//! Permissions, and what remains readable when the snapshot, the access or the masters are gone.

use std::os::unix::fs::chown;

use rustix::fs::{Access, access};

use super::super::containers::{ANN, BOB, NONE, set_acl};
use super::*;

/// Waits until neither an open file nor a cached name, missing name or listing can be used.
fn await_failure(mount: &Mount, open: &File, expected: Errno) {
    let fails =
        |result: io::Result<()>| result.is_err_and(|error| Errno::from_io_error(&error) == Some(expected));
    until("all calls fail", || {
        // The kernel may report a failed read of a page as `EIO`.
        open.read_exact_at(&mut [0], 0).is_err()
            && fails(File::open(mount.path("many/001")).map(drop))
            && fails(fs::metadata(mount.path("missing")).map(drop))
            && fails(
                fs::read_dir(&mount.mount_point)
                    .and_then(|mut list| list.try_for_each(|entry| entry.map(drop))),
            )
    });
}

/// Has the kernel cache what `await_failure` uses.
fn fill_caches(mount: &Mount) -> File {
    (0..2).for_each(|index| read_sample(mount, index).unwrap());
    assert!(!mount.path("missing").exists());
    assert_eq!(names(&mount.mount_point), ["many"]);
    File::open(mount.path("many/000")).unwrap()
}

#[test]
fn shared_mount_applies_modes_and_acls_to_what_another_user_has_cached() {
    const NOBODY: u32 = 65_534;
    let Some(dev) = dev_if_mountable() else { return };
    chmod(dev.home(), 0o755);
    let writer = writer(&dev);
    fs::create_dir(writer.path("closed")).unwrap();
    let files = ["public", "anns", "by-acl", "closed/file", "strangers"];
    files.iter().for_each(|name| fs::write(writer.path(name), b"text").unwrap());
    for (name, mode) in
        [("", 0o755), ("public", 0o644), ("anns", 0o600), ("closed", 0o700), ("strangers", 0o660)]
    {
        chmod(&writer.path(name), mode);
    }
    chown(writer.path("anns"), Some(ANN), None).unwrap();
    set_acl(&writer.path("by-acl"), BOB, 4).unwrap();
    dev.cairn(&["chown", "no-such-user:no-such-group", "/set/strangers"]).ok();
    let mount = snapshot(&dev, &["--allow-other"]);
    let readable = || Vec::from_iter(files.into_iter().filter(|name| fs::read(mount.path(name)).is_ok()));
    assert_eq!(readable(), files);
    assert_eq!(names(&mount.path("closed")), ["file"]);
    assert_eq!(as_user(ANN, NONE, readable), ["public", "anns"]);
    assert_eq!(as_user(BOB, NONE, readable), ["public", "by-acl"]);
    assert_eq!(as_user(NOBODY, NONE, readable), ["public"]);
    assert_eq!(as_user(ANN, NONE, || errno_of(fs::read_dir(mount.path("closed")))), Errno::ACCESS);
    assert_eq!(as_user(ANN, NONE, || errno_of(fs::metadata(mount.path("closed/file")))), Errno::ACCESS);
}

#[test]
fn private_mount_has_only_the_rights_of_its_identity() {
    let Some(dev) = dev_if_mountable() else { return };
    let writer = writer(&dev);
    for (directory, mode) in [("open", 0o755), ("searchable", 0o711), ("listable", 0o744)] {
        fs::create_dir(writer.path(directory)).unwrap();
        for (name, mode) in [("a", 0o644), ("b", 0o644), ("secret", 0o600)] {
            fs::write(writer.path(directory).join(name), b"text").unwrap();
            chmod(&writer.path(directory).join(name), mode);
        }
        chmod(&writer.path(directory), mode);
    }
    dev.cairn(&["snapshot", "create", "/set", "v1"]).ok();
    let mount = Mount::new(&dev, "anns", &["--user", "ann", "--path", SNAPSHOT, "-o", "immutable"]);
    assert_eq!(names(&mount.path("open")).len() + names(&mount.path("listable")).len(), 6);
    for directory in ["open", "searchable"].map(|name| mount.path(name)) {
        ["a", "b"].iter().for_each(|name| assert_eq!(fs::read(directory.join(name)).unwrap(), b"text"));
        assert_eq!(fs::metadata(directory.join("secret")).unwrap().len(), 4);
        assert_eq!(errno_of(File::open(directory.join("secret"))), Errno::ACCESS);
        assert_eq!(access(directory.join("secret"), Access::READ_OK), Err(Errno::ACCESS));
    }
    assert_eq!(errno_of(fs::read_dir(mount.path("searchable")).unwrap().next().unwrap()), Errno::ACCESS);
    assert_eq!(errno_of(fs::metadata(mount.path("listable/a"))), Errno::ACCESS);
}

#[test]
fn mount_follows_a_renamed_snapshot_and_fails_when_that_is_deleted() {
    let Some(dev) = dev_if_mountable() else { return };
    put_samples(&dev, 3);
    let private = snapshot(&dev, &[]);
    let shared = Mount::new(&dev, "shared", &["--path", SNAPSHOT, "-o", "immutable,allow_other"]);
    dev.cairn(&["snapshot", "rename", "/set", "v1", "old"]).ok();
    dev.cairn(&["rm", "/set/many/000"]).ok();
    dev.cairn(&["snapshot", "create", "/set", "v1"]).ok();
    let mounts = [private, shared].map(|mount| (fill_caches(&mount), mount));
    dev.cairn(&["snapshot", "delete", "/set", "old"]).ok();
    dev.cairn(&["snapshot", "create", "/set", "old"]).ok();
    for (open, mount) in mounts {
        await_failure(&mount, &open, Errno::STALE);
        drop(open);
        dev.cairn(&["umount", mount.mount_point.to_str().unwrap()]).ok();
    }
}

#[test]
fn cached_reads_survive_an_outage_in_which_a_waiting_program_can_be_killed() {
    let Some(mut cluster) = mountable_daemons() else { return };
    put_samples(&cluster, 2);
    cluster.cairn(&["mkdir", "/set/many/unseen"]).ok();
    let mount = snapshot(&cluster, &["--timeout", "3"]);
    let patient =
        Mount::new(&cluster, "patient", &["--timeout", "3000", "--path", SNAPSHOT, "-o", "immutable"]);
    let _open = fill_caches(&mount);
    cluster.master_daemon.kill();
    let mut waiter = KillOnDrop(command("stat", cluster.home()).arg(patient.path("many")).spawn().unwrap());
    // Two timeouts are long enough for a check to fail.
    for name in ["a", "b"] {
        assert_eq!(errno_of(fs::metadata(mount.path("many/unseen").join(name))), Errno::IO);
    }
    fill_caches(&mount);
    send_signal(&waiter.0, Signal::KILL);
    let status = eventually("the program has ended", || waiter.0.try_wait().unwrap());
    assert_eq!(status.signal(), Some(Signal::KILL.as_raw()));
    cluster.master_daemon.start();
    until("the mount uses the master again", || {
        fs::metadata(mount.path("many/unseen/a")).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    });
}

#[test]
#[ignore = "slow"]
fn secure_mount_loses_its_caches_with_its_permission_its_group_or_its_membership() {
    let Some(mut cluster) = mountable_daemons() else { return };
    require_authentication(&mut cluster);
    let ann = join_as_user(&cluster, &["ann", "--groups", "staff"]);
    put_samples(&cluster, 3);
    cluster.cairn(&["chown", ":staff", "/set/many/002"]).ok();
    cluster.cairn(&["chmod", "640", "/set/many/002"]).ok();
    cluster.cairn(&["snapshot", "create", "/set", "v1"]).ok();
    let mount = Mount::unmounted_on_drop(&cluster, cluster.create_local_dir("at"));
    let arguments = ["mount", "--path", SNAPSHOT, "-o", "immutable", mount.mount_point.to_str().unwrap()];
    cairn_in(ann.path(), cluster.master(), &arguments).ok();

    let open = fill_caches(&mount);
    cluster.cairn(&["chmod", "700", "/set"]).ok();
    await_failure(&mount, &open, Errno::ACCESS);
    cluster.cairn(&["chmod", "755", "/set"]).ok();
    until("the mount has access again", || read_sample(&mount, 2).is_ok());

    cluster.cairn(&["invite", "ann", "--groups", "guests"]).ok();
    until("the group's file is unreadable", || read_sample(&mount, 2).is_err());

    let open = fill_caches(&mount);
    cluster.cairn(&["revoke", "ann"]).ok();
    await_failure(&mount, &open, Errno::ACCESS);
}
