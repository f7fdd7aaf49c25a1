//! Accepts a chunkserver's data-plane connections, and passes their messages to the state machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_core::chunkserver::Chunkserver;
use cairn_core::id::Peer;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use cairn_node::connection::{self, Budget, ConnectionError};
use cairn_node::dialer::sink;
use cairn_node::log_limit::FailureThrottle;
use cairn_node::mailbox::Mailbox;
use cairn_node::outgoing::Inbox as _;
use cairn_node::thread::MachineThread;

use crate::entrance::{self, PortAuth};

/// Accepts connections until aborted. At most `max` are served at once; further ones wait.
pub(crate) async fn accept(
    listener: TcpListener,
    auth: Option<PortAuth>,
    mailbox: Mailbox<Chunkserver>,
    thread: MachineThread,
    budget: Budget,
    max: u32,
) {
    let (arrivals, accepting) = entrance::open(listener, auth, "the data plane");
    tokio::select! {
        () = serve(arrivals, mailbox, thread, budget, max) => {}
        never = accepting => match never {},
    }
}

async fn serve(
    mut arrivals: entrance::Arrivals,
    mailbox: Mailbox<Chunkserver>,
    thread: MachineThread,
    budget: Budget,
    max: u32,
) {
    let slots = Arc::new(Semaphore::new(max.max(1) as usize));
    let mut connections = tokio::task::JoinSet::new();
    let limit_log = FailureThrottle::default();
    let protocol_error_log = Arc::new(FailureThrottle::default());
    loop {
        if slots.available_permits() == 0 && limit_log.should_log() {
            tracing::warn!("{max} connections are open, the limit set by `connections`; new ones must wait");
        }
        let Ok(slot) = slots.clone().acquire_owned().await else { return };
        while connections.try_join_next().is_some() {}
        let Some(connection) = arrivals.served.recv().await else { return };
        let (mailbox, budget, protocol_error_log) =
            (mailbox.clone(), budget.clone(), protocol_error_log.clone());
        let caller = connection.caller().clone();
        let (mut stream, mut unauthenticated_slot) = connection.into_parts();
        let thread_permit = thread.adopt(&mut stream);
        let (runtime, budget) = match thread_permit {
            Some(_) => (thread.runtime().clone(), budget.with_workers(Handle::current())),
            None => (Handle::current(), budget),
        };
        let served = async move {
            let _thread_permit = thread_permit;
            // An authenticated peer holds no limiter slot, so it cannot be evicted.
            let evicted = unauthenticated_slot.as_ref().map(|slot| slot.evicted.clone()).unwrap_or_default();
            let budget =
                if unauthenticated_slot.is_some() { budget.for_unauthenticated_peer() } else { budget };
            let (queue, receiver) = mpsc::unbounded_channel();
            let peer = Peer::Conn(mailbox.new_conn(&caller, sink(queue)));
            let (inbox, sender) = (mailbox.clone(), peer.clone());
            let has_sent_message = Arc::new(AtomicBool::new(false));
            let has_sent = has_sent_message.clone();
            let deliver = Box::new(move |message| {
                // After the first message, the state machine decides whether to keep the peer.
                drop(unauthenticated_slot.take());
                has_sent.store(true, Ordering::Relaxed);
                inbox.message(sender.clone(), message);
            });
            let served = connection::serve(stream, receiver, budget, deliver);
            let result = tokio::select! {
                result = served => result,
                () = evicted.cancelled() => Err(ConnectionError::Closed),
            };
            let from = caller.from.map_or_else(String::new, |from| from.to_string());
            match result {
                Ok(()) | Err(ConnectionError::Closed) => tracing::debug!("{peer} from {from} ended"),
                // Exiting programs send no TLS close_notify. The framing detects a truncated message.
                Err(ConnectionError::Io(error)) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                    tracing::debug!("{peer} from {from} ended without a TLS shutdown");
                }
                // Rate-limit the warning: any peer can send garbage at will.
                Err(error)
                    if !has_sent_message.load(Ordering::Relaxed) && !protocol_error_log.should_log() =>
                {
                    tracing::debug!("{peer} from {from}: {error}");
                }
                Err(error) => tracing::warn!("{peer} from {from}: {error}"),
            }
            mailbox.lost(peer);
            drop(slot);
        };
        connections.spawn_on(served, &runtime);
    }
}
