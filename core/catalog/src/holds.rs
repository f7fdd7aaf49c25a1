//! Holds on open files. A client that holds a file keeps the access that it had when it took the hold, and
//! the file is not freed, whatever happens to its permissions and names. Like locks, holds are logged and end
//! with their holder's pack.
//!
//! A held file goes through the trash like any other. Only when reclaiming reaches it does it become an
//! *orphan*: a trash entry of its own that expires with the last hold.

use alloc::vec::Vec;
use serde::Deserialize;

use super::Catalog;
use super::apply::Plan;
use super::names::namespace::NOWHERE;
use super::names::permission::{self, READ, WRITE};
use super::names::trash::{Deleted, NEVER};
use super::record::Record;
use super::shared_map::{SharedMap, SharedSet};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{FileId, TrashId};
use cairn_core_types::message::{Hold, Identity, MasterReply};

/// The maximum number of holds of all clients, which bounds the master's memory.
const MAX_HOLDS: usize = 4 << 20;

#[derive(Clone, Debug, Default, Hash, Deserialize)]
pub(super) struct Holds {
    /// The permission bits that each hold grants, keyed by file and holder.
    by_file: SharedMap<(FileId, FileId), u16>,
    by_holder: SharedSet<(FileId, FileId)>,
}

impl Holds {
    pub(super) fn write(&self, record: &mut Record) {
        let Holds { by_file, by_holder } = self;
        record.table(by_file);
        record.table(by_holder);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_file.is_empty()
    }

    pub(super) fn written_files(&self) -> impl Iterator<Item = FileId> + '_ {
        self.by_file.iter().filter(|(_, bits)| **bits & WRITE != 0).map(|((file, _), _)| *file)
    }

    fn of(&self, file: FileId) -> impl Iterator<Item = (FileId, u16)> + '_ {
        self.by_file
            .range((file, FileId::MIN)..=(file, FileId::MAX))
            .map(|((_, holder), bits)| (*holder, *bits))
    }
}

impl Catalog {
    /// Whether any client holds a file open.
    pub fn is_held(&self, file: FileId) -> bool {
        self.holds.of(file).next().is_some()
    }

    /// Whether any client holds a file open for writing, or is its exclusive writer.
    pub(super) fn has_writer(&self, file: FileId) -> bool {
        self.holds.of(file).any(|(_, bits)| bits & WRITE != 0) || self.exclusive_writer(file).is_some()
    }

    /// Whether a deleted file is retained only until its last hold ends.
    pub fn is_orphan(&self, file: FileId) -> bool {
        self.trash.of_node(file).is_some_and(|(_, deleted)| deleted.expires == NEVER)
    }

    /// Whether `identity` has a hold or a lease on a file with the permission bits `needs`. Root may use
    /// every one.
    pub(super) fn holds_file(&self, identity: &Identity, file: FileId, needs: u16) -> bool {
        let lease = self.leases.of(file).map(|lease| (lease.holder, WRITE));
        self.holds.of(file).chain(lease).any(|(holder, bits)| {
            permission::is_root(identity) || bits & needs == needs && self.pack_of(identity, holder).is_ok()
        })
    }

    pub(super) fn prepare_holds<'a>(
        &self,
        identity: &'a Identity,
        holder: FileId,
        hold: &'a [Hold],
        release: &'a [FileId],
    ) -> Result<Plan<'a>, MasterError> {
        self.pack_of(identity, holder).map(|_| Plan::Holds(identity, holder, hold, release))
    }

    pub(super) fn commit_holds(
        &mut self,
        identity: &Identity,
        holder: FileId,
        hold: &[Hold],
        release: &[FileId],
    ) -> MasterReply {
        release.iter().for_each(|file| self.release_hold(holder, *file));
        let mut refused = Vec::new();
        for &Hold { file, is_writable } in hold {
            match self.grantable(identity, file, is_writable) {
                Some(bits) if self.holds.by_file.len() < MAX_HOLDS => {
                    self.holds.by_file.insert((file, holder), bits);
                    self.holds.by_holder.insert((holder, file), ());
                }
                _ => refused.push(file),
            }
        }
        MasterReply::Held { refused }
    }

    /// Returns the permission bits of a new hold, or `None` if `identity` could not have opened the file.
    fn grantable(&self, identity: &Identity, file: FileId, is_writable: bool) -> Option<u16> {
        let node =
            self.namespace.node(file).filter(|node| node.file().is_some() && !self.packs.contains(&file))?;
        self.check_ancestors(identity, file).ok()?;
        // The owner could change the mode, and a program may read a file that it has created with mode 0.
        let may_read = self.namespace.owns(identity, &node)
            || self.require_access_by_id(identity, file, &node, READ).is_ok();
        if is_writable {
            self.check_not_versioned(identity, file).ok()?;
            self.check_writable(identity, file, &node)
                .ok()
                .map(|()| if may_read { READ | WRITE } else { WRITE })
        } else {
            may_read.then_some(READ)
        }
    }

    fn release_hold(&mut self, holder: FileId, file: FileId) {
        self.holds.by_file.remove(&(file, holder));
        if self.holds.by_holder.remove(&(holder, file)).is_some()
            && !self.is_held(file)
            && let Some((entry, _)) = self.trash.of_node(file).filter(|(_, deleted)| deleted.expires == NEVER)
        {
            self.trash.purge(entry);
        }
    }

    /// Returns one of the files that a pack holds.
    pub(super) fn first_hold(&self, holder: FileId) -> Option<FileId> {
        let mut holds = self.holds.by_holder.keys_in((holder, FileId::MIN)..=(holder, FileId::MAX));
        holds.next().map(|(_, file)| *file)
    }

    /// Releases the holds of a pack that has ended.
    pub(super) fn end_holds(&mut self, holder: FileId) {
        while let Some(file) = self.first_hold(holder) {
            self.release_hold(holder, file);
        }
    }

    /// Takes a held file out of the trash entry that is being reclaimed, and makes it an orphan. Returns its
    /// former directory.
    pub(super) fn orphan(&mut self, entry: TrashId, file: FileId) -> FileId {
        let Some(deleted) = self.trash.entry(entry).cloned() else { return NOWHERE };
        let node = self.namespace.existing_node(file);
        match node.parent {
            NOWHERE => {
                self.trash.remove(entry);
            }
            _ => self.namespace.detach(file, self.latest),
        }
        let bytes = node.weight().bytes;
        self.trash.insert(Deleted {
            node: file,
            expires: NEVER,
            bytes,
            is_purged: true,
            reclaiming: None,
            ..deleted
        });
        node.parent
    }
}
