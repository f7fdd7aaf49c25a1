//! Capabilities, bind mounts, ID mappings and overlays on a mount that serves all users.

use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;

use nix::libc;
use rustix::fs::{CWD, RenameFlags, XattrFlags, getxattr, renameat_with, setxattr};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags,
    fsconfig_create, fsconfig_set_string, fsmount, fsopen, mount_change, move_mount, open_tree,
};

use super::*;

pub(super) const ANN: u32 = 54_321;
pub(super) const BOB: u32 = 54_322;
const NOBODY: u32 = 65_534;
pub(super) const NONE: CapabilitySet = CapabilitySet::empty();
/// The host's id for the root of a container.
const SHIFT: u32 = 100_000;
/// A value of `security.capability`.
pub(super) const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Starts a cluster, and returns a shared mount of it that other users can reach.
pub(super) fn shared(options: &str) -> Option<(Dev, Mount)> {
    let dev = dev_if_mountable()?;
    chmod(dev.home(), 0o755);
    let mount = Mount::new(&dev, "here", &["--allow-other", "-o", options]);
    Some((dev, mount))
}

/// Creates a directory with one file, both of which only `owner` can access.
fn private_directory(path: &Path, owner: u32) {
    fs::create_dir(path).unwrap();
    fs::write(path.join("file"), b"text").unwrap();
    for (path, mode) in [(path.join("file"), 0o600), (path.to_owned(), 0o700)] {
        chown(&path, Some(owner), Some(owner)).unwrap();
        chmod(&path, mode);
    }
}

pub(super) fn try_chmod(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

pub(super) fn owner_of(path: &Path) -> (u32, u32) {
    fs::symlink_metadata(path).map(|metadata| (metadata.uid(), metadata.gid())).unwrap()
}

/// Gives the owner read and write permission, `user` the permission `bits`, and others none.
pub(super) fn set_acl(path: &Path, user: u32, bits: u8) -> io::Result<()> {
    let entries = [(1, 6), (2, bits), (4, 0), (0x10, 6), (0x20, 0)];
    let entries = entries.map(|(tag, bits)| [[tag, 0, bits, 0], user.to_le_bytes()].concat());
    let value = [vec![2, 0, 0, 0], entries.concat()].concat();
    Ok(setxattr(path, "system.posix_acl_access", &value, XattrFlags::empty())?)
}

fn kernel_version() -> Vec<u32> {
    let version = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    version.split('.').take(2).filter_map(|number| number.parse().ok()).collect()
}

fn can_map_ids(dev: &Dev) -> bool {
    let can_map = kernel_version() >= vec![6, 12] && Detached::shifted(dev, dev.home()).is_ok();
    if !can_map {
        skip_test("this machine cannot map the ids of a FUSE mount");
    }
    can_map
}

/// A mount without a mount point, which ends with its descriptor.
pub(super) struct Detached(OwnedFd);

impl Detached {
    fn bind(path: &Path) -> Detached {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        Detached(open_tree(CWD, path, flags).unwrap())
    }

    /// Mounts an overlay. Returns `None` if the kernel has none.
    pub(super) fn overlay(layers: [PathBuf; 3], options: &[(&str, &str)]) -> Option<Detached> {
        let Ok(context) = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC) else {
            skip_test("this kernel has no overlay file system");
            return None;
        };
        for (key, path) in ["lowerdir", "upperdir", "workdir"].into_iter().zip(layers) {
            fsconfig_set_string(&context, key, path).unwrap();
        }
        for (key, value) in options {
            fsconfig_set_string(&context, *key, *value).unwrap();
        }
        fsconfig_create(&context).unwrap();
        Some(Detached(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty()).unwrap()))
    }

    /// Returns a user namespace whose ids are raised by [`SHIFT`] on the host.
    fn user_namespace(dev: &Dev) -> io::Result<File> {
        let mut cat = command("/bin/cat", dev.home());
        // SAFETY: the closure only makes a system call.
        unsafe {
            cat.pre_exec(|| match libc::unshare(libc::CLONE_NEWUSER) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            })
        };
        let container = KillOnDrop(cat.stdin(Stdio::piped()).spawn()?);
        let process = PathBuf::from(format!("/proc/{}", container.0.id()));
        for map in ["uid_map", "gid_map"] {
            fs::write(process.join(map), format!("0 {SHIFT} 65536"))?;
        }
        File::open(process.join("ns/user"))
    }

    /// Binds a directory so that its ids appear raised by [`SHIFT`].
    fn shifted(dev: &Dev, path: &Path) -> io::Result<Detached> {
        let namespace = Detached::user_namespace(dev)?;
        let tree = Detached::bind(path);
        let attributes = [libc::MOUNT_ATTR_IDMAP, 0, 0, namespace.as_raw_fd() as u64];
        let descriptor = tree.0.as_raw_fd();
        let size = size_of_val(&attributes);
        // SAFETY: the array has the layout of `struct mount_attr`.
        let result = unsafe {
            libc::syscall(
                libc::SYS_mount_setattr,
                descriptor,
                c"".as_ptr(),
                libc::AT_EMPTY_PATH,
                attributes.as_ptr(),
                size,
            )
        };
        if result == 0 { Ok(tree) } else { Err(io::Error::last_os_error()) }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{name}", self.0.as_raw_fd()).into()
    }
}

