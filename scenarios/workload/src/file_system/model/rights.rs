//! The rules of POSIX.1e as Linux applies them, written from `acl(5)`. They share no code with the product,
//! and keep an ACL as a plain list of entries where the product splits it between the mode and a table.

use std::collections::BTreeMap;

use cairn_core::access::acl as product;
use cairn_core::message::{FileStatus, Identity};
use cairn_core::rng::Rng;
use serde::{Deserialize, Serialize};

pub const READ: u8 = 4;
pub const WRITE: u8 = 2;
pub const SEARCH: u8 = 1;
pub const STICKY: u16 = 0o1000;
pub const SET_GROUP_ID: u16 = 0o2000;
pub const SET_USER_ID: u16 = 0o4000;
pub const SET_ID: u16 = SET_USER_ID | SET_GROUP_ID;
const GROUP_EXECUTES: u16 = 0o010;

/// The entries of an ACL, each with its permission bits. A minimal ACL has no mask and no named entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Acl {
    pub owner: u8,
    pub users: BTreeMap<String, u8>,
    pub group: u8,
    pub groups: BTreeMap<String, u8>,
    pub mask: Option<u8>,
    pub other: u8,
}

/// Returns the bits of the owner, the group and the others.
fn classes(mode: u16) -> [u8; 3] {
    [6, 3, 0].map(|shift| (mode >> shift & 7) as u8)
}

impl Acl {
    /// Returns the minimal ACL that is equivalent to a mode.
    pub fn of_mode(mode: u16) -> Acl {
        let [owner, group, other] = classes(mode);
        Acl { owner, group, other, ..Acl::default() }
    }

    /// Draws a valid ACL that may name these users and groups. Most entries are generous, so that most
    /// directories can be entered.
    pub fn draw(rng: &mut Rng, users: &[&str], groups: &[&str]) -> Acl {
        let bits = |rng: &mut Rng| if rng.chance(1, 2) { 7 } else { rng.below(8) as u8 };
        let named = |rng: &mut Rng, names: &[&str]| -> BTreeMap<String, u8> {
            let entry = |name: &&str| rng.chance(2, 5).then(|| ((*name).to_owned(), bits(rng)));
            names.iter().filter_map(entry).collect()
        };
        let users = named(rng, users);
        let groups = named(rng, groups);
        let needs_mask = !users.is_empty() || !groups.is_empty();
        let mask = (needs_mask || rng.chance(1, 2)).then(|| bits(rng));
        Acl { owner: bits(rng), users, group: bits(rng), groups, mask, other: bits(rng) }
    }

    /// Returns the nine permission bits that `stat` shows.
    pub fn mode(&self) -> u16 {
        u16::from(self.owner) << 6 | u16::from(self.mask.unwrap_or(self.group)) << 3 | u16::from(self.other)
    }

    /// Sets the entries that correspond to the permission bits, as `chmod` does.
    pub fn set_mode(&mut self, mode: u16) {
        let [owner, group, other] = classes(mode);
        self.owner = owner;
        self.other = other;
        *self.mask.as_mut().unwrap_or(&mut self.group) = group;
    }

    /// Converts to the form that requests and responses carry.
    pub fn to_protocol(&self) -> product::Acl {
        let Acl { group, users, groups, .. } = self.clone();
        product::Acl {
            mode: self.mode(),
            extended: self.mask.map(|_| product::ExtendedAcl { group, users, groups }),
        }
    }

    fn from_protocol(mode: u16, extended: Option<&product::ExtendedAcl>) -> Acl {
        let minimal = Acl::of_mode(mode);
        match extended.cloned() {
            Some(product::ExtendedAcl { group, users, groups }) => {
                Acl { mask: Some(minimal.group), group, users, groups, ..minimal }
            }
            None => minimal,
        }
    }
}

/// Everything that decides who may do what with a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights {
    pub owner: String,
    pub group: String,
    /// The set-ID and sticky bits.
    pub special: u16,
    pub access: Acl,
    pub default: Option<Acl>,
}

