//! Opens outgoing data-plane connections on demand.

use std::sync::Arc;

use cairn_core_types::id::{Address, ServerId};
use tokio::sync::mpsc;

use super::connection::{self, Budget};
use super::log_limit::FailureThrottle;
use super::mailbox::Sink;
use super::membership::Membership;
use super::socket;

/// Opens one node's outgoing data connections.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) budget: Budget,
    pub(super) membership: Membership,
    pub(super) lacking: Arc<FailureThrottle>,
}

impl Dialer {
    /// Returns a sink for messages to `address`, which queue while the connection is established. Responses
    /// go to `deliver`, and `lost` is called when the connection ends.
    pub(super) fn dial(
        &self,
        address: Address,
        proven: Option<ServerId>,
        deliver: Sink,
        lost: Box<dyn FnOnce(Address) + Send>,
    ) -> Sink {
        let (queue, waiting) = mpsc::unbounded_channel();
        let Dialer { budget, membership, lacking } = self.clone();
        tokio::spawn(async move {
            let end = match membership.dial_server(&address.0, proven).await {
                Ok(stream) => connection::serve(stream, waiting, budget, deliver).await,
                Err(error) => {
                    // Log local resource exhaustion here: the state machine only sees an unreachable peer.
                    if socket::is_resource_exhaustion(&error) && lacking.should_log() {
                        tracing::warn!("can't connect to {address}: {error}");
                    }
                    Err(error.into())
                }
            };
            if let Err(broken) = end {
                tracing::debug!("connection to {address}: {broken}");
            }
            lost(address);
        });
        sink(queue)
    }
}

/// Returns a sink that feeds `queue`, which [`connection::serve`] drains.
pub fn sink(queue: mpsc::UnboundedSender<cairn_core_types::message::Message>) -> Sink {
    Box::new(move |message| {
        // Messages to a closed connection are dropped. The state machine is notified of the close separately.
        let _ = queue.send(message);
    })
}
