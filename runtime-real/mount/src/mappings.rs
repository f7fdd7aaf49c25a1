//! Finds out from `/proc` whether a process has mapped a file, which FUSE does not report.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use crate::process;

/// `struct procmap_query` of `<linux/fs.h>`.
#[repr(C)]
#[derive(Default)]
struct Query {
    size: u64,
    flags: u64,
    address: u64,
    start: u64,
    end: u64,
    area: [u64; 3],
    inode: u64,
    major: u32,
    minor: u32,
    buffers: [u64; 3],
}

const PROCMAP_QUERY: rustix::ioctl::Opcode = rustix::ioctl::opcode::read_write::<Query>(b'f', 17);
/// Selects the next area that is writable, shared and backed by a file.
const NEXT_WRITABLE_SHARED_FILE: u64 = 0x02 | 0x08 | 0x10 | 0x20;

/// Returns whether a thread's process has a writable shared mapping of an inode, or `None` if that cannot be
/// read. `device` is the mount's number as the mount table shows it. This blocks while the process changes
/// its mappings.
pub(crate) fn has_mapping(thread: u32, device: Option<&str>, inode: u64) -> Option<bool> {
    let maps = process::is_visible(thread).then(|| File::open(format!("/proc/{thread}/maps")))?.ok()?;
    let devices = query(&maps, inode).or_else(|_| scan(&maps, inode)).ok()?;
    Some(devices.iter().any(|found| device.is_none_or(|device| device == found) || is_overlay(thread, found)))
}

/// An overlay shows the inode numbers of its layers under its own device number.
fn is_overlay(thread: u32, device: &str) -> bool {
    let table = std::fs::read(format!("/proc/{thread}/mountinfo")).unwrap_or_default();
    let is_match = |line: &str| line.split(' ').nth(2) == Some(device) && line.contains(" - overlay ");
    String::from_utf8_lossy(&table).lines().any(is_match)
}

/// Returns the devices of the mappings with this inode number. It needs Linux 6.11, and takes a fraction of
/// the time of a scan.
fn query(maps: &File, inode: u64) -> io::Result<BTreeSet<String>> {
    let mut devices = BTreeSet::new();
    let mut address = 0;
    loop {
        let mut query = Query {
            size: size_of::<Query>() as u64,
            flags: NEXT_WRITABLE_SHARED_FILE,
            address,
            ..Query::default()
        };
        // SAFETY: the argument has the layout that the request expects, and its pointers to further buffers
        // are null.
        if unsafe { libc::ioctl(maps.as_raw_fd(), PROCMAP_QUERY as _, &mut query) } != 0 {
            let error = io::Error::last_os_error();
            return if error.kind() == io::ErrorKind::NotFound { Ok(devices) } else { Err(error) };
        }
        if query.inode == inode {
            devices.insert(format!("{}:{}", query.major, query.minor));
        }
        address = query.end;
    }
}

fn scan(mut maps: &File, inode: u64) -> io::Result<BTreeSet<String>> {
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut maps, &mut bytes)?;
    let device_of = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        fields.nth(1).filter(|mode| mode.contains('w') && mode.ends_with('s'))?;
        let (major, minor) = fields.nth(1)?.split_once(':')?;
        fields.next().filter(|number| number.parse() == Ok(inode))?;
        Some(format!("{}:{}", u32::from_str_radix(major, 16).ok()?, u32::from_str_radix(minor, 16).ok()?))
    };
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(device_of).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn only_a_writable_shared_mapping_counts() {
        let file = File::from(rustix::fs::memfd_create("mapped", rustix::fs::MemfdFlags::CLOEXEC).unwrap());
        let status = file.metadata().unwrap();
        let inode = status.ino();
        let device = format!("{}:{}", libc::major(status.dev()), libc::minor(status.dev()));
        for (access, sharing, counts) in [
            (libc::PROT_READ, libc::MAP_SHARED, false),
            (libc::PROT_WRITE, libc::MAP_PRIVATE, false),
            (libc::PROT_WRITE, libc::MAP_SHARED, true),
        ] {
            // SAFETY: the kernel chooses an unused address, which is never accessed.
            let address =
                unsafe { libc::mmap(std::ptr::null_mut(), 1, access, sharing, file.as_raw_fd(), 0) };
            assert_ne!(address, libc::MAP_FAILED);
            assert_eq!(has_mapping(std::process::id(), Some(&device), inode), Some(counts));
            assert_eq!(
                scan(&File::open("/proc/self/maps").unwrap(), inode).unwrap().contains(&device),
                counts
            );
        }
        assert_eq!(has_mapping(std::process::id(), Some("9:9"), inode), Some(false));
        assert_eq!(has_mapping(0, None, inode), None);
    }
}
