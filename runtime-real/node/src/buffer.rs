//! A pool of payload buffers. A buffer is reused once its last reference is dropped, so that large transfers
//! avoid zeroing and faulting in new pages.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use cairn_core::payload::MAX_PAYLOAD;

/// Smaller buffers are cheap enough to allocate each time.
const MIN_POOLED_BYTES: usize = 128 * 1024;
/// Maximum number of free buffers retained (32 MiB).
const MAX_FREE_BUFFERS: usize = 32;

/// Free buffers of [`MAX_PAYLOAD`] bytes.
#[derive(Debug, Default)]
pub struct Pool {
    free: Mutex<Vec<Vec<u8>>>,
}

impl Pool {
    /// Returns a buffer of `length` bytes. It may hold old data, so the caller must overwrite it.
    pub fn take(self: &Arc<Pool>, length: usize) -> Buffer {
        if length < MIN_POOLED_BYTES || length > MAX_PAYLOAD as usize {
            return Buffer { bytes: vec![0; length], length, pool: None };
        }
        let kept = self.free.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let bytes = kept.unwrap_or_else(|| vec![0; MAX_PAYLOAD as usize]);
        Buffer { bytes, length, pool: Some(self.clone()) }
    }

    fn give_back(&self, bytes: Vec<u8>) {
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        if free.len() < MAX_FREE_BUFFERS {
            free.push(bytes);
        }
    }
}

/// A buffer that returns to its pool when dropped.
#[derive(Debug)]
pub struct Buffer {
    bytes: Vec<u8>,
    length: usize,
    pool: Option<Arc<Pool>>,
}

impl Buffer {
    /// Returns the whole buffer for writing.
    pub fn space(&mut self) -> &mut [u8] {
        &mut self.bytes[..self.length]
    }

    /// Keeps only the first `length` bytes.
    pub fn truncate(&mut self, length: usize) {
        self.length = self.length.min(length);
    }

    /// Converts the buffer into shared bytes. `hold` is dropped with their last reference.
    pub fn freeze<H: Send + 'static>(self, hold: H) -> Bytes {
        Bytes::from_owner(Guarded { buffer: self, _hold: hold })
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(pool) = self.pool.take() {
            pool.give_back(std::mem::take(&mut self.bytes));
        }
    }
}

struct Guarded<H> {
    buffer: Buffer,
    _hold: H,
}

impl<H> AsRef<[u8]> for Guarded<H> {
    fn as_ref(&self) -> &[u8] {
        &self.buffer.bytes[..self.buffer.length]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_returns_to_pool_when_last_reference_is_dropped() {
        let pool = Arc::new(Pool::default());
        let mut buffer = pool.take(MAX_PAYLOAD as usize);
        buffer.space()[..3].copy_from_slice(b"abc");
        buffer.truncate(3);
        let at = buffer.bytes.as_ptr();
        let bytes = buffer.freeze(());
        let slice = bytes.slice(1..);
        drop(bytes);
        assert!(pool.free.lock().unwrap().is_empty());
        assert_eq!(&slice[..], b"bc");
        drop(slice);
        let mut again = pool.take(MIN_POOLED_BYTES);
        assert_eq!((again.bytes.as_ptr(), again.space().len()), (at, MIN_POOLED_BYTES));
    }
}
