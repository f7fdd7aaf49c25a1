//! An open directory. The master returns its entries in pages, ordered by name; the kernel requests them by position, and may return to any position
//! that it has seen: after a reply that did not fit the caller's buffer, and for `seekdir`.
//!
//! A position therefore identifies an entry, not an index: it means "after this name", whatever is created or deleted meanwhile. Only one page is held
//! in full. For earlier pages the listing keeps the range of names and a fingerprint of each name. To return to such a page it fetches that range again,
//! and the surviving entries get their former positions. Names that are new in the range are omitted until the next rewind, as POSIX allows.
//!
//! Positions belong to one listing. Programs get [`offsets`] instead.

mod offsets;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

pub use self::offsets::{DOT_ENTRIES, Offsets, RecentNames, Seek, Sought};
use cairn_core_types::hash::fnv1a;
use cairn_core_types::message::FileStatus;

/// The memory for the earlier pages of one open directory: about a million positions. Beyond it the oldest positions expire.
const MAX_HISTORY_BYTES: usize = 8 << 20;

/// The position before the first entry.
const START: u64 = 0;

/// An entry, and the position at which the listing continues after it.
type Entry = (u64, FileStatus);

/// A page whose positions were handed out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Page {
    /// The name after which it was requested.
    after: Option<String>,
    last: String,
    fingerprints: Vec<u64>,
}

impl Page {
    fn bytes(&self) -> usize {
        let names = self.after.as_ref().map_or(0, String::len) + self.last.len();
        size_of::<Page>() + names + size_of_val(&self.fingerprints[..])
    }
}

/// The page that is held in full.
#[derive(Clone, Debug)]
struct LoadedPage {
    /// The position that this page directly follows, if it was fetched as a continuation.
    follows: Option<u64>,
    /// Its key in [`Listing::pages`]; `None` if the directory has no entries there.
    base: Option<u64>,
    entries: Vec<Entry>,
    offsets: Offsets,
    is_last: bool,
}

/// The purpose of the request that the caller has to make.
#[derive(Clone, Debug)]
enum Request {
    /// The entries after a position, which is at this name.
    Continue { position: u64, after: Option<String> },
    /// The entries of an earlier page. New names may have spread its range over several replies.
    Reload { base: u64, after: Option<String>, found: Vec<Entry> },
}

impl Default for Request {
    fn default() -> Request {
        Request::Continue { position: START, after: None }
    }
}

/// The state of one open directory. Its encoding has the positions, but no entries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    /// By base: the entries of a page have the positions from `base + 1` on.
    pages: BTreeMap<u64, Page>,
    history_bytes: usize,
    /// The highest position handed out so far.
    highest_position: u64,
    #[serde(skip)]
    loaded: Option<LoadedPage>,
    #[serde(skip)]
    request: Request,
    /// Whether a program may hold a plain position as its offset. Mount processes of 0.3.0 handed out nothing else.
    #[serde(skip, default = "possible_after_handover")]
    has_plain_positions: bool,
}

fn possible_after_handover() -> bool {
    true
}

/// What follows a position.
#[derive(Debug, PartialEq)]
pub enum Step<'a> {
    /// These entries, each with the position at which the listing continues after it.
    Entries(&'a [(u64, FileStatus)]),
    /// The caller must fetch the page that begins after this name, pass it to [`Listing::take`], and try again.
    Ask(Option<String>),
    /// The end of the directory.
    End,
    /// The position is too old to be remembered, or was never handed out. Guessing would skip or repeat entries.
    Expired,
}

/// NFS clients keep the offsets that derive from this, so it must not change.
fn fingerprint(name: &str) -> u64 {
    fnv1a(name.as_bytes())
}

