//! Reads from `/proc` what a FUSE request does not say about the calling thread: its credentials and pending
//! signals.

mod id_mappings;
mod mounts;
mod privileges;

use std::fs::File;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;

pub(crate) use id_mappings::nobody_in_mapped_mounts;
pub(crate) use mounts::{may_map_ids, sees_only_overlays_of_the_host};
pub(crate) use privileges::Privileges;

/// Signals whose default action does not terminate the process.
const NON_FATAL_SIGNALS: [i32; 8] = [
    libc::SIGCHLD,
    libc::SIGCONT,
    libc::SIGURG,
    libc::SIGWINCH,
    libc::SIGSTOP,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
];

/// The bit of a thread's flags that says that a signal has killed it (`PF_SIGNALED`).
const KILLED_FLAG: u64 = 0x400;
/// The inode number of the PID namespace that contains all others (`PROC_PID_INIT_INO`).
const INITIAL_PID_NAMESPACE: u64 = 0xefff_fffc;

/// Returns whether `/proc` describes the thread. The kernel reports 0 for a thread outside this process's PID
/// namespace, and `/proc` may belong to another namespace.
pub(crate) fn is_visible(thread: u32) -> bool {
    static IS_OWN_PROC: LazyLock<bool> = LazyLock::new(|| {
        std::fs::read_link("/proc/self").is_ok_and(|id| id.as_os_str() == &*std::process::id().to_string())
    });
    thread != 0 && *IS_OWN_PROC
}

/// Returns `None` if the thread is not visible from this process.
fn read(thread: u32, file: &str) -> Option<String> {
    let bytes = is_visible(thread).then(|| std::fs::read(format!("/proc/{thread}/{file}")))?.ok()?;
    // A program's name need not be valid UTF-8.
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

/// Returns whether every thread of this machine is visible.
pub(crate) fn sees_all_threads() -> bool {
    is_visible(std::process::id())
        && std::fs::metadata("/proc/self/ns/pid")
            .is_ok_and(|namespace| namespace.ino() == INITIAL_PID_NAMESPACE)
}

/// Returns how a file's owner and group appear to a thread, assuming that an ID-mapped mount follows its user
/// namespace. Returns `None` if they could appear as any: a nested namespace hides its parent's mapping.
pub(crate) fn mapped_owner(thread: u32, owner: (u32, u32)) -> Option<(u32, u32)> {
    let Some(privileges) = Privileges::of(thread).filter(Privileges::is_confined) else { return Some(owner) };
    privileges.mapped(owner).or_else(|| is_in_child_namespace(thread)?.then_some(owner))
}

/// Returns whether the parent of a thread's user namespace is the one of this process.
fn is_in_child_namespace(thread: u32) -> Option<bool> {
    let namespace = File::open(format!("/proc/{thread}/ns/user")).ok()?;
    // SAFETY: this request takes no argument.
    let parent = unsafe { libc::ioctl(namespace.as_raw_fd(), libc::NS_GET_PARENT) };
    // SAFETY: the descriptor is new, and has no other owner.
    let parent = (parent >= 0).then(|| unsafe { File::from_raw_fd(parent) })?;
    Some(parent.metadata().ok()?.ino() == std::fs::metadata("/proc/self/ns/user").ok()?.ino())
}

/// The ids with which a thread accesses files.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Credentials {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The supplementary groups, if the thread is visible.
    pub(crate) groups: Option<Vec<u32>>,
}

impl Credentials {
    /// Completes the uid and gid of a request. The kernel omits even those if the mount supports ID mappings.
    pub(crate) fn of(ids: Option<(u32, u32)>, thread: u32) -> Option<Credentials> {
        // Root only needs its primary group.
        if let Some((0, gid)) = ids {
            return Some(Credentials { uid: 0, gid, groups: Some(Vec::new()) });
        }
        Credentials::from_status(ids, &read(thread, "status").unwrap_or_default())
    }

