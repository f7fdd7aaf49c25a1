//! The headers that are stored with an object, and the query parameters that replace them in one response.
//!
//! They bypass `s3s`, which accepts only ASCII and, for `response-expires`, only a date. S3 returns any text,
//! such as a file name in UTF-8 or the expiry `0`.

use axum::http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_TYPE, EXPIRES,
};
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue};
use s3s::dto::{Timestamp, TimestampFormat};

use crate::checks::pairs;
use crate::metadata::Headers;
use crate::responses::encoding_of;

const NAMES: [HeaderName; 6] =
    [CONTENT_TYPE, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_DISPOSITION, CACHE_CONTROL, EXPIRES];

#[derive(Clone)]
struct Overrides(HeaderMap);

/// Converts text that may contain UTF-8, which `HeaderValue::from_str` rejects.
pub(crate) fn header_value(text: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes()).ok()
}

/// Parses a value that has the preferred HTTP date format. Any other is stored as text.
pub(crate) fn as_date(value: &str) -> Option<Timestamp> {
    Timestamp::parse(TimestampFormat::HttpDate, value).ok()
}

fn parse_override(pair: &str) -> Option<(HeaderName, HeaderValue)> {
    let (parameter, value) = pairs(pair).pop().filter(|(_, value)| !value.is_empty())?;
    let wanted = parameter.strip_prefix("response-")?;
    Some((NAMES.into_iter().find(|name| name.as_str() == wanted)?, header_value(&value)?))
}

/// Moves the overrides into `extensions`, and returns the rest of the query. Invalid ones stay in it, for
/// `s3s` to reject.
pub(crate) fn take_overrides(query: &str, extensions: &mut Extensions) -> String {
    let mut overrides = HeaderMap::new();
    let mut rest = Vec::new();
    for pair in query.split('&') {
        match parse_override(pair) {
            Some((name, value)) => drop(overrides.insert(name, value)),
            None => rest.push(pair),
        }
    }
    if !overrides.is_empty() {
        extensions.insert(Overrides(overrides));
    }
    rest.join("&")
}

/// Returns the headers for the response to a GET or HEAD.
pub(crate) fn for_response(request: &Extensions, stored: &Headers) -> HeaderMap {
    let value = |text: &Option<String>| header_value(text.as_deref()?);
    let values = [
        (CONTENT_TYPE, value(&stored.content_type).or(Some(HeaderValue::from_static("binary/octet-stream")))),
        (CONTENT_ENCODING, value(&encoding_of(stored.content_encoding.clone()))),
        (CONTENT_LANGUAGE, value(&stored.content_language)),
        (CONTENT_DISPOSITION, value(&stored.content_disposition)),
        (CACHE_CONTROL, value(&stored.cache_control)),
        (EXPIRES, stored.expires_header()),
    ];
    let mut headers: HeaderMap =
        values.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    if let Some(Overrides(overrides)) = request.get() {
        headers.extend(overrides.clone());
    }
    headers
}
