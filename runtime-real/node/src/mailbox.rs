//! One mailbox for each node: the only way into its machine.
//!
//! The queue has no bound of its own. What flows through it is bounded elsewhere: payload bytes by the data plane's
//! budget, disk operations by the windows of the machines that ask for them, calls by their callers, who wait, and block reports by
//! the sessions that bring them.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_core::access::Proof;
use cairn_core::id::{Address, ConnId, OpId, Peer};
use cairn_core::machine::{Input, Machine};
use cairn_core::message::Message;
use tokio::sync::{mpsc, oneshot};

use super::outgoing::Inbox;

/// Takes messages towards the other end of a connection; dropped to close it.
pub type Sink = Box<dyn FnMut(Message) + Send>;

/// Who is at the other end of a connection that was accepted.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// What they have proven.
    pub proof: Option<Arc<Proof>>,
    /// Whence they came; nowhere if it is this process.
    pub from: Option<SocketAddr>,
}

/// What can come into a mailbox.
pub enum Event<M: Machine> {
    Input(Input<M::Request>),
    Call {
        request: M::Request,
        reply: oneshot::Sender<M::Response>,
    },
    Opened {
        conn: ConnId,
        from: Option<SocketAddr>,
        sink: Sink,
    },
    /// An outgoing data connection ended. `link` tells it from a later one to the same address.
    LinkLost {
        address: Address,
        link: u64,
    },
    /// Dropped when it is reached.
    Reached(oneshot::Sender<()>),
    Stop,
}

/// The writing end, for connections, disks and callers.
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

/// Both ends of a new mailbox.
pub(super) fn mailbox<M: Machine>() -> (Mailbox<M>, mpsc::UnboundedReceiver<Event<M>>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Mailbox { sender, conns: Arc::new(AtomicU64::new(1)) }, receiver)
}

impl<M: Machine<Request: Send, Response: Send> + 'static> Inbox for Mailbox<M> {
    fn message(&self, from: Peer, message: Message) {
        self.put(Event::Input(Input::Message { from, message }));
    }

    fn lost(&self, peer: Peer) {
        self.put(Event::Input(Input::PeerLost { peer }));
    }

    fn new_conn(&self, caller: &Caller, sink: Sink) -> ConnId {
        let conn = ConnId(self.conns.fetch_add(1, Ordering::Relaxed));
        self.put(Event::Opened { conn, from: caller.from, sink });
        if let Some(by) = &caller.proof {
            self.put(Event::Input(Input::Proven { peer: Peer::Conn(conn), by: (**by).clone() }));
        }
        conn
    }

    fn handled(&self) -> oneshot::Receiver<()> {
        let (here, reached) = oneshot::channel();
        self.put(Event::Reached(here));
        reached
    }
}

impl<M: Machine> Mailbox<M> {
    /// An outgoing data connection ended.
    pub(super) fn link_lost(&self, address: Address, link: u64) {
        self.put(Event::LinkLost { address, link });
    }

    /// A disk operation ended.
    pub fn disk_done(&self, op: OpId, result: cairn_core::disk::DiskResult) {
        self.put(Event::Input(Input::DiskDone { op, result }));
    }

    /// Asks the machine; the answer fails when the node has ended.
    pub fn call(&self, request: M::Request) -> oneshot::Receiver<M::Response> {
        let (reply, answer) = oneshot::channel();
        self.put(Event::Call { request, reply });
        answer
    }

    /// Ends the node's loop at once, as a crash would.
    pub fn stop(&self) {
        self.put(Event::Stop);
    }

    fn put(&self, event: Event<M>) {
        // A node that has ended reads nothing: dropping the event is all that can be done, and a call's dropped `reply`
        // tells its caller.
        let _ = self.sender.send(event);
    }
}
