//! Stale reads: requests that a follower serves for clients that accept bounded staleness.
//!
//! A follower has the catalog, but knows neither replica locations nor the lengths of open tails. While there
//! is a leader, requests that need those are redirected to it. Without a leader, the follower responds with
//! what it has.

use alloc::vec::Vec;

use super::Master;
use super::machine::Phase;
use super::requests::MAX_EXTENTS;
use crate::code::Code;
use crate::error::MasterError;
use crate::message::{ANY_AGE, FilePlan, Identity, MasterReply, MasterRequest, ReplicaPlace};
use crate::requests::Stale;
use crate::time::Time;

/// The maximum number of chunkservers listed for one extent. `MOST_PLACES` is the limit for a whole response.
const MOST_SERVERS: usize = 1_024;
const MOST_PLACES: usize = 10_000;

impl Master {
    /// Returns whether this master handles a request as a stale read.
    pub(super) fn answers_stale(&self, now: Time, stale_ms: u64, body: &MasterRequest) -> bool {
        let stale = body.rules().stale;
        if stale_ms == 0 || stale == Stale::No || self.phase != Phase::Starting {
            return false;
        }
        let view = self.view(now);
        if !self.group.has_a_past(view) {
            return false;
        }
        // A client that accepts any age has failed to find the leader, and is redirected if there is one.
        let is_young = stale_ms != ANY_AGE && self.group.age(now).is_some_and(|age| age.as_ms() <= stale_ms);
        !self.group.is_served(view) || is_young && stale == Stale::Yes
    }

    /// Serves a stale read, or fails if this master's metadata is older than `stale_ms`.
    pub(super) fn read_stale(
        &mut self,
        now: Time,
        stale_ms: u64,
        identity: &Identity,
        body: MasterRequest,
    ) -> Result<MasterReply, MasterError> {
        let age_ms = self.group.age(now).map(|age| age.as_ms());
        // If this master has not heard from a leader since it started, report the age of its last record.
        let by_the_wall = self.wall.at(now).0.saturating_sub(self.catalog.latest().0);
        let behind = MasterError::Behind(age_ms.unwrap_or(by_the_wall));
        if age_ms.unwrap_or(ANY_AGE) > stale_ms {
            return Err(behind);
        }
        // For an erasure-coded extent, every chunkserver is named once for each shard.
        let shards = if self.catalog.has_cold() { Code::MOST.width() } else { 1 };
        let extents = (MOST_PLACES / shards / self.catalog.places().count().max(1)).clamp(1, MAX_EXTENTS);
        let reply = match &body {
            MasterRequest::Locate { path, offset, length } => {
                self.anywhere(self.catalog.plan(identity, path, *offset, *length, extents)?)?
            }
            MasterRequest::LocateFile { file, offset, length } => {
                self.anywhere(self.catalog.plan_of(identity, *file, *offset, *length, extents)?)?
            }
            _ => self.on_read(now, identity, body.clone())?,
        };
        if self.tails_in(&body, &reply).is_empty() {
            return self.with_lengths(reply);
        }
        let view = self.view(now);
        match reply {
            _ if self.group.is_served(view) => Err(MasterError::Unavailable(self.group.leader_name(view))),
            _ if stale_ms != ANY_AGE => Err(behind),
            MasterReply::Located(_) => self.without_end(reply).ok_or_else(|| {
                let why = "only the leader knows the length of a file that is being appended to, and there \
            is no leader";
                MasterError::Outdated(why.into())
            }),
            _ => self.with_lengths(reply),
        }
    }

    fn with_lengths(&self, reply: MasterReply) -> Result<MasterReply, MasterError> {
        let mut result = Ok(reply);
        self.fill_lengths(&mut result);
        result
    }

    /// Completes a read plan by listing every chunkserver, so that the reader tries them until one has the
    /// right version of the chunk.
    fn anywhere(&self, mut plan: FilePlan) -> Result<MasterReply, MasterError> {
        let servers = self.catalog.places().take(MOST_SERVERS).map(|(server, place)| {
            let (address, rack) = (place.address.clone(), place.rack.clone());
            ReplicaPlace { server, address, rack, token: None, slow: false, medium: None }
        });
        let servers: Vec<ReplicaPlace> = servers.collect();
        for extent in &mut plan.extents {
            extent.replicas.clone_from(&servers);
            extent.decode = self.unlocated_decode_plan(extent.chunk.chunk, &servers);
        }
        if self.access.is_closed() {
            let why = "reading needs the leader's token keys, and this master has not heard from a leader \
            since it started";
            let key = self.group.leaders_key.as_ref().ok_or_else(|| MasterError::Outdated(why.into()))?;
            self.access.sign_plan_with(key, &mut plan, self.catalog.has_windows());
        }
        Ok(MasterReply::Located(plan))
    }
}