impl Listing {
    /// What follows `position`. Position 0 is the start, and a first pass from there numbers the entries consecutively.
    pub fn at(&mut self, position: u64) -> Step<'_> {
        if self.loaded.as_ref().is_some_and(|loaded| loaded.follows == Some(position)) {
            return self.entries_from(0);
        }
        if position == START {
            return self.begin_request(Request::default());
        }
        let Some((&base, page)) = self.pages.range(..position).next_back() else { return Step::Expired };
        let end = base + page.fingerprints.len() as u64;
        if position > end {
            return Step::Expired;
        }
        let after = page.after.clone();
        let last = page.last.clone();
        match self.loaded.as_ref().filter(|loaded| loaded.base == Some(base)) {
            Some(loaded) => {
                let index = loaded.entries.partition_point(|(other, _)| *other <= position);
                if index < loaded.entries.len() || loaded.is_last {
                    return self.entries_from(index);
                }
            }
            None if position < end => {
                return match &self.request {
                    Request::Reload { base: other, after, .. } if *other == base => Step::Ask(after.clone()),
                    _ => self.begin_request(Request::Reload { base, after, found: Vec::new() }),
                };
            }
            None => {}
        }
        self.begin_request(Request::Continue { position, after: Some(last) })
    }

    fn entries_from(&self, index: usize) -> Step<'_> {
        match self.loaded.as_ref().map_or(&[][..], |loaded| &loaded.entries[index..]) {
            [] => Step::End,
            entries => Step::Entries(entries),
        }
    }

    fn begin_request(&mut self, request: Request) -> Step<'_> {
        let (Request::Continue { after, .. } | Request::Reload { after, .. }) = &request;
        let after = after.clone();
        self.request = request;
        Step::Ask(after)
    }

    /// Makes the next read fetch the directory's current entries. Positions that were handed out stay valid, because `seekdir` to the start cannot be
    /// told from `rewinddir`.
    pub fn rewind(&mut self) {
        self.loaded = None;
        self.request = Request::default();
    }

    /// Whether the pending request continues a page of which a part has already arrived.
    pub fn is_partly_reloaded(&self) -> bool {
        matches!(&self.request, Request::Reload { found, .. } if !found.is_empty())
    }

    /// Takes the reply to the last [`Step::Ask`], or the first page if there was none. `more` says that the directory has further entries.
    pub fn take(&mut self, entries: Vec<FileStatus>, more: bool) {
        self.loaded = match core::mem::take(&mut self.request) {
            Request::Continue { position, after } => Some(self.add_page(position, after, entries, more)),
            Request::Reload { base, found, .. } => self.reload(base, found, entries, more),
        };
    }

    fn add_page(
        &mut self,
        follows: u64,
        after: Option<String>,
        entries: Vec<FileStatus>,
        more: bool,
    ) -> LoadedPage {
        let follows = Some(follows);
        let Some(last) = entries.last().map(|entry| entry.path.clone()) else {
            return LoadedPage {
                follows,
                base: None,
                entries: Vec::new(),
                offsets: Offsets::default(),
                is_last: true,
            };
        };
        let page = Page {
            after,
            last,
            fingerprints: entries.iter().map(|entry| fingerprint(&entry.path)).collect(),
        };
        // An unchanged page keeps its positions, so that rereading a directory takes no more memory.
        let existing_page = self.pages.iter().rev().find(|(_, existing_page)| **existing_page == page);
        let base = match existing_page {
            Some((base, _)) => *base,
            None => self.assign_positions(page),
        };
        let offsets = Offsets::of_page(base, &self.pages[&base]);
        self.has_plain_positions |= offsets.has_plain_positions();
        LoadedPage {
            follows,
            base: Some(base),
            entries: (base + 1..).zip(entries).collect(),
            offsets,
            is_last: !more,
        }
    }

    /// Assigns new positions to a page, and returns its base.
    fn assign_positions(&mut self, page: Page) -> u64 {
        let base = self.highest_position;
        self.highest_position += page.fingerprints.len() as u64;
        self.history_bytes += page.bytes();
        while self.history_bytes > MAX_HISTORY_BYTES
            && let Some((_, oldest)) = self.pages.pop_first()
        {
            self.history_bytes -= oldest.bytes();
        }
        self.pages.insert(base, page);
        base
    }

    /// Gives the surviving entries of an earlier page their positions. Returns `None` while a part of its range is still missing.
    fn reload(
        &mut self,
        base: u64,
        mut found: Vec<Entry>,
        entries: Vec<FileStatus>,
        more: bool,
    ) -> Option<LoadedPage> {
        let page = self.pages.get(&base)?;
        let continue_after =
            entries.last().filter(|last| more && last.path < page.last).map(|last| last.path.clone());
        for entry in entries.into_iter().take_while(|entry| entry.path <= page.last) {
            // Both lists are ordered by name, so the search resumes behind the previous match.
            let matched = found.last().map_or(base, |(position, _)| *position);
            let name_fingerprint = fingerprint(&entry.path);
            let unmatched = &page.fingerprints[(matched - base) as usize..];
            if let Some(index) = unmatched.iter().position(|other| *other == name_fingerprint) {
                found.push((matched + index as u64 + 1, entry));
            }
        }
        if continue_after.is_some() {
            self.request = Request::Reload { base, after: continue_after, found };
            return None;
        }
        Some(LoadedPage {
            follows: None,
            base: Some(base),
            entries: found,
            offsets: Offsets::of_page(base, page),
            is_last: false,
        })
    }
}

#[cfg(test)]
mod tests;
