//! Directories that a mount has on loan.

use super::*;

const FILES: u64 = 200;

/// A mount whose process can be struck, and where it is.
fn borrowing(dev: &Dev) -> (PathBuf, Killed, Mount) {
    let at = dev.directory("mnt");
    let process = served(dev.cairn_command(&["mount", "-f", at.to_str().unwrap()]));
    (at.clone(), process, Mount::to_be(dev, at))
}

/// As `tar` and `git` do.
fn unpack(top: &Path) {
    fs::create_dir_all(top.join("below")).unwrap();
    for n in 0..FILES {
        fs::write(top.join("below/new"), noise(n, 10 + n as usize * 7)).unwrap();
        chmod(&top.join("below/new"), 0o777);
        fs::rename(top.join("below/new"), top.join(format!("below/{n:03}"))).unwrap();
    }
    symlink("below/000", top.join("link")).unwrap();
    fs::write(top.join("long"), noise(1, 9 << 20)).unwrap();
    fs::remove_file(top.join("below/001")).unwrap();
    fs::hard_link(top.join("below/002"), top.join("second")).unwrap();
}

#[test]
fn another_machine_sees_all_of_a_new_tree_at_once() {
    let Some(dev) = mountable() else { return };
    let (one, other) = (Mount::at(&dev, "one", &[]), Mount::at(&dev, "other", &["-o", "noloans"]));
    let before = records(&dev);
    unpack(&other.path("slow"));
    let between = records(&dev);
    unpack(&one.path("fast"));
    assert!(between - before >= 4 * FILES, "`-o noloans` took {} records", between - before);
    assert!(records(&dev) - between < 4 * FILES, "loans took {} records", records(&dev) - between);
    fs::create_dir(one.path("fresh")).unwrap();
    fs::write(one.path("fresh/file"), b"closed").unwrap();
    assert_eq!(fs::read(other.path("fresh/file")).unwrap(), b"closed");
    assert_eq!(names(&other.path("fast/below")), names(&other.path("slow/below")));
    for name in ["link", "long", "second", "below/199"] {
        let [here, there] = [&one, &other].map(|mount| mount.path("fast").join(name));
        assert!(fs::read(&there).unwrap() == fs::read(other.path("slow").join(name)).unwrap(), "{name}");
        let [here, there] = [here, there].map(|path| fs::symlink_metadata(path).unwrap());
        let all = |of: fs::Metadata| (of.ino(), of.len(), of.mode(), of.modified().unwrap());
        assert_eq!(all(here), all(there), "{name}");
    }
}

#[test]
fn a_tree_that_another_machine_has_made_is_removed_in_few_records() {
    let Some(dev) = mountable() else { return };
    let (one, other) = (Mount::at(&dev, "one", &[]), Mount::at(&dev, "other", &["-o", "noloans"]));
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
fn what_was_synced_outlives_a_mount_and_others_hear_for_whom_they_wait() {
    let Some(dev) = mountable() else { return };
    let (at, process, _mount) = borrowing(&dev);
    fs::create_dir(at.join("new")).unwrap();
    fs::write(at.join("new/before"), b"closed before").unwrap();
    let mut file = File::create(at.join("new/synced")).unwrap();
    file.write_all(b"synced").unwrap();
    file.sync_all().unwrap();
    drop(process);
    let _waits = Killed(dev.cairn_command(&["ls", "/new"]).stdout(Stdio::null()).spawn().unwrap());
    let recall = eventually("somebody waits", || dev.json(&["status"])["recalls"].get(0).cloned());
    assert!(recall["host"].as_str().is_some_and(|host| !host.is_empty()), "{recall}");
    assert_eq!(dev.cairn(&["cat", "/new/synced"]).ok(), "synced");
    assert_eq!(dev.cairn(&["cat", "/new/before"]).ok(), "closed before");
}

#[test]
fn a_mount_that_thaws_shows_what_others_did_and_tells_what_it_has_lost() {
    let Some(dev) = mountable() else { return };
    let (at, process, _mount) = borrowing(&dev);
    fs::create_dir(at.join("new")).unwrap();
    // The first bytes wait for a pack and a chunk, so they are most likely caught here.
    fs::write(at.join("new/file"), b"closed").unwrap();
    send_signal(&process.0, Signal::STOP);
    dev.cairn(&["mkdir", "/new/theirs"]).ok();
    let seen = dev.cairn(&["cat", "/new/file"]).out;
    send_signal(&process.0, Signal::CONT);
    assert_eq!(refusal(fs::create_dir(at.join("new/theirs"))), Errno::EXIST);
    if seen != b"closed" {
        let mounted = File::open(&at).unwrap();
        assert_eq!(refusal(mounted.sync_all()), Errno::STALE);
        assert_eq!(refusal(mounted.sync_all()), Errno::STALE);
        eventually("syncs go on", || mounted.sync_all().ok());
        until("it shows what is there", || fs::read(at.join("new/file")).unwrap_or_default() == seen);
    }
}
