//! Connection handling, conditional requests and unusual keys, as RFC 9110 and S3 specify them.

use super::*;

/// Reads the next response on a connection and returns its head.
fn next_head(connection: &mut BufReader<TcpStream>) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(connection.read_line(&mut head).unwrap() > 0, "the connection closed after {head:?}");
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    connection.read_exact(&mut body).unwrap();
    head
}

#[test]
fn connection_gets_100_continue_or_is_closed() {
    let (_cluster, _gateway, client) = start_with_bucket("site");
    let connect = || {
        let stream = TcpStream::connect(&client.address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(50))).unwrap();
        BufReader::new(stream)
    };
    let begin = |connection: &mut BufReader<TcpStream>, target: &str, length: usize, extra: &str| {
        let line = client.request_line("PUT", target, &[]);
        write!(connection.get_mut(), "{line}Content-Length: {length}\r\n{extra}\r\n").unwrap();
    };
    let expect = "Expect: 100-continue\r\n";
    for (target, length, status) in [
        ("/site/empty", 0, "200"),
        ("/site/directory/", 0, "200"),
        ("/missing/empty", 0, "404"),
        ("/missing/some", 5, "404"),
        ("/site/some?partNumber=1&uploadId=none", 5, "404"),
        ("/site/some?renameObject", 5, "501"),
    ] {
        let mut connection = connect();
        begin(&mut connection, target, length, expect);
        let head = next_head(&mut connection);
        assert!(head[9..].starts_with(status) && head.contains("connection: close"), "{target}: {head}");
    }

    // The connection stays usable across all these requests.
    let mut connection = connect();
    let body = vec![7; 3 << 20];
    for (target, extra, status) in [
        ("/site/some", expect, "200"),
        ("/missing/some", "", "404"),
        ("/site/some?partNumber=1&uploadId=none", "", "404"),
        ("/site/some", "", "200"),
    ] {
        begin(&mut connection, target, body.len(), extra);
        assert!(extra.is_empty() || next_head(&mut connection).starts_with("HTTP/1.1 100"));
        connection.get_mut().write_all(&body).unwrap();
        let head = next_head(&mut connection);
        assert!(head[9..].starts_with(status) && !head.contains("connection: close"), "{target}: {head}");
    }
    begin(&mut connection, "/missing/much", 700_000_000, "");
    assert!(next_head(&mut connection).contains("connection: close"));
}

#[test]
fn preconditions_apply_to_every_object_read_and_change() {
    let (_cluster, _gateway, client) = start_with_bucket("site");
    let put = || client.call("PUT", "/site/page", &[], b"0123456789");
    let etag = put().header("etag").unwrap().to_owned();
    let etag_list = format!("\"x\", {etag}");
    let weak = format!("W/{etag}");
    let long_ago = "Sunday, 06-Nov-94 08:49:37 GMT";
    for (method, success, when_matched) in
        [("GET", 200, 304), ("HEAD", 200, 304), ("PUT", 200, 412), ("DELETE", 204, 412)]
    {
        let body: &[u8] = if method == "PUT" { b"0123456789" } else { b"" };
        for (headers, status) in [
            (&[("if-none-match", &*etag_list)][..], when_matched),
            (&[("if-match", &*etag_list), ("if-none-match", &*weak)], when_matched),
            (&[("if-match", "\"x\", \"y\"")], 412),
            (&[("if-match", &*weak)], 412),
            (&[("if-unmodified-since", long_ago)], 412),
            (&[("if-match", &*etag_list), ("if-modified-since", "no date")], success),
        ] {
            let reply = client.call(method, "/site/page", headers, body);
            assert_eq!(reply.status, status, "{method} {headers:?}");
        }
    }
    put();
    let copy = |condition| {
        let headers = [("x-amz-copy-source", "/site/page"), (condition, &*etag_list)];
        client.call("PUT", "/site/copy", &headers, b"").status
    };
    assert_eq!(["x-amz-copy-source-if-none-match", "x-amz-copy-source-if-match"].map(copy), [412, 200]);
    assert_eq!(["if-none-match", "if-match"].map(copy), [412, 200]);
    assert_eq!(client.call("DELETE", "/site/page?tagging", &[("if-match", "\"x\"")], b"").status, 412);

    let head = client.call("HEAD", "/site/page?response-content-type=a/b", &[("range", "bytes=2-4")], b"");
    let values = ["content-length", "content-range", "content-type"].map(|name| head.header(name).unwrap());
    assert_eq!((head.status, values), (206, ["3", "bytes 2-4/10", "a/b"]));
}

