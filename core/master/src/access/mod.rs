//! Access control: tracks the authenticated principal of each connection, and the peers that connected
//! without authenticating.

mod admission;
pub(super) mod audit;
pub(super) mod tokens;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

pub(super) use self::admission::{JoinArgs, Refusal, RegisteringServer, list_members};
use self::audit::Audit;
use self::tokens::Signer;
use cairn_core_types::access::{self, Proof, Role};
use cairn_core_types::config::MAX_NAME_BYTES;
use cairn_core_types::id::{ChunkId, Peer, RequestId, ServerId};
use cairn_core_types::message::{AccessStatus, UnauthenticatedPeer};
use cairn_core_types::time::{Span, Time, UnixMs};

/// Maximum number of unauthenticated peers reported to operators.
const MAX_UNAUTHENTICATED_PEERS: usize = 100;
/// How often the rejection of a chunkserver that keeps retrying is logged.
const REJECTION_LOG_INTERVAL: Span = Span::from_ms(600_000);
/// Minimum time between two verifications of a replica that clients report as corrupt.
const VERIFICATION_INTERVAL: Span = Span::from_ms(60_000);
/// Maximum number of replicas verified for clients within [`VERIFICATION_INTERVAL`].
const MAX_VERIFICATIONS: usize = 250;

/// The master's authentication and authorization state.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Access {
    /// Settings from the certificate authority; `None` if the cluster has none.
    authority: Option<access::Access>,
    /// The authenticated principal of each connection.
    proofs: BTreeMap<Peer, Proof>,
    /// The user on whose behalf root makes each pending request.
    impersonations: BTreeMap<(Peer, RequestId), String>,
    /// SHA-256 of the secret of root's invitation, and its expiry.
    root_invitation: Option<([u8; 32], UnixMs)>,
    audit: Audit,
    strangers: Vec<UnauthenticatedPeer>,
    /// Chunkservers whose rejection was logged, and when it may be logged again.
    refused_servers: BTreeMap<ServerId, Time>,
    /// Replicas that were verified after a client's report, and when each may be verified again.
    verifications: BTreeMap<(ChunkId, ServerId), Time>,
    signer: Signer,
}

impl Access {
    pub(super) fn new(authority: Option<access::Access>) -> Access {
        Access { authority, ..Access::default() }
    }

    /// Returns whether the cluster has a certificate authority. Without one, there is no authentication.
    pub(super) fn has_members(&self) -> bool {
        self.authority.is_some()
    }

    /// Returns whether all data directories must be encrypted at rest.
    pub(super) fn requires_encryption(&self) -> bool {
        self.authority.as_ref().is_some_and(|authority| authority.requires_encryption)
    }

    /// Returns whether the cluster is secure, so that only authenticated principals are served.
    pub(super) fn is_closed(&self) -> bool {
        self.authority.as_ref().is_some_and(|authority| authority.closed)
    }

    /// Lets the holder of the secret with this hash join as root, up to `until`.
    pub(super) fn invite_root(&mut self, hash: [u8; 32], until: UnixMs) {
        self.root_invitation = Some((hash, until));
    }

    /// Returns the authenticated principal of a connection.
    fn principal(&self, peer: &Peer) -> Option<&Proof> {
        self.proofs.get(peer)
    }

    /// Describes a connection's peer for the audit log.
    fn describe_peer(&self, peer: &Peer) -> String {
        match self.principal(peer) {
            Some(proof) => alloc::format!("{proof} at {peer}"),
            None => alloc::format!("a peer without a certificate at {peer}"),
        }
    }

    pub(super) fn on_authenticated(&mut self, peer: Peer, proof: Proof) {
        self.proofs.insert(peer, proof);
    }

    pub(super) fn on_peer_lost(&mut self, peer: &Peer) {
        self.proofs.remove(peer);
        let requests_of_peer = (peer.clone(), RequestId::MIN)..=(peer.clone(), RequestId::MAX);
        self.impersonations.extract_if(requests_of_peer, |_, _| true).for_each(drop);
    }

    /// Records that root makes a request on behalf of `user`.
    fn record_impersonation(&mut self, peer: Peer, request: RequestId, user: &str) {
        self.impersonations.insert((peer, request), user.to_string());
    }

    /// Forgets a completed request. Returns the user on whose behalf root made it, if any.
    fn take_impersonated_user(&mut self, peer: &Peer, request: RequestId) -> Option<String> {
        if self.impersonations.is_empty() {
            None
        } else {
            self.impersonations.remove(&(peer.clone(), request))
        }
    }

    /// Returns the table sizes, for the checker that verifies that memory use is bounded.
    pub(super) fn table_sizes(&self) -> [(&'static str, usize); 3] {
        [
            ("callers known by name", self.proofs.len()),
            ("requests for others", self.impersonations.len()),
            ("servers with keys", self.signer.len()),
        ]
    }

    /// Records an unauthenticated peer.
    fn on_unauthenticated_peer(&mut self, role: Role, name: &str, at: UnixMs) {
        if let Some(known) = self.strangers.iter_mut().find(|known| known.role == role && known.name == name)
        {
            known.at = at;
            return;
        }
        if name.len() > MAX_NAME_BYTES {
            return;
        }
        if self.strangers.len() == MAX_UNAUTHENTICATED_PEERS {
            self.strangers.sort_by_key(latest_first);
            self.strangers.pop();
        }
        self.strangers.push(UnauthenticatedPeer { role, name: name.to_string(), at });
    }

    /// Removes a chunkserver that has authenticated from the unauthenticated peers.
    fn on_joined(&mut self, address: &str) {
        self.strangers.retain(|known| known.role != Role::Server || known.name != address);
    }

    /// Returns whether to log a chunkserver's rejection, which is not done if it was logged recently.
    fn should_log_rejection(&mut self, now: Time, server: ServerId) -> bool {
        self.refused_servers.retain(|_, next_allowed| now < *next_allowed);
        let is_new = !self.refused_servers.contains_key(&server)
            && self.refused_servers.len() < MAX_UNAUTHENTICATED_PEERS;
        if is_new {
            self.refused_servers.insert(server, now + REJECTION_LOG_INTERVAL);
        }
        is_new
    }

    /// Returns the authentication status for operators.
    pub(super) fn status(&self) -> Option<Box<AccessStatus>> {
        let closed = self.authority.as_ref()?.closed;
        let mut strangers = self.strangers.clone();
        strangers.sort_by_key(latest_first);
        Some(Box::new(AccessStatus { closed, strangers }))
    }

    /// Returns whether a replica that a client reports as corrupt may be verified. The rate limit stops users
    /// from keeping disks busy.
    pub(super) fn may_verify(&mut self, now: Time, chunk: ChunkId, server: ServerId) -> bool {
        if self.authority.is_none() {
            return true;
        }
        self.verifications.retain(|_, next_allowed| now < *next_allowed);
        let is_allowed = self.verifications.len() < MAX_VERIFICATIONS
            && !self.verifications.contains_key(&(chunk, server));
        if is_allowed {
            self.verifications.insert((chunk, server), now + VERIFICATION_INTERVAL);
        }
        is_allowed
    }
}

fn latest_first(peer: &UnauthenticatedPeer) -> core::cmp::Reverse<UnixMs> {
    core::cmp::Reverse(peer.at)
}
