//! The storage of bucket settings, public buckets, tags and CORS rules.

use super::*;

pub(super) const CORS: &str = "<CORSConfiguration><CORSRule><AllowedOrigin>https://*.example</AllowedOrigin>\
    <AllowedMethod>PUT</AllowedMethod><AllowedMethod>GET</AllowedMethod><AllowedHeader>content-*</AllowedHeader>\
    <ExposeHeader>ETag</ExposeHeader></CORSRule></CORSConfiguration>";

/// Returns the path of the file that holds a bucket's settings.
pub(super) fn settings_file(cluster: &Daemons, bucket: &str) -> String {
    let status =
        with_client(cluster, "root", async |client| client.stat(format!("/{bucket}")).await.unwrap());
    format!("/.s3/buckets/{}", status.node.0)
}

#[test]
fn settings_are_shared_by_gateways_and_end_with_their_bucket() {
    let (cluster, _gateway, first_client) = start_with_bucket("site");
    let other = cluster.gateway("other");
    let second_client = Client::new(&other, "site", first_client.key.as_ref());
    // These tags exceed the size of object metadata.
    let tag = |number| format!("<Tag><Key>k{number}</Key><Value>{}</Value></Tag>", "v".repeat(256));
    let tags = format!("<Tagging><TagSet>{}</TagSet></Tagging>", (0..50).map(tag).collect::<String>());
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(first_client.call("PUT", "/site?cors", &[], CORS.as_bytes()).status, 200));
        assert_eq!(second_client.call("PUT", "/site?tagging", &[], tags.as_bytes()).status / 100, 2);
    });
    for client in [&first_client, &second_client] {
        assert_contains(&client.call("GET", "/site?cors", &[], b"").text(), "https://*.example");
        assert_contains(&client.call("GET", "/site?tagging", &[], b"").text(), "<Key>k49<");
    }
    let unknown =
        first_client.call("PUT", "/site?cors", &[], CORS.replace("ExposeHeader", "HideHeader").as_bytes());
    assert_contains_all(&unknown.text(), &["MalformedXML", "HideHeader"]);
    assert_eq!(first_client.call("HEAD", "/site", &[], b"").header("x-amz-bucket-region"), Some("us-east-1"));

    assert_eq!([first_client.code("DELETE", "/site"), first_client.code("PUT", "/site")], ["204", "200"]);
    assert_eq!(second_client.code("GET", "/site?tagging"), "404 NoSuchTagSet");
    assert_eq!(cluster.cairn(&["ls", "/.s3/buckets"]).ok(), "");
}

