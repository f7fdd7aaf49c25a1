//! The set of chunkservers that are being drained for removal. No new grant may name one of them.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::apply::Plan;
use super::files::chunks::OpenChunk;
use super::names::permission;
use super::{Catalog, Event};
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::ServerId;
use cairn_core_types::message::Identity;
use cairn_core_types::reached;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DrainState {
    Draining,
    InService,
}

impl Catalog {
    /// Whether `server` is being drained.
    pub fn is_draining(&self, server: ServerId) -> bool {
        self.draining.contains(&server)
    }

    /// Counts the open chunks that have a replica on `server`.
    pub fn open_chunks_on(&self, server: ServerId) -> u64 {
        let is_member = |open: &OpenChunk| open.members.iter().any(|member| member.server == server);
        let grants = self.chunks.open().filter_map(|chunk| self.chunks.grant_of(chunk));
        grants.filter(|open| is_member(open)).count() as u64
    }

    pub(super) fn prepare_drain<'a>(
        &self,
        identity: &Identity,
        server: ServerId,
        draining: bool,
    ) -> Result<Plan<'a>, MasterError> {
        if !permission::is_root(identity) {
            return Err(MasterError::denied(server.to_string(), Denial::Drain));
        }
        Ok(Plan::Drain(server, draining))
    }

    pub(super) fn commit_drain(&mut self, server: ServerId, state: DrainState, events: &mut Vec<Event>) {
        let changed = if state == DrainState::Draining {
            self.draining.insert(server)
        } else {
            self.draining.remove(&server)
        };
        if changed {
            events.push(Event::Drain(server, state == DrainState::Draining));
        }
    }

    /// Rejects a grant that names a draining server. The grant may have been in flight when the drain began,
    /// and once the operator has been told that the server is no longer needed, no new chunk may depend on
    /// it.
    pub(super) fn check_grant_not_draining(&self, open: &OpenChunk) -> Result<(), MasterError> {
        let draining_server =
            open.members.iter().map(|member| member.server).find(|server| self.is_draining(*server));
        match draining_server {
            Some(server) => {
                reached!("grants.member_draining");
                Err(MasterError::Busy(format!("{server} is being drained")))
            }
            None => Ok(()),
        }
    }
}
