//! Responses conform to S3 and RFC 9110.

use super::*;

#[test]
fn an_object_that_is_replaced_while_it_is_read_is_the_old_or_the_new_one() {
    let (cluster, gateway, ann) = start();
    let client = bucket_of_ann(&cluster, &gateway, "live", &ann);
    client.put("latest.json", "", &[0; 500]);
    let is_finished = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writers = (1..4_u8).map(|number| {
            let client = &client;
            let is_finished = &is_finished;
            scope.spawn(move || {
                while !is_finished.load(Ordering::Relaxed) {
                    assert_eq!(client.put("latest.json", "", &[number; 500]).0, 200);
                }
            })
        });
        let writers: Vec<_> = writers.collect();
        let reads = (0..150).map(|_| client.get("latest.json"));
        let torn_reads = reads.filter(|(status, body)| *status != 200 || *body != [body[0]; 500]).count();
        is_finished.store(true, Ordering::Relaxed);
        writers.into_iter().for_each(|writer| writer.join().unwrap());
        assert_eq!(torn_reads, 0, "of 150 reads");
    });
}

#[test]
fn range_and_part_requests_return_the_requested_bytes() {
    let (_cluster, gateway, ann) = start();
    let client = new_bucket(&gateway, "ranges", &ann);
    let old = client.send_signed(client.bucket.put_object(Some(&ann), "k"), &[], b"0123456789");
    let etag = old.header("etag").unwrap();
    let get = |headers: &[(&str, &str)]| -> Reply {
        client.send_signed(client.bucket.get_object(Some(&ann), "k"), headers, b"")
    };
    let range = |range: &str| {
        let signed = get(&[("range", range)]);
        // Browsers add a `Range` header to a presigned URL whose signature does not cover it.
        let presigned = client.bucket.get_object(Some(&ann), "k");
        let unsigned = client.send_unsigned(&presigned, &format!("Range: {range}\r\n"), b"");
        assert_eq!((signed.status, &signed.body), (unsigned.status, &unsigned.body), "{range}");
        (signed.status, signed.text())
    };
    assert_eq!(range("bytes=2-4"), (206, "234".into()));
    for unsupported in ["bytes=0-1,4-5", "lines=0-1", "bytes=5-3", "nonsense"] {
        assert_eq!(range(unsupported), (200, "0123456789".into()), "{unsupported}");
    }
    let beyond = get(&[("range", "bytes=10-")]);
    assert_eq!((beyond.status, beyond.header("content-range")), (416, Some("bytes */10")));
    // A resumed download gets the rest of the same object, or all of its replacement.
    assert_eq!(get(&[("range", "bytes=7-"), ("if-range", etag)]).text(), "789");
    client.put("k", "", b"abcdefghij");
    let new = get(&[("range", "bytes=7-"), ("if-range", etag)]);
    assert_eq!((new.status, new.text()), (200, "abcdefghij".into()));
    // A 304 response identifies the version that the client already has.
    let not_modified = get(&[("if-none-match", new.header("etag").unwrap())]);
    assert_eq!((not_modified.status, not_modified.header("etag")), (304, new.header("etag")));
    assert_eq!(
        (not_modified.body.len(), not_modified.header("last-modified")),
        (0, new.header("last-modified"))
    );

    let parts = [random_bytes(1, 5 << 20), b"the end".to_vec()];
    let upload = client.begin_upload("parts", &[]);
    let etags =
        [1, 2].map(|number| client.upload_part("parts", &upload, number, &parts[usize::from(number) - 1]));
    client.complete("parts", &upload, &[&etags[0], &etags[1]], &[]);
    let part = |number: &str| {
        let mut action = client.bucket.get_object(Some(&ann), "parts");
        action.query_mut().insert("partNumber", number.to_owned());
        client.send_signed(action, &[], b"")
    };
    let last = part("2");
    assert_eq!((last.status, &*last.body), (206, &b"the end"[..]));
    assert_eq!(last.header("x-amz-mp-parts-count"), Some("2"));
    assert_eq!(last.header("content-range"), Some("bytes 5242880-5242886/5242887"));
    assert!(part("1").body == parts[0]);
    assert_eq!((part("3").status, part("0").status), (416, 400));
}

