//! Persists the master addresses that the leader reported. The configuration may list only some masters, or
//! be out of date. With this file, a restarted chunkserver finds the cluster even if every configured master
//! has been replaced.
//!
//! `master-addresses` on each volume: `magic (8) | version (4) | number (8) | addresses, each followed by a
//! line feed | crc32 (4)`, little-endian. It is replaced atomically (write, sync, rename, directory sync).
//! The copy with the highest number wins.

use alloc::vec::Vec;

use crate::context::Context;
use crate::out::Continuation;
use crate::volume::Volumes;
use crate::volume::script::Script;
use cairn_core_types::disk::{DiskPath, DiskRequest, DiskResult};
use cairn_core_types::id::Address;
use cairn_core_types::masters::{MAX_MASTER_ADDRESSES, Masters};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

pub(crate) const FILE: &str = "master-addresses";
const FILE_NEW: &str = "master-addresses.new";
const MAGIC: &[u8; 8] = b"CAIRNMAS";
const VERSION: u32 = 1;
const HEAD_BYTES: usize = 20;
/// The maximum file size.
pub(crate) const MAX_FILE_BYTES: usize = 4_096;
/// The minimum time between two writes of the file.
const MIN_WRITE_INTERVAL: Span = Span::from_ms(10_000);

/// The persisted master addresses and the progress of updating them.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct MasterAddresses {
    number: u64,
    written: Vec<Address>,
    next_write: Time,
    /// The volumes still to be updated, last one first. `writing` has the current volume and its
    /// remaining steps.
    remaining_volumes: Vec<u16>,
    writing: Option<(u16, Script)>,
}

pub(crate) fn encode(number: u64, masters: &[Address]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&number.to_le_bytes());
    for master in masters.iter().take(MAX_MASTER_ADDRESSES) {
        if bytes.len() + master.0.len() + 5 <= MAX_FILE_BYTES {
            bytes.extend_from_slice(master.0.as_bytes());
            bytes.push(b'\n');
        }
    }
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns `None` for an invalid file. The configured masters are still available in that case.
pub(crate) fn decode(bytes: &[u8]) -> Option<(u64, Vec<Address>)> {
    let (content, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    let (head, addresses) = content.split_at_checked(HEAD_BYTES)?;
    let is_ours = head[..8] == *MAGIC && head[8..12] == VERSION.to_le_bytes();
    if !is_ours || bytes.len() > MAX_FILE_BYTES || *crc != crc32fast::hash(content).to_le_bytes() {
        return None;
    }
    let number = head[12..].iter().rev().fold(0, |n, byte| n << 8 | u64::from(*byte));
    let lines = core::str::from_utf8(addresses).ok()?;
    let masters: Vec<Address> = lines.split_terminator('\n').map(Address::new).collect();
    let is_valid = masters.len() <= MAX_MASTER_ADDRESSES && (lines.is_empty() || lines.ends_with('\n'));
    is_valid.then_some((number, masters))
}

impl MasterAddresses {
    /// Loads the file found on a volume at startup, if it is the newest so far.
    pub(super) fn load_master_addresses(&mut self, list: &mut Masters, bytes: &[u8]) {
        let Some((number, masters)) = decode(bytes).filter(|(number, _)| *number > self.number) else {
            return;
        };
        self.number = number;
        self.written = masters.clone();
        list.learn(masters);
    }

    /// Handles the list of masters from the leader, and persists it if it has changed.
    pub(super) fn on_master_addresses(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        list: &mut Masters,
        masters: Vec<Address>,
    ) {
        if list.learn(masters) {
            reached!("session.told_of_masters");
        }
        let has_changed = list.learned() != self.written;
        if !has_changed || self.writing.is_some() || cx.now < self.next_write {
            return;
        }
        self.next_write = cx.now + MIN_WRITE_INTERVAL;
        self.number += 1;
        self.written = list.learned().to_vec();
        self.remaining_volumes =
            (0..cx.setup.volumes).filter(|index| volumes[*index].is_in_service()).collect();
        self.write_masters(cx);
    }

    /// Starts writing the file to the next volume. A volume that fails is skipped.
    fn write_masters(&mut self, cx: &mut Context) {
        let Some(volume) = self.remaining_volumes.pop() else { return };
        let bytes = encode(self.number, &self.written);
        let mut script = Script::default();
        // A crash may have left a longer temporary file.
        script.step_if_present(DiskRequest::Remove(DiskPath::new(volume, FILE_NEW)));
        script.replace(volume, FILE_NEW, FILE, bytes);
        self.writing = Some((volume, script));
        self.step_address_write(cx, None);
    }

    /// Leaves out a volume that hangs. It keeps an older copy at worst.
    pub(super) fn skip_hung_volume(&mut self, cx: &mut Context, volume: u16) {
        self.remaining_volumes.retain(|remaining| *remaining != volume);
        if self.writing.take_if(|(current, _)| *current == volume).is_some() {
            cx.out.ignore(|continuation| *continuation == Continuation::Masters);
            self.write_masters(cx);
        }
    }

    /// Runs the next step of writing the file.
    pub(super) fn step_address_write(&mut self, cx: &mut Context, result: Option<DiskResult>) {
        let Some((_, script)) = &mut self.writing else { return };
        let failed = result.is_some_and(|result| script.check(&result).is_err());
        if !failed && let Some(request) = script.next() {
            return cx.out.disk(request, Continuation::Masters);
        }
        self.writing = None;
        self.write_masters(cx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn master_addresses_encode_as_documented() {
        let masters = ["a:1", "b:2"].map(Address::new);
        let bytes = encode(3, &masters);
        assert_eq!(&bytes[..bytes.len() - 4], b"CAIRNMAS\x01\0\0\0\x03\0\0\0\0\0\0\0a:1\nb:2\n");
        assert_eq!(decode(&bytes), Some((3, masters.to_vec())));
    }

    proptest! {
        #[test]
        fn master_addresses_round_trip_and_any_bit_flip_is_detected(
            number in any::<u64>(),
            names in proptest::collection::vec("[a-z0-9.:-]{1,253}", 0..20),
            bit in any::<prop::sample::Index>(),
        ) {
            let masters: Vec<Address> = names.iter().map(|name| Address::new(name)).collect();
            let mut bytes = encode(number, &masters);
            let stored = masters[..masters.len().min(MAX_MASTER_ADDRESSES)].to_vec();
            prop_assert_eq!(decode(&bytes), Some((number, stored)));
            let bit = bit.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(decode(&bytes), None);
        }
    }
}
