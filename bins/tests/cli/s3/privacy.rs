//! Private buckets and objects stay private, also during an upload.

use runtime_real::client::Replaces;

use super::*;

const PRIVATE: (&str, &str) = ("x-amz-acl", "private");

#[test]
fn private_buckets_and_objects_are_readable_only_by_their_owner() {
    let cluster = Daemons::start(2);
    let gateway = cluster.gateway("gateway");
    let ann = key(&cluster, "ann");
    let bob = key(&cluster, "bob");
    let client_for = |bucket: &str, key| Client::new(&gateway, bucket, Some(key));
    let create_bucket = |bucket: &str, headers: &[(&str, &str)]| {
        let client = client_for(bucket, &ann);
        assert_eq!(
            client.send_signed(client.bucket.create_bucket(&ann), headers, b"").status,
            200,
            "{bucket}"
        );
        client
    };
    let own = create_bucket("ann-own", &[]);
    let open = create_bucket("ann-open", &[("x-amz-acl", "authenticated-read")]);
    for client in [&own, &open] {
        assert_eq!(client.put("plain", "", b"text").0, 200);
    }
    let modes = cluster.cairn(&["stat", "--json", "/ann-own", "/ann-open"]).json();
    assert_eq!([&modes[0]["mode"], &modes[1]["mode"]], ["0700", "0755"]);
    let bob_private = client_for("ann-own", &bob);
    let bob_open = client_for("ann-open", &bob);
    assert_eq!((bob_private.get("plain").0, bob_open.get("plain").0), (403, 200));
    let list = |client: &Client| client.send_signed(client.bucket.list_objects_v2(Some(&bob)), &[], b"");
    assert_eq!(bob_private.send_signed(bob_private.bucket.head_bucket(Some(&bob)), &[], b"").status, 403);
    assert_eq!((list(&bob_private).status, list(&bob_open).status), (403, 200));

    // A private object in a readable bucket stays private, however it was created.
    let put = open.send_signed(open.bucket.put_object(Some(&ann), "put"), &[PRIVATE], b"secret");
    let copied = [("x-amz-copy-source", "/ann-open/put")];
    let copy = open.send_signed(open.bucket.put_object(Some(&ann), "copy"), &copied, b"");
    let upload = open.begin_upload("parts", &[PRIVATE]);
    let part = open.upload_part("parts", &upload, 1, b"secret");
    let parts = open.complete("parts", &upload, &[&part], &[]);
    assert_eq!([put.status, copy.status, parts.status], [200; 3], "{put:?}{copy:?}{parts:?}");
    for name in ["put", "copy", "parts"] {
        assert_eq!(open.get(name), (200, b"secret".to_vec()), "{name}");
        assert_eq!(bob_open.get(name).0, 403, "{name}");
        assert_eq!(
            bob_open.send_signed(bob_open.bucket.head_object(Some(&bob), name), &[], b"").status,
            403,
            "{name}"
        );
        let mut tags = bob_open.bucket.get_object(Some(&bob), name);
        S3Action::query_mut(&mut tags).insert("tagging", "");
        assert_eq!(bob_open.send_signed(tags, &[], b"").status, 403, "{name}");
        assert_eq!(cluster.json(&["stat", &format!("/ann-open/{name}")])["mode"], "0600", "{name}");
    }
    // The ETag would let another user confirm a guess of the contents.
    let hash = put.header("etag").unwrap().trim_matches('"').to_owned();
    assert!(!list(&bob_open).text().contains(&hash) && list(&bob_open).text().contains("<Key>put</Key>"));
    let own_list = || open.send_signed(open.bucket.list_objects_v2(Some(&ann)), &[], b"").text();
    assert!(own_list().contains(&hash));
    // Other users' listings skip a private directory and continue after it.
    assert_eq!(open.send_signed(open.bucket.put_object(Some(&ann), "diary/"), &[PRIVATE], b"").status, 200);
    assert_eq!(open.put("diary/monday", "", b"rain").0, 200);
    let others = list(&bob_open).text();
    assert!(others.contains("<Key>plain</Key>") && !others.contains("monday"), "{others}");
    assert!(own_list().contains("diary/monday"));
    until("the omission is logged", || {
        gateway.log().contains(r#""bob" may not read, such as "/ann-open/diary""#)
    });
    // The directory itself must not seem empty, or a tool would take its keys for deleted.
    for query in ["prefix=diary/", "prefix=diary/mon&delimiter=/", "prefix=diary/&versions"] {
        let reply = bob_open.call("GET", &format!("/ann-open?{query}"), &[], b"");
        assert_contains_all(&reply.text(), &["AccessDenied", "diary/"]);
    }
    // An ACL that cannot be enforced is rejected.
    let authenticated_read = ("x-amz-acl", "authenticated-read");
    assert_eq!(
        own.send_signed(own.bucket.put_object(Some(&ann), "for-all"), &[authenticated_read], b"").status,
        501
    );
}

#[test]
fn multipart_upload_is_hidden_from_and_protected_against_other_users() {
    let cluster = Daemons::start(2);
    let gateway = cluster.gateway("gateway");
    let ann = key(&cluster, "ann");
    let bob = key(&cluster, "bob");
    cluster.cairn(&["mkdir", "/shared"]).ok();
    cluster.cairn(&["chmod", "777", "/shared"]).ok();
    let client_for = |key| Client::new(&gateway, "shared", Some(key));
    let ann_client = client_for(&ann);
    let bob_client = client_for(&bob);
    let upload = ann_client.begin_upload("merger", &[]);
    let part = ann_client.upload_part("merger", &upload, 1, &random_bytes(1, 1000));
    for directory in cluster.cairn(&["ls", "/.s3"]).ok().lines() {
        let listing = cluster.cairn(&["--user", "bob", "ls", &format!("/.s3/{directory}")]);
        assert_eq!(listing.code, 3, "bob can list {directory}: {}", String::from_utf8_lossy(&listing.out));
    }
    let uploads = |client: &Client, key| {
        let mut action = client.bucket.list_objects_v2(Some(key));
        let query = S3Action::query_mut(&mut action);
        query.remove("list-type");
        query.insert("uploads", "");
        client.send_signed(action, &[], b"").text()
    };
    assert!(uploads(&ann_client, &ann).contains(&upload) && !uploads(&bob_client, &bob).contains("merger"));
    let abort = |client: &Client, key| {
        client
            .send_signed(client.bucket.abort_multipart_upload(Some(key), "merger", &upload), &[], b"")
            .status
    };
    assert_eq!(
        (abort(&bob_client, &bob), bob_client.complete("merger", &upload, &[&part], &[]).status),
        (403, 403)
    );
    assert_eq!(ann_client.complete("merger", &upload, &[&part], &[]).status, 200);
    assert_eq!(abort(&ann_client, &ann), 404);
}

#[test]
fn only_the_owner_can_make_a_bucket_public() {
    let cluster = Daemons::start(2);
    // Earlier releases stored the public flag in the directory's object metadata, regardless of which user
    // set it.
    let set_public_flag = |user: &str, path: &'static str| {
        let public = r#"{"public":true}"#;
        let set_public_flag =
            async |cluster: Cluster| cluster.publish(path, path, Replaces::Anything, public).await;
        with_client(&cluster, user, set_public_flag).unwrap();
    };
    cluster.cairn(&["mkdir", "/old"]).ok();
    cluster.put("/old/file", b"old");
    set_public_flag("root", "/old");
    let gateway = cluster.gateway("gateway");
    let ann = key(&cluster, "ann");
    assert_eq!(Client::new(&gateway, "old", None).get("file").0, 200);
    let ann_client = new_bucket(&gateway, "photos", &ann);
    cluster.cairn(&["--user", "ann", "chmod", "777", "/photos"]).ok();
    assert_eq!(ann_client.put("cat.jpg", "", b"cat").0, 200);
    let public = |user: &str, extra: &[&str]| {
        cluster.cairn(&[&["--user", user, "admin", "s3-public", "photos"][..], extra].concat())
    };
    let anonymous_status = || Client::new(&gateway, "photos", None).get("cat.jpg").0;
    public("bob", &[]).error_with_code(3);
    set_public_flag("bob", "/photos");
    assert_eq!(anonymous_status(), 403);
    cluster.cairn(&["--user", "ann", "chmod", "700", "/photos"]).ok();
    public("ann", &[]).ok();
    assert_eq!(anonymous_status(), 200);
    public("bob", &["--off"]).error_with_code(3);
    public("ann", &["--off"]).ok();
    assert_eq!(anonymous_status(), 403);
    let status = cluster.json(&["stat", "/photos"]);
    assert_eq!(status["mode"], "0700", "other users with keys lose access too");
    // The mode from before an earlier time as a public bucket does not return.
    for mode in ["755", "700"] {
        cluster.cairn(&["--user", "ann", "chmod", mode, "/photos"]).ok();
        public("ann", &[]).ok();
    }
    public("ann", &["--off"]).ok();
    assert_eq!(cluster.json(&["stat", "/photos"])["mode"], "0700");
}