#[test]
fn each_capability_permits_what_it_does_on_a_local_disk() {
    let Some((dev, mount)) = shared("rw") else { return };
    let local = dev.create_local_dir("local");
    let search = CapabilitySet::DAC_READ_SEARCH;
    let cases = [
        (BOB, NONE),
        (BOB, search),
        (NOBODY, search),
        (BOB, CapabilitySet::DAC_OVERRIDE),
        (BOB, search | CapabilitySet::FOWNER),
        (BOB, search | CapabilitySet::CHOWN),
        (ANN, NONE),
        (ANN, CapabilitySet::CHOWN | CapabilitySet::FOWNER | search),
        (0, NONE),
    ];
    for (index, (user, capabilities)) in cases.into_iter().enumerate() {
        let outcomes = |top: &Path| {
            let home = top.join(index.to_string());
            let file = home.join("file");
            let new = home.join("new");
            private_directory(&home, ANN);
            let errors = as_user(user, capabilities, || {
                [
                    fs::read_dir(&home).map(drop),
                    fs::read(&file).map(drop),
                    fs::write(&file, b"other"),
                    fs::write(&new, b"new"),
                    File::open(&file).and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH)),
                    chown(&file, Some(7_000), Some(7_000)),
                    try_chmod(&file, 0o2750),
                    fs::rename(&file, home.join("moved"))
                        .and_then(|()| fs::rename(home.join("moved"), &file)),
                ]
                .map(|result| result.err().map(|error| error.kind()))
            });
            (errors, owner_of(&file), mode(&file), new.exists().then(|| owner_of(&new)))
        };
        assert_eq!(outcomes(&mount.mount_point), outcomes(&local), "user {user} with {capabilities:?}");
    }
}

#[test]
fn mount_without_the_identity_of_root_ignores_capabilities() {
    let Some((dev, mount)) = shared("rw") else { return };
    private_directory(&mount.path("home"), ANN);
    let limited = Mount::new(&dev, "limited", &["--allow-other", "--user", "guest"]);
    let file = limited.path("home/file");
    assert_eq!(errno_of(as_user(BOB, CapabilitySet::DAC_OVERRIDE, || fs::read(file))), Errno::ACCESS);
}

#[test]
fn nobody_does_not_own_the_files_of_users_without_a_local_account() {
    let Some((dev, mount)) = shared("rw") else { return };
    dev.put("/file", b"text");
    dev.cairn(&["chown", "stranger:strangers", "/file"]).ok();
    dev.cairn(&["chmod", "660", "/file"]).ok();
    let file = mount.path("file");
    assert_eq!(owner_of(&file), (NOBODY, NOBODY));
    let errors = as_user(NOBODY, NONE, || [errno_of(fs::read(&file)), errno_of(try_chmod(&file, 0o666))]);
    assert_eq!(errors, [Errno::ACCESS, Errno::PERM]);
}

#[test]
fn cached_permissions_do_not_outlast_a_change_on_another_host() {
    let Some((dev, mount)) = shared("actimeo=3600") else { return };
    for name in ["opened", "changed"] {
        private_directory(&mount.path(name), ANN);
    }
    let file = as_user(ANN, NONE, || File::open(mount.path("changed/file")).unwrap());
    for path in ["/opened/file", "/changed/file"] {
        dev.cairn(&["chown", "root:root", path]).ok();
    }
    let path = mount.path("opened/file");
    assert_eq!(errno_of(as_user(ANN, NONE, || fs::read(path))), Errno::ACCESS);
    for mode in [0o4777, 0o6777] {
        let changed = as_user(ANN, NONE, || file.set_permissions(fs::Permissions::from_mode(mode)));
        assert_eq!(errno_of(changed), Errno::PERM);
    }
}