/// The types of nodes, which inherit differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Directory,
    File,
    Symlink,
}

pub fn is_root(caller: &Identity) -> bool {
    caller.user == "root"
}

impl Rights {
    /// Returns the rights of a node without ACLs.
    pub fn plain(owner: &str, group: &str, mode: u16) -> Rights {
        let special = mode & 0o7000;
        let access = Acl::of_mode(mode);
        Rights { owner: owner.into(), group: group.into(), special, access, default: None }
    }

    /// Returns the rights that a response reports.
    pub fn of_status(status: &FileStatus) -> Rights {
        let access = status.acl.as_deref();
        let default = status.default_acl.as_deref();
        Rights {
            access: Acl::from_protocol(status.mode, access),
            default: default.map(|acl| Acl::from_protocol(acl.mode, acl.extended.as_ref())),
            ..Rights::plain(&status.owner, &status.group, status.mode)
        }
    }

    /// Returns the twelve bits that `stat` shows.
    pub fn mode(&self) -> u16 {
        self.special | self.access.mode()
    }

    /// Returns whether a program runs with the file's owner or group.
    pub fn sets_id(&self) -> bool {
        self.special & SET_USER_ID != 0
            || self.special & SET_GROUP_ID != 0 && self.mode() & GROUP_EXECUTES != 0
    }

    pub fn is_owned_by(&self, caller: &Identity) -> bool {
        is_root(caller) || caller.user == self.owner
    }

    /// The access check algorithm. One entry must contain all the bits in `needs`.
    pub fn grants(&self, caller: &Identity, needs: u8) -> bool {
        let acl = &self.access;
        let suffices = |bits: u8| bits & needs == needs;
        if self.is_owned_by(caller) {
            return is_root(caller) || suffices(acl.owner);
        }
        let is_member = |group: &String| caller.groups.contains(group);
        let mask = acl.mask.unwrap_or(7);
        // Linux ignores the named entries under an empty mask, so those users count as others.
        let named_entries_apply = mask != 0;
        if named_entries_apply && let Some(bits) = acl.users.get(&caller.user) {
            return suffices(bits & mask);
        }
        let mut group_entries = vec![(&self.group, &acl.group)];
        if named_entries_apply {
            group_entries.extend(&acl.groups);
        }
        let matching: Vec<u8> = group_entries
            .into_iter()
            .filter(|(group, _)| is_member(group))
            .map(|(_, bits)| bits & mask)
            .collect();
        if matching.is_empty() { suffices(acl.other) } else { matching.into_iter().any(suffices) }
    }

    /// Returns whether the caller may remove or rename `entry` in this directory.
    pub fn allows_removal(&self, caller: &Identity, entry: &Rights) -> bool {
        let is_protected =
            self.special & STICKY != 0 && !self.is_owned_by(caller) && !entry.is_owned_by(caller);
        self.grants(caller, WRITE | SEARCH) && !is_protected
    }

    /// Returns the rights of a node that `creator` makes in this directory.
    pub fn of_new_node(&self, creator: &Identity, kind: Kind, mode: u16, umask: u16) -> Rights {
        let passes_group = self.special & SET_GROUP_ID != 0;
        let group = if passes_group { &self.group } else { creator.groups.first().unwrap_or(&creator.user) };
        let mut new =
            Rights::plain(&creator.user, group, if kind == Kind::Symlink { 0o777 } else { mode & !umask });
        if passes_group && kind == Kind::Directory {
            new.special |= SET_GROUP_ID;
        }
        if kind != Kind::Directory && mode & GROUP_EXECUTES != 0 {
            new.drop_foreign_set_group_id(creator);
        }
        if let Some(default) = &self.default
            && kind != Kind::Symlink
        {
            new.access = default.clone();
            new.access.set_mode(default.mode() & mode);
            new.default = (kind == Kind::Directory).then(|| default.clone());
        }
        new
    }

