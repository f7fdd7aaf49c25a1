//! Turns the errors of a locked volume into a delay.
//!
//! An operation that fails with [`DiskError::Locked`] has had no effect, and says nothing about the data. It
//! is repeated until the key returns, and the component that started it sees only its final result. No
//! component can therefore mistake a missing key for a blank or damaged disk.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;

use crate::disk::{DiskError, DiskRequest, DiskResult};
use crate::id::OpId;
use crate::message::Encryption;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    First,
    /// The last attempt has found the volume locked.
    Due,
    Repeated,
}

/// The operations in flight on volumes that have a key.
#[derive(Clone, Debug, Default)]
pub struct DiskLocks {
    lockable: BTreeSet<u16>,
    in_flight: BTreeMap<OpId, (DiskRequest, Attempt)>,
}

impl DiskLocks {
    /// Creates the table for volumes with these states, in order.
    pub fn new(volumes: &[Option<Encryption>]) -> DiskLocks {
        let has_key =
            |(_, state): &(u16, &Option<Encryption>)| state.is_some_and(|state| state.key.is_some());
        let lockable = (0..).zip(volumes).filter(has_key).map(|(index, _)| index).collect();
        DiskLocks { lockable, in_flight: BTreeMap::new() }
    }

    /// Records the start of an operation.
    pub fn begin(&mut self, op: OpId, request: &DiskRequest) {
        if self.lockable.contains(&request.volume()) {
            self.in_flight.entry(op).or_insert_with(|| (request.clone(), Attempt::First));
        }
    }

    /// Examines a result. Returns the volume if it is locked: the operation is then still in flight.
    pub fn hold_if_locked(&mut self, op: OpId, result: &DiskResult) -> Option<u16> {
        if !matches!(result, Err(DiskError::Locked)) {
            self.in_flight.remove(&op);
            return None;
        }
        let (request, attempt) = self.in_flight.get_mut(&op)?;
        if core::mem::replace(attempt, Attempt::Due) == Attempt::First {
            copy_payload(request);
        }
        Some(request.volume())
    }

    /// Returns the operations to start again, under the same ids.
    pub fn take_due(&mut self) -> Vec<(OpId, DiskRequest)> {
        let due = self.in_flight.iter_mut().filter(|(_, (_, attempt))| *attempt == Attempt::Due);
        due.map(|(op, (request, attempt))| {
            *attempt = Attempt::Repeated;
            (*op, request.clone())
        })
        .collect()
    }

    /// Returns whether an operation of the volume waits for the key.
    pub fn is_locked(&self, volume: u16) -> bool {
        self.in_flight
            .values()
            .any(|(request, attempt)| *attempt != Attempt::First && request.volume() == volume)
    }

    /// Stops sharing the received buffers of a volume's writes, which may now wait indefinitely.
    pub fn copy_payloads(&mut self, volume: u16) {
        let requests = self.in_flight.values_mut().map(|(request, _)| request);
        requests.filter(|request| request.volume() == volume).for_each(copy_payload);
    }
}

/// Received buffers count against a budget that the other volumes need.
fn copy_payload(request: &mut DiskRequest) {
    if let DiskRequest::Write { data, .. } = request {
        data.iter_mut().for_each(|bytes| *bytes = Bytes::copy_from_slice(bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::DiskOk;
    use crate::message::{EncryptionKind, KeyId};

    #[test]
    fn operation_is_repeated_once_per_refusal_until_it_has_another_result() {
        let key = Some(KeyId([1; 16]));
        let fscrypt = Encryption { kind: EncryptionKind::Fscrypt, key, ..Encryption::default() };
        let mut locks = DiskLocks::new(&[None, Some(fscrypt)]);
        let request = DiskRequest::Space { volume: 1 };
        locks.begin(OpId(1), &request);
        assert!(!locks.is_locked(1) && locks.take_due().is_empty());
        for _ in 0..2 {
            assert_eq!(locks.hold_if_locked(OpId(1), &Err(DiskError::Locked)), Some(1));
            assert_eq!(locks.take_due(), [(OpId(1), request.clone())]);
            locks.begin(OpId(1), &request);
            assert!(locks.take_due().is_empty());
            assert!(locks.is_locked(1) && !locks.is_locked(0));
        }
        assert_eq!(locks.hold_if_locked(OpId(1), &Ok(DiskOk::Done)), None);
        assert!(!locks.is_locked(1) && locks.in_flight.is_empty());
    }
}
