//! Who has which replica, as reported: volatile, rebuilt from reports after every start of the master.
//!
//! A replica is *good* if it is sealed at the logged version, length and checksum (chunk protocol, rule 16), *readable* if it is
//! still fenced at the version before the seal with exactly the sealed length, and otherwise *bad*.
//!
//! What a question is answered from is always up to date: the rows (`rows.rs`), and what happened to servers as a whole
//! (`holders.rs`). The index of chunks that need something (`index.rs`) agrees with them but for the chunks in `unsettled`:
//! a server can have millions, which are looked at again in steps. Whoever acts on the index asks the rows first.

pub(super) mod few;
mod holders;
mod index;
mod rows;
mod set;
#[cfg(test)]
mod tests;

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use smallvec::SmallVec;

use self::few::sort_few;
use self::index::{Health, Index};
use self::rows::{Replicas, Row, Rows};
pub(super) use self::set::ChunkSet;
use crate::id::{ChunkId, ChunkVersion, ServerId, VolumeId};
use crate::master::catalog::Chunk;

use crate::message::{
    Medium, ReplicaReport, ReplicaState, SealedChunk, StorageClass, VolumeCondition, VolumeStatus,
};
use crate::reached;

/// What the catalog says of a sealed chunk: its identity and its goal. `None` for open and unknown chunks.
pub(in crate::master) type Expected = Option<(SealedChunk, Goal)>;

/// How a sealed chunk is to be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::master) struct Goal {
    pub(in crate::master) replicas: u8,
    pub(in crate::master) class: StorageClass,
    /// Of which it is a member. With one replica it depends on that.
    pub(in crate::master) group: Option<ChunkId>,
}

impl Goal {
    pub(in crate::master) fn of(chunk: &Chunk) -> Goal {
        Goal { replicas: chunk.replicas(), class: chunk.class, group: chunk.group.map(|(name, _)| name) }
    }

    /// Its group, if it has no other replica to rely on.
    pub(in crate::master) fn only_group(self) -> Option<ChunkId> {
        self.group.filter(|_| self.replicas == 1)
    }
}

/// Whether `version` is the one under which a chunk was open before it was sealed.
pub(in crate::master) fn is_base(version: ChunkVersion, sealed: SealedChunk) -> bool {
    version.0.checked_add(1) == Some(sealed.version.0)
}

/// A reported replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::master) struct Replica {
    pub(in crate::master) server: ServerId,
    pub(in crate::master) report: ReplicaReport,
    /// The first block report that must contain it, if the next one need not.
    seen: u64,
    /// Its server's present session told of it. What an earlier one told may be gone: the power may have failed between.
    confirmed: bool,
}

impl Replica {
    /// Whether others may be dropped because this one is there.
    pub(in crate::master) fn is_confirmed(&self) -> bool {
        self.confirmed
    }
}

/// How a replica relates to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::master) enum Quality {
    Good,
    Readable,
    Bad,
}

/// A chunk's replicas with their quality, best first; nearly always few.
pub(in crate::master) type Judged = SmallVec<[(Quality, Replica); 4]>;

#[derive(Clone, Copy, Debug, Default, Hash)]
struct ReportProgress {
    /// The report that is coming in or came in last.
    number: u64,
    /// Everything up to this chunk was compared.
    compared: Option<ChunkId>,
    /// Its beginning was told before the server was taken for dead.
    is_torn: bool,
    /// A whole report came in.
    told_all: bool,
}

/// Chunks of a server to which something happened as a whole.
#[derive(Clone, Debug, Default, Hash)]
struct Unsettled {
    chunks: ChunkSet,
    /// They may have lost a replica. Until each was looked at, it counts as below its goal: better too many than too few.
    is_loss: bool,
}

