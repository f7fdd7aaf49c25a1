//! Folders without objects can be deleted, and block neither a key nor the deletion of their bucket.

use super::*;

/// Creates directories in the bucket `lake` as a user.
fn make(cluster: &Daemons, user: &str, paths: &[&str]) {
    with_client(cluster, user, async |client| {
        for path in paths {
            client.create_dir_all(format!("/lake/{path}")).await.unwrap();
        }
    });
}

#[test]
fn folder_is_deleted_only_if_it_holds_no_object_and_no_setting() {
    let (cluster, _gateway, ann) = start_with_bucket("lake");
    let kept = ["data/empty", "link", "marker/in", "quota/in", "snapshot/in"];
    make(&cluster, "ann", &[&kept[..], &["table/day=1/hour=1", "table/day=2", "batch/a"]].concat());
    make(&cluster, "root", &["foreign/in"]);
    ann.put_all(&["data/object", "batch/object", "implied/deep/object"]);
    assert_eq!(["marker/in/", "marked/"].map(|key| ann.put(key, "", b"").0), [200; 2]);
    make(&cluster, "ann", &["marked/in", "implied/deep/in"]);
    cluster.cairn(&["quota", "set", "/lake/quota/in", "--inodes", "9"]).ok();
    with_client(&cluster, "root", async |client| {
        client.symlink("nowhere", "/lake/link/dangling").await.unwrap();
        client.create_snapshot("/lake/snapshot/in", "one").await.unwrap();
    });
    let folders = [
        "data",
        "link",
        "marker",
        "quota",
        "snapshot",
        "snapshot/in/.snapshot/one",
        "table",
        "foreign",
        "marked",
    ];
    for key in folders
        .map(|name| format!("{name}/"))
        .iter()
        .map(String::as_str)
        .chain(["implied/deep/object", "implied/deep/"])
    {
        assert_eq!(ann.code("DELETE", &format!("/lake/{key}")), "204", "{key}");
    }
    let batch = "<Delete><Object><Key>batch/</Key></Object><Object><Key>batch/object</Key></Object></Delete>";
    assert_eq!(
        ann.call("POST", "/lake?delete", &[], batch.as_bytes()).text().matches("<Deleted>").count(),
        2
    );
    assert_eq!(cluster.cairn(&["ls", "/lake"]).ok(), "data/\nlink/\nmarker/\nquota/\nsnapshot/\n");
    for path in kept {
        cluster.cairn(&["stat", &format!("/lake/{path}")]).ok();
    }
    cluster.cairn(&["restore", "/lake/table"]).ok();
}

#[test]
fn folder_stays_if_the_user_may_not_remove_it() {
    let (cluster, gateway, _ann) = start_with_bucket("lake");
    cluster.cairn(&["chmod", "1777", "/lake"]).ok();
    make(&cluster, "ann", &["drop/in"]);
    let bob = Client::new(&gateway, "lake", Some(&key(&cluster, "bob")));
    assert_eq!(
        [bob.code("DELETE", "/lake/drop/"), bob.code("PUT", "/lake/drop")],
        ["204", "403 AccessDenied"]
    );
    assert_eq!(cluster.cairn(&["ls", "/lake/drop"]).ok(), "in/\n");
}

#[test]
fn object_replaces_an_empty_folder() {
    let (cluster, _gateway, ann) = start_with_bucket("lake");
    make(&cluster, "ann", &["small/a", "new/a", "copy/a", "joined/a", "full/a", "quota"]);
    ann.put_all(&["small", "full/a/object"]);
    cluster.cairn(&["quota", "set", "/lake/quota", "--inodes", "9"]).ok();
    let put = |key: &str, headers| ann.call("PUT", &format!("/lake/{key}"), headers, b"").code();
    let if_absent = &[("if-none-match", "*")][..];
    assert_eq!([put("new", if_absent), put("copy", &[("x-amz-copy-source", "/lake/small")])], ["200"; 2]);
    let upload = ann.begin_upload("joined", &[]);
    assert_eq!(
        ann.complete("joined", &upload, &[&ann.upload_part("joined", &upload, 1, b"x")], &[]).status,
        200
    );
    assert_eq!([put("full", &[]), put("quota", &[])], ["400 InvalidRequest"; 2]);
    assert_eq!(put("full", if_absent), "412 PreconditionFailed");
    assert_eq!(cluster.cairn(&["ls", "/lake"]).ok(), "copy\nfull/\njoined\nnew\nquota/\nsmall\n");
}

#[test]
fn folder_stays_if_a_quota_or_a_standby_refuses_the_request() {
    let (cluster, _gateway, ann) = start_with_bucket("lake");
    make(&cluster, "ann", &["jobs/in"]);
    assert_eq!(ann.put("source", "", &[7; 2_000]).0, 200);
    cluster.cairn(&["quota", "set", "/lake", "--bytes", "3000"]).ok();
    let copy = ann.call("PUT", "/lake/jobs", &[("x-amz-copy-source", "/lake/source")], b"");
    assert_eq!(copy.code(), "403 QuotaExceeded");
    cluster.cairn(&["mirror", "demote", "/lake"]).ok();
    assert_eq!(ann.code("DELETE", "/lake/jobs/"), "403 AccessDenied");
    assert_eq!(cluster.cairn(&["ls", "/lake/jobs"]).ok(), "in/\n");
}

#[test]
fn bucket_with_more_than_a_page_of_empty_folders_can_be_deleted() {
    let (cluster, _gateway, ann) = start_with_bucket("lake");
    make(&cluster, "root", &["table"]);
    with_client(&cluster, "root", async |client| {
        let days = (0..1_010).map(|day| client.mkdir(format!("/lake/table/day={day}"), false, 0o700));
        futures_util::future::try_join_all(days).await.unwrap();
    });
    assert_eq!(ann.put("z/", "", b"").0, 200);
    assert_eq!(ann.code("DELETE", "/lake"), "409 BucketNotEmpty");
    assert_eq!(cluster.cairn(&["ls", "/lake/table"]).ok().lines().count(), 1_010);
    assert_eq!(["/lake/z/", "/lake"].map(|target| ann.code("DELETE", target)), ["204"; 2]);
    assert_eq!(ann.code("GET", "/lake"), "404 NoSuchBucket");
}
