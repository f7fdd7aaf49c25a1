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
    pub(super) exhaustion_log: Arc<FailureThrottle>,
}

impl Dialer {
    /// Returns a sink for messages to `address`, which queue while the connection is established. Responses
    /// go to `deliver`, and `on_lost` is called when the connection ends.
    pub(super) fn dial(
        &self,
        address: Address,
        expected_server: Option<ServerId>,
        deliver: Sink,
        on_lost: Box<dyn FnOnce(Address) + Send>,
    ) -> Sink {
        let (queue, receiver) = mpsc::unbounded_channel();
        let Dialer { budget, membership, exhaustion_log } = self.clone();
        tokio::spawn(async move {
            let result = match membership.dial_server(&address.0, expected_server).await {
                Ok(stream) => connection::serve(stream, receiver, budget, deliver).await,
                Err(error) => {
                    // Log local resource exhaustion here: the state machine only sees an unreachable peer.
                    if socket::is_resource_exhaustion(&error) && exhaustion_log.should_log() {
                        tracing::warn!("can't connect to {address}: {error}");
                    }
                    Err(error.into())
                }
            };
            if let Err(error) = result {
                tracing::debug!("connection to {address}: {error}");
            }
            on_lost(address);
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
