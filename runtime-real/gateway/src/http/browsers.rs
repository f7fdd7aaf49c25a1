//! CORS: which origins may use a bucket from a browser. Other clients ignore CORS; access keys control what
//! they may do.

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use s3s::{HttpResponse, S3Result, s3_error};

use crate::buckets::cors::CorsRules;

/// The origins that may use the buckets without CORS rules, such as `https://photos.example`; `*` allows all.
#[derive(Debug)]
pub(crate) struct Origins(pub(crate) Vec<String>);

const METHODS: HeaderValue = HeaderValue::from_static("GET, HEAD, PUT, POST, DELETE");
/// The response headers that scripts may read.
const EXPOSED_HEADERS: HeaderValue = HeaderValue::from_static(
    "ETag, Content-Range, Accept-Ranges, x-amz-request-id, x-amz-checksum-crc32, x-amz-checksum-crc32c, \
     x-amz-checksum-sha1, x-amz-checksum-sha256, x-amz-checksum-crc64nvme",
);
/// How long a browser may cache a preflight response, in seconds.
const PREFLIGHT_MAX_AGE: HeaderValue = HeaderValue::from_static("3000");
const VARY: HeaderValue = HeaderValue::from_static("Origin");
const VARY_PREFLIGHT: HeaderValue =
    HeaderValue::from_static("Origin, Access-Control-Request-Method, Access-Control-Request-Headers");
/// The maximum size of `Access-Control-Request-Headers`, which bounds the time spent on matching rules.
const MAX_REQUESTED_HEADERS_BYTES: usize = 4096;

impl Origins {
    /// Returns the CORS headers for the response to a request. `rules` are those of its bucket.
    pub(crate) fn headers(&self, request: &Parts, rules: Option<&CorsRules>) -> HeaderMap {
        let is_preflight = request.method == Method::OPTIONS;
        let method = request.headers.get(header::ACCESS_CONTROL_REQUEST_METHOD);
        let requested_headers =
            if is_preflight { request.headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) } else { None };
        let is_complete = !is_preflight
            || method.is_some()
                && requested_headers.is_none_or(|list| list.len() <= MAX_REQUESTED_HEADERS_BYTES);
        let origin = if is_complete { request.headers.get(header::ORIGIN) } else { None };
        let allowed = origin.and_then(|origin| match rules {
            Some(rules) => rules.allow(
                origin,
                method.map_or(request.method.as_str().as_bytes(), HeaderValue::as_bytes),
                requested_headers,
            ),
            None => self.allow(origin, is_preflight, requested_headers),
        });
        let mut headers = allowed.unwrap_or_default();
        // A cache must not give a page the response to a request without an origin, or with another.
        if rules.is_some() || !self.0.is_empty() {
            headers.insert(header::VARY, if is_preflight { VARY_PREFLIGHT } else { VARY });
        }
        headers
    }

    fn allow(
        &self,
        origin: &HeaderValue,
        is_preflight: bool,
        requested_headers: Option<&HeaderValue>,
    ) -> Option<HeaderMap> {
        self.0.iter().find(|known| *known == "*" || known.as_bytes() == origin.as_bytes())?;
        let headers = [
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin.clone())),
            (header::ACCESS_CONTROL_EXPOSE_HEADERS, Some(EXPOSED_HEADERS)),
            (header::ACCESS_CONTROL_ALLOW_METHODS, is_preflight.then_some(METHODS)),
            (header::ACCESS_CONTROL_MAX_AGE, is_preflight.then_some(PREFLIGHT_MAX_AGE)),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, requested_headers.cloned()),
        ];
        Some(headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
    }
}

/// Responds to a preflight request, for which [`Origins::headers`] has returned `headers`.
pub(super) fn preflight(request: &Parts, headers: &HeaderMap) -> S3Result<HttpResponse> {
    if ![header::ORIGIN, header::ACCESS_CONTROL_REQUEST_METHOD]
        .iter()
        .all(|name| request.headers.contains_key(name))
    {
        return Err(s3_error!(
            InvalidRequest,
            "OPTIONS needs the headers Origin and Access-Control-Request-Method"
        ));
    }
    if !headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN) {
        return Err(s3_error!(AccessDenied, "no CORS rule allows this origin, method and headers"));
    }
    Ok(HttpResponse::new(s3s::Body::empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cors_allows_only_configured_origins() {
        let origins = Origins(vec!["https://photos.example".into()]);
        let request = |method, origin| {
            let preflight_headers =
                [("access-control-request-method", "PUT"), ("access-control-request-headers", "x-a")];
            crate::tests::request(
                method,
                "/b",
                &[("origin", origin), preflight_headers[0], preflight_headers[1]],
            )
        };
        let [allowed, refused] =
            ["https://photos.example", "https://photos.example.org"].map(|origin| request("OPTIONS", origin));
        let headers = origins.headers(&allowed, None);
        assert!(preflight(&allowed, &headers).is_ok() && headers["access-control-allow-headers"] == "x-a");
        assert!(preflight(&refused, &origins.headers(&refused, None)).is_err());
        let read = origins.headers(&request("GET", "https://photos.example"), None);
        assert_eq!(read["access-control-allow-origin"], "https://photos.example");
        let other = origins.headers(&request("GET", "https://other.example"), None);
        assert_eq!(other, HeaderMap::from_iter([(header::VARY, VARY)]));
        assert_eq!(Origins(vec!["*".into()]).headers(&request("GET", "null"), None).len(), 3);
    }
}
