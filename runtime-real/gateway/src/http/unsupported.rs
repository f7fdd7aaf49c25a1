//! Rejects requests for unsupported features before they have any effect. `s3s` would run an unknown
//! operation as a plain GET, PUT or DELETE of the object, and would ignore unknown headers.

use axum::http::header::{CONTENT_RANGE, HOST};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};
use cairn_client::VersionId;
use s3s::{S3Result, s3_error};

use super::hosts::PATH_STYLE_HINT;
use crate::checks::{decoded, pairs};
use crate::checksums::is_empty_body_checksum;
use crate::encryption::{Sse, is_guaranteed};
use crate::versions::locks::is_lock_header;
use crate::versions::{no_such_version, parse_parameter};

/// The decoded names and values of a query string.
pub(super) type Query = Vec<(String, String)>;

/// The kind of resource that a path names.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Level {
    Root,
    Bucket,
    Object,
}

impl Level {
    pub(super) fn of(path: &str) -> Level {
        let path = decoded(path);
        match path.strip_prefix('/').unwrap_or(&path).split_once('/') {
            None if path.len() <= 1 => Level::Root,
            None | Some((_, "")) => Level::Bucket,
            Some(_) => Level::Object,
        }
    }
}

/// The query parameters of a presigned URL, in lower case.
const SIGNATURE_PARAMS: [&str; 8] = [
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-signedheaders",
    "x-amz-signature",
    "x-amz-security-token",
    "x-amz-content-sha256",
];

/// Bucket subresources that support GET, PUT and DELETE. Those in `SETTABLE` support only GET and PUT.
const DELETABLE: &[&str] = &[
    "analytics",
    "cors",
    "encryption",
    "id",
    "intelligent-tiering",
    "inventory",
    "lifecycle",
    "metrics",
    "ownershipControls",
    "policy",
    "publicAccessBlock",
    "replication",
    "tagging",
    "website",
];
const SETTABLE: &[&str] =
    &["accelerate", "acl", "logging", "notification", "object-lock", "requestPayment", "versioning"];
/// The query parameters of bucket listings.
const LIST_PARAMS: &[&str] = &[
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "key-marker",
    "list-type",
    "marker",
    "max-keys",
    "max-uploads",
    "prefix",
    "start-after",
    "upload-id-marker",
    "version-id-marker",
];

/// Returns the known query parameters for a method and level: those that select an operation, which is then
/// handled or rejected individually, and the arguments of those operations.
fn known_params(method: &Method, level: Level) -> &'static [&'static [&'static str]] {
    match (method.as_str(), level) {
        ("GET", Level::Root) => &[&["prefix", "max-buckets", "continuation-token", "bucket-region"]],
        ("GET", Level::Bucket) => &[
            DELETABLE,
            SETTABLE,
            LIST_PARAMS,
            &["location", "metadataTable", "policyStatus", "session", "uploads", "versions"],
        ],
        ("GET" | "HEAD", Level::Object) => &[&[
            "acl",
            "attributes",
            "legal-hold",
            "max-parts",
            "part-number-marker",
            "partNumber",
            "response-cache-control",
            "response-content-disposition",
            "response-content-encoding",
            "response-content-language",
            "response-content-type",
            "response-expires",
            "retention",
            "tagging",
            "torrent",
            "uploadId",
            "versionId",
        ]],
        ("PUT", Level::Bucket) => &[DELETABLE, SETTABLE],
        ("PUT", Level::Object) => {
            &[&["acl", "legal-hold", "partNumber", "retention", "tagging", "uploadId", "versionId"]]
        }
        ("POST", Level::Bucket) => &[&["delete", "metadataTable"]],
        ("POST", Level::Object) => {
            &[&["restore", "select", "select-type", "uploadId", "uploads", "versionId"]]
        }
        ("DELETE", Level::Bucket) => &[DELETABLE, &["metadataTable"]],
        ("DELETE", Level::Object) => &[&["tagging", "uploadId", "versionId"]],
        _ => &[],
    }
}

