//! Compact storage of each chunk's replicas. Fields that the replicas share are stored once, and a volume is
//! a small holder number.
//!
//! A page holds the rows of [`PAGE`] consecutive chunks, in order. A row consists of the chunk's slot in the
//! page (1 byte), the length of the rest, the chunk's health (1 byte), the version, length and checksum of
//! the first replica, and then each replica's holder number, shifted left by one. The low bit is set if the
//! replica is not sealed, differs from the first one, or has a `required_from_report`.
//! Its own fields then follow.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::Range;
use smallvec::SmallVec;

use super::Replica;
use super::holders::Holders;
use super::index::Health;
use cairn_core_catalog::tree::number;
use cairn_core_types::id::{ChunkId, ChunkVersion, ServerId, VolumeId};
use cairn_core_types::message::{ReplicaReport, ReplicaState};

/// The number of chunks per page. A change rewrites half a page on average, and each page has about 30 bytes
/// of overhead.
const PAGE: u64 = 32;

const STATES: [ReplicaState; 5] = [
    ReplicaState::Sealed,
    ReplicaState::Fenced,
    ReplicaState::Open,
    ReplicaState::Damaged,
    ReplicaState::Gone,
];

/// The replicas of one chunk.
pub(super) type Replicas = SmallVec<Replica, 3>;

/// The health and replicas of one chunk.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub(super) struct Row {
    pub(super) health: Health,
    pub(super) replicas: Replicas,
}

/// The map from chunks to rows. A row without replicas is not stored.
#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    holders: Holders,
    pages: BTreeMap<u64, Box<[u8]>>,
    len: usize,
}

/// A cursor for decoding a row.
struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Reader<'_> {
    fn number(&mut self) -> u64 {
        number::read(self.bytes, &mut self.at).unwrap_or_default()
    }

    fn identity(&mut self) -> ContentIdentity {
        let version = ChunkVersion(self.number() as u32);
        let length = self.number();
        let crc = self.bytes[self.at..].first_chunk().copied().unwrap_or_default();
        self.at += crc.len();
        (version, length, u32::from_le_bytes(crc))
    }
}

/// The version, length and checksum of a replica.
type ContentIdentity = (ChunkVersion, u64, u32);

fn identity(report: &ReplicaReport) -> ContentIdentity {
    (report.version, report.length, report.crc)
}

fn put_identity(out: &mut Vec<u8>, identity: ContentIdentity) {
    let (version, length, crc) = identity;
    number::put_each(out, [u64::from(version.0), length]);
    out.extend_from_slice(&crc.to_le_bytes());
}

fn page_and_slot(chunk: ChunkId) -> (u64, u8) {
    (chunk.0 / PAGE, (chunk.0 % PAGE) as u8)
}

/// Returns the byte range of a slot's row, and the offset of its body after the slot and length. For an
/// absent row, the range is empty and marks the insertion point.
fn find(page: &[u8], slot: u8) -> (Range<usize>, usize) {
    let mut start = 0;
    while start < page.len() && page[start] <= slot {
        let mut reader = Reader { bytes: page, at: start + 1 };
        let length = reader.number() as usize;
        let end = reader.at + length;
        if page[start] == slot {
            return (start..end, reader.at);
        }
        start = end;
    }
    (start..start, start)
}

impl Rows {
    /// Returns the number of chunks with replicas.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the chunks with replicas, starting at `first`.
    pub(super) fn chunks_from(&self, first: ChunkId) -> impl Iterator<Item = ChunkId> {
        let chunks = self.pages.range(page_and_slot(first).0..).flat_map(|(number, page)| {
            let slots = (0..PAGE).filter(|slot| !find(page, *slot as u8).0.is_empty());
            slots.map(move |slot| ChunkId(number * PAGE + slot))
        });
        chunks.skip_while(move |chunk| *chunk < first)
    }

    fn bytes(&self, chunk: ChunkId) -> &[u8] {
        let (page, slot) = page_and_slot(chunk);
        let Some(page) = self.pages.get(&page) else { return &[] };
        let (row, body) = find(page, slot);
        &page[body..row.end]
    }

