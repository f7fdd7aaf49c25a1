//! A body takes effect whole or not at all, and within its limits, whatever its framing.

use super::*;

const KIB: usize = 1024;
const DELETE: &str = "<Delete><Object><Key>kept</Key></Object></Delete>";

/// Stores the object `kept` and begins an upload for it. Returns the upload's id and the target of its first
/// part.
fn prepare(client: &Client) -> (String, String) {
    client.put_all(&["kept"]);
    let upload = client.begin_upload("kept", &[]);
    let part = format!("/logs/kept?partNumber=1&uploadId={upload}");
    (upload, part)
}

fn assert_unchanged(client: &Client, upload: &str) {
    assert_eq!(client.get("kept"), (200, b"kept".to_vec()));
    let parts = client.call("GET", &format!("/logs/kept?uploadId={upload}"), &[], b"");
    assert!(parts.status == 200 && !parts.text().contains("<Part>"), "{parts:?}");
}

#[test]
fn objects_and_parts_are_stored_as_they_were_sent() {
    let large = random_bytes(5, 1100 * KIB);
    with_each_framing("logs", |_, client| {
        for bytes in [&large[..0], &large[..7], &large] {
            let put = client.call("PUT", "/logs/a", &[("x-amz-meta-colour", "red")], bytes);
            assert_eq!(put.status, 200, "{put:?}");
            let get = client.call("GET", "/logs/a", &[], b"");
            assert!(get.body == bytes, "{} bytes", bytes.len());
            assert_eq!(
                ["x-amz-meta-colour", "content-encoding"].map(|name| get.header(name)),
                [Some("red"), None]
            );
        }
        let upload = client.begin_upload("a", &[]);
        let etag = client.upload_part("a", &upload, 1, &large[..70 * KIB]);
        assert_eq!(client.complete("a", &upload, &[&etag], &[]).code(), "200");
        assert!(client.get("a").1 == large[..70 * KIB]);
    });
}

#[test]
fn request_that_is_cut_off_has_no_effect() {
    let data = random_bytes(1, 70 * KIB);
    with_each_framing("logs", |_, client| {
        let (upload, part) = prepare(client);
        for (method, target, body) in [
            ("PUT", "/logs/kept", &*data),
            ("PUT", &part, &data),
            ("POST", "/logs?delete", DELETE.as_bytes()),
        ] {
            let request = client.frame(method, target, &[], body, body.len());
            let bytes = request.bytes();
            for length in [request.head("").len(), bytes.len() - body.len() / 2, bytes.len() - 3] {
                let response = client.transmit(&bytes[..length]).cut();
                assert!(!response.starts_with("HTTP/1.1 2"), "{target} cut at {length}: {response}");
            }
        }
        assert_unchanged(client, &upload);
    });
}

/// A file that changes during its upload has valid chunks and checksums. Only the length shows the damage.
#[test]
fn chunks_must_have_the_declared_length_and_their_end() {
    with_each_framing("logs", |_, client| {
        if !client.wire.has_chunks() {
            return;
        }
        let (upload, part) = prepare(client);
        let body = DELETE.as_bytes();
        for (method, target) in [("PUT", "/logs/kept"), ("PUT", &part), ("POST", "/logs?delete")] {
            let send = |request: framings::Request| Reply::read(client.transmit(&request.bytes())).code();
            for declared in [body.len() - 1, body.len() + 1, 4_000_000] {
                let code = send(client.frame(method, target, &[], body, declared));
                assert_eq!(code, "400 IncompleteBody", "{target} with {declared} bytes");
            }
            let mut request = client.frame(method, target, &[], body, body.len());
            let end =
                request.body.windows(body.len()).position(|bytes| bytes == body).unwrap() + body.len() + 2;
            request.body.truncate(end);
            request.length = request.length.and(Some(end));
            assert_eq!(send(request), "400 IncompleteBody", "{target} without the last chunk");
        }
        assert_unchanged(client, &upload);
    });
}

#[test]
fn body_that_is_altered_in_transit_is_rejected_if_it_has_a_hash() {
    with_each_framing("logs", |_, client| {
        let code = match client.wire.framing {
            Framing::Presigned | Framing::Form => return,
            Framing::Hashed => "400 XAmzContentSHA256Mismatch",
            Framing::SignedChunks | Framing::SignedTrailer => "403 SignatureDoesNotMatch",
            Framing::UnsignedTrailer => "400 BadDigest",
        };
        let (upload, part) = prepare(client);
        for (method, target) in [("PUT", "/logs/kept"), ("PUT", &part), ("POST", "/logs?delete")] {
            let body = format!("{DELETE}\t");
            let mut request = client.frame(method, target, &[], body.as_bytes(), body.len());
            *request.body.iter_mut().find(|byte| **byte == b'\t').unwrap() = b' ';
            assert_eq!(Reply::read(client.transmit(&request.bytes())).code(), code, "{target}");
        }
        assert_unchanged(client, &upload);
    });
}

#[test]
fn declared_size_above_a_limit_is_rejected_before_the_body() {
    with_each_framing("logs", |_, client| {
        let (_, part) = prepare(client);
        for (method, target, limit, code) in [
            ("PUT", "/logs/kept", 5 << 30, "400 EntityTooLarge"),
            ("PUT", &part, 5 << 30, "400 EntityTooLarge"),
            ("PUT", "/logs/folder/", 0, "400 InvalidArgument"),
            ("POST", "/logs?delete", 8 << 20, "400 MaxMessageLengthExceeded"),
            ("PUT", "/logs?policy", 20 * KIB, "400 MalformedPolicy"),
        ] {
            // The second size also exceeds the limit on unfinished uploads.
            for length in [limit + 1, 1 << 50] {
                let is_form = client.wire.framing == Framing::Form && target.ends_with('/');
                let code = if is_form && length > 5 << 30 { "400 EntityTooLarge" } else { code };
                assert_eq!(client.announce(method, target, length), code, "{target} with {length} bytes");
            }
            if limit > 0 && client.wire.framing != Framing::Form {
                assert_eq!(client.announce(method, target, limit), "100", "{target}");
            }
        }
    });
}

/// Such a client reads the response only after it has sent everything.
#[test]
fn client_without_expect_gets_the_reason_for_a_large_rejected_body() {
    let filler = vec![0; 40 << 20];
    with_each_framing("logs", |cluster, client| {
        if client.wire.framing != Framing::Presigned {
            return;
        }
        cluster.cairn(&["quota", "set", "/logs", "--bytes", "100KiB"]).ok();
        assert_eq!(client.call("PUT", "/logs/a", &[], &filler).code(), "403 QuotaExceeded");
    });
}

/// It would have to be buffered whole.
#[test]
fn oversized_signed_chunk_is_rejected_at_its_header() {
    let (_cluster, _gateway, mut client) = start_with_bucket("logs");
    client.wire.framing = Framing::SignedChunks;
    let mut request = client.frame("PUT", "/logs/a", &[], b"", 80_000_000);
    request.body = format!("4c4b400;chunk-signature={}\r\nabc", "0".repeat(64)).into();
    request.length = Some(90_000_000);
    assert_eq!(Reply::read(client.transmit(&request.bytes())).code(), "400 EntityTooLarge");
}
