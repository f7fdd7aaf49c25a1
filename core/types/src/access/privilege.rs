//! Lets a mount tell the master that its kernel has already authorized a call.
//!
//! Only the kernel knows a process's capabilities, its ID mappings and the mount through which it reached a
//! file. Acting as root would express its decision too, but new files, trash entries and the audit log must
//! name the real user.
//!
//! A privilege travels as the last of an [`Identity`]'s groups. In a secure cluster only root chooses the
//! groups of a request, so a privilege gives a client nothing that it did not have. Its name has a control
//! character, which no real group has, and for which earlier releases refuse to log an identity.

use alloc::string::String;

use crate::message::Identity;

/// The checks that the master leaves to the caller's kernel. None of them permits administration, or lifts a
/// quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// Modes, ACLs, sticky bits, protected hard links and the creation of devices.
    Access,
    /// Also the changes of attributes that need the file's owner, or root.
    Ownership,
}

impl Privilege {
    fn name(self) -> &'static str {
        match self {
            Privilege::Access => "\u{1}access",
            Privilege::Ownership => "\u{1}ownership",
        }
    }

    /// Returns the privilege among an identity's groups. It is never the first, which is the group of new
    /// files.
    pub fn of(groups: &[String]) -> Option<Privilege> {
        let [_, .., last] = groups else { return None };
        [Privilege::Access, Privilege::Ownership].into_iter().find(|privilege| privilege.name() == last)
    }

    /// Returns the groups without a privilege.
    pub fn real_groups(groups: &[String]) -> &[String] {
        &groups[..groups.len() - usize::from(Privilege::of(groups).is_some())]
    }

    /// Returns `identity` with this privilege in the place of any other. An identity without groups gets
    /// none.
    pub fn grant(self, mut identity: Identity) -> Identity {
        identity.groups.truncate(Privilege::real_groups(&identity.groups).len());
        if !identity.groups.is_empty() {
            identity.groups.push(self.name().into());
        }
        identity
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn privilege_follows_the_real_groups_and_is_never_the_primary_group() {
        let ann = Identity { user: "ann".into(), groups: vec!["staff".into()] };
        let owner = Privilege::Ownership.grant(Privilege::Access.grant(ann.clone()));
        assert_eq!(
            (Privilege::of(&ann.groups), Privilege::of(&owner.groups)),
            (None, Some(Privilege::Ownership))
        );
        assert_eq!(Privilege::real_groups(&owner.groups), ann.groups);
        assert_eq!(Privilege::of(&owner.groups[1..]), None);
        assert_eq!(Privilege::Access.grant(Identity::default()), Identity::default());
    }
}
