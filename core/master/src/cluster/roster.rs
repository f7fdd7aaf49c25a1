//! Indexes and totals over the live chunkservers, so that no request and no copy has to visit them all.
//!
//! The master calls [`Cluster::update_roster`] whenever a server registers, sends a heartbeat, disconnects,
//! dies, revives or changes its drain state. In between, reservations only lower a server's free space. The
//! pools therefore list every server that has room, and their users check each one against the registry.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::Cluster;
use super::pool::{Pool, Slot};
use crate::cluster::candidates::RamPolicy;
use crate::servers::Server;
use cairn_core_types::config::MAX_REPLICATION;
use cairn_core_types::id::{Address, ServerId};
use cairn_core_types::message::{Medium, StorageClass, VolumeCondition, VolumeStatus};

/// The indexes of the pools. `DISKS` includes the SSDs.
const RAM: usize = 0;
const SSDS: usize = 1;
const DISKS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tally {
    Add,
    Remove,
}

/// What one live server contributes.
#[derive(Clone, Debug, PartialEq)]
struct Entry {
    address: Address,
    rack: String,
    is_usable: bool,
    /// Whether it can host new shards.
    is_host: bool,
    /// For each pool that it is in, the most free bytes on one volume, without reservations.
    room: [Option<u64>; 3],
    /// The lowest and highest utilization of the spinning disks, and of the SSDs, that take part in
    /// balancing.
    utilization: [Option<(u64, u64)>; 2],
    total_bytes: u64,
    free_bytes: u64,
}

impl Entry {
    fn of(server: &Server, is_draining: bool) -> Entry {
        let mut room = [None; 3];
        let mut utilization = [None; 2];
        for volume in server.volumes.iter().filter(|_| server.is_usable()) {
            let pools: &[usize] = match volume.medium {
                _ if !volume.writable => &[],
                Some(Medium::Ram) => &[RAM],
                Some(Medium::Ssd) => &[SSDS, DISKS],
                _ => &[DISKS],
            };
            for &pool in pools {
                room[pool] = room[pool].max(Some(server.free_bytes_ignoring_reservations(volume)));
            }
            if !is_draining && is_balanced(volume) {
                let value = used_bytes(volume).saturating_mul(1_000) / volume.total_bytes;
                let range: &mut Option<(u64, u64)> = &mut utilization[usize::from(is_ssd(volume))];
                *range = Some(range.map_or((value, value), |(min, max)| (min.min(value), max.max(value))));
            }
        }
        Entry {
            address: server.address.clone(),
            rack: server.rack.clone(),
            is_usable: server.is_usable(),
            is_host: !is_draining && server.has_disk(),
            room,
            utilization,
            total_bytes: server.total_bytes(),
            free_bytes: server.free_bytes(),
        }
    }

    fn slot(&self, pool: usize) -> Option<Slot<'_>> {
        Some((&self.rack, self.room[pool]?))
    }
}

/// Derived from the registry of servers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Roster {
    entries: BTreeMap<ServerId, Entry>,
    pools: [Pool; 3],
    /// The servers by the host in their address, in lower case.
    by_host: BTreeSet<(String, ServerId)>,
    usable: usize,
    hosts_by_rack: BTreeMap<String, usize>,
    /// How often each value occurs in [`Entry::utilization`].
    utilizations: [BTreeMap<u64, usize>; 2],
    total_bytes: u128,
    free_bytes: u128,
    /// The last rack of each server, including dead ones.
    last_racks: BTreeMap<ServerId, String>,
    rack_changes: u64,
}

impl Roster {
    /// Returns the number of servers that are live and connected.
    pub(crate) fn usable(&self) -> usize {
        self.usable
    }

    /// Returns, for each rack, the number of live servers that have a disk and are not draining.
    pub(crate) fn hosts_by_rack(&self) -> Vec<usize> {
        self.hosts_by_rack.values().copied().collect()
    }

