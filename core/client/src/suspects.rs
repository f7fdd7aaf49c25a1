//! Remembers the chunkservers that a writer or appender asks the master to avoid for its next chunk.

use alloc::vec::Vec;

use super::action::Context;
use cairn_core_types::id::ServerId;
use cairn_core_types::message::Grant;
use cairn_core_types::time::Time;

/// Servers that may have caused a write to fail.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Suspects {
    /// Each server, and until when to avoid it.
    servers: Vec<(ServerId, Time)>,
    /// Neighbors in a pipeline between which data did not flow, and until when that counts.
    broken_links: Vec<([ServerId; 2], Time)>,
}

impl Suspects {
    /// Avoids `servers` for the length of the client's timeout.
    pub(super) fn add(&mut self, cx: &Context<'_>, servers: impl IntoIterator<Item = ServerId>) {
        for server in servers {
            self.servers.retain(|(known, until)| *known != server && *until > cx.now);
            self.servers.push((server, cx.now + cx.timeout()));
        }
    }

    /// Handles the report that a replica of `grant` has lost its connection to the next one, `lost`.
    pub(super) fn on_replica_lost(&mut self, cx: &Context<'_>, grant: &Grant, lost: ServerId) {
        match grant.members.windows(2).find(|pair| pair[1].server == lost) {
            Some(pair) => self.add_broken_link(cx, lost, pair[0].server),
            None => self.add(cx, [lost]),
        }
    }

    /// Handles an append that was not acknowledged. All servers may be the reason if the quorum needs all.
    /// Otherwise it is the primary, or its link to the second replica.
    pub(super) fn on_timeout(&mut self, cx: &Context<'_>, grant: &Grant) {
        match &grant.members[..] {
            [primary, second, ..] if grant.members.len() > usize::from(grant.quorum) => {
                self.add_broken_link(cx, primary.server, second.server);
            }
            members => self.add(cx, members.iter().map(|member| member.server)),
        }
    }

    /// Avoids one end of a broken link, normally `suspect`. A server that is cut off from the others is an
    /// end of every broken link, so one with a second link takes the blame from its neighbors. Otherwise it
    /// could end up as the only server that is not avoided, and so as every primary.
    fn add_broken_link(&mut self, cx: &Context<'_>, suspect: ServerId, neighbor: ServerId) {
        let is_same = |ends: &[ServerId; 2]| ends.contains(&suspect) && ends.contains(&neighbor);
        self.broken_links.retain(|(ends, until)| *until > cx.now && !is_same(ends));
        let links_of =
            |server: ServerId| self.broken_links.iter().filter(|(ends, _)| ends.contains(&server)).count();
        let culprit = if links_of(neighbor) > links_of(suspect) { neighbor } else { suspect };
        let is_cut_off = links_of(culprit) > 0;
        self.broken_links.push(([suspect, neighbor], cx.now + cx.timeout()));
        for (ends, _) in self.broken_links.iter().filter(|(ends, _)| is_cut_off && ends.contains(&culprit)) {
            self.servers.retain(|(server, _)| !ends.contains(server));
        }
        self.add(cx, [culprit]);
    }

    /// Returns the servers to avoid at `now`.
    pub(super) fn active(&self, now: Time) -> Vec<ServerId> {
        self.servers.iter().filter(|(_, until)| *until > now).map(|(server, _)| *server).collect()
    }
}
