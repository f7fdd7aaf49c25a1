//! The names that the kernel may have cached, indexed by directory and name, and by inode. A file can have
//! 65,000 of them.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use cairn_core_types::time::Time;

/// A directory's inode number, and a name in it.
pub(super) type DentryKey = (u64, Arc<str>);

/// What a name refers to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dentry {
    pub(super) number: u64,
    /// Its position among all insertions.
    pub(super) order: u64,
    /// When the kernel last got it.
    pub(super) found_at: Time,
    /// The cluster no longer has it, but the kernel has not asked again.
    pub(super) is_broken: bool,
    /// The kernel has dropped it after a failed lookup. It still tells where the inode is.
    pub(super) is_dropped: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Dentries {
    by_name: BTreeMap<DentryKey, Dentry>,
    /// By inode number and [`Dentry::order`].
    by_inode: BTreeMap<(u64, u64), DentryKey>,
    insertions: u64,
}

impl Dentries {
    pub(super) fn insertions(&self) -> u64 {
        self.insertions
    }

    pub(super) fn get(&self, key: &DentryKey) -> Option<Dentry> {
        self.by_name.get(key).copied()
    }

    /// The names of an inode, most recent first.
    pub(super) fn of(&self, number: u64) -> impl Iterator<Item = (&DentryKey, Dentry)> {
        let keys = self.by_inode.range((number, 0)..=(number, u64::MAX)).rev();
        keys.map(|(_, key)| (key, self.by_name[key]))
    }

    /// The name must be free.
    pub(super) fn insert(&mut self, key: DentryKey, number: u64, found_at: Time) {
        self.insertions += 1;
        self.by_inode.insert((number, self.insertions), key.clone());
        self.by_name.insert(
            key,
            Dentry { number, order: self.insertions, found_at, is_broken: false, is_dropped: false },
        );
    }

    pub(super) fn remove(&mut self, key: &DentryKey) -> Option<Dentry> {
        let dentry = self.by_name.remove(key)?;
        self.by_inode.remove(&(dentry.number, dentry.order));
        Some(dentry)
    }

    /// Removes the most recent name of an inode.
    pub(super) fn pop(&mut self, number: u64) -> Option<(DentryKey, Dentry)> {
        let key = self.of(number).next()?.0.clone();
        self.remove(&key).map(|dentry| (key, dentry))
    }

    pub(super) fn mark_dropped(&mut self, key: DentryKey) {
        self.by_name.entry(key).and_modify(|dentry| dentry.is_dropped = true);
    }

    pub(super) fn mark_broken(&mut self, key: &DentryKey) {
        self.by_name.entry(key.clone()).and_modify(|dentry| dentry.is_broken = true);
    }
}