    /// Applies a `chmod` by the owner or root.
    pub fn set_mode(&mut self, caller: &Identity, mode: u16) {
        self.access.set_mode(mode);
        self.special = mode & 0o7000;
        self.drop_foreign_set_group_id(caller);
    }

    /// Applies a new access ACL from the owner or root.
    pub fn set_access(&mut self, caller: &Identity, acl: &Acl) {
        self.access = acl.clone();
        self.drop_foreign_set_group_id(caller);
    }

    /// Applies the side effect of a `chown` of a file, or of a write by a user other than root.
    pub fn clear_set_id(&mut self, caller: &Identity) {
        self.special &= !SET_USER_ID;
        if self.access.mode() & GROUP_EXECUTES != 0 {
            self.special &= !SET_GROUP_ID;
        }
        self.drop_foreign_set_group_id(caller);
    }

    fn drop_foreign_set_group_id(&mut self, caller: &Identity) {
        if !is_root(caller) && !caller.groups.contains(&self.group) {
            self.special &= !SET_GROUP_ID;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_system::identity;

    fn named(entries: &[(&str, u8)]) -> BTreeMap<String, u8> {
        entries.iter().map(|(name, bits)| ((*name).to_owned(), *bits)).collect()
    }

    fn with(access: Acl) -> Rights {
        Rights { access, ..Rights::plain("ann", "staff", 0) }
    }

    #[test]
    fn first_matching_class_decides_and_the_mask_limits_it() {
        let ann = identity("ann");
        let bob = identity("bob");
        let eve = identity("eve");
        let users = named(&[("ann", 7), ("eve", 6)]);
        let acl = Acl { owner: 4, users, group: 4, groups: named(&[("ops", 2)]), mask: Some(7), other: 7 };
        let rights = with(acl.clone());
        assert!(!rights.grants(&ann, WRITE), "a named entry does not apply to the owner");
        assert!(rights.grants(&bob, READ) && rights.grants(&bob, WRITE));
        assert!(!rights.grants(&bob, READ | WRITE), "group entries do not add up");
        assert!(!rights.grants(&bob, SEARCH), "a member of a matching group is not among the others");
        assert!(rights.grants(&eve, READ | WRITE));
        assert!(!with(Acl { mask: Some(5), ..acl.clone() }).grants(&eve, WRITE));
        let unmasked = with(Acl { mask: Some(0), ..acl });
        assert!(unmasked.grants(&eve, SEARCH) && !unmasked.grants(&bob, READ));
    }

    #[test]
    fn default_acl_replaces_the_umask() {
        let default = Acl { users: named(&[("eve", 7)]), mask: Some(7), ..Acl::of_mode(0o751) };
        let parent = Rights { default: Some(default.clone()), ..Rights::plain("ann", "staff", 0o2770) };
        let new = |kind, mode| parent.of_new_node(&identity("bob"), kind, mode, 0o077);
        let file = new(Kind::File, 0o666);
        assert_eq!((file.access.mode(), file.access.group, file.special), (0o660, 5, 0));
        assert_eq!((file.group.as_str(), &file.access.users, file.default), ("staff", &default.users, None));
        let directory = new(Kind::Directory, 0o777);
        assert_eq!((directory.special, &directory.access), (SET_GROUP_ID, &default));
        assert_eq!(directory.default, Some(default));
        assert_eq!(new(Kind::Symlink, 0o777), Rights::plain("bob", "staff", 0o777));
        let plain =
            Rights::plain("ann", "staff", 0o777).of_new_node(&identity("bob"), Kind::File, 0o666, 0o027);
        assert_eq!(plain, Rights::plain("bob", "ops", 0o640));
    }

    #[test]
    fn chmod_changes_the_mask_and_not_the_owning_group() {
        let mut rights = with(Acl { mask: Some(7), ..Acl::of_mode(0o750) });
        rights.set_mode(&identity("ann"), 0o2710);
        assert_eq!((rights.access.group, rights.access.mask, rights.special), (5, Some(1), SET_GROUP_ID));
    }
}
