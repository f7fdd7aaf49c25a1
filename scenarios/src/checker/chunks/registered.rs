//! Tracks, from the messages alone, which chunkservers are registered with a master. Shared by the checkers
//! of what a master may know.

use std::collections::BTreeMap;

use cairn_core::id::{BootId, Incarnation, Peer, ProcessId, ServerId, VolumeId};
use cairn_core::message::{FromServer, Message, ToServer};

/// A server's session.
#[derive(Clone, Debug)]
pub(super) struct Session {
    peer: Peer,
    pub(super) boot: BootId,
    pub(super) process: ProcessId,
    pub(super) volumes: Vec<VolumeId>,
}

impl Session {
    /// Returns the server's current incarnation for `volume`, if it still has that volume.
    pub(super) fn incarnation(&self, volume: VolumeId) -> Option<Incarnation> {
        self.volumes.contains(&volume).then_some(Incarnation {
            volume,
            boot: self.boot,
            process: self.process,
        })
    }
}

/// The sessions of one process of a master.
#[derive(Debug, Default)]
pub(super) struct Registrations {
    master: ProcessId,
    pending: BTreeMap<Peer, (ServerId, Session)>,
    pub(super) sessions: BTreeMap<ServerId, Session>,
}

impl Registrations {
    /// Returns whether `process` is a new process of this master, and if so resets all registrations.
    pub(super) fn reset_if_new_process(&mut self, process: ProcessId) -> bool {
        let is_new = process != self.master;
        if is_new {
            *self = Registrations { master: process, ..Registrations::default() };
        }
        is_new
    }

    /// Handles a message that arrives at the master. If it belongs to a server's session, returns the server
    /// and the message.
    pub(super) fn on_arrival<'m>(
        &mut self,
        peer: &Peer,
        message: &'m Message,
    ) -> Option<(ServerId, &'m FromServer)> {
        let Message::FromServer(report) = message else { return None };
        if let FromServer::Register { server, boot, process, volumes, .. } = report {
            let volumes = volumes.iter().map(|status| status.volume).collect();
            let session = Session { peer: peer.clone(), boot: *boot, process: *process, volumes };
            self.pending.insert(peer.clone(), (*server, session));
            return None;
        }
        Some((self.server_at(peer)?, report))
    }

    /// Handles a message that the master sends. Returns the server whose session it starts, if any.
    pub(super) fn on_send(&mut self, to: &Peer, message: &Message) -> Option<ServerId> {
        let Message::ToServer(ToServer::Registered { .. }) = message else { return None };
        let (server, session) = self.pending.get(to)?.clone();
        self.sessions.insert(server, session);
        Some(server)
    }

    /// The server at the other end of a connection.
    pub(super) fn server_at(&self, peer: &Peer) -> Option<ServerId> {
        self.sessions.iter().find(|(_, session)| session.peer == *peer).map(|(server, _)| *server)
    }
}
