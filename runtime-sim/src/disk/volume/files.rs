//! A volume's inode table. A file may have several names, cached and durable, or none.

use std::sync::Arc;

use super::Inode;

/// An inode number. It is reused once no name refers to its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileId(u32);

/// The inodes. Clones share them, copy-on-write.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    inodes: Vec<Option<Arc<Inode>>>,
    free: Vec<FileId>,
    /// The number of files at which unreferenced ones are next collected.
    sweep_at: usize,
}

/// Additional files allowed before the next collection.
const SWEEP_SLACK: usize = 32;

impl Files {
    pub(super) fn get(&self, file: FileId) -> &Inode {
        self.inodes[file.0 as usize].as_ref().expect("a name refers to a live inode")
    }

    pub(super) fn get_mut(&mut self, file: FileId) -> &mut Inode {
        Arc::make_mut(self.inodes[file.0 as usize].as_mut().expect("a name refers to a live inode"))
    }

    /// Returns the number of allocated inodes.
    pub(super) fn count(&self) -> usize {
        self.inodes.len() - self.free.len()
    }

    /// Adds a file. If the table has grown enough, first frees the files that are not in `referenced`.
    pub(super) fn add(&mut self, inode: Inode, referenced: impl Iterator<Item = FileId>) -> FileId {
        if self.count() >= self.sweep_at {
            self.free_unused(referenced);
            self.sweep_at = self.count() + self.count() / 4 + SWEEP_SLACK;
        }
        if let Some(file) = self.free.pop() {
            self.inodes[file.0 as usize] = Some(Arc::new(inode));
            return file;
        }
        let file = FileId(u32::try_from(self.inodes.len()).expect("the number of files fits in a u32"));
        self.inodes.push(Some(Arc::new(inode)));
        file
    }

    /// Frees all files that are not in `referenced`.
    fn free_unused(&mut self, referenced: impl Iterator<Item = FileId>) {
        let mut is_used = vec![false; self.inodes.len()];
        referenced.for_each(|file| is_used[file.0 as usize] = true);
        for (number, (inode, is_used)) in (0..).zip(self.inodes.iter_mut().zip(is_used)) {
            if !is_used && inode.take().is_some() {
                self.free.push(FileId(number));
            }
        }
    }
}
