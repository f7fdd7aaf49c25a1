//! Browser form uploads and chunked request bodies, signed as the SDKs sign them.

use std::ops::Range;

use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{DateTime, TimeDelta, Utc};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use super::*;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn hmac(key: &[u8], text: &[u8]) -> Vec<u8> {
    Hmac::<Sha256>::new_from_slice(key).unwrap().chain_update(text).finalize().into_bytes().to_vec()
}

fn scope(date: &str) -> String {
    format!("{}/us-east-1/s3/aws4_request", &date[..8])
}

fn signature(key: &Credentials, date: &str, text: &str) -> String {
    let secret = format!("AWS4{}", key.secret()).into_bytes();
    let key = scope(date).split('/').fold(secret, |key, part| hmac(&key, part.as_bytes()));
    hex(&hmac(&key, text.as_bytes()))
}

fn amz_date(time: DateTime<Utc>) -> String {
    time.format("%Y%m%dT%H%M%SZ").to_string()
}

/// Builds the signed head of a chunked PUT. `content_sha256` is the `x-amz-content-sha256` value, and `unsigned_headers` holds
/// unsigned headers.
fn chunked_put_head(
    gateway: &Daemon,
    key: &Credentials,
    path: &str,
    content_sha256: &str,
    unsigned_headers: &str,
) -> String {
    let (host, date) = (gateway.address(), amz_date(Utc::now()));
    let signed = "host;x-amz-content-sha256;x-amz-date";
    let headers = format!("host:{host}\nx-amz-content-sha256:{content_sha256}\nx-amz-date:{date}\n");
    let canonical = Sha256::digest(format!("PUT\n{path}\n\n{headers}\n{signed}\n{content_sha256}"));
    let text = format!("AWS4-HMAC-SHA256\n{date}\n{}\n{}", scope(&date), hex(&canonical));
    let (credential, signature) = (format!("{}/{}", key.key(), scope(&date)), signature(key, &date, &text));
    format!(
        "PUT {path} HTTP/1.1\r\nConnection: close\r\n{}{unsigned_headers}Authorization: AWS4-HMAC-SHA256 Credential={credential}, \
         SignedHeaders={signed}, Signature={signature}\r\n\r\n",
        headers.replace('\n', "\r\n")
    )
}

/// Posts a form with these fields and a file named `cat.jpg`. The policy allows any field values and a file
/// of 1 to 9 bytes.
fn post(client: &Client, validity: Range<DateTime<Utc>>, fields: &[(&str, &str)], file: &str) -> Reply {
    let date = amz_date(validity.start);
    let expiration = validity.end.format("%Y-%m-%dT%H:%M:%SZ");
    let bucket = client.bucket.name();
    let credential = format!("{}/{}", client.key.as_ref().map_or("", Credentials::key), scope(&date));
    let conditions: String =
        fields.iter().map(|(name, _)| format!(r#"["starts-with","${name}",""],"#)).collect();
    let policy = BASE64_STANDARD.encode(
        format!(
            r#"{{"expiration":"{expiration}","conditions":[{{"bucket":"{bucket}"}},{conditions}
                {{"x-amz-algorithm":"AWS4-HMAC-SHA256"}},{{"x-amz-credential":"{credential}"}},
                {{"x-amz-date":"{date}"}},["content-length-range",1,9]]}}"#
        )
        .as_bytes(),
    );
    let policy_signature = client.key.as_ref().map(|key| signature(key, &date, &policy));
    let mut fields = fields.to_vec();
    if let Some(policy_signature) = &policy_signature {
        fields.extend([
            ("x-amz-algorithm", "AWS4-HMAC-SHA256"),
            ("x-amz-credential", &*credential),
            ("x-amz-date", &*date),
            ("x-amz-signature", policy_signature),
            ("policy", &*policy),
        ]);
    }
    let part = |name: &str| format!("--xYz\r\nContent-Disposition: form-data; name=\"{name}\"");
    let mut form: String =
        fields.iter().map(|(name, value)| format!("{}\r\n\r\n{value}\r\n", part(name))).collect();
    form += &format!("{}; filename=\"cat.jpg\"\r\n\r\n{file}\r\n--xYz--\r\n", part("file"));
    let content_type = ("content-type", "multipart/form-data; boundary=xYz");
    let browser = Client { address: client.address.clone(), bucket: client.bucket.clone(), key: None };
    browser.call("POST", &format!("/{bucket}"), &[content_type], form.as_bytes())
}

