//! Looks up local users and groups through the C library, because they may be in LDAP or Active Directory.
//!
//! A statically linked glibc cannot do this: the NSS modules that it would load need a second, shared copy of
//! glibc. A lookup also fails if a configured module is missing.

use std::ffi::CString;

use cairn_core_types::message::Identity;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist, getgroups};

const HAS_NSS: bool = !cfg!(all(target_env = "gnu", target_feature = "crt-static"));

/// Runs a lookup if this build supports it.
fn query_nss<T>(query: impl FnOnce() -> nix::Result<Option<T>>) -> Option<T> {
    if HAS_NSS { query().ok().flatten() } else { None }
}

/// Returns the name of the user with this uid.
pub fn user_name(id: u32) -> Option<String> {
    query_nss(|| User::from_uid(Uid::from_raw(id))).map(|user| user.name)
}

/// Returns the name of the group with this gid.
pub fn group_name(id: u32) -> Option<String> {
    query_nss(|| Group::from_gid(Gid::from_raw(id))).map(|group| group.name)
}

/// Returns the uid of a user.
pub fn user_id(name: &str) -> Option<u32> {
    query_nss(|| User::from_name(name)).map(|user| user.uid.as_raw())
}

/// Returns the gid of a group.
pub fn group_id(name: &str) -> Option<u32> {
    query_nss(|| Group::from_name(name)).map(|group| group.gid.as_raw())
}

/// Returns the identity of a local user, with `gid` as the first group. An id without a name is represented
/// by its number.
pub fn identity(uid: u32, gid: u32) -> Identity {
    let fallback = || Identity { user: uid.to_string(), groups: vec![gid.to_string()] };
    if user_name(uid).is_none() {
        // An unknown user's supplementary groups cannot be determined.
        let group = group_name(gid).unwrap_or_else(|| gid.to_string());
        return Identity { groups: vec![group], ..fallback() };
    }
    names(Uid::from_raw(uid), Gid::from_raw(gid)).unwrap_or_else(fallback)
}

/// Returns the identity of the local user with this name. A user without an account is in one group of the
/// same name.
pub fn named(name: &str) -> Identity {
    let account = query_nss(|| User::from_name(name)).and_then(|user| names(user.uid, user.gid));
    Identity {
        user: name.into(),
        groups: account.map_or_else(|| vec![name.into()], |account| account.groups),
    }
}

/// Returns the names of a user and their groups, with `gid` first, or `None` if the lookup fails. An id
/// without a name is represented by its number.
pub(crate) fn names(uid: Uid, gid: Gid) -> Option<Identity> {
    if !HAS_NSS {
        return None;
    }
    let user = User::from_uid(uid).ok()?.map(|user| user.name);
    let groups = match &user {
        Some(name) => getgrouplist(&CString::new(name.as_str()).ok()?, gid),
        None => getgroups(),
    };
    let name = |gid: Gid| group_name(gid.as_raw()).unwrap_or_else(|| gid.to_string());
    let mut names = vec![name(gid)];
    for group in groups.ok()?.into_iter().filter(|group| *group != gid) {
        let group = name(group);
        if !names.contains(&group) {
            names.push(group);
        }
    }
    Some(Identity { user: user.unwrap_or_else(|| uid.to_string()), groups: names })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_resolves_and_unknown_ids_fall_back_to_numbers() {
        let root = names(Uid::from_raw(0), Gid::from_raw(0)).expect("the lookup succeeds");
        assert_eq!((root.user.as_str(), root.groups[0].as_str()), ("root", "root"));
        // No real account has these ids.
        let fallback =
            names(Uid::from_raw(3_987_654_321), Gid::from_raw(3_987_654_320)).expect("the lookup succeeds");
        assert_eq!((fallback.user.as_str(), fallback.groups[0].as_str()), ("3987654321", "3987654320"));
    }
}
