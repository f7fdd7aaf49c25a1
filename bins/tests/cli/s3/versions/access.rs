//! Which users, keys and policies may list, read, remove and lock versions.

use super::super::policies::{scoped, set_policy, statement};
use super::locks::HOLD;
use super::*;

fn other_users(cluster: &Daemons, gateway: &Daemon) -> [Client; 2] {
    ["bob", "eve"].map(|user| Client::new(gateway, "team", Some(&key(cluster, user))))
}

#[test]
fn noncurrent_version_is_open_to_its_owner_and_the_buckets() {
    let (cluster, gateway, ann) = start_locked();
    let [bob, eve] = other_users(&cluster, &gateway);
    cluster.cairn(&["chmod", "777", "/team"]).ok();
    let private = bob.team("PUT", "/a", &[("x-amz-acl", "private")], "private").id();
    let [first, second, current] = ["1", "2", "3"].map(|text| bob.store("a", text));
    let read = |id: &str| [&ann, &bob, &eve].map(|client| client.version("GET", "a", id).status);
    assert_eq!([read(&current), read(&first), read(&private)], [[200; 3], [200, 200, 403], [403, 200, 403]]);
    let hash = bob.version("HEAD", "a", &first).header("etag").unwrap().replace('"', "");
    let lists_hash = |client: &Client| client.team("GET", "?versions", &[], "").text().contains(&hash);
    assert_eq!([&bob, &eve].map(lists_hash), [true, false]);
    let source = format!("/team/a?versionId={first}");
    let copy = |client: &Client| client.team("PUT", "/copy", &[("x-amz-copy-source", &source)], "").status;
    assert_eq!([copy(&eve), copy(&bob)], [403, 200]);
    assert_eq!(
        with_client(&cluster, "bob", async |client| client.stat("/team/copy").await.unwrap().owner),
        "bob"
    );
    for id in [&first, &current] {
        let hold = eve.team("PUT", &format!("/a?legal-hold&versionId={id}"), &[], &hold_document("ON"));
        let tags = eve.team("DELETE", &format!("/a?tagging&versionId={id}"), &[], "");
        assert_eq!([hold.code(), tags.code(), eve.version("DELETE", "a", id).code()], [DENIED; 3]);
        assert_contains(&eve.delete_versions(&[("a", id)], &[]), "AccessDenied");
    }
    assert_eq!(
        [bob.version("DELETE", "a", &first).status, ann.version("DELETE", "a", &second).status],
        [204; 2]
    );

    // A lock binds the version's owner too.
    let locked =
        format!("/b?versionId={}", bob.team("PUT", "/b", &[GOVERNANCE[0], GOVERNANCE[1], HOLD], "").id());
    let release = |client: &Client| client.team("PUT", "/b?legal-hold", &[], &hold_document("OFF")).status;
    assert_eq!([release(&bob), release(&ann)], [403, 200]);
    assert_eq!([&bob, &ann].map(|client| client.team("DELETE", &locked, &BYPASS, "").status), [403, 204]);
    cluster.cairn(&["chmod", "755", "/team"]).ok();
    assert_eq!(
        [bob.version("DELETE", "a", &private).code(), bob.code("DELETE", "/team/missing")],
        [DENIED; 2]
    );
}

#[test]
fn listing_reveals_no_name_in_a_directory_that_the_user_may_not_list() {
    let (cluster, gateway, ann) = start_versioned();
    let [bob, eve] = other_users(&cluster, &gateway);
    cluster.cairn(&["chmod", "777", "/team"]).ok();
    assert_eq!(bob.team("PUT", "/bob/", &[("x-amz-acl", "private")], "").status, 200);
    for key in ["bob/secret", "bob/secrets/deep"] {
        bob.store(key, "");
        bob.mark(key);
    }
    let assert_hidden = || {
        for query in
            ["", "&delimiter=/", "&prefix=bob/", "&prefix=bob/&delimiter=/", "&prefix=bob/&delimiter=t"]
        {
            for more in ["", "&max-keys=1", "&key-marker=bob/s"] {
                let page = eve.team("GET", &format!("?versions{query}{more}"), &[], "").text();
                assert!(!page.contains("secret"), "{query}{more}: {page}");
            }
        }
    };
    assert_hidden();
    assert_eq!(
        ["&prefix=bob/", ""].map(|query| eve.code("GET", &format!("/team?versions{query}"))),
        [DENIED, "200"]
    );
    assert_eq!(eve.version("GET", "bob/secret", "null").code(), DENIED);
    assert_eq!(bob.ids().len(), 5);

    // A private directory stays. The permissions of another go with it.
    assert_eq!(bob.code("DELETE", "/team/bob/"), "204");
    cluster.cairn_line("--user bob chmod 755 /team/bob").ok();
    cluster.cairn_line("--user bob rm -r /team/bob").ok();
    assert_hidden();
    assert_eq!([&ann, &bob].map(|client| client.ids().len()), [4; 2]);
    let marker = bob.ids().remove(0);
    assert_eq!((bob.version("DELETE", "bob/secret", &marker).status, bob.get("bob/secret").0), (204, 200));
}