/// The map.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Locations {
    rows: Rows,
    by_server: BTreeMap<ServerId, ChunkSet>,
    progress: BTreeMap<ServerId, ReportProgress>,
    /// Replicas that their servers were told to drop, until they answer: whatever they report meanwhile, these count no more.
    leaving: BTreeSet<(ServerId, ChunkId)>,
    index: Index,
    unsettled: BTreeMap<ServerId, Unsettled>,
    /// Volumes that take no writes: what is on them serves readers and copies, and counts towards no goal.
    ailing: BTreeSet<VolumeId>,
    /// What volumes are made of, as far as it matters to anybody: spinning disks are not here.
    media: BTreeMap<VolumeId, Medium>,
    /// What is in memory counts as if it were on a disk, since the cluster has nothing else.
    memory_must_do: bool,
    /// Groups of whose members something was heard.
    touched: ChunkSet,
}

/// How `replica` relates to what is expected.
fn quality(replica: &ReplicaReport, expected: Expected) -> Quality {
    let Some((sealed, _)) = expected else { return Quality::Bad };
    let same =
        replica.version == sealed.version && replica.length == sealed.length && replica.crc == sealed.crc;
    match replica.state {
        ReplicaState::Sealed if same => Quality::Good,
        ReplicaState::Fenced if is_base(replica.version, sealed) && replica.length == sealed.length => {
            Quality::Readable
        }
        _ => Quality::Bad,
    }
}

/// How many of `replicas` count, two on one server as one.
fn distinct(replicas: &Judged, counts: impl Fn(&(Quality, Replica)) -> bool) -> u8 {
    let is_first = |(at, found): &(usize, &(Quality, Replica))| {
        counts(found) && !replicas[..*at].iter().any(|(_, other)| other.server == found.1.server)
    };
    replicas.iter().enumerate().filter(is_first).count() as u8
}

impl Locations {
    fn judge(&self, replicas: &Replicas, expected: Expected) -> Judged {
        let mut judged: Judged = replicas.iter().map(|r| (quality(&r.report, expected), *r)).collect();
        sort_few(&mut judged, |(quality, replica)| (*quality, replica.server));
        judged
    }

    /// Replicas of a chunk with their quality, best first.
    pub(in crate::master) fn replicas(&self, chunk: ChunkId, expected: Expected) -> Judged {
        self.judge(&self.rows.get(chunk).replicas, expected)
    }

    /// Servers with a good replica of a sealed chunk, in memory only if that is where it belongs.
    pub(in crate::master) fn good(&self, chunk: ChunkId, expected: Expected) -> u8 {
        let Some((_, goal)) = expected else { return 0 };
        let is_good = |(quality, replica): &_| *quality == Quality::Good && self.lasts(replica, goal);
        distinct(&self.replicas(chunk, expected), is_good)
    }

    /// A new session of a server: its replicas on volumes that it no longer has are forgotten, the others are hearsay until
    /// it tells of them.
    pub(in crate::master) fn new_session(&mut self, server: ServerId, has: impl Fn(VolumeId) -> bool) {
        self.progress.insert(server, ReportProgress::default());
        self.leaving.retain(|(leaver, _)| *leaver != server);
        if self.rows.new_session(server, has) {
            self.look_again(server, true);
        }
    }

    /// A server is dead: nothing on it counts until it reports again.
    pub(in crate::master) fn server_died(&mut self, server: ServerId) {
        if let Some(progress) = self.progress.get_mut(&server) {
            // If it lives after all, what is left of the report that was coming in is no whole one.
            *progress =
                ReportProgress { number: progress.number, is_torn: true, ..ReportProgress::default() };
        }
        self.rows.server_died(server);
        self.look_again(server, true);
        self.by_server.remove(&server);
    }

    /// Something happened to a server that may concern all that it has.
    fn look_again(&mut self, server: ServerId, is_loss: bool) {
        let Some(chunks) = self.by_server.get(&server).filter(|chunks| !chunks.is_empty()) else { return };
        let unsettled = self.unsettled.entry(server).or_default();
        unsettled.chunks.unite(chunks);
        unsettled.is_loss |= is_loss;
    }

