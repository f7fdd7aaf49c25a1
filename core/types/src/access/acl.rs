//! POSIX.1e access control lists: their representation, the permission check, and inheritance.
//!
//! The master, the mount and the gateway all decide with [`Permissions::allows`] and create with [`inherit`].
//! Both follow Linux where it departs from the POSIX.1e draft.

pub mod edit;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
#[cfg(test)]
mod tests;
pub mod text;
pub mod xattr;

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::fmt;
use serde::{Deserialize, Serialize};

use super::Privilege;
use crate::config::MAX_NAME_BYTES;
use crate::message::Identity;

/// Permission to read a file or list a directory.
pub const READ: u16 = 4;
/// Permission to write a file or change the entries of a directory.
pub const WRITE: u16 = 2;
/// Permission to execute a file or search a directory.
pub const EXECUTE: u16 = 1;
/// In a directory with this bit only the owners of an entry and of the directory may remove or rename the
/// entry.
pub const STICKY: u16 = 0o1000;
/// The mode bit with which a directory passes its group on to new entries.
pub const SET_GROUP_ID: u16 = 0o2000;
/// The set-user-ID and set-group-ID bits.
pub const SET_ID: u16 = 0o6000;

/// The maximum number of named users and groups in one ACL.
pub const MAX_NAMED_ENTRIES: usize = 32;
/// The maximum total length of the names in one ACL.
pub const MAX_ACL_BYTES: usize = 1024;

const PERMISSION_BITS: u16 = 0o777;
const ROOT: &str = "root";

/// The entries of an ACL that do not fit in a mode. If a node has them, the group bits of its mode are the
/// mask. `chmod` and inheritance change only the mode, so many nodes can share one value.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ExtendedAcl {
    /// The permissions of the owning group.
    pub group: u8,
    /// The permissions of named users.
    pub users: BTreeMap<String, u8>,
    /// The permissions of named groups.
    pub groups: BTreeMap<String, u8>,
}

/// A complete access ACL or default ACL.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Acl {
    /// Nine permission bits: the owner, the mask and others. Without `extended` there is no mask, and the
    /// middle bits are those of the owning group.
    pub mode: u16,
    /// The remaining entries, if the ACL has a mask.
    pub extended: Option<ExtendedAcl>,
}

/// Whether a named entry is for a user or a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Qualifier {
    /// The entry names a user.
    User,
    /// The entry names a group.
    Group,
}

/// The reason why an ACL is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AclError {
    /// It has more than [`MAX_NAMED_ENTRIES`] named entries.
    #[error("an ACL can name at most {MAX_NAMED_ENTRIES} users and groups; put the users in a group")]
    TooManyEntries,
    /// Its names are longer than [`MAX_ACL_BYTES`] in total.
    #[error("the names in an ACL can have at most {MAX_ACL_BYTES} bytes in total; put the users in a group")]
    TooLarge,
    /// A name cannot be that of a user or group.
    #[error("a {0} name in an ACL must have 1 to {MAX_NAME_BYTES} bytes and no control characters")]
    InvalidName(Qualifier),
    /// An entry has bits other than read, write and execute.
    #[error("an ACL entry can grant only read, write and execute permission")]
    InvalidPermissions,
    /// A required entry, such as `user::`, is absent.
    #[error("the ACL needs the entry `{0}`")]
    MissingEntry(&'static str),
    /// Two entries are for the same user or group.
    #[error("the ACL has two entries for the same {0}")]
    DuplicateEntry(Qualifier),
    /// An extended attribute has a numeric id without a name.
    #[error("{0} id {1} has no name")]
    UnknownId(Qualifier, u32),
    /// An extended attribute has a version other than 2.
    #[error("version {0} of the ACL attribute is not supported")]
    UnsupportedVersion(u32),
    /// An extended attribute is truncated, or its entries are unknown or out of order.
    #[error("the ACL attribute is malformed")]
    MalformedAttribute,
}

impl fmt::Display for Qualifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Qualifier::User => "user",
            Qualifier::Group => "group",
        })
    }
}

impl ExtendedAcl {
    /// Returns the named users and then the named groups, each sorted by name.
    pub fn named(&self) -> impl Iterator<Item = (Qualifier, &str, u8)> {
        let users = self.users.iter().map(|(name, bits)| (Qualifier::User, name.as_str(), *bits));
        users.chain(self.groups.iter().map(|(name, bits)| (Qualifier::Group, name.as_str(), *bits)))
    }

    fn named_mut(&mut self, qualifier: Qualifier) -> &mut BTreeMap<String, u8> {
        match qualifier {
            Qualifier::User => &mut self.users,
            Qualifier::Group => &mut self.groups,
        }
    }

