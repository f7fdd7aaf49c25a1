//! Measures the processor time and the allocations of single steps.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::time::{Duration, Instant};

use cairn_core_types::time::Span;

/// Reading the thread's processor clock costs more than most steps. A shorter interruption than this goes
/// unnoticed.
const RESOLUTION: Duration = Duration::from_micros(200);

thread_local! {
    // Per thread, so that tests can run in parallel.
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static ALLOCATED_BYTES: Cell<u64> = const { Cell::new(0) };
    static FREED_BYTES: Cell<u64> = const { Cell::new(0) };
}

/// The master daemon's allocator, with counters.
struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn count_allocation(bytes: usize) {
    ALLOCATIONS.set(ALLOCATIONS.get() + 1);
    ALLOCATED_BYTES.set(ALLOCATED_BYTES.get() + bytes as u64);
}

// SAFETY: every call is forwarded unchanged to `System`, and the counters do not allocate.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        FREED_BYTES.set(FREED_BYTES.get() + layout.size() as u64);
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        FREED_BYTES.set(FREED_BYTES.get() + layout.size() as u64);
        count_allocation(size);
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// Drops `value`, and returns the heap memory that it had.
pub(crate) fn heap_bytes<T>(value: T) -> u64 {
    let before = FREED_BYTES.get();
    drop(value);
    FREED_BYTES.get() - before
}

fn processor_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer refers to an initialized `timespec`.
    let status = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    assert_eq!(status, 0, "cannot read the thread's processor time");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The cost of some steps.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) count: u64,
    pub(crate) time: Span,
    pub(crate) longest: Span,
    pub(crate) allocations: u64,
    pub(crate) bytes: u64,
}

impl Cost {
    pub(crate) fn add(&mut self, other: Cost) {
        self.count += other.count;
        self.time = self.time + other.time;
        self.longest = self.longest.max(other.longest);
        self.allocations += other.allocations;
        self.bytes += other.bytes;
    }

    /// Returns one of `parts` equal shares, which does not count as a step of its own.
    pub(crate) fn share(self, parts: u64) -> Cost {
        let time = Span(self.time.0 / parts);
        let allocations = self.allocations / parts;
        let bytes = self.bytes / parts;
        Cost { count: 0, time, longest: Span::ZERO, allocations, bytes }
    }
}

/// Times steps with the wall clock, and subtracts the time in which this thread did not run.
pub(crate) struct Meter {
    wall: Instant,
    processor: Duration,
}

impl Meter {
    pub(crate) fn new() -> Meter {
        Meter { processor: processor_time(), wall: Instant::now() }
    }

    pub(crate) fn measure<R>(&mut self, step: impl FnOnce() -> R) -> (R, Cost) {
        if self.wall.elapsed() > RESOLUTION {
            *self = Meter::new();
        }
        let allocations = ALLOCATIONS.get();
        let bytes = ALLOCATED_BYTES.get();
        let started = Instant::now();
        let result = step();
        let mut elapsed = started.elapsed();
        if elapsed > RESOLUTION {
            elapsed = (processor_time() - self.processor).saturating_sub(started - self.wall).min(elapsed);
        }
        let time = Span(elapsed.as_nanos() as u64);
        let allocations = ALLOCATIONS.get() - allocations;
        let bytes = ALLOCATED_BYTES.get() - bytes;
        (result, Cost { count: 1, time, longest: time, allocations, bytes })
    }
}
