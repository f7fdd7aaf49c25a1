//! The read-only HTTP routes for the status page and its data.

use std::sync::Arc;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::{MINUTES, Observer, page, policy};

/// Headers that disable caching and content type sniffing.
const COMMON_HEADERS: [(header::HeaderName, &str); 2] =
    [(header::CACHE_CONTROL, "no-store"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];

/// Routes `/status.json`. The gRPC port serves it too, so that `cairn stats` needs no second address.
pub(crate) fn document(observer: Arc<Observer>) -> Router {
    Router::new().route("/status.json", get(status)).with_state(observer)
}

/// Routes `/`, the status page.
pub(crate) fn front() -> Router {
    Router::new().route("/", get(whole))
}

async fn whole() -> Response {
    let policy = format!("{}; frame-ancestors 'none'", policy(true));
    let about = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CONTENT_SECURITY_POLICY, &policy),
    ];
    (COMMON_HEADERS, about, page(&[])).into_response()
}

async fn status(State(observer): State<Arc<Observer>>, RawQuery(query): RawQuery) -> Response {
    let Some(span) = span(query.as_deref().unwrap_or_default()) else {
        let text = format!("minutes is one of {MINUTES:?}\n");
        return (StatusCode::BAD_REQUEST, COMMON_HEADERS, text).into_response();
    };
    match observer.document(span) {
        Ok(document) => {
            let json = (header::CONTENT_TYPE, "application/json");
            (COMMON_HEADERS, [json], document.to_string()).into_response()
        }
        Err(reason) => {
            (StatusCode::SERVICE_UNAVAILABLE, COMMON_HEADERS, format!("{reason}\n")).into_response()
        }
    }
}

/// Returns the index into [`MINUTES`] that a query selects, 0 by default.
fn span(query: &str) -> Option<usize> {
    let asked = query.split('&').filter_map(|pair| pair.strip_prefix("minutes=")).next_back();
    asked.map_or(Some(0), |asked| MINUTES.iter().position(|minutes| minutes.to_string() == asked))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_parameter_selects_a_span_or_is_rejected() {
        assert_eq!(
            ["", "x=1", "minutes=15", "x&minutes=1440"].map(span),
            [Some(0), Some(0), Some(0), Some(2)]
        );
        assert_eq!(["minutes=", "minutes=16", "minutes=15&minutes=no"].map(span), [None; 3]);
    }
}
