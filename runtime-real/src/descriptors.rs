//! Raises the process's file descriptor limit and divides it up.
//!
//! Shells and service managers set a soft limit of 1,024, which a process can raise. Half of the limit goes
//! to connections and a quarter to cached open files. The rest is left for everything else, so that a disk
//! operation can always get a descriptor.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The highest limit to request. Some systems allow a billion, and child processes may iterate over all of
/// them.
const MAX_LIMIT: u64 = 1 << 20;
/// The minimum share. A smaller file cache or connection limit would be useless.
const MIN_SHARE: usize = 8;

static LIMIT: OnceLock<usize> = OnceLock::new();
/// The numbers of data directories and listening daemons in this process, which split their budget equally.
static DIRECTORIES: AtomicUsize = AtomicUsize::new(0);
static LISTENERS: AtomicUsize = AtomicUsize::new(0);

/// An equal share of a descriptor budget, held until dropped.
#[derive(Debug)]
pub(crate) struct Share {
    users: &'static AtomicUsize,
    /// The budget of all holders together is the limit divided by this.
    divisor: usize,
}

impl Share {
    /// Takes a data directory's share, for cached open files.
    pub(crate) fn of_directory() -> Share {
        Share::new(&DIRECTORIES, 4)
    }

    /// Takes a listening daemon's share, for accepted connections.
    pub(crate) fn of_listener() -> Share {
        Share::new(&LISTENERS, 2)
    }

    fn new(users: &'static AtomicUsize, divisor: usize) -> Share {
        users.fetch_add(1, Ordering::Relaxed);
        Share { users, divisor }
    }

    /// Returns the current number of descriptors in this share.
    pub(crate) fn size(&self) -> usize {
        (limit() / self.divisor / self.users.load(Ordering::Relaxed).max(1)).max(MIN_SHARE)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.users.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the process's descriptor limit. The first call raises it as far as permitted.
pub(crate) fn limit() -> usize {
    *LIMIT.get_or_init(|| {
        let limits = getrlimit(Resource::Nofile);
        let max = limits.maximum.unwrap_or(MAX_LIMIT).min(MAX_LIMIT);
        let current = limits.current.unwrap_or(MAX_LIMIT);
        if current < max {
            let raised = Rlimit { current: Some(max), maximum: limits.maximum };
            if let Err(error) = setrlimit(Resource::Nofile, raised) {
                tracing::warn!("cannot raise the limit of {current} open files: {error}");
                return current as usize;
            }
        }
        current.max(max) as usize
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_share_reduces_existing_shares_until_dropped() {
        static USERS: AtomicUsize = AtomicUsize::new(0);
        let first = Share::new(&USERS, 4);
        let alone = first.size();
        assert_eq!(alone, (limit() / 4).max(MIN_SHARE));
        let second = Share::new(&USERS, 4);
        assert_eq!((first.size(), second.size()), ((alone / 2).max(MIN_SHARE), (alone / 2).max(MIN_SHARE)));
        drop(second);
        assert_eq!(first.size(), alone);
    }
}
