//! Rights on a file's attributes end at once when another host changes its permissions.

use std::os::unix::fs::{PermissionsExt, chown, fchown};

use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, XattrFlags, fgetxattr, fremovexattr,
    fsetxattr, futimens, getxattr, removexattr, setxattr, utimensat,
};

use super::containers::{ANN, BOB, NONE, owner_of, set_acl, shared, try_chmod};
use super::*;

const NOW: Timespec = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
const OMIT: Timespec = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
const TOUCH: Timestamps = Timestamps { last_access: NOW, last_modification: NOW };
const ACCESS_TIME: Timestamps = Timestamps { last_access: NOW, last_modification: OMIT };
const NAME: &str = "user.state";

type Call = fn(&Path, &File) -> io::Result<()>;

const CALLS: [(&str, Call); 18] = [
    ("touch", |path, _| Ok(utimensat(CWD, path, &TOUCH, AtFlags::empty())?)),
    ("futimens", |_, file| Ok(futimens(file, &TOUCH)?)),
    ("access time", |_, file| Ok(futimens(file, &ACCESS_TIME)?)),
    ("set time", |_, file| file.set_modified(SystemTime::UNIX_EPOCH)),
    ("getxattr", |path, _| Ok(getxattr(path, NAME, &mut [0; 8]).map(drop)?)),
    ("fgetxattr", |_, file| Ok(fgetxattr(file, NAME, &mut [0; 8]).map(drop)?)),
    ("setxattr", |path, _| Ok(setxattr(path, NAME, b"new", XattrFlags::empty())?)),
    ("fsetxattr", |_, file| Ok(fsetxattr(file, NAME, b"new", XattrFlags::empty())?)),
    ("removexattr", |path, _| Ok(removexattr(path, NAME)?)),
    ("fremovexattr", |_, file| Ok(fremovexattr(file, NAME)?)),
    ("link", |path, _| fs::hard_link(path, path.with_extension("link"))),
    ("truncate", |path, _| truncate(path)),
    ("ftruncate", |_, file| file.set_len(0)),
    ("chmod", |path, _| try_chmod(path, 0o600)),
    ("fchmod", |_, file| file.set_permissions(PermissionsExt::from_mode(0o600))),
    ("fchown", |_, file| fchown(file, Some(ANN), None)),
    ("chown without ids", |path, _| chown(path, None, None)),
    ("remove ACL", |_, file| Ok(fremovexattr(file, "system.posix_acl_access")?)),
];

