//! Connections of the data plane that are dialled on demand.

use std::sync::Arc;

use cairn_core::id::Peer;
use cairn_core::machine::Machine;
use tokio::sync::mpsc;

use super::connection::{self, Budget};
use super::environment::Dialer;
use super::log_limit::Trouble;
use super::mailbox::{Mailbox, Sink};
use super::membership::Membership;
use super::socket;

/// Dials for `mailbox`'s node. What is sent while the connection is being made waits for it.
pub fn dialer<M>(mailbox: Mailbox<M>, budget: Budget, membership: Membership) -> Dialer
where
    M: Machine + 'static,
    M::Request: Send,
    M::Response: Send,
{
    let lacking = Arc::new(Trouble::default());
    Box::new(move |address, proven, link| {
        let (queue, waiting) = mpsc::unbounded_channel();
        let (mailbox, budget, lacking) = (mailbox.clone(), budget.clone(), lacking.clone());
        let membership = membership.clone();
        tokio::spawn(async move {
            let end = match membership.dial_server(&address.0, proven).await {
                Ok(stream) => {
                    let peer = Peer::Dial(address.clone());
                    let to = mailbox.clone();
                    let deliver = Box::new(move |message| to.message(peer.clone(), message));
                    connection::serve(stream, waiting, budget, deliver).await
                }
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
            mailbox.link_lost(address, link);
        });
        sink(queue)
    })
}

/// Takes messages for a connection that [`connection::serve`] serves from the other end of `queue`.
pub fn sink(queue: mpsc::UnboundedSender<cairn_core::message::Message>) -> Sink {
    Box::new(move |message| {
        // A connection that has ended takes nothing: the machine hears of its end separately.
        let _ = queue.send(message);
    })
}
