//! Assertions inside the state machines.
//!
//! An invariant is a fact that the state machine itself maintains. Input from a peer or a disk, which may be
//! late, repeated or damaged, is validated instead.
//!
//! A violation panics in tests and in the simulator. A daemon raises an alarm and abandons the operation,
//! because a crash that every master replays would take the whole cluster down. Abandoning must never delete
//! or acknowledge data.

use alloc::format;
use alloc::string::String;
use core::fmt::Arguments;
use core::panic::Location;
use core::sync::atomic::{AtomicUsize, Ordering};

static VIOLATIONS: AtomicUsize = AtomicUsize::new(0);

/// Returns the number of violations in this process so far, so that a runtime notices one whichever way its
/// text reaches the log. No state machine may read it.
#[inline]
pub fn violation_count() -> usize {
    VIOLATIONS.load(Ordering::Relaxed)
}

/// An assertion that only tests and the simulator check. Use it where the check is too slow for a daemon, or
/// where no operation can be abandoned: every master must apply a committed record in the same way.
#[macro_export]
macro_rules! invariant {
    ($($assertion:tt)*) => {
        if cfg!(test) || $crate::limits::SIMULATED {
            assert!($($assertion)*);
        }
    };
}

/// Reports an impossible state through `$out`, which is anything with a method `note(Level, String)`. The
/// caller must then abandon its operation: `return invariant_violated!(out, "{chunk} has no seal")`.
#[macro_export]
macro_rules! invariant_violated {
    ($out:expr, $($message:tt)+) => {{
        let violation = $crate::violation!($($message)+);
        $out.note($crate::machine::Level::Alarm, violation.0)
    }};
}

/// Returns a [`Violation`], for a function that cannot raise the alarm itself and returns it to its caller.
#[macro_export]
macro_rules! violation {
    ($($message:tt)+) => {
        $crate::invariant::Violation::new(cfg!(test) || $crate::limits::SIMULATED, format_args!($($message)+))
    };
}

/// The text of the alarm for a violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "raise the alarm and abandon the operation"]
pub struct Violation(pub String);

impl Violation {
    #[doc(hidden)]
    #[cold]
    #[track_caller]
    pub fn new(is_fatal: bool, message: Arguments<'_>) -> Violation {
        assert!(!is_fatal, "invariant violated: {message}");
        VIOLATIONS.fetch_add(1, Ordering::Relaxed);
        let location = Location::caller();
        Violation(format!(
            "invariant violated at {location}: {message}; the operation was abandoned, please report this bug"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Effects;

    #[test]
    #[should_panic(expected = "invariant violated: chunk 7 has no seal")]
    fn violation_stops_a_test() {
        invariant_violated!(Effects::<()>::default(), "chunk {} has no seal", 7);
    }

    #[test]
    fn alarm_of_a_daemon_names_the_source_line_and_the_values() {
        let Violation(alarm) = Violation::new(false, format_args!("chunk {} has no seal", 7));
        assert!(alarm.contains(file!()) && alarm.contains("chunk 7 has no seal"), "{alarm}");
    }
}
