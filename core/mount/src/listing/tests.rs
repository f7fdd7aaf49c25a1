use alloc::collections::BTreeSet;
use alloc::format;
use core::ops::Bound;
use proptest::prelude::*;

use super::*;

/// A directory with numbers for names, and one open handle of it.
struct Directory {
    names: BTreeSet<u32>,
    page_size: usize,
    listing: Listing,
    recent: RecentNames,
    requests: usize,
}

impl Directory {
    fn new(names: impl IntoIterator<Item = u32>, page_size: usize) -> Directory {
        Directory {
            names: names.into_iter().collect(),
            page_size,
            listing: Listing::default(),
            recent: RecentNames::default(),
            requests: 0,
        }
    }

    fn seek(&mut self, offset: u64) -> Option<u64> {
        let mut seek = Seek::new(7, offset);
        loop {
            match self.listing.seek(&mut seek, &self.recent) {
                Sought::Position(position) => return Some(position),
                Sought::Ask(after) => self.fetch(after),
                Sought::Unknown => return None,
            }
        }
    }

    /// One `getdents` call with room for `capacity` entries. Returns their offsets and names.
    fn read(&mut self, offset: u64, capacity: usize) -> Vec<(u64, u32)> {
        let mut listed = Vec::new();
        let mut next = self.seek(offset).unwrap();
        loop {
            let offsets = self.listing.offsets();
            match self.listing.at(next) {
                // The mount fills its reply from the whole page, and the kernel discards what does not fit.
                Step::Entries(entries) => {
                    for (position, FileStatus { path, .. }) in entries {
                        let offset = offsets.after(*position, path);
                        self.recent.record(7, offset, path);
                        listed.push((offset, path.parse::<u32>().unwrap()));
                    }
                    next = entries.last().unwrap().0;
                }
                Step::Ask(after) if listed.is_empty() => self.fetch(after),
                Step::Ask(_) | Step::End => break,
                Step::Expired => panic!("position {next} has expired"),
            }
        }
        listed.truncate(capacity);
        listed
    }

    fn fetch(&mut self, after: Option<String>) {
        self.requests += 1;
        let from = after.map_or(Bound::Unbounded, |name| Bound::Excluded(name.parse::<u32>().unwrap()));
        let mut rest = self.names.range((from, Bound::Unbounded));
        let entry = |name: &u32| FileStatus { path: format!("{name:06}"), ..FileStatus::default() };
        let page = rest.by_ref().take(self.page_size).map(entry).collect();
        self.listing.take(page, rest.next().is_some());
    }

    fn read_to_end(&mut self, mut position: u64) -> Vec<(u64, u32)> {
        let mut all = Vec::new();
        loop {
            let entries = self.read(position, 2);
            let Some((last, _)) = entries.last() else { return all };
            position = *last;
            all.extend(entries);
        }
    }
}

fn names(entries: &[(u64, u32)]) -> Vec<u32> {
    entries.iter().map(|(_, name)| *name).collect()
}

#[test]
fn deleting_listed_entries_with_a_small_buffer_skips_nothing_and_fetches_each_page_once() {
    let mut directory = Directory::new(0..20, 5);
    let mut position = 0;
    let mut seen = Vec::new();
    while let [(next, name)] = directory.read(position, 1)[..] {
        directory.names.remove(&name);
        seen.push(name);
        position = next;
    }
    assert_eq!((seen, directory.requests), ((0..20).collect(), 4));
}

#[test]
fn seeking_back_resumes_after_the_same_name_even_if_it_was_deleted() {
    let mut directory = Directory::new((0..9).map(|n| n * 10), 3);
    let all = directory.read_to_end(0);
    directory.names.retain(|name| ![0, 10, 30].contains(name));
    // These spread the first page over several replies.
    directory.names.extend(11..19);
    directory.recent = RecentNames::default();
    assert_eq!(directory.read_to_end(all[1].0).first(), Some(&all[2]));
    assert_eq!(names(&directory.read_to_end(all[3].0)), [40, 50, 60, 70, 80]);
}

#[test]
fn rewinding_shows_new_entries_and_keeps_earlier_positions_valid() {
    let mut directory = Directory::new(10..18, 3);
    let before = directory.read_to_end(0);
    directory.listing.rewind();
    assert_eq!(directory.read_to_end(0), before, "an unchanged directory keeps its positions");
    directory.names.extend([1, 2]);
    directory.listing.rewind();
    assert_eq!(names(&directory.read_to_end(0)), Vec::from_iter(directory.names.clone()));
    assert_eq!(names(&directory.read_to_end(before[3].0)), [14, 15, 16, 17]);
}

