//! Names the emulated chunkservers, and computes their replicas instead of storing them.

use std::collections::BTreeMap;

use cairn_core_types::id::{Address, ChunkId, ServerId, VolumeId};
use cairn_core_types::message::{ReplicaReport, ReplicaState, SealedChunk};
use cairn_core_types::rng::Rng;

use crate::catalog::sealed;
use crate::options::Options;

pub(crate) const DISKS: u64 = 12;
/// Chunks whose ids are equal modulo this prime are on the same disks.
const PERIOD: u64 = 100_003;
/// The server that the phase `lose-server` stops.
pub(crate) const LARGE_SERVER: usize = 0;
/// It has at least one chunk in this many, so that its repair lasts long enough to reach a steady rate.
const LARGE_SERVER_SHARE: u64 = 20;

pub(crate) fn server_id(index: usize) -> ServerId {
    ServerId(index as u64 + 1)
}

pub(crate) fn volume_id(index: usize, disk: u64) -> VolumeId {
    VolumeId(server_id(index).0 * DISKS + disk)
}

pub(crate) fn address(index: usize) -> Address {
    Address::new(&format!("chunkserver-{index}:7001"))
}

pub(crate) fn rack(index: usize, racks: usize) -> String {
    format!("rack-{}", index % racks)
}

pub(crate) fn sealed_replica(sealed: SealedChunk, volume: VolumeId) -> ReplicaReport {
    let SealedChunk { chunk, version, length, crc } = sealed;
    ReplicaReport { chunk, volume, version, length, crc, state: ReplicaState::Sealed }
}

/// The replicas of one chunkserver.
#[derive(Default)]
pub(crate) struct Replicas {
    /// The remainders of its generated chunks modulo [`PERIOD`], in order.
    remainders: Vec<(u64, VolumeId)>,
    /// The highest generated chunk id.
    last: u64,
    /// The replicas that were written or dropped during the run.
    changed: BTreeMap<ChunkId, Option<ReplicaReport>>,
}

/// Places each generated chunk on three random servers in different racks.
pub(crate) fn place(options: &Options) -> Vec<Replicas> {
    let mut rng = Rng::stream(1, "placement");
    let mut servers: Vec<Replicas> =
        (0..options.servers).map(|_| Replicas { last: options.files, ..Replicas::default() }).collect();
    for remainder in 0..PERIOD.min(options.files + 1) {
        let mut chosen = Vec::from_iter(remainder.is_multiple_of(LARGE_SERVER_SHARE).then_some(LARGE_SERVER));
        while chosen.len() < 3 {
            let index = rng.below(options.servers as u64) as usize;
            if chosen.iter().all(|other| other % options.racks != index % options.racks) {
                chosen.push(index);
            }
        }
        for index in chosen {
            servers[index].remainders.push((remainder, volume_id(index, rng.below(DISKS))));
        }
    }
    servers
}

impl Replicas {
    /// Returns the replicas from chunk `first` on, in order.
    pub(crate) fn starting_at(&self, first: ChunkId) -> impl Iterator<Item = ReplicaReport> {
        let first = ChunkId(first.0.max(1));
        let skipped = self.remainders.partition_point(|(remainder, _)| *remainder < first.0 % PERIOD);
        let period = move |number: u64| {
            let remainders = &self.remainders[if number == first.0 / PERIOD { skipped } else { 0 }..];
            remainders.iter().map(move |(remainder, volume)| (ChunkId(number * PERIOD + remainder), *volume))
        };
        let mut generated = (first.0 / PERIOD..=self.last / PERIOD)
            .flat_map(period)
            .filter(|(chunk, _)| chunk.0 <= self.last && !self.changed.contains_key(chunk))
            .map(|(chunk, volume)| sealed_replica(sealed(chunk), volume))
            .peekable();
        let mut changed = self.changed.range(first..).filter_map(|(_, replica)| *replica).peekable();
        std::iter::from_fn(move || {
            let is_earlier =
                |replica: &ReplicaReport| generated.peek().is_none_or(|next| replica.chunk < next.chunk);
            changed.next_if(is_earlier).or_else(|| generated.next())
        })
    }

    pub(crate) fn get(&self, chunk: ChunkId) -> Option<ReplicaReport> {
        self.starting_at(chunk).next().filter(|replica| replica.chunk == chunk)
    }

    pub(crate) fn set(&mut self, chunk: ChunkId, replica: Option<ReplicaReport>) {
        self.changed.insert(chunk, replica);
    }
}
