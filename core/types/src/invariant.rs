//! Assertions inside the state machines.

/// Like `debug_assert!`, but also checked in the simulator, whose builds have no debug assertions.
#[macro_export]
macro_rules! invariant {
    ($($assertion:tt)*) => {
        if cfg!(debug_assertions) || $crate::limits::SIMULATED {
            assert!($($assertion)*);
        }
    };
}