fn truncate(path: &Path) -> io::Result<()> {
    let path = std::ffi::CString::new(path.as_os_str().as_encoded_bytes())?;
    // SAFETY: the string outlives the call.
    match unsafe { nix::libc::truncate(path.as_ptr(), 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Compares each call of Ann with a local disk, after `grant` has let her open the file and `revoke` has run
/// on another host.
fn compare(capabilities: CapabilitySet, grant: fn(&Path), revoke: fn(&Path)) {
    let Some((dev, mount)) = shared("actimeo=3600") else { return };
    let remote = Mount::new(&dev, "there", &["--allow-other", "-o", "actimeo=0"]);
    let local = dev.create_local_dir("local");
    fs::write(local.join("probe"), b"").unwrap();
    let has_xattrs = setxattr(local.join("probe"), NAME, b"", XattrFlags::empty()).is_ok();
    if !has_xattrs || set_acl(&local.join("probe"), ANN, 6).is_err() {
        return skip_test("the local disk lacks ACLs or extended attributes");
    }
    for (name, call) in CALLS {
        let outcome = |here: &Path, there: &Path| {
            let [cached, current] = [here, there].map(|top| top.join(name));
            chmod(here, 0o777);
            fs::write(&current, b"text").unwrap();
            setxattr(&current, NAME, b"old", XattrFlags::empty()).unwrap();
            grant(&current);
            let file = as_user(ANN, NONE, || File::options().read(true).write(true).open(&cached).unwrap());
            revoke(&current);
            let error =
                as_user(ANN, capabilities, || call(&cached, &file).err().map(|error| error.to_string()));
            let after = fs::metadata(&current).unwrap();
            (error, after.mode(), after.len(), owner_of(&current))
        };
        assert_eq!(outcome(&mount.mount_point, &remote.mount_point), outcome(&local, &local), "{name}");
    }
}

fn give_to_ann(path: &Path) {
    chown(path, Some(ANN), Some(ANN)).unwrap();
    chmod(path, 0o600);
}

fn give_to_bob(path: &Path) {
    chown(path, Some(BOB), Some(BOB)).unwrap();
    chmod(path, 0o4600);
}

#[test]
fn chmod_on_another_host_ends_rights_at_once() {
    compare(NONE, |path| chmod(path, 0o666), |path| chmod(path, 0o600));
}

#[test]
fn chown_on_another_host_ends_rights_at_once() {
    compare(NONE, give_to_ann, |path| {
        give_to_bob(path);
        chmod(path, 0o600);
    });
}

#[test]
fn former_owner_cannot_clear_a_set_id_bit() {
    compare(NONE, give_to_ann, give_to_bob);
}

#[test]
fn acl_change_on_another_host_ends_rights_at_once() {
    compare(NONE, |path| set_acl(path, ANN, 6).unwrap(), |path| set_acl(path, ANN, 0).unwrap());
}

#[test]
fn capabilities_outlast_a_chown_on_another_host() {
    let capabilities = CapabilitySet::DAC_OVERRIDE | CapabilitySet::FOWNER | CapabilitySet::CHOWN;
    compare(capabilities, give_to_ann, give_to_bob);
}

#[test]
fn acl_that_another_host_has_just_added_can_be_removed() {
    let Some((dev, mount)) = shared("actimeo=3600") else { return };
    let remote = Mount::new(&dev, "there", &["--allow-other"]);
    fs::write(mount.path("file"), b"text").unwrap();
    set_acl(&remote.path("file"), ANN, 6).unwrap();
    removexattr(mount.path("file"), "system.posix_acl_access").unwrap();
    assert_eq!(errno_of(as_user(ANN, NONE, || fs::read(remote.path("file")))), Errno::ACCESS);
}

#[test]
fn owner_needs_permission_in_a_mount_of_an_ordinary_user() {
    let Some(dev) = dev_if_mountable() else { return };
    dev.cairn_line("--user root chmod 777 /").ok();
    let mount = Mount::new(&dev, "here", &["--user", "guest"]);
    let path = mount.path("file");
    let file = File::create(&path).unwrap();
    chmod(&path, 0);
    for (name, call) in CALLS {
        if ["getxattr", "setxattr", "removexattr", "truncate"].contains(&name) {
            assert_eq!(errno_of(call(&path, &file)), Errno::ACCESS, "{name}");
        }
    }
}

#[test]
fn deferred_mode_is_the_mask_of_an_acl_after_it_was_sent() {
    let Some((_dev, mount)) = shared("actimeo=3600") else { return };
    set_acl(&mount.mount_point, ANN, 6).unwrap();
    let mut acl = [0; 64];
    let length = getxattr(&mount.mount_point, "system.posix_acl_access", &mut acl).unwrap();
    setxattr(&mount.mount_point, "system.posix_acl_default", &acl[..length], XattrFlags::empty()).unwrap();
    chmod(&mount.mount_point, 0o755);
    let path = mount.path("file");
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path).unwrap();
    file.set_permissions(PermissionsExt::from_mode(0o660)).unwrap();
    drop(file);
    let mut stored = [0; 64];
    getxattr(&path, "system.posix_acl_access", &mut stored).unwrap();
    assert_eq!(stored, acl);
}

#[test]
fn grant_applies_to_an_open_file_that_another_host_has_also_written() {
    let Some((dev, mount)) = shared("actimeo=3600") else { return };
    let remote = Mount::new(&dev, "there", &["--allow-other"]);
    chmod(&mount.mount_point, 0o755);
    fs::write(remote.path("file"), b"old").unwrap();
    chmod(&remote.path("file"), 0o600);
    let _open = File::open(mount.path("file")).unwrap();
    fs::write(remote.path("file"), b"longer").unwrap();
    chmod(&remote.path("file"), 0o644);
    assert_eq!(as_user(ANN, NONE, || fs::read(mount.path("file"))).unwrap(), b"longer");
}

#[test]
fn grant_applies_right_after_an_open_that_has_dropped_pages() {
    let Some((dev, mount)) = shared("actimeo=3600") else { return };
    let remote = Mount::new(&dev, "there", &["--allow-other"]);
    chmod(&mount.mount_point, 0o755);
    fs::write(mount.path("file"), b"old").unwrap();
    chmod(&mount.path("file"), 0o600);
    fs::write(remote.path("file"), b"new").unwrap();
    let _open = File::open(mount.path("file")).unwrap();
    chmod(&remote.path("file"), 0o644);
    assert_eq!(as_user(ANN, NONE, || fs::read(mount.path("file"))).unwrap(), b"new");
}

#[test]
fn repeated_open_of_a_forbidden_file_sees_its_deletion() {
    let Some((dev, mount)) = shared("actimeo=3600") else { return };
    let remote = Mount::new(&dev, "there", &["--allow-other"]);
    chmod(&mount.mount_point, 0o777);
    fs::write(mount.path("old"), b"").unwrap();
    chmod(&mount.path("old"), 0o600);
    fs::rename(remote.path("old"), remote.path("new")).unwrap();
    let path = std::ffi::CString::new(mount.path("new").as_os_str().as_encoded_bytes()).unwrap();
    let errors = as_user(ANN, NONE, || {
        [(); 2].map(|()| {
            let error = rustix::fs::open(&path, OFlags::RDONLY, rustix::fs::Mode::empty()).unwrap_err();
            let _ = fs::remove_file(remote.path("new"));
            error
        })
    });
    assert_eq!(errors, [Errno::ACCESS, Errno::NOENT]);
}

#[test]
fn owner_outside_the_group_keeps_set_group_id_in_chown_only_with_the_capability() {
    let Some((_dev, mount)) = shared("rw") else { return };
    let path = mount.path("file");
    fs::write(&path, b"").unwrap();
    chown(&path, Some(ANN), Some(BOB)).unwrap();
    chmod(&path, 0o2644);
    let modes = [CapabilitySet::FSETID, NONE].map(|capabilities| {
        as_user(ANN, capabilities, || chown(&path, None, Some(BOB)).unwrap());
        fs::metadata(&path).unwrap().mode() & 0o7777
    });
    assert_eq!(modes, [0o2644, 0o644]);
}

#[test]
fn read_only_file_can_be_created_in_a_directory_that_another_host_has_renamed() {
    let Some((dev, mount)) = shared("actimeo=0") else { return };
    let remote = Mount::new(&dev, "there", &["--allow-other"]);
    chmod(&mount.mount_point, 0o755);
    fs::create_dir(mount.path("old")).unwrap();
    chmod(&mount.path("old"), 0o777);
    fs::rename(remote.path("old"), remote.path("new")).unwrap();
    let create = || File::options().write(true).create_new(true).mode(0o400).open(mount.path("new/file"));
    as_user(ANN, NONE, create).unwrap();
}