#[test]
fn object_attributes_and_acls_match_s3() {
    let (_cluster, _gateway, client) = start_with_bucket("told");
    let upload = client.begin_upload("k", &[("x-amz-tagging", "a=b&c=d")]);
    let etags = [(1, random_bytes(1, 5 << 20)), (2, random_bytes(2, 7))]
        .map(|(number, bytes)| client.upload_part("k", &upload, number, &bytes));
    client.complete("k", &upload, &[&etags[0], &etags[1]], &[]);
    let head = client.call("HEAD", "/told/k", &[], b"");
    assert_eq!(head.header("x-amz-tagging-count"), Some("2"));
    let headers = [("x-amz-object-attributes", "ETag,ObjectParts"), ("x-amz-part-number-marker", "1")];
    let attributes = client.call("GET", "/told/k?attributes", &headers, b"").text();
    assert!(
        attributes.contains(&format!("<ETag>{}<", head.header("etag").unwrap().trim_matches('"'))),
        "{attributes}"
    );
    assert!(
        attributes.contains("<Size>7</Size>") && attributes.matches("<Part>").count() == 1,
        "{attributes}"
    );
    assert!(!client.call("GET", "/told?delimiter=", &[], b"").text().contains("Delimiter"));
    assert_eq!(client.call("PUT", "/a.-b", &[], b"").code(), "400 InvalidBucketName");

    // The ACL shows whether other users can read the object.
    client.call("PUT", "/open", &[("x-amz-acl", "authenticated-read")], b"");
    client.call("PUT", "/open/plain", &[], b"");
    client.call("PUT", "/open/private", &[("x-amz-acl", "private")], b"");
    let is_open =
        |path| client.call("GET", &format!("{path}?acl"), &[], b"").text().contains("AuthenticatedUsers");
    assert_eq!(["/open", "/open/plain"].map(is_open), [true; 2]);
    assert_eq!(["/open/private", "/told", "/told/k"].map(is_open), [false; 3]);
}

#[test]
fn buckets_are_listed_by_prefix_and_page() {
    let (_cluster, gateway, ann) = start();
    for bucket in ["apples", "pears", "plums"] {
        new_bucket(&gateway, bucket, &ann);
    }
    // Use a host name that is not a bucket, so that the request names no bucket at all.
    let port = gateway.address().rsplit_once(':').unwrap().1;
    let client = Client::with_endpoint(
        &gateway,
        &format!("http://localhost:{port}"),
        UrlStyle::VirtualHost,
        "s3",
        Some(&ann),
    );
    let list = |query: &[(&'static str, &str)]| {
        let mut action = client.bucket.list_objects_v2(Some(&ann));
        action.query_mut().remove("list-type");
        query.iter().for_each(|(name, value)| action.query_mut().insert(*name, (*value).to_owned()));
        let text = client.send_signed(action, &[], b"").text();
        let values_of = |tag: &str| -> Vec<String> {
            text.split(tag).skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()).collect()
        };
        (values_of("<Name>"), values_of("<ContinuationToken>").into_iter().next())
    };
    assert_eq!(list(&[]), (vec!["apples".into(), "pears".into(), "plums".into()], None));
    assert_eq!(list(&[("prefix", "p")]).0, ["pears", "plums"]);
    let (first, next) = list(&[("max-buckets", "2")]);
    assert_eq!(first, ["apples", "pears"]);
    let rest = list(&[("max-buckets", "2"), ("continuation-token", &next.unwrap())]);
    assert_eq!(rest, (vec!["plums".into()], None));
}

#[test]
fn request_id_of_an_error_appears_in_the_gateway_log() {
    let (_cluster, gateway, ann) = start();
    let client = Client::new(&gateway, "missing", Some(&ann));
    let mut action = client.bucket.get_object(Some(&ann), "report");
    action.query_mut().insert("response-content-type", "text/plain");
    let reply = client.send_signed(action, &[], b"");
    let id = reply.header("x-amz-request-id").expect("a request id").to_owned();
    assert!(reply.text().contains(&format!("<RequestId>{id}</RequestId>")), "{}", reply.text());
    gateway.await_log(&id);
    let log = gateway.log();
    let line = log.lines().find(|line| line.contains(&id)).unwrap_or_else(|| panic!("{id} is not in {log}"));
    assert_contains_all(
        line,
        &["\"ann\"", "/missing/report", "response-content-type=text", "404", "NoSuchBucket"],
    );
    assert!(!log.contains("X-Amz-Signature"), "presigned URLs must not be usable from the log");
    assert!(
        client
            .send_signed(client.bucket.head_bucket(Some(&ann)), &[], b"")
            .header("x-amz-request-id")
            .is_some()
    );
}

#[test]
#[ignore = "slow"]
fn gateway_returns_503_before_clients_time_out_without_a_master() {
    let (mut cluster, gateway, ann) = start();
    let client = Client::new(&gateway, "any", Some(&ann));
    assert_eq!(client.get("thing").0, 404);
    cluster.master_daemon.kill();
    let started = Instant::now();
    let (status, text) = client.get("thing");
    assert_eq!(status, 503, "{}", String::from_utf8_lossy(&text));
    assert!(
        started.elapsed() < Duration::from_secs(45),
        "{:?}; clients give up after 60 s",
        started.elapsed()
    );
}
