//! The ID mappings of the FUSE mounts in a thread's mount namespace. Linux reveals them from 6.15 on.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::Mutex;

use libc::c_long;

use super::is_visible;
use super::privileges::IdMap;
use crate::locked;
use crate::owners::NOBODY;

const SYS_STATMOUNT: c_long = 457;
const SYS_LISTMOUNT: c_long = 458;
/// `LSMT_ROOT`, which selects all mounts of a namespace.
const ALL_MOUNTS: u64 = u64::MAX;
/// `STATMOUNT_SB_BASIC`, `STATMOUNT_MNT_UIDMAP` and `STATMOUNT_MNT_GIDMAP`.
const SUPERBLOCK_AND_MAPS: u64 = 0x1 | 0x2000 | 0x4000;
/// Offsets in `struct statmount`. A map has the number of its lines, and then their offset in the strings.
const MAGIC_AT: usize = 24;
const USER_MAP_AT: usize = 152;
const GROUP_MAP_AT: usize = 160;
const STRINGS_AT: usize = 512;
/// Enough for two maps with the maximum of 340 lines.
const STATUS_BYTES: usize = 32 << 10;
const FUSE_MAGIC: u64 = 0x6573_5546;
const MOUNTS_PER_CALL: usize = 512;
const MAX_CACHED_MOUNTS: usize = 100_000;

/// The uid and gid to which a mount maps [`NOBODY`], by the mount's id. Those ids are never reused, and the
/// mapping of an attached mount cannot change.
static MAPPED_NOBODY: Mutex<BTreeMap<u64, Option<(u32, u32)>>> = Mutex::new(BTreeMap::new());

/// Returns the uids and gids to which a thread's ID-mapped mounts map [`NOBODY`]. If a mount maps only one of
/// the two, the other is [`NOBODY`] itself.
pub(crate) fn nobody_in_mapped_mounts(thread: u32) -> Vec<(u32, u32)> {
    let Some(namespace) = mount_namespace(thread) else { return Vec::new() };
    let mounts = list_mounts(namespace);
    let mut cache = locked(&MAPPED_NOBODY);
    if cache.len() > MAX_CACHED_MOUNTS {
        cache.clear();
    }
    let mapped = |mount: u64| {
        if let Some(cached) = cache.get(&mount) {
            return *cached;
        }
        *cache.entry(mount).or_insert(mapped_nobody(&status_of(namespace, mount)?))
    };
    mounts.into_iter().filter_map(mapped).collect()
}

fn mount_namespace(thread: u32) -> Option<u64> {
    let namespace = is_visible(thread).then(|| File::open(format!("/proc/{thread}/ns/mnt")))?.ok()?;
    let mut id = 0_u64;
    // SAFETY: this request writes one 64-bit number.
    let result = unsafe { libc::ioctl(namespace.as_raw_fd(), libc::NS_GET_MNTNS_ID, &raw mut id) };
    (result == 0).then_some(id)
}

/// The layout of `struct mnt_id_req`.
#[repr(C)]
struct Request {
    size: u32,
    unused: u32,
    mount: u64,
    parameter: u64,
    namespace: u64,
}

impl Request {
    fn new(namespace: u64, mount: u64, parameter: u64) -> Request {
        Request { size: size_of::<Request>() as u32, unused: 0, mount, parameter, namespace }
    }
}

fn list_mounts(namespace: u64) -> Vec<u64> {
    let mut mounts = Vec::new();
    loop {
        let request = Request::new(namespace, ALL_MOUNTS, mounts.last().copied().unwrap_or(0));
        let mut page = [0_u64; MOUNTS_PER_CALL];
        // SAFETY: the kernel writes at most as many ids as the array holds.
        let result =
            unsafe { libc::syscall(SYS_LISTMOUNT, &raw const request, page.as_mut_ptr(), page.len(), 0) };
        let count = usize::try_from(result).unwrap_or(0);
        mounts.extend_from_slice(&page[..count]);
        if count < MOUNTS_PER_CALL {
            return mounts;
        }
    }
}

/// Returns a `struct statmount` and its strings.
fn status_of(namespace: u64, mount: u64) -> Option<Vec<u8>> {
    let request = Request::new(namespace, mount, SUPERBLOCK_AND_MAPS);
    let mut status = vec![0_u8; STATUS_BYTES];
    // SAFETY: the kernel writes at most as many bytes as the buffer holds.
    let result =
        unsafe { libc::syscall(SYS_STATMOUNT, &raw const request, status.as_mut_ptr(), status.len(), 0) };
    (result == 0).then_some(status)
}

fn mapped_nobody(status: &[u8]) -> Option<(u32, u32)> {
    if u64::from_ne_bytes(*status.get(MAGIC_AT..)?.first_chunk()?) != FUSE_MAGIC {
        return None;
    }
    let number = |at: usize| Some(u32::from_ne_bytes(*status.get(at..)?.first_chunk()?) as usize);
    let mapped = |at: usize| {
        let lines = status.get(STRINGS_AT + number(at + 4)?..)?.split(|byte| *byte == 0).take(number(at)?);
        lines
            .filter_map(|line| str::from_utf8(line).ok())
            .find_map(|line| IdMap::parse(line).to_outer(NOBODY))
    };
    let (uid, gid) = (mapped(USER_MAP_AT), mapped(GROUP_MAP_AT));
    uid.or(gid).map(|_| (uid.unwrap_or(NOBODY), gid.unwrap_or(NOBODY)))
}
