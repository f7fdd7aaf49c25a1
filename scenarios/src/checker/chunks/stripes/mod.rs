//! Checks erasure-coded stripes (invariants 70 to 72): parity matches the data byte for byte, each shard has
//! its own server, no unneeded shard is retained, and no stripe is dissolved before its chunks are replicated
//! again. `counted_only_if_reported` checks whether a replica may be dropped.

pub mod losses;
pub mod shrinking;
mod tolerance;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::id::ChunkId;
use cairn_core::master::Master;
use cairn_core::master::catalog::{Catalog, Chunk, ShardRole, Stripe};
use cairn_core::message::{ClusterStatus, FromServer, Message, ReplicaState, StorageClass};

use crate::cluster::{Cluster, Exemption, FileLocation, lock};
use crate::violation::Violations;

pub const NAME: &str = "groups";

/// Returns whether each shard can be assigned a distinct server from among those that hold it.
pub(super) fn has_distinct_servers<T: PartialEq + Clone>(shards: &[Vec<T>], taken: &[T]) -> bool {
    let Some((last, others)) = shards.split_last() else { return true };
    let mut free = last.iter().filter(|server| !taken.contains(server));
    free.any(|server| has_distinct_servers(others, &[taken, std::slice::from_ref(server)].concat()))
}

fn all_stripes(catalog: &Catalog) -> BTreeMap<ChunkId, Stripe> {
    catalog.stripes_after(ChunkId(0)).filter_map(|name| Some((name, catalog.group(name)?))).collect()
}

/// Checks the chunks of each stripe that is dissolved. Lost replicas still count, because the master may not
/// know of the loss yet.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let holders: Arc<Mutex<BTreeMap<ChunkId, BTreeSet<String>>>> = Arc::default();
    let holders_handle = holders.clone();
    cluster.world.observe_sends(move |_, from, _, _, message| match message {
        Message::FromServer(FromServer::ReplicaChanged(replica)) if replica.state == ReplicaState::Sealed => {
            lock(&holders_handle).entry(replica.chunk).or_default().insert(from.to_owned());
        }
        Message::FromServer(
            FromServer::BlockReport { report: 1, replicas, .. }
            | FromServer::ReportPage { report: 1, replicas, .. },
        ) => {
            for replica in replicas {
                lock(&holders_handle).entry(replica.chunk).or_default().insert(from.to_owned());
            }
        }
        Message::FromServer(FromServer::DropDone { chunk, dropped: true, .. }) => {
            lock(&holders_handle).entry(*chunk).or_default().remove(from);
        }
        _ => {}
    });
    let violations = violations.clone();
    let cluster_handle = cluster.clone();
    let mut applied = 0;
    let mut previous_stripes = BTreeMap::new();
    cluster.world.observe_master(move |_, master: &Master| {
        let catalog = master.catalog();
        if !catalog.has_cold() || catalog.applied() <= applied {
            return;
        }
        applied = catalog.applied();
        let dissolved = std::mem::replace(&mut previous_stripes, all_stripes(catalog))
            .into_iter()
            .filter(|(name, _)| catalog.group(*name).is_none());
        for (name, chunk) in dissolved
            .flat_map(|(name, stripe): (_, Stripe)| stripe.data.into_iter().map(move |chunk| (name, chunk)))
        {
            let replica_count = lock(&holders).get(&chunk).map_or(0, BTreeSet::len);
            if catalog.chunk(chunk).is_some_and(|entry| entry.group.is_none())
                && replica_count < 2
                && !cluster_handle.exempts(Exemption::AcceptedBackup, catalog.adopted().is_some())
            {
                violations.add(
                    NAME,
                    format!("stripe {name} is dissolved while {chunk} has {replica_count} replicas"),
                );
            }
        }
    });
}

