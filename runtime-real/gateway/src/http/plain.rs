//! Connects the two `s3s` services. `s3s` rejects some headers that HTTP permits, but they cannot be removed
//! before the signature is verified, because it may cover them. So the first service only authenticates. This
//! module then removes the signature and those headers, and passes the request to the second service.

use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use axum::http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode, Uri};
use futures_util::{StreamExt as _, stream};
use s3s::dto::{Range, StreamingBlob};
use s3s::route::S3Route;
use s3s::service::S3Service;
use s3s::{Body, HttpRequest, S3Error, S3Request, S3Response, S3Result, TrailingHeaders, s3_error};

use super::unsupported::without_signature;
use super::{MAX_XML, xml};
use crate::checks::pairs;
use crate::checksums::{DeclaredChecksums, Hashing};
use crate::errors::broken_body;
use crate::{conditions, expires};

/// The access key with which a request was signed.
#[derive(Clone)]
pub(super) struct Signer(pub(super) String);

/// Forwards correctly signed and anonymous requests to the service that executes them.
pub(super) struct Plain(pub(super) S3Service);

/// Returns the `Range` header if it is a single valid byte range. For other units, malformed ranges or
/// multiple ranges, RFC 9110 and S3 return the whole object.
fn range(headers: &HeaderMap) -> Option<HeaderValue> {
    let mut lines = headers.get_all(RANGE).iter();
    let (Some(line), None) = (lines.next(), lines.next()) else { return None };
    let text = line.to_str().ok()?.to_ascii_lowercase();
    Range::parse(&text).ok().and_then(|_| text.parse().ok())
}

/// Builds the URI without the signature parameters of a presigned URL.
fn unsigned(path: &str, query: &str) -> S3Result<Uri> {
    let address = format!("{path}?{}", without_signature(query));
    address.parse().map_err(|_| s3_error!(InvalidURI, "the request URI is invalid"))
}

/// Returns the declared checksums of a body that is a document for `s3s`. Objects and parts are verified
/// where they are stored.
fn document_checksums(request: &S3Request<Body>) -> S3Result<Option<DeclaredChecksums>> {
    let query = pairs(request.uri.query().unwrap_or_default());
    let has = |wanted: &str| query.iter().any(|(name, _)| name == wanted);
    Ok(if ["delete", "tagging", "cors", "lifecycle", "policy"].into_iter().any(has) {
        Some(DeclaredChecksums::of(&request.headers)?)
    } else if request.method == Method::POST {
        // In `CompleteMultipartUpload`, the checksum headers describe the object, not the body.
        Some(DeclaredChecksums {
            md5: DeclaredChecksums::of(&request.headers)?.md5,
            ..DeclaredChecksums::default()
        })
    } else {
        None
    })
}

/// Holds an error in the request body, which `s3s` would report as an internal error.
type BodyError = Arc<Mutex<Option<S3Error>>>;

/// Wraps a body so that it ends with an error unless it matches its checksums and signature.
fn checked(
    body: Body,
    mut hashing: Option<Hashing>,
    trailers: Option<TrailingHeaders>,
    body_error: BodyError,
) -> Body {
    let mut body = StreamingBlob::from(body);
    let bytes = stream::poll_fn(move |cx| {
        body.poll_next_unpin(cx).map(|next| {
            let error = match next {
                Some(Ok(bytes)) => {
                    hashing.iter_mut().for_each(|hashing| hashing.update(&bytes));
                    return Some(Ok(bytes));
                }
                Some(Err(error)) => broken_body(error),
                None => hashing.take()?.finish(trailers.as_ref()).err()?,
            };
            *body_error.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
            Some(Err(s3_error!(IncompleteBody)))
        })
    });
    StreamingBlob::wrap(bytes).into()
}

