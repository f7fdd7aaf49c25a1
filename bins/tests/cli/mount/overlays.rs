//! Overlays whose layers are on a mount behave as those on a local disk.

use std::os::unix::fs::{PermissionsExt, chown, fchown};
use std::os::unix::process::CommandExt;

use rustix::fs::{CWD, RenameFlags, XattrFlags, getxattr, listxattr, renameat_with, setxattr};

use super::containers::{ANN, BOB, CAPABILITY, Detached, NONE, owner_of, set_acl, shared};
use super::*;

const TRUSTED: &str = "trusted.label";

type Call = fn(&Path) -> io::Result<()>;

/// Each of these copies the file up.
const CALLS: [(&str, Call); 8] = [
    ("open", |path| File::options().write(true).open(path).map(drop)),
    ("append", |path| File::options().append(true).open(path)?.write_all(b"s")),
    ("truncate", |path| File::options().write(true).open(path)?.set_len(2)),
    ("fchmod", |path| File::open(path)?.set_permissions(PermissionsExt::from_mode(0o4770))),
    ("fchown", |path| fchown(File::open(path)?, None, Some(ANN))),
    ("link", |path| fs::hard_link(path, path.with_extension("new"))),
    ("exchange", |path| {
        Ok(renameat_with(CWD, path, CWD, path.with_extension("other"), RenameFlags::EXCHANGE)?)
    }),
    ("read", |path| {
        let mut reader = File::open(path)?;
        File::options().write(true).open(path)?;
        reader.read_exact(&mut [0; 4])
    }),
];

/// Creates a program with privileges, a second name, a `trusted` attribute and a hole at its end.
fn program(path: &Path, owner: u32) {
    let mut file = File::create(path).unwrap();
    file.write_all(b"text").unwrap();
    file.set_len(1 << 22).unwrap();
    chown(path, Some(owner), Some(ANN)).unwrap();
    chmod(path, 0o6775);
    setxattr(path, TRUSTED, b"kept", XattrFlags::empty()).unwrap();
    setxattr(path, "security.capability", &CAPABILITY, XattrFlags::empty()).unwrap();
    fs::hard_link(path, format!("{}-link", path.display())).unwrap();
}

fn layers(top: &Path) -> [PathBuf; 3] {
    let layers = ["lower", "upper", "work"].map(|name| top.join(name));
    for layer in &layers {
        fs::create_dir_all(layer).unwrap();
        chmod(layer, 0o777);
    }
    layers
}

fn stores_trusted_attributes(directory: &Path) -> bool {
    let is_stored = setxattr(directory, TRUSTED, b"", XattrFlags::empty()).is_ok();
    if !is_stored {
        skip_test("the local disk lacks trusted attributes");
    }
    is_stored
}

