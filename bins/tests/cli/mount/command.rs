//! `cairn mount` and `cairn umount`: arguments, namespaces and stale mount points.

use super::*;

#[test]
fn mount_exits_cleanly_and_a_stale_mount_point_is_recovered() {
    let Some(dev) = dev_if_mountable() else { return };
    dev.put("/file", b"here");
    let mount_point = dev.create_local_dir("mnt");
    let mount_arg = mount_point.to_str().unwrap();
    let message = dev.cairn(&["umount", mount_arg]).error_with_code(2);
    assert!(message.ends_with("has no cluster mounted"), "{message}");

    let mut process = in_foreground(&dev, &mount_point, "60");
    dev.cairn(&["mount", mount_arg]).assert_error(3, "mounted already");
    // Not a descriptor of this process, which the children of other tests would copy while they start.
    let occupant =
        KillOnDrop(command("sleep", dev.home()).arg("600").current_dir(&mount_point).spawn().unwrap());
    dev.cairn(&["umount", mount_arg]).assert_error(3, "in use");
    drop(occupant);
    assert_eq!(process.end(Signal::TERM), 0);
    assert_eq!(names(&mount_point), [""; 0]);

    drop(in_foreground(&dev, &mount_point, "60"));
    assert!(fs::metadata(&mount_point).is_err());
    let mount = Mount::unmounted_on_drop(&dev, mount_point.clone());
    dev.cairn(&["mount", mount_arg]).ok();
    assert_eq!(fs::read(mount.path("file")).unwrap(), b"here");
    // A process that another test is spawning may still have a copy of the file's descriptor.
    eventually("the mount is not in use", || {
        Some(dev.cairn(&["umount", mount_arg])).filter(|result| result.code != 3)
    })
    .ok();
    assert_eq!(names(&mount_point), [""; 0]);

    // Invoke the helper as mount(8) does, which may request a mount that already exists.
    let helper = dev.home().join("mount.cairn");
    symlink(CAIRN, &helper).unwrap();
    let call = |path: &str, rest: &[&str]| {
        let source = format!("{}:{path}", dev.master());
        dev.run(helper.to_str().unwrap(), &[&[&*source][..], rest].concat())
    };
    for _ in 0..2 {
        call("/", &[mount_arg, "-o", "rw,_netdev,user=root"]).ok();
        assert_eq!(fs::read(mount.path("file")).unwrap(), b"here");
    }
    call("/gone", &["/nowhere"]).error_with_code(1);
}

#[test]
fn mount_in_another_namespace_appears_only_there() {
    let Some(dev) = dev_if_mountable() else { return };
    dev.put("/file", b"here");
    let mount_point = dev.create_local_dir("mnt");
    // Like a container's, this namespace has neither the device nor this process in its `/proc`.
    let mut container = command("unshare", dev.home());
    let script = "mount -t tmpfs none /dev && mount -t tmpfs none /proc && echo ready && exec cat";
    let script = format!("{DETACH_COPIED_MOUNTS}\n{script}");
    container.args(["--mount", "sh", "-c", &script]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut container = KillOnDrop(container.spawn().unwrap());
    assert_eq!(lines(container.0.stdout.take()).next().unwrap(), "ready");
    let id = container.0.id().to_string();
    let mount_arg = mount_point.to_str().unwrap();
    let inside = PathBuf::from(format!("/proc/{id}/root{mount_arg}"));
    let mount = || spawn_mount(dev.cairn_command(&["mount", "-f", "-N", &id, mount_arg]));

    let mut process = mount();
    assert_eq!((fs::read(inside.join("file")).unwrap(), names(&mount_point).len()), (b"here".to_vec(), 0));
    assert_eq!(process.end(Signal::TERM), 0);
    assert_eq!(names(&inside), [""; 0]);
    dev.cairn(&["mount", "-N", "/dev/null", mount_arg]).assert_error(2, "cannot enter the mount namespace");

    let mut process = mount();
    drop(container);
    assert!(eventually("the mount has ended with its namespace", || process.0.try_wait().unwrap()).success());
}

#[test]
fn invalid_mount_arguments_are_rejected() {
    let dev = Dev::start();
    let mount_point = dev.write_local("file", b"x");
    let directory = dev.home().to_str().unwrap();
    dev.cairn(&["mount", directory, "-o", "big"]).assert_error(2, "unknown mount option");
    dev.cairn(&["mount", &mount_point]).assert_error(2, "is not a directory");
    dev.cairn(&["mount", directory, "--path", "/nowhere"]).assert_error(2, "/nowhere");
    dev.cairn(&["mount", directory, "--log", "no/such/log"]).assert_error(2, "no/such/log");
    assert!(fs::metadata(directory).is_ok());
}
