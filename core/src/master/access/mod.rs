//! Who is at the other end of each connection, and who came without saying so.

mod admission;
mod audit;
pub(super) mod tokens;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

pub(super) use self::admission::{Refusal, list_members};
use self::audit::Audit;
use self::tokens::Signer;
use crate::access::{self, Proof, Role};
use crate::config::MAX_NAME_BYTES;
use crate::id::{ChunkId, Peer, RequestId, ServerId};
use crate::message::{AccessStatus, Stranger};
use crate::time::{Span, Time, UnixMs};

/// Strangers that operators are told of.
const MAX_STRANGERS: usize = 100;
/// A chunkserver that goes on trying is written down again after so long.
const REFUSED_AGAIN_AFTER: Span = Span::from_ms(600_000);
/// Between two readings of a replica that members call bad so much time passes,
const REREAD_AFTER: Span = Span::from_ms(60_000);
/// in which no more replicas than this are read for them.
const MAX_REREAD: usize = 250;

/// What this master knows of its callers.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Access {
    /// What the authority says of a cluster with members.
    authority: Option<access::Access>,
    /// Who proved who they are, by connection.
    proofs: BTreeMap<Peer, Proof>,
    /// For whom root makes a request, until it is answered.
    acting: BTreeMap<(Peer, RequestId), String>,
    /// SHA-256 of the secret that makes its holder root, and when that ends.
    root_invitation: Option<([u8; 32], UnixMs)>,
    audit: Audit,
    strangers: Vec<Stranger>,
    /// Chunkservers whose refusal was written down, and when it is to be written again.
    refused_servers: BTreeMap<ServerId, Time>,
    /// Replicas that are read again because of members, and when they may be once more.
    rereads: BTreeMap<(ChunkId, ServerId), Time>,
    signer: Signer,
}

impl Access {
    pub(super) fn new(authority: Option<access::Access>) -> Access {
        Access { authority, ..Access::default() }
    }

    /// Whether it is known who is who: else everybody may do everything.
    pub(super) fn has_members(&self) -> bool {
        self.authority.is_some()
    }

    /// Whether members alone are served.
    pub(super) fn is_closed(&self) -> bool {
        self.authority.as_ref().is_some_and(|authority| authority.closed)
    }

    /// Whoever shows this secret joins as root, until then.
    pub(super) fn invite_root(&mut self, hash: [u8; 32], until: UnixMs) {
        self.root_invitation = Some((hash, until));
    }

    /// Who is known to be at the other end of a connection.
    fn caller(&self, peer: &Peer) -> Option<&Proof> {
        self.proofs.get(peer)
    }

    /// Who is at the other end of a connection, for the audit trail.
    fn name_of(&self, peer: &Peer) -> String {
        match self.caller(peer) {
            Some(proof) => alloc::format!("{proof} at {peer}"),
            None => alloc::format!("somebody without a certificate at {peer}"),
        }
    }

    pub(super) fn proven(&mut self, peer: Peer, by: Proof) {
        self.proofs.insert(peer, by);
    }

    pub(super) fn lost(&mut self, peer: &Peer) {
        self.proofs.remove(peer);
        let all = (peer.clone(), RequestId(0))..=(peer.clone(), RequestId(u64::MAX));
        let gone: Vec<_> = self.acting.range(all).map(|(asked, _)| asked.clone()).collect();
        gone.iter().for_each(|asked| drop(self.acting.remove(asked)));
    }

    /// Root makes a request for somebody else.
    fn acts_for(&mut self, peer: Peer, request: RequestId, user: &str) {
        self.acting.insert((peer, request), user.to_string());
    }

    /// A request is answered. Returns for whom root has made it, if it did.
    fn acted_for(&mut self, peer: &Peer, request: RequestId) -> Option<String> {
        if self.acting.is_empty() { None } else { self.acting.remove(&(peer.clone(), request)) }
    }

    /// Entries of its tables: what must be bounded by what there is.
    pub(super) fn table_sizes(&self) -> [(&'static str, usize); 3] {
        [
            ("callers known by name", self.proofs.len()),
            ("requests for others", self.acting.len()),
            ("servers with keys", self.signer.len()),
        ]
    }

    /// Somebody came who proves nothing.
    fn on_stranger(&mut self, role: Role, name: &str, at: UnixMs) {
        if let Some(known) = self.strangers.iter_mut().find(|known| known.role == role && known.name == name)
        {
            known.at = at;
            return;
        }
        if name.len() > MAX_NAME_BYTES {
            return;
        }
        if self.strangers.len() == MAX_STRANGERS {
            self.strangers.sort_by_key(latest_first);
            self.strangers.pop();
        }
        self.strangers.push(Stranger { role, name: name.to_string(), at });
    }

    /// A chunkserver came as a member: it is no stranger any more.
    fn on_joined(&mut self, address: &str) {
        self.strangers.retain(|known| known.role != Role::Server || known.name != address);
    }

    /// Whether the refusal of a chunkserver is to be written down: not if it was lately.
    fn is_newly_refused(&mut self, now: Time, server: ServerId) -> bool {
        self.refused_servers.retain(|_, again| now < *again);
        let is_new =
            !self.refused_servers.contains_key(&server) && self.refused_servers.len() < MAX_STRANGERS;
        if is_new {
            self.refused_servers.insert(server, now + REFUSED_AGAIN_AFTER);
        }
        is_new
    }

    /// Who is let in, for operators.
    pub(super) fn status(&self) -> Option<Box<AccessStatus>> {
        let closed = self.authority.as_ref()?.closed;
        let mut strangers = self.strangers.clone();
        strangers.sort_by_key(latest_first);
        Some(Box::new(AccessStatus { closed, strangers }))
    }

    /// Whether a replica may be read again because somebody calls it bad: members must not keep disks busy.
    pub(super) fn may_reread(&mut self, now: Time, chunk: ChunkId, server: ServerId) -> bool {
        if self.authority.is_none() {
            return true;
        }
        self.rereads.retain(|_, again| now < *again);
        let may = self.rereads.len() < MAX_REREAD && !self.rereads.contains_key(&(chunk, server));
        if may {
            self.rereads.insert((chunk, server), now + REREAD_AFTER);
        }
        may
    }
}

fn latest_first(stranger: &Stranger) -> core::cmp::Reverse<UnixMs> {
    core::cmp::Reverse(stranger.at)
}