    fn from_status(ids: Option<(u32, u32)>, status: &str) -> Option<Credentials> {
        let numbers = |name| -> Option<Vec<u32>> {
            field(status, name)?.split_whitespace().map(|id| id.parse().ok()).collect()
        };
        // File servers change only the fourth id, the one for file systems.
        let file_system_id = |name| numbers(name)?.get(3).copied();
        let (uid, gid) = ids.or_else(|| file_system_id("Uid").zip(file_system_id("Gid")))?;
        Some(Credentials { uid, gid, groups: if uid == 0 { Some(Vec::new()) } else { numbers("Groups") } })
    }

    pub(crate) fn is_in_group(&self, gid: u32) -> bool {
        self.gid == gid || self.groups.as_ref().is_some_and(|groups| groups.contains(&gid))
    }
}

/// Returns whether a thread belongs to the kernel, as those of its NFS server do. Such a thread has no memory
/// of its own.
pub(crate) fn is_kernel_thread(thread: u32) -> bool {
    read(thread, "status").is_some_and(|status| field(&status, "VmSize").is_none())
}

/// Returns whether a thread has a fatal signal pending, or is exiting because of one.
pub(crate) fn is_dying(thread: u32) -> bool {
    let Some(status) = read(thread, "status") else { return false };
    // Reading `stat` blocks until an `exec` has closed its files, which may need this mount. An exiting
    // thread releases its memory first.
    let is_exiting = field(&status, "VmSize").is_none();
    let was_killed =
        || read(thread, "stat").and_then(|stat| flags(&stat)).is_some_and(|flags| flags & KILLED_FLAG != 0);
    has_deadly_signal(&status) || is_exiting && was_killed()
}

fn flags(stat: &str) -> Option<u64> {
    // The program's name precedes the numbers, and may contain any character.
    stat.rsplit_once(')')?.1.split_whitespace().nth(6)?.parse().ok()
}

fn has_deadly_signal(status: &str) -> bool {
    let signal_mask =
        |name| field(status, name).and_then(|bits| u128::from_str_radix(bits, 16).ok()).unwrap_or(0);
    let harmless = NON_FATAL_SIGNALS.iter().fold(0, |all, signal| all | 1 << (signal - 1));
    (signal_mask("SigPnd") | signal_mask("ShdPnd"))
        & !(signal_mask("SigBlk") | signal_mask("SigIgn") | signal_mask("SigCgt") | harmless)
        != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_the_request_take_precedence_over_those_for_file_systems() {
        let status = "Uid:\t1\t2\t3\t4\nGid:\t5\t6\t7\t8\nGroups:\t9 10 \n";
        let groups = Some(vec![9, 10]);
        let of = Credentials::from_status;
        assert_eq!(of(None, status), Some(Credentials { uid: 4, gid: 8, groups: groups.clone() }));
        assert_eq!(of(Some((11, 12)), status), Some(Credentials { uid: 11, gid: 12, groups }));
        assert_eq!(of(Some((11, 12)), ""), Some(Credentials { uid: 11, gid: 12, groups: None }));
        assert_eq!(of(None, ""), None);
    }

    #[test]
    fn only_unhandled_terminating_signals_are_fatal() {
        let is_deadly = |pending: i32, handled: i32| {
            let pending = 1_u64 << (pending - 1);
            let handled = 1_u64 << (handled - 1);
            has_deadly_signal(&format!("SigPnd:\t0\nShdPnd:\t{pending:016x}\nSigCgt:\t{handled:016x}\n"))
        };
        assert!(is_deadly(libc::SIGKILL, libc::SIGALRM) && is_deadly(libc::SIGQUIT, libc::SIGALRM));
        assert!(!is_deadly(libc::SIGALRM, libc::SIGALRM) && !is_deadly(libc::SIGTSTP, libc::SIGALRM));
        assert_eq!(flags("7 (a) b) R 1 7 7 0 -1 4195340 9"), Some(0x40040c));
        assert!(!is_dying(std::process::id()) && !is_dying(0));
    }
}
