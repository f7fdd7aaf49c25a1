//! A daemon's HTTP port: `/health`, the probes `/live` and `/ready`, `/metrics` and, on a master, the status
//! page.

mod readiness;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use cairn_core::health::HEALTH_METRIC;
use cairn_core::stats::Metrics;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

pub(crate) use self::readiness::{Readiness, Subject};
use crate::daemon::{Health, MachineHandle};
use crate::entrance::Acceptor;
use crate::exposition;
use crate::status::{self, Observer};

/// A state machine that does not respond within this time is reported as unhealthy.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for receiving a request. It also closes idle connections; clients reconnect.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent connections. Further ones wait to be accepted, for no longer than
/// [`REQUEST_TIMEOUT`].
const CONNECTIONS: usize = 256;
/// The master's metric that shows that there is no space for its log.
const LOG_FULL: &str = "cairn_master_log_full";
/// The chunkserver's metric that shows, for each volume, whether it is in service.
const VOLUME_READY: &str = "cairn_volume_ready";
/// The start of the HTTP/2 connection preface.
const HTTP2: &[u8; 3] = b"PRI";

/// Serves until aborted. With an `observer`, also serves the status page.
pub(crate) async fn serve(
    listener: TcpListener,
    machine_handle: Arc<dyn MachineHandle>,
    readiness: Readiness,
    observer: Option<Arc<Observer>>,
) {
    let readiness = Arc::new(readiness);
    let routes = Router::new()
        .route("/health", get(health))
        .route("/health/", get(health))
        .route("/live", get(live))
        .route("/ready", get(move |State(machine_handle)| ready(machine_handle, readiness)))
        .route("/metrics", get(metrics))
        .route("/metrics/", get(metrics))
        .with_state(machine_handle);
    let routes = match observer {
        Some(observer) => {
            let routes = routes.merge(status::front(observer));
            routes.fallback(|headers| {
                not_found(headers, "not found; try /, /status.json, /health, /live, /ready or /metrics\n")
            })
        }
        None => routes
            .fallback(|headers| not_found(headers, "not found; try /health, /live, /ready or /metrics\n")),
    };
    let mut server = Builder::new(TokioExecutor::new());
    server.http1().timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT);
    let http1 = server.clone().http1_only();
    let http2 = server.http2_only();
    let slots = Arc::new(Semaphore::new(CONNECTIONS));
    let acceptor = Acceptor::new(listener, "the port of /health and /metrics");
    let mut connections = JoinSet::new();
    while let Ok(slot) = slots.clone().acquire_owned().await {
        while connections.try_join_next().is_some() {}
        let (stream, from) = acceptor.accept().await;
        let http1 = http1.clone();
        let http2 = http2.clone();
        let routes = TowerToHyperService::new(routes.clone());
        connections.spawn(async move {
            let _slot = slot;
            let mut first_bytes = [0; HTTP2.len()];
            let Ok(Ok(_)) = timeout(REQUEST_TIMEOUT, stream.peek(&mut first_bytes)).await else { return };
            let stream = TokioIo::new(stream);
            let ended = if first_bytes == *HTTP2 {
                // Probably a gRPC client with the wrong port. Respond, so that it gets a clear error.
                timeout(REQUEST_TIMEOUT, http2.serve_connection(stream, routes)).await.unwrap_or(Ok(()))
            } else {
                http1.serve_connection(stream, routes).await
            };
            if let Err(error) = ended {
                tracing::debug!("HTTP from {from}: {error}");
            }
        });
    }
}

async fn not_found(headers: HeaderMap, body: &'static str) -> (StatusCode, &'static str) {
    // A gRPC client would parse the text as a message, and report a misleading error.
    let is_grpc = headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    (StatusCode::NOT_FOUND, if is_grpc { "" } else { body })
}

async fn query_health(machine_handle: &Arc<dyn MachineHandle>) -> Result<Health, String> {
    match timeout(HEALTH_TIMEOUT, machine_handle.health()).await {
        Ok(Some(health)) => Ok(health),
        Ok(None) => Err("stopped".into()),
        Err(_) => Err("the state machine does not respond".into()),
    }
}

