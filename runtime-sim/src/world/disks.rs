//! Disk fault injection, and disk inspection for checkers. The header of `disk/mod.rs` specifies the faults.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::disk::DiskRequest;
use cairn_core::rng::Rng;
use cairn_core::time::Time;

use super::{State, World};
use crate::disk::{Damage, DamageKind, IoError, Volume};
use crate::event::Event;
use crate::fault_text;
use crate::node::NodeIndex;
use crate::options::DiskFaults;

/// The first byte that an injection damages.
#[derive(Clone, Copy)]
struct Location<'a> {
    node: &'a str,
    volume: u16,
    path: &'a str,
    offset: u64,
}

impl State {
    fn volume(&mut self, name: &str, volume: u16) -> &mut Volume {
        let node = self.node(name);
        node.volumes.get_mut(usize::from(volume)).unwrap_or_else(|| panic!("{name} has no volume {volume}"))
    }

    /// Completes the stuck syncs and listings whose fault has ended.
    fn complete_stuck_operations(&mut self, now: Time, index: NodeIndex) {
        let node = &mut self.nodes[usize::from(index)];
        for op in std::mem::take(&mut node.stuck_ops) {
            self.events.at(now, Event::Disk { node: index, incarnation: node.incarnation, op });
        }
        for (volume, item) in std::mem::take(&mut node.stuck_lists) {
            let node = &mut self.nodes[usize::from(index)];
            if node.lists_hang(volume) {
                node.stuck_lists.push((volume, item));
            } else {
                self.deliver(index, item);
            }
        }
    }

    /// Records that a failed sync may have lost writes permanently.
    pub(crate) fn record_sync_loss(&mut self, now: Time, node: NodeIndex, volume: u16) {
        let node = self.nodes[usize::from(node)].name.to_string();
        let kind = DamageKind::SyncFailed;
        let damage = Damage { at: now, node, volume, path: String::new(), offset: 0, kind };
        Arc::make_mut(&mut self.damage).push(damage);
    }

    fn record_damage(&mut self, now: Time, location: Location<'_>, kind: DamageKind) -> Damage {
        let Location { node, volume, path, offset } = location;
        let damage = Damage { at: now, node: node.into(), volume, path: path.into(), offset, kind };
        self.trace.line(now, "world", format_args!("! {}", fault_text::damage(&damage)));
        Arc::make_mut(&mut self.damage).push(damage.clone());
        damage
    }
}

impl World {
    /// Applies `inject` to a volume, and records the damage if it returns true.
    fn inject_damage(
        &self,
        location: Location<'_>,
        kind: DamageKind,
        inject: impl FnOnce(&mut Volume) -> bool,
    ) -> bool {
        let mut state = self.lock();
        let is_injected = inject(state.volume(location.node, location.volume));
        if is_injected {
            state.faults.bit_flips += u64::from(kind != DamageKind::HandEdit);
            state.record_damage(self.now(), location, kind);
        }
        is_injected
    }

    /// Sets the faults of a volume.
    pub fn set_disk_faults(&self, name: &str, volume: u16, faults: DiskFaults) {
        let text = fault_text::disk(name, volume, &faults, &self.lock().options.disk);
        let mut state = self.lock_and_trace(text);
        state.volume(name, volume).faults = faults;
        let index = state.index_of(name);
        state.complete_stuck_operations(self.now(), index);
    }

    /// Returns the faults of a volume.
    pub fn disk_faults(&self, name: &str, volume: u16) -> DiskFaults {
        self.lock().volume(name, volume).faults
    }

    /// Identifies the oldest operation of a volume that a fault holds back, other than a listing or a sync of
    /// the whole volume.
    pub fn stuck_operation(&self, name: &str, volume: u16) -> Option<u64> {
        let mut state = self.lock();
        let node = state.node(name);
        let counts = |request: &DiskRequest| {
            request.volume() == volume && !matches!(request, DiskRequest::SyncAll { .. })
        };
        node.stuck_ops
            .iter()
            .copied()
            .find(|op| node.in_flight.get(op).is_some_and(|stuck| counts(&stuck.request)))
    }

