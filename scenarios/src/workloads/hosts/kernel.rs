//! A model of what Linux caches for a FUSE mount: names, attributes, ACLs and pages. It keeps each for as
//! long as `fs/fuse` may.

mod pages;

use std::collections::BTreeMap;

use cairn_core::access::acl::Acl;
use cairn_core::mount::SeenAttributes;
use cairn_core::mount::calls::{Entry, EntryName};
use cairn_core::time::{Span, Time};

pub(super) use self::pages::Pages;

type DentryKey = (u64, String);

#[derive(Debug)]
pub(super) struct Kernel {
    /// The timeout of names and attributes.
    timeout: Span,
    dentries: BTreeMap<DentryKey, Dentry>,
    inodes: BTreeMap<u64, Inode>,
    /// Counts invalidations. A request notes it when it begins.
    version: u64,
}

#[derive(Clone, Copy, Debug)]
struct Dentry {
    number: u64,
    expiry: Time,
}

#[derive(Debug, Default)]
pub(super) struct Inode {
    pub(super) attributes: Option<SeenAttributes>,
    /// `None` after an invalidation.
    expiry: Option<Time>,
    invalidated_at: u64,
    /// The access ACL, once the kernel has asked for it.
    pub(super) acl: Option<Acl>,
    pub(super) pages: Pages,
}

/// A request in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    version: u64,
}

fn key(name: EntryName<'_>) -> DentryKey {
    (name.parent, name.name.to_owned())
}

impl Kernel {
    pub(super) fn new(timeout: Span) -> Kernel {
        Kernel { timeout, dentries: BTreeMap::new(), inodes: BTreeMap::new(), version: 0 }
    }

    pub(super) fn timeout(&self) -> Span {
        self.timeout
    }

    pub(super) fn begin_request(&self) -> Request {
        Request { version: self.version }
    }

    pub(super) fn inode(&mut self, number: u64) -> &mut Inode {
        self.inodes.entry(number).or_default()
    }

    /// Returns the inode of a name that may be used without a lookup.
    pub(super) fn valid_name(&self, name: EntryName<'_>, now: Time) -> Option<u64> {
        self.dentries.get(&key(name)).filter(|dentry| now < dentry.expiry).map(|dentry| dentry.number)
    }

    pub(super) fn has_name(&self, name: EntryName<'_>) -> bool {
        self.dentries.contains_key(&key(name))
    }

    pub(super) fn has_valid_attributes(&self, number: u64, now: Time) -> bool {
        self.inodes.get(&number).and_then(|inode| inode.expiry).is_some_and(|expiry| now < expiry)
    }

    /// Takes the attributes of a reply, unless the inode was invalidated during its request. Returns whether
    /// it did.
    pub(super) fn on_attributes(&mut self, request: Request, entry: Entry, now: Time) -> bool {
        let timeout = if entry.is_old { Span(0) } else { self.timeout };
        let inode = self.inode(entry.number);
        if inode.attributes.is_some() && inode.invalidated_at > request.version {
            return false;
        }
        inode.attributes = Some(entry.known);
        inode.expiry = Some(now + timeout);
        inode.pages.set_size(entry.known.length);
        true
    }

    /// Takes the reply to a lookup. Only a name that already had this inode makes the kernel drop its ACL.
    pub(super) fn on_entry(&mut self, request: Request, name: EntryName<'_>, entry: Entry, now: Time) {
        let number = entry.number;
        let previous = self.dentries.remove(&key(name));
        if previous.is_some_and(|previous| previous.number == number) {
            self.inode(number).acl = None;
        }
        if entry.known.directory {
            self.dentries.retain(|_, dentry| dentry.number != number);
        }
        let expiry = if entry.is_old { now } else { now + self.timeout };
        self.dentries.insert(key(name), Dentry { number, expiry });
        self.on_attributes(request, entry, now);
    }

    pub(super) fn remove_name(&mut self, name: EntryName<'_>) {
        self.dentries.remove(&key(name));
    }

    pub(super) fn exchange(&mut self, first: EntryName<'_>, second: EntryName<'_>) {
        let from_first = self.dentries.remove(&key(first));
        let from_second = self.dentries.remove(&key(second));
        self.dentries.extend(from_first.map(|dentry| (key(second), dentry)));
        self.dentries.extend(from_second.map(|dentry| (key(first), dentry)));
    }

    pub(super) fn rename(&mut self, old: EntryName<'_>, new: EntryName<'_>) {
        let number = |name| self.dentries.get(&key(name)).map(|dentry| dentry.number);
        if number(old) != number(new) {
            self.remove_name(new);
            self.exchange(old, new);
        }
    }

    /// Drops an inode's attributes and ACL.
    pub(super) fn invalidate(&mut self, number: u64) {
        self.version += 1;
        if let Some(inode) = self.inodes.get_mut(&number) {
            inode.expiry = None;
            inode.acl = None;
            inode.invalidated_at = self.version;
        }
    }

    /// Completes the deferred invalidations of pages.
    pub(super) fn catch_up(&mut self) {
        self.inodes.values_mut().for_each(|inode| inode.pages.catch_up());
    }

    /// Evicts an inode with its names.
    pub(super) fn evict(&mut self, number: u64) {
        self.inodes.remove(&number);
        self.dentries.retain(|_, dentry| dentry.number != number);
    }
}