async fn health(State(machine_handle): State<Arc<dyn MachineHandle>>) -> (StatusCode, String) {
    let health = query_health(&machine_handle).await;
    let warning = health.as_ref().ok().and_then(|(metrics, _)| data_warning(metrics));
    let (code, text) = verdict(health.and_then(|(metrics, ready)| ready.and_then(|()| has_space(&metrics))));
    (code, text + &warning.unwrap_or_default())
}

/// Returns a line about data that needs an operator. It does not change the status code: a probe would then
/// stop the master that the repair depends on.
fn data_warning(metrics: &Metrics) -> Option<String> {
    use cairn_core::health::Health::{AtRisk, Degraded, Missing};
    let (_, state) = metrics.iter().find(|metric| metric.name == HEALTH_METRIC)?.label.as_ref()?;
    let needs_operator = [Missing, Degraded { goal: 0 }, AtRisk].iter().any(|health| health.word() == state);
    needs_operator.then(|| format!("cluster: {state}; see `cairn status`\n"))
}

/// Succeeds while the event loop responds, whatever the state of the cluster: a restart would not improve
/// that.
async fn live(State(machine_handle): State<Arc<dyn MachineHandle>>) -> (StatusCode, String) {
    verdict(query_health(&machine_handle).await.map(drop))
}

async fn ready(machine_handle: Arc<dyn MachineHandle>, readiness: Arc<Readiness>) -> (StatusCode, String) {
    let health = query_health(&machine_handle).await;
    // A disruption budget must not count a chunkserver that has lost all its data, although it was ready
    // once.
    if let Ok((metrics, Err(reason))) = &health
        && has_lost_all_volumes(metrics)
    {
        return verdict(Err(reason.clone()));
    }
    verdict(readiness.check(health.and_then(|(_, local_check)| local_check)).await)
}

fn has_lost_all_volumes(metrics: &Metrics) -> bool {
    let mut volumes = metrics.iter().filter(|metric| metric.name == VOLUME_READY).peekable();
    volumes.peek().is_some() && volumes.all(|metric| metric.value == 0.0)
}

