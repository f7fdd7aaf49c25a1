//! What every component may read: the time, the settings, and the replicated state. Components change none of it. They request changes
//! through the [`Outbox`](outbox::Outbox).

pub(super) mod clock;
pub(super) mod outbox;

use alloc::format;
use alloc::vec::Vec;

use self::clock::Wall;
use crate::config::{MasterConfig, ms};
use crate::error::MasterError;
use crate::id::{Address, ChunkId};
use crate::master::access::Access;
use crate::master::catalog::Catalog;
use crate::master::locations::{Expected, Goal};
use crate::master::log::oplog::Oplog;
use crate::time::{Span, Time};

/// The most entries of one page.
pub(super) const MAX_PAGE: u32 = 1_000;
/// The most extents of one answer.
pub(super) const MAX_EXTENTS: usize = 1_000;
/// Why nothing changes, and what to do.
pub(super) const NO_SPACE: &str = "no space for the operation log; free some on the master's disk";
/// Chunkservers find a master that begins to lead, or starts again, within this time.
pub(super) const ARRIVED_WITHIN: Span = Span::from_ms(2_000);

/// Where a master is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    /// Reading the log, then logging the start.
    Starting,
    /// Serving.
    Ready {
        /// Since when.
        since: Time,
    },
    /// Making the log durable before the end.
    Closing,
    /// Ended; every input is ignored.
    Halted,
}

/// The state that components share. Only the master itself changes it.
#[derive(Clone, Debug)]
pub(in crate::master) struct Context {
    /// When the input arrived that is being handled.
    pub(in crate::master) now: Time,
    /// When the first input arrived.
    pub(in crate::master) started: Option<Time>,
    pub(in crate::master) wall: Wall,
    pub(in crate::master) phase: Phase,
    pub(in crate::master) config: MasterConfig,
    pub(in crate::master) catalog: Catalog,
    /// Components check whether it is full before they propose.
    pub(in crate::master) log: Oplog,
    /// Components sign the tokens in their orders and replies with it.
    pub(in crate::master) access: Access,
}

impl Context {
    /// Whether this master leads and has logged its start.
    pub(in crate::master) fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Ready { .. })
    }

    /// What the catalog says of a sealed chunk.
    pub(in crate::master) fn expected(&self, chunk: ChunkId) -> Expected {
        let entry = self.catalog.chunk(chunk)?;
        Some((entry.sealed(chunk)?, Goal::of(&entry)))
    }

    /// The pause between background steps.
    pub(super) fn tick(&self) -> Span {
        ms((self.config.heartbeat_ms / 4).clamp(20, 1_000))
    }

    /// Whether servers had the time to report since the start: before, absence means nothing.
    pub(super) fn grace_is_over(&self) -> bool {
        matches!(self.phase, Phase::Ready { since } if self.now >= since + ms(self.config.startup_grace_ms))
    }

    pub(super) fn uptime(&self) -> Span {
        self.started.map_or(Span::ZERO, |started| self.now.since(started))
    }

    /// Where all masters are; nowhere if there never were several.
    pub(super) fn master_addresses(&self) -> Vec<Address> {
        self.catalog.masters().values().map(|seat| seat.address.clone()).collect()
    }

    /// What whoever waits for that reads.
    pub(super) fn awaiting_reports(&self) -> MasterError {
        let master = if self.catalog.voters() > 1 { "new leader" } else { "master" };
        MasterError::Unavailable(format!("waiting for chunkservers to report to the {master}"))
    }

    /// Whether this master has led for less than `time`.
    pub(super) fn is_new(&self, time: Span) -> bool {
        matches!(self.phase, Phase::Ready { since } if self.now < since + time)
    }
}