    /// Returns the stored health of a chunk.
    pub(super) fn health(&self, chunk: ChunkId) -> Health {
        self.bytes(chunk).first().map_or(Health::Unindexed, |health| Health::from_byte(*health))
    }

    pub(super) fn get(&self, chunk: ChunkId) -> Row {
        let replica =
            |EncodedReplica { holder, identity: (version, length, crc), state, required_from_report }| {
                let holder = self.holders.get(holder);
                let report = ReplicaReport { chunk, volume: holder.volume, version, length, crc, state };
                let replica = Replica {
                    server: holder.server,
                    report,
                    required_from_report: if holder.is_confirmed { required_from_report } else { 0 },
                    confirmed: holder.is_confirmed,
                };
                (!holder.is_gone).then_some(replica)
            };
        let replicas = decode_replicas(self.bytes(chunk)).filter_map(replica).collect();
        Row { health: self.health(chunk), replicas }
    }

    pub(super) fn set(&mut self, chunk: ChunkId, row: &Row) {
        let mut body = Vec::with_capacity(32);
        if let Some(first) = row.replicas.first().map(|replica| identity(&replica.report)) {
            body.push(row.health.to_byte());
            put_identity(&mut body, first);
            for replica in &row.replicas {
                let Replica { server, report, required_from_report, confirmed } = replica;
                let holder = self.holders.acquire(*server, report.volume, *confirmed) as u64;
                let is_plain = identity(report) == first
                    && report.state == ReplicaState::Sealed
                    && *required_from_report == 0;
                number::put(&mut body, holder << 1 | u64::from(!is_plain));
                if !is_plain {
                    put_identity(&mut body, identity(report));
                    body.push(STATES.iter().position(|state| *state == report.state).unwrap_or(0) as u8);
                    number::put(&mut body, *required_from_report);
                }
            }
        }
        self.replace(chunk, &body);
    }

    fn replace(&mut self, chunk: ChunkId, body: &[u8]) {
        let (number, slot) = page_and_slot(chunk);
        let page = self.pages.entry(number).or_default();
        let (old, old_body) = find(page, slot);
        decode_replicas(&page[old_body..old.end]).for_each(|replica| self.holders.release(replica.holder));
        self.len = self.len + usize::from(!body.is_empty()) - usize::from(!old.is_empty());
        if !body.is_empty() && old.end - old_body == body.len() {
            page[old_body..old.end].copy_from_slice(body);
            return;
        }
        let mut new = Vec::with_capacity(page.len() - old.len() + body.len() + 2);
        new.extend_from_slice(&page[..old.start]);
        if !body.is_empty() {
            new.push(slot);
            number::put(&mut new, body.len() as u64);
            new.extend_from_slice(body);
        }
        new.extend_from_slice(&page[old.end..]);
        if new.is_empty() {
            self.pages.remove(&number);
        } else {
            *page = new.into_boxed_slice();
        }
    }

    /// Handles a server's new session: replicas on volumes that it still has become unconfirmed, and the
    /// others are lost. Returns whether any were lost.
    pub(super) fn new_session(&mut self, server: ServerId, has_volume: impl Fn(VolumeId) -> bool) -> bool {
        let lost = self.holders.mark_gone(server, |volume| !has_volume(volume));
        self.holders.mark_unconfirmed(server);
        lost
    }

    /// Marks all replicas of a server as gone.
    pub(super) fn server_died(&mut self, server: ServerId) {
        self.holders.mark_gone(server, |_| true);
    }
}

/// A replica as it is encoded in a row.
struct EncodedReplica {
    holder: usize,
    identity: ContentIdentity,
    state: ReplicaState,
    required_from_report: u64,
}

