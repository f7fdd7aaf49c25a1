//! Accepts connections and survives descriptor exhaustion: existing connections continue, a rate-limited
//! warning is logged, and waiting peers are accepted once descriptors are available.

use std::io::ErrorKind::{ConnectionAborted, Interrupted};
use std::net::SocketAddr;
use std::time::Duration;

use cairn_node::log_limit::FailureThrottle;
use cairn_node::socket::{self, remedy_for};
use tokio::net::{TcpListener, TcpStream};

/// The delay after a failed accept. Without it the loop would spin, because the kernel keeps reporting the
/// same connection.
const PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections to one port. It never fails.
#[derive(Debug)]
pub(crate) struct Acceptor {
    listener: TcpListener,
    port_name: &'static str,
    failure_log: FailureThrottle,
}

impl Acceptor {
    pub(crate) fn new(listener: TcpListener, port_name: &'static str) -> Acceptor {
        Acceptor { listener, port_name, failure_log: FailureThrottle::default() }
    }

    /// Returns the next connection, configured with [`socket::tune`].
    pub(crate) async fn accept(&self) -> (TcpStream, SocketAddr) {
        let port_name = self.port_name;
        loop {
            match self.listener.accept().await {
                Ok((stream, from)) => {
                    if let Some(failures) = self.failure_log.on_success() {
                        tracing::info!("{port_name} accepts connections again, after {failures} attempts");
                    }
                    // This fails if the connection has already closed, which the first read will show.
                    let _ = socket::tune(&stream);
                    return (stream, from);
                }
                // Linux reports errors of a single pending connection here. They do not affect the next one.
                Err(error) if matches!(error.kind(), ConnectionAborted | Interrupted) => {}
                Err(error) => {
                    let remedy = remedy_for(&error).unwrap_or("trying again");
                    if self.failure_log.should_log() {
                        tracing::warn!(
                            "{port_name} can't accept connections: {error}: {remedy}; new connections must wait"
                        );
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}