/// Returns the first violation in a cluster that has converged.
pub fn check(cluster: &Cluster, status: &ClusterStatus) -> Result<(), String> {
    let read = |catalog: &Catalog| {
        let chunks = catalog.chunks_after(None);
        catalog.has_cold().then(|| (all_stripes(catalog), chunks.collect::<BTreeMap<ChunkId, Chunk>>()))
    };
    let Some((stripes, chunks)) = cluster.catalog(read).ok_or("the master is down")? else { return Ok(()) };
    let cold = status.cold.clone().unwrap_or_default();
    if cold.hurt > 0 || cold.making > 0 {
        return Err(format!("{} stripes are degraded, {} are being encoded", cold.hurt, cold.making));
    }
    if cold.too_wide > 0 || cold.risk.is_some() || cold.assessing {
        return Err(format!(
            "{} stripes are too wide for the racks; at risk: {:?}",
            cold.too_wide, cold.risk
        ));
    }
    let length =
        |id: &ChunkId| chunks.get(id).and_then(|chunk| chunk.sealed(*id)).map_or(0, |sealed| sealed.length);
    let chunks_where = |predicate: &dyn Fn(&Chunk) -> bool| {
        Vec::from_iter(chunks.iter().filter(|(_, chunk)| predicate(chunk)).map(|(id, _)| *id))
    };
    let role = |role| chunks_where(&|chunk| chunk.group.is_some_and(|(_, shard_role)| shard_role == role));
    if let Some(chunk) = [role(ShardRole::Dead), role(ShardRole::Leaving)].concat().first()
        && cold.code.is_some()
    {
        return Err(format!("{chunk} is still retained in its stripe: {:?}", chunks[chunk]));
    }
    let encoded = chunks_where(&Chunk::is_encoded);
    let saved = encoded.iter().map(|id| length(id) * u64::from(chunks[id].goal - 1)).sum();
    let bytes = |ids: &[ChunkId]| ids.iter().map(length).sum::<u64>();
    let counted = (
        stripes.len() as u64,
        bytes(&encoded),
        saved,
        bytes(&role(ShardRole::Parity)),
        bytes(&role(ShardRole::Dead)),
    );
    let reported = (cold.groups, cold.coded_bytes, cold.saved_bytes, cold.parity_bytes, cold.dead_bytes);
    if reported != counted {
        return Err(format!(
            "stripes and encoded, saved, parity and dead bytes are reported as {reported:?}, \
            but are {counted:?}"
        ));
    }
    let unencoded =
        chunks_where(&|chunk| chunk.class == StorageClass::Cold && chunk.group.is_none() && chunk.goal > 1);
    let longest = unencoded
        .iter()
        .map(length)
        .max()
        .filter(|longest| *longest >= cluster.shape.master.cold_least_bytes);
    let equal_lengths = unencoded.iter().filter(|id| Some(length(id)) == longest).count();
    if cold.code.is_some_and(|code| equal_lengths >= code.data.into()) {
        return Err(format!("{equal_lengths} cold chunks of equal length are not encoded"));
    }
    let files = cluster.chunk_locations();
    for (name, stripe) in &stripes {
        let shards: Vec<&[FileLocation]> =
            stripe.members(*name).map(|id| files.get(&id).map_or(&[][..], Vec::as_slice)).collect();
        let replicated = stripe.data.iter().filter(|id| !encoded.contains(id)).count();
        if replicated == stripe.data.len() || cold.code.is_some() && replicated * 3 >= stripe.data.len() {
            return Err(format!("{replicated} chunks of stripe {name} no longer need it"));
        }
        check_stripe(cluster, stripe, &shards).map_err(|text| format!("stripe {name}: {text}"))?;
    }
    tolerance::check_reported(cluster, &tolerance::racks_of_servers(cluster))
}

/// Checks a stripe's placement and parity. `shards` lists the files of each shard.
fn check_stripe(cluster: &Cluster, stripe: &Stripe, shards: &[&[FileLocation]]) -> Result<(), String> {
    let servers: Vec<Vec<&str>> =
        shards.iter().map(|files| files.iter().map(|(server, ..)| &**server).collect()).collect();
    if !has_distinct_servers(&servers, &[]) {
        return Err(format!("its shards are on {servers:?}"));
    }
    let racks = cluster.racks();
    for rack in racks.iter().filter(|_| racks.len() > 1) {
        let rack_servers = cluster.servers_of_rack(rack);
        let lost = servers
            .iter()
            .filter(|holders| holders.iter().all(|server| rack_servers.iter().any(|name| name == server)))
            .count();
        if lost > stripe.parity.into() {
            return Err(format!("it would lose {lost} shards with {rack}"));
        }
    }
    let read = |files: &&[FileLocation]| {
        files
            .first()
            .and_then(|(server, volume, path)| cluster.world.read_file(server, *volume, path))
            .unwrap_or_default()
    };
    let bytes: Vec<Vec<u8>> = shards.iter().map(read).collect();
    let (data, parity) = bytes.split_at(stripe.data.len());
    for (j, parity) in parity.iter().enumerate() {
        let expected = compute_parity(data, j);
        let (actual, trailer) = parity.split_at(expected.len().min(parity.len()));
        let is_in_trailer = |(i, chunk): (usize, &ChunkId)| {
            trailer.get(20 + 24 * i..28 + 24 * i) == Some(&chunk.0.to_le_bytes())
        };
        if actual != expected
            || trailer.get(11) != Some(&(j as u8))
            || !stripe.data.iter().enumerate().all(is_in_trailer)
        {
            return Err(format!("parity shard {j} does not match the data"));
        }
    }
    Ok(())
}

/// Computes parity shard `parity_index` by Horner's rule, with doubling only, which is independent of the
/// daemons' implementation.
fn compute_parity(data: &[Vec<u8>], parity_index: usize) -> Vec<u8> {
    let scaled: Vec<u8> = (0..=255)
        .map(|byte| {
            (0..parity_index).fold(byte, |byte: u8, _| (byte << 1) ^ if byte > 127 { 0x1d } else { 0 })
        })
        .collect();
    let mut parity = vec![0_u8; data.iter().map(Vec::len).max().unwrap_or(0)];
    for chunk in data.iter().rev() {
        for (at, byte) in parity.iter_mut().enumerate() {
            *byte = scaled[usize::from(*byte)] ^ chunk.get(at).copied().unwrap_or(0);
        }
    }
    parity
}