    /// Checks the names, the permission bits and the size limits.
    pub fn validate(&self) -> Result<(), AclError> {
        if self.users.len() + self.groups.len() > MAX_NAMED_ENTRIES {
            return Err(AclError::TooManyEntries);
        }
        if self.named().fold(self.group, |all, (_, _, bits)| all | bits) > 7 {
            return Err(AclError::InvalidPermissions);
        }
        for (qualifier, name, _) in self.named() {
            if name.is_empty() || name.len() > MAX_NAME_BYTES || name.chars().any(char::is_control) {
                return Err(AclError::InvalidName(qualifier));
            }
        }
        if self.named().map(|(_, name, _)| name.len()).sum::<usize>() > MAX_ACL_BYTES {
            return Err(AclError::TooLarge);
        }
        Ok(())
    }
}

impl Acl {
    /// Returns the access ACL of a node with this mode and these extended entries.
    pub fn new(mode: u16, extended: Option<ExtendedAcl>) -> Acl {
        Acl { mode: mode & PERMISSION_BITS, extended }
    }

    /// Returns the mode that a node with `mode` has once this is its access ACL.
    pub fn apply_to(&self, mode: u16) -> u16 {
        mode & !PERMISSION_BITS | self.mode & PERMISSION_BITS
    }

    /// Returns the mask, if the ACL has one.
    pub fn mask(&self) -> Option<u8> {
        self.extended.as_ref().map(|_| class_bits(self.mode, 3))
    }

    /// Returns the entry of the owning group, before the mask is applied.
    pub fn owning_group(&self) -> u8 {
        self.extended.as_ref().map_or(class_bits(self.mode, 3), |extended| extended.group)
    }

    /// Checks the names, the permission bits and the size limits.
    pub fn validate(&self) -> Result<(), AclError> {
        if self.mode & !PERMISSION_BITS != 0 {
            return Err(AclError::InvalidPermissions);
        }
        self.extended.as_ref().map_or(Ok(()), ExtendedAcl::validate)
    }
}

/// Returns the three bits of `mode` that start at bit `shift`.
fn class_bits(mode: u16, shift: u32) -> u8 {
    (mode >> shift & 7) as u8
}

/// Narrows the mode of a node with an ACL to what it may be without one. The group bits are the mask, which may
/// grant more than the `owning_group` has. The subject of a `named` entry will count as other, and a
/// named user may be in the group.
fn limit_mode(mode: u16, owning_group: u8, named: impl Iterator<Item = (Qualifier, u8)>) -> u16 {
    let mask = class_bits(mode, 3);
    let mut group = mask & owning_group;
    let mut other = class_bits(mode, 0);
    // Linux ignores an ACL whose mask is empty.
    for (qualifier, bits) in named.filter(|_| mask != 0) {
        other &= bits & mask;
        if qualifier == Qualifier::User {
            group &= bits;
        }
    }
    mode & !0o077 | u16::from(group) << 3 | u16::from(other)
}

/// The attributes of a node that decide access to it.
#[derive(Clone, Copy, Debug)]
pub struct Permissions<'a> {
    /// The owning user.
    pub owner: &'a str,
    /// The owning group.
    pub group: &'a str,
    /// The mode.
    pub mode: u16,
    /// Whether the node is a directory.
    pub directory: bool,
    /// The extended entries of the access ACL.
    pub acl: Option<&'a ExtendedAcl>,
}

impl Permissions<'_> {
    /// Whether `user`, a member of `groups`, has all of the permission bits `needs`.
    pub fn allows(&self, user: &str, groups: &[String], needs: u16) -> bool {
        if Privilege::of(groups).is_some() {
            return true;
        }
        if let Some(decision) = self.decide_by_user(user, needs) {
            return decision;
        }
        let mut matching = self.group_entries().filter(|(name, _)| groups.iter().any(|group| group == name));
        match matching.next() {
            // One entry must grant all bits: the permissions of several groups do not add up.
            Some((_, first)) => grants(first, needs) || matching.any(|(_, bits)| grants(bits, needs)),
            None => grants(self.mode, needs),
        }
    }

    /// Whether some set of groups would give `user` the bits `needs`. In a secure cluster only the master
    /// knows a user's groups, so a client can reject early only what no membership allows.
    pub fn could_allow(&self, user: &str, needs: u16) -> bool {
        self.decide_by_user(user, needs).unwrap_or_else(|| {
            grants(self.mode, needs) || self.group_entries().any(|(_, bits)| grants(bits, needs))
        })
    }

    /// Returns the three permission bits that the owning group effectively has.
    pub fn owning_group_bits(&self) -> u16 {
        self.mode >> 3 & self.acl.map_or(7, |acl| u16::from(acl.group)) & 7
    }

    /// Returns the mode for a copy that does not get the ACL, and must give no user more rights.
    pub fn mode_without_acl(&self) -> u16 {
        let Some(acl) = self.acl else { return self.mode };
        limit_mode(self.mode, acl.group, acl.named().map(|(qualifier, _, bits)| (qualifier, bits)))
    }

    /// Returns the mode that results when `user` sets `mode` with `chmod` or through the access ACL. A user
    /// outside the owning group loses the set-group-ID bit.
    pub fn mode_after_change(&self, user: &str, groups: &[String], mode: u16) -> u16 {
        if is_root_or_member(user, groups, self.group) { mode } else { mode & !SET_GROUP_ID }
    }

    /// Decides for root, the owner and named users, whose groups do not matter.
    fn decide_by_user(&self, user: &str, needs: u16) -> Option<bool> {
        if user == ROOT {
            return Some(needs & EXECUTE == 0 || self.directory || self.mode & 0o111 != 0);
        }
        if user == self.owner {
            return Some(grants(self.mode >> 6, needs));
        }
        let bits = self.effective_acl()?.users.get(user)?;
        Some(grants(u16::from(*bits) & self.mode >> 3, needs))
    }

    /// Returns the owning group and the named groups with their effective permissions.
    fn group_entries(&self) -> impl Iterator<Item = (&str, u16)> {
        let named = self.effective_acl().into_iter().flat_map(|acl| &acl.groups);
        let named = named.map(|(name, bits)| (name.as_str(), u16::from(*bits) & self.mode >> 3));
        core::iter::once((self.group, self.owning_group_bits())).chain(named)
    }

    /// Linux ignores an ACL whose mask is empty, so named users and groups then count as others.
    fn effective_acl(&self) -> Option<&ExtendedAcl> {
        self.acl.filter(|_| self.mode & 0o070 != 0)
    }
}

