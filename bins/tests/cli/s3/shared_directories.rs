//! Objects in shared directories: quotas, inherited permissions, the removal of directories, and files from
//! other interfaces.

use runtime_real::client::{StorageClass, name};
use runtime_real::core::time::UnixNs;

use super::*;

const FULL: &str = "403 QuotaExceeded";
const KIB: usize = 1024;

#[test]
#[ignore = "slow"]
fn quota_refuses_uploads_early_and_exactly() {
    with_each_framing("team", |cluster, ann| {
        cluster.cairn(&["quota", "set", "/team", "--bytes", "200KiB"]).ok();
        let put = |key: &str, length| {
            ann.call("PUT", &format!("/team/{key}"), &[], &random_bytes(1, length)).code()
        };
        assert_eq!(ann.announce("PUT", "/team/a", 200 * KIB + 1), FULL);
        assert_eq!(
            [put("a", 200 * KIB - 1), put("new/b", 2), put("b", 1), put("c", 1)],
            ["200", FULL, "200", FULL]
        );
        assert_eq!(ann.announce("PUT", "/team/c", 1), FULL);
        assert_eq!(cluster.cairn(&["ls", "/team"]).ok(), "a\nb\n");
        // Only the growth counts when an object is replaced.
        assert_eq!(put("a", 150 * KIB), "200");
        assert_eq!(ann.call("PUT", "/team/c", &[("x-amz-copy-source", "/team/a")], b"").code(), FULL);

        let upload = ann.begin_upload("c", &[]);
        let etags = [(); 2].map(|()| ann.upload_part("c", &upload, 1, &random_bytes(1, 40 * KIB)));
        assert_eq!(ann.announce("PUT", &format!("/team/c?partNumber=2&uploadId={upload}"), 10 * KIB), FULL);
        assert_eq!(put("d", 20 * KIB), "200");
        assert_contains(&ann.complete("c", &upload, &[&etags[1]], &[]).text(), "QuotaExceeded");
        assert_eq!(ann.code("DELETE", "/team/d"), "204");
        assert_eq!(ann.complete("c", &upload, &[&etags[1]], &[]).code(), "200");
    });
}

#[test]
fn staging_limit_counts_a_users_unfinished_uploads() {
    let cluster = Daemons::start(2);
    let gateway = cluster.gateway_with("gateway", &["--staging-bytes", "200KiB"]);
    let [ann, bob] =
        ["ann", "bob"].map(|user| new_bucket(&gateway, &format!("{user}s"), &key(&cluster, user)));
    let [first, second] = ["a", "b"].map(|key| ann.begin_upload(key, &[]));
    ann.upload_part("a", &first, 1, &random_bytes(1, 150 * KIB));
    assert_eq!(ann.announce("PUT", &format!("/anns/b?partNumber=1&uploadId={second}"), 50 * KIB + 1), FULL);
    assert_eq!(ann.announce("PUT", "/anns/c", 100 * KIB), FULL);
    assert_eq!(bob.put("c", "", &random_bytes(1, 100 * KIB)).0, 200);
    assert_eq!(ann.code("DELETE", &format!("/anns/a?uploadId={first}")), "204");
    ann.upload_part("b", &second, 1, &random_bytes(1, 200 * KIB));
}

