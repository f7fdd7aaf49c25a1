//! Per-file mutexes: operations on one file are serialized without delaying other files.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::OwnedMutexGuard;

use crate::locked;

#[derive(Debug, Default)]
pub(crate) struct FileMutexes(Mutex<HashMap<u64, Arc<tokio::sync::Mutex<()>>>>);

impl FileMutexes {
    /// Waits for the file's mutex, in FIFO order.
    pub(crate) async fn take(&self, number: u64) -> OwnedMutexGuard<()> {
        let mutex = {
            let mut mutexes = locked(&self.0);
            mutexes.retain(|_, mutex| Arc::strong_count(mutex) > 1);
            mutexes.entry(number).or_default().clone()
        };
        mutex.lock_owned().await
    }
}
