//! Compact storage of each chunk's replicas. Fields that the replicas share are stored once, and a volume is
//! a small holder number.
//!
//! A page holds the rows of [`PAGE`] consecutive chunks, in order. A row consists of the chunk's slot in the
//! page (1 byte), the length of the rest, the chunk's health and plain target (1 byte each), the version,
//! length and checksum of the first replica, and then each replica's holder number, shifted left by one. The low bit is set if the
//! replica is not sealed, differs from the first one, or has a `required_from_report`.
//! Its own fields then follow.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::Range;
use smallvec::SmallVec;

use super::Replica;
use super::holders::{Evidence, Holders};
use super::index::Health;
use cairn_core_catalog::tree::number;
use cairn_core_types::id::{ChunkId, ChunkVersion, ServerId, VolumeId};
use cairn_core_types::message::{ReplicaReport, ReplicaState};

/// The number of chunks per page. A change rewrites half a page on average, and each page has about 30 bytes
/// of overhead.
const PAGE: u64 = 32;
/// The capacity of a page changes in steps of this many bytes, so that most changes need no allocation.
const CAPACITY_STEP: usize = 128;

/// The offset of the first replica's version in the body of a row.
const IDENTITY_OFFSET: usize = 2;
const MAX_NUMBER_BYTES: usize = 10;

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
    /// The replication target if the health depends only on the number of replicas, and otherwise 0. It lets
    /// [`Rows::append`] add a replica without the catalog.
    pub(super) plain_target: u8,
    pub(super) replicas: Replicas,
}

/// The map from chunks to rows. A row without replicas is not stored.
#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    pub(super) holders: Holders,
    pages: BTreeMap<u64, Vec<u8>>,
    len: usize,
    /// A buffer for encoding.
    scratch: Vec<u8>,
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

/// Replaces a range of a page.
fn splice(page: &mut Vec<u8>, range: Range<usize>, new: &[u8]) {
    let old_length = page.len();
    let length = old_length - range.len() + new.len();
    let end = range.start + new.len();
    if length > page.capacity() {
        page.reserve_exact(length.next_multiple_of(CAPACITY_STEP) - old_length);
    }
    page.resize(length.max(old_length), 0);
    page.copy_within(range.end..old_length, end);
    page[range.start..end].copy_from_slice(new);
    page.truncate(length);
    if length + 2 * CAPACITY_STEP < page.capacity() {
        page.shrink_to(length.next_multiple_of(CAPACITY_STEP));
    }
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
                    is_hint: holder.is_hint(chunk),
                };
                (!holder.is_gone).then_some(replica)
            };
        let body @ &[health, plain_target, ..] = self.bytes(chunk) else { return Row::default() };
        let replicas = decode_replicas(body).filter_map(replica).collect();
        Row { health: Health::from_byte(health), plain_target, replicas }
    }

    pub(super) fn set(&mut self, chunk: ChunkId, row: &Row) {
        let mut body = Vec::with_capacity(32);
        if let Some(first) = row.replicas.first().map(|replica| identity(&replica.report)) {
            body.extend([row.health.to_byte(), row.plain_target]);
            put_identity(&mut body, first);
            for replica in &row.replicas {
                let Replica { server, report, required_from_report, .. } = replica;
                let holder = self.holders.acquire(*server, report.volume, replica.evidence()) as u64;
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

    /// Adds a sealed replica that counts towards its chunk's target, without decoding the row. Returns the
    /// chunk's health before and after, or `None` if the caller must use [`Self::set`]. For a chunk without a
    /// row, `plain_target` must also verify that the replica is good.
    pub(super) fn append(
        &mut self,
        server: ServerId,
        report: &ReplicaReport,
        plain_target: impl FnOnce() -> u8,
    ) -> Option<(Health, Health)> {
        let (number, slot) = page_and_slot(report.chunk);
        let page = self.pages.get_mut(&number).map(|page| (find(page, slot), page));
        let Some(((row, body), page)) = page.filter(|((row, _), _)| !row.is_empty()) else {
            return self.begin_row(server, report, plain_target()).map(|health| (Health::Unindexed, health));
        };
        let target = page[body + 1];
        let mut count = 1_u8;
        for replica in decode_replicas(&page[body..row.end]) {
            let holder = self.holders.get(replica.holder);
            if holder.server == server || holder.is_gone || replica.identity != identity(report) {
                return None;
            }
            count = count.saturating_add(1);
        }
        // The length of the row must still fit in one byte.
        if target == 0 || row.len() + MAX_NUMBER_BYTES > 0x7f {
            return None;
        }
        let holder = self.holders.acquire(server, report.volume, Evidence::CurrentSession);
        self.scratch.clear();
        number::put(&mut self.scratch, (holder as u64) << 1);
        let old = Health::from_byte(page[body]);
        let new = Health::of_count(count, target);
        page[body] = new.to_byte();
        page[body - 1] += self.scratch.len() as u8;
        splice(page, row.end..row.end, &self.scratch);
        Some((old, new))
    }

    fn begin_row(&mut self, server: ServerId, report: &ReplicaReport, plain_target: u8) -> Option<Health> {
        if plain_target == 0 {
            return None;
        }
        let health = Health::of_count(1, plain_target);
        let replica =
            Replica { server, report: *report, required_from_report: 0, confirmed: true, is_hint: false };
        self.set(report.chunk, &Row { health, plain_target, replicas: Replicas::from_iter([replica]) });
        Some(health)
    }

    fn replace(&mut self, chunk: ChunkId, body: &[u8]) {
        let (number, slot) = page_and_slot(chunk);
        let page = self.pages.entry(number).or_default();
        let (old, old_body) = find(page, slot);
        decode_replicas(&page[old_body..old.end]).for_each(|replica| self.holders.release(replica.holder));
        self.len = self.len + usize::from(!body.is_empty()) - usize::from(!old.is_empty());
        self.scratch.clear();
        if !body.is_empty() {
            self.scratch.push(slot);
            number::put(&mut self.scratch, body.len() as u64);
            self.scratch.extend_from_slice(body);
        }
        splice(page, old, &self.scratch);
        if page.is_empty() {
            self.pages.remove(&number);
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
    let mut reader = Reader { bytes: row, at: IDENTITY_OFFSET };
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
                is_hint: false,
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
                            let row = Row { health, plain_target: 0, replicas: replicas.into() };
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
                            prop_assert_eq!(rows.get(ChunkId(*chunk)).health, row.health);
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
