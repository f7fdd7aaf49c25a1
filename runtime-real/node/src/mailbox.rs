//! A node's mailbox, the only way for inputs to reach its state machine.
//!
//! The queue is unbounded, because each source is bounded elsewhere: payloads by the data plane's memory
//! budget, disk operations by the windows of the state machines, calls by their waiting callers, and block
//! reports by their sessions.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_core_types::access::Proof;
use cairn_core_types::disk::DiskResult;
use cairn_core_types::id::{Address, ConnId, OpId, Peer};
use cairn_core_types::machine::{Input, Machine};
use cairn_core_types::message::Message;
use tokio::sync::{mpsc, oneshot};

use super::outgoing::Inbox;

/// Sends messages to the other end of a connection. Dropping it closes the connection.
pub type Sink = Box<dyn FnMut(Message) + Send>;

/// The peer of an accepted connection.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The peer's authenticated identity, if any.
    pub proof: Option<Arc<Proof>>,
    /// The peer's address, or `None` if it is in this process.
    pub from: Option<SocketAddr>,
}

/// An event in a mailbox.
pub enum Event<M: Machine> {
    Input(Input<M::Request>),
    /// Results that arrive together wake the node only once.
    DiskDone(Vec<(OpId, DiskResult)>),
    Call {
        request: M::Request,
        reply: oneshot::Sender<M::Response>,
    },
    Opened {
        conn: ConnId,
        from: Option<SocketAddr>,
        sink: Sink,
    },
    /// An outgoing data connection ended. `link` distinguishes it from a later one to the same address.
    LinkLost {
        address: Address,
        link: u64,
    },
    /// A barrier: the sender is dropped when this event is dequeued.
    Reached(oneshot::Sender<()>),
    Stop,
}

/// The sending end of a mailbox, used by connections, disks and callers.
pub struct Mailbox<M: Machine> {
    sender: mpsc::UnboundedSender<Event<M>>,
    conns: Arc<AtomicU64>,
}

impl<M: Machine> Clone for Mailbox<M> {
    fn clone(&self) -> Self {
        Mailbox { sender: self.sender.clone(), conns: self.conns.clone() }
    }
}

impl<M: Machine> fmt::Debug for Mailbox<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mailbox")
    }
}

/// Creates a mailbox and its receiving end.
pub(super) fn mailbox<M: Machine>() -> (Mailbox<M>, mpsc::UnboundedReceiver<Event<M>>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Mailbox { sender, conns: Arc::new(AtomicU64::new(1)) }, receiver)
}

impl<M: Machine<Request: Send, Response: Send> + 'static> Inbox for Mailbox<M> {
    fn message(&self, from: Peer, message: Message) {
        self.send_event(Event::Input(Input::Message { from, message }));
    }

    fn lost(&self, peer: Peer) {
        self.send_event(Event::Input(Input::PeerLost { peer }));
    }

    fn new_conn(&self, caller: &Caller, sink: Sink) -> ConnId {
        let conn = ConnId(self.conns.fetch_add(1, Ordering::Relaxed));
        self.send_event(Event::Opened { conn, from: caller.from, sink });
        if let Some(by) = &caller.proof {
            self.send_event(Event::Input(Input::PeerAuthenticated {
                peer: Peer::Conn(conn),
                by: (**by).clone(),
            }));
        }
        conn
    }

    fn handled(&self) -> oneshot::Receiver<()> {
        let (sender, reached) = oneshot::channel();
        self.send_event(Event::Reached(sender));
        reached
    }
}

impl<M: Machine> Mailbox<M> {
    /// Reports that an outgoing data connection ended.
    pub(super) fn link_lost(&self, address: Address, link: u64) {
        self.send_event(Event::LinkLost { address, link });
    }

    /// Reports that disk operations completed.
    pub fn disk_done(&self, results: Vec<(OpId, DiskResult)>) {
        self.send_event(Event::DiskDone(results));
    }

    /// Sends a call to the state machine. The receiver fails if the node has stopped.
    pub fn call(&self, request: M::Request) -> oneshot::Receiver<M::Response> {
        let (reply, response) = oneshot::channel();
        self.send_event(Event::Call { request, reply });
        response
    }

    /// Stops the node's event loop without a clean shutdown, as a crash would.
    pub fn stop(&self) {
        self.send_event(Event::Stop);
    }

    fn send_event(&self, event: Event<M>) {
        // If the node has stopped, the event is dropped. A caller notices, because its `reply` is dropped
        // too.
        let _ = self.sender.send(event);
    }
}
