//! Reads that a master answers which does not lead, for clients that take an answer of some age.
//!
//! It has the log, and knows neither where replicas are nor how long logs have grown. While a master leads, who needs that is sent there. While
//! none does, readers get what there is.

use alloc::vec::Vec;

use super::degraded;
use crate::error::MasterError;
use crate::master::context::{Context, Phase};
use crate::master::history::Witnesses;
use crate::master::raft::Group;
use crate::master::tails::OpenTails;
use crate::message::{ANY_AGE, FilePlan, MasterReply, MasterRequest, ReplicaPlace};
use crate::requests::Stale;

/// Chunkservers that are named for one extent, and for all of an answer.
const MOST_SERVERS: usize = 1_024;
pub(in crate::master) const MOST_PLACES: usize = 10_000;

/// Whether this master, which does not lead, has a word of its own for a request.
pub(in crate::master) fn answers_stale(
    cx: &Context,
    raft: &Group,
    witnesses: &Witnesses,
    stale_ms: u64,
    body: &MasterRequest,
) -> bool {
    let stale = body.rules().stale;
    if stale_ms == 0 || stale == Stale::No || cx.phase != Phase::Starting {
        return false;
    }
    let view = witnesses.view(cx);
    if !raft.has_a_past(view) {
        return false;
    }
    // Whoever takes any age has not found the leader, and is told of it.
    let is_young = stale_ms != ANY_AGE && raft.age(cx.now).is_some_and(|age| age.as_ms() <= stale_ms);
    !raft.is_served(view) || is_young && stale == Stale::Yes
}

pub(in crate::master) fn with_lengths(
    cx: &Context,
    tails: &OpenTails,
    reply: MasterReply,
) -> Result<MasterReply, MasterError> {
    let mut result = Ok(reply);
    tails.fill_lengths(cx, &mut result);
    result
}

/// A plan by which readers ask all chunkservers, until one has the chunk at its version.
pub(in crate::master) fn anywhere(
    cx: &Context,
    raft: &Group,
    mut plan: FilePlan,
) -> Result<MasterReply, MasterError> {
    let servers = cx.catalog.places().take(MOST_SERVERS).map(|(server, place)| {
        let (address, rack) = (place.address.clone(), place.rack.clone());
        ReplicaPlace { server, address, rack, token: None, slow: false, medium: None }
    });
    let servers: Vec<ReplicaPlace> = servers.collect();
    for extent in &mut plan.extents {
        extent.replicas.clone_from(&servers);
        extent.decode = degraded::unlocated_decode_plan(cx, extent.chunk.chunk, &servers);
    }
    if cx.access.is_closed() {
        let why = "chunkservers let readers in by keys of a master that leads, and this one has heard of none since its start";
        let key = raft.leaders_key.as_ref().ok_or_else(|| MasterError::Outdated(why.into()))?;
        cx.access.sign_plan_with(key, &mut plan, cx.catalog.has_windows());
    }
    Ok(MasterReply::Located(plan))
}
