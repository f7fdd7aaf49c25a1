//! Write-back mounts, which hold directory delegations.

use super::*;

const FILES: u64 = 200;
const WRITE_BACK: &[&str] = &["-o", "writeback"];

/// A write-back mount in the foreground, so that a test can signal its process. Returns its mount point and
/// its rescue directory too.
fn write_back(cluster: &impl Target, arguments: &[&str]) -> (PathBuf, PathBuf, KillOnDrop, Mount) {
    let mount_point = cluster.create_local_dir("mnt");
    let rescue = cluster.create_local_dir("rescue");
    let options = format!("writeback,rescue={}", rescue.display());
    let mount = ["mount", "-f", "-o", &options, mount_point.to_str().unwrap()];
    let process = spawn_mount(cluster.cairn_command(&[arguments, &mount].concat()));
    (mount_point.clone(), rescue, process, Mount::unmounted_on_drop(cluster, mount_point))
}

/// Closes `new/queued` in a write-back mount while no chunkserver can store it. `new/stored` is committed.
fn queue_file(cluster: &mut Daemons, mount_point: &Path) {
    fs::create_dir(mount_point.join("new")).unwrap();
    File::create(mount_point.join("new/stored")).unwrap().sync_all().unwrap();
    // The master recalls the delegation once it misses the chunkservers. It notices a kill at once, but not a
    // pause.
    cluster.servers.iter().for_each(|server| server.signal(Signal::STOP));
    fs::write(mount_point.join("new/queued"), b"closed").unwrap();
    cluster.kill_servers();
}

/// The content of `new/queued` in a rescue directory.
fn rescued(rescue: &Path) -> Option<Vec<u8>> {
    names(rescue).iter().find_map(|saved| fs::read(rescue.join(saved).join("complete/new/queued")).ok())
}

/// Creates a tree the way `tar` and `git` do.
fn unpack(top: &Path) {
    fs::create_dir_all(top.join("below")).unwrap();
    for n in 0..FILES {
        fs::write(top.join("below/new"), random_bytes(n, 10 + n as usize * 7)).unwrap();
        chmod(&top.join("below/new"), 0o777);
        fs::rename(top.join("below/new"), top.join(format!("below/{n:03}"))).unwrap();
    }
    symlink("below/000", top.join("link")).unwrap();
    fs::write(top.join("long"), random_bytes(1, 9 << 20)).unwrap();
    fs::remove_file(top.join("below/001")).unwrap();
    fs::hard_link(top.join("below/002"), top.join("second")).unwrap();
}

#[test]
fn another_machine_sees_all_of_a_new_tree_at_once() {
    let Some(dev) = dev_if_mountable() else { return };
    let one = Mount::new(&dev, "one", WRITE_BACK);
    let other = Mount::new(&dev, "other", &["-o", "noloans"]);
    let before = records(&dev);
    unpack(&other.path("slow"));
    let between = records(&dev);
    unpack(&one.path("fast"));
    assert!(between - before >= 4 * FILES, "`-o noloans` took {} records", between - before);
    assert!(records(&dev) - between < 4 * FILES, "delegations took {} records", records(&dev) - between);
    fs::create_dir(one.path("fresh")).unwrap();
    fs::write(one.path("fresh/file"), b"closed").unwrap();
    assert_eq!(fs::read(other.path("fresh/file")).unwrap(), b"closed");
    assert_eq!(names(&other.path("fast/below")), names(&other.path("slow/below")));
    for name in ["link", "long", "second", "below/199"] {
        let [local, remote] = [&one, &other].map(|mount| mount.path("fast").join(name));
        assert!(fs::read(&remote).unwrap() == fs::read(other.path("slow").join(name)).unwrap(), "{name}");
        let [local, remote] = [local, remote].map(|path| fs::symlink_metadata(path).unwrap());
        let attributes = |metadata: fs::Metadata| {
            (metadata.ino(), metadata.len(), metadata.mode(), metadata.modified().unwrap())
        };
        assert_eq!(attributes(local), attributes(remote), "{name}");
    }
}

#[test]
fn a_tree_that_another_machine_has_made_is_removed_in_few_records() {
    let Some(dev) = dev_if_mountable() else { return };
    let one = Mount::new(&dev, "one", WRITE_BACK);
    let other = Mount::new(&dev, "other", &["-o", "noloans"]);
    for n in 0..FILES {
        fs::create_dir_all(other.path(&format!("old/{}", n / 20))).unwrap();
        fs::write(other.path(&format!("old/{}/{n}", n / 20)), b"").unwrap();
    }
    let before = records(&dev);
    fs::remove_dir_all(one.path("old")).unwrap();
    assert_eq!(dev.cairn(&["ls", "/"]).ok(), "");
    assert!(records(&dev) - before < FILES, "it took {} records", records(&dev) - before);
}