fn grants(bits: u16, needs: u16) -> bool {
    bits & 7 & needs == needs
}

/// Returns a file's mode after a write or a change of owner, if that clears a set-ID bit. `is_in_group`
/// returns whether the caller is root or in the file's group.
pub fn without_set_id(mode: u16, is_in_group: impl FnOnce() -> bool) -> Option<u16> {
    // Without group execute permission the set-group-ID bit has another meaning, and the group may keep it.
    let bits = if mode & 0o2010 == SET_GROUP_ID && is_in_group() { SET_ID & !SET_GROUP_ID } else { SET_ID };
    (mode & bits != 0).then_some(mode & !bits)
}

fn is_root_or_member(user: &str, groups: &[String], group: &str) -> bool {
    user == ROOT
        || Privilege::of(groups) == Some(Privilege::Ownership)
        || groups.iter().any(|name| name == group)
}

/// The attributes that a directory passes on to a new entry.
#[derive(Clone, Copy, Debug)]
pub struct Parent<'a> {
    /// The directory's mode, of which only the set-group-ID bit matters.
    pub mode: u16,
    /// The directory's group.
    pub group: &'a str,
    /// The directory's default ACL.
    pub default: Option<&'a Acl>,
}

/// The types of node that inherit differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// A regular file, device, FIFO or socket.
    File,
    /// A directory.
    Directory,
    /// A symbolic link, which has neither an ACL nor a umask.
    Symlink,
}

/// What the creator of a node requests.
#[derive(Clone, Copy, Debug)]
pub struct NewNode {
    /// The type of the node.
    pub kind: NodeKind,
    /// The requested mode, before the umask is applied.
    pub mode: u16,
    /// The bits to clear if the parent has no default ACL.
    pub umask: u16,
}

/// The attributes of a new node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inherited<'a> {
    /// The mode.
    pub mode: u16,
    /// The owning group.
    pub group: &'a str,
    /// The extended entries of the access ACL. If present, they are those of the parent's default ACL.
    pub access: Option<&'a ExtendedAcl>,
    /// The default ACL. If present, it is the parent's.
    pub default: Option<&'a Acl>,
}

/// Returns the attributes of a node that `creator` creates in `parent`.
pub fn inherit<'a>(parent: Parent<'a>, creator: &'a Identity, new: NewNode) -> Inherited<'a> {
    let mut mode = new.mode;
    let mut group = creator.groups.first().unwrap_or(&creator.user).as_str();
    if parent.mode & SET_GROUP_ID != 0 {
        group = parent.group;
        if new.kind == NodeKind::Directory {
            mode |= SET_GROUP_ID;
        } else if mode & 0o010 != 0 && !is_root_or_member(&creator.user, &creator.groups, group) {
            // Otherwise any user could create a program that runs as the directory's group.
            mode &= !SET_GROUP_ID;
        }
    }
    match (new.kind, parent.default) {
        (NodeKind::Symlink, _) => Inherited { mode, group, access: None, default: None },
        (_, None) => {
            Inherited { mode: mode & !(new.umask & PERMISSION_BITS), group, access: None, default: None }
        }
        (kind, Some(default)) => Inherited {
            mode: mode & (default.mode | !PERMISSION_BITS),
            group,
            access: default.extended.as_ref(),
            default: (kind == NodeKind::Directory).then_some(default),
        },
    }
}
