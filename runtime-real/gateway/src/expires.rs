//! The `Expires` header of an object. S3 stores and returns any text, such as `0` or a date with a one-digit
//! day, but `s3s` rejects everything except the preferred HTTP date format. Other values therefore bypass
//! `s3s` in the request's extensions.

use axum::http::header::EXPIRES;
use axum::http::{Extensions, HeaderMap, HeaderValue};
use s3s::dto::{Timestamp, TimestampFormat};
use s3s::{S3Result, s3_error};

use crate::checks::pairs;
use crate::metadata::Headers;

/// The query parameter that replaces the header in one response.
const OVERRIDE: &str = "response-expires";

/// A value to store with the object.
#[derive(Clone)]
struct Verbatim(String);

/// The value of [`OVERRIDE`].
#[derive(Clone)]
struct Override(HeaderValue);

/// Moves an `Expires` header that `s3s` would reject into `extensions`.
pub(crate) fn take_header(headers: &mut HeaderMap, extensions: &mut Extensions) {
    let mut values = headers.get_all(EXPIRES).iter();
    let (Some(value), None) = (values.next(), values.next()) else { return };
    let Ok(text) = value.to_str() else { return };
    if !text.is_empty() && Timestamp::parse(TimestampFormat::HttpDate, text).is_err() {
        extensions.insert(Verbatim(text.to_owned()));
        headers.remove(EXPIRES);
    }
}

/// Moves `response-expires` into `extensions`, and returns the rest of the query.
pub(crate) fn take_override(query: &str, extensions: &mut Extensions) -> S3Result<String> {
    let mut rest = Vec::new();
    for pair in query.split('&') {
        match pairs(pair).pop() {
            Some((name, value)) if name == OVERRIDE && !value.is_empty() => {
                let value = HeaderValue::from_str(&value)
                    .map_err(|_| s3_error!(InvalidArgument, "{OVERRIDE} is not a valid header value"))?;
                extensions.insert(Override(value));
            }
            _ => rest.push(pair),
        }
    }
    Ok(rest.join("&"))
}

/// The value that [`take_header`] removed from a request.
pub(crate) fn verbatim(request: &Extensions) -> Option<String> {
    request.get().map(|Verbatim(text)| text.clone())
}

/// The header for a response, where it is not the date that `s3s` formats.
pub(crate) fn response_header(request: &Extensions, stored: &Headers) -> Option<HeaderValue> {
    match request.get() {
        Some(Override(value)) => Some(value.clone()),
        None => stored.verbatim_expires(),
    }
}