#[test]
fn volume_below_a_private_directory_is_used_in_the_name_of_its_user() {
    for options in ["trash,idmap", "trash,noidmap", "trash,writeback"] {
        let Some((dev, mount)) = shared(options) else { return };
        private_directory(&mount.path("volumes"), 0);
        private_directory(&mount.path("volumes/db"), ANN);
        let volume = Detached::bind(&mount.path("volumes/db"));
        as_user(ANN, NONE, || {
            fs::create_dir(volume.path("tables")).unwrap();
            fs::rename(volume.path("file"), volume.path("tables/old")).unwrap();
            fs::write(volume.path("tables/new"), b"row").unwrap();
            try_chmod(&volume.path("tables/new"), 0o400).unwrap();
            fs::remove_file(volume.path("tables/old")).unwrap();
            assert_eq!(errno_of(fs::read_dir(mount.path("volumes/db"))), Errno::ACCESS);
        });
        assert_eq!(dev.json(&["stat", "/volumes/db/tables/new"])["owner"], ANN.to_string(), "{options}");
        assert_contains(&dev.cairn(&["trash", "list"]).ok(), &ANN.to_string());
    }
}

#[test]
fn id_mapped_mount_stores_the_ids_of_the_container() {
    let Some((dev, mount)) = shared("idmap") else { return };
    if !can_map_ids(&dev) {
        return;
    }
    private_directory(&mount.path("volume"), ANN);
    let volume = Detached::shifted(&dev, &mount.path("volume")).unwrap();
    as_user(SHIFT + ANN, NONE, || {
        assert_eq!(fs::read(volume.path("file")).unwrap(), b"text");
        fs::create_dir(volume.path("new")).unwrap();
        fs::write(volume.path("new/file"), b"row").unwrap();
        try_chmod(&volume.path("new/file"), 0o640).unwrap();
        fs::remove_file(volume.path("file")).unwrap();
        assert_eq!(owner_of(&volume.path("new/file")), (SHIFT + ANN, SHIFT + ANN));
    });
    for user in [ANN, SHIFT + BOB] {
        assert_eq!(errno_of(as_user(user, NONE, || fs::read(volume.path("new/file")))), Errno::ACCESS);
    }
    let file = mount.path("volume/new/file");
    assert_eq!((owner_of(&file), mode(&file)), ((ANN, ANN), 0o640));

    let unmappable = Mount::new(&dev, "there", &["--allow-other", "-o", "noidmap"]);
    assert_eq!(errno_of(Detached::shifted(&dev, &unmappable.mount_point).map(drop)), Errno::INVAL);
}

/// Runs a program as a user of a user namespace.
fn succeeds_in(namespace: &File, user: u32, mut program: Command) -> bool {
    let namespace = namespace.as_raw_fd();
    // SAFETY: the closure only makes system calls.
    unsafe {
        program.pre_exec(move || {
            let has_entered = libc::setns(namespace, libc::CLONE_NEWUSER) == 0
                && libc::setgid(user) == 0
                && libc::setuid(user) == 0;
            if has_entered { Ok(()) } else { Err(io::Error::last_os_error()) }
        })
    };
    program.output().unwrap().status.success()
}

#[test]
fn nobody_of_a_container_does_not_own_the_files_of_users_without_a_local_account() {
    let Some((dev, mount)) = shared("idmap") else { return };
    if !can_map_ids(&dev) {
        return;
    }
    private_directory(&mount.path("ann"), ANN);
    dev.put("/file", b"text");
    dev.cairn(&["chown", "stranger:strangers", "/file"]).ok();
    dev.cairn(&["chmod", "660", "/file"]).ok();
    assert_eq!(owner_of(&mount.path("file")), (NOBODY, NOBODY));
    let namespace = Detached::user_namespace(&dev).unwrap();
    let volume = Detached::shifted(&dev, &mount.mount_point).unwrap();
    let succeeds = |user, script| {
        let mut shell = command("/bin/sh", dev.home());
        shell.args(["-c", script]).current_dir(volume.path(""));
        succeeds_in(&namespace, user, shell)
    };
    assert!(succeeds(ANN, "cat ann/file"));
    for script in ["cat file", "chmod 666 file", "unshare --user cat file"] {
        assert!(!succeeds(NOBODY, script), "{script}");
    }
}