#[test]
fn invalid_keys_and_headers_are_client_errors() {
    let (_cluster, _gateway, client) = start_with_bucket("site");
    let code_of =
        |method, target: &str, headers: &[(&str, &str)]| client.call(method, target, headers, b"").code();
    client.put("file", "", b"bytes");
    assert_eq!(code_of("POST", "/site/a%0Ab?uploads", &[]), "400 InvalidArgument");
    assert_eq!(code_of("PUT", "/site/file/", &[]), "400 InvalidRequest");
    assert_eq!(code_of("DELETE", "/site/file/below", &[]), "204");
    for prefix in ["\t/".to_owned(), "a/".repeat(3000)] {
        assert_eq!(code_of("GET", &format!("/site?prefix={prefix}"), &[]), "200");
    }
    for query in [
        "encoding-type=other",
        "prefix=\x01",
        "list-type=2&start-after=\x1f",
        "uploads=&delimiter=\x02",
        "uploads=&upload-id-marker=\x03",
    ] {
        assert_eq!(code_of("GET", &format!("/site?{query}"), &[]), "400 InvalidArgument", "{query}");
    }
    let long = "x".repeat(9000);
    for (method, target) in [("PUT", "/site/k"), ("PUT", "/site/k/"), ("POST", "/site/k?uploads")] {
        assert_eq!(code_of(method, target, &[("cache-control", &long)]), "400 MetadataTooLarge", "{target}");
    }

    // A copy gets exactly the requested key, with or without a trailing slash.
    let copy = |from, to: &str| code_of("PUT", to, &[("x-amz-copy-source", from)]);
    assert_eq!(copy("/site/file", "/site/marker/"), "400 InvalidArgument");
    assert_eq!(code_of("PUT", "/site/marker/", &[]), "200");
    assert_eq!([copy("/site/marker/", "/site/empty"), copy("/site/empty", "/site/again/")], ["200"; 2]);
    assert_eq!(["empty", "again/", "empty/", "again"].map(|name| client.get(name).0), [200, 200, 404, 404]);
}

#[test]
fn query_parameters_of_a_presigned_url_act_as_headers() {
    let (_cluster, _gateway, client) = start_with_bucket("links");
    assert_eq!(client.call("PUT", "/links/k?x-amz-meta-color=blue", &[], b"data").code(), "200");
    // Some SDKs list such a parameter among the signed headers, but do not send the header.
    let source = ("x-amz-copy-source", "/links/k");
    let head = client.request_line("PUT", "/links/copy?x-amz-copy-source=/links/k", &[source]);
    let head = head.replace("x-amz-copy-source: /links/k", "Content-Length: 0\r\nConnection: close\r\n");
    assert_eq!(Reply::read(client.transmit(head.as_bytes())).code(), "200");
    assert_eq!(client.call("HEAD", "/links/copy", &[], b"").header("x-amz-meta-color"), Some("blue"));
}

#[test]
fn unsigned_or_unsupported_requests_are_rejected_early() {
    let (cluster, gateway, ann) = start();
    let notes = bucket_of_ann(&cluster, &gateway, "notes", &ann);
    assert_eq!(notes.put("kept", "", b"kept").0, 200);
    // A presigned upload URL cannot be used to read through a copy.
    assert_eq!(notes.put("mine", "x-amz-copy-source: /notes/kept\r\n", b"").0, 403);
    assert_eq!(notes.get("mine").0, 404);
    assert_eq!(notes.put("kept", "x-amz-write-offset-bytes: 4\r\n", b"more").0, 501);
    assert_eq!(notes.get("kept"), (200, b"kept".to_vec()));

    let status_of = |request: &str| early_status(connect(gateway.address(), request.as_bytes()));
    let rename = "PUT /notes/kept?renameObject HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n";
    assert_eq!(status_of(rename), "HTTP/1.1 501");
    // An anonymous form is rejected once its fields have arrived, without waiting for the file.
    let field = |name: &str| format!("--x\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n");
    let head = "Host: a\r\nContent-Type: multipart/form-data; boundary=x\r\nContent-Length: 700000000";
    let form = format!("POST /notes HTTP/1.1\r\n{head}\r\n\r\n{}a\r\n{}", field("key"), field("file"));
    assert_eq!(status_of(&form), "HTTP/1.1 403");
    let delete = "POST /notes?delete HTTP/1.1\r\nHost: a\r\nContent-Length: 7000000\r\n\r\n<Delete>";
    assert_eq!(status_of(delete), "HTTP/1.1 403");

    // An object that cannot be stored is also rejected without waiting for its body.
    let eve = key(&cluster, "eve");
    let early_put_status = |key: &Credentials, name: &str, headers: &str| {
        let action = notes.bucket.put_object(Some(key), name);
        early_status(send(
            &notes.address,
            &action,
            &format!("Content-Length: 700000000\r\n{headers}"),
            b"some",
        ))
    };
    assert_eq!(early_put_status(&eve, "hers", ""), "HTTP/1.1 403");
    assert_eq!(early_put_status(&eve, "some/where/else", ""), "HTTP/1.1 403");
    assert_eq!(early_put_status(&ann, "kept", "If-None-Match: *\r\n"), "HTTP/1.1 412");
    assert_eq!(early_put_status(&ann, "kept/below", ""), "HTTP/1.1 400");
    let upload = notes.bucket.create_multipart_upload(Some(&eve), "hers");
    assert_eq!(notes.send_signed(upload, &[], b"").status, 403);
}

/// An HTTP/2 client could make the gateway hold responses indefinitely.
#[test]
fn http2_is_not_offered() {
    let (_cluster, gateway, _) = start();
    let http2_preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let mut response = Vec::new();
    let _ = connect(gateway.address(), http2_preface).take(9).read_to_end(&mut response);
    assert!(response.is_empty() || response.starts_with(b"HTTP/1"), "{response:?}");
}
