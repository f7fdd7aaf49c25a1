//! Private buckets and objects stay private, also during an upload.

use runtime_real::client::Replaces;

use super::*;

const PRIVATE: (&str, &str) = ("x-amz-acl", "private");

#[test]
fn private_buckets_and_objects_are_readable_only_by_their_owner() {
    let cluster = Daemons::start(2);
    let (gateway, ann, bob) = (cluster.gateway("gateway"), key(&cluster, "ann"), key(&cluster, "bob"));
    let of = |bucket: &str, key| Client::new(&gateway, bucket, Some(key));
    let make = |bucket: &str, headers: &[(&str, &str)]| {
        let client = of(bucket, &ann);
        assert_eq!(client.ask(client.bucket.create_bucket(&ann), headers, b"").status, 200, "{bucket}");
        client
    };
    let (own, open) = (make("ann-own", &[]), make("ann-open", &[("x-amz-acl", "authenticated-read")]));
    for client in [&own, &open] {
        assert_eq!(client.put("plain", "", b"text").0, 200);
    }
    let modes = cluster.cairn(&["stat", "--json", "/ann-own", "/ann-open"]).json();
    assert_eq!([&modes[0]["mode"], &modes[1]["mode"]], ["0700", "0755"]);
    let (shut, seen) = (of("ann-own", &bob), of("ann-open", &bob));
    assert_eq!((shut.get("plain").0, seen.get("plain").0), (403, 200));
    let list = |client: &Client| client.ask(client.bucket.list_objects_v2(Some(&bob)), &[], b"");
    assert_eq!(shut.ask(shut.bucket.head_bucket(Some(&bob)), &[], b"").status, 403);
    assert_eq!((list(&shut).status, list(&seen).status), (403, 200));

    // A private object in a readable bucket stays private, however it was created.
    let put = open.ask(open.bucket.put_object(Some(&ann), "put"), &[PRIVATE], b"secret");
    let copied = [("x-amz-copy-source", "/ann-open/put")];
    let copy = open.ask(open.bucket.put_object(Some(&ann), "copy"), &copied, b"");
    let upload = open.begin("parts", &[PRIVATE]);
    let part = open.part("parts", &upload, 1, b"secret");
    let parts = open.complete("parts", &upload, &[&part], &[]);
    assert_eq!([put.status, copy.status, parts.status], [200; 3], "{put:?}{copy:?}{parts:?}");
    for name in ["put", "copy", "parts"] {
        assert_eq!(open.get(name), (200, b"secret".to_vec()), "{name}");
        assert_eq!(seen.get(name).0, 403, "{name}");
        assert_eq!(seen.ask(seen.bucket.head_object(Some(&bob), name), &[], b"").status, 403, "{name}");
        let mut tags = seen.bucket.get_object(Some(&bob), name);
        S3Action::query_mut(&mut tags).insert("tagging", "");
        assert_eq!(seen.ask(tags, &[], b"").status, 403, "{name}");
        assert_eq!(cluster.json(&["stat", &format!("/ann-open/{name}")])["mode"], "0600", "{name}");
    }
    // The ETag would let another user confirm a guess of the contents.
    let hash = put.header("etag").unwrap().trim_matches('"').to_owned();
    assert!(!list(&seen).text().contains(&hash) && list(&seen).text().contains("<Key>put</Key>"));
    let own_list = || open.ask(open.bucket.list_objects_v2(Some(&ann)), &[], b"").text();
    assert!(own_list().contains(&hash));
    // Other users' listings skip a private directory and continue after it.
    assert_eq!(open.ask(open.bucket.put_object(Some(&ann), "diary/"), &[PRIVATE], b"").status, 200);
    assert_eq!(open.put("diary/monday", "", b"rain").0, 200);
    let others = list(&seen).text();
    assert!(others.contains("<Key>plain</Key>") && !others.contains("monday"), "{others}");
    assert!(own_list().contains("diary/monday"));
    // An ACL that cannot be enforced is rejected.
    let readers = ("x-amz-acl", "authenticated-read");
    assert_eq!(own.ask(own.bucket.put_object(Some(&ann), "for-all"), &[readers], b"").status, 501);
}

