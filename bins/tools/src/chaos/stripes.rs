//! Verifies erasure-coded stripes on disk. Parity is computed independently of the daemons' implementation,
//! so that a bug there is detected.

use std::collections::BTreeSet;
use std::path::PathBuf;

use cairn_core::chunkserver::chunk_path;
use cairn_core::id::ClusterId;
use cairn_core::message::{GroupMember, GroupPlan, ReplicaPlace, SealedChunk};

/// Reads every shard from disk. Checks that each matches the master's record and has its own server, and that
/// the parity matches the data.
pub(super) fn compare(
    cluster: ClusterId,
    volumes: &[(String, PathBuf)],
    group: &GroupPlan,
) -> Result<(), String> {
    let GroupPlan { code, members, .. } = group;
    if members.len() != code.width() {
        return Err(format!("the master lists {} shards for a {code} stripe", members.len()));
    }
    if !can_spread(members, code.parity.into(), &mut Vec::new()) {
        return Err(format!("shards share a server, or too many share a rack: {members:?}"));
    }
    let bytes = members.iter().map(|shard| read(cluster, volumes, shard)).collect::<Result<Vec<_>, _>>()?;
    let (data, parity) = bytes.split_at(code.data.into());
    let sealed: Vec<SealedChunk> = members.iter().map(|shard| shard.chunk).collect();
    let (sealed, parity_chunks) = sealed.split_at(data.len());
    for (number, bytes) in parity.iter().enumerate() {
        if *bytes
            != [parity_of(data, number), code.trailer(parity_chunks[0].chunk, number as u8, sealed)].concat()
        {
            return Err(format!(
                "{} is not the correct parity shard {number} of its stripe",
                parity_chunks[number].chunk
            ));
        }
    }
    Ok(())
}

/// Reads a shard, which must be on exactly the servers that the master lists.
fn read(cluster: ClusterId, volumes: &[(String, PathBuf)], shard: &GroupMember) -> Result<Vec<u8>, String> {
    let SealedChunk { chunk, length, crc, .. } = shard.chunk;
    let mut holders = BTreeSet::new();
    let mut contents = Vec::new();
    for (address, volume) in volumes {
        let Ok(bytes) = std::fs::read(volume.join(chunk_path(cluster, chunk))) else { continue };
        if (bytes.len() as u64, crc32fast::hash(&bytes)) != (length, crc) {
            return Err(format!("shard {chunk} in {} differs from the sealed chunk", volume.display()));
        }
        holders.insert(address.as_str());
        contents = bytes;
    }
    let listed: BTreeSet<&str> = shard.replicas.iter().map(|replica| &*replica.address.0).collect();
    if holders == listed {
        Ok(contents)
    } else {
        Err(format!("the master lists {listed:?} for shard {chunk}, but it is on {holders:?}"))
    }
}

/// Returns whether each shard has a replica on a distinct server that is not in `chosen`, with at most
/// `per_rack` in any rack.
fn can_spread<'a>(members: &'a [GroupMember], per_rack: usize, chosen: &mut Vec<&'a ReplicaPlace>) -> bool {
    let Some((first, others)) = members.split_first() else { return true };
    first.replicas.iter().any(|replica| {
        let in_same_rack = chosen.iter().filter(|other| other.rack == replica.rack).count();
        if in_same_rack >= per_rack || chosen.iter().any(|other| other.server == replica.server) {
            return false;
        }
        chosen.push(replica);
        let fits = can_spread(others, per_rack, chosen);
        chosen.pop();
        fits
    })
}

/// Computes the sum of (2^number)^i · chunk i in GF(2^8) by Horner's rule, eight bytes at a time.
fn parity_of(data: &[Vec<u8>], number: usize) -> Vec<u8> {
    const LOW_BITS: u64 = 0x0101_0101_0101_0101;
    let double = |word: u64| ((word << 1) & !LOW_BITS) ^ (((word >> 7) & LOW_BITS) * 0x1d);
    let length = data.iter().map(Vec::len).max().unwrap_or(0);
    let mut parity = vec![0_u64; length.div_ceil(8)];
    for chunk in data.iter().rev() {
        let mut padded = chunk.clone();
        padded.resize(parity.len() * 8, 0);
        for (parity, word) in parity.iter_mut().zip(padded.as_chunks().0) {
            *parity = (0..number).fold(*parity, |parity, _| double(parity)) ^ u64::from_le_bytes(*word);
        }
    }
    let mut bytes = parity.into_iter().map(u64::to_le_bytes).collect::<Vec<_>>().into_flattened();
    bytes.truncate(length);
    bytes
}