/// Posts a form whose policy is currently valid.
pub(super) fn post_now(client: &Client, fields: &[(&str, &str)]) -> Reply {
    post(client, Utc::now()..Utc::now() + TimeDelta::hours(1), fields, "a cat")
}

#[test]
fn form_upload_is_accepted_only_within_its_policy() {
    let (_cluster, _gateway, album) = start_with_bucket("album");
    let post =
        |signed_at, ends_at, file: &str| post(&album, signed_at..ends_at, &[("key", "in/${filename}")], file);
    let (now, hours) = (Utc::now(), TimeDelta::hours(5));
    let reply = post(now - hours, now + hours, "a cat");
    assert_eq!(reply.status, 204, "{reply:?}");
    assert_eq!(album.get("in/cat.jpg"), (200, b"a cat".to_vec()));
    assert_eq!(post(now - hours, now - TimeDelta::hours(1), "late").status, 403);
    assert_eq!(post(now, now + hours, "more than nine").status, 400);
    // These fields are not valid HTTP headers, so the object could never be read.
    for field in [("content-type", "a\nb"), ("x-amz-meta-a b", "c")] {
        assert_eq!(post_now(&album, &[("key", "in/cat.jpg"), field]).code(), "400 InvalidArgument");
    }
    assert_eq!(album.get("in/cat.jpg"), (200, b"a cat".to_vec()));
}

#[test]
fn chunked_upload_is_streamed_and_its_trailer_verified() {
    let (_cluster, gateway, ann) = start();
    let client = new_bucket(&gateway, "chunks", &ann);
    let bytes = random_bytes(5, 3_000_000);
    let put = |crc: u32| {
        let trailer =
            format!("0\r\nx-amz-checksum-crc32:{}\r\n\r\n", BASE64_STANDARD.encode(crc.to_be_bytes()));
        let body =
            [format!("{:x}\r\n", bytes.len()).as_bytes(), &bytes, b"\r\n", trailer.as_bytes()].concat();
        let unsigned_headers = format!(
            "Content-Length: {}\r\nx-amz-decoded-content-length: {}\r\nx-amz-trailer: x-amz-checksum-crc32\r\n\
             x-amz-sdk-checksum-algorithm: CRC32\r\n",
            body.len(),
            bytes.len()
        );
        let head = chunked_put_head(
            &gateway,
            &ann,
            "/chunks/one",
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
            &unsigned_headers,
        );
        early_status(connect(gateway.address(), &[head.as_bytes(), &body].concat()))
    };
    // The checksum in the trailer is verified.
    assert_eq!((put(7), client.get("one").0), ("HTTP/1.1 400".into(), 404));
    assert_eq!(put(crc32fast::hash(&bytes)), "HTTP/1.1 200");
    assert!(client.get("one") == (200, bytes.clone()));

    // An oversized signed chunk is rejected, because it would have to be buffered whole.
    let unsigned_headers = "Content-Length: 90000000\r\nx-amz-decoded-content-length: 80000000\r\n";
    let head = chunked_put_head(
        &gateway,
        &ann,
        "/chunks/two",
        "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
        unsigned_headers,
    );
    let chunk = format!("{head}4c4b400;chunk-signature={}\r\nabc", "0".repeat(64));
    assert_eq!(early_status(connect(gateway.address(), chunk.as_bytes())), "HTTP/1.1 400");

    // HTTP/2 is not offered, because a client could make the gateway hold responses indefinitely.
    let http2_preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let mut response = Vec::new();
    let mut stream = connect(gateway.address(), http2_preface);
    let _ = Read::take(&mut stream, 9).read_to_end(&mut response);
    assert!(response.is_empty() || response.starts_with(b"HTTP/1"), "{response:?}");
}
