//! Caches responses from the master for a few seconds, which saves each S3 request several round trips.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long an entry is valid.
const TTL: Duration = Duration::from_secs(5);
/// The maximum number of entries. Unauthenticated clients can look up any number of names.
const MAX_ENTRIES: usize = 10_000;

/// A bounded cache with string keys, whose entries expire.
#[derive(Debug)]
pub(crate) struct TtlCache<T>(Mutex<HashMap<String, (Instant, T)>>);

impl<T> Default for TtlCache<T> {
    fn default() -> TtlCache<T> {
        TtlCache(Mutex::default())
    }
}

impl<T: Clone> TtlCache<T> {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, (Instant, T)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, key: &str) -> Option<T> {
        let entries = self.lock();
        entries.get(key).filter(|(stored_at, _)| stored_at.elapsed() < TTL).map(|(_, value)| value.clone())
    }

    pub(crate) fn put(&self, key: &str, value: T) {
        let mut entries = self.lock();
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        entries.insert(key.to_owned(), (Instant::now(), value));
    }
}
