//! The rules for holds and locks, which last as long as their user's lease.
//!
//! A held file has a handle: a pseudo path such as `#7`, under which the model finds it whatever happens to
//! its names.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::message::{Identity, Lock, LockKind, LockPlace};

use super::rights::{READ, WRITE, is_root};
use super::{Allowed, File, Kind, NodeId, Refusal, State, parent, require};
use crate::file_system::Attempt;

const HANDLE_PREFIX: char = '#';

pub(in crate::file_system) fn is_handle(path: &str) -> bool {
    path.starts_with(HANDLE_PREFIX)
}

pub(in crate::file_system) fn lock_of(
    owner: u8,
    is_exclusive: Option<bool>,
    range: Option<(u8, u8)>,
) -> Lock {
    let kind = match is_exclusive {
        None => LockKind::Free,
        Some(false) => LockKind::Shared,
        Some(true) => LockKind::Exclusive,
    };
    let place = match range {
        Some((from, to)) => LockPlace { whole: false, from: from.into(), to: to.into() },
        None => LockPlace { whole: true, from: 0, to: u64::MAX },
    };
    Lock { owner: owner.into(), process: 1, kind, place }
}

/// One locked byte of one owner. An `flock` has no byte.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LockedByte {
    file: NodeId,
    byte: Option<u64>,
    user: String,
    owner: u64,
}

#[derive(Clone, Debug, Default)]
pub(in crate::file_system) struct Leases {
    /// The permission bits of each hold, by file and user.
    holds: BTreeMap<(NodeId, String), u8>,
    locks: BTreeMap<LockedByte, LockKind>,
    /// The files that have never had a name.
    pub(super) unnamed: BTreeSet<NodeId>,
    /// The files that the master may retain for a long time after their deletion.
    retained: BTreeSet<NodeId>,
}

impl Leases {
    pub(in crate::file_system) fn handle(file: NodeId) -> String {
        format!("{HANDLE_PREFIX}{file}")
    }

    /// Returns the held files and their holders.
    pub(in crate::file_system) fn holds(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.holds.keys().map(|(file, user)| (*file, user.as_str()))
    }

    pub(in crate::file_system) fn handles(&self) -> BTreeSet<String> {
        self.holds().map(|(file, _)| Leases::handle(file)).collect()
    }

    pub(super) fn file_of(&self, handle: &str) -> Option<NodeId> {
        let file = handle.strip_prefix(HANDLE_PREFIX)?.parse().ok()?;
        self.holds().any(|(held, _)| held == file).then_some(file)
    }

    /// Returns whether a hold gives a user these permissions. Root may use every hold.
    pub(super) fn grants(&self, user: &Identity, file: NodeId, needs: u8) -> bool {
        let suffices = |((held, holder), bits): (&(NodeId, String), &u8)| {
            *held == file && (is_root(user) || *holder == user.user && bits & needs == needs)
        };
        self.holds.iter().any(suffices)
    }

    pub(super) fn has_writer(&self, file: NodeId) -> bool {
        self.holds.iter().any(|((held, _), bits)| *held == file && bits & WRITE != 0)
    }

    fn bytes(user: &str, file: NodeId, lock: &Lock) -> Vec<LockedByte> {
        let LockPlace { whole, from, to } = lock.place;
        let bytes: Vec<Option<u64>> = if whole { vec![None] } else { (from..=to).map(Some).collect() };
        bytes
            .into_iter()
            .map(|byte| LockedByte { file, byte, user: user.into(), owner: lock.owner })
            .collect()
    }

    pub(in crate::file_system) fn has_conflict(&self, user: &str, file: NodeId, lock: &Lock) -> bool {
        let conflicts = |wanted: &LockedByte, held: &LockedByte, kind: LockKind| {
            let is_same_byte = held.file == wanted.file && held.byte == wanted.byte;
            is_same_byte && held != wanted && [kind, lock.kind].contains(&LockKind::Exclusive)
        };
        lock.kind != LockKind::Free
            && Leases::bytes(user, file, lock)
                .iter()
                .any(|wanted| self.locks.iter().any(|(held, kind)| conflicts(wanted, held, *kind)))
    }
}

impl State {
    pub(super) fn hold(&mut self, user: &Identity, path: &str, is_read_only: bool) -> Allowed {
        let entry = self.look_up_id(user, path)?;
        require(entry.node.file().is_some(), Refusal::WrongType)?;
        // A program may use a file that it has created with mode 0.
        let is_granted =
            |needs| entry.node.rights.is_owned_by(user) || self.grants_by_id(user, entry.id, needs);
        require(is_granted(if is_read_only { READ } else { WRITE }), Refusal::Denied)?;
        let bits = if is_granted(READ) { READ } else { 0 } | if is_read_only { 0 } else { WRITE };
        self.leases.holds.insert((entry.id, user.user.clone()), bits);
        Ok(())
    }

    /// Creates and holds a file. It gets the name `path` for now, because it needs room for one inode, as on
    /// Linux.
    pub(super) fn make_unnamed(&mut self, attempt: &Attempt, path: &str) -> Allowed {
        let user = &attempt.identity();
        self.check_free(user, path)?;
        let id = self.add_new_node(
            user,
            parent(path),
            Kind::File(File::default()),
            attempt.file_mode(),
            attempt.umask,
        );
        self.names.insert(path.into(), id);
        self.leases.unnamed.insert(id);
        self.leases.holds.insert((id, user.user.clone()), READ | WRITE);
        Ok(())
    }

    /// Returns whether a file has never had a name.
    pub(in crate::file_system) fn is_unnamed(&self, file: NodeId) -> bool {
        self.leases.unnamed.contains(&file)
    }

    /// Ends a hold. Returns whether nothing else retains the file, so that the master must free it.
    pub(in crate::file_system) fn release(&mut self, user: &str, file: NodeId) -> bool {
        let was_held = self.leases.holds.remove(&(file, user.into())).is_some();
        let is_retained = self.names_of(file).next().is_some()
            || self.leases.holds().any(|(held, _)| held == file)
            || self.trash.may_retain(file)
            || self.leases.retained.contains(&file);
        was_held && !is_retained
    }

    /// Records that the file at a path may be deleted with a long retention time.
    pub(in crate::file_system) fn retain(&mut self, path: &str) {
        self.leases.retained.extend(self.id(path));
    }

    pub(super) fn lock(&mut self, user: &Identity, path: &str, lock: &Lock) -> Allowed {
        let file = self.id(path).ok_or(Refusal::Missing)?;
        require(
            !self.leases.has_conflict(&user.user, file, lock),
            Refusal::Invalid("another lock conflicts"),
        )?;
        if lock.kind != LockKind::Free {
            self.check_search_by_id(user, file)?;
        }
        for byte in Leases::bytes(&user.user, file, lock) {
            match lock.kind {
                LockKind::Free => self.leases.locks.remove(&byte),
                kind => self.leases.locks.insert(byte, kind),
            };
        }
        Ok(())
    }

    pub(in crate::file_system) fn release_locks(&mut self, user: &str) {
        self.leases.locks.retain(|byte, _| byte.user != user);
    }
}
