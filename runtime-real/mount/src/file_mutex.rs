//! Per-file mutexes: operations on one file are serialized without delaying other files.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::OwnedMutexGuard;

use crate::locked;

#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<HashMap<u64, Arc<tokio::sync::Mutex<()>>>>);

impl Turns {
    /// Waits for the file's mutex, in FIFO order.
    pub(crate) async fn take(&self, number: u64) -> OwnedMutexGuard<()> {
        let turn = {
            let mut all = locked(&self.0);
            all.retain(|_, turn| Arc::strong_count(turn) > 1);
            all.entry(number).or_default().clone()
        };
        turn.lock_owned().await
    }
}
