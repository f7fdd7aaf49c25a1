//! Accepts a chunkserver's data-plane connections, and passes their messages to the state machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_core::chunkserver::Chunkserver;
use cairn_core::id::Peer;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};

use cairn_node::connection::{self, Broken, Budget};
use cairn_node::dialer::sink;
use cairn_node::log_limit::FailureThrottle;
use cairn_node::mailbox::Mailbox;
use cairn_node::outgoing::Inbox as _;

use crate::entrance::{self, PortAuth};

/// Accepts connections until aborted. At most `max` are served at once; further ones wait.
pub(crate) async fn accept(
    listener: TcpListener,
    door: Option<PortAuth>,
    mailbox: Mailbox<Chunkserver>,
    budget: Budget,
    max: u32,
) {
    let (arrivals, accepting) = entrance::open(listener, door, "the data plane");
    tokio::select! {
        () = serve(arrivals, mailbox, budget, max) => {}
        never = accepting => match never {},
    }
}

async fn serve(mut arrivals: entrance::Arrivals, mailbox: Mailbox<Chunkserver>, budget: Budget, max: u32) {
    let places = Arc::new(Semaphore::new(max.max(1) as usize));
    let mut connections = tokio::task::JoinSet::new();
    let (crowded, nonsense) = (FailureThrottle::default(), Arc::new(FailureThrottle::default()));
    loop {
        if places.available_permits() == 0 && crowded.should_log() {
            tracing::warn!("{max} connections are open, the limit set by `connections`; new ones must wait");
        }
        let Ok(place) = places.clone().acquire_owned().await else { return };
        while connections.try_join_next().is_some() {}
        let Some(entrant) = arrivals.served.recv().await else { return };
        let (mailbox, budget, nonsense) = (mailbox.clone(), budget.clone(), nonsense.clone());
        connections.spawn(async move {
            let caller = entrant.caller().clone();
            let (stream, mut unknown) = entrant.into_parts();
            // An authenticated peer holds no limiter slot, so it cannot be evicted.
            let lost = unknown.as_ref().map(|place| place.lost.clone()).unwrap_or_default();
            let budget = if unknown.is_some() { budget.for_unauthenticated_peer() } else { budget };
            let (queue, waiting) = mpsc::unbounded_channel();
            let peer = Peer::Conn(mailbox.new_conn(&caller, sink(queue)));
            let (to, sender) = (mailbox.clone(), peer.clone());
            let speaks = Arc::new(AtomicBool::new(false));
            let spoke = speaks.clone();
            let deliver = Box::new(move |message| {
                // After the first message, the state machine decides whether to keep the peer.
                drop(unknown.take());
                spoke.store(true, Ordering::Relaxed);
                to.message(sender.clone(), message);
            });
            let served = connection::serve(stream, waiting, budget, deliver);
            let end = tokio::select! {
                end = served => end,
                () = lost.cancelled() => Err(Broken::Closed),
            };
            let from = caller.from.map_or_else(String::new, |from| from.to_string());
            match end {
                Ok(()) | Err(Broken::Closed) => tracing::debug!("{peer} from {from} ended"),
                // Exiting programs send no TLS close_notify. The framing detects a truncated message.
                Err(Broken::Io(error)) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                    tracing::debug!("{peer} from {from} ended without a TLS shutdown");
                }
                // Rate-limit the warning: any peer can send garbage at will.
                Err(broken) if !speaks.load(Ordering::Relaxed) && !nonsense.should_log() => {
                    tracing::debug!("{peer} from {from}: {broken}");
                }
                Err(broken) => tracing::warn!("{peer} from {from}: {broken}"),
            }
            mailbox.lost(peer);
            drop(place);
        });
    }
}
