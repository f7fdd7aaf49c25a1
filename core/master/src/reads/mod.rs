//! Read plans: which chunkservers a client asks for each extent of a file.

mod degraded;
pub(super) mod located;
pub(super) mod small_files;
pub(super) mod stale;

use crate::cluster::Cluster;
use crate::cluster::replicas::lost;
use crate::context::Context;
use crate::stripes::shards::StripeDetail;
use crate::stripes::{Stripes, shards};
use crate::tails::OpenTails;
use cairn_core_types::error::MasterError;
use cairn_core_types::message::{ExtentPlan, FilePlan, Identity};
use cairn_core_types::reached;

/// What locating a file's data uses of the rest of the master.
pub(super) struct LocateEnv<'a> {
    pub(super) cx: &'a Context,
    pub(super) cluster: &'a mut Cluster,
    pub(super) stripes: &'a mut Stripes,
    pub(super) tails: &'a OpenTails,
}

/// Completes a file's read plan, for a read from `offset`, with the servers that can serve each extent.
pub(super) fn add_locations(
    env: LocateEnv<'_>,
    identity: &Identity,
    plan: FilePlan,
    offset: u64,
) -> Result<FilePlan, MasterError> {
    let cx = env.cx;
    let mut plan = add_replicas(env, identity, plan, offset)?;
    cx.access.sign_plan(&mut plan, cx.catalog.has_range_tokens());
    Ok(plan)
}

/// Prepares a list of extents for a caller that reads no data. It gets no tokens, because a hole's length is
/// not that of its range in the chunk.
pub(super) fn unsigned(cx: &Context, mut plan: FilePlan) -> FilePlan {
    for extent in &mut plan.extents {
        extent.decode = None;
        // As in a signed plan, a checksum must not reveal anything about a neighbouring extent.
        if cx.access.has_members() && (extent.is_hole || extent.length < extent.chunk.length) {
            extent.chunk.crc = 0;
        }
    }
    plan
}

/// Like [`add_locations`], without the tokens.
pub(super) fn add_replicas(
    env: LocateEnv<'_>,
    identity: &Identity,
    mut plan: FilePlan,
    offset: u64,
) -> Result<FilePlan, MasterError> {
    let LocateEnv { cx, cluster, stripes, tails } = env;
    for extent in &mut plan.extents {
        find_replicas(cx, cluster, extent);
        if cx.catalog.has_cold() {
            // The other shards contain other users' files.
            let may_read_all_shards = !cx.access.has_members() || cx.catalog.require_root(identity).is_ok();
            let detail = if may_read_all_shards { StripeDetail::AllShards } else { StripeDetail::Summary };
            extent.group = shards::stripe_plan(cx, cluster, extent.chunk.chunk, detail);
            if !may_read_all_shards {
                extent.decode = degraded::decode_plan(cx, cluster, extent.chunk.chunk);
            }
        }
    }
    let is_unreachable = |first: &&ExtentPlan| {
        first.replicas.iter().all(|replica| cluster.servers.peer(replica.server).is_none())
    };
    if let Some(first) = plan.extents.first().filter(|first| first.group.is_some()).filter(is_unreachable) {
        // Clients of earlier releases may be unable to do a degraded read.
        stripes.request_reconstruction(first.chunk.chunk);
    }
    let first = plan.extents.first().filter(|first| first.replicas.is_empty());
    if let Some(first) = first
        && cluster.is_lost_scratch(cx, first.chunk.chunk)
    {
        return Err(lost("the file"));
    }
    let is_decodable =
        |first: &ExtentPlan| first.group.as_ref().is_some_and(|stripe| stripe.there >= stripe.code.data);
    if first.is_some_and(|first| !is_decodable(first)) && cluster.awaits_reports(cx) {
        reached!("requests.awaits_reports");
        return Err(cx.awaiting_reports());
    }
    tails.fill_plan(cx, cluster, &mut plan, offset);
    Ok(plan)
}

fn find_replicas(cx: &Context, cluster: &mut Cluster, extent: &mut ExtentPlan) {
    // The servers of an open chunk may not have reported it yet.
    extent.replicas = match cx.catalog.open_chunk(extent.chunk.chunk) {
        Some(_) => cluster.open_chunk_places(cx, extent.chunk.chunk),
        None => cluster.readable_replicas(cx, extent.chunk.chunk),
    };
    if extent.replicas.is_empty() {
        extent.corrupt = cluster.corrupt_replicas(cx, extent.chunk.chunk);
    }
}