#[test]
fn multipart_upload_is_hidden_from_and_protected_against_other_users() {
    let cluster = Daemons::start(2);
    let (gateway, ann, bob) = (cluster.gateway("gateway"), key(&cluster, "ann"), key(&cluster, "bob"));
    cluster.cairn(&["mkdir", "/shared"]).ok();
    cluster.cairn(&["chmod", "777", "/shared"]).ok();
    let of = |key| Client::new(&gateway, "shared", Some(key));
    let (hers, his) = (of(&ann), of(&bob));
    let upload = hers.begin("merger", &[]);
    let part = hers.part("merger", &upload, 1, &noise(1, 1000));
    for directory in cluster.cairn(&["ls", "/.s3"]).ok().lines() {
        let seen = cluster.cairn(&["--user", "bob", "ls", &format!("/.s3/{directory}")]);
        assert_eq!(seen.code, 3, "bob can list {directory}: {}", String::from_utf8_lossy(&seen.out));
    }
    let uploads = |client: &Client, key| {
        let mut action = client.bucket.list_objects_v2(Some(key));
        let query = S3Action::query_mut(&mut action);
        query.remove("list-type");
        query.insert("uploads", "");
        client.ask(action, &[], b"").text()
    };
    assert!(uploads(&hers, &ann).contains(&upload) && !uploads(&his, &bob).contains("merger"));
    let abort = |client: &Client, key| {
        client.ask(client.bucket.abort_multipart_upload(Some(key), "merger", &upload), &[], b"").status
    };
    assert_eq!((abort(&his, &bob), his.complete("merger", &upload, &[&part], &[]).status), (403, 403));
    assert_eq!(hers.complete("merger", &upload, &[&part], &[]).status, 200);
    assert_eq!(abort(&hers, &ann), 404);
}

#[test]
fn only_the_owner_can_make_a_bucket_public() {
    let cluster = Daemons::start(2);
    // Earlier releases stored the public flag in the directory's object metadata, regardless of which user
    // set it.
    let note = |user: &str, path: &'static str| {
        let public = r#"{"public":true}"#;
        let note = async |cluster: Cluster| cluster.publish(path, path, Replaces::Anything, public).await;
        ask(&cluster, user, note).unwrap();
    };
    cluster.cairn(&["mkdir", "/old"]).ok();
    cluster.put("/old/file", b"old");
    note("root", "/old");
    let (gateway, ann) = (cluster.gateway("gateway"), key(&cluster, "ann"));
    assert_eq!(Client::new(&gateway, "old", None).get("file").0, 200);
    let hers = new_bucket(&gateway, "photos", &ann);
    cluster.cairn(&["--user", "ann", "chmod", "777", "/photos"]).ok();
    assert_eq!(hers.put("cat.jpg", "", b"cat").0, 200);
    let public = |user: &str, more: &[&str]| {
        cluster.cairn(&[&["--user", user, "admin", "s3-public", "photos"][..], more].concat())
    };
    let nobody = || Client::new(&gateway, "photos", None).get("cat.jpg").0;
    public("bob", &[]).failed(3);
    note("bob", "/photos");
    assert_eq!(nobody(), 403);
    cluster.cairn(&["--user", "ann", "chmod", "700", "/photos"]).ok();
    public("ann", &[]).ok();
    assert_eq!(nobody(), 200);
    public("bob", &["--off"]).failed(3);
    public("ann", &["--off"]).ok();
    assert_eq!(nobody(), 403);
    let status = cluster.json(&["stat", "/photos"]);
    assert_eq!(status["mode"], "0700", "other users with keys lose access too");
}
