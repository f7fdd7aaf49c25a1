//! The log of a mount, and its end after a panic.

use runtime_real::client::Replaces;

use super::*;

fn mount_with_default_log(dev: &Dev) -> (Mount, PathBuf) {
    let state = dev.create_local_dir("state");
    let mount = Mount::new(dev, "here", &["-o", &format!("rescue={}", state.display())]);
    (mount, state.join("cairn-mount.log"))
}

#[test]
fn only_a_change_of_an_object_warns_of_its_metadata() {
    let Some(dev) = dev_if_mountable() else { return };
    dev.put("/f", b"object");
    with_client(&dev, "root", async |client| {
        client.publish("/f", "/f", Replaces::Anything, "{}").await.unwrap()
    });
    let (mount, log) = mount_with_default_log(&dev);
    let file = File::options().read(true).write(true).open(mount.path("f")).unwrap();
    assert_eq!(io::read_to_string(&file).unwrap(), "object");
    assert_eq!(fs::read_to_string(&log).unwrap(), "");
    (0..3).for_each(|offset| file.write_all_at(b"O", offset).unwrap());
    let text = eventually("it is logged", || fs::read_to_string(&log).ok().filter(|text| !text.is_empty()));
    assert_eq!(text.matches("discards its S3 metadata").count(), 1);
}

/// Makes the mount log a warning, by listing its root from a position that it does not know.
fn provoke_warning(mount: &Mount) {
    let directory = File::open(&mount.mount_point).unwrap();
    rustix::fs::seek(&directory, rustix::fs::SeekFrom::Start(77)).unwrap();
    let mut buffer = [std::mem::MaybeUninit::uninit(); 1024];
    assert!(rustix::fs::RawDir::new(&directory, &mut buffer).next().unwrap().is_err());
}

#[test]
fn running_mount_rotates_its_log_and_omits_frequent_warnings() {
    let Some(dev) = dev_if_mountable() else { return };
    let chosen = (Mount::new(&dev, "there", &["--log", "chosen.log"]), dev.home().join("chosen.log"));
    for (mount, log) in [mount_with_default_log(&dev), chosen] {
        File::options().write(true).open(&log).unwrap().set_len(2 << 20).unwrap();
        (0..300).for_each(|_| provoke_warning(&mount));
        let read =
            || fs::read_to_string(&log).ok().filter(|text| text.contains("omitting frequent warnings"));
        let text = eventually("the warnings are logged", read);
        assert!((20..30).contains(&text.lines().count()), "{text}");
        assert_eq!(fs::metadata(log.with_extension("log.1")).unwrap().len(), 2 << 20);
    }
}

#[test]
fn mount_serves_while_its_log_is_full_or_cannot_be_opened_yet() {
    let Some(dev) = dev_if_mountable() else { return };
    let fifo = dev.home().join("fifo");
    rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, rustix::fs::Mode::RWXU).unwrap();
    let _mounts = [("here", "/dev/full"), ("there", "fifo")].map(|(name, log)| {
        let mount = Mount::new(&dev, name, &["--log", log]);
        provoke_warning(&mount);
        fs::write(mount.path(name), b"bytes").unwrap();
        dev.assert_has(&format!("/{name}"), b"bytes");
        mount
    });
    assert!(lines(File::open(fifo).ok()).any(|line| line.contains("resumed a listing")));
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only debug builds panic on request")]
fn mount_saves_its_buffers_and_exits_after_a_panic() {
    // The first panic hits a task that serves a call, and the second the client that holds the write-back
    // queue.
    for (name, mode, trigger) in
        [("default", "rw", "resumed a listing"), ("queue", "writeback", "lost 127.0.0.1")]
    {
        let Some(cluster) = may_mount().then(|| Daemons::start(3)) else { return };
        let mount = Mount::unmounted_on_drop(&cluster, cluster.create_local_dir(name));
        let rescue = cluster.create_local_dir(&format!("{name}-rescue"));
        let log = cluster.home().join(format!("{name}.log"));
        let mut command =
            cluster.cairn_command(&["mount", "-f", "-o", &format!("{mode},rescue={}", rescue.display())]);
        command
            .arg(&mount.mount_point)
            .env("CAIRN_PANIC_AT", trigger)
            .env("CAIRN_LOG", "warn,cairn_node::environment=trace");
        command.stderr(File::create(&log).unwrap());
        let mut process = spawn_mount(command);
        // A new directory is delegated, and a stored file connects the mount to the chunkservers.
        fs::create_dir(mount.path("dir")).unwrap();
        fs::write(mount.path("dir/stored"), b"bytes")
            .and_then(|()| File::open(mount.path("dir/stored"))?.sync_all())
            .unwrap();
        let mut file = File::create(mount.path("dir/file")).unwrap();
        cluster.servers.iter().for_each(|server| server.signal(Signal::STOP));
        file.write_all(b"accepted").unwrap();
        if mode == "rw" {
            provoke_warning(&mount);
        } else {
            drop(file);
            cluster.servers.iter().for_each(|server| server.signal(Signal::KILL));
        }
        assert_eq!(code(eventually("the mount exits", || process.0.try_wait().unwrap())), 101);
        let log = fs::read_to_string(log).unwrap();
        let [saved] = &names(&rescue)[..] else { panic!("{:?}\n{log}", names(&rescue)) };
        assert_contains_all(&log, &["exiting after a panic", saved]);
        assert_eq!(fs::read(rescue.join(saved).join("complete/dir/file")).unwrap(), b"accepted");
    }
}
