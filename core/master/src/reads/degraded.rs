//! Plans degraded reads in which a chunkserver decodes for the reader. The access control layer adds the
//! tokens.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::cluster::Cluster;
use crate::context::Context;
use crate::servers::Server;
use cairn_core_types::access::{Secret, ShardSource, Ticket, TicketShard};
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::{DecodePlan, Decoder, ReplicaPlace, SealedChunk};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShardPlaces {
    Located,
    Unknown,
}

/// The leader's plan for a chunk, if it is part of a stripe and some chunkserver can decode.
pub(super) fn decode_plan(cx: &Context, cluster: &mut Cluster, chunk: ChunkId) -> Option<Box<DecodePlan>> {
    let mut ticket = ticket_without_sources(cx, chunk, ShardPlaces::Located)?;
    let mut holders: Vec<ReplicaPlace> = Vec::new();
    for shard in ticket.shards.iter_mut().filter(|shard| shard.chunk != chunk) {
        let mut places = cluster.readable_replicas(cx, shard.chunk);
        // A chunkserver that has lost its connection to the master may still serve reads.
        places.sort_by_key(|place| cluster.servers.peer(place.server).is_none());
        for place in places {
            let holder_index = holders.iter().position(|holder| holder.server == place.server);
            shard
                .sources
                .push(ShardSource { server: holder_index.unwrap_or(holders.len()) as u16, token: None });
            if holder_index.is_none() {
                holders.push(place);
            }
        }
    }
    ticket.servers = holders.iter().map(|place| (place.server, place.address.clone())).collect();

    // Holders come first, because they read one shard from their own disks. Of m + 1 decoders, one is left
    // after any m failures.
    let count = usize::from(ticket.code.parity) + 1;
    let can_decode = |server: &Server| server.can_decode && server.is_usable();
    holders.retain(|place| cluster.servers.by_id(place.server).is_some_and(can_decode));
    cluster.rng.shuffle(&mut holders);
    holders.sort_by_key(|place| place.slow);
    holders.truncate(count);
    let others: Vec<ReplicaPlace> = cluster
        .servers
        .iter()
        .filter(|(id, server)| can_decode(server) && holders.iter().all(|place| place.server != *id))
        .take(count - holders.len())
        .map(|(id, server)| ReplicaPlace {
            server: id,
            address: server.address.clone(),
            rack: server.rack.clone(),
            token: None,
            slow: server.is_slow(),
            medium: None,
        })
        .collect();
    holders.extend(others);
    plan(ticket, holders)
}

/// A follower's plan for a chunk that is part of a stripe: any of `servers` may hold any shard, and may
/// decode.
pub(super) fn unlocated_decode_plan(
    cx: &Context,
    chunk: ChunkId,
    servers: &[ReplicaPlace],
) -> Option<Box<DecodePlan>> {
    let mut ticket = ticket_without_sources(cx, chunk, ShardPlaces::Unknown)?;
    ticket.servers = servers.iter().map(|place| (place.server, place.address.clone())).collect();
    for shard in ticket.shards.iter_mut().filter(|shard| shard.chunk != chunk) {
        shard.sources = (0..servers.len() as u16).map(|server| ShardSource { server, token: None }).collect();
    }
    plan(ticket, servers.to_vec())
}

fn ticket_without_sources(cx: &Context, chunk: ChunkId, shards_are: ShardPlaces) -> Option<Ticket> {
    let (stripe_id, _) = cx.catalog.chunk(chunk)?.group?;
    let stripe = cx.catalog.group(stripe_id)?;
    let shard = |id| {
        let SealedChunk { chunk, version, length, .. } = cx.catalog.chunk(id)?.sealed(id)?;
        Some(TicketShard { chunk, version, length, sources: Vec::new() })
    };
    let shards: Vec<TicketShard> = stripe.members(stripe_id).map(shard).collect::<Option<_>>()?;
    let wanted = shards.iter().position(|shard| shard.chunk == chunk)? as u8;
    Some(Ticket {
        code: stripe.code(),
        wanted,
        shards,
        servers: Vec::new(),
        is_located: shards_are == ShardPlaces::Located,
    })
}

fn plan(ticket: Ticket, decoders: Vec<ReplicaPlace>) -> Option<Box<DecodePlan>> {
    let decoders: Vec<Decoder> =
        decoders.into_iter().map(|place| Decoder { place, key: Secret([0; 32]) }).collect();
    (!decoders.is_empty() && ticket.fits_in_frame()).then(|| Box::new(DecodePlan { ticket, decoders }))
}