#[test]
fn synced_files_survive_a_killed_mount_and_status_shows_the_recall() {
    let Some(dev) = dev_if_mountable() else { return };
    let (mount_point, _, process, _mount) = write_back(&dev, &[]);
    fs::create_dir(mount_point.join("new")).unwrap();
    fs::write(mount_point.join("new/before"), b"closed before").unwrap();
    let mut file = File::create(mount_point.join("new/synced")).unwrap();
    file.write_all(b"synced").unwrap();
    file.sync_all().unwrap();
    drop(process);
    let _waiter = KillOnDrop(dev.cairn_command(&["ls", "/new"]).stdout(Stdio::null()).spawn().unwrap());
    let recall =
        eventually("a client waits for the recall", || dev.json(&["status"])["recalls"].get(0).cloned());
    assert!(recall["host"].as_str().is_some_and(|host| !host.is_empty()), "{recall}");
    assert_eq!(dev.cairn(&["cat", "/new/synced"]).ok(), "synced");
    assert_eq!(dev.cairn(&["cat", "/new/before"]).ok(), "closed before");
}

#[test]
fn a_listing_of_the_parent_shows_what_the_holder_has_closed() {
    let Some(dev) = dev_if_mountable() else { return };
    let mount = Mount::new(&dev, "one", WRITE_BACK);
    fs::create_dir(mount.path("new")).unwrap();
    fs::write(mount.path("new/file"), b"closed").unwrap();
    assert_eq!(dev.cairn(&["find", "/", "-empty"]).ok(), "");
}

#[test]
fn a_revoked_mount_replays_its_queue_if_nothing_conflicts() {
    let Some(mut cluster) = mountable_daemons() else { return };
    let (mount_point, rescue, process, _mount) = write_back(&cluster, &[]);
    queue_file(&mut cluster, &mount_point);
    send_signal(&process.0, Signal::STOP);
    cluster.start_servers();
    cluster.cairn(&["mkdir", "/new/theirs"]).ok();
    send_signal(&process.0, Signal::CONT);
    File::open(&mount_point).unwrap().sync_all().unwrap();
    assert_eq!(cluster.cairn(&["cat", "/new/queued"]).ok(), "closed");
    assert_eq!(names(&mount_point.join("new")), ["queued", "stored", "theirs"]);
    assert!(names(&rescue).is_empty());
}

#[test]
fn after_a_conflict_the_queue_is_saved_and_changes_fail_until_the_loss_is_acknowledged() {
    let Some(mut cluster) = mountable_daemons() else { return };
    let (mount_point, rescue, process, _mount) = write_back(&cluster, &[]);
    fs::write(mount_point.join("source"), b"the only copy").unwrap();
    queue_file(&mut cluster, &mount_point);
    send_signal(&process.0, Signal::STOP);
    cluster.start_servers();
    cluster.cairn(&["rm", "/new/stored"]).ok();
    send_signal(&process.0, Signal::CONT);
    assert_eq!(errno_of(File::open(&mount_point).unwrap().sync_all()), Errno::STALE);
    assert_eq!(errno_of(File::create(mount_point.join("new/_SUCCESS"))), Errno::STALE);
    assert_eq!(errno_of(fs::remove_file(mount_point.join("source"))), Errno::STALE);
    assert_eq!(fs::read(mount_point.join("source")).unwrap(), b"the only copy");

    let output = cluster.cairn(&["mount", "--acknowledge-loss", mount_point.to_str().unwrap()]).ok();
    assert_contains(&output, rescue.join(&names(&rescue)[0]).to_str().unwrap());
    assert_eq!(rescued(&rescue).unwrap(), b"closed");
    fs::write(mount_point.join("new/again"), b"stored").unwrap();
    assert_eq!(cluster.cairn(&["cat", "/new/again"]).ok(), "stored");
}

#[test]
fn sigterm_after_umount_does_not_cut_the_flush_short() {
    let Some(mut cluster) = mountable_daemons() else { return };
    let (mount_point, rescue, mut process, _mount) = write_back(&cluster, &[]);
    queue_file(&mut cluster, &mount_point);
    cluster.cairn(&["umount", "--lazy", mount_point.to_str().unwrap()]).ok();
    eventually("the mount saves a copy", || rescued(&rescue));
    send_signal(&process.0, Signal::TERM);
    cluster.start_servers();
    assert!(process.0.wait().unwrap().success());
    assert_eq!(cluster.cairn(&["cat", "/new/queued"]).ok(), "closed");
    assert!(names(&rescue).is_empty());
}

#[test]
fn a_mount_that_cannot_flush_saves_its_queue_and_fails() {
    let Some(mut cluster) = mountable_daemons() else { return };
    let (mount_point, rescue, mut process, _mount) = write_back(&cluster, &["--timeout", "10"]);
    queue_file(&mut cluster, &mount_point);
    assert_ne!(process.end(Signal::TERM), 0);
    assert_eq!(rescued(&rescue).unwrap(), b"closed");
}
