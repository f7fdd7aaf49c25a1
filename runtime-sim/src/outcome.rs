//! The result of a run.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use cairn_core::coverage::Mark;
use cairn_core::time::Span;

use crate::record::Record;

/// The result and the statistics of a run.
#[derive(Clone, Debug)]
pub struct Outcome<T> {
    pub seed: u64,
    /// The test's return value, or the panic that ended the run.
    pub result: Result<T, Failure>,
    /// The number of inputs that the state machines handled.
    pub inputs: u64,
    /// A hash of all inputs and effects, including their payloads; 0 if tracing is off.
    pub trace_hash: u64,
    /// The trace lines, if they were recorded.
    pub trace: String,
    /// The events, if they were recorded.
    pub record: Option<Record>,
    /// The simulated duration of the run.
    pub simulated: Span,
    /// The CPU time of the run.
    pub cpu: Duration,
    pub faults: FaultCounts,
    /// The coverage marks that the run reached.
    pub marks: BTreeSet<Mark>,
}

/// A panic in a state machine, a checker or the test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub message: String,
    /// `file:line` where it was raised.
    pub location: String,
    /// Whether the run exceeded one of its limits, as opposed to an ordinary panic.
    pub limit: bool,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.message, self.location)
    }
}

macro_rules! counts {
    ($($(#[$doc:meta])* $field:ident = $text:literal,)*) => {
        /// How often each fault happened.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct FaultCounts { $($(#[$doc])* pub $field: u64,)* }

        impl FaultCounts {
            /// Returns the name and value of each counter, for summaries.
            pub fn list(&self) -> Vec<(&'static str, u64)> {
                vec![$(($text, self.$field),)*]
            }
        }

        impl std::ops::AddAssign for FaultCounts {
            fn add_assign(&mut self, other: FaultCounts) {
                $(self.$field += other.$field;)*
            }
        }
    };
}

counts! {
    kills = "kills",
    /// Kills and power cuts that happened at a crash point, after a counted disk operation.
    crash_points = "crash points",
    /// Machines that lost power.
    power_cuts = "power cuts",
    restarts = "restarts",
    pauses = "pauses",
    /// Processes made slow.
    slowdowns = "slowdowns",
    /// Clocks that jumped ahead.
    clock_jumps = "clock jumps",
    /// Connections broken while both processes were running.
    resets = "resets",
    partitions = "partitions",
    /// Connections that stalled while others worked.
    stalls = "stalls",
    /// Connections that their sender abandoned while messages were still in flight.
    zombies = "zombies",
    /// Chunk streams that were replayed.
    replays = "replays",
    /// Unauthorized attempts to read or open a chunk.
    intrusions = "intrusions",
    /// Records and requests that were duplicated.
    repeats = "repeats",
    /// Records that their sender skipped.
    omissions = "omissions",
    /// Messages that a partition or a stall held.
    held_messages = "held messages",
    /// Messages lost with their connection.
    dropped_messages = "dropped messages",
    /// Frames with a bit flipped in transit.
    corrupted_frames = "corrupted frames",
    /// Bits flipped at rest, and sectors made unreadable.
    bit_flips = "bit flips",
    /// Sectors that were written to the wrong place.
    misdirected_writes = "misdirected writes",
    /// Disk operations that failed.
    io_errors = "I/O errors",
    /// Syncs that hung.
    stuck_syncs = "stuck syncs",
    /// Directory listings that returned late.
    stuck_lists = "stuck lists",
    /// Unsynced writes that a power cut dropped.
    writes_lost = "writes lost",
    /// Unsynced writes of which a power cut kept some sectors.
    writes_torn = "writes torn",
    /// Unsynced name changes that a power cut dropped.
    names_lost = "names lost",
    wipes = "wipes",
}