    /// Looks at `budget` of the chunks again to whose servers something happened, first at those that may have lost a replica.
    pub(in crate::master) fn judge_some(&mut self, budget: usize, expected: impl Fn(ChunkId) -> Expected) {
        let next = self.unsettled.iter().max_by_key(|(_, unsettled)| unsettled.is_loss);
        let Some((&server, unsettled)) = next else { return };
        for chunk in unsettled.chunks.from(ChunkId(0)).take(budget).collect::<Vec<ChunkId>>() {
            let Row { class, replicas } = self.rows.get(chunk);
            self.link(server, chunk, &replicas);
            self.store(chunk, class, replicas, expected(chunk));
            if let Some(unsettled) = self.unsettled.get_mut(&server) {
                unsettled.chunks.remove(chunk);
            }
        }
        self.unsettled.retain(|_, unsettled| !unsettled.chunks.is_empty());
    }

    /// Whether the index agrees with the rows.
    pub(in crate::master) fn is_judged(&self) -> bool {
        self.unsettled.is_empty()
    }

    /// A server is told to drop its replica.
    pub(in crate::master) fn leave(&mut self, server: ServerId, chunk: ChunkId) {
        self.leaving.insert((server, chunk));
    }

    /// Servers that will never answer.
    pub(in crate::master) fn forget_leavers(&mut self, gone: impl Fn(ServerId) -> bool) {
        self.leaving.retain(|(server, _)| !gone(*server));
        self.progress.retain(|server, _| !gone(*server));
    }

    /// Orders to drop that are not answered yet.
    pub(in crate::master) fn leaving(&self) -> usize {
        self.leaving.len()
    }

    /// A server answered the order to drop its replica.
    pub(in crate::master) fn drop_answered(&mut self, server: ServerId, chunk: ChunkId) {
        self.leaving.remove(&(server, chunk));
    }

    /// A replica's state, as told outside of a block report. A report that is under way may not contain it yet.
    pub(in crate::master) fn set(&mut self, server: ServerId, report: ReplicaReport, expected: Expected) {
        let seen = self.progress.get(&server).map_or(0, |p| p.number).saturating_add(2);
        self.tell(server, &[report], seen, None, |_| expected);
    }

    /// A replica is gone.
    pub(in crate::master) fn remove(
        &mut self,
        server: ServerId,
        chunk: ChunkId,
        volume: VolumeId,
        expected: Expected,
    ) -> bool {
        self.retain(server, chunk, expected, |r| r.server != server || r.report.volume != volume)
    }

    /// A server has no replica of a chunk up to `version` any more: a report that was under way may have shown it again.
    pub(in crate::master) fn dropped(
        &mut self,
        server: ServerId,
        chunk: ChunkId,
        version: ChunkVersion,
        expected: Expected,
    ) {
        self.retain(server, chunk, expected, |r| r.server != server || r.report.version > version);
    }

    fn retain(
        &mut self,
        server: ServerId,
        chunk: ChunkId,
        expected: Expected,
        mut stays: impl FnMut(&Replica) -> bool,
    ) -> bool {
        let Row { class, mut replicas } = self.rows.get(chunk);
        let before = replicas.len();
        replicas.retain(|replica| stays(replica));
        let removed = replicas.len() != before;
        if removed {
            self.link(server, chunk, &replicas);
            self.store(chunk, class, replicas, expected);
        }
        removed
    }

