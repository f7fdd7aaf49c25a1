//! Keeps conflicting calls from running at the same time. The specification has the later call fail instead
//! of wait.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tonic::Status;

use crate::grpc::RpcResult;

/// The objects with operations in progress, by a description such as "volume a".
#[derive(Debug, Default)]
pub(crate) struct Pending(Mutex<HashMap<String, Use>>);

#[derive(Debug)]
enum Use {
    Exclusive,
    Shared(usize),
}

/// An operation in progress.
#[derive(Debug)]
pub(crate) struct Guard<'a>(&'a Pending, String);

impl Pending {
    fn all(&self) -> MutexGuard<'_, HashMap<String, Use>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins an operation that excludes all others on `object`.
    pub(crate) fn exclusive(&self, object: String) -> RpcResult<Guard<'_>> {
        let mut all = self.all();
        if all.contains_key(&object) {
            return Err(aborted(&object));
        }
        all.insert(object.clone(), Use::Exclusive);
        Ok(Guard(self, object))
    }

    /// Begins an operation that only excludes exclusive ones.
    pub(crate) fn shared(&self, object: String) -> RpcResult<Guard<'_>> {
        match self.all().entry(object.clone()).or_insert(Use::Shared(0)) {
            Use::Exclusive => return Err(aborted(&object)),
            Use::Shared(count) => *count += 1,
        }
        Ok(Guard(self, object))
    }
}

fn aborted(object: &str) -> Status {
    Status::aborted(format!("an operation on {object} is in progress; retry later"))
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        let mut all = self.0.all();
        match all.get_mut(&self.1) {
            Some(Use::Shared(count @ 2..)) => *count -= 1,
            _ => {
                all.remove(&self.1);
            }
        }
    }
}