/// Decodes the replicas from the body of a row.
fn decode_replicas(row: &[u8]) -> impl Iterator<Item = EncodedReplica> {
    let mut reader = Reader { bytes: row, at: 1 };
    let first = if row.is_empty() { <_>::default() } else { reader.identity() };
    core::iter::from_fn(move || {
        if reader.at >= row.len() {
            return None;
        }
        let holder = reader.number();
        let mut replica = EncodedReplica {
            holder: (holder >> 1) as usize,
            identity: first,
            state: ReplicaState::Sealed,
            required_from_report: 0,
        };
        if holder & 1 == 1 {
            replica.identity = reader.identity();
            replica.state = STATES[reader.number() as usize];
            replica.required_from_report = reader.number();
        }
        Some(replica)
    })
}

/// Hashes the logical contents, independently of how holders are numbered.
impl Hash for Rows {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for chunk in self.chunks_from(ChunkId::MIN) {
            (chunk, self.get(chunk)).hash(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn any_replica(chunk: u64) -> impl Strategy<Value = Replica> {
        let identity = prop_oneof![Just((2, 10, 7)), Just((2, 1 << 26, u32::MAX)), any::<(u32, u64, u32)>()];
        let required_from_report = prop_oneof![Just(0), any::<u64>()];
        (0..5_u64, 0..3_u64, identity, 0..5_usize, required_from_report).prop_map(
            move |(server, volume, (version, length, crc), state, required_from_report)| Replica {
                server: ServerId(server),
                report: ReplicaReport {
                    chunk: ChunkId(chunk),
                    volume: VolumeId(server * 3 + volume),
                    version: ChunkVersion(version),
                    length,
                    crc,
                    state: STATES[state],
                },
                required_from_report,
                confirmed: true,
            },
        )
    }

    #[derive(Clone, Debug)]
    enum Step {
        Set(u64, Health, Vec<Replica>),
        ServerDies(u64),
        NewSession(u64, u64),
    }

    fn any_step() -> impl Strategy<Value = Step> {
        let chunk = prop_oneof![0..70_u64, Just(u64::MAX)];
        let health =
            prop_oneof![Just(Health::Missing), Just(Health::Fine), (0..9_u8).prop_map(Health::Under)];
        let set = (chunk, health).prop_flat_map(|(chunk, health)| {
            proptest::collection::vec(any_replica(chunk), 0..5)
                .prop_map(move |replicas| Step::Set(chunk, health, replicas))
        });
        prop_oneof![
            8 => set,
            1 => (0..5_u64).prop_map(Step::ServerDies),
            1 => (0..5_u64, 0..15_u64).prop_map(|(server, lost)| Step::NewSession(server, lost)),
        ]
    }

    proptest! {
            #[test]
            fn rows_match_a_plain_map_model(steps in proptest::collection::vec(any_step(), 1..60)) {
                let mut rows = Rows::default();
                let mut model: BTreeMap<u64, Row> = BTreeMap::new();
                for step in steps {
                    match step {
                        Step::Set(chunk, health, replicas) => {
                            let row = Row { health, replicas: replicas.into() };
                            rows.set(ChunkId(chunk), &row);
                            model.insert(chunk, row);
                        }
                        Step::ServerDies(server) => {
                            rows.server_died(ServerId(server));
                            for row in model.values_mut() {
                                row.replicas.retain(|replica| replica.server.0 != server);
                            }
                        }
                        Step::NewSession(server, lost) => {
                            rows.new_session(ServerId(server), |volume| volume.0 != lost);
                            for row in model.values_mut() {
                                row.replicas
                                    .retain(|replica| replica.server.0 != server || replica.report.volume.0 != lost);
                                for replica in row.replicas.iter_mut().filter(|replica| replica.server.0 == server) {
                                    replica.confirmed = false;
    replica.required_from_report = 0;
                                }
                            }
                        }
                    }
                    for (chunk, row) in &model {
                        prop_assert_eq!(&rows.get(ChunkId(*chunk)).replicas, &row.replicas);
                        if !row.replicas.is_empty() {
                            prop_assert_eq!(rows.health(ChunkId(*chunk)), row.health);
                        }
                    }
                }
                for chunk in model.keys() {
                    rows.set(ChunkId(*chunk), &Row::default());
                }
                prop_assert!(rows.len() == 0 && rows.pages.is_empty());
            }
        }
}
