//! Checks erasure-coded stripes (invariants 70 to 72): parity matches the data byte for byte, each shard has
//! its own server, no unneeded shard is retained, and no stripe is dissolved before its chunks are replicated
//! again. `beliefs` checks whether a replica may be dropped.

pub mod losses;
pub mod shrinking;
mod tolerance;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::id::ChunkId;
use cairn_core::master::Master;
use cairn_core::master::catalog::{Catalog, Chunk, ShardRole, Stripe};
use cairn_core::message::{ClusterStatus, FromServer, Message, ReplicaState, StorageClass};

use crate::cluster::{Cluster, Place, lock};
use crate::violation::Violations;

pub const NAME: &str = "groups";

/// Returns whether each shard can be assigned a distinct server from among those that hold it.
pub(super) fn is_whole<T: PartialEq + Clone>(members: &[Vec<T>], taken: &[T]) -> bool {
    let Some((last, others)) = members.split_last() else { return true };
    let mut free = last.iter().filter(|server| !taken.contains(server));
    free.any(|server| is_whole(others, &[taken, std::slice::from_ref(server)].concat()))
}

fn all(catalog: &Catalog) -> BTreeMap<ChunkId, Stripe> {
    catalog.stripes_after(ChunkId(0)).filter_map(|name| Some((name, catalog.group(name)?))).collect()
}

/// Checks the chunks of each stripe that is dissolved. Lost replicas still count, because the master may not
/// know of the loss yet.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let holders: Arc<Mutex<BTreeMap<ChunkId, BTreeSet<String>>>> = Arc::default();
    let told = holders.clone();
    cluster.world.observe_sends(move |_, from, _, _, message| match message {
        Message::FromServer(FromServer::ReplicaChanged(replica)) if replica.state == ReplicaState::Sealed => {
            lock(&told).entry(replica.chunk).or_default().insert(from.to_owned());
        }
        Message::FromServer(FromServer::BlockReport { report: 1, replicas, .. }) => {
            for replica in replicas {
                lock(&told).entry(replica.chunk).or_default().insert(from.to_owned());
            }
        }
        Message::FromServer(FromServer::DropDone { chunk, dropped: true, .. }) => {
            lock(&told).entry(*chunk).or_default().remove(from);
        }
        _ => {}
    });
    let violations = violations.clone();
    let mut applied = 0;
    let mut before = BTreeMap::new();
    cluster.world.observe_master(move |_, master: &Master| {
        let catalog = master.catalog();
        if !catalog.has_cold() || catalog.applied() <= applied || catalog.adopted().is_some() {
            return;
        }
        applied = catalog.applied();
        let ended = std::mem::replace(&mut before, all(catalog))
            .into_iter()
            .filter(|(name, _)| catalog.group(*name).is_none());
        for (name, chunk) in ended
            .flat_map(|(name, group): (_, Stripe)| group.data.into_iter().map(move |chunk| (name, chunk)))
        {
            let have = lock(&holders).get(&chunk).map_or(0, BTreeSet::len);
            if catalog.chunk(chunk).is_some_and(|entry| entry.group.is_none()) && have < 2 {
                violations.add(NAME, format!("stripe {name} is dissolved while {chunk} has {have} replicas"));
            }
        }
    });
}

