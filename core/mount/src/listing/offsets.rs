//! The offsets that programs get for the entries of a directory, and the way back from an offset to a
//! position.
//!
//! An NFS server opens a directory anew for each part of a listing, and its clients keep offsets across
//! restarts. An offset is therefore a hash of the name that it follows, and means the same in every listing
//! and every mount. A listing can continue from it if the entry still exists or its name is remembered.
//! Otherwise it fails, because guessing would skip or repeat entries.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Listing, Page, START, Step, fingerprint};

/// The offsets up to this one belong to the start, `.` and `..`.
pub const DOT_ENTRIES: u64 = 2;
/// Set in every hash, so that it differs from a plain position even after a 32-bit `telldir` has truncated
/// it.
const MARKS: u64 = 1 << 62 | TRUNCATED_MARK;
const TRUNCATED_MARK: u64 = 1 << 30;
/// Clear in every hash, so that it is positive in either width.
const SIGNS: u64 = 1 << 63 | 1 << 31;
/// The memory for the names that a mount has listed lately: about 150,000 short ones.
const MAX_RECENT_BYTES: usize = 8 << 20;
/// What a remembered name takes in addition to its bytes.
const RECENT_NAME_OVERHEAD: usize = 40;

fn hashed(fingerprint: u64) -> u64 {
    fingerprint & !SIGNS | MARKS
}

/// The names that a mount has listed lately, oldest first. They let a listing continue on a new descriptor
/// after a name that was deleted.
#[derive(Debug, Default)]
pub struct RecentNames {
    /// Each with its offset, combined with the directory's inode number.
    names: VecDeque<(u64, Box<str>)>,
    bytes: usize,
}

impl RecentNames {
    /// Records the name that an offset in a directory follows.
    pub fn record(&mut self, directory: u64, offset: u64, name: &str) {
        self.bytes += RECENT_NAME_OVERHEAD + name.len();
        while self.bytes > MAX_RECENT_BYTES
            && let Some((_, oldest)) = self.names.pop_front()
        {
            self.bytes -= RECENT_NAME_OVERHEAD + oldest.len();
        }
        self.names.push_back((directory ^ offset, name.into()));
    }

    fn get(&self, directory: u64, offset: u64) -> Option<&str> {
        let is_match = |(key, name): &&(u64, Box<str>)| {
            *key == directory ^ offset && hashed(fingerprint(name)) == offset
        };
        self.names.iter().rfind(is_match).map(|(_, name)| &**name)
    }
}

/// Assigns the offsets of the loaded page.
#[derive(Clone, Debug, Default)]
pub struct Offsets {
    /// The positions of names with the same hash as an earlier one, in order. Such names can be constructed,
    /// and must not make a reader loop.
    colliding: Vec<u64>,
}

impl Offsets {
    pub(super) fn of_page(base: u64, page: &Page) -> Offsets {
        let mut hashes: Vec<(u64, u64)> =
            page.fingerprints.iter().copied().map(hashed).zip(base + 1..).collect();
        hashes.sort_unstable();
        let mut colliding: Vec<u64> =
            hashes.windows(2).filter(|pair| pair[0].0 == pair[1].0).map(|pair| pair[1].1).collect();
        colliding.sort_unstable();
        Offsets { colliding }
    }

    pub(super) fn has_plain_positions(&self) -> bool {
        !self.colliding.is_empty()
    }

    /// Returns the offset at which a listing continues after an entry.
    pub fn after(&self, position: u64, name: &str) -> u64 {
        match self.colliding.binary_search(&position) {
            Ok(_) => position + DOT_ENTRIES,
            Err(_) => hashed(fingerprint(name)),
        }
    }
}

/// The search for the position of an offset.
#[derive(Debug)]
pub struct Seek {
    directory: u64,
    offset: u64,
    /// The position up to which the directory was read in vain.
    searched: Option<u64>,
}

impl Seek {
    /// Begins a search in the directory with this inode number.
    pub fn new(directory: u64, offset: u64) -> Seek {
        Seek { directory, offset, searched: None }
    }
}

/// The result of [`Listing::seek`].
#[derive(Debug, PartialEq)]
pub enum Sought {
    /// The position to pass to [`Listing::at`].
    Position(u64),
    /// As [`Step::Ask`].
    Ask(Option<String>),
    /// No existing or remembered name has the offset.
    Unknown,
}

impl Listing {
    /// Returns the offsets for the entries that [`Listing::at`] returns before the next page arrives.
    pub fn offsets(&self) -> Offsets {
        self.loaded.as_ref().map(|loaded| loaded.offsets.clone()).unwrap_or_default()
    }

