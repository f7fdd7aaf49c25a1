//! Accepts a chunkserver's data-plane connections, and passes their messages to the state machine.

mod idle;

use std::sync::Arc;
use std::time::Duration;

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

use self::idle::{Activity, Connections};
use crate::entrance::{self, PortAuth};

/// How often an idle connection is looked for while a new one waits.
const EVICTION_INTERVAL: Duration = Duration::from_millis(250);

/// Accepts connections until aborted. At most `max` are served at once; a further one replaces an idle one,
/// or waits.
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
    let mut connections = Connections::default();
    let limit_log = FailureThrottle::default();
    let protocol_error_log = Arc::new(FailureThrottle::default());
    while let Some(connection) = arrivals.served.recv().await {
        let slot = loop {
            if slots.available_permits() == 0 && !connections.evict_idle() && limit_log.should_log() {
                tracing::warn!(
                    "{max} connections are in use, the limit set by `connections`; new ones must wait"
                );
            }
            if let Ok(Ok(slot)) = tokio::time::timeout(EVICTION_INTERVAL, slots.clone().acquire_owned()).await
            {
                break slot;
            }
        };
        let mailbox = mailbox.clone();
        let budget = budget.clone();
        let protocol_error_log = protocol_error_log.clone();
        let caller = connection.caller().clone();
        let (mut stream, mut unauthenticated_slot) = connection.into_parts();
        let thread_permit = thread.adopt(&mut stream);
        let (runtime, budget) = match thread_permit {
            Some(_) => (thread.runtime().clone(), budget.with_workers(Handle::current())),
            None => (Handle::current(), budget),
        };
        let served = |activity: Arc<Activity>| async move {
            let _thread_permit = thread_permit;
            // An authenticated peer holds no limiter slot, so it cannot be evicted.
            let evicted = unauthenticated_slot.as_ref().map(|slot| slot.evicted.clone()).unwrap_or_default();
            let budget =
                if unauthenticated_slot.is_some() { budget.for_unauthenticated_peer() } else { budget };
            let (queue, receiver) = mpsc::unbounded_channel();
            let mut send = sink(queue);
            let outgoing = activity.clone();
            let send = Box::new(move |message| {
                outgoing.on_sent();
                send(message);
            });
            let peer = Peer::Conn(mailbox.new_conn(&caller, send));
            let inbox = mailbox.clone();
            let sender = peer.clone();
            let incoming = activity.clone();
            let deliver = Box::new(move |message| {
                // After the first message, the state machine decides whether to keep the peer.
                drop(unauthenticated_slot.take());
                incoming.on_received();
                inbox.message(sender.clone(), message);
            });
            let served = connection::serve(stream, receiver, budget, deliver);
            let result = tokio::select! {
                result = served => result,
                () = evicted.cancelled() => Err(ConnectionError::Closed),
                () = activity.evicted.cancelled() => Err(ConnectionError::Closed),
            };
            let from = caller.from.map_or_else(String::new, |from| from.to_string());
            match result {
                Ok(()) | Err(ConnectionError::Closed) => tracing::debug!("{peer} from {from} ended"),
                // Exiting programs send no TLS close_notify. The framing detects a truncated message.
                Err(ConnectionError::Io(error)) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                    tracing::debug!("{peer} from {from} ended without a TLS shutdown");
                }
                // Rate-limit the warning: any peer can send garbage at will.
                Err(error) if !activity.has_received() && !protocol_error_log.should_log() => {
                    tracing::debug!("{peer} from {from}: {error}");
                }
                Err(error) => tracing::warn!("{peer} from {from}: {error}"),
            }
            mailbox.lost(peer);
            drop(slot);
        };
        connections.spawn(&runtime, served);
    }
}
