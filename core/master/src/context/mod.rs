//! The state that every component may read: the time, the settings, and the replicated state.
//!
//! Components change none of it. They request changes through the [`Outbox`](outbox::Outbox).

pub(super) mod clock;
pub(super) mod outbox;
pub(super) mod timers;

use alloc::format;
use alloc::vec::Vec;

use self::clock::Wall;
use crate::access::Access;
use crate::locations::{Expected, StorageTarget};
use crate::log::checkpoint::CheckpointSource;
use crate::log::oplog::Oplog;
use cairn_core_catalog::Catalog;
use cairn_core_types::config::{MasterConfig, ms};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{Address, ChunkId};
use cairn_core_types::limits::Limit;
use cairn_core_types::time::{Span, Time};

/// The maximum number of entries in one page.
pub(super) const MAX_PAGE: Limit<u32> = Limit::new("reads.page_entries", 1_000, 1);
/// The maximum number of extents in one response.
pub(super) const MAX_EXTENTS: Limit<usize> = Limit::new("reads.page_extents", 1_000, 1);
/// The error text for a full log disk.
pub(super) const NO_SPACE: &str = "no space for the operation log; free some on the master's disk";
/// Chunkservers reconnect to a new or restarted leader within this time.
pub(super) const RECONNECT_TIMEOUT: Span = Span::from_ms(2_000);

/// The lifecycle phase of a master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    /// Recovering the log, and then logging the start.
    Starting,
    /// Serving requests.
    Ready {
        /// When serving began.
        since: Time,
    },
    /// Making the log durable before halting.
    Closing,
    /// Halted, or saving the catalog before that: no other input is handled.
    Halted,
}

/// The state that components share. Only the master itself changes it.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// When the input arrived that is being handled.
    pub(crate) now: Time,
    /// When the first input arrived.
    pub(crate) started: Option<Time>,
    pub(crate) wall: Wall,
    pub(crate) phase: Phase,
    pub(crate) config: MasterConfig,
    pub(crate) catalog: Catalog,
    /// Components check whether it is full before they propose.
    pub(crate) log: Oplog,
    /// Components sign the tokens in their orders and replies with it.
    pub(crate) access: Access,
}

impl Context {
    /// Whether this master leads and has logged its start.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Ready { .. })
    }

    /// Returns the catalog's identity and replication target of a sealed chunk.
    pub(crate) fn expected(&self, chunk: ChunkId) -> Expected {
        let entry = self.catalog.chunk(chunk)?;
        Some((entry.sealed(chunk)?, StorageTarget::of(&entry)))
    }

    pub(crate) fn checkpoint_source(&self) -> CheckpointSource<'_> {
        CheckpointSource { config: &self.config, catalog: &self.catalog, log: &self.log }
    }

    /// Returns the interval between background steps.
    pub(super) fn tick(&self) -> Span {
        ms((self.config.heartbeat_ms / 4).clamp(20, 1_000))
    }

    /// Returns whether the startup grace period is over. Until then, a server that has not reported may just
    /// be late.
    pub(super) fn grace_is_over(&self) -> bool {
        matches!(self.phase, Phase::Ready { since } if self.now >= since + ms(self.config.startup_grace_ms))
    }

    pub(super) fn uptime(&self) -> Span {
        self.started.map_or(Span::ZERO, |started| self.now.since(started))
    }

    /// Returns the addresses of all masters. The list is empty if the cluster has only ever had one.
    pub(super) fn master_addresses(&self) -> Vec<Address> {
        self.catalog.masters().values().map(|seat| seat.address.clone()).collect()
    }

    /// Returns the error for requests that must wait for those reports.
    pub(super) fn awaiting_reports(&self) -> MasterError {
        let master = if self.catalog.voters() > 1 { "new leader" } else { "master" };
        MasterError::Unavailable(format!("waiting for chunkservers to report to the {master}"))
    }

    /// Returns whether this master has been the leader for less than `time`.
    pub(super) fn has_led_for_less_than(&self, time: Span) -> bool {
        matches!(self.phase, Phase::Ready { since } if self.now < since + time)
    }
}
