//! Mounting and remounting through mount(8).

use super::*;

/// Runs a script in a mount namespace that has the helper, with `$at` in the fstab `$fstab`. `show` prints
/// the mount's type and flags.
fn with_fstab_line(dev: &Dev, options: &str, script: &str) -> String {
    with_fstab_line_for(dev, "/", options, script)
}

pub(super) fn with_fstab_line_for(dev: &Dev, path: &str, options: &str, script: &str) -> String {
    let mount_point = dev.create_local_dir(&format!("at-{options}"));
    let helpers = dev.create_local_dir(&format!("sbin-{options}"));
    symlink(CAIRN, helpers.join("mount.cairn")).unwrap();
    symlink(CAIRN, helpers.join("mount.fuse.cairn")).unwrap();
    let line = format!("{}:{path} {} cairn {options} 0 0\n", dev.master(), mount_point.display());
    let fstab = dev.write_local(&format!("fstab-{options}"), line.as_bytes());
    let prelude = r#"at=$1 fstab=$2 cairn=$4
        mount --bind "$3" /sbin
        trap 'umount --lazy "$at"' EXIT
        show() { findmnt -rno FSTYPE,VFS-OPTIONS "$at" | sed s/,relatime//; }"#;
    let script = format!("{DETACH_COPIED_MOUNTS}\n{prelude}\n{script}");
    let places = [mount_point.to_str().unwrap(), &fstab, helpers.to_str().unwrap(), CAIRN];
    dev.run("unshare", &[&["--mount", "sh", "-ec", &script, "sh"][..], &places].concat()).ok()
}

#[test]
fn set_id_bits_and_devices_take_effect_only_if_the_line_or_the_command_names_them() {
    let Some(dev) = dev_if_mountable() else { return };
    for (line, command, expected) in [
        ("defaults", "", "rw,nosuid,nodev"),
        ("suid,dev", "", "rw"),
        ("user=root", "", "rw,nosuid,nodev"),
        ("user=root,suid", "", "rw,nodev"),
        ("dev", "-o suid,nodev", "rw,nodev"),
        ("suid,nosuid", "", "rw,nosuid,nodev"),
    ] {
        let shown = with_fstab_line(&dev, line, &format!(r#"mount -T "$fstab" {command} "$at"; show"#));
        assert_eq!(shown.trim(), format!("fuse.cairn {expected}"), "{line} {command}");
    }
}

#[test]
fn remount_stores_changes_keeps_other_flags_and_rejects_other_changes() {
    let Some(dev) = dev_if_mountable() else { return };
    let script = r#"
        mount -T "$fstab" "$at"
        mkdir "$at/d"; echo text > "$at/d/file"
        mount -T "$fstab" -o remount,ro "$at"; show
        touch "$at/d/other" 2>&1 | grep -o 'Read-only file system'
        mount -o remount,rw,suid "$at"; show
        mount -o remount,ro "$at" 3>> "$at/d/file" 2>&1 | grep -o 'open for writing'
        mount -o remount,ro,trash "$at" 2>&1 | grep -o 'o trash: a remount can change only'
        "$cairn" mount -o remount,noexec "$at"; show"#;
    let expected = [
        "fuse.cairn ro,nosuid",
        "Read-only file system",
        "fuse.cairn rw",
        "open for writing",
        "o trash: a remount can change only",
        "fuse.cairn rw,noexec",
    ];
    let shown = with_fstab_line(&dev, "writeback,dev,allow_other,timeout=50,_netdev", script);
    assert_eq!(shown.lines().collect::<Vec<_>>(), expected);
    dev.assert_has("/d/file", b"text\n");
}
