//! What is in the cluster when a mount's process is killed right after a call has returned.

use super::*;

/// Runs `work` in a mount, and kills the mount while the result of `work` is still alive.
fn killed_after<T>(dev: &Dev, options: &str, work: impl FnOnce(&Path) -> T) {
    let at = dev.directory("mnt");
    let process = served(dev.cairn_command(&["mount", "-f", "-o", options, at.to_str().unwrap()]));
    let _mount = Mount::to_be(dev, at.clone());
    let _open = work(&at);
    drop(process);
}

#[test]
fn by_default_closed_files_and_changed_names_survive_a_killed_mount() {
    let Some(dev) = mountable() else { return };
    killed_after(&dev, "defaults", |at| {
        fs::create_dir(at.join("new")).unwrap();
        (0..10).for_each(|n| fs::write(at.join(format!("new/{n}")), n.to_string()).unwrap());
        fs::remove_file(at.join("new/0")).unwrap();
        fs::rename(at.join("new/1"), at.join("new/last")).unwrap();
    });
    assert_eq!(dev.cairn(&["cat", "/new/*"]).ok(), "234567891");
}

#[test]
fn with_the_sync_option_each_write_survives_a_killed_mount() {
    let Some(dev) = mountable() else { return };
    killed_after(&dev, "sync", |at| {
        let mut files =
            [File::create(at.join("placed")), File::options().append(true).create(true).open(at.join("log"))]
                .map(Result::unwrap);
        files.iter_mut().for_each(|file| file.write_all(b"written\n").unwrap());
        files
    });
    assert_eq!(dev.cairn(&["cat", "/placed", "/log"]).ok(), "written\nwritten\n");
}
