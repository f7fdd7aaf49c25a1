//! Configures the allocator. Each run makes millions of small allocations, and allocates and frees about half
//! a gigabyte.

use std::sync::Once;

use libmimalloc_sys::{mi_option_allow_large_os_pages, mi_option_purge_delay, mi_option_set};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Makes the allocator retain memory between runs, in large pages if the kernel has them. This yields about
/// 20% more inputs per CPU second. A purge delay would not work, because the allocator also reads madsim's
/// clock.
#[allow(unsafe_code, reason = "allocator options can be set only by this call or the environment")]
pub(crate) fn retain_between_runs() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        for (option, value) in [(mi_option_purge_delay, -1), (mi_option_allow_large_os_pages, 1)] {
            // SAFETY: the function accepts any value at any time. It sets a number that other threads may be
            // reading, and both the old and the new value are valid for them.
            unsafe { mi_option_set(option, value) };
        }
    });
}
