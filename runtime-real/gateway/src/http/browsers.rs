//! CORS: which origins may use the gateway from a browser. Other clients ignore CORS; access keys control
//! what they may do.

use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};

/// The allowed origins, such as `https://photos.example`; `*` allows all.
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

impl Origins {
    /// Returns the CORS headers to add to the response or, as `Err`, the complete response to a preflight
    /// request.
    pub(crate) fn before<B>(&self, request: &Request<B>) -> Result<HeaderMap, Box<s3s::HttpResponse>> {
        let header = |name: HeaderName| request.headers().get(name);
        let origin = header(header::ORIGIN);
        let asks =
            request.method() == Method::OPTIONS && header(header::ACCESS_CONTROL_REQUEST_METHOD).is_some();
        let may = |origin: &&HeaderValue| {
            self.0.iter().any(|known| known == "*" || known.as_bytes() == origin.as_bytes())
        };
        let mut headers = HeaderMap::new();
        if let Some(origin) = origin.filter(may) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED_HEADERS);
            headers.append(header::VARY, HeaderValue::from_static("Origin"));
        }
        if !asks {
            return Ok(headers);
        }
        let mut answer = Response::new(s3s::Body::empty());
        *answer.status_mut() = if headers.is_empty() { StatusCode::FORBIDDEN } else { StatusCode::OK };
        if !headers.is_empty() {
            headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, METHODS);
            headers.insert(header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE);
            if let Some(asked) = header(header::ACCESS_CONTROL_REQUEST_HEADERS) {
                headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, asked.clone());
            }
        }
        *answer.headers_mut() = headers;
        Err(Box::new(answer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cors_allows_only_configured_origins() {
        let known = Origins(vec!["https://photos.example".into()]);
        let request = |method: &str, origin: &str| {
            let request = Request::builder().method(method).header("origin", origin);
            request
                .header("access-control-request-method", "PUT")
                .header("access-control-request-headers", "x-a")
                .body(())
                .unwrap()
        };
        let asked = known.before(&request("OPTIONS", "https://photos.example")).unwrap_err();
        assert_eq!(
            (asked.status(), &asked.headers()["access-control-allow-headers"]),
            (StatusCode::OK, &HeaderValue::from_static("x-a"))
        );
        let refused = known.before(&request("OPTIONS", "https://photos.example.org")).unwrap_err();
        assert_eq!((refused.status(), refused.headers().len()), (StatusCode::FORBIDDEN, 0));
        let read = known.before(&request("GET", "https://photos.example")).unwrap();
        assert_eq!(read["access-control-allow-origin"], "https://photos.example");
        assert!(known.before(&request("GET", "https://other.example")).unwrap().is_empty());
        assert_eq!(Origins(vec!["*".into()]).before(&request("GET", "null")).unwrap().len(), 3);
    }
}
