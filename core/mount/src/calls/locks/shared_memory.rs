//! Keeps a file that programs use as shared memory on one mount at a time.
//!
//! Each process of SQLite in WAL mode or of LMDB holds a shared lock on one byte of that file, the *liveness
//! byte*, and first probes whether it could lock that byte exclusively. The first process can: it rebuilds
//! the file, and downgrades its lock. The others trust the contents, which change without file locks and are
//! current only in the page cache of the first one's mount.
//!
//! A process that has locked the byte in this way, and has then mapped the file, gets a *marker* at the
//! master: a shared lock on a byte that programs cannot address and that names the mount. It ends with the
//! process's other locks, so it also outlasts a killed mount. A process whose probe has failed cannot join
//! while another mount has a marker.

use cairn_core_types::id::FileId;
use cairn_core_types::message::{Lock, LockKind, LockPlace};

use super::LockRuntime;
use crate::Owner;
use crate::calls::{Caches, Response};
use crate::locks::Role;
use crate::write_path::{FileCall, Reply, Target};

/// Each mount has two bytes in this range, of which the second says that the file is confined.
const MARKERS: LockPlace = LockPlace { whole: false, from: (1 << 63) + 2, to: u64::MAX };
/// How many further locks a process may take before it maps the file.
const MAX_LOCKS_BEFORE_MAPPING: u8 = 8;
/// Every process of SQLite probes this byte first, so none can use its file from another mount unnoticed.
/// Other programs may not.
const SQLITE_LIVENESS_BYTE: u64 = 128;
/// Mounts of 0.3.0 and earlier leave no markers. They protect the files with these suffixes and liveness
/// bytes, and so must later ones.
const UNMARKED_FILES: [(&str, u64); 3] = [("-shm", SQLITE_LIVENESS_BYTE), ("lock.mdb", 0), ("mdb-lock", 0)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MarkerReach {
    Confined,
    Open,
}

/// Whose shared memory a file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Marker {
    Missing,
    Own { reach: MarkerReach },
    Foreign,
}

/// An owner has found a byte locked before it took any lock through a handle.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    owner: u64,
    byte: u64,
    marker: Marker,
}

/// What a lock means if it is granted.
#[derive(Clone, Copy, Debug)]
pub(super) enum Entry {
    Ordinary,
    First,
    Joining(Probe),
}

fn single_byte(lock: &Lock) -> Option<u64> {
    (!lock.place.whole && lock.place.from == lock.place.to).then_some(lock.place.from)
}

fn contains(lock: &Lock, byte: u64) -> bool {
    (lock.place.from..=lock.place.to).contains(&byte)
}

fn unmark(owner: Owner) -> Lock {
    Lock { place: MARKERS, ..owner.free() }
}