/// Whether a header or form field requests an S3 feature that the gateway lacks. Values that match the
/// gateway's behavior, such as the `STANDARD` storage class that all clients send, are accepted. A caller
/// exempts the lock headers where they take effect.
pub(super) fn is_unsupported(name: &str, value: &str, sse: Sse) -> bool {
    let is_none_of = |supported: &[&str]| !value.is_empty() && !supported.contains(&value);
    match name {
        _ if sse == Sse::Guaranteed && is_guaranteed(name, value) => false,
        // These canned ACLs can be expressed as permission bits.
        "acl" | "x-amz-acl" => is_none_of(&[
            "private",
            "public-read",
            "authenticated-read",
            "bucket-owner-read",
            "bucket-owner-full-control",
        ]),
        "x-amz-storage-class" => is_none_of(&["STANDARD"]),
        "x-amz-object-ownership" => is_none_of(&["ObjectWriter"]),
        "x-amz-bucket-namespace" => is_none_of(&["global"]),
        // Lists the headers that follow the body.
        "x-amz-trailer" => {
            value.split(',').any(|name| is_unsupported(&name.trim().to_ascii_lowercase(), "", sse))
        }
        "x-amz-checksum-sha512"
        | "x-amz-checksum-md5"
        | "x-amz-checksum-xxhash64"
        | "x-amz-checksum-xxhash3"
        | "x-amz-checksum-xxhash128"
        | "x-amz-expected-bucket-owner"
        | "x-amz-source-expected-bucket-owner"
        | "x-amz-mfa"
        | "x-amz-object-if-match"
        | "x-amz-website-redirect-location"
        | "x-amz-write-offset-bytes" => true,
        _ => [
            "x-amz-copy-source-server-side-encryption",
            "x-amz-grant-",
            "x-amz-if-match-",
            "x-amz-object-lock-",
            "x-amz-rename-source",
            "x-amz-server-side-encryption",
        ]
        .iter()
        .any(|prefix| name.starts_with(prefix)),
    }
}

/// Whether a lower-case query parameter is part of the signature of a presigned URL.
fn is_signature_param(name: &str) -> bool {
    SIGNATURE_PARAMS.contains(&name)
}

/// Removes the signature parameters of a presigned URL from a query.
pub(super) fn without_signature(query: &str) -> String {
    let name = |pair: &str| decoded(pair.split('=').next().unwrap_or_default()).to_ascii_lowercase();
    query.split('&').filter(|pair| !is_signature_param(&name(pair))).collect::<Vec<_>>().join("&")
}

/// Rejects a request for an unsupported feature, and otherwise returns its parsed query. `path` starts with
/// the bucket.
pub(super) fn check(request: &Parts, path: &str) -> S3Result<Query> {
    let query = pairs(request.uri.query().unwrap_or_default());
    let sse = request.extensions.get().copied().unwrap_or_default();
    let level = Level::of(path);
    let method = &request.method;
    let known_params = known_params(method, level);
    let is_read = method == Method::GET || method == Method::HEAD;
    let has = |wanted: &str| query.iter().any(|(name, _)| name == wanted);
    let takes_version = !has("uploadId")
        && (method != Method::PUT && method != Method::POST
            || ["acl", "legal-hold", "retention", "tagging"].into_iter().any(has));
    for (name, value) in &query {
        let lower = name.to_ascii_lowercase();
        let is_known = known_params.iter().any(|names| names.contains(&&**name))
            || is_signature_param(&lower)
            // S3 ignores these: they are meant for its access log, and `x-id` repeats the operation's name.
            || lower.starts_with("x-")
            // On reads, S3 also ignores other parameters, such as a cache-busting `v=2`. Parameters that
            // select an operation have no value.
            || is_read && !value.is_empty();
        // Only the parameters of a presigned URL become headers.
        let sets_lock = is_lock_header(&lower) && has("X-Amz-Signature");
        if !is_known || !sets_lock && is_unsupported(&lower, value, sse) {
            return Err(s3_error!(
                NotImplemented,
                "the query parameter {name:?} requests an unsupported feature"
            ));
        }
        // Taken literally, this would create, list or delete a bucket named like the key.
        let is_object_operation =
            ["CopyObject", "DeleteObject", "GetObject", "PutObject"].contains(&&**value);
        if name == "x-id" && is_object_operation && level != Level::Object {
            return Err(s3_error!(
                InvalidRequest,
                "the path of this {value} request must contain a bucket and a key: {PATH_STYLE_HINT}"
            ));
        }
        // The client would misread the list of buckets as the listing of an empty bucket.
        if name == "list-type" && level == Level::Root {
            return Err(s3_error!(
                InvalidRequest,
                "the path of this listing has no bucket: {PATH_STYLE_HINT}"
            ));
        }
        if name == "versionId"
            && parse_parameter(Some(value))?.is_some_and(|id| id != VersionId::NULL && !takes_version)
        {
            return Err(no_such_version());
        }
    }
    if method == Method::PUT && has("partNumber") != has("uploadId") {
        return Err(s3_error!(InvalidRequest, "uploading a part requires both partNumber and uploadId"));
    }
    if !is_read
        && has("id")
        && !["analytics", "intelligent-tiering", "inventory", "metrics"].into_iter().any(has)
    {
        return Err(s3_error!(InvalidRequest, "the query parameter id requires a configuration subresource"));
    }
    if request.headers.get_all(HOST).iter().count() > 1 {
        return Err(s3_error!(InvalidRequest, "the request has more than one Host header"));
    }
    let is_partial = request.headers.get(CONTENT_RANGE).is_some_and(|range| !is_whole(range));
    if method == Method::PUT && is_partial && !has("uploadId") {
        return Err(s3_error!(InvalidRequest, "partial uploads with Content-Range are not supported"));
    }
    for (name, value) in &request.headers {
        let value = String::from_utf8_lossy(value.as_bytes());
        if !is_lock_header(name.as_str()) && is_unsupported(name.as_str(), &value, sse) {
            return Err(s3_error!(NotImplemented, "the header {name} requests an unsupported feature"));
        }
    }
    Ok(query)
}

