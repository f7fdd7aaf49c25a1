//! Accepting connections, also when there are no descriptors: the others go on, the log says so now and then, and those who
//! wait are accepted as soon as there are some again.

use std::io::ErrorKind::{ConnectionAborted, Interrupted};
use std::net::SocketAddr;
use std::time::Duration;

use cairn_node::log_limit::Trouble;
use cairn_node::socket::{self, lack};
use tokio::net::{TcpListener, TcpStream};

/// After a failure to accept the next attempt waits so long: the kernel reports the same connection again and again.
const PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections to one port. It never fails.
#[derive(Debug)]
pub(crate) struct Acceptor {
    listener: TcpListener,
    /// What the port is for, in the log.
    serves: &'static str,
    trouble: Trouble,
}

impl Acceptor {
    pub(crate) fn new(listener: TcpListener, serves: &'static str) -> Acceptor {
        Acceptor { listener, serves, trouble: Trouble::default() }
    }

    /// The next connection, set up as [`socket::tune`] does.
    pub(crate) async fn accept(&self) -> (TcpStream, SocketAddr) {
        let serves = self.serves;
        loop {
            match self.listener.accept().await {
                Ok((stream, from)) => {
                    if let Some(failures) = self.trouble.over() {
                        tracing::info!("{serves} accepts connections again, after {failures} attempts");
                    }
                    // A connection that has ended meanwhile can't be set up; whoever reads from it finds out.
                    let _ = socket::tune(&stream);
                    return (stream, from);
                }
                // Linux reports here what went wrong with one connection before it was accepted: the next one is another.
                Err(error) if matches!(error.kind(), ConnectionAborted | Interrupted) => {}
                Err(error) => {
                    let cure = lack(&error).unwrap_or("trying again");
                    if self.trouble.is_news() {
                        tracing::warn!(
                            "{serves} can't accept connections: {error}: {cure}; those who ask wait meanwhile"
                        );
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}