impl<R: LockRuntime> Caches<'_, R> {
    fn role(&self, owner: Owner) -> Role {
        self.0.query_write_path(|path| path.locks().role(owner))
    }

    fn set_role(&self, owner: Owner, role: Role) {
        self.0.query_write_path(|path| path.set_lock_role(owner, role));
    }

    /// Returns whether no process on another host can depend on what this owner writes under its locks.
    pub(super) fn is_confined(&self, owner: Owner) -> bool {
        matches!(self.role(owner), Role::Member { is_confined: true, .. })
    }

    fn is_first_lock(&self, target: Target, owner: Owner) -> bool {
        let has_locked = self.0.lock_handles().get(target).is_some_and(|locks| locks.has_locked);
        !has_locked && !self.0.query_write_path(|path| path.locks().has(owner))
    }

    /// Returns the oldest marker of a file, which decides a race between two mounts.
    async fn find_marker(&self, file: FileId) -> Response<Marker> {
        let found = self
            .test_lock(file, Lock { owner: 0, process: 0, kind: LockKind::Exclusive, place: MARKERS })
            .await?;
        let position = found.place.from.wrapping_sub(MARKERS.from);
        Ok(match found.kind {
            LockKind::Free => Marker::Missing,
            _ if self.lock_holder() == Some(FileId(position / 2)) => Marker::Own {
                reach: if position % 2 == 1 { MarkerReach::Confined } else { MarkerReach::Open },
            },
            _ => Marker::Foreign,
        })
    }

    /// Gives an owner a marker. Returns false if another mount has one.
    async fn mark(
        &self,
        target: Target,
        owner: Owner,
        byte: Option<u64>,
        reach: MarkerReach,
    ) -> Response<bool> {
        let position = MARKERS.from
            + 2 * self.lock_holder().unwrap_or_default().0
            + u64::from(reach == MarkerReach::Confined);
        let place = LockPlace { whole: false, from: position, to: position };
        let marker = Lock { kind: LockKind::Shared, place, ..owner.free() };
        if let Reply::LockFailed(error) = self.0.call_write_path(target, FileCall::Lock(marker)).await? {
            return Err(error);
        }
        if self.find_marker(target.file).await? == Marker::Foreign {
            self.set_role(owner, Role::Refused);
            self.0.call_write_path(target, FileCall::Lock(unmark(owner))).await?;
            return Ok(false);
        }
        self.set_role(owner, Role::Member { byte, is_confined: reach == MarkerReach::Confined });
        if reach == MarkerReach::Confined {
            self.0.query_write_path(|path| path.page_copies().end(target.file));
        }
        Ok(true)
    }

    /// Records that a test or a non-blocking request has met a conflict.
    pub(super) async fn record_probe(&self, target: Target, lock: &Lock) -> Response<()> {
        if let Some(byte) = single_byte(lock)
            && lock.kind == LockKind::Exclusive
            && self.is_first_lock(target, Owner::of(target.file, lock))
        {
            // The program has drawn its conclusion, even if the marker ends before its next call.
            let marker = self.find_marker(target.file).await?;
            self.0.lock_handles().get_or_insert(target).probe =
                Some(Probe { owner: lock.owner, byte, marker });
        }
        Ok(())
    }

    /// Precedes a request for a lock. Returns `None` if it is refused.
    pub(super) async fn check_shared_memory(
        &self,
        target: Target,
        lock: &Lock,
        is_blocking: bool,
    ) -> Response<Option<Entry>> {
        if !self.advance_role(target, lock).await? {
            return Ok(None);
        }
        let owner = Owner::of(target.file, lock);
        let Some(byte) = single_byte(lock) else { return Ok(Some(Entry::Ordinary)) };
        if lock.kind == LockKind::Exclusive {
            let is_first =
                !is_blocking && self.is_first_lock(target, owner) && self.may_be_mapped(target.file.0);
            return Ok(Some(if is_first { Entry::First } else { Entry::Ordinary }));
        }
        if self.joins_unmarked_file(target.file, lock, byte).await? {
            return Ok(None);
        }
        let mut handles = self.0.lock_handles();
        let probe = handles.get(target).and_then(|locks| locks.probe.as_mut());
        Ok(match probe.filter(|probe| (probe.owner, probe.byte) == (lock.owner, byte)) {
            Some(probe) if probe.marker == Marker::Foreign => {
                probe.marker = Marker::Missing;
                None
            }
            Some(probe) => Some(Entry::Joining(*probe)),
            None => Some(Entry::Ordinary),
        })
    }

    /// Marks the file if an owner's next lock shows that it is shared memory. Returns false if another mount
    /// has done so first.
    async fn advance_role(&self, target: Target, lock: &Lock) -> Response<bool> {
        let owner = Owner::of(target.file, lock);
        let has_mapping = || self.0.has_mapping(target.thread, target.file.0);
        let role = match self.role(owner) {
            Role::Refused => return Ok(false),
            Role::First(byte) if lock.kind == LockKind::Shared && single_byte(lock) == Some(byte) => {
                // This precedes the downgrade, for which others may be waiting.
                if has_mapping().await != Some(false) {
                    return self.mark(target, owner, Some(byte), MarkerReach::Open).await;
                }
                Role::Unmapped { byte, locks: 0 }
            }
            Role::Unmapped { byte, locks } if !contains(lock, byte) && locks < MAX_LOCKS_BEFORE_MAPPING => {
                if has_mapping().await == Some(true) {
                    let reach =
                        if byte == SQLITE_LIVENESS_BYTE { MarkerReach::Confined } else { MarkerReach::Open };
                    return self.mark(target, owner, Some(byte), reach).await;
                }
                Role::Unmapped { byte, locks: locks + 1 }
            }
            Role::Unknown => match self.find_marker(target.file).await? {
                Marker::Own { reach } => {
                    return self.mark(target, owner, None, reach).await;
                }
                Marker::Missing | Marker::Foreign => Role::Ordinary,
            },
            Role::First(_) | Role::Unmapped { .. } => Role::Ordinary,
            Role::Ordinary | Role::Member { .. } => return Ok(true),
        };
        self.set_role(owner, role);
        Ok(true)
    }

    async fn joins_unmarked_file(&self, file: FileId, lock: &Lock, byte: u64) -> Response<bool> {
        let has_suffix =
            |suffix| self.0.nodes().place(file.0).is_some_and(|(_, name)| name.ends_with(suffix));
        if !UNMARKED_FILES.iter().any(|(suffix, liveness_byte)| byte == *liveness_byte && has_suffix(*suffix))
        {
            return Ok(false);
        }
        // While this mount has no lock and requests none, any conflict is with another mount.
        let _guard = self.0.order_lock_calls(file).await;
        let has_no_locks = || self.0.query_write_path(|path| path.locks().guard(file).is_none());
        let probe = Lock { kind: LockKind::Exclusive, ..lock.clone() };
        Ok(has_no_locks() && self.test_lock(file, probe).await?.kind != LockKind::Free && has_no_locks())
    }

    /// Follows the grant of a lock. Returns false if it must be released again.
    pub(super) async fn enter_shared_memory(
        &self,
        target: Target,
        lock: &Lock,
        entry: Entry,
    ) -> Response<bool> {
        let owner = Owner::of(target.file, lock);
        let byte = lock.place.from;
        let mut role = None;
        match entry {
            Entry::Ordinary => {}
            Entry::First => role = Some(Role::First(byte)),
            Entry::Joining(probe) => match (self.find_marker(target.file).await?, probe.marker) {
                (Marker::Foreign, _) => return Ok(false),
                (Marker::Own { reach }, _) | (_, Marker::Own { reach }) => {
                    if !self.mark(target, owner, Some(byte), reach).await? {
                        return Ok(false);
                    }
                }
                (Marker::Missing, _) => role = Some(Role::Unmapped { byte, locks: 0 }),
            },
        }
        // A process that has mapped the file before it knew whether it is alone does not take the lock as
        // proof of anything.
        if let Some(role) = role
            && self.0.has_mapping(target.thread, target.file.0).await != Some(true)
        {
            self.set_role(owner, role);
        }
        if let Some(locks) = self.0.lock_handles().get(target) {
            locks.has_locked = true;
            locks.probe = None;
        }
        Ok(true)
    }

    /// Ends an owner's role if an unlock covers its liveness byte. Returns the request that removes its
    /// marker, if it has one.
    pub(super) fn leave_shared_memory(&self, file: FileId, unlock: &Lock) -> Option<Lock> {
        let owner = Owner::of(file, unlock);
        let role = self.role(owner);
        let byte = match role {
            Role::First(byte) | Role::Unmapped { byte, .. } | Role::Member { byte: Some(byte), .. } => byte,
            Role::Member { byte: None, .. } => MARKERS.from,
            Role::Ordinary | Role::Unknown | Role::Refused => return None,
        };
        if !contains(unlock, byte) {
            return None;
        }
        self.set_role(owner, Role::Ordinary);
        matches!(role, Role::Member { .. }).then(|| unmark(owner))
    }
}
