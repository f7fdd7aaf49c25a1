//! Decides when a chunkserver's message may enter the master's mailbox.
//!
//! Report pages and registrations are *bulk* messages: all chunkservers send them at once after a failover,
//! and each takes long to handle. The mailbox holds at most one, so Raft messages, heartbeats and requests
//! wait for at most one. A session's messages stay in order, except that heartbeats overtake the others.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use cairn_core_types::limits::Limit;
use cairn_core_types::message::FromServer;

/// Beyond this many held messages and replicas in them, sessions stop reading. That is about 160 MB.
const MAX_HELD: Limit<usize> = Limit::new("reports.held", 4_000_000, 4);

/// The messages that wait in front of the master's mailbox. `K` identifies a connection.
///
/// The runtime appends what [`push`](Self::push) and [`release`](Self::release) return to the mailbox. While
/// the queue [is busy](Self::is_busy), it calls `release` each time the master has handled the last bulk
/// message.
#[derive(Debug)]
pub struct SessionQueue<K> {
    /// The first message of each backlog is a bulk message.
    backlogs: BTreeMap<K, VecDeque<FromServer>>,
    /// The connections whose backlog begins with a registration. These go first, because a chunkserver that
    /// gets no response tries another master.
    registrations: VecDeque<K>,
    /// The other connections with a backlog.
    pages: VecDeque<K>,
    held: usize,
    is_busy: bool,
}

impl<K> Default for SessionQueue<K> {
    fn default() -> Self {
        let (registrations, pages) = Default::default();
        SessionQueue { backlogs: BTreeMap::new(), registrations, pages, held: 0, is_busy: false }
    }
}

fn is_bulk(message: &FromServer) -> bool {
    matches!(
        message,
        FromServer::Register { .. } | FromServer::BlockReport { .. } | FromServer::ReportPage { .. }
    )
}

/// Estimates a message's memory, in replicas.
fn weight(message: &FromServer) -> usize {
    let own = size_of::<FromServer>() / size_of::<cairn_core_types::message::ReplicaReport>();
    match message {
        FromServer::BlockReport { replicas, .. } | FromServer::ReportPage { replicas, .. } => {
            own + replicas.len()
        }
        _ => own,
    }
}

impl<K: Clone + Ord> SessionQueue<K> {
    /// Returns a message that has arrived if it may enter the mailbox now, and otherwise holds it.
    pub fn push(&mut self, connection: K, message: FromServer) -> Option<FromServer> {
        if let Some(backlog) = self.backlogs.get_mut(&connection) {
            if matches!(message, FromServer::Heartbeat { .. }) {
                return Some(message);
            }
            self.held += weight(&message);
            backlog.push_back(message);
            return None;
        }
        if !is_bulk(&message) || !core::mem::replace(&mut self.is_busy, true) {
            return Some(message);
        }
        self.held += weight(&message);
        self.enqueue(connection, VecDeque::from([message]));
        None
    }

    fn enqueue(&mut self, connection: K, backlog: VecDeque<FromServer>) {
        match backlog.front() {
            None => return,
            Some(FromServer::Register { .. }) => self.registrations.push_back(connection.clone()),
            Some(_) => self.pages.push_back(connection.clone()),
        }
        self.backlogs.insert(connection, backlog);
    }

    /// Returns whether a bulk message is in the mailbox.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Returns the next bulk message, and the other messages that waited directly behind it. With `None`, the
    /// queue is no longer busy.
    pub fn release(&mut self) -> Option<(K, Vec<FromServer>)> {
        let connection = self.registrations.pop_front().or_else(|| self.pages.pop_front());
        self.is_busy = connection.is_some();
        let (connection, mut backlog) = self.backlogs.remove_entry(&connection?)?;
        let count = 1 + backlog.iter().skip(1).take_while(|message| !is_bulk(message)).count();
        let messages: Vec<FromServer> = backlog.drain(..count).collect();
        self.held -= messages.iter().map(weight).sum::<usize>();
        self.enqueue(connection.clone(), backlog);
        Some((connection, messages))
    }

    /// Returns whether the runtime must stop reading a connection until `release` returns it. Only
    /// chunkservers that send whole reports unasked can fill the queue.
    pub fn is_full(&self, connection: &K) -> bool {
        self.held > MAX_HELD.get() && self.backlogs.contains_key(connection)
    }

    /// Discards the messages of a connection that has ended. The chunkserver reports again in its next
    /// session.
    pub fn remove(&mut self, connection: &K) {
        let Some(backlog) = self.backlogs.remove(connection) else { return };
        self.held -= backlog.iter().map(weight).sum::<usize>();
        self.registrations.retain(|other| other != connection);
        self.pages.retain(|other| other != connection);
    }
}