fn verdict(result: Result<(), String>) -> (StatusCode, String) {
    match result {
        Ok(()) => (StatusCode::OK, "ok\n".into()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

/// Fails if the master's log is full. Such a master still serves reads, so it is ready but not healthy.
fn has_space(metrics: &Metrics) -> Result<(), String> {
    let is_full = metrics.iter().any(|metric| metric.name == LOG_FULL && metric.value > 0.0);
    let reason = "no space for the operation log, so this master is read-only; free some on its disk";
    if is_full { Err(reason.to_owned()) } else { Ok(()) }
}

async fn metrics(State(machine_handle): State<Arc<dyn MachineHandle>>) -> Response {
    match query_health(&machine_handle).await {
        Ok((metrics, ready)) => {
            let text = exposition::render(&metrics, ready.is_ok());
            ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
        }
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use cairn_core::stats::{MetricKind, put};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    /// A daemon that is always ready and reports these metrics.
    struct Ready(Metrics);

    impl MachineHandle for Ready {
        fn health(&self) -> std::pin::Pin<Box<dyn Future<Output = Option<Health>> + Send>> {
            Box::pin(ready(Some((self.0.clone(), Ok(())))))
        }

        fn shutdown(&self) {}

        fn stop(&self) {}
    }

    /// Returns the response to a request with this method and path, from a daemon without metrics.
    async fn send(request: &str, observer: Option<Arc<Observer>>) -> String {
        let request = format!("{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        send_to(Ready(Vec::new()), &request, observer).await
    }

    fn readiness() -> Readiness {
        Readiness::new(Subject::Master, "", [], Default::default())
    }

    fn has_status_and_body(response: &str, status: &str, body: &str) -> bool {
        response.starts_with(&format!("HTTP/1.1 {status} ")) && response.ends_with(body)
    }

    async fn send_to(machine_handle: Ready, request: &str, observer: Option<Arc<Observer>>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(serve(listener, Arc::new(machine_handle), readiness(), observer));
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        server.abort();
        response
    }

    #[tokio::test]
    async fn unusual_requests_get_the_expected_status() {
        for (request, status, body) in [
            ("GET /health", "200", "ok\n"),
            ("GET /health/", "200", "ok\n"),
            ("GET /health?verbose=1", "200", "ok\n"),
            ("GET /live", "200", "ok\n"),
            ("HEAD /health", "200", "\r\n\r\n"),
            ("HEAD /metrics", "200", "\r\n\r\n"),
            ("GET /", "404", "not found; try /health, /live, /ready or /metrics\n"),
            ("POST /metrics", "405", "\r\n\r\n"),
            ("GET //metrics", "404", "not found; try /health, /live, /ready or /metrics\n"),
            ("nonsense", "400", "\r\n\r\n"),
        ] {
            let response = send(request, None).await;
            assert!(has_status_and_body(&response, status, body), "{request}: {response}");
        }
    }

    #[tokio::test]
    async fn health_check_fails_if_the_log_is_full() {
        for (full, status, body) in [(0, "200", "ok\n"), (1, "503", "free some on its disk\n")] {
            let mut metrics = Metrics::new();
            put(&mut metrics, MetricKind::Gauge, LOG_FULL, "", full);
            let request = "GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
            let response = send_to(Ready(metrics), request, None).await;
            assert!(has_status_and_body(&response, status, body), "{response}");
        }
    }

    #[tokio::test]
    async fn health_check_names_data_that_needs_an_operator_but_succeeds() {
        for (state, body) in
            [("missing", "ok\ncluster: missing; see `cairn status`\n"), ("repairing", "ok\n")]
        {
            let mut metrics = Metrics::new();
            put(&mut metrics, MetricKind::Gauge, HEALTH_METRIC, "", 1);
            metrics[0].label = Some(("state".into(), state.into()));
            let request = "GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
            let response = send_to(Ready(metrics), request, None).await;
            assert!(has_status_and_body(&response, "200", body), "{response}");
        }
    }

    #[test]
    fn only_a_chunkserver_without_any_volume_in_service_has_lost_all() {
        for (volumes, expected) in [(&[][..], false), (&[0], true), (&[0, 1], false), (&[0, 0], true)] {
            let mut metrics = Metrics::new();
            for is_ready in volumes {
                put(&mut metrics, MetricKind::Gauge, VOLUME_READY, "", *is_ready);
            }
            assert_eq!(has_lost_all_volumes(&metrics), expected, "{volumes:?}");
        }
    }

    #[tokio::test]
    async fn status_page_is_served_with_a_strict_content_security_policy() {
        for (request, status, headers, body) in [
            (
                "GET /",
                "200",
                &["content-type: text/html; charset=utf-8", "default-src 'none'", "frame-ancestors 'none'"][..],
                "</html>\n",
            ),
            // The observer has not polled a state machine yet.
            ("GET /status.json", "503", &["cache-control: no-store"], "starting\n"),
            ("GET /status.json?minutes=1", "400", &[], "minutes is one of [15, 180, 1440]\n"),
            ("POST /", "405", &[], "\r\n\r\n"),
            ("GET /health", "200", &[], "ok\n"),
            (
                "GET /favicon.ico",
                "404",
                &[],
                "not found; try /, /status.json, /health, /live, /ready or /metrics\n",
            ),
        ] {
            let response = send(request, Some(Arc::new(Observer::new(Default::default())))).await;
            assert!(has_status_and_body(&response, status, body), "{request}: {response}");
            let head = response.split_once("\r\n\r\n").unwrap().0;
            assert!(headers.iter().all(|header| head.contains(header)), "{request}: {head}");
        }
    }

    #[tokio::test]
    async fn grpc_client_on_the_http_port_gets_a_clear_error() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let server = tokio::spawn(serve(listener, Arc::new(Ready(Vec::new())), readiness(), None));
        let channel = tonic::transport::Endpoint::from_shared(address).unwrap().connect().await.unwrap();
        let request = tonic_health::pb::HealthCheckRequest::default();
        let response =
            tonic_health::pb::health_client::HealthClient::new(channel).check(request).await.unwrap_err();
        assert!(response.message().contains("grpc-status header missing"), "{response}");
        server.abort();
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_request_times_out() {
        let response = send_to(Ready(Vec::new()), "GET /health HTTP/1.1\r\nHo", None).await;
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 408"), "{response}");
    }
}
