//! The names that the kernel may have cached, indexed by place and by inode. A file can have 65,000 of them.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use cairn_core_types::time::Time;

/// A directory's inode number, and a name in it.
pub(super) type Place = (u64, Arc<str>);

/// What a name refers to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dentry {
    pub(super) number: u64,
    /// Its position among all insertions.
    pub(super) order: u64,
    /// When the kernel last got it.
    pub(super) found: Time,
    /// The cluster no longer has it, but the kernel has not asked again.
    pub(super) is_broken: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Dentries {
    by_place: BTreeMap<Place, Dentry>,
    /// By inode number and [`Dentry::order`].
    by_inode: BTreeMap<(u64, u64), Place>,
    insertions: u64,
}

impl Dentries {
    pub(super) fn insertions(&self) -> u64 {
        self.insertions
    }

    pub(super) fn get(&self, place: &Place) -> Option<Dentry> {
        self.by_place.get(place).copied()
    }

    /// The names of an inode, most recent first.
    pub(super) fn of(&self, number: u64) -> impl Iterator<Item = (&Place, Dentry)> {
        let places = self.by_inode.range((number, 0)..=(number, u64::MAX)).rev();
        places.map(|(_, place)| (place, self.by_place[place]))
    }

    /// The place must be free.
    pub(super) fn insert(&mut self, place: Place, number: u64, found: Time) {
        self.insertions += 1;
        self.by_inode.insert((number, self.insertions), place.clone());
        self.by_place.insert(place, Dentry { number, order: self.insertions, found, is_broken: false });
    }

    pub(super) fn remove(&mut self, place: &Place) -> Option<Dentry> {
        let dentry = self.by_place.remove(place)?;
        self.by_inode.remove(&(dentry.number, dentry.order));
        Some(dentry)
    }

    /// Removes the most recent name of an inode.
    pub(super) fn pop(&mut self, number: u64) -> Option<(Place, Dentry)> {
        let place = self.of(number).next()?.0.clone();
        self.remove(&place).map(|dentry| (place, dentry))
    }

    pub(super) fn mark_broken(&mut self, place: &Place) {
        self.by_place.entry(place.clone()).and_modify(|dentry| dentry.is_broken = true);
    }
}
