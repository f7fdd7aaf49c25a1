//! The `Expires` header of an object. S3 stores and returns any text, such as `0` or a date with a one-digit
//! day. `s3s` rejects such a text in the query, so the override bypasses it in the request's extensions.

use axum::http::{Extensions, HeaderValue};
use s3s::dto::{Timestamp, TimestampFormat};
use s3s::{S3Result, s3_error};

use crate::checks::pairs;
use crate::metadata::Headers;

/// The query parameter that replaces the header in one response.
const OVERRIDE: &str = "response-expires";

/// The value of [`OVERRIDE`].
#[derive(Clone)]
struct Override(HeaderValue);

/// Parses a value that has the preferred HTTP date format. Any other is stored as text.
pub(crate) fn as_date(value: &str) -> Option<Timestamp> {
    Timestamp::parse(TimestampFormat::HttpDate, value).ok()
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

/// The header for a response.
pub(crate) fn response_header(request: &Extensions, stored: &Headers) -> Option<HeaderValue> {
    match request.get() {
        Some(Override(value)) => Some(value.clone()),
        None => stored.expires_header(),
    }
}
