//! Handles chunkservers during a split brain: one master was started with `--accept-backup` while the others
//! were only unreachable.
//!
//! The masters settle which history continues when they reconnect. Chunkservers can reach either side first,
//! so each carries the [`Lineage`](crate::message::Lineage) of the log that it followed last:
//!
//! - The accepted master declines a chunkserver whose Raft group served clients after the acceptance. It also
//!   retains the replicas of older chunks for a while, because it cannot distinguish a lost group from a
//!   partitioned one.
//! - The Raft group that kept serving takes back the chunkservers of the accepted master. Their replicas are
//!   no evidence that its log is an old copy.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::Registration;
use crate::id::{ChunkId, ServerId};
use crate::machine::Level;
use crate::master::Master;
use crate::master::command::Change;
use crate::master::levels;
use crate::master::machine::Fx;
use crate::message::ToServer;
use crate::time::{Time, UnixMs};

/// Chunkservers that came back from a history that was accepted by mistake.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Returned {
    servers: BTreeSet<ServerId>,
    /// The highest chunk that the other history created or sealed, until the log has skipped its id.
    unskipped: Option<ChunkId>,
}

impl Master {
    /// Whether a chunkserver last followed an accepted history that this group has outlived.
    pub(super) fn comes_from_mistaken_history(&self, now: Time, asked: &Registration) -> bool {
        let accepted = asked.lineage.and_then(|lineage| lineage.accepted);
        self.catalog.has_masters()
            && accepted > self.catalog.adopted()
            && accepted.is_some_and(|accepted| self.group.has_outlived(self.view(now), accepted))
    }

    /// Compares the log that a registering chunkserver followed with this one. Returns why the server is declined, if it is.
    pub(super) fn check_history(&mut self, now: Time, asked: &Registration, fx: &mut Fx) -> Option<String> {
        if self.comes_from_mistaken_history(now, asked) {
            self.witnesses.returned.servers.insert(asked.server);
            self.weigh(asked.server, true, "", fx);
            return None;
        }
        self.belongs_to_surviving_group(now, asked)
            .or_else(|| self.hear_witness(now, (asked.server, &asked.address), asked.obeyed, fx))
    }

    /// Returns the reason to decline a chunkserver whose masters served clients after an operator declared
    /// them lost.
    fn belongs_to_surviving_group(&self, now: Time, asked: &Registration) -> Option<String> {
        let (accepted, theirs) = (self.catalog.left_group_at()?, asked.lineage?);
        // A change that lies in the future, or that this log has too, only shows that the old leader's clock was ahead.
        let is_skewed =
            theirs.changed > self.wall.at(now) || theirs.changed == self.catalog.lineage().changed;
        (theirs.accepted < Some(accepted) && theirs.changed > accepted && !is_skewed).then(|| {
            format!(
                "it was started with --accept-backup at {accepted}, but this chunkserver's masters still served clients after that. Reconnect \
                 them; if they are lost now, start this master once more with --accept-backup"
            )
        })
    }

    /// Handles a replica that this log cannot explain. Returns whether its server came back from a mistaken
    /// history, whose ids the log then skips.
    pub(super) fn skip_if_of_mistaken_history(
        &mut self,
        now: Time,
        server: ServerId,
        chunk: ChunkId,
    ) -> bool {
        let returned = &mut self.witnesses.returned;
        if !returned.servers.contains(&server) {
            return false;
        }
        if self.catalog.rules().level >= levels::SAFETY {
            returned.unskipped = returned.unskipped.max(Some(chunk));
            self.propose_skip(now);
        }
        true
    }

    fn propose_skip(&mut self, now: Time) {
        if let Some(chunk) = self.witnesses.returned.unskipped
            && !self.group.proposes(|change| matches!(change, Change::SkipChunkIds { .. }))
        {
            let drawn = self.catalog.leap_behind(chunk, self.rng.u64());
            self.propose(now, Change::SkipChunkIds { drawn });
        }
    }

    /// Handles an applied `SkipChunkIds` record. Once the log is past all foreign ids, the returned
    /// chunkservers report again, so that their seals are adopted.
    pub(in crate::master) fn on_ids_skipped(&mut self, now: Time, fx: &mut Fx) {
        let next = self.catalog.next_chunk();
        if self
            .witnesses
            .returned
            .unskipped
            .take_if(|chunk| *chunk < next || next == ChunkId(u64::MAX))
            .is_none()
        {
            return self.propose_skip(now);
        }
        for server in &self.witnesses.returned.servers {
            self.servers.send(*server, ToServer::RequestReport, fx);
        }
    }

    /// Whether a chunkserver must keep its old lineage for now: the next leader needs it to explain the server's replicas.
    pub(super) fn awaits_skipped_ids(&self, server: ServerId) -> bool {
        let returned = &self.witnesses.returned;
        returned.unskipped.is_some() && returned.servers.contains(&server)
    }

    /// Until when the replicas of chunks from before `--accept-backup` are kept, if that time has not passed.
    fn hold_ends(&self, now: Time) -> Option<UnixMs> {
        let hold = self.config.accept_backup_hold_ms;
        let until = UnixMs(self.catalog.left_group_at()?.0.saturating_add(hold));
        (hold > 0 && self.wall.at(now) < until).then_some(until)
    }

    /// Whether the replicas of chunks from before `--accept-backup` are still kept.
    pub(in crate::master) fn holds_older_replicas(&self, now: Time) -> bool {
        self.hold_ends(now).is_some()
    }

    /// Returns whether all replicas of a chunk must be retained, because the masters that were declared lost
    /// may still need them.
    pub(in crate::master) fn is_held(&self, now: Time, chunk: ChunkId) -> bool {
        self.holds_older_replicas(now) && self.catalog.is_of_backup(chunk)
    }

    /// Tells the operator why deleting older files frees no space.
    pub(in crate::master) fn announce_hold(&self, now: Time, fx: &mut Fx) {
        if let Some(until) = self.hold_ends(now) {
            let text = format!(
                "chunks from before --accept-backup are not deleted until {until}, in case the other masters are still running. If they are \
                 lost, set accept_backup_hold_ms to 0 to free the space earlier"
            );
            fx.note(Level::Info, text);
        }
    }
}