    /// Takes a part of a block report: replicas in the order of chunk ids. What the report leaves out is not there. Returns those
    /// that may need something.
    pub(in crate::master) fn report_part(
        &mut self,
        server: ServerId,
        number: u64,
        replicas: &[ReplicaReport],
        last: bool,
        expected: impl Fn(ChunkId) -> Expected,
    ) -> Vec<ReplicaReport> {
        let mut progress = self.progress.get(&server).copied().unwrap_or_default();
        if progress.number != number {
            progress = ReportProgress { number, compared: None, is_torn: false, ..progress };
        }
        progress.told_all |= last && !progress.is_torn;
        let mut replicas = Cow::Borrowed(replicas);
        if !replicas.is_sorted_by_key(|replica| replica.chunk) {
            replicas.to_mut().sort_by_key(|replica| replica.chunk);
        }
        let upto = if last { ChunkId(u64::MAX) } else { replicas.last().map_or(ChunkId(0), |r| r.chunk) };
        let from = progress.compared.map_or(ChunkId(0), |c| ChunkId(c.0.saturating_add(1)));
        progress.compared = Some(upto.max(progress.compared.unwrap_or_default()));
        self.progress.insert(server, progress);
        let compares = from <= upto;
        if compares {
            let mut told = replicas.iter().map(|replica| replica.chunk).peekable();
            let is_untold = |chunk: &ChunkId| {
                while told.next_if(|next| next < chunk).is_some() {}
                told.peek() != Some(chunk)
            };
            let known = self.by_server.get(&server).into_iter().flat_map(|chunks| chunks.from(from));
            let untold: Vec<ChunkId> = known.take_while(|chunk| *chunk <= upto).filter(is_untold).collect();
            for chunk in untold {
                let stays = |r: &Replica| r.server != server || r.seen > number;
                if self.retain(server, chunk, expected(chunk), stays) {
                    reached!("locations.unreported");
                }
            }
        }
        let mut concerns = Vec::new();
        for told in replicas.chunk_by(|a, b| a.chunk == b.chunk) {
            if self.tell(server, told, number.saturating_add(1), compares.then_some(number), &expected) {
                concerns.extend_from_slice(told);
            }
        }
        concerns
    }

    /// A server tells what it has of one chunk; in a block report of this number, if one is given, that is all it has of it.
    /// Returns whether anything may have to be done about it.
    fn tell(
        &mut self,
        server: ServerId,
        told: &[ReplicaReport],
        seen: u64,
        all_in: Option<u64>,
        expected: impl Fn(ChunkId) -> Expected,
    ) -> bool {
        let Some(chunk) = told.first().map(|report| report.chunk) else { return false };
        let Row { class, mut replicas } = self.rows.get(chunk);
        let mut changed = false;
        if let Some(number) = all_in {
            let is_told = |volume| told.iter().any(|report| report.volume == volume);
            let before = replicas.len();
            replicas.retain(|r| r.server != server || r.seen > number || is_told(r.report.volume));
            changed = replicas.len() != before;
        }
        if self.leaving.contains(&(server, chunk)) {
            reached!("locations.leaving");
        } else {
            for &report in told {
                changed |= self.put(&mut replicas, server, report, seen, all_in.is_some());
            }
        }
        if changed {
            self.link(server, chunk, &replicas);
            self.store(chunk, class, replicas, expected(chunk));
        }
        changed || !class.is_readable() || self.index.is_untidy(chunk)
    }

    /// Notes one replica among those of its chunk. Returns whether that was news.
    fn put(
        &self,
        replicas: &mut Replicas,
        server: ServerId,
        report: ReplicaReport,
        seen: u64,
        in_report: bool,
    ) -> bool {
        let known = replicas.iter_mut().find(|r| r.server == server && r.report.volume == report.volume);
        let seen = known.as_ref().map_or(0, |replica| replica.seen).max(seen);
        let told = self.progress.get(&server).map_or(0, |progress| progress.number);
        // Each report must contain what the one before had, which goes without saying.
        let is_plain = in_report && seen <= told.saturating_add(1);
        let new = Replica { server, report, seen: if is_plain { 0 } else { seen }, confirmed: true };
        match known {
            Some(replica) => core::mem::replace(replica, new) != new,
            None => {
                replicas.push(new);
                true
            }
        }
    }