#[test]
fn another_mount_continues_after_a_name_that_exists_and_rejects_other_offsets() {
    let all = Directory::new(0..8, 3).read_to_end(0);
    for (offset, name) in all {
        let mut other = Directory::new([2, 3, 5, 6, 7], 2);
        if other.names.contains(&name) {
            assert_eq!(names(&other.read_to_end(offset)), Vec::from_iter(other.names.split_off(&(name + 1))))
        } else {
            assert_eq!(other.seek(offset), None, "{name}")
        }
    }
    let mut directory = Directory::new(0..8, 3);
    directory.read_to_end(0);
    assert_eq!([3, 5, 1 << 30, 1 << 40, u64::MAX].map(|offset| directory.seek(offset)), [None; 5]);
}

#[test]
fn offset_that_a_32_bit_program_has_truncated_works_on_its_own_handle() {
    let mut directory = Directory::new(0..8, 3);
    for (offset, name) in directory.read_to_end(0) {
        let truncated = u64::try_from(offset as i32).unwrap();
        assert_eq!(names(&directory.read_to_end(truncated)), Vec::from_iter(name + 1..8));
        assert_eq!(Directory::new(0..8, 3).seek(truncated), None);
    }
}

#[test]
fn inherited_listing_continues_at_the_plain_position_of_an_earlier_release() {
    let mut directory = Directory::new(0..8, 3);
    directory.read_to_end(0);
    let saved = cairn_core_types::codec::encode(&directory.listing.for_successor());
    directory.listing = cairn_core_types::codec::decode::<_, 4096>(&saved).unwrap();
    directory.names.retain(|name| *name > 4);
    assert_eq!(names(&directory.read_to_end(DOT_ENTRIES + 4)), [5, 6, 7]);
    assert_eq!(directory.listing.at(500), Step::Expired);
}

#[test]
fn history_is_bounded_and_an_expired_position_is_reported() {
    let mut listing = Listing::default();
    // Long names fill the history with few pages.
    let name = |number: u64| format!("{number:06}{}", "x".repeat(60_000));
    for position in 0..100 {
        assert!(matches!(listing.at(position), Step::Ask(_)));
        listing.take(Vec::from([FileStatus { path: name(position), ..FileStatus::default() }]), true);
        assert!(listing.pages.values().map(Page::bytes).sum::<usize>() <= MAX_HISTORY_BYTES);
    }
    assert_eq!(listing.at(1), Step::Expired);
    assert_eq!(listing.at(90), Step::Ask(Some(name(89))));
    assert_eq!(listing.at(0), Step::Ask(None));
}

proptest! {
    #[test]
    fn entries_that_exist_throughout_follow_each_position_exactly_once(
        initial in prop::collection::btree_set(0..60_u32, 0..40),
        page_size in 1..7_usize,
        operations in prop::collection::vec((0..9_u8, 0..60_u32), 0..120),
    ) {
        let mut directory = Directory::new(initial.clone(), page_size);
        let mut permanent = initial;
        // Every position that was handed out, with the name that it follows.
        let mut positions: Vec<(u64, Option<u32>)> = Vec::from([(0, None)]);
        let mut current = positions[0];
        for (operation, number) in operations {
            match operation {
                0 => { directory.names.insert(number); }
                1 | 2 => drop((directory.names.remove(&number), permanent.remove(&number))),
                3 => current = positions[number as usize % positions.len()],
                // An NFS server continues on a new handle.
                4 => directory.listing = Listing::default(),
                _ => {
                    if current.0 == 0 {
                        directory.listing.rewind();
                    }
                    let entries = directory.read(current.0, 1 + number as usize % 4);
                    let listed = names(&entries);
let after = current.1;
                    prop_assert!(listed.is_sorted_by(|a, b| a < b) && listed.iter().all(|name| Some(*name) > after));
                    let is_due = |name: &&u32| Some(**name) > after && listed.last().is_none_or(|last| *name <= last);
                    prop_assert!(permanent.iter().filter(is_due).all(|name| listed.contains(name)));
                    positions.extend(entries.iter().map(|(position, name)| (*position, Some(*name))));
                    current = entries.last().map_or(current, |(position, name)| (*position, Some(*name)));
                }
            }
        }
    }
}
