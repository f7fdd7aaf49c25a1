//! The inodes and names that the kernel has. It evicts them when it needs memory, so this table holds only
//! what a read needs, and is a small fraction of the kernel's own.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use cairn_core_types::id::FileId;

use super::Node;
use super::pages::PageId;
use crate::{ContentVersion, ROOT};

/// The kernel does not say when it evicts a missing name, so the record of those needs a limit.
const MAX_MISSING_NAMES: usize = 16_384;
/// Stands for the inode of a missing name.
const MISSING: u64 = 0;

/// How the kernel can be made to drop its names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NameInvalidation {
    /// All at once, from Linux 6.16.
    AllAtOnce,
    /// Name by name. Those in the mounted directory suffice, because their descendants go with them.
    #[default]
    ByName,
}

/// What the kernel may have cached.
#[derive(Debug, PartialEq, Eq)]
pub struct KernelCaches {
    /// The inodes, each with attributes and pages.
    pub inodes: Vec<u64>,
    /// With [`NameInvalidation::ByName`], the names in the mounted directory, in their escaped form.
    pub root_names: Vec<Box<str>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Inode {
    /// The directory in which it was last found, and the page that probably has its entry.
    directory: u64,
    page: u32,
    content: FileId,
    /// The length of a small file, and otherwise 0.
    small_length: u32,
    /// The kernel's lookup count, modulo 2^32.
    lookups: u32,
    pub(super) is_plain: bool,
}

impl Inode {
    pub(super) fn page(&self) -> PageId {
        PageId { directory: self.directory, index: self.page }
    }

    pub(super) fn small_version(&self) -> Option<ContentVersion> {
        (self.small_length > 0).then_some((self.content, self.small_length.into()))
    }
}

#[derive(Debug, Default)]
pub(super) struct Inodes {
    inodes: BTreeMap<u64, Inode>,
    pub(super) name_invalidation: NameInvalidation,
    /// By inode number. Empty unless names are invalidated one by one.
    root_names: BTreeSet<(u64, Box<str>)>,
    missing_names: usize,
}

impl Inodes {
    pub(super) fn get(&self, number: u64) -> Option<Inode> {
        self.inodes.get(&number).copied()
    }

    /// Records that the kernel is getting an inode under a name.
    pub(super) fn found(&mut self, page: PageId, name: &str, node: &Node) {
        let inode = Inode {
            directory: page.directory,
            page: page.index,
            content: node.known.content,
            small_length: if node.is_small() { node.known.length as u32 } else { 0 },
            lookups: self.get(node.number).map_or(0, |inode| inode.lookups).wrapping_add(1),
            is_plain: node.acls.is_none() && !node.known.may_have_security_xattrs,
        };
        self.inodes.insert(node.number, inode);
        if self.records_names_of(page.directory) {
            self.root_names.insert((node.number, name.into()));
        }
    }

    /// Records a missing name. Returns false if the kernel must not cache it.
    pub(super) fn missing(&mut self, directory: u64, name: &str) -> bool {
        if !self.records_names_of(directory) {
            return true;
        }
        let key = (MISSING, name.into());
        if self.missing_names >= MAX_MISSING_NAMES {
            return self.root_names.contains(&key);
        }
        self.missing_names += usize::from(self.root_names.insert(key));
        true
    }

    fn records_names_of(&self, directory: u64) -> bool {
        directory == ROOT && self.name_invalidation == NameInvalidation::ByName
    }

    /// Returns whether the kernel no longer has the inode.
    pub(super) fn forget(&mut self, number: u64, lookups: u64) -> bool {
        let Some(inode) = self.inodes.get_mut(&number) else { return false };
        inode.lookups = inode.lookups.wrapping_sub(lookups as u32);
        if inode.lookups != 0 {
            return false;
        }
        self.inodes.remove(&number);
        let names = (number, Box::default())..(number.saturating_add(1), Box::default());
        self.root_names.extract_if(names, |_| true).for_each(drop);
        true
    }

    pub(super) fn kernel_caches(&self) -> KernelCaches {
        KernelCaches {
            inodes: [ROOT].into_iter().chain(self.inodes.keys().copied()).collect(),
            root_names: self.root_names.iter().map(|(_, name)| name.clone()).collect(),
        }
    }
}