/// Whether a `Content-Range` covers the whole object.
fn is_whole(range: &HeaderValue) -> bool {
    let numbers = range.to_str().ok().and_then(|range| range.strip_prefix("bytes 0-")?.split_once('/'));
    let numbers = numbers.and_then(|(last, length)| last.parse::<u64>().ok().zip(length.parse().ok()));
    numbers.is_some_and(|(last, length)| last.checked_add(1) == Some(length))
}

/// Headers that are added once the signature is verified, because `s3s` would reject them as unsigned.
#[derive(Clone, Default)]
pub(super) struct QueryHeaders(pub(super) HeaderMap);

/// Turns the `x-amz-*` query parameters of a presigned URL into headers. Some clients pass headers that way,
/// and some of those also list them as signed headers.
pub(super) fn take_headers(request: &mut Parts, query: &Query) -> S3Result<()> {
    let signed = query.iter().find(|(name, _)| name == "X-Amz-SignedHeaders").map_or("", |(_, names)| names);
    let mut unlisted = HeaderMap::new();
    for (name, value) in query {
        let lower = name.to_ascii_lowercase();
        // SDKs add the checksum of an empty body if they presign the URL before the content is known.
        if !lower.starts_with("x-amz-") || is_signature_param(&lower) || is_empty_body_checksum(&lower, value)
        {
            continue;
        }
        let invalid = || s3_error!(InvalidArgument, "the query parameter {name:?} is not a valid header");
        let header = HeaderName::from_bytes(lower.as_bytes()).map_err(|_| invalid())?;
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;
        let is_listed = signed.split(';').any(|name| name == lower);
        let headers = if is_listed { &mut request.headers } else { &mut unlisted };
        // The query is signed, so it overrides a header of the same name.
        headers.insert(header, value);
    }
    request.extensions.insert(QueryHeaders(unlisted));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::request;

    fn check_request(method: &str, target: &str, headers: &[(&str, &str)]) -> S3Result<Query> {
        let request = request(method, target, headers);
        check(&request, request.uri.path())
    }

    #[test]
    fn unknown_operations_and_unsupported_headers_are_rejected() {
        let refused = [
            ("PUT", "/b/k?renameObject", "x-id", ""),
            ("PUT", "/b/k?encryption", "x-id", ""),
            ("PUT", "/b/k?annotation&annotationName=a", "x-id", ""),
            ("PUT", "/b/k?%61nnotation=", "x-id", ""),
            ("DELETE", "/b/k?annotation&annotationName=a", "x-id", ""),
            ("DELETE", "/b/k?later=1", "x-id", ""),
            ("DELETE", "/b?metadataConfiguration", "x-id", ""),
            ("DELETE", "/b/?metadataConfiguration", "x-id", ""),
            ("PUT", "/b?abac", "x-id", ""),
            ("GET", "/b/k?annotation&annotationName=a", "x-id", ""),
            ("PUT", "/b/k?x-amz-write-offset-bytes=5", "x-id", ""),
            ("PUT", "/b/k", "x-amz-write-offset-bytes", "5"),
            ("PUT", "/b/k", "x-amz-acl", "public-read-write"),
            ("PUT", "/b/k", "x-amz-grant-read", "id=a"),
            ("PUT", "/b/k", "x-amz-storage-class", "GLACIER"),
            ("PUT", "/b/k", "x-amz-server-side-encryption", "AES256"),
            ("PUT", "/b/k", "x-amz-expected-bucket-owner", "1"),
            ("DELETE", "/b/k", "x-amz-if-match-size", "5"),
            ("PUT", "/b/k", "x-amz-trailer", "x-amz-checksum-sha512"),
        ];
        for (method, target, header, value) in refused {
            let error = check_request(method, target, &[(header, value)]).expect_err(target);
            assert_eq!(*error.code(), s3s::S3ErrorCode::NotImplemented, "{method} {target} {header}");
        }
        for target in ["/b/k?partNumber=1", "/b/k?uploadId=u", "/b/k?tagging&versionId=v"] {
            assert!(check_request("PUT", target, &[]).is_err(), "{target}");
        }
        for target in ["/b?id=a", "/k?x-id=DeleteObject"] {
            assert!(check_request("DELETE", target, &[]).is_err(), "{target}");
        }
        assert!(check_request("GET", "/b/k", &[("host", "a"), ("host", "b")]).is_err());
        for (range, is_whole) in [("bytes 0-4/5", true), ("bytes 0-4/9", false), ("bytes 5-8/9", false)] {
            assert_eq!(
                check_request("PUT", "/b/k", &[("content-range", range)]).is_ok(),
                is_whole,
                "{range}"
            );
        }
    }

    #[test]
    fn common_client_parameters_and_headers_are_accepted() {
        let signature = "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=a&X-Amz-Date=b&X-Amz-Expires=600\
            &X-Amz-SignedHeaders=host&X-Amz-Signature=c&X-Amz-Content-Sha256=UNSIGNED-PAYLOAD";
        let presigned =
            format!("/b/k?{signature}&x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-meta-a=b&x-id=PutObject");
        let presigned_get =
            format!("/b/k?{signature}&response-content-disposition=attachment&versionId=null&x-mine=1");
        let listing = "/b/?list-type=2&delimiter=%2F&encoding-type=url&fetch-owner=true&max-keys=2&prefix=&start-after=a";
        let accepted = [
            ("GET", "/"),
            ("GET", "/?max-buckets=5&x-id=ListBuckets"),
            ("GET", listing),
            ("GET", "/b?list-type=2&metadata=true"),
            ("GET", "/b?delimiter=&marker=&prefix=a&max-keys=1000"),
            ("GET", "/b?versions&key-marker=&version-id-marker="),
            ("GET", "/b?uploads=&max-uploads=1000"),
            ("GET", "/b/k?v=2"),
            ("GET", "/b/k?partNumber=2"),
            ("GET", &presigned_get),
            ("HEAD", "/b/k?versionId="),
            ("PUT", &presigned),
            ("PUT", "/b/k?partNumber=1&uploadId=u&x-id=UploadPart"),
            ("PUT", "/b/k?tagging="),
            ("PUT", "/b/k%3Frename"),
            ("POST", "/b?delete="),
            ("POST", "/b/k?uploads="),
            ("POST", "/b/k?uploadId=u"),
            ("DELETE", "/b/k?uploadId=u"),
            ("DELETE", "/b/k?x-id=DeleteObject&versionId=null"),
        ];
        let headers = [
            ("x-amz-acl", "private"),
            ("x-amz-storage-class", "STANDARD"),
            ("x-amz-request-payer", "requester"),
            ("x-amz-sdk-checksum-algorithm", "CRC32"),
            ("x-amz-checksum-crc32", "AAAAAA=="),
            ("x-amz-meta-mtime", "1"),
            ("x-amz-tagging", "a=b"),
            ("x-amz-user-agent", "aws-sdk-js"),
            ("amz-sdk-request", "attempt=1"),
            ("x-amz-bypass-governance-retention", "true"),
            ("x-amz-optional-object-attributes", "RestoreStatus"),
        ];
        for (method, target) in accepted {
            check_request(method, target, &headers)
                .unwrap_or_else(|error| panic!("{method} {target}: {error:?}"));
        }
    }

    #[test]
    fn presigned_query_parameters_become_headers() {
        let target = "/b/k?X-Amz-Signature=a&x-amz-meta-colour=blue&x-amz-checksum-crc32=AAAAAA%3D%3D\
            &X-Amz-SignedHeaders=host%3Bx-amz-acl&x-amz-acl=private";
        let mut request = request("GET", target, &[]);
        let query = check(&request, "/b/k").unwrap();
        take_headers(&mut request, &query).unwrap();
        assert_eq!(Vec::from_iter(request.headers.keys()), ["x-amz-acl"]);
        let QueryHeaders(headers) = request.extensions.remove().unwrap();
        assert_eq!((headers.len(), &headers["x-amz-meta-colour"]), (1, &HeaderValue::from_static("blue")));
    }
}