fn compare(mount_options: &str, overlay_options: &[(&str, &str)]) {
    let Some((dev, mount)) = shared(mount_options) else { return };
    let local = dev.create_local_dir("local");
    if !stores_trusted_attributes(&local) {
        return;
    }
    let outcomes = |top: &Path| {
        let layers = layers(top);
        let cases = || {
            CALLS
                .iter()
                .flat_map(|(name, call)| [ANN, BOB].map(|owner| (format!("{name}-{owner}"), owner, call)))
        };
        for (name, owner, _) in cases() {
            program(&layers[0].join(name), owner);
        }
        for owner in [ANN, BOB] {
            program(&layers[0].join(format!("exchange-{owner}.other")), owner);
        }
        let merged = Detached::overlay(layers, overlay_options)?;
        let outcomes = cases().map(|(name, _, call)| {
            let path = merged.path(&name);
            let error = as_user(ANN, NONE, || call(&path).err().map(|error| error.to_string()));
            let after = fs::metadata(&path).unwrap();
            let xattrs =
                [TRUSTED, "security.capability"].map(|name| getxattr(&path, name, &mut [0; 64]).is_ok());
            format!("{name}: {error:?} {:o} {} {:?} {xattrs:?}", after.mode(), after.len(), owner_of(&path))
        });
        Some(outcomes.collect::<Vec<_>>())
    };
    let Some((expected, actual)) = outcomes(&local).zip(outcomes(&mount.mount_point)) else { return };
    let differences: Vec<_> =
        actual.iter().zip(&expected).filter(|(actual, expected)| actual != expected).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn copy_up_matches_a_local_disk_if_requests_name_the_overlays_creator() {
    compare("noidmap,suid,actimeo=3600", &[]);
}

#[test]
fn copy_up_matches_a_local_disk_if_requests_name_no_user() {
    compare("idmap,suid,actimeo=3600", &[]);
}

#[test]
fn copy_up_of_metadata_matches_a_local_disk() {
    compare("idmap,suid,actimeo=3600", &[("metacopy", "on")]);
}

#[test]
fn copy_up_into_an_index_matches_a_local_disk() {
    compare("idmap,suid,actimeo=3600", &[("index", "on")]);
}

#[test]
fn mode_of_a_new_acl_applies_at_once() {
    let Some((_dev, mount)) = shared("actimeo=3600") else { return };
    let Some(merged) = Detached::overlay(layers(&mount.mount_point), &[]) else { return };
    for path in [mount.path("direct"), merged.path("file")] {
        let file = File::create(&path).unwrap();
        chmod(&path, 0o644);
        // After a write beyond a gap, the mount drops cached pages when it next reports the attributes.
        file.write_all_at(b"text", 4096).unwrap();
        set_acl(&path, ANN, 6).unwrap();
        assert!(as_user(ANN, NONE, || File::options().write(true).open(&path).is_ok()), "{path:?}");
        assert_eq!(errno_of(as_user(BOB, NONE, || File::open(&path))), Errno::ACCESS, "{path:?}");
    }
}

#[test]
fn new_overlay_sees_the_modes_of_recent_acls() {
    let Some((_dev, mount)) = shared("actimeo=3600") else { return };
    let layers = layers(&mount.mount_point);
    fs::write(mount.path("lower/file"), b"text").unwrap();
    fs::create_dir(mount.path("lower/directory")).unwrap();
    for name in ["file", "directory"] {
        chmod(&layers[0].join(name), 0o755);
        set_acl(&layers[0].join(name), ANN, 6).unwrap();
    }
    let Some(merged) = Detached::overlay(layers, &[]) else { return };
    for name in ["directory", "file"] {
        assert_eq!(errno_of(as_user(BOB, NONE, || File::open(merged.path(name)))), Errno::ACCESS, "{name}");
    }
}

#[test]
fn ordinary_user_sees_no_trusted_name_in_an_overlay_or_its_layer() {
    let Some((_dev, mount)) = shared("idmap") else { return };
    let layers = layers(&mount.mount_point);
    program(&mount.path("lower/file"), ANN);
    let Some(merged) = Detached::overlay(layers, &[]) else { return };
    for path in [mount.path("lower/file"), merged.path("file")] {
        let mut names = [0; 256];
        let length = as_user(ANN, NONE, || listxattr(&path, &mut names).unwrap());
        assert_eq!(&names[..length], b"security.capability\0");
    }
}

#[test]
fn overlay_of_a_user_namespace_copies_up_set_id_bits_and_skips_trusted_attributes() {
    let Some((dev, mount)) = shared("idmap") else { return };
    let local = dev.create_local_dir("local");
    if !stores_trusted_attributes(&local) {
        return;
    }
    let copied_mode = |top: &Path| {
        let layers = layers(top);
        program(&top.join("lower/file"), ANN);
        for layer in layers {
            chown(layer, Some(ANN), Some(ANN)).unwrap();
        }
        fs::create_dir(top.join("merged")).unwrap();
        let script = "mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work,userxattr merged && mv merged/file merged/new";
        let mut container = command("/usr/bin/unshare", dev.home());
        container.args(["-Urm", "/bin/sh", "-c", script]).env("PATH", "/usr/bin:/bin").current_dir(top);
        let _ = container.uid(ANN).gid(ANN).status();
        fs::metadata(top.join("upper/new")).ok().map(|copy| copy.mode() & 0o7777)
    };
    if copied_mode(&local) != Some(0o6775) {
        return skip_test("a user namespace cannot mount an overlay here");
    }
    assert_eq!(copied_mode(&mount.mount_point), Some(0o6775));
}

#[test]
fn chown_of_an_unnamed_file_clears_its_set_id_bits() {
    let Some((_dev, mount)) = shared("rw") else { return };
    let flags = OFlags::TMPFILE.bits() as i32;
    let file = File::options().write(true).custom_flags(flags).mode(0o4700).open(&mount.mount_point).unwrap();
    fchown(&file, Some(ANN), Some(ANN)).unwrap();
    assert_eq!(file.metadata().unwrap().mode() & 0o7777, 0o700);
}

#[test]
fn set_group_id_bit_depends_on_the_groups_of_the_caller() {
    let Some((_dev, mount)) = shared("rw") else { return };
    let layers = layers(&mount.mount_point);
    for (name, group) in [("member", ANN), ("outsider", BOB)] {
        let path = layers[0].join(name);
        fs::write(&path, b"").unwrap();
        chown(&path, Some(ANN), Some(group)).unwrap();
        chmod(&path, 0o2644);
    }
    let Some(merged) = Detached::overlay(layers, &[]) else { return };
    as_user(ANN, NONE, || {
        chown(merged.path("member"), None, Some(ANN)).unwrap();
        set_acl(&merged.path("outsider"), BOB, 6).unwrap();
    });
    let modes = ["member", "outsider"].map(|name| fs::metadata(merged.path(name)).unwrap().mode() & 0o7777);
    assert_eq!(modes, [0o2644, 0o660]);
}

#[test]
fn copy_stays_usable_on_a_host_that_has_not_seen_its_origin() {
    let Some((dev, mount)) = shared("rw") else { return };
    let first = layers(&mount.mount_point);
    fs::write(mount.path("lower/file"), b"old").unwrap();
    let Some(merged) = Detached::overlay(first, &[]) else { return };
    fs::write(merged.path("file"), b"new").unwrap();
    drop(merged);
    let remote = Mount::new(&dev, "there", &["--allow-other"]);
    let merged = Detached::overlay(layers(&remote.mount_point), &[]).unwrap();
    // Only the second call revalidates the origin.
    assert_eq!([(); 2].map(|()| fs::read(merged.path("file")).unwrap()), [b"new"; 2]);
}

#[test]
fn unnamed_file_stays_usable_under_its_new_name() {
    let Some((_dev, mount)) = shared("actimeo=0") else { return };
    let Some(merged) = Detached::overlay(layers(&mount.mount_point), &[]) else { return };
    let opened =
        File::options().write(true).custom_flags(OFlags::TMPFILE.bits() as i32).open(merged.path(""));
    // Overlays support this from Linux 6.10.
    let Ok(file) = opened else { return assert_eq!(errno_of(opened), Errno::OPNOTSUPP) };
    rustix::fs::linkat(&file, "", CWD, merged.path("file"), rustix::fs::AtFlags::EMPTY_PATH).unwrap();
    assert_eq!([(); 2].map(|()| fs::read(merged.path("file")).unwrap()), [b""; 2]);
}
