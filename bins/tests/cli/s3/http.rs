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
        let stream = TcpStream::connect(&client.at).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(50))).unwrap();
        BufReader::new(stream)
    };
    let begin = |connection: &mut BufReader<TcpStream>, target: &str, length: usize, more: &str| {
        let line = client.request_line("PUT", target, &[]);
        write!(connection.get_mut(), "{line}Content-Length: {length}\r\n{more}\r\n").unwrap();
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
    let (mut connection, body) = (connect(), vec![7; 3 << 20]);
    for (target, more, status) in [
        ("/site/some", expect, "200"),
        ("/missing/some", "", "404"),
        ("/site/some?partNumber=1&uploadId=none", "", "404"),
        ("/site/some", "", "200"),
    ] {
        begin(&mut connection, target, body.len(), more);
        assert!(more.is_empty() || next_head(&mut connection).starts_with("HTTP/1.1 100"));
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
    let (several, weak) = (format!("\"x\", {etag}"), format!("W/{etag}"));
    let long_ago = "Sunday, 06-Nov-94 08:49:37 GMT";
    for (method, done, known) in
        [("GET", 200, 304), ("HEAD", 200, 304), ("PUT", 200, 412), ("DELETE", 204, 412)]
    {
        let body: &[u8] = if method == "PUT" { b"0123456789" } else { b"" };
        for (headers, status) in [
            (&[("if-none-match", &*several)][..], known),
            (&[("if-match", &*several), ("if-none-match", &*weak)], known),
            (&[("if-match", "\"x\", \"y\"")], 412),
            (&[("if-match", &*weak)], 412),
            (&[("if-unmodified-since", long_ago)], 412),
            (&[("if-match", &*several), ("if-modified-since", "no date")], done),
        ] {
            let reply = client.call(method, "/site/page", headers, body);
            assert_eq!(reply.status, status, "{method} {headers:?}");
        }
    }
    put();
    let copy = |condition| {
        let headers = [("x-amz-copy-source", "/site/page"), (condition, &*several)];
        client.call("PUT", "/site/copy", &headers, b"").status
    };
    assert_eq!(["x-amz-copy-source-if-none-match", "x-amz-copy-source-if-match"].map(copy), [412, 200]);
    assert_eq!(["if-none-match", "if-match"].map(copy), [412, 200]);
    assert_eq!(client.call("DELETE", "/site/page?tagging", &[("if-match", "\"x\"")], b"").status, 412);

    let head = client.call("HEAD", "/site/page?response-content-type=a/b", &[("range", "bytes=2-4")], b"");
    let told = ["content-length", "content-range", "content-type"].map(|name| head.header(name).unwrap());
    assert_eq!((head.status, told), (206, ["3", "bytes 2-4/10", "a/b"]));
}

#[test]
fn invalid_keys_and_headers_are_client_errors() {
    let (_cluster, _gateway, client) = start_with_bucket("site");
    let told =
        |method, target: &str, headers: &[(&str, &str)]| client.call(method, target, headers, b"").code();
    client.put("file", "", b"bytes");
    assert_eq!(told("POST", "/site/a%0Ab?uploads", &[]), "400 InvalidArgument");
    assert_eq!(told("PUT", "/site/file/", &[]), "400 InvalidRequest");
    assert_eq!(told("DELETE", "/site/file/below", &[]), "204");
    for prefix in ["\t/".to_owned(), "a/".repeat(3000)] {
        assert_eq!(told("GET", &format!("/site?prefix={prefix}"), &[]), "200");
    }
    assert_eq!(told("GET", "/site?encoding-type=other", &[]), "400 InvalidArgument");
    let long = "x".repeat(9000);
    for (method, target) in [("PUT", "/site/k"), ("PUT", "/site/k/"), ("POST", "/site/k?uploads")] {
        assert_eq!(told(method, target, &[("cache-control", &long)]), "400 MetadataTooLarge", "{target}");
    }

    // A copy gets exactly the requested key, with or without a trailing slash.
    let copy = |from, to: &str| told("PUT", to, &[("x-amz-copy-source", from)]);
    assert_eq!(copy("/site/file", "/site/marker/"), "400 InvalidArgument");
    assert_eq!(told("PUT", "/site/marker/", &[]), "200");
    assert_eq!([copy("/site/marker/", "/site/empty"), copy("/site/empty", "/site/again/")], ["200"; 2]);
    assert_eq!(["empty", "again/", "empty/", "again"].map(|name| client.get(name).0), [200, 200, 404, 404]);
}