/// Returns the first violation in a cluster that has converged.
pub fn check(cluster: &Cluster, status: &ClusterStatus) -> Result<(), String> {
    let read = |catalog: &Catalog| {
        let chunks = catalog.chunks_after(None);
        catalog.has_cold().then(|| (all(catalog), chunks.collect::<BTreeMap<ChunkId, Chunk>>()))
    };
    let Some((groups, chunks)) = cluster.catalog(read).flatten() else { return Ok(()) };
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
    let those = |is: &dyn Fn(&Chunk) -> bool| {
        Vec::from_iter(chunks.iter().filter(|(_, chunk)| is(chunk)).map(|(id, _)| *id))
    };
    let role = |role| those(&|chunk| chunk.group.is_some_and(|(_, its)| its == role));
    if let Some(chunk) = [role(ShardRole::Dead), role(ShardRole::Leaving)].concat().first()
        && cold.code.is_some()
    {
        return Err(format!("{chunk} is still retained in its stripe: {:?}", chunks[chunk]));
    }
    let encoded = those(&Chunk::is_encoded);
    let saved = encoded.iter().map(|id| length(id) * u64::from(chunks[id].goal - 1)).sum();
    let bytes = |ids: &[ChunkId]| ids.iter().map(length).sum::<u64>();
    let counted = (
        groups.len() as u64,
        bytes(&encoded),
        saved,
        bytes(&role(ShardRole::Parity)),
        bytes(&role(ShardRole::Dead)),
    );
    let shown = (cold.groups, cold.coded_bytes, cold.saved_bytes, cold.parity_bytes, cold.dead_bytes);
    if shown != counted {
        return Err(format!(
            "stripes and encoded, saved, parity and dead bytes are reported as {shown:?}, \
            but are {counted:?}"
        ));
    }
    let left = those(&|chunk| chunk.class == StorageClass::Cold && chunk.group.is_none() && chunk.goal > 1);
    let longest =
        left.iter().map(length).max().filter(|longest| *longest >= cluster.shape.master.cold_least_bytes);
    let alike = left.iter().filter(|id| Some(length(id)) == longest).count();
    if cold.code.is_some_and(|code| alike >= code.data.into()) {
        return Err(format!("{alike} cold chunks of equal length are not encoded"));
    }
    let files = cluster.places();
    for (name, group) in &groups {
        let members: Vec<&[Place]> =
            group.members(*name).map(|id| files.get(&id).map_or(&[][..], Vec::as_slice)).collect();
        let warm = group.data.iter().filter(|id| !encoded.contains(id)).count();
        if warm == group.data.len() || cold.code.is_some() && warm * 3 >= group.data.len() {
            return Err(format!("{warm} chunks of stripe {name} no longer need it"));
        }
        check_stripe(cluster, group, &members).map_err(|text| format!("stripe {name}: {text}"))?;
    }
    tolerance::check_reported(cluster, &tolerance::racks_of_servers(cluster))
}

/// Checks a stripe's placement and parity. `members` lists the files of each shard.
fn check_stripe(cluster: &Cluster, group: &Stripe, members: &[&[Place]]) -> Result<(), String> {
    let servers: Vec<Vec<&str>> =
        members.iter().map(|files| files.iter().map(|(server, ..)| &**server).collect()).collect();
    if !is_whole(&servers, &[]) {
        return Err(format!("its shards are on {servers:?}"));
    }
    let racks = cluster.racks();
    for rack in racks.iter().filter(|_| racks.len() > 1) {
        let here = cluster.servers_of_rack(rack);
        let lost = servers
            .iter()
            .filter(|of| of.iter().all(|server| here.iter().any(|name| name == server)))
            .count();
        if lost > group.parity.into() {
            return Err(format!("it would lose {lost} shards with {rack}"));
        }
    }
    let read = |files: &&[Place]| {
        files
            .first()
            .and_then(|(server, volume, path)| cluster.world.read_file(server, *volume, path))
            .unwrap_or_default()
    };
    let bytes: Vec<Vec<u8>> = members.iter().map(read).collect();
    let (data, parity) = bytes.split_at(group.data.len());
    for (j, parity) in parity.iter().enumerate() {
        let sum = horner(data, j);
        let (found, trailer) = parity.split_at(sum.len().min(parity.len()));
        let names = |(i, chunk): (usize, &ChunkId)| {
            trailer.get(20 + 24 * i..28 + 24 * i) == Some(&chunk.0.to_le_bytes())
        };
        if found != sum || trailer.get(11) != Some(&(j as u8)) || !group.data.iter().enumerate().all(names) {
            return Err(format!("parity shard {j} does not match the data"));
        }
    }
    Ok(())
}

/// Computes parity shard `j` by Horner's rule, with doubling only, which is independent of the daemons'
/// implementation.
fn horner(data: &[Vec<u8>], j: usize) -> Vec<u8> {
    let doubled: Vec<u8> = (0..=255)
        .map(|byte| (0..j).fold(byte, |byte: u8, _| (byte << 1) ^ if byte > 127 { 0x1d } else { 0 }))
        .collect();
    let mut sum = vec![0_u8; data.iter().map(Vec::len).max().unwrap_or(0)];
    for chunk in data.iter().rev() {
        for (at, byte) in sum.iter_mut().enumerate() {
            *byte = doubled[usize::from(*byte)] ^ chunk.get(at).copied().unwrap_or(0);
        }
    }
    sum
}