#[test]
fn scoped_key_needs_purge_to_remove_and_admin_to_unlock() {
    let (cluster, gateway, _ann) = start_locked();
    let [backup, purger, admin] = ["list,read,write,delete", "write,purge", "write,purge,admin"]
        .map(|rights| Client::new(&gateway, "team", Some(&scoped(&cluster, &["--allow", rights]))));
    let id = backup.team("PUT", "/a", &GOVERNANCE, "data").id();
    let extension = retention_document("GOVERNANCE", "2141-01-01T00:00:00Z");
    assert_eq!(backup.team("PUT", "/a?retention", &[], &extension).status, 200);
    assert_eq!(backup.team("PUT", "/a?legal-hold", &[], &hold_document("ON")).status, 200);
    let marker = backup.mark("a");
    assert_eq!(
        [backup.version("DELETE", "a", &marker).code(), backup.set_versioning("Enabled")],
        [DENIED; 2]
    );
    assert_eq!(backup.version("GET", "a", &id).text(), "data");
    assert_eq!(purger.version("DELETE", "a", &marker).status, 204);

    let release = |client: &Client| client.team("PUT", "/a?legal-hold", &[], &hold_document("OFF")).status;
    assert_eq!([release(&backup), release(&purger), release(&admin)], [403, 403, 200]);
    assert_eq!(purger.team("PUT", "/a?retention", &BYPASS, "<Retention/>").code(), DENIED);
    assert_contains(&purger.delete_versions(&[("a", &id)], &BYPASS), "AccessDenied");
    assert_contains(&admin.delete_versions(&[("a", &id)], &[]), "AccessDenied");
    assert_contains(&admin.delete_versions(&[("a", &id)], &BYPASS), "<Deleted>");
}

#[test]
fn policy_grants_each_action_on_versions_separately() {
    let (cluster, gateway, ann) = start_locked();
    let [bob, _] = other_users(&cluster, &gateway);
    let old = ann.team("PUT", "/a", &GOVERNANCE, "old").id();
    ann.store("a", "new");
    let allow = |actions: &[&str]| {
        let statement = |action| statement("Allow", "bob", &format!("s3:{action}"), "*");
        set_policy(&ann, &Vec::from_iter(actions.iter().map(statement)));
    };
    // Bob's own permissions admit him to the bucket in the second round, but not to its history.
    for mode in ["700", "755"] {
        cluster.cairn(&["chmod", mode, "/team"]).ok();
        allow(&["GetObject"]);
        assert_eq!(bob.version("GET", "a", &old).code(), DENIED, "{mode}");
        allow(&["GetObjectVersion", "ListBucketVersions"]);
        let reply = bob.version("GET", "a", &old);
        assert_eq!((&*reply.text(), bob.ids().len()), ("old", 2), "{mode}");
        assert_eq!(reply.header(GOVERNANCE[0].0).is_some(), mode == "755");
        let target = format!("/a?retention&versionId={old}");
        let extend = || bob.team("PUT", &target, &[], &retention_document("GOVERNANCE", FAR_DATE)).status;
        assert_eq!(extend(), 403, "{mode}");
        allow(&["PutObjectRetention"]);
        assert_eq!(extend(), 200, "{mode}");
    }
    let remove = |client: &Client| client.team("DELETE", &format!("/a?versionId={old}"), &BYPASS, "").code();
    for actions in [["DeleteObject", "BypassGovernanceRetention"], ["DeleteObject", "DeleteObjectVersion"]] {
        allow(&actions);
        assert_eq!(remove(&bob), DENIED, "{actions:?}");
    }
    set_policy(&ann, &[statement("Deny", "*", "s3:BypassGovernanceRetention", "/*")]);
    assert_eq!(remove(&ann), DENIED);
    allow(&["DeleteObjectVersion", "BypassGovernanceRetention"]);
    assert_eq!(remove(&bob), "204");
}

#[test]
fn public_bucket_publishes_only_current_versions() {
    let (cluster, gateway, ann) = start_versioned();
    cluster.cairn(&["admin", "s3-public", "team"]).ok();
    let old = ann.store("a", "old");
    ann.store("a", "new");
    let anonymous = Client::new(&gateway, "team", None);
    assert_eq!(anonymous.text_of("a"), "new");
    assert_eq!(
        [anonymous.version("GET", "a", &old).code(), anonymous.code("GET", "/team?versions")],
        [DENIED; 2]
    );
}