    /// Notes whether a server has any of a chunk's replicas.
    fn link(&mut self, server: ServerId, chunk: ChunkId, replicas: &Replicas) {
        if replicas.iter().any(|replica| replica.server == server) {
            self.by_server.entry(server).or_default().insert(chunk);
        } else if let Some(chunks) = self.by_server.get_mut(&server) {
            chunks.remove(chunk);
        }
    }

    /// Counts and indexes a chunk again, after the catalog's entry changed.
    pub(in crate::master) fn refresh(&mut self, chunk: ChunkId, expected: Expected) {
        let Row { class, replicas } = self.rows.get(chunk);
        self.store(chunk, class, replicas, expected);
    }

    /// Notes a chunk's replicas, which was of class `old`.
    fn store(&mut self, chunk: ChunkId, old: Health, replicas: Replicas, expected: Expected) {
        let judged = self.judge(&replicas, expected);
        let (mut good, mut class) = (0, Health::Unindexed);
        if let Some((_, goal)) = expected {
            let is_good =
                |(quality, r): &(Quality, Replica)| *quality == Quality::Good && self.lasts(r, goal);
            good = distinct(&judged, is_good);
            let readable = distinct(&judged, |(quality, _)| *quality != Quality::Bad);
            let staying = distinct(&judged, |found| is_good(found) && self.counts(&found.1));
            class = match goal.replicas {
                _ if readable == 0 => Health::Missing,
                goal if good < goal => Health::Under(good),
                goal if staying < goal => Health::Moving,
                goal if staying > goal => Health::Over,
                _ => Health::Fine,
            };
        }
        let bad = judged.iter().any(|(quality, _)| *quality != Quality::Good);
        // Of what is in memory and on disks nobody needs the first.
        let twice =
            judged.iter().filter(|(quality, _)| *quality == Quality::Good).count() > usize::from(good);
        self.index.file(chunk, old, class);
        if let Some(group) = expected.and_then(|(_, goal)| goal.group) {
            self.touch_group(group);
        }
        let is_scratch = expected.is_some_and(|(_, goal)| goal.class == StorageClass::Scratch);
        self.index.set_scratch(chunk, is_scratch && class.is_readable());
        self.index.set_untidy(chunk, (bad || twice) && class != Health::Unindexed);
        self.index.set_needed(chunk, class, |server| judged.iter().any(|(_, r)| r.server == server));
        self.rows.set(chunk, &Row { class, replicas });
    }

    /// A group is to be looked at.
    pub(in crate::master) fn touch_group(&mut self, group: ChunkId) {
        self.touched.insert(group);
    }

    pub(in crate::master) fn has_touched_groups(&self) -> bool {
        !self.touched.is_empty()
    }

    /// So many of them are, now.
    pub(in crate::master) fn take_touched_groups(&mut self, most: usize) -> Vec<ChunkId> {
        let groups: Vec<ChunkId> = self.touched.from(ChunkId(0)).take(most).collect();
        groups.iter().for_each(|group| self.touched.remove(*group));
        groups
    }

    fn counts(&self, replica: &Replica) -> bool {
        !self.index.is_draining(replica.server) && !self.ails(replica)
    }

    /// Whether a replica's volume takes no writes.
    pub(in crate::master) fn ails(&self, replica: &Replica) -> bool {
        self.ailing.contains(&replica.report.volume)
    }

    /// What a replica is on, if that is no spinning disk.
    pub(in crate::master) fn medium(&self, replica: &Replica) -> Option<Medium> {
        self.media.get(&replica.report.volume).copied()
    }

    /// Whether a replica lasts as long as its chunk's class promises: no power cut may take what is to be durable.
    pub(in crate::master) fn lasts(&self, replica: &Replica, goal: Goal) -> bool {
        goal.class == StorageClass::Scratch
            || self.memory_must_do
            || self.medium(replica) != Some(Medium::Ram)
    }

