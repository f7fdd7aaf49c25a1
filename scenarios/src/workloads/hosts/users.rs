//! The users of the hosts, and the rule by which Linux grants them access.

use cairn_core::access::acl::Acl;
use cairn_core::message::Identity;

/// The users that only open files. Each has a group of its own, which no file belongs to.
pub(super) const GUESTS: [&str; 2] = ["ann", "bob"];

/// Returns the identity of a user.
pub(super) fn identity(user: &str) -> Identity {
    Identity { user: user.into(), groups: vec![user.into()] }
}

/// The users and groups that the hosts know. A name's index is its local id.
const NAMES: [&str; 8] = ["root", "worker", "ann", "bob", "eve", "staff", "ops", "guests"];

/// Returns the local id of a user or group.
pub(super) fn id_of(name: &str) -> u32 {
    NAMES.iter().position(|other| *other == name).map_or(u32::MAX, |index| index as u32)
}

pub(super) fn name_of(id: u32) -> &'static str {
    NAMES.get(id as usize).unwrap_or(&"nobody")
}

/// Returns whether a guest has the permission bits `needs` on a file with this owner, mode and ACL.
pub(super) fn is_permitted(guest: &str, needs: u16, owner: u32, mode: u16, acl: &Acl) -> bool {
    let granted = match &acl.extended {
        _ if owner == id_of(guest) => mode >> 6,
        // Linux consults an ACL only if the group bits, which are its mask, are not all clear.
        Some(entries) if mode & 0o070 != 0 => {
            entries.users.get(guest).map_or(acl.mode, |entry| u16::from(*entry) & acl.mode >> 3)
        }
        _ => mode,
    };
    granted & needs == needs
}
