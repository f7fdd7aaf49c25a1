//! A client that fetches `/status.json` from a master's gRPC port.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use cairn_core::id::Address;
use cairn_node::membership::Membership;
use cairn_node::outgoing::{self, root_cause};
use cairn_settings::ClientOptions;
use serde_json::Value;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, StatusCode, header};
use tonic::transport::Channel;

/// The maximum size of the document, enough for 10,000 chunkservers.
const MAX_BYTES: usize = 256 * 1024 * 1024;

/// Why the status could not be fetched.
#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    /// The master's address is invalid.
    #[error("{master} is not an address: {reason}")]
    Address {
        /// The address as given.
        master: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The master is unreachable, or has no status at the moment.
    #[error("the master at {master} cannot report the cluster status: {reason}")]
    Unavailable {
        /// The master's address.
        master: String,
        /// The error from the master or the connection.
        reason: String,
    },
    /// The master's release does not serve `/status.json`.
    #[error("the master at {master} runs a release that keeps no history; use `cairn status`")]
    Older {
        /// The master's address.
        master: String,
    },
}

/// Fetches the status document from a cluster's masters.
#[derive(Clone, Debug)]
pub struct Remote {
    masters: Vec<(String, Channel)>,
}

impl Remote {
    /// Creates a client without an identity. It connects on first use.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn new(masters: &[String]) -> Result<Remote, RemoteError> {
        let masters = masters.to_vec();
        Remote::of(&ClientOptions { masters, identity: "none".into(), ..ClientOptions::default() })
    }

    /// Creates a client with the masters and identity in `options`.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn of(options: &ClientOptions) -> Result<Remote, RemoteError> {
        Remote::known_as(&options.masters, &cairn_client::membership::of(options))
    }

    pub(super) fn known_as(masters: &[String], membership: &Membership) -> Result<Remote, RemoteError> {
        let channel = |master: &String| match outgoing::channel(&Address::new(master), membership) {
            Ok(channel) => Ok((master.clone(), channel)),
            Err(status) => {
                let reason = status.message().to_owned();
                Err(RemoteError::Address { master: master.clone(), reason })
            }
        };
        Ok(Remote { masters: masters.iter().map(channel).collect::<Result<_, _>>()? })
    }

    /// Fetches `/status.json` from the first master that provides it, with the history of the last `minutes`,
    /// which must be one of [`MINUTES`](super::MINUTES).
    pub async fn document(&self, minutes: u32, timeout: Duration) -> Result<Value, RemoteError> {
        let mut first_error = None;
        for (master, channel) in &self.masters {
            let result = tokio::time::timeout(timeout, send_request(master, channel.clone(), minutes)).await;
            let timed_out = || RemoteError::Unavailable {
                master: master.clone(),
                reason: format!("no response within {} s", timeout.as_secs()),
            };
            match result.unwrap_or_else(|_| Err(timed_out())) {
                Ok(document) => return Ok(document),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| RemoteError::Address {
            master: String::new(),
            reason: "no master address was given".into(),
        }))
    }
}

async fn send_request(master: &str, mut channel: Channel, minutes: u32) -> Result<Value, RemoteError> {
    let unavailable = |reason: String| RemoteError::Unavailable { master: master.to_owned(), reason };
    std::future::poll_fn(|context| channel.poll_ready(context))
        .await
        .map_err(|error| unavailable(root_cause(&error)))?;
    let request = Request::get(format!("/status.json?minutes={minutes}")).body(tonic::body::Body::empty());
    let request = request.map_err(|error| unavailable(error.to_string()))?;
    let response = channel.call(request).await.map_err(|error| unavailable(root_cause(&error)))?;
    let (head, body) = response.into_parts();
    let kind =
        head.headers.get(header::CONTENT_TYPE).map(|kind| kind.as_bytes().to_vec()).unwrap_or_default();
    // For an unknown path, tonic returns a gRPC error with HTTP status 200.
    if kind.starts_with(b"application/grpc") || head.status == StatusCode::NOT_FOUND {
        return Err(RemoteError::Older { master: master.to_owned() });
    }
    let body = to_bytes(Body::new(body), MAX_BYTES).await.map_err(|error| unavailable(root_cause(&error)))?;
    if head.status != StatusCode::OK {
        return Err(unavailable(String::from_utf8_lossy(&body).trim().to_owned()));
    }
    serde_json::from_slice(&body).map_err(|error| unavailable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::net::TcpListener;
    use tokio::sync::watch;
    use tokio_util::sync::CancellationToken;

    use super::super::health::tests::{cluster, server};
    use super::super::observer::tests::Scripted;
    use super::super::{Observer, document, observe};
    use super::*;
    use crate::grpc::{self, Calls};

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn remote(master: &str) -> Result<Remote, RemoteError> {
        Remote::new(&[master.into()])
    }

    /// Fetches the status from a master whose gRPC port also serves `pages`.
    async fn fetch_document(pages: axum::Router) -> Result<Value, RemoteError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let machine = Scripted::new(Ok(cluster(Vec::new())));
        let stop = CancellationToken::new();
        let (_ready, ready) = watch::channel(true);
        let thread = cairn_node::thread::MachineThread::start("master").unwrap();
        let served = tokio::spawn(grpc::serve(listener.into(), thread, machine, pages, ready, stop.clone()));
        let result = remote(&address).unwrap().document(180, TIMEOUT).await;
        stop.cancel();
        served.await.unwrap().unwrap();
        result
    }

    #[tokio::test]
    async fn remote_returns_the_status_or_the_reason_for_failure() {
        let older = fetch_document(axum::Router::new()).await.unwrap_err();
        assert!(matches!(older, RemoteError::Older { .. }), "{older}");
        let observer = Arc::new(Observer::new(Membership::None));
        let starting = fetch_document(document(observer.clone())).await.unwrap_err();
        assert!(starting.to_string().ends_with("cannot report the cluster status: starting"), "{starting}");

        let machine = Scripted::new(Ok(cluster(vec![server(true, true, true)])));
        let observing = tokio::spawn(observe(Calls::new(machine), observer.clone()));
        while observer.document(0).is_err() {
            tokio::task::yield_now().await;
        }
        observing.abort();
        let state = fetch_document(document(observer)).await.unwrap();
        assert_eq!(
            (&state["history"]["minutes"], &state["servers"][0]["state"]),
            (&180.into(), &"live".into())
        );
    }

    #[tokio::test]
    async fn invalid_or_unreachable_address_is_reported() {
        assert!(matches!(remote("a b"), Err(RemoteError::Address { .. })));
        // The port was bound and released, so nothing listens there.
        let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        let error = remote(&address).unwrap().document(15, TIMEOUT).await.unwrap_err();
        assert!(matches!(&error, RemoteError::Unavailable { master, .. } if *master == address), "{error}");
    }
}
