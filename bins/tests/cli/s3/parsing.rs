//! Valid requests that the HTTP and XML libraries reject or misread by default.

use super::*;

#[test]
fn cdata_and_references_are_read_correctly_in_every_xml_body() {
    with_each_framing("site", |_, ann| {
        for key in ["log", "log.old"] {
            assert_eq!(ann.put(key, "", b"x").0, 200);
        }
        let delete = |prolog: &str| {
            let body = format!("{prolog}<Delete><Object><Key>log<![CDATA[.old]]></Key></Object></Delete>");
            ann.call("POST", "/site?delete", &[], body.as_bytes())
        };
        assert_eq!(delete("<!DOCTYPE Delete>").code(), "400 MalformedXML");
        assert_eq!(delete("").status, 200);
        assert_eq!((ann.get("log").0, ann.get("log.old").0), (200, 404));

        let tags = "<Tagging><TagSet><Tag><Key>a<![CDATA[b]]></Key><Value>c<!-- -->&#100;</Value></Tag></TagSet></Tagging>";
        assert_eq!(ann.call("PUT", "/site/log?tagging", &[], tags.as_bytes()).status, 200);
        assert_contains(
            &ann.call("GET", "/site/log?tagging", &[], b"").text(),
            "<Key>ab</Key><Value>cd</Value>",
        );

        let upload = ann.begin_upload("parts", &[]);
        let etag = ann.upload_part("parts", &upload, 12, b"part");
        let parts = format!(
            "<CompleteMultipartUpload><Part><PartNumber>1<![CDATA[2]]></PartNumber><ETag><![CDATA[{etag}]]></ETag></Part>\
         </CompleteMultipartUpload>"
        );
        ann.call("POST", &format!("/site/parts?uploadId={upload}"), &[], parts.as_bytes());
        assert_eq!(ann.get("parts"), (200, b"part".to_vec()));
    });
}

#[test]
fn expires_is_stored_and_returned_in_any_form() {
    let (_cluster, _gateway, ann) = start_with_bucket("site");
    let expires =
        |method, target: &str| ann.call(method, target, &[], b"").header("expires").map(str::to_owned);
    for value in
        ["0", "Tue, 1 Jan 2030 00:00:00 GMT", "Tue, 01 Jan 2030 00:00:00 GMT", "2030-01-01T00:00:00Z"]
    {
        assert_eq!(ann.call("PUT", "/site/a", &[("expires", value)], b"x").status, 200, "{value}");
        assert_eq!(ann.call("PUT", "/site/copy", &[("x-amz-copy-source", "/site/a")], b"").status, 200);
        assert_eq!(expires("GET", "/site/a").as_deref(), Some(value));
        assert_eq!(expires("HEAD", "/site/copy").as_deref(), Some(value));
        assert_eq!(expires("GET", "/site/a?response-expires=-1").as_deref(), Some("-1"));
    }
    let upload = ann.begin_upload("parts", &[("expires", "0")]);
    let etag = ann.upload_part("parts", &upload, 1, b"part");
    ann.complete("parts", &upload, &[&etag], &[]);
    assert_eq!(expires("HEAD", "/site/parts").as_deref(), Some("0"));
}

#[test]
fn metadata_is_limited_by_its_size_and_not_by_the_number_of_headers() {
    let (_cluster, _gateway, ann) = start_with_bucket("site");
    let put = |count: usize| {
        let names: Vec<String> = (0..count).map(|number| format!("x-amz-meta-k{number}")).collect();
        let headers: Vec<_> = names.iter().map(|name| (name.as_str(), "v")).collect();
        ann.call("PUT", "/site/a", &headers, b"x")
    };
    assert_eq!(put(400).status, 200);
    assert_eq!(ann.call("HEAD", "/site/a", &[], b"").head.matches("x-amz-meta-").count(), 400);
    assert_eq!(put(1000).code(), "400 MetadataTooLarge");
}

#[test]
fn oddities_that_earlier_releases_accepted_are_still_served() {
    let (_cluster, _gateway, ann) = start_with_bucket("site");
    assert_eq!(super::forms::post_now(&ann, &[("key", "posted"), ("x-ignore-a\\", "b\\")]).code(), "204");
    assert_eq!(ann.put("put", "x-amz-checksum-later: AAAA\r\n", b"text").0, 200);
    assert_contains(&ann.call("GET", "/site?abac=1", &[], b"").text(), "<Key>posted</Key>");
    assert_eq!(ann.call("GET", "/site/put?annotation=1", &[], b"").text(), "text");
    assert_eq!(ann.code("GET", "/site?abac"), "501 NotImplemented");
}
