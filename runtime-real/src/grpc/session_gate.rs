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
            let mut state = self.lock();
            let Some((conn, messages)) = state.queue.release() else { return };
            for message in messages {
                self.inbox.message(Peer::Conn(conn), Message::FromServer(message));
            }
            state.paused.remove(&conn);
        }
    }
}
