//! The read-only HTTP routes for the status page and its data.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::RawQuery;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::{MINUTES, Observer, Remote, page, policy};

/// Headers that disable caching and content type sniffing.
const COMMON_HEADERS: [(header::HeaderName, &str); 2] =
    [(header::CACHE_CONTROL, "no-store"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];

/// How long a follower waits for the leader's document. The page waits twice as long.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Routes `/status.json` on the gRPC port, for `cairn stats` and for followers. It never asks another master,
/// so two masters that take each other for the leader cannot form a loop.
pub(crate) fn document(observer: Arc<Observer>) -> Router {
    Router::new().route("/status.json", get(move |query| status(None, observer, query)))
}

/// Routes the status page and its data. A follower fetches the data from the leader, whose HTTP port the
/// browser may not be able to reach.
pub(crate) fn front(observer: Arc<Observer>) -> Router {
    let data = get(move |query| status(observer.leader(), observer, query));
    Router::new().route("/", get(index)).route("/status.json", data)
}

async fn index() -> Response {
    let policy = format!("{}; frame-ancestors 'none'", policy(true));
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CONTENT_SECURITY_POLICY, &policy),
    ];
    (COMMON_HEADERS, headers, page(&[])).into_response()
}

async fn status(leader: Option<Remote>, observer: Arc<Observer>, RawQuery(query): RawQuery) -> Response {
    let Some(span) = span(query.as_deref().unwrap_or_default()) else {
        let text = format!("minutes is one of {MINUTES:?}\n");
        return (StatusCode::BAD_REQUEST, COMMON_HEADERS, text).into_response();
    };
    let document = match leader {
        Some(leader) => {
            leader.document(MINUTES[span], LEADER_TIMEOUT).await.map_err(|error| error.to_string())
        }
        None => observer.document(span),
    };
    match document {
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
    let requested = query.split('&').filter_map(|pair| pair.strip_prefix("minutes=")).next_back();
    requested.map_or(Some(0), |requested| MINUTES.iter().position(|minutes| minutes.to_string() == requested))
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
