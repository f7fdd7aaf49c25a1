//! Passes the messages of all chunkserver sessions to the master's mailbox, as [`SessionQueue`] decides.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_core::id::{ConnId, Peer};
use cairn_core::master::SessionQueue;
use cairn_core::message::{FromServer, Message};
use cairn_node::outgoing::Inbox;
use tokio::sync::oneshot;

#[derive(Default)]
struct State {
    queue: SessionQueue<ConnId>,
    /// The sessions that have stopped reading. Each resumes when its sender is dropped.
    paused: HashMap<ConnId, oneshot::Sender<()>>,
}

/// Messages enter the mailbox while the state is locked, which keeps each session's messages in order.
pub(super) struct SessionGate {
    inbox: Arc<dyn Inbox>,
    state: Mutex<State>,
}

impl SessionGate {
    pub(super) fn new(inbox: Arc<dyn Inbox>) -> Arc<SessionGate> {
        Arc::new(SessionGate { inbox, state: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delivers or holds a message. If this returns a receiver, the session must await it before it reads on.
    pub(super) fn push(self: &Arc<Self>, conn: ConnId, message: FromServer) -> Option<oneshot::Receiver<()>> {
        let mut state = self.lock();
        let was_busy = state.queue.is_busy();
        if let Some(message) = state.queue.push(conn, message) {
            self.inbox.message(Peer::Conn(conn), Message::FromServer(message));
        }
        if state.queue.is_busy() && !was_busy {
            tokio::spawn(self.clone().drain());
        }
        state.queue.is_full(&conn).then(|| {
            let (resume, resumed) = oneshot::channel();
            state.paused.insert(conn, resume);
            resumed
        })
    }

    /// Discards what a session that has ended left behind.
    pub(super) fn close(&self, conn: ConnId) {
        let mut state = self.lock();
        state.queue.remove(&conn);
        state.paused.remove(&conn);
    }

    /// Delivers the held messages, each time the master has caught up.
    async fn drain(self: Arc<Self>) {
        loop {
            let _ = self.inbox.handled().await;
            // On the master's thread, this task and the master would otherwise take turns for dozens of pages
            // before tokio polls the sockets, while requests and Raft messages wait unread.
            tokio::task::yield_now().await;
            let mut state = self.lock();
            let Some((conn, messages)) = state.queue.release() else { return };
            for message in messages {
                self.inbox.message(Peer::Conn(conn), Message::FromServer(message));
            }
            state.paused.remove(&conn);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use cairn_node::mailbox::{Caller, Sink};
    use tokio::net::UnixStream;
    use tokio::sync::mpsc;

    use super::*;

    /// Holds `None` for a message, and the sender for a barrier.
    struct Mailbox(mpsc::UnboundedSender<Option<oneshot::Sender<()>>>);

    impl Inbox for Mailbox {
        fn message(&self, _: Peer, _: Message) {
            let _ = self.0.send(None);
        }

        fn lost(&self, _: Peer) {}

        fn new_conn(&self, _: &Caller, _: Sink) -> ConnId {
            unreachable!("the gate opens no connection")
        }

        fn handled(&self) -> oneshot::Receiver<()> {
            let (sender, reached) = oneshot::channel();
            let _ = self.0.send(Some(sender));
            reached
        }
    }

    #[tokio::test]
    async fn sockets_are_read_between_pages() {
        let (mut client, socket) = std::os::unix::net::UnixStream::pair().unwrap();
        socket.set_nonblocking(true).unwrap();
        let socket = UnixStream::from_std(socket).unwrap();
        let request = tokio::spawn(async move { socket.readable().await });
        let (sender, mut events) = mpsc::unbounded_channel();
        let gate = SessionGate::new(Arc::new(Mailbox(sender)));
        for conn in 0..100 {
            gate.push(ConnId(conn), FromServer::BlockReport { report: 1, replicas: Vec::new(), last: true });
        }
        let master = tokio::spawn(async move {
            client.write_all(b"request").unwrap();
            let mut pages = 0;
            while !request.is_finished() {
                pages += usize::from(events.recv().await.unwrap().is_none());
            }
            pages
        });
        let pages = master.await.unwrap();
        assert!(pages <= 2, "the request waited for {pages} pages");
    }
}
