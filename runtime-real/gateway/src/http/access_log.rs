//! Per-request data for the access log: an id that also appears in the response, the user, and the reason for
//! a rejection. Also applies the final corrections to each response.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use cairn_client::node::conn_limit::Slot;
use s3s::{Body, HttpResponse};

use crate::encryption;
use crate::ids::random_string;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");

/// A request in flight.
#[derive(Debug)]
pub(crate) struct LoggedRequest {
    pub(crate) id: String,
    /// The connection's slot in the connection limiter, released once a request is authenticated.
    slot: Option<Arc<Slot>>,
    /// The user whose access key signed the request.
    user: Mutex<Option<String>>,
    /// When the last bytes of the body arrived.
    last_progress: Mutex<Instant>,
    /// Whether a successful response says that the object is encrypted.
    reports_encryption: AtomicBool,
}

/// The full URL of the stored object, for the response.
#[derive(Clone, Debug)]
pub(crate) struct Location(pub(crate) String);

/// Marks a response whose ETag must be unquoted, as in S3's `GetObjectAttributes`. `s3s` always quotes it.
#[derive(Clone, Debug)]
pub(crate) struct BareEtag;

/// XML elements that end the response's document, where `s3s` would write them in another order.
#[derive(Clone, Debug)]
pub(crate) struct MoreElements(pub(crate) Vec<u8>);

fn set<T>(mutex: &Mutex<T>, value: T) {
    *mutex.lock().unwrap_or_else(PoisonError::into_inner) = value;
}

impl LoggedRequest {
    pub(crate) fn new(slot: Option<Arc<Slot>>) -> LoggedRequest {
        let id = random_string(16).unwrap_or_else(|_| "UNNUMBERED".into());
        LoggedRequest {
            id,
            slot,
            user: Mutex::default(),
            last_progress: Mutex::new(Instant::now()),
            reports_encryption: false.into(),
        }
    }

    pub(crate) fn set_user(&self, user: &str) {
        self.slot.iter().for_each(|slot| slot.mark_authenticated());
        set(&self.user, Some(user.to_owned()));
    }

    pub(crate) fn user(&self) -> String {
        self.user.lock().unwrap_or_else(PoisonError::into_inner).clone().unwrap_or_else(|| "-".into())
    }

    /// Whether the request was signed with an access key.
    pub(crate) fn has_key(&self) -> bool {
        self.user.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    pub(crate) fn report_encryption(&self) {
        self.reports_encryption.store(true, Ordering::Relaxed);
    }

    pub(crate) fn record_progress(&self) {
        set(&self.last_progress, Instant::now());
    }

    pub(crate) fn idle_for(&self) -> Duration {
        self.last_progress.lock().unwrap_or_else(PoisonError::into_inner).elapsed()
    }

    /// Adds the request id to a response. Returns the error code and message if it is an error response.
    pub(crate) fn finish(&self, response: &mut HttpResponse) -> Option<String> {
        if let Ok(id) = HeaderValue::from_str(&self.id) {
            response.headers_mut().insert(REQUEST_ID, id);
        }
        if response.status() == StatusCode::NOT_MODIFIED {
            // A 304 response has no body, and therefore no content type.
            *response.body_mut() = Body::empty();
            response.headers_mut().remove(CONTENT_TYPE);
            return None;
        }
        if let Some(Location(address)) = response.extensions_mut().remove::<Location>() {
            set_location(response, &address);
        }
        if let (Some(BareEtag), Some(text)) = (response.extensions().get(), response.body().bytes()) {
            let text =
                String::from_utf8_lossy(&text).replace("<ETag>\"", "<ETag>").replace("\"</ETag>", "</ETag>");
            *response.body_mut() = text.into();
        }
        if let Some(MoreElements(elements)) = response.extensions_mut().remove()
            && let Some(text) = response.body().bytes()
            && let Some(end_tag) = text.iter().rposition(|byte| *byte == b'<')
        {
            *response.body_mut() = [&text[..end_tag], &elements, &text[end_tag..]].concat().into();
        }
        if response.status().as_u16() < 400 {
            if self.reports_encryption.load(Ordering::Relaxed) {
                response.headers_mut().insert(encryption::HEADER, encryption::AES256);
            }
            return None;
        }
        let text = String::from_utf8(response.body().bytes()?.into()).ok()?;
        let reason =
            format!("{}: {}", element(&text, "Code")?, element(&text, "Message").unwrap_or_default());
        let text = text.replacen("</Error>", &format!("<RequestId>{}</RequestId></Error>", self.id), 1);
        response.headers_mut().remove(CONTENT_LENGTH);
        *response.body_mut() = text.into();
        Some(reason)
    }
}

/// Sets the location in the response to a form upload. S3 returns a full URL, whereas `s3s` returns only a
/// path.
fn set_location(response: &mut HttpResponse, address: &str) {
    if response.status().is_redirection() {
        return;
    }
    if let Ok(address) = HeaderValue::from_str(address) {
        response.headers_mut().insert(LOCATION, address);
    }
    let text = response.body().bytes().and_then(|bytes| String::from_utf8(bytes.into()).ok());
    if let Some((before, rest)) = text.as_deref().and_then(|text| text.split_once("<Location>"))
        && let Some((_, after)) = rest.split_once("</Location>")
    {
        // The URL contains no characters that need XML escaping.
        *response.body_mut() = format!("{before}<Location>{address}</Location>{after}").into();
    }
}

/// Returns the unescaped text of an XML element that has no child elements.
fn element(xml: &str, name: &str) -> Option<String> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once(&format!("</{name}>"))?;
    let entities =
        [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&#39;", "'"), ("&amp;", "&")];
    Some(entities.iter().fold(text.to_owned(), |text, (entity, character)| text.replace(entity, character)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_response_has_reason_and_request_id() {
        let logged = LoggedRequest::new(None);
        let error = s3s::s3_error!(NoSuchKey, "there is no \"a\" & b");
        let mut response = error.to_http_response().unwrap();
        assert_eq!(logged.finish(&mut response).as_deref(), Some("NoSuchKey: there is no \"a\" & b"));
        let text = String::from_utf8(response.body().bytes().unwrap().into()).unwrap();
        assert!(text.contains(&format!("<RequestId>{}</RequestId></Error>", logged.id)), "{text}");
        assert_eq!(response.headers()[REQUEST_ID], logged.id);
        assert_eq!(logged.finish(&mut HttpResponse::new(Body::empty())), None);
    }

    #[test]
    fn the_log_has_no_signatures() {
        let query =
            "list-type=2&X-Amz-Signature=abc&X-Amz-Credential=AK%2F1&%58-amz-signature=abc&prefix=a%20b";
        assert_eq!(crate::http::unsupported::without_signature(query), "list-type=2&prefix=a%20b");
    }

    #[test]
    fn form_upload_response_has_full_url() {
        let mut response =
            HttpResponse::new("<a><Location>/b/k</Location><Key>k</Key></a>".to_owned().into());
        *response.status_mut() = StatusCode::CREATED;
        response.extensions_mut().insert(Location("http://s3/b/k".into()));
        LoggedRequest::new(None).finish(&mut response);
        let text = response.body().bytes().unwrap();
        assert_eq!(&*text, b"<a><Location>http://s3/b/k</Location><Key>k</Key></a>");
        assert_eq!(response.headers()[LOCATION], "http://s3/b/k");
    }
}
