//! Extended attributes in the namespaces `security` and `trusted`.

use std::os::unix::fs::chown;

use rustix::fs::{
    FallocateFlags, XattrFlags, fallocate, fsetxattr, getxattr, listxattr, removexattr, setxattr,
};

use super::*;

const CAPABILITY: &str = "security.capability";
const LABEL: &str = "security.NTACL";
const TRUSTED: &str = "trusted.origin";
/// Version 2 of the attribute, which permits `CAP_NET_RAW`.
const NET_RAW: [u8; 20] = [0, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const GUEST: u32 = 54_321;
const NONE: CapabilitySet = CapabilitySet::empty();

fn get(path: &Path, name: &str) -> rustix::io::Result<Vec<u8>> {
    let mut value = [0; 64];
    getxattr(path, name, &mut value).map(|length| value[..length].to_vec())
}

fn set(path: &Path, name: &str) -> rustix::io::Result<()> {
    setxattr(path, name, &NET_RAW, XattrFlags::empty())
}

fn names(path: &Path) -> Vec<String> {
    let mut names = [0; 256];
    let length = listxattr(path, &mut names).unwrap();
    let mut names: Vec<_> =
        String::from_utf8_lossy(&names[..length]).split_terminator('\0').map(String::from).collect();
    names.sort();
    names
}

#[test]
fn capabilities_decide_who_sets_and_sees_them() {
    let Some(dev) = dev_if_mountable() else { return };
    chmod(dev.home(), 0o755);
    let mount = Mount::new(&dev, "here", &["--allow-other"]);
    let file = mount.path("file");
    File::create(&file).unwrap();
    chmod(&file, 0o600);
    let set_all = || [LABEL, CAPABILITY, TRUSTED].map(|name| set(&file, name).is_ok());
    assert_eq!(as_user(GUEST, NONE, set_all), [false; 3]);
    assert_eq!(as_user(GUEST, CapabilitySet::SETFCAP, set_all), [false, true, false]);
    assert_eq!(as_user(GUEST, CapabilitySet::SYS_ADMIN, set_all), [true, false, true]);
    for user in [GUEST, 0] {
        as_user(user, NONE, || {
            assert_eq!(names(&file), [LABEL, CAPABILITY]);
            assert_eq!([get(&file, LABEL), get(&file, TRUSTED)], [Ok(NET_RAW.into()), Err(Errno::NODATA)]);
            assert_eq!(removexattr(&file, LABEL), Err(Errno::PERM));
        });
    }
    assert_eq!(names(&file), [LABEL, CAPABILITY, TRUSTED]);
    dev.cairn(&["snapshot", "create", "/", "before"]).ok();
    for name in [LABEL, CAPABILITY, TRUSTED] {
        assert_eq!([removexattr(&file, name), removexattr(&file, name)], [Ok(()), Err(Errno::NODATA)]);
        assert_eq!(get(&mount.path(".snapshot/before/file"), name), Ok(NET_RAW.into()));
    }

    // Root's capabilities on this machine do not raise the identity of a mount.
    let guest_mount = Mount::new(&dev, "guest", &["--user", &GUEST.to_string()]);
    chown(&file, Some(GUEST), None).unwrap();
    assert_eq!(
        [LABEL, CAPABILITY, TRUSTED].map(|name| set(&guest_mount.path("file"), name)),
        [Err(Errno::PERM); 3]
    );
}

#[test]
fn every_change_of_data_or_owner_removes_the_capabilities() {
    fn open(path: &Path) -> File {
        File::options().write(true).open(path).unwrap()
    }
    let changes: [fn(&Path); 6] = [
        |path| open(path).write_all(b"x").unwrap(),
        |path| as_user(GUEST, NONE, || open(path).write_all(b"x").unwrap()),
        |path| File::options().append(true).open(path).unwrap().write_all(b"x").unwrap(),
        |path| open(path).set_len(1).unwrap(),
        |path| fallocate(open(path), FallocateFlags::empty(), 0, 99).unwrap(),
        |path| chown(path, Some(0), None).unwrap(),
    ];
    let Some(dev) = dev_if_mountable() else { return };
    chmod(dev.home(), 0o755);
    let remote = Mount::new(&dev, "there", &["--allow-other", "-o", "actimeo=3600"]);
    let observer = Mount::new(&dev, "observer", &["-o", "actimeo=0"]);
    for options in ["rw", "writeback"] {
        let mount = Mount::new(&dev, options, &["--allow-other", "-o", options]);
        fs::create_dir(mount.path(options)).unwrap();
        for (index, change) in changes.into_iter().enumerate() {
            for (host, changer) in [("local", &mount), ("remote", &remote)] {
                let name = format!("{options}/{host}-{index}");
                // As an archiver does it: the data and the owner are still unsent when the attributes are
                // set.
                let mut file = File::create(mount.path(&name)).unwrap();
                file.write_all(b"program").unwrap();
                std::os::unix::fs::fchown(&file, Some(0), Some(0)).unwrap();
                rustix::fs::fchmod(&file, rustix::fs::Mode::from_raw_mode(0o777)).unwrap();
                for name in [CAPABILITY, LABEL] {
                    fsetxattr(&file, name, &NET_RAW, XattrFlags::empty()).unwrap();
                }
                drop(file);
                assert_eq!(get(&observer.path(&name), CAPABILITY), Ok(NET_RAW.into()), "{name}");
                change(&changer.path(&name));
                assert_eq!(names(&observer.path(&name)), [LABEL], "{name}");
                assert_eq!(get(&mount.path(&name), CAPABILITY), Err(Errno::NODATA), "{name}");
            }
        }
    }
}

#[test]
fn writes_do_not_ask_the_master_for_capabilities() {
    const WRITES: u64 = 500;
    let Some(dev) = dev_if_mountable() else { return };
    let mount = Mount::new(&dev, "here", &["--allow-other"]);
    let mut file = File::create(mount.path("file")).unwrap();
    set(&mount.path("file"), LABEL).and_then(|()| set(&mount.path("file"), CAPABILITY)).unwrap();
    let before = requests(&dev);
    for _ in 0..WRITES {
        file.write_all(b"x").unwrap();
        // The kernel asks this whenever it has refreshed the attributes.
        assert_eq!(rustix::fs::fgetxattr(&file, CAPABILITY, &mut [0; 64]), Err(Errno::NODATA));
    }
    let count = requests(&dev) - before;
    assert!(count < WRITES / 5, "{count} requests");
}
