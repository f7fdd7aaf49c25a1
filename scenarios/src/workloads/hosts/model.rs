//! A model of the tree that all hosts share, as a local disk would store it. It has no inode numbers, packs
//! or caches.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::access::acl::{Acl, ExtendedAcl};
use cairn_core::message::FileStatus;
use cairn_core::mount::SeenAttributes;
use cairn_core::time::UnixNs;

use super::users::{id_of, is_permitted};

/// Identifies a file or directory regardless of its name and inode number. Each is created with unique
/// permission bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tag {
    Directory(u16),
    File(u16),
}

impl Tag {
    /// Encodes the tag in the permission bits. The owner's bits are always set, and the sticky bit doubles
    /// the number of tags.
    pub(super) fn mode(self) -> u16 {
        let (Tag::Directory(number) | Tag::File(number)) = self;
        0o700 | number & 0o77 | (number & 0o100) << 3
    }

    /// Returns the ACL with at most one named entry that leaves the permission bits as they are.
    pub(super) fn acl(self, entry: Option<AclEntry>) -> Acl {
        let extended = entry.map(|(user, permissions)| ExtendedAcl {
            users: BTreeMap::from([(user.to_owned(), permissions)]),
            ..ExtendedAcl::default()
        });
        Acl::new(self.mode(), extended)
    }

    pub(super) fn of_attributes(known: &SeenAttributes) -> Tag {
        let number = known.mode & 0o77 | (known.mode & 0o1000) >> 3;
        if known.directory { Tag::Directory(number) } else { Tag::File(number) }
    }

    pub(super) fn of(status: &FileStatus) -> Tag {
        Tag::of_attributes(&SeenAttributes::of(status, (0, 0)))
    }
}

