//! Storage classes of files that share chunks: which pack takes a file's data, and what the users of one
//! chunk require together.

use alloc::collections::BTreeMap;

use super::{max_setting, target_if_in_snapshot};
use crate::Catalog;
use crate::names::node::Node;
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::message::{ClassSetting, Edit, MasterReply, PackKey, StorageClass};
use cairn_core_types::time::UnixMs;

/// What one file requires of a chunk that it shares with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Requirement {
    /// How the chunk is to be stored now. Cold data that is still young requires replicas.
    pub keeping: ClassSetting,
    /// Identifies the file's storage class.
    pub key: PackKey,
}

impl Requirement {
    /// Files with equal values lose nothing by sharing a chunk. Encoded data has one replica, whatever number
    /// its class names.
    pub fn storage(self) -> (StorageClass, u8) {
        let ClassSetting { class, replicas } = self.keeping;
        (class, if class == StorageClass::Cold { 0 } else { replicas })
    }
}

/// What all users of a shared chunk require, collected in one scan of the files.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct SharedDemand {
    /// The first file that was seen, and the highest requirement of all.
    files: Option<(Requirement, ClassSetting)>,
    /// How the chunk was stored when a deleted file or a pack was seen to refer to it.
    held: Option<ClassSetting>,
    has_other_storage: bool,
    has_other_key: bool,
    /// Some file is due for erasure coding.
    pub wants_cold: bool,
    /// The chunk was open, or extents were moved out of it, during the scan: the next scan may find something
    /// else.
    pub is_stale: bool,
}

impl SharedDemand {
    pub(super) fn add_file(&mut self, requirement: Requirement) {
        let (first, highest) = self.files.get_or_insert((requirement, requirement.keeping));
        *highest = max_setting(*highest, requirement.keeping);
        self.has_other_storage |= first.storage() != requirement.storage();
        self.has_other_key |= first.key != requirement.key;
        self.wants_cold |= requirement.keeping.class == StorageClass::Cold;
    }

    pub(super) fn hold(&mut self, keeping: ClassSetting) {
        self.held = Some(self.held.map_or(keeping, |held| max_setting(held, keeping)));
    }

    /// The least that satisfies all users. Deleted files and packs count like snapshots: they allow erasure
    /// coding, which is as safe, and nothing lower.
    pub fn keeping(&self) -> Option<ClassSetting> {
        match (self.files, self.held) {
            (Some((_, required)), Some(held)) => Some(target_if_in_snapshot(required, held)),
            (files, held) => files.map(|(_, required)| required).or(held),
        }
    }

    /// Whether files of different classes need the chunk stored differently. A difference in age alone is
    /// temporary.
    pub fn is_mixed(&self) -> bool {
        self.has_other_storage && self.has_other_key
    }
}

impl Catalog {
    /// The pack key of a file, or of new files in a directory.
    pub fn pack_key(&self, id: FileId) -> PackKey {
        self.setting_for(id).map_or_else(PackKey::default, |keeping| self.class_key(id, keeping))
    }

    /// The key of a file that is to be stored as `keeping` says.
    pub(super) fn class_key(&self, id: FileId, keeping: ClassSetting) -> PackKey {
        let age = || Some(self.classes.ages.assigned.get(&self.resolve_class(id, 0).class?.0)?.after_ms);
        let age = if keeping.class == StorageClass::Cold { age() } else { None };
        PackKey::of_class(keeping, age.unwrap_or(0))
    }

    /// Adds pack keys to the file attributes in a reply. They are not logged, so a repeated reply has the
    /// current ones.
    pub fn fill_pack_keys(&self, reply: &mut MasterReply) {
        if self.classes.assigned.is_empty() {
            return;
        }
        match reply {
            MasterReply::Status(status) => status.pack_key = self.pack_key(status.node),
            MasterReply::Entries { entries, .. } => {
                entries.iter_mut().for_each(|entry| entry.pack_key = self.pack_key(entry.node));
            }
            MasterReply::LocatedEntries(page) => {
                page.entries
                    .iter_mut()
                    .for_each(|entry| entry.status.pack_key = self.pack_key(entry.status.node));
            }
            MasterReply::Changed(changed) => {
                let Some(delegation) = &mut changed.loan else { return };
                // Nothing below a delegated directory has a class of its own.
                let key = self.pack_key(delegation.status.node);
                delegation
                    .below
                    .iter_mut()
                    .chain([&mut delegation.status])
                    .for_each(|status| status.pack_key = key);
            }
            _ => {}
        }
    }

    /// What a file requires of one of its chunks; `None` for a file in the trash or in a snapshot.
    pub fn requirement(&self, id: FileId, chunk: ChunkId, now: UnixMs) -> Option<Requirement> {
        let node = self.namespace.node(id).filter(|_| id.of_present() == id)?;
        let wanted = self.effective_class_of(id, node.file()?)?;
        let keeping = self.demand_of(id, wanted, now).of(chunk, &self.chunk(chunk)?);
        Some(Requirement { keeping, key: self.class_key(id, wanted) })
    }

    /// The first chunk of a cold file that is too young for erasure coding; `None` for a file of another
    /// class.
    pub fn first_young_chunk(&self, id: FileId, now: UnixMs) -> Option<ChunkId> {
        let keeping = self.setting_for(id).filter(|keeping| keeping.class == StorageClass::Cold)?;
        Some(self.demand_of(id, keeping, now).first_young_chunk)
    }

    pub fn bytes_by_chunk(&self, id: FileId) -> BTreeMap<ChunkId, u64> {
        let node = self.namespace.node(id);
        let mut bytes = BTreeMap::new();
        if let Some(file) = node.as_ref().and_then(Node::file) {
            for (_, _, extent) in self.namespace.extents.from(id, file, 0) {
                *bytes.entry(extent.chunk).or_default() += extent.span;
            }
        }
        bytes
    }

    /// The chunk of a pack that holds the bytes of an edit, and their offset in it.
    pub fn location_in_pack(&self, pack: FileId, edit: &Edit) -> Option<(ChunkId, u32)> {
        let extent = self.extent_of(pack, edit.piece()?).ok()?;
        Some((extent.chunk, extent.offset))
    }
}
