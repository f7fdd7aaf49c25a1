//! Follows a file system down to its disks, through the block devices in sysfs.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use linux_raw_sys::ioctl::BTRFS_IOC_FS_INFO;
use rustix::fs::{major, minor};

use super::fscrypt::ioctl;
use crate::directory::{BTRFS, file_system_type};

/// Stacks of devices are a few levels deep, and have no cycles.
const MAX_DEPTH: u32 = 16;

/// Returns whether every path from a file or block device to a disk crosses a LUKS mapping. Anything unknown
/// counts as plain.
pub fn is_on_luks(file: &File) -> bool {
    let devices = devices_of(file);
    let is_covered = |device: &PathBuf| crosses_luks(device, MAX_DEPTH) && !has_external_journal(device);
    !devices.is_empty() && devices.iter().all(is_covered)
}

/// Returns whether the file system on a device keeps names or data on another one, which sysfs does not show.
fn has_external_journal(device: &Path) -> bool {
    let name = device.file_name().unwrap_or_default().to_string_lossy();
    let task = fs::read_to_string(format!("/sys/fs/ext4/{name}/journal_task"));
    if task.is_ok_and(|task| task.trim() != "<none>") {
        // An internal journal is named after its device and inode.
        let mut journals = fs::read_dir("/proc/fs/jbd2").into_iter().flatten().flatten();
        return !journals
            .any(|journal| journal.file_name().to_string_lossy().starts_with(&format!("{name}-")));
    }
    let number = fs::read_to_string(device.join("dev")).unwrap_or_default();
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    has_xfs_side_device(&String::from_utf8_lossy(&mounts), number.trim())
}

fn has_xfs_side_device(mountinfo: &str, device_number: &str) -> bool {
    let mounts = mountinfo.lines().filter(|line| line.split(' ').nth(2) == Some(device_number));
    let mut options =
        mounts.filter_map(|line| line.rsplit(' ').next()).flat_map(|options| options.split(','));
    options.any(|option| option.starts_with("logdev=") || option.starts_with("rtdev="))
}

/// Returns whether a stolen disk of `data` would also reveal `file`.
pub(super) fn shares_a_disk(file: &File, data: &File) -> bool {
    let disks_of = |file| devices_of(file).iter().flat_map(|device| disks(device, MAX_DEPTH)).collect();
    let own_disks: BTreeSet<PathBuf> = disks_of(file);
    let device = |file: &File| file.metadata().ok().map(|metadata| metadata.dev());
    device(file) == device(data) || !own_disks.is_disjoint(&disks_of(data))
}

/// Returns the sysfs directories of the block devices that hold a file.
fn devices_of(file: &File) -> Vec<PathBuf> {
    let Ok(metadata) = file.metadata() else { return Vec::new() };
    let is_device = metadata.file_type().is_block_device();
    if !is_device && file_system_type(file.as_fd()) == Some(BTRFS) {
        return btrfs_id(file)
            .map_or_else(Vec::new, |id| links_in(&Path::new("/sys/fs/btrfs").join(id).join("devices")));
    }
    let device = if is_device { metadata.rdev() } else { metadata.dev() };
    fs::canonicalize(format!("/sys/dev/block/{}:{}", major(device), minor(device))).into_iter().collect()
}

/// Returns the UUID of a btrfs file system, which can span several devices and has no device number.
fn btrfs_id(file: &File) -> Option<String> {
    // `struct btrfs_ioctl_fs_info_args` has 1 KiB, with the UUID after two 64-bit counts.
    let mut info = [0_u8; 1024];
    // SAFETY: that is the argument of this request.
    unsafe { ioctl(file.as_fd(), BTRFS_IOC_FS_INFO, &mut info) }.ok()?;
    let hex = format!("{:032x}", u128::from_be_bytes(info[16..32].try_into().ok()?));
    Some([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
}

/// Returns the targets of the links in a directory. One that can't be resolved is returned as it is, and so
/// counts as a plain disk.
fn links_in(directory: &Path) -> Vec<PathBuf> {
    let links = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    links.map(|link| fs::canonicalize(&link).unwrap_or(link)).collect()
}

/// Returns the devices that a device is built on.
fn below(device: &Path) -> Vec<PathBuf> {
    match device.parent() {
        Some(disk) if device.join("partition").exists() => vec![disk.to_owned()],
        _ => links_in(&device.join("slaves")),
    }
}

fn crosses_luks(device: &Path, depth: u32) -> bool {
    // cryptsetup begins the UUID of a mapping with its type.
    let uuid = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    if ["CRYPT-LUKS1-", "CRYPT-LUKS2-"].iter().any(|prefix| uuid.starts_with(prefix)) {
        return true;
    }
    let lower = below(device);
    depth > 0 && !lower.is_empty() && lower.iter().all(|device| crosses_luks(device, depth - 1))
}

fn disks(device: &Path, depth: u32) -> Vec<PathBuf> {
    let lower = below(device);
    if depth == 0 || lower.is_empty() {
        return vec![device.to_owned()];
    }
    lower.iter().flat_map(|device| disks(device, depth - 1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_log_is_attributed_to_its_own_file_system() {
        let mounts = "30 1 254:0 / /a rw - xfs /dev/mapper/a rw,inode64,logdev=/dev/sdc,noquota\n\
            31 1 254:1 / /logdev=b rw - xfs /dev/mapper/b rw,inode64,noquota\n";
        assert!(has_xfs_side_device(mounts, "254:0") && !has_xfs_side_device(mounts, "254:1"));
    }

    #[test]
    fn device_is_on_luks_only_if_every_path_to_a_disk_crosses_a_mapping() {
        let sysfs = tempfile::tempdir().unwrap();
        let root = sysfs.path().canonicalize().unwrap();
        for partition in ["sda/sda1", "sda/sda2", "crypt-b/crypt-b1"] {
            fs::create_dir_all(root.join(partition)).unwrap();
            fs::write(root.join(partition).join("partition"), "1\n").unwrap();
        }
        fs::create_dir(root.join("sdb")).unwrap();
        for (name, uuid, lower, expected) in [
            ("crypt-a", "CRYPT-LUKS2-0a-crypt-a", &["sda/sda1"][..], true),
            ("crypt-b", "CRYPT-LUKS1-0b-crypt-b", &["sdb"], true),
            ("integrity", "CRYPT-INTEGRITY-0c", &["sdb"], false),
            ("volume", "LVM-a", &["crypt-a", "crypt-b/crypt-b1"], true),
            ("half-mirror", "LVM-b", &["crypt-a", "sda/sda2"], false),
            ("dangling", "LVM-c", &["crypt-a", "gone"], false),
            ("cycle", "LVM-d", &["cycle"], false),
        ] {
            let device = root.join(name);
            fs::create_dir_all(device.join("dm")).unwrap();
            fs::create_dir(device.join("slaves")).unwrap();
            fs::write(device.join("dm/uuid"), uuid).unwrap();
            for (number, lower) in lower.iter().enumerate() {
                std::os::unix::fs::symlink(root.join(lower), device.join(format!("slaves/{number}")))
                    .unwrap();
            }
            assert_eq!(crosses_luks(&device, MAX_DEPTH), expected, "{name}");
        }
        assert!(!crosses_luks(&root.join("sda/sda1"), MAX_DEPTH));
        assert_eq!(disks(&root.join("half-mirror"), MAX_DEPTH), [root.join("sda"), root.join("sda")]);
    }
}
