//! Emptying a server so that it can be taken away: nothing new goes to it, what it has is copied elsewhere, and an operator is
//! told when nothing needs it any more. Its own replicas stay until then, and if it is to stay after all.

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
    /// Whether a server is there to stay: what it has counts.
    pub(in crate::master) fn stays(&self, server: ServerId) -> bool {
        !self.chunks.locations.index().is_draining(server)
    }

    /// Whether a replica is there to stay: its server does, its disk takes writes, and no power cut may take what is to be durable.
    pub(in crate::master) fn stays_with(&self, replica: &Replica, goal: Goal) -> bool {
        let locations = &self.chunks.locations;
        self.stays(replica.server) && !locations.ails(replica) && locations.lasts(replica, goal)
    }

    /// Only a server that the master has met can be emptied: a mistyped one would never be.
    pub(in crate::master) fn check_leaver(&self, change: &Change) -> Result<(), MasterError> {
        match change {
            Change::Drain { server, draining: true, .. }
                if self.servers.by_id(*server).is_none() && self.catalog.place(*server).is_none() =>
            {
                Err(MasterError::InvalidArgument(format!(
                    "{server} is none of the chunkservers that `cairn status` shows"
                )))
            }
            _ => Ok(()),
        }
    }

    pub(in crate::master) fn on_drain(&mut self, now: Time, server: ServerId, draining: bool, fx: &mut Fx) {
        self.chunks.locations.set_draining(server, draining);
        self.compare_layout(now);
        let what = if draining { "is being emptied, to be taken away" } else { "stays after all" };
        fx.note(Level::Info, format!("{server} {what}"));
    }

    /// For how many chunks a server that is to go is still needed. `None` if it stays or is dead, or as long as that can't be known:
    /// one that is just being started again may have a disk back that it could not read before.
    pub(in crate::master) fn needed_for(&self, now: Time, server: ServerId) -> Option<u64> {
        self.servers.by_id(server).filter(|server| server.live)?;
        self.servers.peer(server)?;
        self.last_needed_for(now, server)
    }

    /// Whether a server that just died was to go, and nothing needed it.
    pub(in crate::master) fn is_emptied(&self, now: Time, server: ServerId) -> bool {
        self.last_needed_for(now, server) == Some(0)
    }

    /// A server that has not told of all that it has may lack what it is counted for, or have what nobody knows of.
    fn last_needed_for(&self, now: Time, server: ServerId) -> Option<u64> {
        if self.stays(server) || !self.grace_is_over(now) {
            return None;
        }
        let is_known = |id| self.servers.vouches(id) && self.chunks.locations.has_told_all(id);
        let mut others = self.servers.iter().filter(|(id, other)| *id != server && other.live);
        // While chunks are looked at again, the index may not know yet what a dead server had.
        let all_told = !self.has_stripes_to_assess()
            && self.chunks.locations.is_judged()
            && self.chunks.locations.has_told_all(server)
            && others.all(|(id, _)| is_known(id));
        if !all_told {
            reached!("drain.not_known");
            return None;
        }
        let standing = self.chunks.locations.index();
        // What is missing may be on a disk of this server that it can't read now; so may a replica be of what has too few.
        let (below, missing, ..) = self.class_counts();
        let unseen =
            if self.servers.by_id(server).is_some_and(Server::has_disk_out) { below } else { missing };
        // A member may have a replica that stays, and be of no use to its group there.
        let harm = self.chunks.health.harm;
        let unseen =
            unseen + harm.homeless.max(harm.needs_leaver).saturating_sub(standing.needed_for(server));
        Some(standing.needed_for(server) + unseen + self.catalog.open_on(server))
    }
}