/// A guest and its permission bits.
pub(super) type AclEntry = (&'static str, u8);

/// A change of who may open a file.
#[derive(Clone, Copy, Debug)]
pub(super) enum Grant {
    Owner(&'static str),
    /// Replaces the ACL's only named entry.
    Entry(Option<AclEntry>),
}

/// The directory that all hosts have mounted.
pub(super) const TOP: Tag = Tag::Directory(0);

/// A name in a directory.
pub(super) type DirectoryEntry = (Tag, &'static str);

/// A write: its offset (`None` to append), its bytes and its time.
pub(super) type Write = (Option<u64>, Vec<u8>, UnixNs);

/// A master whose clock is off by more than this stamps writes with its own time.
const SKEW_NS: u128 = 3_500_000_000_000;

/// A call of a program, as far as other hosts can observe it.
#[derive(Clone, Debug)]
pub(super) enum Call {
    Make(DirectoryEntry, Tag),
    /// The flags say whether it is a directory, and whether it must stay available to open handles.
    Unlink(DirectoryEntry, bool, bool),
    /// The flag says whether the replaced file must stay available.
    Move(DirectoryEntry, DirectoryEntry, bool),
    Exchange(DirectoryEntry, DirectoryEntry),
    Link(Tag, DirectoryEntry),
    Grant(Tag, Grant),
    /// A guest opens a file for these permission bits.
    Access(Tag, &'static str, u16),
    /// Buffered writes are sent.
    Store(Tag, Vec<Write>),
    Resize(Tag, u64, UnixNs),
    Touch(Tag, UnixNs),
    Find(DirectoryEntry),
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
    Denied,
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
    /// `None` is the user who created it.
    owner: Option<&'static str>,
    acl_entry: Option<AclEntry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tree {
    names: BTreeMap<DirectoryEntry, Tag>,
    /// All files, including unlinked ones.
    files: BTreeMap<Tag, File>,
    /// Unlinked files that must stay available.
    retained: BTreeSet<Tag>,
}

impl Call {
    pub(super) fn is_change(&self) -> bool {
        !matches!(
            self,
            Call::Find(_)
                | Call::Resolve(_)
                | Call::List(_)
                | Call::Look(..)
                | Call::Read(..)
                | Call::Access(..)
        )
    }

    /// The file that it creates or whose content or attributes it changes.
    pub(super) fn changed(&self) -> Option<Tag> {
        match self {
            Call::Make(_, file) => Some(*file),
            Call::Grant(..) => None,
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
            | Call::Grant(file, _)
            | Call::Access(file, ..)
            | Call::Look(file, _)
            | Call::Read(file, _) => Some(*file),
            _ => None,
        }
    }
}

impl File {
    fn with_writes(mut self, writes: &[Write]) -> File {
        for (offset, bytes, at) in writes {
            let from = offset.map_or(self.bytes.len(), |offset| offset as usize);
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
    pub(super) fn accept_result(&mut self, call: &Call, result: &CallResult) -> Result<(), CallResult> {
        let may_be_gone =
            call.file().is_some_and(|file| !self.is_reachable(file) && !self.retained.contains(&file));
        if may_be_gone && *result == CallResult::Refused {
            return Ok(());
        }
        if *result == CallResult::OverQuota
            && matches!(
                call,
                Call::Make(..) | Call::Move(..) | Call::Exchange(..) | Call::Link(..) | Call::Grant(..)
            )
        {
            return Ok(());
        }
        let is_time_set = matches!(call, Call::Look(tag, unsent) if unsent.is_empty() && self.files.get(tag).is_some_and(|file| file.is_time_set));
        match (self.apply(call), result) {
            (CallResult::Attributes(length, written), CallResult::Attributes(actual_length, at))
                if length == *actual_length =>
            {
                let skew =
                    written.zip(*at).map_or(0, |(written, at)| written.as_nanos().abs_diff(at.as_nanos()));
                if skew > 0 && (is_time_set || skew < SKEW_NS) {
                    Err(CallResult::Attributes(length, written))
                } else {
                    Ok(())
                }
            }
            (expected, _) if expected == *result => Ok(()),
            (expected, _) => Err(expected),
        }
    }

    /// The existing file that a change would alter, delete or replace.
    pub(super) fn target(&self, call: &Call) -> Option<Tag> {
        match call {
            Call::Unlink(entry, ..) | Call::Move(_, entry, _) => self.names.get(entry).copied(),
            _ => call.file(),
        }
    }

    pub(super) fn apply(&mut self, call: &Call) -> CallResult {
        self.try_apply(call).unwrap_or(CallResult::Refused)
    }

    fn try_apply(&mut self, call: &Call) -> Option<CallResult> {
        match call {
            Call::Make(entry, tag) => {
                if !self.is_reachable(entry.0) || self.names.contains_key(entry) {
                    return None;
                }
                self.names.insert(*entry, *tag);
                self.files.insert(*tag, File::default());
            }
            Call::Unlink(entry, directory, retains_open_files) => {
                let existing = *self.names.get(entry)?;
                self.remove_name(
                    *entry,
                    matches!(existing, Tag::Directory(_)) == *directory,
                    *retains_open_files,
                )?;
            }
            Call::Move(from, to, retains_open_files) => {
                let moved = *self.names.get(from)?;
                if !self.is_reachable(to.0) || self.ancestors_of(to.0).any(|ancestor| ancestor == moved) {
                    return None;
                }
                if let Some(existing) = self.names.get(to) {
                    if *existing == moved {
                        return Some(CallResult::Done);
                    }
                    let is_same_kind = matches!(moved, Tag::File(_)) == matches!(existing, Tag::File(_));
                    self.remove_name(*to, is_same_kind, *retains_open_files)?;
                }
                self.names.remove(from);
                self.names.insert(*to, moved);
            }
            Call::Exchange(first, second) => {
                let one = *self.names.get(first)?;
                let other = *self.names.get(second)?;
                let contains =
                    |tag, entry: &DirectoryEntry| self.ancestors_of(entry.0).any(|ancestor| ancestor == tag);
                if contains(one, second) || contains(other, first) {
                    return None;
                }
                self.names.extend([(*first, other), (*second, one)]);
            }
            Call::Link(tag, entry) => {
                if !self.is_reachable(*tag) || !self.is_reachable(entry.0) || self.names.contains_key(entry) {
                    return None;
                }
                self.names.insert(*entry, *tag);
            }
            Call::Grant(tag, Grant::Owner(owner)) => self.files.get_mut(tag)?.owner = Some(owner),
            Call::Grant(tag, Grant::Entry(entry)) => self.files.get_mut(tag)?.acl_entry = *entry,
            Call::Access(tag, guest, needs) => {
                let file = self.files.get(tag)?;
                let owner = id_of(file.owner.unwrap_or("root"));
                if !is_permitted(guest, *needs, owner, tag.mode(), &tag.acl(file.acl_entry)) {
                    return Some(CallResult::Denied);
                }
            }
            Call::Store(tag, writes) => {
                let file = self.files.get_mut(tag)?;
                *file = std::mem::take(file).with_writes(writes);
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
                let resolved = names.iter().try_fold(TOP, |at, name| self.names.get(&(at, *name)).copied());
                return resolved.map(CallResult::Found);
            }
            Call::Find(entry) => return self.names.get(entry).copied().map(CallResult::Found),
            Call::List(directory) => {
                let names = self.children(*directory).map(|(name, tag)| (name.to_owned(), tag));
                return self.is_reachable(*directory).then(|| CallResult::Names(names.collect()));
            }
            Call::Look(tag, unsent) => {
                let file = self.files.get(tag)?.clone().with_writes(unsent);
                return Some(CallResult::Attributes(file.bytes.len() as u64, file.written));
            }
            Call::Read(tag, unsent) => {
                return Some(CallResult::Bytes(self.files.get(tag)?.clone().with_writes(unsent).bytes));
            }
        }
        Some(CallResult::Done)
    }

    /// Removes a name, if it is of the right kind and has no children.
    fn remove_name(
        &mut self,
        entry: DirectoryEntry,
        is_right_kind: bool,
        retains_open_files: bool,
    ) -> Option<()> {
        let existing = *self.names.get(&entry)?;
        if !is_right_kind || self.children(existing).next().is_some() {
            return None;
        }
        self.names.remove(&entry);
        // Only the removal of the last name decides how long the file stays.
        if retains_open_files && !self.is_reachable(existing) {
            self.retained.insert(existing);
        }
        Some(())
    }

    /// Returns the paths of all regular files.
    pub(super) fn paths_of_files(&self) -> Vec<Vec<&'static str>> {
        let mut paths = Vec::new();
        let mut pending = vec![(TOP, Vec::new())];
        while let Some((tag, path)) = pending.pop() {
            pending.extend(self.children(tag).map(|(name, child)| (child, [&path[..], &[name]].concat())));
            if matches!(tag, Tag::File(_)) {
                paths.push(path);
            }
        }
        paths
    }

    fn children(&self, directory: Tag) -> impl Iterator<Item = (&'static str, Tag)> {
        let entries = self.names.range((directory, "")..);
        entries.take_while(move |(entry, _)| entry.0 == directory).map(|(entry, tag)| (entry.1, *tag))
    }

    /// Returns `tag` and its ancestors.
    fn ancestors_of(&self, tag: Tag) -> impl Iterator<Item = Tag> {
        let parent_of =
            |tag: &Tag| self.names.iter().find(|(_, existing)| *existing == tag).map(|(entry, _)| entry.0);
        std::iter::successors(Some(tag), parent_of)
    }

    /// Returns whether `tag` is reachable by name.
    fn is_reachable(&self, tag: Tag) -> bool {
        self.ancestors_of(tag).last() == Some(TOP)
    }
}
