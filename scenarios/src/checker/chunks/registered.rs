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
pub(super) struct Registered {
    master: ProcessId,
    asked: BTreeMap<Peer, (ServerId, Session)>,
    pub(super) sessions: BTreeMap<ServerId, Session>,
}

impl Registered {
    /// Returns whether `process` is a new process of this master, and if so resets all registrations.
    pub(super) fn begins(&mut self, process: ProcessId) -> bool {
        let begins = process != self.master;
        if begins {
            *self = Registered { master: process, ..Registered::default() };
        }
        begins
    }

    /// Handles a message that arrives at the master. If it belongs to a server's session, returns the server
    /// and the message.
    pub(super) fn hear<'m>(
        &mut self,
        peer: &Peer,
        message: &'m Message,
    ) -> Option<(ServerId, &'m FromServer)> {
        let Message::FromServer(told) = message else { return None };
        if let FromServer::Register { server, boot, process, volumes, .. } = told {
            let volumes = volumes.iter().map(|status| status.volume).collect();
            let session = Session { peer: peer.clone(), boot: *boot, process: *process, volumes };
            self.asked.insert(peer.clone(), (*server, session));
            return None;
        }
        Some((self.at(peer)?, told))
    }

    /// Handles a message that the master sends. Returns the server whose session it starts, if any.
    pub(super) fn tell(&mut self, to: &Peer, message: &Message) -> Option<ServerId> {
        let Message::ToServer(ToServer::Registered { .. }) = message else { return None };
        let (server, session) = self.asked.get(to)?.clone();
        self.sessions.insert(server, session);
        Some(server)
    }

    /// The server at the other end of a connection.
    pub(super) fn at(&self, peer: &Peer) -> Option<ServerId> {
        self.sessions.iter().find(|(_, session)| session.peer == *peer).map(|(server, _)| *server)
    }
}