    /// Returns the state to hand over. After a rollback, 0.3.0 takes a hash for a plain position, and would
    /// count up to one that it has not assigned. With all of them marked as assigned, it fails instead.
    pub fn for_successor(&self) -> Listing {
        Listing { highest_position: self.highest_position.max(hashed(u64::MAX)), ..self.clone() }
    }

    /// Translates an offset, which may come from any listing of the directory.
    pub fn seek(&mut self, seek: &mut Seek, recent: &RecentNames) -> Sought {
        let offset = seek.offset;
        let found = match seek.searched {
            Some(searched) => return self.search(seek, searched),
            None if offset <= DOT_ENTRIES => Some(START),
            None if offset < TRUNCATED_MARK => self.has_plain_positions.then_some(offset - DOT_ENTRIES),
            None if offset < 2 * TRUNCATED_MARK => self.find_truncated(offset),
            None if offset != hashed(offset) => None,
            None => {
                let remembered = self
                    .find_loaded(offset)
                    .or_else(|| recent.get(seek.directory, offset).map(|name| self.position_after(name)))
                    .or_else(|| {
                        self.history().find(|(_, other)| *other == offset).map(|(position, _)| position)
                    });
                return remembered.map_or_else(|| self.search(seek, START), Sought::Position);
            }
        };
        found.map_or(Sought::Unknown, Sought::Position)
    }

    /// Returns the positions that were handed out with their hashes, latest page first.
    fn history(&self) -> impl Iterator<Item = (u64, u64)> {
        self.pages
            .iter()
            .rev()
            .flat_map(|(base, page)| (base + 1..).zip(page.fingerprints.iter().copied().map(hashed)))
    }

    /// Looks in the loaded page and at the position before it, where a reader that moves forward is.
    fn find_loaded(&self, offset: u64) -> Option<u64> {
        let loaded = self.loaded.as_ref()?;
        let in_page = loaded.base.and_then(|base| {
            let index =
                self.pages.get(&base)?.fingerprints.iter().position(|other| hashed(*other) == offset)?;
            Some(base + index as u64 + 1)
        });
        in_page.or_else(|| {
            let follows = loaded.follows?;
            let (base, page) = self.pages.range(..follows).next_back()?;
            (hashed(*page.fingerprints.get((follows - base - 1) as usize)?) == offset).then_some(follows)
        })
    }

    /// Half a hash is trusted only if it matches a single name that this listing has seen.
    fn find_truncated(&self, offset: u64) -> Option<u64> {
        let mut matches = self.history().filter(|(_, hash)| hash & u64::from(u32::MAX) == offset);
        let (position, hash) = matches.next()?;
        matches.all(|(_, other)| other == hash).then_some(position)
    }

    fn position_after(&mut self, name: &str) -> u64 {
        let fingerprints = Vec::from([fingerprint(name)]);
        self.assign_positions(Page { after: None, last: name.into(), fingerprints }) + 1
    }

    /// Reads the directory until it meets the offset.
    fn search(&mut self, seek: &mut Seek, mut searched: u64) -> Sought {
        loop {
            seek.searched = Some(searched);
            match self.at(searched) {
                Step::Ask(after) => return Sought::Ask(after),
                Step::End | Step::Expired => return Sought::Unknown,
                Step::Entries(entries) => {
                    for (position, entry) in entries {
                        if hashed(fingerprint(&entry.path)) == seek.offset {
                            return Sought::Position(*position);
                        }
                        searched = *position;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    #[test]
    fn recent_names_are_bounded_and_belong_to_their_directory() {
        let mut recent = RecentNames::default();
        let name = |number: u32| format!("{number:0200}");
        let offset = |number| hashed(fingerprint(&name(number)));
        (0..50_000).for_each(|number| recent.record(7, offset(number), &name(number)));
        assert!(recent.names.len() * 200 < MAX_RECENT_BYTES);
        assert_eq!(recent.get(7, offset(30_000)), Some(&*name(30_000)));
        assert_eq!([recent.get(7, offset(0)), recent.get(8, offset(30_000))], [None, None]);
    }

    #[test]
    fn later_name_with_the_same_hash_gets_its_plain_position() {
        let fingerprints = ["a", "b", "a"].map(fingerprint).into();
        let offsets = Offsets::of_page(10, &Page { after: None, last: "c".into(), fingerprints });
        assert_eq!([offsets.after(11, "a"), offsets.after(13, "c")], [hashed(fingerprint("a")), 15]);
    }
}
