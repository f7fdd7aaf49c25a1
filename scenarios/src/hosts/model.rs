//! A model of the tree that all hosts share, as a local disk would store it. It has no inode numbers, packs
//! or caches.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::time::UnixNs;

/// Identifies a file or directory regardless of its name and inode number. Each is created with unique
/// permission bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tag {
    Directory(u16),
    File(u16),
}

/// The directory that all hosts have mounted.
pub(super) const TOP: Tag = Tag::Directory(0);

/// A name in a directory.
pub(super) type Place = (Tag, &'static str);

/// A write: its offset (`None` to append), its bytes and its time.
pub(super) type Write = (Option<u64>, Vec<u8>, UnixNs);

/// A master whose clock is off by more than this stamps writes with its own time.
const SKEW_NS: u128 = 3_500_000_000_000;

/// A call of a program, as far as other hosts can observe it.
#[derive(Clone, Debug)]
pub(super) enum Call {
    Make(Place, Tag),
    /// The flags say whether it is a directory, and whether it must stay available to open handles.
    Unlink(Place, bool, bool),
    /// The flag says whether the replaced file must stay available.
    Move(Place, Place, bool),
    Exchange(Place, Place),
    /// Buffered writes are sent.
    Store(Tag, Vec<Write>),
    Resize(Tag, u64, UnixNs),
    Touch(Tag, UnixNs),
    Find(Place),
    /// Looks up a path from the mounted directory.
    Resolve(Vec<&'static str>),
    List(Tag),
    /// `Look` and `Read` include the host's unsent writes.
    Look(Tag, Vec<Write>),
    Read(Tag, Vec<Write>),
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum CallResult {
    Done,
    Refused,
    /// A quota has rejected the change. The checker of the log decides whether it was right to.
    OverQuota,
    Found(Tag),
    Names(Vec<(String, Tag)>),
    /// A length, and a modification time if that is to be checked.
    Attributes(u64, Option<UnixNs>),
    Bytes(Vec<u8>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct File {
    bytes: Vec<u8>,
    written: Option<UnixNs>,
    /// A program has set that time, so no clock can have replaced it.
    is_time_set: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tree {
    names: BTreeMap<Place, Tag>,
    /// All files, including unlinked ones.
    files: BTreeMap<Tag, File>,
    /// Unlinked files that must stay available.
    kept: BTreeSet<Tag>,
}

impl Call {
    pub(super) fn is_change(&self) -> bool {
        !matches!(self, Call::Find(_) | Call::Resolve(_) | Call::List(_) | Call::Look(..) | Call::Read(..))
    }

    /// The file that it creates or whose content or attributes it changes.
    pub(super) fn changed(&self) -> Option<Tag> {
        match self {
            Call::Make(_, file) => Some(*file),
            _ if self.is_change() => self.file(),
            _ => None,
        }
    }

    /// Returns the file that the call addresses directly, and not by a name.
    pub(super) fn file(&self) -> Option<Tag> {
        match self {
            Call::Store(file, _)
            | Call::Resize(file, ..)
            | Call::Touch(file, _)
            | Call::Look(file, _)
            | Call::Read(file, _) => Some(*file),
            _ => None,
        }
    }
}

impl File {
    fn with(mut self, writes: &[Write]) -> File {
        for (place, bytes, at) in writes {
            let from = place.map_or(self.bytes.len(), |place| place as usize);
            self.bytes.resize(self.bytes.len().max(from + bytes.len()), 0);
            self.bytes[from..from + bytes.len()].copy_from_slice(bytes);
            self.written = Some(*at);
            self.is_time_set = false;
        }
        self
    }
}

impl Tree {
    /// Applies a call and checks its result. On a mismatch, returns the expected result.
    pub(super) fn accept_result(&mut self, call: &Call, heard: &CallResult) -> Result<(), CallResult> {
        let may_be_gone = call.file().is_some_and(|file| !self.has(file) && !self.kept.contains(&file));
        if may_be_gone && *heard == CallResult::Refused {
            return Ok(());
        }
        if *heard == CallResult::OverQuota
            && matches!(call, Call::Make(..) | Call::Move(..) | Call::Exchange(..))
        {
            return Ok(());
        }
        let is_time_set = matches!(call, Call::Look(tag, held) if held.is_empty() && self.files.get(tag).is_some_and(|file| file.is_time_set));
        match (self.apply(call), heard) {
            (CallResult::Attributes(length, written), CallResult::Attributes(told, at))
                if length == *told =>
            {
                let off =
                    written.zip(*at).map_or(0, |(written, at)| written.as_nanos().abs_diff(at.as_nanos()));
                if off > 0 && (is_time_set || off < SKEW_NS) {
                    Err(CallResult::Attributes(length, written))
                } else {
                    Ok(())
                }
            }
            (right, _) if right == *heard => Ok(()),
            (right, _) => Err(right),
        }
    }

    /// The existing file that a change would alter, delete or replace.
    pub(super) fn target(&self, call: &Call) -> Option<Tag> {
        match call {
            Call::Unlink(place, ..) | Call::Move(_, place, _) => self.names.get(place).copied(),
            _ => call.file(),
        }
    }

    pub(super) fn apply(&mut self, call: &Call) -> CallResult {
        self.try_to(call).unwrap_or(CallResult::Refused)
    }

    fn try_to(&mut self, call: &Call) -> Option<CallResult> {
        match call {
            Call::Make(place, tag) => {
                if !self.has(place.0) || self.names.contains_key(place) {
                    return None;
                }
                self.names.insert(*place, *tag);
                self.files.insert(*tag, File::default());
            }
            Call::Unlink(place, directory, keeps) => {
                let there = *self.names.get(place)?;
                self.take(*place, matches!(there, Tag::Directory(_)) == *directory, *keeps)?;
            }
            Call::Move(from, to, keeps) => {
                let moved = *self.names.get(from)?;
                if !self.has(to.0) || self.ancestors_of(to.0).any(|above| above == moved) {
                    return None;
                }
                if from != to
                    && let Some(there) = self.names.get(to)
                {
                    let is_alike = matches!(moved, Tag::File(_)) == matches!(there, Tag::File(_));
                    self.take(*to, is_alike, *keeps)?;
                }
                self.names.remove(from);
                self.names.insert(*to, moved);
            }
            Call::Exchange(first, second) => {
                let one = *self.names.get(first)?;
                let other = *self.names.get(second)?;
                let contains = |tag, place: &Place| self.ancestors_of(place.0).any(|above| above == tag);
                if contains(one, second) || contains(other, first) {
                    return None;
                }
                self.names.extend([(*first, other), (*second, one)]);
            }
            Call::Store(tag, writes) => {
                let file = self.files.get_mut(tag)?;
                *file = std::mem::take(file).with(writes);
            }
            Call::Resize(tag, length, at) => {
                let file = self.files.get_mut(tag)?;
                file.bytes.resize(*length as usize, 0);
                file.written = Some(*at);
                file.is_time_set = false;
            }
            Call::Touch(tag, at) => {
                let file = self.files.get_mut(tag)?;
                file.written = Some(*at);
                file.is_time_set = true;
            }
            Call::Resolve(names) => {
                let found = names.iter().try_fold(TOP, |at, name| self.names.get(&(at, *name)).copied());
                return found.map(CallResult::Found);
            }
            Call::Find(place) => return self.names.get(place).copied().map(CallResult::Found),
            Call::List(directory) => {
                let names = self.inside(*directory).map(|(name, tag)| (name.to_owned(), tag));
                return self.has(*directory).then(|| CallResult::Names(names.collect()));
            }
            Call::Look(tag, held) => {
                let file = self.files.get(tag)?.clone().with(held);
                return Some(CallResult::Attributes(file.bytes.len() as u64, file.written));
            }
            Call::Read(tag, held) => {
                return Some(CallResult::Bytes(self.files.get(tag)?.clone().with(held).bytes));
            }
        }
        Some(CallResult::Done)
    }

    /// Removes a name, if it is of the right kind and has no children.
    fn take(&mut self, place: Place, is_right: bool, keeps: bool) -> Option<()> {
        let there = *self.names.get(&place)?;
        if !is_right || self.inside(there).next().is_some() {
            return None;
        }
        self.names.remove(&place);
        if keeps {
            self.kept.insert(there);
        }
        Some(())
    }

    fn inside(&self, directory: Tag) -> impl Iterator<Item = (&'static str, Tag)> {
        let all = self.names.range((directory, "")..);
        all.take_while(move |(place, _)| place.0 == directory).map(|(place, tag)| (place.1, *tag))
    }

    /// Returns `tag` and its ancestors.
    fn ancestors_of(&self, tag: Tag) -> impl Iterator<Item = Tag> {
        let above = |tag: &Tag| self.names.iter().find(|(_, there)| *there == tag).map(|(place, _)| place.0);
        std::iter::successors(Some(tag), above)
    }

    /// Returns whether `tag` is reachable by name.
    fn has(&self, tag: Tag) -> bool {
        self.ancestors_of(tag).last() == Some(TOP)
    }
}
