//! Checks what a signature covers. `s3s` verifies that it is correct, but reports these problems with other
//! errors than S3.

use axum::http::HeaderValue;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use s3s::{S3Result, s3_error};

use super::unsupported::Query;

/// The maximum lifetime of a presigned URL in seconds: one week, as in S3.
const MAX_PRESIGNED_SECS: u64 = 7 * 24 * 3600;

/// Headers that may be unsigned, because they affect only how a request is sent, or are checksums that can
/// only cause a rejection. Proxies add some of them.
pub(super) const UNSIGNED_ALLOWED: [&str; 23] = [
    "x-amz-cf-id",
    "x-amz-checksum-algorithm",
    "x-amz-checksum-crc32",
    "x-amz-checksum-crc32c",
    "x-amz-checksum-crc64nvme",
    "x-amz-checksum-md5",
    "x-amz-checksum-mode",
    "x-amz-checksum-sha1",
    "x-amz-checksum-sha256",
    "x-amz-checksum-sha512",
    "x-amz-checksum-type",
    "x-amz-checksum-xxhash128",
    "x-amz-checksum-xxhash3",
    "x-amz-checksum-xxhash64",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-decoded-content-length",
    "x-amz-request-payer",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-security-token",
    "x-amz-te",
    "x-amz-trailer",
    "x-amz-user-agent",
];

/// Returns the list of signed headers in an `Authorization` header.
fn listed_in(authorization: &str) -> Option<&str> {
    authorization.split_once("SignedHeaders=")?.1.split([',', ' ']).next()
}

/// Corrects two harmless faults that earlier releases accepted and `s3s` rejects. The signature covers neither
/// change, so the sender could have made both.
pub(super) fn tolerate_faults(request: &mut Parts, query: &Query) {
    let headers = &mut request.headers;
    let authorization = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let authorization = authorization.unwrap_or_default().to_owned();
    let in_header = listed_in(&authorization);
    // The list may be out of order, or name headers that were neither sent nor signed.
    if let Some(listed) = in_header {
        let mut names: Vec<_> =
            listed.split(';').filter(|name| *name == "host" || headers.contains_key(*name)).collect();
        names.sort_unstable();
        let [old, new] = [listed, &names.join(";")].map(|names| format!("SignedHeaders={names}"));
        // Several such headers must still be rejected.
        if old != new
            && headers.get_all(AUTHORIZATION).iter().count() == 1
            && let Ok(value) = HeaderValue::from_str(&authorization.replacen(&old, &new, 1))
        {
            headers.insert(AUTHORIZATION, value);
        }
    }
    // The gateway ignores a checksum header that it does not know, so an unsigned one can go.
    let in_query = query.iter().find(|(name, _)| name == "X-Amz-SignedHeaders").map(|(_, names)| &**names);
    let is_listed =
        |name: &str| in_header.into_iter().chain(in_query).any(|names| names.split(';').any(|it| it == name));
    let is_dropped = |name: &str| {
        name.starts_with("x-amz-checksum-") && !UNSIGNED_ALLOWED.contains(&name) && !is_listed(name)
    };
    let dropped: Vec<_> = headers.keys().filter(|name| is_dropped(name.as_str())).cloned().collect();
    for name in dropped {
        headers.remove(name);
    }
}

