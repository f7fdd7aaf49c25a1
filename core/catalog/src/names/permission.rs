//! Permission checks: POSIX mode bits, the sticky bit, and the `root` user. Also limits the size of
//! identities.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use cairn_core_types::access::Privilege;
use cairn_core_types::config::MAX_NAME_BYTES;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::message::Identity;

pub(crate) use cairn_core_types::access::acl::{EXECUTE, READ, STICKY, WRITE};

/// All bits that a mode may have.
const MODE_BITS: u16 = 0o7777;
const MAX_GROUPS: usize = 64;

/// The user that bypasses all permission checks.
pub const ROOT_USER: &str = "root";

/// Returns the identity that the master uses for its own lookups and changes.
pub fn as_root() -> Identity {
    Identity { user: ROOT_USER.into(), groups: Vec::new() }
}

pub(crate) fn is_root(identity: &Identity) -> bool {
    identity.user == ROOT_USER
}

/// Whether modes, ACLs and sticky bits do not restrict `identity`.
pub(crate) fn overrides_access(identity: &Identity) -> bool {
    is_root(identity) || Privilege::of(&identity.groups).is_some()
}

/// Whether `identity` may make every change to the attributes of any node.
pub(crate) fn overrides_ownership(identity: &Identity) -> bool {
    is_root(identity) || Privilege::of(&identity.groups) == Some(Privilege::Ownership)
}

/// Returns the group of the nodes that `identity` creates: its first group, or else one named after the user.
pub(crate) fn primary_group(identity: &Identity) -> &str {
    identity.groups.first().unwrap_or(&identity.user)
}

/// Returns the error for missing permission bits `needs` on `path`.
pub(crate) fn missing_bits_error(path: &str, needs: u16) -> MasterError {
    let denial = match needs {
        READ => Denial::Read,
        WRITE => Denial::Write,
        EXECUTE => Denial::Search,
        _ if needs == READ | EXECUTE => Denial::ReadAndSearch,
        _ => Denial::WriteAndSearch,
    };
    MasterError::denied(path, denial)
}

/// Limits the size of an identity before it is logged.
pub(crate) fn check_identity(identity: &Identity) -> Result<(), MasterError> {
    check_account(&identity.user, Privilege::real_groups(&identity.groups))
}

/// Validates the names of a user and of its groups, none of which can be a [`Privilege`].
pub(crate) fn check_account(user: &str, groups: &[String]) -> Result<(), MasterError> {
    if groups.len() > MAX_GROUPS {
        return Err(MasterError::InvalidArgument(format!("more than {MAX_GROUPS} groups")));
    }
    check_bounded(user)?;
    groups.iter().try_for_each(|group| check_bounded(group))
}

/// Validates a user or group name that is to be assigned.
pub(crate) fn check_principal(name: &str) -> Result<(), MasterError> {
    if name.is_empty() {
        return Err(MasterError::InvalidArgument("the name of a user or group is empty".into()));
    }
    check_bounded(name)
}

pub(crate) fn check_mode(mode: u16) -> Result<(), MasterError> {
    if mode & !MODE_BITS != 0 {
        return Err(MasterError::InvalidArgument(format!("mode {mode:o} exceeds 7777")));
    }
    Ok(())
}

fn check_bounded(name: &str) -> Result<(), MasterError> {
    if name.len() > MAX_NAME_BYTES {
        return Err(MasterError::InvalidArgument(format!(
            "the name of a user or group is longer than {MAX_NAME_BYTES} bytes"
        )));
    }
    if name.chars().any(char::is_control) {
        return Err(MasterError::InvalidArgument(
            "the name of a user or group has a control character".into(),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use alloc::vec::Vec;
    use cairn_core_types::access::acl::Permissions;

    fn caller(user: &str, groups: &[&str]) -> Identity {
        Identity { user: user.to_string(), groups: groups.iter().map(|g| g.to_string()).collect::<Vec<_>>() }
    }

    #[test]
    fn only_the_first_matching_permission_class_applies() {
        let owner = caller("ann", &["staff"]);
        let member = caller("bob", &["x", "staff"]);
        let other = caller("eve", &[]);
        let is_allowed = |identity: &Identity, mode, needs| {
            let permissions = Permissions { owner: "ann", group: "staff", mode, directory: true, acl: None };
            permissions.allows(&identity.user, &identity.groups, needs)
        };
        assert!(is_allowed(&owner, 0o400, READ) && !is_allowed(&owner, 0o400, WRITE));
        assert!(is_allowed(&member, 0o040, READ) && !is_allowed(&member, 0o400, READ));
        assert!(is_allowed(&other, 0o004, READ) && !is_allowed(&other, 0o440, READ));
        // The first matching class decides, even if a later one would allow more.
        assert!(!is_allowed(&owner, 0o077, READ) && !is_allowed(&member, 0o707, READ));
        assert!(!is_allowed(&other, 0o002, WRITE | EXECUTE) && is_allowed(&other, 0o003, WRITE | EXECUTE));
        assert!(is_allowed(&caller("root", &[]), 0, READ | WRITE | EXECUTE));
    }

    #[test]
    fn oversized_or_invalid_identities_and_modes_are_rejected() {
        assert!(check_identity(&caller("ann", &["staff"])).is_ok());
        assert!(check_identity(&caller(&"n".repeat(256), &[])).is_err());
        assert!(check_identity(&caller("ann", &["g"; 65])).is_err());
        assert!(check_identity(&caller("ann", &["a\nb"])).is_err());
        assert!(check_principal("").is_err());
        assert!(check_mode(0o7777).is_ok() && check_mode(0o10000).is_err());
    }
}
