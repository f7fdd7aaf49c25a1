//! A pool of payload buffers. A buffer is reused once its last reference is dropped, so that large transfers
//! avoid zeroing and faulting in new pages. Pooled buffers are aligned for direct I/O.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use cairn_core_types::payload::MAX_PAYLOAD;

use crate::huge_page::HalfPage;

/// Smaller buffers are cheap enough to allocate each time.
const MIN_POOLED_BYTES: usize = 128 * 1024;
/// Maximum number of free buffers retained (32 MiB).
const MAX_FREE_BUFFERS: usize = 32;

/// Free buffers of [`MAX_PAYLOAD`] bytes.
#[derive(Debug, Default)]
pub struct Pool {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    free: Vec<HalfPage>,
    in_use: usize,
}

impl Pool {
    /// Returns a buffer of `length` bytes. It may hold old data, so the caller must overwrite it.
    pub fn take(self: &Arc<Pool>, length: usize) -> Buffer {
        match self.take_page(length) {
            Some(page) => Buffer { pooled: Some((page, self.clone())), heap: Vec::new(), length },
            None => Buffer { pooled: None, heap: vec![0; length], length },
        }
    }

    fn take_page(&self, length: usize) -> Option<HalfPage> {
        if length < MIN_POOLED_BYTES || length > MAX_PAYLOAD as usize {
            return None;
        }
        let mut state = self.lock();
        if state.free.is_empty() {
            // Memory budgets count a payload's length, but all of a huge page is resident.
            if state.in_use >= MAX_FREE_BUFFERS && length < MAX_PAYLOAD as usize / 2 {
                return None;
            }
            state.free.extend(HalfPage::pair()?);
        }
        state.in_use += 1;
        state.free.pop()
    }

    fn release(&self, page: HalfPage) {
        let mut state = self.lock();
        state.in_use -= 1;
        if state.free.len() < MAX_FREE_BUFFERS {
            state.free.push(page);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A buffer that returns to its pool when dropped.
#[derive(Debug)]
pub struct Buffer {
    pooled: Option<(HalfPage, Arc<Pool>)>,
    /// The memory of a buffer that is not pooled.
    heap: Vec<u8>,
    length: usize,
}

impl Buffer {
    /// Returns the whole buffer for writing.
    pub fn space(&mut self) -> &mut [u8] {
        &mut self.pooled.as_mut().map_or(&mut self.heap[..], |(page, _)| page.bytes_mut())[..self.length]
    }

    /// Keeps only the first `length` bytes.
    pub fn truncate(&mut self, length: usize) {
        self.length = self.length.min(length);
    }

    /// Converts the buffer into shared bytes. `guard` is dropped with their last reference.
    pub fn freeze<H: Send + 'static>(self, guard: H) -> Bytes {
        Bytes::from_owner(Guarded { buffer: self, _guard: guard })
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some((page, pool)) = self.pooled.take() {
            pool.release(page);
        }
    }
}

struct Guarded<H> {
    buffer: Buffer,
    _guard: H,
}

impl<H> AsRef<[u8]> for Guarded<H> {
    fn as_ref(&self) -> &[u8] {
        let Buffer { pooled, heap, length } = &self.buffer;
        &pooled.as_ref().map_or(&heap[..], |(page, _)| page.bytes())[..*length]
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
        let address = buffer.space().as_ptr();
        let bytes = buffer.freeze(());
        let slice = bytes.slice(1..);
        drop(bytes);
        assert_eq!(pool.lock().in_use, 1);
        assert_eq!(&slice[..], b"bc");
        drop(slice);
        let mut reused = pool.take(MIN_POOLED_BYTES);
        assert_eq!((reused.space().as_ptr(), reused.space().len()), (address, MIN_POOLED_BYTES));
    }

    #[test]
    fn buffers_are_aligned_and_disjoint_and_few_are_retained() {
        let pool = Arc::new(Pool::default());
        let mut buffers: Vec<_> = (0..41).map(|_| pool.take(MAX_PAYLOAD as usize)).collect();
        (0..).zip(&mut buffers).for_each(|(number, buffer)| buffer.space().fill(number));
        // Each is dropped before the next is read, so the other half of a page must outlive the first.
        for (number, mut buffer) in (0..).zip(buffers) {
            let space = buffer.space();
            assert!(space.as_ptr().addr().is_multiple_of(4096));
            assert_eq!((space.first(), space.last()), (Some(&number), Some(&number)));
        }
        assert_eq!(pool.lock().free.len(), MAX_FREE_BUFFERS);
    }

    #[test]
    fn short_payloads_do_not_grow_a_large_pool() {
        let pool = Arc::new(Pool::default());
        let buffers: Vec<_> = (0..100).map(|_| pool.take(MIN_POOLED_BYTES)).collect();
        assert_eq!(buffers.iter().filter(|buffer| buffer.pooled.is_some()).count(), MAX_FREE_BUFFERS);
    }
}