    /// Whether what is in memory counts as if it were on a disk.
    pub(in crate::master) fn memory_must_do(&self) -> bool {
        self.memory_must_do
    }

    /// The cluster has nothing but memory, or something else after all.
    pub(in crate::master) fn set_memory_must_do(&mut self, must_do: bool) {
        if core::mem::replace(&mut self.memory_must_do, must_do) != must_do {
            for server in self.by_server.keys().copied().collect::<Vec<ServerId>>() {
                self.look_again(server, !must_do);
            }
        }
    }

    /// Which of a server's volumes take no writes, and what they are made of.
    pub(in crate::master) fn set_volumes(&mut self, server: ServerId, volumes: &[VolumeStatus]) {
        let (mut changed, mut is_loss) = (false, false);
        // Those that can't be read have no number yet.
        for volume in volumes.iter().filter(|volume| volume.volume != VolumeId(0)) {
            let ails = volume.condition == Some(VolumeCondition::ReadOnly);
            changed |= match ails {
                true => self.ailing.insert(volume.volume),
                false => self.ailing.remove(&volume.volume),
            };
            let medium = volume.medium.filter(|medium| *medium != Medium::Hdd);
            if self.media.get(&volume.volume).copied() != medium {
                (changed, is_loss) = (true, is_loss | (medium == Some(Medium::Ram)));
                match medium {
                    Some(medium) => drop(self.media.insert(volume.volume, medium)),
                    None => drop(self.media.remove(&volume.volume)),
                }
            }
        }
        if changed {
            self.look_again(server, is_loss);
        }
    }

    /// Which chunks need something.
    pub(in crate::master) fn index(&self) -> &Index {
        &self.index
    }

    /// See [`Index::counts`].
    pub(in crate::master) fn class_counts(&self, sealed: u64, scratch: u64) -> (u64, u64, u64, u64) {
        let (under, missing, over, gone) = self.index.counts(sealed, scratch);
        let lost = self.unsettled.values().filter(|unsettled| unsettled.is_loss);
        (under + lost.map(|unsettled| unsettled.chunks.len()).sum::<u64>(), missing, over, gone)
    }

    /// A server is to go, or to stay after all: while it is to go, what it has serves readers and copies, and counts towards no
    /// goal.
    pub(in crate::master) fn set_draining(&mut self, server: ServerId, draining: bool) {
        if self.index.is_draining(server) == draining {
            return;
        }
        self.index.set_draining(server, draining);
        self.look_again(server, false);
    }

    /// Whether a server's session has told of all that it has.
    pub(in crate::master) fn has_told_all(&self, server: ServerId) -> bool {
        self.progress.get(&server).is_some_and(|progress| progress.told_all)
    }

    /// Whether a live server can serve a sealed chunk: with a good replica, or with one that is still to be sealed.
    pub(in crate::master) fn is_readable(&self, chunk: ChunkId, expected: Expected) -> bool {
        self.replicas(chunk, expected).iter().any(|(quality, _)| *quality != Quality::Bad)
    }

    /// Chunks of which replicas were reported, in their order.
    pub(in crate::master) fn chunks_after(&self, after: Option<ChunkId>) -> impl Iterator<Item = ChunkId> {
        self.rows.chunks_from(after.map_or(ChunkId(0), |chunk| ChunkId(chunk.0.saturating_add(1))))
    }

    /// How many these are.
    pub(in crate::master) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Chunks of which a server has replicas, after one.
    pub(in crate::master) fn held_after(
        &self,
        server: ServerId,
        after: ChunkId,
    ) -> impl Iterator<Item = ChunkId> {
        self.by_server.get(&server).into_iter().flat_map(move |chunks| chunks.after(after))
    }

    /// Replicas that a server reported.
    pub(in crate::master) fn held_by(&self, server: ServerId) -> u64 {
        self.by_server.get(&server).map_or(0, ChunkSet::len)
    }
}
