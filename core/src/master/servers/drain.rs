//! Drains a chunkserver so that it can be removed. It gets no new chunks, its replicas are copied elsewhere,
//! and `status` reports when it is no longer needed. Its own replicas are not dropped meanwhile, so the drain
//! can be cancelled.

use alloc::format;

use crate::error::MasterError;
use crate::id::ServerId;
use crate::machine::Level;
use crate::master::Master;
use crate::master::chunks::locations::{Goal, Replica};
use crate::master::command::Change;
use crate::master::machine::Fx;
use crate::master::servers::Server;
use crate::reached;
use crate::time::Time;

impl Master {
    /// Returns whether a server is not draining, so that its replicas count.
    pub(in crate::master) fn stays(&self, server: ServerId) -> bool {
        !self.chunks.locations.index().is_draining(server)
    }

    /// Returns whether a replica counts towards its chunk's target: its server is not draining, its disk is
    /// writable, and its medium is as durable as the class requires.
    pub(in crate::master) fn stays_with(&self, replica: &Replica, goal: Goal) -> bool {
        let locations = &self.chunks.locations;
        self.stays(replica.server) && !locations.ails(replica) && locations.lasts(replica, goal)
    }

    /// Rejects the drain of an unknown server. A drain of a mistyped id would never finish.
    pub(in crate::master) fn check_leaver(&self, change: &Change) -> Result<(), MasterError> {
        match change {
            Change::Drain { server, draining: true, .. }
                if self.servers.by_id(*server).is_none() && self.catalog.place(*server).is_none() =>
            {
                Err(MasterError::InvalidArgument(format!(
                    "{server} is not one of the chunkservers that `cairn status` shows"
                )))
            }
            _ => Ok(()),
        }
    }

    pub(in crate::master) fn on_drain(&mut self, now: Time, server: ServerId, draining: bool, fx: &mut Fx) {
        self.chunks.locations.set_draining(server, draining);
        self.compare_layout(now);
        let what = if draining { "is being drained for removal" } else { "is no longer being drained" };
        fx.note(Level::Info, format!("{server} {what}"));
    }

    /// Returns the number of chunks that still need a draining server. Returns `None` if it is not draining
    /// or is dead, or while the number is unknown: a restarting server may regain a disk that it could not
    /// read before.
    pub(in crate::master) fn needed_for(&self, now: Time, server: ServerId) -> Option<u64> {
        self.servers.by_id(server).filter(|server| server.live)?;
        self.servers.peer(server)?;
        self.last_needed_for(now, server)
    }

    /// Returns whether a server that has just died was completely drained.
    pub(in crate::master) fn is_emptied(&self, now: Time, server: ServerId) -> bool {
        self.last_needed_for(now, server) == Some(0)
    }

    /// Like `needed_for`, but also for a server that has just died. Requires complete block reports: without
    /// one, a server may lack replicas that are counted, or hold unknown ones.
    fn last_needed_for(&self, now: Time, server: ServerId) -> Option<u64> {
        if self.stays(server) || !self.grace_is_over(now) {
            return None;
        }
        let is_known = |id| self.servers.vouches(id) && self.chunks.locations.has_told_all(id);
        let mut others = self.servers.iter().filter(|(id, other)| *id != server && other.live);
        // While chunks are being reindexed, the index may not reflect a dead server's losses yet.
        let all_told = !self.has_stripes_to_assess()
            && self.chunks.locations.is_judged()
            && self.chunks.locations.has_told_all(server)
            && others.all(|(id, _)| is_known(id));
        if !all_told {
            reached!("drain.not_known");
            return None;
        }
        let standing = self.chunks.locations.index();
        // Missing chunks may be on a disk that this server cannot read now. If it has such a disk, so may
        // replicas of under-replicated chunks.
        let (below, missing, ..) = self.class_counts();
        let unseen =
            if self.servers.by_id(server).is_some_and(Server::has_disk_out) { below } else { missing };
        // A shard may have a copy on a remaining server where it adds no fault tolerance to its stripe.
        let harm = self.chunks.health.harm;
        let unseen =
            unseen + harm.homeless.max(harm.needs_leaver).saturating_sub(standing.needed_for(server));
        Some(standing.needed_for(server) + unseen + self.catalog.open_on(server))
    }
}