    /// Resets all volumes to their initial configuration, without errors or hangs.
    pub fn clear_disk_faults(&self) {
        let mut state = self.lock_and_trace("heal all disks");
        let faults = DiskFaults {
            stuck_syncs: false,
            stuck_dir_syncs: false,
            stuck_file: None,
            unsynced_suffix: None,
            stuck_lists: false,
            hung: false,
            locked: false,
            ..state.options.disk.without_errors()
        };
        for volume in state.nodes.iter_mut().flat_map(|node| &mut node.volumes) {
            volume.faults = faults;
        }
        for index in 0..state.nodes.len() {
            state.complete_stuck_operations(self.now(), index as NodeIndex);
        }
    }

    /// Empties a volume.
    ///
    /// # Panics
    /// If the node's process is running.
    pub fn wipe_volume(&self, name: &str, volume: u16) {
        let now = self.now();
        let mut state = self.lock();
        assert!(!state.node(name).has_process(), "{name} is running: stop it before wiping its volume");
        let Volume { faults, medium, .. } = *state.volume(name, volume);
        *state.volume(name, volume) = Volume::new(faults, medium);
        state.faults.wipes += 1;
        let location = Location { node: name, volume, path: "", offset: 0 };
        state.record_damage(now, location, DamageKind::Wipe);
    }

    /// Returns the paths and lengths of all files as processes see them, in order.
    pub fn files(&self, name: &str, volume: u16) -> Vec<(String, u64)> {
        self.lock().volume(name, volume).list_all()
    }

    /// Like `files`, for the paths that `filter` accepts. `filter` must not use the world.
    pub fn files_where(&self, name: &str, volume: u16, filter: impl Fn(&str) -> bool) -> Vec<(String, u64)> {
        self.lock().volume(name, volume).list_where(&filter)
    }

    /// Like `files`, for one directory without its subdirectories. The root is the empty string.
    pub fn files_in(&self, name: &str, volume: u16, directory: &str) -> Vec<(String, u64)> {
        self.lock().volume(name, volume).list_in(directory)
    }

    /// Returns a file's bytes as processes see them.
    pub fn read_file(&self, name: &str, volume: u16, path: &str) -> Option<Vec<u8>> {
        self.with_file(name, volume, path, <[u8]>::to_vec)
    }

    /// Calls `inspect` with a file's bytes as processes see them. `inspect` must not use the world.
    pub fn with_file<R>(
        &self,
        name: &str,
        volume: u16,
        path: &str,
        inspect: impl FnOnce(&[u8]) -> R,
    ) -> Option<R> {
        self.lock().volume(name, volume).with_cached(path, inspect)
    }

    /// Returns what a worst-case power cut would now leave of a file.
    pub fn durable_file(&self, name: &str, volume: u16, path: &str) -> Option<Vec<u8>> {
        self.with_durable(name, volume, path, <[u8]>::to_vec)
    }

    /// Calls `inspect` with what a worst-case power cut would now leave of a file. `inspect` must not use the
    /// world.
    pub fn with_durable<R>(
        &self,
        name: &str,
        volume: u16,
        path: &str,
        inspect: impl FnOnce(&[u8]) -> R,
    ) -> Option<R> {
        self.lock().volume(name, volume).durable(path).map(|bytes| inspect(&bytes))
    }

    /// Returns a range of a file as processes see it, clipped to the file's length.
    pub fn file_range(&self, name: &str, volume: u16, path: &str, range: Range<u64>) -> Option<Bytes> {
        self.lock().volume(name, volume).cached_range(path, range)
    }

    /// Returns what a worst-case power cut would now leave of a range of a file.
    pub fn durable_range(&self, name: &str, volume: u16, path: &str, range: Range<u64>) -> Option<Bytes> {
        self.lock().volume(name, volume).durable_range(path, range)
    }

