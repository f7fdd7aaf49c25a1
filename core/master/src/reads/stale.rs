//! Stale reads: requests that a follower serves for clients that accept bounded staleness.
//!
//! A follower has the catalog, but knows neither replica locations nor the lengths of open tails. While there
//! is a leader, requests that need those are redirected to it. Without a leader, the follower responds with
//! what it has.

use alloc::vec::Vec;

use super::degraded;
use crate::context::{Context, Phase};
use crate::history::LogAuthorityVotes;
use crate::raft::RaftNode;
use crate::tails::OpenTails;
use cairn_core_types::error::MasterError;
use cairn_core_types::message::{FilePlan, MasterReply, MasterRequest, ReplicaPlace, UNBOUNDED_STALENESS};
use cairn_core_types::requests::Stale;

/// The maximum number of chunkservers listed for one extent. `MAX_PLACES` is the limit for a whole response.
const MAX_SERVERS: usize = 1_024;
pub(crate) const MAX_PLACES: usize = 10_000;

/// Returns whether this master handles a request as a stale read.
pub(crate) fn serves_as_stale_read(
    cx: &Context,
    raft: &RaftNode,
    log_authority: &LogAuthorityVotes,
    stale_ms: u64,
    body: &MasterRequest,
) -> bool {
    let stale = body.rules().stale;
    if stale_ms == 0 || stale == Stale::No || cx.phase != Phase::Starting {
        return false;
    }
    let view = log_authority.view(cx);
    if !raft.can_serve_stale_reads(view) {
        return false;
    }
    // A client that accepts any age has failed to find the leader, and is redirected if there is one.
    let is_fresh_enough =
        stale_ms != UNBOUNDED_STALENESS && raft.age(cx.now).is_some_and(|age| age.as_ms() <= stale_ms);
    !raft.is_served(view) || is_fresh_enough && stale == Stale::Yes
}

pub(crate) fn with_lengths(
    cx: &Context,
    tails: &OpenTails,
    reply: MasterReply,
) -> Result<MasterReply, MasterError> {
    let mut result = Ok(reply);
    tails.fill_lengths(cx, &mut result);
    result
}

/// Completes a read plan by listing every chunkserver, so that the reader tries them until one has the right
/// version of the chunk.
pub(crate) fn list_all_servers(
    cx: &Context,
    raft: &RaftNode,
    mut plan: FilePlan,
) -> Result<MasterReply, MasterError> {
    let servers = cx.catalog.places().take(MAX_SERVERS).map(|(server, place)| ReplicaPlace {
        server,
        address: place.address.clone(),
        rack: place.rack.clone(),
        token: None,
        slow: false,
        medium: None,
    });
    let servers: Vec<ReplicaPlace> = servers.collect();
    for extent in &mut plan.extents {
        extent.replicas.clone_from(&servers);
        extent.decode = degraded::unlocated_decode_plan(cx, extent.chunk.chunk, &servers);
    }
    if cx.access.is_closed() {
        let reason = "reading needs the leader's token keys, and this master has not heard from a leader \
            since it started";
        let key = raft.leaders_key.as_ref().ok_or_else(|| MasterError::Outdated(reason.into()))?;
        cx.access.sign_plan_with(key, &mut plan, cx.catalog.has_range_tokens());
    }
    Ok(MasterReply::Located(plan))
}
