//! What remains of the clients that were evicted from the deduplication table: enough to reject their
//! retries.
//!
//! Each leaves its *floor*, the highest request id that has an outcome. Floors are kept in two generations,
//! and the older one is discarded when the newer one is full. After that, only its age identifies a retry.

use alloc::collections::BTreeMap;
use core::mem;
use serde::{Deserialize, Serialize};

use cairn_core_types::id::{ClientId, RequestId};
use cairn_core_types::time::UnixMs;

/// The number of floors in a full generation. Changing it needs a new feature level.
const GENERATION_SIZE: usize = 65_536;

#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Evicted {
    newer: BTreeMap<ClientId, RequestId>,
    older: BTreeMap<ClientId, RequestId>,
    /// When `older` became full.
    rotated_at: UnixMs,
    /// A request that was first sent before this time may have been executed without leaving a trace.
    horizon: UnixMs,
}

impl Evicted {
    pub(super) fn floor(&self, client: ClientId) -> Option<RequestId> {
        self.newer.get(&client).or_else(|| self.older.get(&client)).copied()
    }

    pub(super) fn insert(&mut self, client: ClientId, floor: RequestId) {
        self.newer.insert(client, floor);
    }

    pub(super) fn remove(&mut self, client: ClientId) -> Option<RequestId> {
        self.newer.remove(&client).or_else(|| self.older.remove(&client))
    }

    pub(super) fn horizon(&self) -> UnixMs {
        self.horizon
    }

    /// Discards the older generation if the newer one is full.
    pub(crate) fn rotate_if_full(&mut self, at: UnixMs) {
        if self.newer.len() < GENERATION_SIZE {
            return;
        }
        if !self.older.is_empty() {
            // All discarded requests precede `rotated_at`. The rest is a margin for clock skew and network
            // delay.
            self.horizon = self.horizon.max(UnixMs(self.rotated_at.0.midpoint(at.0)));
        }
        self.older = mem::take(&mut self.newer);
        self.rotated_at = at;
    }

    /// Follows a clock that was set back, so that recent requests do not look old. A logged step forward may
    /// be downtime, which the age of a request includes.
    pub(crate) fn step_clock(&mut self, forward: bool, by_ms: u64) {
        if !forward {
            self.rotated_at.0 = self.rotated_at.0.saturating_sub(by_ms);
            self.horizon.0 = self.horizon.0.saturating_sub(by_ms);
        }
    }
}