#[test]
fn new_objects_inherit_the_default_acl_and_the_group() {
    let (cluster, gateway, ann) = start_with_bucket("team");
    let bob = Client::new(&gateway, "team", Some(&key(&cluster, "bob")));
    cluster.cairn(&["chown", "ann:staff", "/team"]).ok();
    cluster.cairn(&["chmod", "2700", "/team"]).ok();
    cluster.cairn(&["setfacl", "-m", "u:bob:rwx,d:u:bob:rwx", "/team"]).ok();
    ann.put_all(&["a/put"]);
    let upload = ann.begin_upload("a/joined", &[]);
    assert_eq!(
        ann.complete("a/joined", &upload, &[&ann.upload_part("a/joined", &upload, 1, b"x")], &[]).status,
        200
    );
    assert_eq!(super::forms::post_now(&ann, &[("key", "a/posted")]).status, 204);
    assert_eq!(ann.call("PUT", "/team/a/private", &[("x-amz-acl", "private")], b"").status, 200);
    let stat = |path: &str| with_client(&cluster, "root", async |client| client.stat(path).await.unwrap());
    for (key, mode, status) in
        [("put", 0o660, 200), ("joined", 0o660, 200), ("posted", 0o660, 200), ("private", 0o600, 403)]
    {
        let file = stat(&format!("/team/a/{key}"));
        assert_eq!(
            (&*file.group, file.mode, bob.get(&format!("a/{key}")).0),
            ("staff", mode, status),
            "{key}"
        );
    }
    // The group bits of the source are its mask. Its group may do nothing, and gains nothing in a copy.
    new_bucket(&gateway, "plain", ann.key.as_ref().unwrap());
    assert_eq!(ann.call("PUT", "/plain/copy", &[("x-amz-copy-source", "/team/a/put")], b"").status, 200);
    assert_eq!((stat("/plain/copy").mode, stat("/plain/copy").acl), (0o600, None));

    for key in ["put", "joined", "posted", "private"] {
        assert_eq!(bob.code("DELETE", &format!("/team/a/{key}")), "204");
    }
    assert_eq!(cluster.cairn(&["ls", "/team"]).ok(), "");
}

#[test]
fn only_unchanged_directories_of_the_gateway_go_with_their_last_object() {
    let (cluster, _gateway, ann) = start_with_bucket("team");
    let surviving = ["acl", "class", "group", "made", "mode", "quota", "xattr"];
    cluster.cairn(&["--user", "ann", "mkdir", "/team/made"]).ok();
    let keys: Vec<_> =
        surviving.iter().chain(&["implied/deep"]).map(|name| format!("{name}/object")).collect();
    ann.put_all(&keys.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.cairn(&["setfacl", "-m", "d:u:bob:r", "/team/acl"]).ok();
    cluster.cairn(&["chown", "ann:other", "/team/group"]).ok();
    cluster.cairn(&["chmod", "750", "/team/mode"]).ok();
    cluster.cairn(&["quota", "set", "/team/quota", "--inodes", "9"]).ok();
    with_client(&cluster, "root", async |client| {
        client.set_class("/team/class", Some(StorageClass::Hot), 0).await.unwrap();
        let file = client.stat("/team/xattr").await.unwrap().node;
        let name = "user.a".into();
        let value = Some(Vec::new());
        client
            .master(runtime_real::client::MasterRequest::SetXattr { file, name, value, exists: None })
            .await
            .unwrap();
    });
    for marker in ["made/", "marked/"] {
        assert_eq!(ann.put(marker, "", b"").0, 200);
    }
    for key in keys.iter().map(String::as_str).chain(["made/", "marked/"]) {
        assert_eq!(ann.code("DELETE", &format!("/team/{key}")), "204");
    }
    assert_eq!(
        cluster
            .cairn(&["ls", "/team"])
            .ok()
            .lines()
            .map(|name| name.trim_end_matches('/'))
            .collect::<Vec<_>>(),
        surviving
    );
}

#[test]
fn files_with_any_name_and_time_are_objects() {
    let (cluster, _gateway, ann) = start_with_bucket("team");
    let key = name::escape(b"men\xfa\n.txt");
    with_client(&cluster, "ann", async |client| {
        let path = format!("/team/{key}");
        client.write(&path, "old").await.unwrap();
        client.set_modified_at(&path, UnixNs::from_nanos(-86_400_500_000_000)).await.unwrap();
    });
    let url = "men%C2%91FA%C2%910A.txt";
    let listed = ann.call("GET", "/team?encoding-type=url", &[], b"").text();
    assert_contains_all(&listed, &[url, "1969-12-30T23:59:59"]);
    let target = format!("/team/{url}");
    let modified = || ann.call("HEAD", &target, &[], b"").header("last-modified").unwrap().to_owned();
    assert_eq!((modified(), ann.get(&key).1), ("Tue, 30 Dec 1969 23:59:59 GMT".into(), b"old".to_vec()));

    let onto_itself = [("x-amz-copy-source", &*target), ("x-amz-metadata-directive", "REPLACE")];
    assert_eq!(ann.call("PUT", &target, &onto_itself, b"").status, 200);
    assert!(!modified().contains("1969"), "a copy onto itself is a new modification");
    assert_eq!(ann.put(&key, "", b"new").0, 200);
    assert_eq!(cluster.cairn(&["ls", "/team"]).ok().lines().count(), 1);
}