#[test]
fn requests_fail_while_settings_cannot_be_read() {
    let (cluster, _gateway, ann) = start_with_bucket("site");
    ann.put_all(&["a"]);
    let file = settings_file(&cluster, "site");
    cluster.put(&file, br#"{"a_later_setting": true}"#);
    until("the request fails", || ann.code("GET", "/site/a") == "503 ServiceUnavailable");
    cluster.cairn(&["mv", "/.s3/buckets", "/.s3/moved"]).ok();
    assert_eq!(ann.get("a").0, 503);
    cluster.cairn(&["mv", "/.s3/moved", "/.s3/buckets"]).ok();
    cluster.cairn(&["rm", &file]).ok();
    assert_eq!(ann.get("a").0, 200);
}

#[test]
fn cors_rules_of_a_bucket_replace_the_gateways_origins() {
    let cluster = Daemons::start(2);
    let gateway = cluster.gateway_with("gateway", &["--allow-origin", "https://all.test"]);
    let ann = new_bucket(&gateway, "site", &key(&cluster, "ann"));
    let browser = Client::new(&gateway, "site", None);
    let preflight = |origin, method, names| {
        let requested =
            [("access-control-request-method", method), ("access-control-request-headers", names)];
        browser.call("OPTIONS", "/site/a", &[("origin", origin), requested[0], requested[1]], b"").status
    };
    assert_eq!(
        ["https://all.test", "https://a.example"].map(|origin| preflight(origin, "PUT", "")),
        [200, 403]
    );
    assert_eq!(ann.call("PUT", "/site?cors", &[], CORS.as_bytes()).status, 200);
    assert_eq!(
        ["https://all.test", "https://a.example"].map(|origin| preflight(origin, "PUT", "content-type")),
        [403, 200]
    );
    assert_eq!(
        [preflight("https://a.example", "DELETE", ""), preflight("https://a.example", "PUT", "range")],
        [403; 2]
    );

    let refused = browser.call("GET", "/site/a", &[("origin", "https://a.example")], b"");
    assert_eq!(
        (refused.status, refused.header("access-control-allow-origin")),
        (403, Some("https://a.example"))
    );
    for target in ["/site", "/site/missing", "/site/a?unknown"] {
        assert_eq!(ann.call("GET", target, &[], b"").header("vary"), Some("Origin"), "{target}");
    }
}

#[test]
fn public_read_opens_a_bucket_and_applies_to_objects_only_there() {
    let (_cluster, gateway, ann) = start_with_bucket("site");
    let anonymous = Client::new(&gateway, "site", None);
    let set = |target, acl| ann.call("PUT", target, &[("x-amz-acl", acl)], b"").status;
    assert_eq!([set("/site/a", "public-read"), ann.get("a").0], [501, 404]);
    assert_eq!(
        [set("/site?acl", "public-read"), set("/site/a", "public-read"), anonymous.get("a").0],
        [200; 3]
    );
    assert_eq!([set("/site/a?acl", "private"), anonymous.get("a").0], [200, 403]);
    assert_eq!([set("/site/a?acl", "public-read"), anonymous.get("a").0], [200; 2]);
    assert_eq!([set("/site?acl", "private"), anonymous.get("a").0], [200, 403]);
    assert_eq!((set("/open", "public-read"), anonymous.code("GET", "/open")), (200, "200".into()));
}

#[test]
fn mistyped_settings_are_rejected_but_stored_ones_load_with_a_warning() {
    let (cluster, _gateway, ann) = start_with_bucket("team");
    let policy = serde_json::json!({ "Statement": super::policies::statement("Deny", "Ann", "s3:*", "/*") })
        .to_string();
    let rules = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Expiration><Days>9</Days></Expiration></Rule>\
        </LifecycleConfiguration>";
    let put = |target, text: &str| ann.call("PUT", target, &[], text.as_bytes()).text();
    assert_contains_all(&put("/team?policy", &policy), &["MalformedPolicy", "Principal"]);
    for filter in ["", "<Filter>tmp/</Filter>", "<Filter><And/></Filter>"] {
        let rules = rules.replace("<Rule>", &format!("<Rule>{filter}"));
        assert_contains_all(&put("/team?lifecycle", &rules), &["MalformedXML", "Filter"]);
    }
    let stored_setting =
        |text: &str| serde_json::json!({ "text": text, "bucket": "team", "owner": "ann", "groups": [] });
    let stored = serde_json::json!({ "policy": stored_setting(&policy), "lifecycle": stored_setting(rules) });
    cluster.put(&settings_file(&cluster, "team"), stored.to_string().as_bytes());
    let other = cluster.gateway("other");
    until("both are reported", || {
        ["unknown user", "Filter is missing"].iter().all(|warning| other.log().contains(warning))
    });
    assert_eq!(ann.call("PUT", "/team?cors", &[], CORS.as_bytes()).status, 200);
    assert!(ann.call("PUT", "/team/a", &[], b"").header("x-amz-expiration").is_some());
}

#[test]
fn rule_that_expires_nothing_needs_no_filter() {
    let (_cluster, _gateway, ann) = start_with_bucket("team");
    let put = |actions: &str| {
        let rule = format!("<Rule><Status>Enabled</Status>{actions}</Rule>");
        let rules = format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>");
        ann.call("PUT", "/team?lifecycle", &[], rules.as_bytes()).code()
    };
    let abort = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>3</DaysAfterInitiation>\
        </AbortIncompleteMultipartUpload>";
    assert_eq!(put(&format!("{abort}<Expiration><Days>9</Days></Expiration>")), "400 MalformedXML");
    assert_eq!(put(abort), "200");
    assert!(ann.call("POST", "/team/a?uploads", &[], b"").header("x-amz-abort-date").is_some());
}

#[test]
fn deny_can_precede_the_first_key_of_its_user() {
    use super::policies::{set_policy, statement};
    let (cluster, gateway, ann) = start_with_bucket("team");
    ann.put_all(&["draft", "final"]);
    set_policy(
        &ann,
        &[statement("Allow", "*", "s3:GetObject", "/*"), statement("Deny", "bob", "s3:GetObject", "/draft")],
    );
    gateway.await_log(r#"unknown users ["bob"]"#);
    let bob = Client::new(&gateway, "team", Some(&key(&cluster, "bob")));
    assert_eq!([bob.get("draft").0, bob.get("final").0], [403, 200]);
}

#[test]
fn tags_of_a_new_bucket_and_the_minimum_object_size_are_read_back() {
    let (_cluster, _gateway, ann) = start_with_bucket("site");
    let create = |key: &str| {
        let tags = format!("<Tags><Tag><Key>{key}</Key><Value>a&amp;b</Value></Tag></Tags>");
        ann.call(
            "PUT",
            "/new",
            &[],
            format!("<CreateBucketConfiguration>{tags}</CreateBucketConfiguration>").as_bytes(),
        )
        .code()
    };
    assert_eq!([create(""), create("team")], ["400 InvalidTag", "200"]);
    assert_contains(&ann.call("GET", "/new?tagging", &[], b"").text(), "<Key>team</Key><Value>a&amp;b<");
    let header = "x-amz-transition-default-minimum-object-size";
    let put =
        |size| ann.call("PUT", "/new?lifecycle", &[(header, size)], super::operations::LIFECYCLE.as_bytes());
    for size in ["varies_by_storage_class", "all_storage_classes_128K"] {
        assert_eq!(put(size).header(header), Some(size));
        assert_eq!(ann.call("GET", "/new?lifecycle", &[], b"").header(header), Some(size));
    }
    assert_eq!(put("other").code(), "400 InvalidArgument");
}