/// Reads a [`checked`] XML body to its end, and returns it in the form that `s3s` reads correctly.
async fn read_document(kind: xml::Document, body: Body, body_error: &BodyError) -> S3Result<String> {
    let mut body = StreamingBlob::from(body);
    let mut document = Vec::new();
    while let Some(next) = body.next().await {
        let Ok(bytes) = next else {
            let cause = body_error.lock().unwrap_or_else(PoisonError::into_inner).take();
            return Err(cause.unwrap_or_else(|| s3_error!(IncompleteBody)));
        };
        if document.len() + bytes.len() > MAX_XML {
            return Err(s3_error!(MaxMessageLengthExceeded, "an XML body may have at most {MAX_XML} bytes"));
        }
        document.extend_from_slice(&bytes);
    }
    kind.read(&document)
}

#[async_trait]
impl S3Route for Plain {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    /// Access is checked later, once the call is known.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let hashing = document_checksums(&request)?.map(Hashing::new).transpose()?;
        let S3Request {
            input, method, uri, mut headers, mut extensions, credentials, trailing_headers, ..
        } = request;
        conditions::take(&mut headers, &mut extensions)?;
        expires::take_header(&mut headers, &mut extensions);
        let query = expires::take_override(uri.query().unwrap_or_default(), &mut extensions)?;
        // Anonymous clients may only read. Their bodies are not buffered, because admission rejects them before `s3s` reads a body.
        let document = extensions.get::<xml::Document>().copied().filter(|_| credentials.is_some());
        match range(&headers) {
            Some(range) => headers.insert(RANGE, range),
            None => headers.remove(RANGE),
        };
        headers.remove(AUTHORIZATION);
        if let Some(credentials) = credentials {
            extensions.insert(Signer(credentials.access_key));
        }
        if let Some(trailers) = trailing_headers.clone() {
            extensions.insert(trailers);
        }
        let body_error = BodyError::default();
        let mut body = checked(input, hashing, trailing_headers, body_error.clone());
        if let Some(kind) = document {
            let document = read_document(kind, body, &body_error).await?;
            headers.insert(CONTENT_LENGTH, document.len().into());
            let document = bytes::Bytes::from(document);
            extensions.insert(xml::Normalized(document.clone()));
            body = Body::from(document);
        }
        let mut plain = HttpRequest::new(body);
        (*plain.method_mut(), *plain.uri_mut()) = (method, unsigned(uri.path(), &query)?);
        *plain.headers_mut() = headers;
        *plain.extensions_mut() = extensions;
        let response = self.0.call(plain).await.map_err(|error| s3_error!(InternalError, "{:?}", error))?;
        if let Some(error) = body_error.lock().unwrap_or_else(PoisonError::into_inner).take() {
            return Err(error);
        }
        let (head, body) = response.into_parts();
        // `s3s` sets status 206 only for GET.
        let is_partial = head.status == StatusCode::OK && head.headers.contains_key(CONTENT_RANGE);
        let status = Some(if is_partial { StatusCode::PARTIAL_CONTENT } else { head.status });
        Ok(S3Response { output: body, status, headers: head.headers, extensions: head.extensions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_valid_byte_range_is_kept() {
        for (header, is_kept) in [
            ("bytes=0-499", true),
            ("Bytes=-5", true),
            ("bytes=7-", true),
            ("bytes=0-1,4-5", false),
            ("bytes=5-3", false),
            ("lines=0-1", false),
            ("bytes=", false),
            ("nonsense", false),
        ] {
            let headers = HeaderMap::from_iter([(RANGE, HeaderValue::from_static(header))]);
            assert_eq!(range(&headers).is_some(), is_kept, "{header}");
        }
        assert_eq!(range(&HeaderMap::new()), None);
    }

    #[test]
    fn only_signature_parameters_are_removed_from_the_uri() {
        let signed = "X-Amz-Signature=a&response-content-type=text%2Fplain&X-Amz-Date=b";
        assert_eq!(unsigned("/b/a%20b", signed).unwrap(), "/b/a%20b?response-content-type=text%2Fplain");
    }
}