    /// Returns the length and CRC32 of a file as processes see it.
    pub fn file_checksum(&self, name: &str, volume: u16, path: &str) -> Option<(u64, u32)> {
        self.lock().volume(name, volume).cached_checksum(path)
    }

    /// Returns the length and CRC32 of up to the first `length` bytes that would survive a worst-case power
    /// cut.
    pub fn durable_checksum(&self, name: &str, volume: u16, path: &str, length: u64) -> Option<(u64, u32)> {
        self.lock().volume(name, volume).durable_checksum(path, length)
    }

    /// Creates a file and its directories externally. They are immediately durable.
    pub fn write_file(&self, name: &str, volume: u16, path: &str, bytes: &[u8]) {
        let now = self.now();
        let mut state = self.lock();
        state.volume(name, volume).put_durable_file(path, bytes);
        let location = Location { node: name, volume, path, offset: 0 };
        state.record_damage(now, location, DamageKind::HandEdit);
    }

    /// Removes a file externally. Returns false if it does not exist.
    pub fn remove_file(&self, name: &str, volume: u16, path: &str) -> bool {
        let location = Location { node: name, volume, path, offset: 0 };
        self.inject_damage(location, DamageKind::HandEdit, |disk| disk.remove_externally(path))
    }

    /// Removes a directory externally, with everything below it. Returns false if it does not exist.
    pub fn remove_directory(&self, name: &str, volume: u16, path: &str) -> bool {
        let prefix = format!("{path}/");
        for (file, _) in self.files_where(name, volume, |file| file.starts_with(&prefix)) {
            self.remove_file(name, volume, &file);
        }
        let mut state = self.lock_and_trace(format_args!("{prefix} of {name} {volume} is removed"));
        state.volume(name, volume).remove_directory_externally(path)
    }

    /// Truncates or extends a file externally. Returns false if it does not exist.
    pub fn truncate_file(&self, name: &str, volume: u16, path: &str, length: u64) -> bool {
        let location = Location { node: name, volume, path, offset: length };
        self.inject_damage(location, DamageKind::HandEdit, |disk| disk.resize_externally(path, length))
    }

    /// Flips bit number `bit` of a file, on disk and in the cache. Returns false if that byte does not exist
    /// or is not yet durable.
    pub fn flip_bit(&self, name: &str, volume: u16, path: &str, bit: u64) -> bool {
        let location = Location { node: name, volume, path, offset: bit / 8 };
        self.inject_damage(location, DamageKind::BitFlip, |disk| disk.flip(path, bit))
    }

    /// Flips a random bit of a random file whose path `filter` accepts. Returns `None` if it finds no byte at
    /// rest.
    pub fn flip_random_bit(
        &self,
        name: &str,
        rng: &mut Rng,
        filter: impl Fn(&str) -> bool,
    ) -> Option<Damage> {
        let now = self.now();
        let mut state = self.lock();
        let volumes = state.node(name).volumes.len() as u16;
        let mut candidates: Vec<(u16, String, u64)> = Vec::new();
        for volume in 0..volumes {
            let mut files = state.volume(name, volume).list_all();
            files.retain(|(path, length)| *length > 0 && filter(path));
            candidates.extend(files.into_iter().map(|(path, length)| (volume, path, length)));
        }
        for _ in 0..8 {
            let (volume, path, length) = rng.pick(&candidates)?;
            let bit = rng.below(length * 8);
            if state.volume(name, *volume).flip(path, bit) {
                state.faults.bit_flips += 1;
                let location = Location { node: name, volume: *volume, path, offset: bit / 8 };
                return Some(state.record_damage(now, location, DamageKind::BitFlip));
            }
        }
        None
    }

    /// Returns the length that a file would have after a worst-case power cut.
    pub fn durable_length(&self, name: &str, volume: u16, path: &str) -> Option<u64> {
        self.lock().volume(name, volume).durable_length(path)
    }

