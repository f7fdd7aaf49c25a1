//! The numbers by which Java names native objects. None is reused, so a late call fails instead of reaching
//! another object.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use jni::sys::jlong;

use crate::failure::{Failure, Result};
use crate::{listing, reader, sessions, writer};

static NEXT: AtomicI64 = AtomicI64::new(1);

pub(crate) struct Table<T> {
    entries: RwLock<BTreeMap<jlong, Arc<T>>>,
    closed_message: &'static str,
}

impl<T> Table<T> {
    pub(crate) const fn new(closed_message: &'static str) -> Table<T> {
        Table { entries: RwLock::new(BTreeMap::new()), closed_message }
    }

    pub(crate) fn insert(&self, value: T) -> jlong {
        let handle = NEXT.fetch_add(1, Ordering::Relaxed);
        self.entries.write().unwrap_or_else(PoisonError::into_inner).insert(handle, Arc::new(value));
        handle
    }

    pub(crate) fn get(&self, handle: jlong) -> Result<Arc<T>> {
        let entries = self.entries.read().unwrap_or_else(PoisonError::into_inner);
        entries.get(&handle).cloned().ok_or_else(|| Failure::other(self.closed_message))
    }

    /// Returns the object, so that its destructor runs outside the lock.
    fn remove(&self, handle: jlong) -> Option<Arc<T>> {
        self.entries.write().unwrap_or_else(PoisonError::into_inner).remove(&handle)
    }
}

natives! {
    "release" fn release(_call, handle: jlong) -> () {
        let _ = reader::READERS.remove(handle).is_some()
            || writer::WRITERS.remove(handle).is_some()
            || listing::LISTINGS.remove(handle).is_some()
            || sessions::SESSIONS.remove(handle).is_some();
        Ok(())
    }
}
