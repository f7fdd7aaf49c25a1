//! The initial configuration of a simulated world.

use std::collections::BTreeMap;

use cairn_core::message::Medium;
use cairn_core::time::Span;

/// The minimum size of a simulated master's deduplication table, in clients. It is fewer than the clients
/// that make changes in many runs, but more than are active while one request can still be repeated.
pub const REMEMBERED_CLIENTS: u32 = 6;

/// Returns the limits at which small files, logs and clusters are split into pieces, as large ones are in
/// production.
pub fn small_limits() -> BTreeMap<String, u64> {
    let limits = [
        ("journal.batch_bytes", 2 << 10),
        ("log.batch_bytes", 4 << 10),
        ("log.piece_bytes", 8 << 10),
        ("lookups.servers_per_step", 2),
        ("mirror.min_upload_bytes", 16 << 10),
        ("reports.page_replicas", 7),
        ("reports.pages_in_flight", 2),
        ("reports.ranges_per_request", 3),
        ("scan.read_bytes", 128 << 10),
    ];
    limits.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// The parameters of a run, other than its seed and its test.
#[derive(Clone, Debug)]
pub struct Options {
    /// How much of the run is recorded.
    pub trace: TraceMode,
    /// The properties of every link, until [`crate::World::set_link`] changes one.
    pub link: Link,
    /// The faults of every disk, until [`crate::World::set_disk_faults`] changes one.
    pub disk: DiskFaults,
    /// Each boot's clock starts at a reading drawn from `0..=` this.
    pub clock_offset_ms_max: u64,
    /// Each node's clock drifts by a rate drawn from `-this..=this`.
    pub clock_drift_ppm_max: u32,
    /// The medium of volumes, by node and volume number. A memory volume is emptied by a power cut.
    pub media: BTreeMap<(String, u16), Medium>,
    /// Enables access tokens for chunks. Without it, there is no access control.
    pub members: Option<TokenOptions>,
    /// Whether volumes are encrypted with fscrypt, except those of [`crate::World::set_encryption`].
    pub encrypted: bool,
    /// The state machines' limits that this run lowers, by name.
    pub lowered_limits: BTreeMap<String, u64>,
    /// A run that takes more simulated time fails.
    pub simulated_limit: Span,
    /// A run that handles more inputs fails, so that a feedback loop cannot exhaust the host's time and
    /// memory.
    pub inputs_limit: u64,
    /// A run with more pending events (messages, disk operations and timers) fails.
    pub events_limit: usize,
    /// A run whose recorded trace exceeds this many bytes fails.
    pub trace_limit: usize,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            trace: TraceMode::Hash,
            link: Link::default(),
            disk: DiskFaults::default(),
            clock_offset_ms_max: 1_000_000,
            clock_drift_ppm_max: 200,
            media: BTreeMap::new(),
            members: None,
            encrypted: false,
            lowered_limits: small_limits(),
            simulated_limit: Span::from_ms(3_600_000),
            inputs_limit: u64::MAX,
            events_limit: usize::MAX,
            trace_limit: usize::MAX,
        }
    }
}

/// Options of a cluster whose chunkservers require a token from the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenOptions {
    /// Whether tokens must travel encrypted. A peer that presents one to a chunkserver is then authenticated.
    pub private: bool,
    /// Whether masters refuse plain disks.
    pub requires_encryption: bool,
}

/// How much of a run is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceMode {
    /// Only counters.
    Off,
    /// A hash over all inputs and effects, with every byte that they carry.
    Hash,
    /// The hash, and a line for each input.
    Full,
    /// As `Full`, and all events with their causes.
    Events,
}

/// The properties of one direction between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The minimum latency, in microseconds.
    pub latency_us: u64,
    /// The maximum random latency that is added to each message.
    pub jitter_us: u64,
    /// Messages per million whose first packet is lost. TCP retransmits it, which delays them and those
    /// behind them.
    pub loss_per_million: u32,
    /// Data frames per million that get one bit flipped in transit.
    pub corrupt_per_million: u32,
    /// Chunk records per million that are sent twice in a row.
    pub repeat_per_million: u32,
    /// Chunk records per million that the sender skips.
    pub omit_per_million: u32,
}

impl Default for Link {
    fn default() -> Self {
        Link {
            latency_us: 150,
            jitter_us: 200,
            loss_per_million: 0,
            corrupt_per_million: 0,
            repeat_per_million: 0,
            omit_per_million: 0,
        }
    }
}

/// The faults of one volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFaults {
    /// Multiplies the latency of every operation.
    pub slow_factor: u32,
    /// Reads per million that fail.
    pub read_errors_per_million: u32,
    /// Writes, truncations and name changes per million that fail without effect.
    pub write_errors_per_million: u32,
    /// Syncs per million that fail. The data that they covered may be lost permanently.
    pub sync_errors_per_million: u32,
    /// Every sync of the whole volume fails. Other syncs are unaffected.
    pub failing_volume_syncs: bool,
    /// Restricts random errors to paths below this directory.
    pub errors_below: Option<&'static str>,
    /// All syncs hang while this is set.
    pub stuck_syncs: bool,
    /// Directory syncs hang while this is set.
    pub stuck_dir_syncs: bool,
    /// Syncs of the file with this name hang while this is set.
    pub stuck_file: Option<&'static str>,
    /// The first directory sync fails after a file is renamed to a name with this suffix.
    pub unsynced_suffix: Option<&'static str>,
    /// A random half of the directory listings return only when this is cleared.
    pub stuck_lists: bool,
    /// Every operation hangs while this is set, and takes effect only afterwards.
    pub hung: bool,
    /// The key of an encrypted volume is missing, so every operation fails without effect.
    pub locked: bool,
    /// The file system's size.
    pub capacity_bytes: u64,
}

impl DiskFaults {
    /// Returns these faults without the I/O errors.
    #[must_use]
    pub fn without_errors(self) -> DiskFaults {
        DiskFaults {
            read_errors_per_million: 0,
            write_errors_per_million: 0,
            sync_errors_per_million: 0,
            failing_volume_syncs: false,
            errors_below: None,
            ..self
        }
    }
}

impl Default for DiskFaults {
    fn default() -> Self {
        DiskFaults {
            slow_factor: 1,
            read_errors_per_million: 0,
            write_errors_per_million: 0,
            sync_errors_per_million: 0,
            failing_volume_syncs: false,
            errors_below: None,
            stuck_syncs: false,
            stuck_dir_syncs: false,
            stuck_file: None,
            unsynced_suffix: None,
            stuck_lists: false,
            hung: false,
            locked: false,
            capacity_bytes: 64 << 30,
        }
    }
}