    /// Returns the live servers that advertise one of these host names or IP addresses.
    pub(crate) fn servers_on(&self, hosts: &[String]) -> Vec<ServerId> {
        let on_host = |host: &String| {
            let host = host.to_ascii_lowercase();
            self.by_host.range((host.clone(), ServerId(0))..=(host, ServerId(u64::MAX))).map(|(_, id)| *id)
        };
        hosts.iter().flat_map(on_host).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the capacity and the free bytes of the live servers, as of their last heartbeats.
    pub(crate) fn space(&self) -> (u64, u64) {
        let narrow = |bytes: u128| u64::try_from(bytes).unwrap_or(u64::MAX);
        (narrow(self.total_bytes), narrow(self.free_bytes))
    }

    /// Returns the difference in utilization between the fullest and the emptiest SSD or spinning disk, in
    /// thousandths.
    pub(crate) fn imbalance(&self, is_ssd: bool) -> u64 {
        let values = || self.utilizations[usize::from(is_ssd)].keys();
        values().next_back().zip(values().next()).map_or(0, |(max, min)| max - min)
    }

    /// Returns whether new replicas can go to more than one rack.
    pub(crate) fn has_several_racks(&self) -> bool {
        let mut racks = self.pools.iter().flat_map(|pool| &pool.racks).map(|rack| &rack.name);
        let first = racks.next();
        racks.any(|rack| Some(rack) != first)
    }

    /// Counts the events after which chunks may be in fewer racks than they could be.
    pub(crate) fn rack_changes(&self) -> u64 {
        self.rack_changes
    }

    /// Returns the pools for a class, best first, each with the best [`tier`](super::candidates::tier) that a
    /// server can have which is in no earlier pool.
    pub(super) fn pools(&self, class: StorageClass, ram: RamPolicy) -> Vec<(u8, &Pool)> {
        let tiers: &[(u8, usize)] = match class {
            StorageClass::Scratch => &[(0, RAM), (1, DISKS)],
            StorageClass::Hot => &[(0, SSDS), (1, DISKS), (2, RAM)],
            StorageClass::Standard | StorageClass::Cold => &[(0, DISKS), (2, RAM)],
        };
        let suits = |(_, pool): &&(u8, usize)| {
            *pool != RAM || ram == RamPolicy::Durable || class == StorageClass::Scratch
        };
        tiers.iter().filter(suits).map(|(tier, pool)| (*tier, &self.pools[*pool])).collect()
    }

    fn set(&mut self, id: ServerId, new: Option<Entry>) {
        if self.entries.get(&id) == new.as_ref() {
            return;
        }
        let old = self.entries.remove(&id);
        if old.as_ref().map(|entry| &entry.address) != new.as_ref().map(|entry| &entry.address) {
            let key = |entry: &Entry| (entry.address.host().to_ascii_lowercase(), id);
            if let Some(entry) = &old {
                self.by_host.remove(&key(entry));
            }
            self.by_host.extend(new.as_ref().map(key));
        }
        let racks = self.pools[DISKS].racks.len();
        for (index, pool) in self.pools.iter_mut().enumerate() {
            let [old, new] = [&old, &new].map(|entry| entry.as_ref().and_then(|entry| entry.slot(index)));
            pool.update(id, old, new);
        }
        // With more racks than any chunk has replicas, a further one helps no chunk.
        if racks < self.pools[DISKS].racks.len() && racks < MAX_REPLICATION.into() {
            self.rack_changes += 1;
        }
        // Add first, so that the counts of unchanged keys do not pass through zero.
        if let Some(entry) = new {
            self.count(&entry, Tally::Add);
            if self.last_racks.get(&id) != Some(&entry.rack) {
                self.rack_changes += u64::from(self.last_racks.insert(id, entry.rack.clone()).is_some());
            }
            self.entries.insert(id, entry);
        }
        if let Some(entry) = old {
            self.count(&entry, Tally::Remove);
        }
    }

    /// Adds an entry to the totals, or removes it.
    fn count(&mut self, entry: &Entry, tally: Tally) {
        let usable = usize::from(entry.is_usable);
        let total = u128::from(entry.total_bytes);
        let free = u128::from(entry.free_bytes);
        (self.usable, self.total_bytes, self.free_bytes) = if tally == Tally::Add {
            (self.usable + usable, self.total_bytes + total, self.free_bytes + free)
        } else {
            (self.usable - usable, self.total_bytes - total, self.free_bytes - free)
        };
        if entry.is_host {
            count_key(&mut self.hosts_by_rack, &entry.rack, tally == Tally::Add);
        }
        for (counts, range) in self.utilizations.iter_mut().zip(entry.utilization) {
            for value in range.into_iter().flat_map(|(min, max)| [min, max]) {
                count_key(counts, &value, tally == Tally::Add);
            }
        }
    }
}

fn count_key<K: Clone + Ord>(counts: &mut BTreeMap<K, usize>, key: &K, is_added: bool) {
    match (counts.get_mut(key), is_added) {
        (Some(count), true) => *count += 1,
        (None, true) => _ = counts.insert(key.clone(), 1),
        (Some(count @ 2..), false) => *count -= 1,
        (_, false) => _ = counts.remove(key),
    }
}

/// Returns whether a volume takes part in balancing. RAM volumes never do.
pub(crate) fn is_balanced(volume: &VolumeStatus) -> bool {
    use VolumeCondition::{Full, Good, NoInodes};
    volume.medium != Some(Medium::Ram)
        && matches!(volume.condition, None | Some(Good | Full | NoInodes))
        && volume.total_bytes > 0
}

pub(crate) fn is_ssd(volume: &VolumeStatus) -> bool {
    volume.medium == Some(Medium::Ssd)
}

/// Quarantined replicas are deleted automatically, so they do not count as used.
pub(crate) fn used_bytes(volume: &VolumeStatus) -> u64 {
    volume.total_bytes.saturating_sub(volume.free_bytes).saturating_sub(volume.quarantine_bytes)
}

impl Cluster {
    /// Brings the roster up to date with one server.
    pub(crate) fn update_roster(&mut self, id: ServerId) {
        self.roster.set(id, self.roster_entry(id));
    }

    fn roster_entry(&self, id: ServerId) -> Option<Entry> {
        let server = self.servers.by_id(id).filter(|server| server.live)?;
        Some(Entry::of(server, !self.remains_in_cluster(id)))
    }

    /// Returns a server whose change the roster has missed.
    #[cfg(test)]
    pub(crate) fn stale_in_roster(&self) -> Option<ServerId> {
        let is_current = |id: &ServerId| match (self.roster.entries.get(id), self.roster_entry(*id)) {
            (Some(old), Some(new)) => {
                (&old.rack, old.is_usable, old.is_host) == (&new.rack, new.is_usable, new.is_host)
                    && old.address == new.address
                    && old.room.iter().zip(new.room).all(|(old, new)| *old >= new)
            }
            (old, new) => old.is_none() && new.is_none(),
        };
        self.servers
            .iter()
            .map(|(id, _)| id)
            .chain(self.roster.entries.keys().copied())
            .find(|id| !is_current(id))
    }
}