/// Rejects a signature that uses version 2, is valid for too long, or omits a header that changes the meaning
/// of the request. The signature itself is verified later.
pub(super) fn check(request: &Parts, query: &Query) -> S3Result<()> {
    let value = |wanted: &str| query.iter().find(|(name, _)| name == wanted).map(|(_, value)| &**value);
    let authorization = request.headers.get(AUTHORIZATION).map(|value| value.to_str().unwrap_or_default());
    if value("Signature").is_some() || authorization.is_some_and(|text| !text.starts_with("AWS4-")) {
        return Err(s3_error!(
            InvalidRequest,
            "signature version 2 is not supported: use AWS4-HMAC-SHA256 \
            (in boto3 and aws-cli, set `signature_version = s3v4`)"
        ));
    }
    let signed = if value("X-Amz-Signature").is_some() {
        let seconds = value("X-Amz-Expires").and_then(|seconds| seconds.parse::<u64>().ok());
        if seconds.is_none_or(|seconds| seconds > MAX_PRESIGNED_SECS) {
            return Err(s3_error!(
                AuthorizationQueryParametersError,
                "X-Amz-Expires must be at most {MAX_PRESIGNED_SECS} seconds (one week)"
            ));
        }
        value("X-Amz-SignedHeaders")
    } else if let Some(text) = authorization {
        listed_in(text)
    } else if let Some((name, _)) = query.iter().find(|(name, _)| name.starts_with("response-")) {
        // Otherwise any client could make an object in a public bucket be served as a web page or a program.
        return Err(s3_error!(InvalidRequest, "{name:?} in the query needs a signed request"));
    } else {
        return Ok(());
    };
    let is_signed = |name: &str| signed.is_some_and(|signed| signed.split(';').any(|other| other == name));
    let must_be_signed = |name: &&str| name.starts_with("x-amz-") && !UNSIGNED_ALLOWED.contains(name);
    // `Host` must be signed: it identifies the store and may name the bucket.
    let significant = request.headers.keys().map(|name| name.as_str()).filter(must_be_signed);
    match significant.chain(["host"]).find(|name| !is_signed(name)) {
        Some(name) => Err(s3_error!(AccessDenied, "the header {name} was not signed")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use s3s::S3ErrorCode;

    use super::*;

    fn error_code(target: &str, headers: &[(&str, &str)]) -> Option<S3ErrorCode> {
        let request = crate::tests::request("GET", target, headers);
        let query = crate::checks::pairs(request.uri.query().unwrap_or_default());
        check(&request, &query).err().map(|error| error.code().clone())
    }

    #[test]
    fn list_of_signed_headers_is_sorted_and_names_only_those_that_were_sent() {
        let text = |names| format!("AWS4-HMAC-SHA256 Credential=a/b, SignedHeaders={names}, Signature=c");
        let sent = text("x-amz-date;range;x-amz-checksum-signed;host");
        let others = ["x-amz-date", "x-amz-checksum-signed", "x-amz-checksum-new", "x-amz-acl"];
        let mut headers = others.map(|name| (name, "a")).to_vec();
        headers.push(("authorization", &sent));
        let mut request = crate::tests::request("GET", "/b/k", &headers);
        tolerate_faults(&mut request, &Query::new());
        assert_eq!(request.headers[AUTHORIZATION], text("host;x-amz-checksum-signed;x-amz-date"));
        assert_eq!(others.map(|name| request.headers.contains_key(name)), [true, true, false, true]);
    }

    #[test]
    fn signature_must_cover_significant_headers_and_expire_within_a_week() {
        let link = |seconds: &str, signed: &str| {
            format!("/b/k?X-Amz-Expires={seconds}&X-Amz-SignedHeaders={signed}&X-Amz-Signature=a")
        };
        let copy_source = ("x-amz-copy-source", "/others/secret");
        let checksum = ("x-amz-checksum-crc32", "AAAAAA==");
        assert_eq!(error_code(&link("604800", "host"), &[checksum, ("range", "bytes=0-1")]), None);
        assert_eq!(error_code(&link("600", "host%3Bx-amz-copy-source"), &[copy_source]), None);
        assert_eq!(error_code(&link("600", "host"), &[copy_source]), Some(S3ErrorCode::AccessDenied));
        assert_eq!(error_code(&link("600", "range"), &[]), Some(S3ErrorCode::AccessDenied));
        let hostless = ("authorization", "AWS4-HMAC-SHA256 SignedHeaders=x-amz-date, Signature=c");
        assert_eq!(error_code("/b/k", &[hostless]), Some(S3ErrorCode::AccessDenied));
        for seconds in ["604801", "", "-1", "x"] {
            let expected = Some(S3ErrorCode::AuthorizationQueryParametersError);
            assert_eq!(error_code(&link(seconds, "host"), &[]), expected, "{seconds}");
        }
        for text in
            ["Credential=a/b, SignedHeaders=host;x-amz-date, Signature=c", "SignedHeaders=host,Signature=c"]
        {
            let header = ("authorization", &*format!("AWS4-HMAC-SHA256 {text}"));
            assert_eq!(error_code("/b/k", &[header, ("x-amz-date", "d")]), None);
            assert_eq!(error_code("/b/k", &[header, copy_source]), Some(S3ErrorCode::AccessDenied));
        }
        let version_2_error = Some(S3ErrorCode::InvalidRequest);
        assert_eq!(
            error_code("/b/k?AWSAccessKeyId=a&Expires=9999999999&%53ignature=b", &[]),
            version_2_error
        );
        assert_eq!(error_code("/b/k", &[("authorization", "AWS key:signature")]), version_2_error);
        let response_override = "response-content-type=text%2Fhtml";
        assert_eq!(error_code(&format!("/b/k?{response_override}"), &[]), Some(S3ErrorCode::InvalidRequest));
        assert_eq!(error_code(&format!("{}&{response_override}", link("600", "host")), &[]), None);
        assert_eq!(
            error_code("/b/k", &[copy_source]),
            None,
            "anonymous requests are rejected later, by admission"
        );
    }
}
