//! Connections of the data plane that are dialled on demand.

use std::sync::Arc;

use cairn_core::id::{Address, ServerId};
use tokio::sync::mpsc;

use super::connection::{self, Budget};
use super::log_limit::Trouble;
use super::mailbox::Sink;
use super::membership::Membership;
use super::socket;

/// Opens one node's outgoing data connections.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) budget: Budget,
    pub(super) membership: Membership,
    pub(super) lacking: Arc<Trouble>,
}

impl Dialer {
    /// Takes messages for `address`; they wait while the connection is being made. Answers go to `deliver`, and `lost` is told of its end.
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
                    // Nobody else can tell: to the machine the other side is out of reach.
                    if socket::is_lack(&error) && lacking.is_news() {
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

/// Takes messages for a connection that [`connection::serve`] serves from the other end of `queue`.
pub fn sink(queue: mpsc::UnboundedSender<cairn_core::message::Message>) -> Sink {
    Box::new(move |message| {
        // A connection that has ended takes nothing: the machine hears of its end separately.
        let _ = queue.send(message);
    })
}
