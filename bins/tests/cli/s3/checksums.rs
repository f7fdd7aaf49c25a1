//! Every checksum that a client supplies is verified.

use super::*;

/// The checksum of `hello`, and a wrong one.
const CRC32: [&str; 2] = ["NhCmhg==", "AAAAAQ=="];
const SHA1: [&str; 2] = ["qvTGHdzF6KLavt4PO0gs2a6pQ00=", "AAAAAAAAAAAAAAAAAAAAAAAAAAA="];
/// The SHA-1 of the SHA-1 of `hello`.
const COMPOSITE_SHA1: &str = "a0+JpU4tJ+zX6NoFtKuP2dHYsRk=";

#[test]
#[ignore = "slow"]
fn an_upload_is_completed_only_with_the_checksums_of_its_bytes() {
    // The framings take turns with the cases, because all combinations would take minutes.
    let turns = std::sync::atomic::AtomicUsize::new(0);
    with_each_framing("sums", |_, client| {
        let algorithm = |name| ("x-amz-checksum-algorithm", name);
        let full = ("x-amz-checksum-type", "FULL_OBJECT");
        let composite = ("x-amz-checksum-type", "COMPOSITE");
        let crc32 = |checksum| ("x-amz-checksum-crc32", checksum);
        let sha1 = |checksum| ("x-amz-checksum-sha1", checksum);
        let with_part_count = format!("{COMPOSITE_SHA1}-1");
        let cases = [
            (&[][..], crc32(CRC32[0]), crc32(CRC32[1])),
            (&[], sha1(&*with_part_count), sha1(SHA1[1])),
            (&[algorithm("CRC32"), full], crc32(CRC32[0]), sha1(SHA1[1])),
            (&[algorithm("CRC32"), full], full, composite),
            (&[algorithm("SHA1")], sha1(COMPOSITE_SHA1), sha1(SHA1[0])),
        ];
        let turn = turns.fetch_add(1, std::sync::atomic::Ordering::Relaxed) % cases.len();
        for &(initial_headers, right, wrong) in &cases[turn..=turn] {
            client.put("k", "", b"old");
            let upload = client.begin_upload("k", initial_headers);
            client.upload_part("k", &upload, 1, b"hello");
            let complete = |[crc32, sha1]: [&str; 2], object_header| {
                let checksums =
                    format!("<ChecksumCRC32>{crc32}</ChecksumCRC32><ChecksumSHA1>{sha1}</ChecksumSHA1>");
                let body = format!(
                    "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>{checksums}</Part></CompleteMultipartUpload>"
                );
                client
                    .call("POST", &format!("/sums/k?uploadId={upload}"), &[object_header], body.as_bytes())
                    .code()
            };
            assert_eq!(complete([CRC32[1], SHA1[0]], right), "400 InvalidPart", "{initial_headers:?}");
            assert_eq!(complete([CRC32[0], SHA1[1]], right), "400 InvalidPart", "{initial_headers:?}");
            assert_eq!(
                complete([CRC32[0], SHA1[0]], wrong),
                "400 BadDigest",
                "{initial_headers:?} {wrong:?}"
            );
            let unsupported = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>\
                <ChecksumSHA512>AAAA</ChecksumSHA512></Part></CompleteMultipartUpload>";
            let reply =
                client.call("POST", &format!("/sums/k?uploadId={upload}"), &[], unsupported.as_bytes());
            assert_eq!(reply.code(), "400 MalformedXML");
            assert_eq!(client.get("k").1, b"old");
            assert_eq!(complete([CRC32[0], SHA1[0]], right), "200", "{initial_headers:?} {right:?}");
            assert_eq!(client.get("k").1, b"hello");
        }
        for (impossible, code) in [("SHA1", "400 InvalidRequest"), ("CRC7", "400 InvalidArgument")] {
            assert_eq!(
                client.call("POST", "/sums/k?uploads", &[algorithm(impossible), full], b"").code(),
                code
            );
        }
    });
}

#[test]
fn checksums_apply_to_presigned_urls_and_copies() {
    let (_cluster, _gateway, client) = start_with_bucket("sums");
    let presigned_put = |checksum: &str| {
        client.call("PUT", &format!("/sums/k?x-amz-checksum-crc32={checksum}"), &[], b"hello")
    };
    assert_eq!(presigned_put(CRC32[1]).code(), "400 BadDigest");
    // The first is the checksum of an empty body, as in URLs that were presigned before the body was known.
    assert_eq!([presigned_put("AAAAAA==").status, presigned_put(CRC32[0]).status], [200; 2]);

    let copy = [("x-amz-copy-source", "/sums/k"), ("x-amz-checksum-algorithm", "SHA1")];
    assert!(client.call("PUT", "/sums/copy", &copy, b"").text().contains(SHA1[0]));
    assert_eq!(client.call("HEAD", "/sums/copy", &[], b"").header("x-amz-checksum-sha1"), Some(SHA1[0]));
}

#[test]
fn every_kind_of_body_is_verified() {
    with_each_framing("sums", |_, client| {
        let put = client.call("PUT", "/sums/k", &[("x-amz-checksum-sha1", SHA1[0])], b"hello");
        assert_eq!(put.status, 200, "{put:?}");
        assert_eq!(client.call("HEAD", "/sums/k", &[], b"").header("x-amz-checksum-sha1"), Some(SHA1[0]));
        let part = format!("/sums/k?partNumber=1&uploadId={}", client.begin_upload("k", &[]));
        let zeros = "0".repeat(64);
        for (header, code) in [
            (("content-md5", "AAAAAAAAAAAAAAAAAAAAAA=="), "400 BadDigest"),
            (("x-amz-checksum-crc32", CRC32[0]), "400 BadDigest"),
            (("x-amz-content-sha256", &*zeros), "400 XAmzContentSHA256Mismatch"),
        ] {
            for (method, target, body) in [
                ("POST", "/sums?delete", "<Delete><Object><Key>k</Key></Object></Delete>"),
                ("PUT", "/sums/k?tagging", "<Tagging><TagSet></TagSet></Tagging>"),
                ("PUT", "/sums?policy", "{}"),
                ("PUT", "/other", "<CreateBucketConfiguration/>"),
                ("PUT", "/sums/k", "jello"),
                ("PUT", &part, "jello"),
            ] {
                assert_eq!(client.call(method, target, &[header], body.as_bytes()).code(), code, "{target}");
            }
        }
        assert_eq!(client.get("k").1, b"hello");
    });
}
