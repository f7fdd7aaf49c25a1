//! Compares the users who can read two files.

use cairn_core::access::acl::{Permissions, READ};

/// Returns whether `copy` admits a reader whom `source` denies, other than root and the user who has made the
/// copy. Memberships are unknown, so each group counts with and without each user.
pub(super) fn has_more_readers(copy: Permissions<'_>, source: Permissions<'_>, copier: &str) -> bool {
    // The empty name stands for all users and groups that neither file names.
    let mut users = vec!["", copy.owner, source.owner];
    let mut groups = vec!["", copy.group, source.group];
    for acl in copy.acl.into_iter().chain(source.acl) {
        users.extend(acl.users.keys().map(String::as_str));
        groups.extend(acl.groups.keys().map(String::as_str));
    }
    // The source's owner can give itself any permission.
    users.retain(|user| !["root", copier, source.owner].contains(user));
    groups.into_iter().any(|group| {
        let groups = [group.to_owned()];
        users.iter().any(|user| copy.allows(user, &groups, READ) && !source.allows(user, &groups, READ))
    })
}

#[cfg(test)]
mod tests {
    use cairn_core::access::acl::ExtendedAcl;

    use super::*;

    #[test]
    fn readers_are_compared_by_owner_group_mode_and_acl() {
        let file = |owner, group, mode| Permissions { owner, group, mode, directory: false, acl: None };
        let acl = ExtendedAcl { group: 4, users: [("eve".to_owned(), 4)].into(), groups: [].into() };
        let source = file("ann", "staff", 0o640);
        for (copy, is_wider) in [
            (file("ann", "staff", 0o660), false),
            (file("bob", "guests", 0o600), false),
            (file("ann", "staff", 0o644), true),
            (file("ann", "guests", 0o640), true),
            (file("eve", "staff", 0o600), true),
            (Permissions { acl: Some(&acl), ..source }, true),
            (Permissions { acl: Some(&acl), mode: 0o600, ..source }, false),
        ] {
            assert_eq!(has_more_readers(copy, source, "bob"), is_wider, "{copy:?}");
        }
        assert!(!has_more_readers(file("eve", "guests", 0o666), file("ann", "staff", 0o644), "bob"));
    }
}
