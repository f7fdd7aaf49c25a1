//! What of each chunk is still needed, and by whom: files of the present, or snapshots alone. The table of chunks only adds references up, and copies refer
//! to the same bytes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::places::{ASKING, Place, Places, Ranges};
use crate::id::ChunkId;
use crate::master::catalog::Catalog;
use crate::master::catalog::files::chunks::Parts;
use crate::master::catalog::files::file::Extent;
use crate::tree::Tree;

/// Which snapshots need a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Need {
    One(u16),
    Several,
}

/// Bytes of a chunk that are needed: by whoever is asked first, and by anybody.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct Needed {
    first: u64,
    all: u64,
}

/// One under way. Some are asked first: what they need the others don't keep.
#[derive(Clone, Debug)]
pub(in crate::master) struct Survey {
    /// Only what nothing but snapshots has referred to since this record is freed: who copies a file out of a snapshot meanwhile loses nothing.
    pub(in crate::master) since: u64,
    places: Places,
    /// So many are asked first.
    first: usize,
    /// The chunks as they were when it began.
    chunks: Tree,
    /// Who has the page that was gone through last.
    whose: usize,
    /// Parts of chunks, who is asked next, and whether they count already.
    found: Vec<(Place, usize, bool)>,
    /// What only the others need. It counts at the end.
    later: Vec<Extent>,
    ranges: Ranges,
    bytes: BTreeMap<ChunkId, Needed>,
    needs: BTreeMap<ChunkId, Need>,
}

/// What it has found, which is all that later steps follow from.
impl Hash for Survey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.since, self.places.all.len(), &self.found, &self.bytes, &self.needs).hash(state);
    }
}

/// What came out for chunks that files have parts of.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Uses {
    /// The references that the table had, and the bytes that anybody needs.
    chunks: BTreeMap<ChunkId, (u64, u64)>,
    /// On disks: what copies share, what only snapshots need, and how much less or more than the table says is dead.
    pub(in crate::master) shared: i64,
    pub(in crate::master) kept: i64,
    pub(in crate::master) dead: i64,
}

#[cfg(test)]
impl Uses {
    pub(in crate::master::catalog) fn needed(&self) -> impl Iterator<Item = (ChunkId, u64)> + '_ {
        self.chunks.iter().map(|(chunk, (_, needed))| (*chunk, *needed))
    }
}

impl Survey {
    /// Of what files need, and what snapshots need beside them.
    pub(in crate::master) fn new(catalog: &Catalog) -> Survey {
        Survey::with(catalog, 1, Places::of(catalog, &|_, _| 0))
    }

    /// Of what these snapshots need beside files and the other snapshots.
    pub(in crate::master) fn of_snapshots(catalog: &Catalog, numbers: &[u16]) -> Survey {
        let places = Places::of(catalog, &|number, _| numbers.contains(&number).into());
        Survey::with(catalog, places.all.len() - numbers.len(), places)
    }

    fn with(catalog: &Catalog, first: usize, places: Places) -> Survey {
        Survey {
            since: catalog.applied(),
            places,
            first,
            chunks: catalog.chunks.chunks.clone(),
            whose: 0,
            found: Vec::new(),
            later: Vec::new(),
            ranges: Ranges::default(),
            bytes: BTreeMap::new(),
            needs: BTreeMap::new(),
        }
    }

    /// Goes on for about `budget` entries. Whether it is over.
    pub(in crate::master) fn step(&mut self, catalog: &Catalog, budget: usize) -> bool {
        let mut looks = 0;
        while looks < budget {
            looks += ASKING;
            if let Some(found) = self.found.pop() {
                self.ask(catalog, found);
                continue;
            }
            let Survey { places, chunks, found, ranges, bytes, whose: at, .. } = self;
            let mut last = (ChunkId(0), false, false);
            let page = places.next_page(|whose, place| {
                *at = whose;
                let chunk = place.extent.chunk;
                if last.0 != chunk {
                    last = (chunk, catalog.is_kept(chunk), Parts::of(chunks, chunk).is_some());
                }
                match whose {
                    // Of a chunk that only snapshots need it is told which. Of others it matters that a byte is needed, and most are in the present.
                    _ if !last.1 && (!last.2 || ranges.has(place.extent)) => {}
                    // The present has all that is on its pages.
                    0 => count(ranges, bytes, place.extent, true),
                    _ => found.push((place, 0, false)),
                }
            });
            if let Some(entries) = page {
                looks += entries;
            } else if let Some(extent) = self.later.pop() {
                count(&mut self.ranges, &mut self.bytes, extent, false);
            } else {
                return true;
            }
        }
        false
    }

