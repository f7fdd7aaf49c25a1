//! What is in the cluster when a mount's process is killed right after a call has returned.

use super::*;

/// Runs `work` in a mount, and kills the mount while the result of `work` is still alive.
fn killed_after<T>(dev: &Dev, options: &str, work: impl FnOnce(&Path) -> T) {
    let mount_point = dev.create_local_dir("mnt");
    let process =
        spawn_mount(dev.cairn_command(&["mount", "-f", "-o", options, mount_point.to_str().unwrap()]));
    let _mount = Mount::unmounted_on_drop(dev, mount_point.clone());
    let _open = work(&mount_point);
    drop(process);
}

#[test]
fn by_default_closed_files_and_changed_names_survive_a_killed_mount() {
    let Some(dev) = dev_if_mountable() else { return };
    killed_after(&dev, "defaults", |mount_point| {
        fs::create_dir(mount_point.join("new")).unwrap();
        (0..10).for_each(|n| fs::write(mount_point.join(format!("new/{n}")), n.to_string()).unwrap());
        fs::remove_file(mount_point.join("new/0")).unwrap();
        fs::rename(mount_point.join("new/1"), mount_point.join("new/last")).unwrap();
    });
    assert_eq!(dev.cairn(&["cat", "/new/*"]).ok(), "234567891");
}

#[test]
fn with_the_sync_option_each_write_survives_a_killed_mount() {
    let Some(dev) = dev_if_mountable() else { return };
    killed_after(&dev, "sync", |mount_point| {
        let mut files = [
            File::create(mount_point.join("placed")),
            File::options().append(true).create(true).open(mount_point.join("log")),
        ]
        .map(Result::unwrap);
        files.iter_mut().for_each(|file| file.write_all(b"written\n").unwrap());
        files
    });
    assert_eq!(dev.cairn(&["cat", "/placed", "/log"]).ok(), "written\nwritten\n");
}