#[test]
fn user_to_whom_a_mount_maps_nobody_does_not_own_the_files_of_users_without_a_local_account() {
    let Some((dev, mount)) = shared("idmap") else { return };
    if kernel_version() < vec![6, 15] || !can_map_ids(&dev) {
        return skip_test("this machine does not reveal the ID mappings of mounts");
    }
    private_directory(&mount.path("ann"), ANN);
    dev.put("/file", b"text");
    dev.cairn(&["chown", "stranger:strangers", "/file"]).ok();
    dev.cairn(&["chmod", "660", "/file"]).ok();
    let volume = Detached::shifted(&dev, &mount.mount_point).unwrap();
    let mapped = dev.create_local_dir("mapped");
    let mut detach = command("/bin/sh", dev.home());
    detach.args(["-c", DETACH_COPIED_MOUNTS]);
    // The callers of other tests must not see an ID-mapped mount.
    let in_own_mount_namespace = move || {
        // SAFETY: only this thread and its children get the new namespace.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNS) }, 0);
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
        detach.output().unwrap();
        move_mount(&volume.0, "", CWD, &mapped, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).unwrap();
        let file = mapped.join("file");
        assert_eq!(owner_of(&file), (SHIFT + NOBODY, SHIFT + NOBODY));
        assert_eq!(as_user(SHIFT + ANN, NONE, || fs::read(mapped.join("ann/file"))).unwrap(), b"text");
        as_user(SHIFT + NOBODY, NONE, || [errno_of(fs::read(&file)), errno_of(try_chmod(&file, 0o666))])
    };
    assert_eq!(std::thread::spawn(in_own_mount_namespace).join().unwrap(), [Errno::ACCESS, Errno::PERM]);
}

#[test]
fn set_group_id_bit_follows_the_groups_of_an_id_mapping() {
    let Some((dev, mount)) = shared("idmap") else { return };
    if !can_map_ids(&dev) {
        return;
    }
    let namespace = Detached::user_namespace(&dev).unwrap();
    for (user, is_member) in [(ANN, false), (BOB, true)] {
        let top = mount.path(&user.to_string());
        let names = ["acl", "appended", "truncated"];
        fs::create_dir(&top).unwrap();
        for name in names {
            fs::write(top.join(name), b"text").unwrap();
        }
        for (name, mode) in names.into_iter().zip([0o2755, 0o2666, 0o2666]).chain([(".", 0o2777)]) {
            chown(top.join(name), Some(user), Some(BOB)).unwrap();
            chmod(&top.join(name), mode);
        }
        let volume = Detached::shifted(&dev, &top).unwrap();
        as_user(SHIFT + user, NONE, || {
            set_acl(&volume.path("acl"), SHIFT + 5, 4).unwrap();
            File::options().write(true).create_new(true).mode(0o2750).open(volume.path("created")).unwrap();
        });
        let mut shell = command("/bin/sh", dev.home());
        shell.args(["-c", "echo more >>appended && : >truncated"]).current_dir(volume.path(""));
        assert!(succeeds_in(&namespace, user, shell));
        for name in names.into_iter().chain(["created"]) {
            let mode = fs::metadata(top.join(name)).unwrap().mode();
            assert_eq!(mode & 0o2000 != 0, is_member, "{name} of {user}");
        }
    }
}

#[test]
fn mapped_owner_does_not_keep_the_permissions_of_others() {
    let Some((dev, mount)) = shared("idmap,actimeo=3600") else { return };
    if !can_map_ids(&dev) {
        return;
    }
    private_directory(&mount.path("volume"), ANN);
    let volume = Detached::shifted(&dev, &mount.path("volume")).unwrap();
    let read = || as_user(SHIFT + ANN, NONE, || fs::read(volume.path("file")));
    read().unwrap();
    dev.cairn_line("--user root chmod 066 /volume/file").ok();
    assert_eq!(errno_of(read()), Errno::ACCESS);
}

#[test]
fn mapped_owner_can_touch_a_file_whose_acl_another_host_has_changed() {
    let Some((dev, mount)) = shared("idmap,actimeo=3600") else { return };
    if !can_map_ids(&dev) {
        return;
    }
    private_directory(&mount.path("volume"), ANN);
    let volume = Detached::shifted(&dev, &mount.path("volume")).unwrap();
    let remote = Mount::new(&dev, "there", &["--allow-other"]);
    set_acl(&remote.path("volume/file"), BOB, 4).unwrap();
    let now = rustix::fs::Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW };
    let times = rustix::fs::Timestamps { last_access: now, last_modification: now };
    let touch = || rustix::fs::utimensat(CWD, volume.path("file"), &times, rustix::fs::AtFlags::empty());
    assert_eq!(as_user(SHIFT + ANN, NONE, touch), Ok(()));
}