    /// Asks the next one whether it has a part of a chunk there.
    fn ask(&mut self, catalog: &Catalog, (place, next, counts): (Place, usize, bool)) {
        let chunk = place.extent.chunk;
        let need = self.needs.get(&chunk).copied();
        let Some(past) = self.places.all.get(next) else { return };
        // Of what files have parts of it matters only whether anybody needs them.
        if counts && (need == Some(Need::Several) || !catalog.is_kept(chunk)) {
            return;
        }
        let is_new = !counts || need != Some(Need::One(past.number));
        let has = is_new && past.has(&place);
        if has && past.number > 0 {
            let one = Need::One(past.number);
            self.needs.insert(chunk, if need.is_none_or(|need| need == one) { one } else { Need::Several });
        }
        if has && !counts {
            match next < self.first {
                // There may be pages yet of those who are asked first.
                false if self.whose < self.first => self.later.push(place.extent),
                is_first => count(&mut self.ranges, &mut self.bytes, place.extent, is_first),
            }
        }
        self.found.push((place, next + 1, counts || has));
    }

    /// What nobody needs, once it is over.
    pub(in crate::master) fn unneeded(&self, catalog: &Catalog) -> Vec<ChunkId> {
        let nobody = |(chunk, at): &(ChunkId, u64)| *at <= self.since && !self.needs.contains_key(chunk);
        catalog.kept_chunks().filter(nobody).map(|(chunk, _)| chunk).collect()
    }

    /// What each snapshot alone needs of what nobody else has.
    pub(in crate::master) fn alone(&self, catalog: &Catalog) -> BTreeMap<u16, u64> {
        let mut frees = BTreeMap::new();
        for (chunk, need) in self.needs.iter().filter(|(chunk, _)| catalog.is_kept(**chunk)) {
            if let Need::One(number) = need {
                *frees.entry(*number).or_default() += catalog.chunk(*chunk).map_or(0, |chunk| chunk.bytes());
            }
        }
        frees
    }

    /// What only those need who were not asked first, on disks.
    pub(in crate::master) fn rest(&self, catalog: &Catalog) -> u64 {
        let goal = |chunk| catalog.chunk(chunk).map_or(0, |chunk| u64::from(chunk.goal));
        self.bytes.iter().map(|(chunk, Needed { first, all })| (all - first) * goal(*chunk)).sum()
    }

    /// What is needed of chunks that files have parts of.
    pub(in crate::master) fn uses(&self, catalog: &Catalog) -> Uses {
        let mut uses = Uses::default();
        for (chunk, Needed { first, all }) in &self.bytes {
            let Some(Parts { refs, length, goal, owner }) = Parts::of(&self.chunks, *chunk) else { continue };
            // A pack has all of its chunks, and nobody counts it.
            if catalog.packs.contains(&owner) {
                continue;
            }
            uses.chunks.insert(*chunk, (refs, *all));
            let on_disks = |more: u64, less: u64| (more as i64 - less as i64) * i64::from(goal);
            if catalog.is_kept(*chunk) {
                // The table counts all of it as kept by snapshots.
                uses.kept -= on_disks(length, *all);
                uses.dead += on_disks(length, *all);
                continue;
            }
            uses.shared += on_disks(refs, *first);
            uses.kept += on_disks(*all, *first);
            uses.dead += on_disks(length.saturating_sub(*all), length.saturating_sub(refs));
        }
        uses
    }

    /// Parts and chunks of which it knows something.
    pub(in crate::master) fn len(&self) -> usize {
        self.bytes.len() + self.needs.len() + self.found.len() + self.later.len()
    }
}

fn count(ranges: &mut Ranges, bytes: &mut BTreeMap<ChunkId, Needed>, extent: Extent, is_first: bool) {
    let new = ranges.add(extent);
    let needed = bytes.entry(extent.chunk).or_default();
    needed.all += new;
    needed.first += if is_first { new } else { 0 };
}

impl Catalog {
    /// How much of a chunk that files have parts of is dead, in percent, as far as it is known.
    pub(in crate::master) fn dead_percent(&self, chunk: ChunkId, uses: &Uses) -> u64 {
        let Some(Parts { refs, length, .. }) = Parts::of(&self.chunks.chunks, chunk) else { return 0 };
        let needed = match uses.chunks.get(&chunk) {
            Some((before, needed)) if *before == refs => *needed,
            // Since the last survey files have lost parts of it, which snapshots may need.
            _ if !self.is_after_snapshots(chunk) => length,
            _ => refs,
        };
        length.saturating_sub(needed) * 100 / length.max(1)
    }

    /// Chunks that the last survey knows and of which so much is dead, and how much.
    pub(in crate::master) fn mostly_dead(&self, uses: &Uses, percent: u8) -> BTreeMap<ChunkId, u8> {
        let may_move = |chunk: &&ChunkId| self.joins_parts() || self.is_after_snapshots(**chunk);
        let dead =
            uses.chunks.keys().filter(may_move).map(|chunk| (*chunk, self.dead_percent(*chunk, uses) as u8));
        dead.filter(|(_, dead)| *dead >= percent.max(1)).collect()
    }
}
