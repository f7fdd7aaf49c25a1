//! Tests of principals and invitations.

use proptest::prelude::*;

use super::*;
use crate::access::{Proof, Role, Sum};

fn invite(secret: u8, role: Role, name: &str) -> Change {
    invite_into(secret, role, name, Vec::new())
}

fn invite_into(secret: u8, role: Role, name: &str, groups: Vec<String>) -> Change {
    let (identity, name) = (who("root"), name.into());
    Change::Invite { identity, hash: Sum([secret; 32]), role, name, groups, valid_ms: DAY }
}

fn join(secret: u8, key: u8, server: Option<u64>) -> Change {
    Change::Join {
        hash: Sum([secret; 32]),
        key: Sum([key; 32]),
        server: server.map(ServerId),
        root_until: None,
    }
}

fn revoke(name: &str) -> Change {
    Change::Revoke { identity: who("root"), name: name.into() }
}

fn proof(reply: MasterReply) -> Proof {
    match reply {
        MasterReply::Joined { proof, .. } => proof,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_user_joins_once_and_chunkservers_for_a_day() {
    let mut story = Story::new();
    story.ok(invite(1, Role::User, "ann"));
    story.ok(invite(2, Role::Server, ""));
    assert!(story.refused(join(9, 1, None)).contains("no invitation"));
    assert!(story.refused(join(1, 1, Some(5))).contains("for a user"));
    assert!(story.refused(join(2, 1, None)).contains("for a chunkserver"));
    let ann = proof(story.ok(join(1, 1, None)));
    assert_eq!((ann.role, &*ann.name, ann.joined), (Role::User, "ann", story.catalog.applied()));
    assert!(story.refused(join(1, 2, None)).contains("used already"));
    assert_eq!(proof(story.ok(join(1, 1, None))), ann, "a retry gets the same response");
    let servers = [5, 6].map(|n| proof(story.ok(join(2, n as u8, Some(n)))));
    assert_eq!(servers.each_ref().map(|proof| &*proof.name), ["server-5", "server-6"]);

    story.now += DAY;
    story.ok(Change::Tell {});
    assert!(story.refused(join(2, 7, Some(7))).contains("no invitation"));
    assert!(story.catalog.proven(&ann).is_some() && story.catalog.proven(&servers[0]).is_some());
    story.ok(invite(3, Role::User, "bob"));
    assert_eq!(story.catalog.invitations(UnixMs(story.now)).count(), 1, "the other invitations have expired");
}

#[test]
fn the_last_invitation_says_which_groups_a_member_is_in() {
    let mut story = Story::new();
    let groups_of = |story: &Story| story.catalog.member("ann").unwrap().groups.clone();
    let into = |secret, group: &str| invite_into(secret, Role::User, "ann", vec![group.into()]);
    // At earlier feature levels, a user that is invited again gets the new groups only after joining again.
    story.ok(into(1, "a"));
    story.ok(join(1, 1, None));
    story.ok(into(2, "b"));
    assert_eq!(groups_of(&story), ["a"]);
    let since = story.catalog.member("ann").unwrap().since;

    story.ok(Change::Raise { level: 3, clients: 9 });
    story.ok(into(3, "c"));
    assert_eq!(groups_of(&story), ["c"]);
    // This holds whichever invitation another key joins with.
    story.ok(join(2, 2, None));
    assert_eq!(groups_of(&story), ["c"]);
    assert_eq!(story.catalog.member("ann").unwrap().status("ann").since, since);
    story.ok(revoke("ann"));
    story.ok(into(4, "d"));
    story.ok(join(4, 4, None));
    assert!(story.catalog.member("ann").unwrap().status("ann").since > since);
}

#[test]
fn what_nobody_needs_is_refused() {
    let mut story = Story::new();
    for name in ["", "master", "server-7", "a\nb"] {
        story.refused(invite(1, Role::User, name));
    }
    story.refused(invite(1, Role::Server, "ann"));
    for valid_ms in [0, 31 * DAY] {
        let (identity, groups) = (who("root"), Vec::new());
        let (hash, role, name) = (Sum([1; 32]), Role::User, "ann".into());
        story.refused(Change::Invite { identity, hash, role, name, groups, valid_ms });
    }
    assert!(story.refused(revoke("ann")).contains("ann"));
    assert!(!story.catalog.has_members());
    story.ok(invite(1, Role::User, "ann"));
    story.ok(invite(1, Role::User, "ann"));
    story.refused(invite(1, Role::User, "bob"));
    let (by, name) = (who("ann"), String::from("ann"));
    assert!(story.refused(Change::Revoke { identity: by, name }).contains("root"));
    // An unused invitation can be revoked.
    story.ok(revoke("ann"));
    assert!(!story.catalog.has_members());
}

#[test]
fn only_checkpoints_with_members_need_this_release() {
    let mut story = Story::new();
    assert_eq!(story.catalog.image_version(), 3);
    story.ok(invite(1, Role::User, "ann"));
    assert_eq!(story.catalog.image_version(), 4);
    story.checkpointed();
    story.ok(revoke("ann"));
    assert_eq!(story.catalog.image_version(), 3);
    story.checkpointed();
}

/// Generates changes over a few names, secrets and keys, so that they collide.
fn change() -> impl Strategy<Value = Change> {
    let name = || prop::sample::select(vec!["ann", "bob", "root"]);
    prop_oneof![
        (0_u8..6, name()).prop_map(|(secret, name)| invite(secret, Role::User, name)),
        (0_u8..6).prop_map(|secret| invite(secret, Role::Server, "")),
        (0_u8..6, 0_u8..4).prop_map(|(secret, key)| join(secret, key, None)),
        (0_u8..6, 0_u8..4, 1_u64..4).prop_map(|(secret, key, n)| join(secret, key, Some(n))),
        name().prop_map(revoke),
        (1_u64..4).prop_map(|n| revoke(&format!("server-{n}"))),
        Just(Change::Tell {}),
    ]
}

proptest! {
    #[test]
    fn a_key_counts_until_its_holder_is_revoked(changes in prop::collection::vec((change(), 0..DAY / 4), 1..80)) {
        let mut story = Story::new();
        let mut log = Vec::new();
        let mut valid: Vec<Proof> = Vec::new();
        let mut void: Vec<Proof> = Vec::new();
        for (change, pause) in changes {
            story.now += pause;
            let command = Command { origin: None, at: UnixMs(story.now), change };
            let applied = story.catalog.apply(&command);
            match (&command.change, applied.reply) {
                (Change::Join { .. }, Ok(reply)) => {
                    let joined = proof(reply);
                    prop_assert!(!void.contains(&joined), "{joined} was revoked, but joined again");
                    if !valid.contains(&joined) {
                        valid.push(joined);
                    }
                }
                (Change::Revoke { name, .. }, Ok(_)) => {
                    // Root keeps its newest key.
                    let newest = valid.iter().filter(|proof| proof.name == "root").map(|proof| proof.joined).max();
                    let is_out = |proof: &mut Proof| proof.name == *name && (name != "root" || Some(proof.joined) < newest);
                    void.extend(valid.extract_if(.., is_out));
                }
                _ => {}
            }
            log.push(command);
            prop_assert!(valid.iter().all(|proof| story.catalog.proven(proof).is_some()));
            prop_assert!(void.iter().all(|proof| story.catalog.proven(proof).is_none()));
        }
        let mut replayed = Story::new().catalog;
        for command in &log {
            let (op, payload) = command.encode();
            replayed.apply(&Command::decode(op, &payload).unwrap());
        }
        prop_assert_eq!(replayed.digest(), story.catalog.digest());
        prop_assert_eq!(story.checkpointed().digest(), replayed.digest());
    }
}
