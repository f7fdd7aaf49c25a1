//! The default identity for requests: the user running this process.
//!
//! If the C library cannot look the user up, `/etc/passwd` and `/etc/group` are read instead.

use cairn_core_types::message::Identity;
use cairn_settings::ClientOptions;
use nix::unistd::{Gid, Uid};

use crate::account;
use cairn_node::membership::Membership;

/// Returns the user running this process and their groups, primary group first. A user without a name is
/// represented by their uid.
pub fn current() -> Identity {
    let uid = Uid::effective();
    let gid = Gid::effective();
    account::names(uid, gid).unwrap_or_else(|| {
        let read = |file| String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned();
        lookup(&read("/etc/passwd"), &read("/etc/group"), uid.as_raw(), gid.as_raw())
    })
}

/// Returns the identity that `options` specify, with defaults from the certificate or this process. The
/// master knows the groups of an authenticated user.
pub(super) fn of(options: &ClientOptions, membership: &Membership) -> Identity {
    let member = membership.credentials().map(|credentials| credentials.proof().name.clone());
    let mut identity = member.map_or_else(current, |user| Identity { user, groups: Vec::new() });
    if !options.user.is_empty() && options.user != identity.user {
        identity = match membership.credentials() {
            Some(_) => Identity { user: options.user.clone(), groups: Vec::new() },
            None => account::named(&options.user),
        };
    }
    // An empty environment variable yields one empty name.
    let groups: Vec<String> = options.groups.iter().filter(|group| !group.is_empty()).cloned().collect();
    if !groups.is_empty() {
        identity.groups = groups;
    }
    identity
}

fn lookup(passwd: &str, group: &str, uid: u32, gid: u32) -> Identity {
    let field = |line: &str, at: usize| line.split(':').nth(at).unwrap_or_default().to_owned();
    let name_of_id = |file: &str, id: u32| {
        file.lines()
            .find(|line| field(line, 2) == id.to_string())
            .map_or(id.to_string(), |line| field(line, 0))
    };
    let user = name_of_id(passwd, uid);
    let mut groups = vec![name_of_id(group, gid)];
    for line in group.lines() {
        let name = field(line, 0);
        if field(line, 3).split(',').any(|member| member == user) && !groups.contains(&name) {
            groups.push(name);
        }
    }
    Identity { user, groups }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_reads_passwd_and_group_and_falls_back_to_numbers() {
        let passwd = "root:x:0:0::/root:/bin/sh\nann:x:1000:100::/home/ann:/bin/sh\n";
        let group = "root:x:0:\nusers:x:100:\nstaff:x:50:bob,ann\nwheel:x:10:bob\n";
        let ann = Identity { user: "ann".into(), groups: vec!["users".into(), "staff".into()] };
        assert_eq!(lookup(passwd, group, 1000, 100), ann);
        let nameless = Identity { user: "7".into(), groups: vec!["8".into()] };
        assert_eq!(lookup(passwd, group, 7, 8), nameless);
    }

    #[test]
    fn empty_group_names_are_ignored() {
        let groups_for = |groups: &[&str]| {
            let groups = groups.iter().map(|group| (*group).to_owned()).collect();
            let options = ClientOptions { user: "no such user".into(), groups, ..ClientOptions::default() };
            of(&options, &Membership::None).groups
        };
        assert_eq!(groups_for(&[""]), ["no such user"]);
        assert_eq!(groups_for(&["", "staff"]), ["staff"]);
    }
}