#[test]
fn rename_leaves_a_whiteout_in_every_mode() {
    let Some((dev, remote)) = mounted() else { return };
    for options in ["rw", "writeback"] {
        let mount = Mount::new(&dev, options, &["-o", options]);
        let path = |name| mount.path(options).join(name);
        fs::create_dir(mount.path(options)).unwrap();
        for name in ["old", "new"] {
            fs::write(path(name), name).unwrap();
        }
        let rename = |flags| renameat_with(CWD, path("old"), CWD, path("new"), RenameFlags::WHITEOUT | flags);
        assert_eq!(rename(RenameFlags::NOREPLACE), Err(Errno::EXIST));
        assert_eq!(rename(RenameFlags::empty()), Ok(()));
        for top in [mount.path(options), remote.path(options)] {
            let whiteout = fs::metadata(top.join("old")).unwrap();
            assert!(whiteout.file_type().is_char_device() && whiteout.rdev() == 0, "{whiteout:?}");
            assert_eq!(fs::read(top.join("new")).unwrap(), b"old");
        }
    }
}

#[test]
fn overlay_keeps_the_changes_of_an_ordinary_user() {
    let Some((dev, mount)) = shared("rw") else { return };
    let image = dev.create_local_dir("image");
    for name in ["edited", "renamed", "emptied"] {
        private_directory(&image.join(name), ANN);
    }
    // The temporary directory may not support ACLs.
    _ = set_acl(&image.join("edited/file"), 2, 4);
    chmod(&image.join("edited/file"), 0o600);
    fs::set_permissions(image.join("renamed/file"), PermissionsExt::from_mode(0o4755)).unwrap();
    let has_capability =
        setxattr(image.join("renamed/file"), "security.capability", &CAPABILITY, XattrFlags::empty()).is_ok();
    private_directory(&mount.path("upper"), ANN);
    fs::create_dir(mount.path("work")).unwrap();
    let overlay =
        |mount: &Mount| Detached::overlay([image.clone(), mount.path("upper"), mount.path("work")], &[]);
    let Some(merged) = overlay(&mount) else { return };
    as_user(ANN, NONE, || {
        File::options().append(true).open(merged.path("edited/file")).unwrap().write_all(b"s").unwrap();
        fs::rename(merged.path("renamed/file"), merged.path("renamed/other")).unwrap();
        fs::remove_dir_all(merged.path("emptied")).unwrap();
        fs::create_dir(merged.path("emptied")).unwrap();
    });
    drop(merged);

    let remote = Mount::new(&dev, "there", &["--allow-other"]);
    let merged = overlay(&remote).unwrap();
    let names = |name| {
        fs::read_dir(merged.path(name)).unwrap().map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>()
    };
    assert_eq!((names("renamed"), names("emptied")), (vec!["other".into()], vec![]));
    assert_eq!(fs::read(merged.path("edited/file")).unwrap(), b"texts");
    let renamed = merged.path("renamed/other");
    assert_eq!(fs::metadata(&renamed).unwrap().mode() & 0o7777, 0o4755);
    assert_eq!(getxattr(&renamed, "security.capability", &mut [0; 64]).is_ok(), has_capability);
    assert_eq!(
        (owner_of(&merged.path("edited/file")), mode(&merged.path("edited/file"))),
        ((ANN, ANN), 0o600)
    );
}

#[test]
fn calls_by_name_reach_the_file_that_another_client_has_just_put_there() {
    let Some((dev, mount)) = shared("entry_timeout=600,attr_timeout=600") else { return };
    dev.cairn_line("--user root mkdir /sticky").ok();
    dev.cairn_line("--user root chmod 1777 /sticky").ok();
    let file = mount.path("sticky/file");
    as_user(ANN, NONE, || fs::write(&file, b"old").unwrap());
    let replace = || {
        dev.put("/sticky/new", b"new");
        dev.cairn_line("--user root chown root /sticky/new").ok();
        dev.cairn_line("--user root mv --force /sticky/new /sticky/file").ok();
    };
    replace();
    as_user(ANN, NONE, || {
        assert_eq!(fs::remove_file(&file).unwrap_err().kind(), ErrorKind::PermissionDenied)
    });
    replace();
    fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
    assert_contains(&dev.cairn_line("ls -l /sticky").ok(), "-rw-------");
}
