//! Remembers the chunkservers that a writer or appender asks the master to avoid for its next chunk.

use alloc::vec::Vec;

use super::action::Context;
use cairn_core_types::id::ServerId;
use cairn_core_types::message::Grant;
use cairn_core_types::time::Time;

/// Servers that may have caused a write to fail, and until when to avoid them.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Suspects(Vec<(ServerId, Time)>);

impl Suspects {
    /// Avoids `servers` for the length of the client's timeout.
    pub(super) fn add(&mut self, cx: &Context<'_>, servers: impl IntoIterator<Item = ServerId>) {
        for server in servers {
            self.0.retain(|(known, until)| *known != server && *until > cx.now);
            self.0.push((server, cx.now + cx.timeout()));
        }
    }

    /// Returns the servers to avoid at `now`.
    pub(super) fn active(&self, now: Time) -> Vec<ServerId> {
        self.0.iter().filter(|(_, until)| *until > now).map(|(server, _)| *server).collect()
    }
}

/// Returns the servers that may be the reason why an append was not acknowledged: all of them if the quorum
/// needs all, and otherwise the primary.
pub(super) fn suspects_after_timeout(grant: &Grant) -> Vec<ServerId> {
    let count = if grant.members.len() <= usize::from(grant.quorum) { grant.members.len() } else { 1 };
    grant.members.iter().take(count).map(|member| member.server).collect()
}
