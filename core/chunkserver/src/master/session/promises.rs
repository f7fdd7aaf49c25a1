//! Classifies the session's state as durable or volatile: see the crate's `promises.rs`.

use super::Session;
use crate::master::last_leader::LeaderPromises;

impl Session {
    pub(crate) fn promises(&self) -> LeaderPromises {
        let Session {
            last_leader,
            // Stored as a hint only: a failed write is not repeated, and no master learns of the result.
            masters: _,
            stored_addresses: _,
            // Volatile: each process registers again.
            phase: _,
            capabilities: _,
            master: _,
            candidate: _,
            heartbeat_interval: _,
            report_interval: _,
            next_heartbeat: _,
            next_report: _,
            next_probe: _,
            sequence: _,
            sent: _,
            last_received: _,
            last_acked_sent_at: _,
            declined: _,
            rejections: _,
            latencies: _,
        } = self;
        last_leader.promises()
    }
}