    /// Returns the length of a file's synced prefix, or `None` if a power cut may remove its name.
    pub fn synced_end(&self, name: &str, volume: u16, path: &str) -> Option<u64> {
        self.lock().volume(name, volume).synced_end(path)
    }

    /// Simulates a misdirected write among the files whose path `filter` accepts: a random sector at rest is
    /// zeroed, and its bytes overwrite another one. Returns `None` if it finds no suitable sectors.
    pub fn misdirect_write(
        &self,
        name: &str,
        rng: &mut Rng,
        filter: impl Fn(&str) -> bool,
    ) -> Option<Damage> {
        let now = self.now();
        let mut state = self.lock();
        let volumes = state.node(name).volumes.len() as u16;
        for _ in 0..8 {
            let volume = rng.below(u64::from(volumes)) as u16;
            let mut files = state.volume(name, volume).list_all();
            files.retain(|(path, length)| *length >= 512 && filter(path));
            let (intended, length) = rng.pick(&files)?.clone();
            let from = rng.below(length / 512) * 512;
            let (victim, length) = rng.pick(&files)?.clone();
            let to = rng.below(length / 512) * 512;
            if state.volume(name, volume).misdirect((&intended, from), (&victim, to)) {
                state.faults.misdirected_writes += 1;
                let location = Location { node: name, volume, path: &intended, offset: from };
                state.record_damage(now, location, DamageKind::Misdirected);
                let location = Location { node: name, volume, path: &victim, offset: to };
                return Some(state.record_damage(now, location, DamageKind::Misdirected));
            }
        }
        None
    }

    /// Restores all flipped and misdirected bytes of a node's files, as if from a backup.
    pub fn repair_files(&self, name: &str) {
        let mut state = self.lock_and_trace(format_args!("the files of {name} are restored"));
        for volume in &mut state.node(name).volumes {
            volume.repair();
        }
    }

    /// Makes the sector that holds byte `offset` unreadable until it is rewritten. Returns false if it does
    /// not exist.
    pub fn bad_sector(&self, name: &str, volume: u16, path: &str, offset: u64) -> bool {
        let location = Location { node: name, volume, path, offset };
        self.inject_damage(location, DamageKind::BadSector, |disk| disk.make_unreadable(path, offset))
    }

    /// Returns all damage ever injected, so that a checker can detect a false alarm.
    pub fn damage_injected(&self) -> Arc<Vec<Damage>> {
        self.lock().damage.clone()
    }

    /// Returns whether `predicate` holds for any injected error of a node. `predicate` must not use the
    /// world.
    pub fn has_io_error(&self, name: &str, predicate: impl Fn(&IoError) -> bool) -> bool {
        let state = self.lock();
        let index = state.index_of(name);
        state.io_errors.iter().any(|(node, error)| *node == index && predicate(error))
    }

    /// Returns whether a node had a file whose path `predicate` accepts when it lost power. `predicate` must
    /// not use the world.
    pub fn had_file_at_power_cut(&self, name: &str, predicate: impl Fn(&str) -> bool) -> bool {
        let state = self.lock();
        let index = state.index_of(name);
        state.files_at_power_cuts.iter().any(|(node, path)| *node == index && predicate(path))
    }

    /// Returns the corruption and bad sectors that have not been overwritten or removed.
    pub fn remaining_damage(&self) -> Vec<Damage> {
        self.nodes().iter().flat_map(|node| self.remaining_damage_at(node)).collect()
    }

    /// Like `remaining_damage`, for one node.
    pub fn remaining_damage_at(&self, name: &str) -> Vec<Damage> {
        let at = self.now();
        let mut state = self.lock();
        let mut damage = Vec::new();
        for (volume, disk) in (0..).zip(&state.node(name).volumes) {
            damage.extend(disk.remaining_damage().into_iter().map(|(path, offset, flipped)| {
                let kind = if flipped { DamageKind::BitFlip } else { DamageKind::BadSector };
                Damage { at, node: name.to_owned(), volume, path, offset, kind }
            }));
        }
        damage
    }
}
