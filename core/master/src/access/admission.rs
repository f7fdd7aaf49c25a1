//! Admission: decides which peers may talk to this master and under which identity each request runs. A
//! cluster without a certificate authority trusts the identity that the client asserts.
//!
//! Every request is checked, not only every connection, so a revocation takes effect immediately.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::ControlFlow;
use sha2::{Digest, Sha256};

use super::Access;
use crate::caller::{Caller, RequestKey};
use cairn_core_catalog::command::Change;
use cairn_core_catalog::{Catalog, ROOT_USER, as_root};
use cairn_core_types::access::{Proof, Role, Secret, Sha256Digest, impersonating_client_id};
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::{Address, ClientId, Peer, ServerId};
use cairn_core_types::message::{Identity, MasterReply, MasterRequest};
use cairn_core_types::requests::AllowedCallers;
use cairn_core_types::time::{Time, UnixMs};

/// Derives the id under which a client's requests are deduplicated from its own id and its owner. Knowing
/// another user's client id is therefore not enough to plant or read that client's responses.
fn scoped_client_id(client: ClientId, owner: &[&[u8]]) -> ClientId {
    let mut hash = Sha256::new_with_prefix(client.0.to_le_bytes());
    for part in owner {
        hash.update((part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    let sum: [u8; 32] = hash.finalize().into();
    ClientId(sum.first_chunk().map_or(0, |first| u64::from_le_bytes(*first)))
}

fn refused<T>(text: String) -> Result<T, MasterError> {
    Err(MasterError::NotAdmitted(text))
}

fn revoked(name: &str) -> String {
    format!("{name:?} was revoked; get a new invitation, then run `cairn join`")
}

/// Returns whether a master's built-in compactor needs this request.
fn is_compactor_request(body: &MasterRequest) -> bool {
    use MasterRequest::*;
    match body {
        Edit { edits, .. } => {
            edits.iter().all(|edit| matches!(edit, cairn_core_types::message::Edit::Move { .. }))
        }
        Masters
        | ListParts { .. }
        | ListScattered { .. }
        | NextCompaction { .. }
        | LocateChunks { .. }
        | MergeHoles { .. }
        | StatFile { .. }
        | LocateFile { .. }
        | ReportBadReplica { .. } => true,
        BeginPack { .. } | OpenTail { .. } | SealTail { .. } | KeepUpload { .. } | EndPack { .. } => true,
        _ => false,
    }
}

/// The reason for rejecting a chunkserver.
pub(crate) struct Refusal {
    /// Sent to the chunkserver.
    pub(crate) reason: String,
    /// The audit log line, unless it is suppressed by the rate limit.
    pub(crate) line: Option<String>,
}

/// A chunkserver that wants to register.
#[derive(Clone, Copy)]
pub(crate) struct RegisteringServer<'a> {
    pub(crate) peer: &'a Peer,
    pub(crate) server: ServerId,
    pub(crate) address: &'a Address,
}

/// See [`MasterRequest::Join`].
pub(crate) struct JoinArgs<'a> {
    pub(crate) secret: &'a Secret,
    pub(crate) key_hash: [u8; 32],
    pub(crate) public_key: &'a [u8],
    pub(crate) server: Option<ServerId>,
}

impl Access {
    /// Authorizes a request. Replaces the client id and the identity that the caller has asserted with those
    /// under which the request is deduplicated and runs.
    pub(crate) fn admit(
        &mut self,
        catalog: &Catalog,
        at: UnixMs,
        caller: &mut Caller,
        body: &MasterRequest,
    ) -> Result<(), MasterError> {
        catalog.check_privilege(&caller.identity)?;
        if !self.has_members() {
            return Ok(());
        }
        let RequestKey { client, request } = caller.key;
        if let MasterRequest::Join { secret, key, .. } = body {
            // The response grants membership to its receiver, so only the same joiner may get it on a retry.
            caller.key.client = scoped_client_id(client, &[&secret.0, key]);
            caller.identity = Identity::default();
            return Ok(());
        }
        let Some(proof) = self.principal(&caller.peer) else {
            self.on_unauthenticated_peer(Role::User, &caller.identity.user, at);
            return match body {
                _ if self.is_closed() => Err(MasterError::denied("this cluster", Denial::NoCertificate)),
                _ if body.rules().caller == AllowedCallers::Members => refused(
                    "only a principal that has joined can manage principals: run `cairn join` first"
                        .to_string(),
                ),
                _ => Ok(()),
            };
        };
        let identity = self.identify(catalog, proof, core::mem::take(&mut caller.identity), body)?;
        if self.is_closed() && body.rules().caller == AllowedCallers::Root && identity.user != ROOT_USER {
            return Err(MasterError::denied("every file's chunks", Denial::ListAllPaths));
        }
        let own_id = scoped_client_id(client, &[proof.name.as_bytes()]);
        caller.key.client = own_id;
        if identity.user != proof.name {
            self.record_impersonation(caller.peer.clone(), request, &identity.user);
            // Earlier releases did not mark requests made on behalf of other users. Their outcomes are stored
            // under the client's own id.
            if catalog.outcome_of(own_id, request).is_none() {
                caller.key.client = impersonating_client_id(own_id);
            }
        }
        caller.identity = identity;
        Ok(())
    }

    /// Returns the identity under which an authenticated principal's request runs.
    fn identify(
        &self,
        catalog: &Catalog,
        proof: &Proof,
        asserted: Identity,
        body: &MasterRequest,
    ) -> Result<Identity, MasterError> {
        let name = &proof.name;
        let is_daemon = match proof.role {
            Role::Master => true,
            Role::Server => catalog.authenticated_account(proof).is_some(),
            Role::User => false,
        };
        if is_daemon && matches!(body, MasterRequest::ClusterStatus) {
            // Masters need this for their status page, and all daemons for their readiness probe.
            return Ok(Identity { user: name.clone(), groups: Vec::new() });
        }
        if proof.role == Role::Master && is_compactor_request(body) {
            return Ok(as_root());
        }
        if proof.role != Role::User {
            return refused(format!("{proof} is not a user and cannot access files"));
        }
        let Some(member) = catalog.authenticated_account(proof) else { return refused(revoked(name)) };
        let Identity { user, groups } = asserted;
        if user.is_empty() || user == *name && name != ROOT_USER {
            return Ok(Identity { user: name.clone(), groups: member.groups.clone() });
        }
        if name != ROOT_USER {
            return refused(format!("{name:?} can't act as {user:?}: only root can act as another user"));
        }
        let known = || catalog.member(&user).map(|member| member.groups.clone());
        let groups = if groups.is_empty() { known().unwrap_or_default() } else { groups };
        Ok(Identity { user, groups })
    }

    /// Checks a registering chunkserver, and returns the reason if it is rejected. `catalog` is `None` until
    /// the log has been read.
    pub(crate) fn check_server_admission(
        &mut self,
        catalog: Option<&Catalog>,
        now: Time,
        at: UnixMs,
        registering: RegisteringServer<'_>,
    ) -> Option<Refusal> {
        let RegisteringServer { peer, server, address } = registering;
        self.authority.as_ref()?;
        let id = server.to_string();
        let reason = match self.principal(peer) {
            None => {
                self.on_unauthenticated_peer(Role::Server, &address.0, at);
                if !self.is_closed() {
                    return None;
                }
                "the cluster is secure and requires a certificate: start this chunkserver with `--join` and \
                 an invitation, which root gets with `cairn invite servers`"
                    .to_string()
            }
            Some(proof) if proof.role != Role::Server || proof.name != id => {
                format!("{proof} can't register as {id}")
            }
            // Revocations are known only after the log has been read, so the check is repeated then. They are
            // not enforced until the cluster is secure, because a revoked server could simply connect without
            // a certificate.
            Some(proof)
                if self.is_closed()
                    && catalog.is_some_and(|catalog| catalog.authenticated_account(proof).is_none()) =>
            {
                format!(
                    "{id} was revoked: start it with `--join` and a new invitation, which root gets with `cairn invite servers`"
                )
            }
            Some(_) => {
                self.on_joined(&address.0);
                return None;
            }
        };
        Some(self.reject_server(now, registering, reason))
    }

    /// Returns the rejection of a chunkserver for this reason.
    pub(crate) fn reject_server(
        &mut self,
        now: Time,
        registering: RegisteringServer<'_>,
        reason: String,
    ) -> Refusal {
        let RegisteringServer { peer, server, address } = registering;
        // A rejected chunkserver retries about once a second until an operator intervenes.
        let is_due = self.should_log_rejection(now, server);
        let action = format!(" Register {server} at {address}");
        let line = if is_due { self.audit_rejection(peer, &action, &reason) } else { None };
        Refusal { reason, line }
    }

    /// Returns whether peer messages on this connection are accepted as a master's. A master that would serve
    /// unauthenticated clients must not become the leader of a secure cluster.
    pub(crate) fn is_master(&self, from: &Peer) -> bool {
        let closed = self.authority.as_ref().filter(|authority| authority.closed);
        closed.is_none_or(|authority| self.principal(from) == Some(&authority.master()))
    }

    /// Returns the change to log for [`MasterRequest::Join`], or the response if nothing needs to be logged.
    pub(crate) fn join(
        &self,
        catalog: &Catalog,
        at: UnixMs,
        args: JoinArgs<'_>,
    ) -> ControlFlow<Result<MasterReply, MasterError>, Change> {
        let JoinArgs { secret, key_hash, public_key, server } = args;
        let hash = Sha256Digest(Sha256::digest(secret.0).into());
        let key = Sha256Digest(key_hash);
        let root_invitation =
            self.root_invitation.filter(|(known, _)| Catalog::is_same_hash(&Sha256Digest(*known), &hash));
        let root_until = root_invitation.map(|(_, until)| until);
        let matches_key_hash = public_key.is_empty() || Sha256::digest(public_key)[..] == key.0;
        if !matches_key_hash {
            let text = "the public key does not match the key hash in the join request";
            return ControlFlow::Break(Err(MasterError::Protocol(text.into())));
        }
        match catalog.joined_before(&hash, &key, server, root_until, at).transpose() {
            None => ControlFlow::Continue(Change::Join { hash, key, server, root_until }),
            Some(answer) => ControlFlow::Break(answer),
        }
    }
}

/// See [`MasterRequest::ListMembers`].
pub(crate) fn list_members(
    catalog: &Catalog,
    at: UnixMs,
    identity: &Identity,
    after: Option<&str>,
    limit: usize,
) -> MasterReply {
    let user = &identity.user;
    if user != ROOT_USER {
        let own = catalog.member(user).filter(|member| member.role == Role::User);
        let is_on_page = after.is_none_or(|after| after < user.as_str());
        let members = match own {
            Some(own) if is_on_page => Vec::from([own.status(user)]),
            _ => Vec::new(),
        };
        return MasterReply::Members { members, more: false, invitations: Vec::new() };
    }
    let mut members = catalog.principals_after(after);
    let page = members.by_ref().take(limit).collect();
    let more = members.next().is_some();
    let invitations = match after {
        Some(_) => Vec::new(),
        None => catalog.invitations(at).collect(),
    };
    MasterReply::Members { members: page, more, invitations }
}
