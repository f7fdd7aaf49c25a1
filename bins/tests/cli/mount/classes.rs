//! Storage classes of files that one mount writes.

use super::*;

#[test]
fn a_mount_never_packs_files_of_two_classes_together() {
    let Some(dev) = dev_if_mountable() else { return };
    dev.cairn(&["mkdir", "/cold", "/plain"]).ok();
    dev.cairn(&["class", "set", "cold", "/cold"]).ok();
    for (name, options) in [("delegated", &[][..]), ("direct", &["-o", "noloans"])] {
        let mount = Mount::new(&dev, name, options);
        let directories = ["cold", "plain"].map(|top| format!("{top}/{name}"));
        directories.iter().for_each(|directory| fs::create_dir(mount.path(directory)).unwrap());
        for n in 0..20 {
            for directory in &directories {
                fs::write(mount.path(&format!("{directory}/{n}")), random_bytes(n, 3_000)).unwrap();
            }
        }
        // A file of this length is changed through the master, also in a delegated directory.
        for directory in &directories {
            let mut file = appending(&mount, &format!("{directory}/0"), OFlags::empty());
            file.write_all(&random_bytes(1, 5 << 20)).unwrap();
            file.sync_all().unwrap();
        }
        let [cold, plain] = directories
            .map(|directory| dev.chunks_of(&Vec::from_iter((0..20).map(|n| format!("/{directory}/{n}")))));
        assert!(cold.len() < 20 && cold.is_disjoint(&plain), "{name}: {cold:?} and {plain:?}");
    }
}
