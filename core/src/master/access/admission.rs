//! As whom each request is made, and who may speak to this master at all. A cluster without an authority believes whatever is asserted.
//!
//! Every request is looked at, not every connection, so a revoked member is out at once.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::ControlFlow;
use sha2::{Digest, Sha256};

use super::Access;
use crate::access::{Proof, Role, Secret, Sum, for_others};
use crate::error::MasterError;
use crate::id::{Address, ClientId, Peer, RequestId, ServerId};
use crate::master::catalog::{Catalog, ROOT_USER, as_root};
use crate::master::command::Change;
use crate::message::{Identity, MasterReply, MasterRequest};
use crate::requests::Who;
use crate::time::{Time, UnixMs};

/// What a closed cluster tells those who prove nothing.
const CLOSED: &str =
    "to be a member: the cluster is closed; ask its administrator for an invitation, then run `cairn join`";

/// A client's number as its owner's requests are remembered by: who learns the number of another's client can't answer for it, or be told
/// its answers.
fn personal(client: ClientId, owner: &[&[u8]]) -> ClientId {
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

fn denied<T>(what: &str, needs: &str) -> Result<T, MasterError> {
    Err(MasterError::PermissionDenied { path: what.into(), needs: needs.into() })
}

fn revoked(name: &str) -> String {
    format!("{name:?} was revoked; ask for a new invitation, then run `cairn join`")
}

/// Whether a master's own cleaner needs a request.
fn is_cleaners(body: &MasterRequest) -> bool {
    use MasterRequest::*;
    match body {
        Edit { edits, .. } => edits.iter().all(|edit| matches!(edit, crate::message::Edit::Move { .. })),
        Masters
        | ListParts { .. }
        | ListScattered { .. }
        | StatFile { .. }
        | LocateFile { .. }
        | ReportBadReplica { .. } => true,
        BeginPack { .. } | OpenTail { .. } | SealTail { .. } | KeepUpload { .. } | EndPack { .. } => true,
        _ => false,
    }
}

/// Why a chunkserver is not let in.
pub(in crate::master) struct Refusal {
    /// What it is told.
    pub(in crate::master) reason: String,
    /// The line for the audit trail, if it is due.
    pub(in crate::master) line: Option<String>,
}

impl Access {
    /// As whom a request is carried out, and as whose it is remembered.
    pub(in crate::master) fn admit(
        &mut self,
        catalog: &Catalog,
        at: UnixMs,
        from: &Peer,
        (client, request): (ClientId, RequestId),
        asserted: Identity,
        body: &MasterRequest,
    ) -> Result<(ClientId, Identity), MasterError> {
        if !self.has_members() {
            return Ok((client, asserted));
        }
        if let MasterRequest::Join { secret, key, .. } = body {
            // The answer makes a member of whoever gets it: only the same joiner may have it again.
            return Ok((personal(client, &[&secret.0, key]), Identity::default()));
        }
        let Some(proof) = self.caller(from) else {
            self.on_stranger(Role::User, &asserted.user, at);
            return match body {
                _ if self.is_closed() => denied("this cluster", CLOSED),
                _ if body.rules().who == Who::Members => {
                    refused("only a member may say who is one: join first, with `cairn join`".to_string())
                }
                _ => Ok((client, asserted)),
            };
        };
        let identity = self.identify(catalog, proof, asserted, body)?;
        if self.is_closed() && body.rules().who == Who::Root && identity.user != ROOT_USER {
            return denied("every file's chunks", "root, since paths of all users are told");
        }
        let own = personal(client, &[proof.name.as_bytes()]);
        if identity.user == proof.name {
            return Ok((own, identity));
        }
        self.acts_for(from.clone(), request, &identity.user);
        // Before this release the log did not tell: what came of a request then is remembered under the client's own number.
        let is_own = catalog.outcome_of(own, request).is_some();
        Ok((if is_own { own } else { for_others(own) }, identity))
    }

    /// As whom a member's request is carried out.
    fn identify(
        &self,
        catalog: &Catalog,
        proof: &Proof,
        asserted: Identity,
        body: &MasterRequest,
    ) -> Result<Identity, MasterError> {
        let name = &proof.name;
        if proof.role == Role::Master && matches!(body, MasterRequest::ClusterStatus) {
            // For the page that it serves.
            return Ok(Identity { user: name.clone(), groups: Vec::new() });
        }
        if proof.role == Role::Master && is_cleaners(body) {
            return Ok(as_root());
        }
        if proof.role != Role::User {
            return refused(format!("{proof} is no user, and has no files"));
        }
        let Some(member) = catalog.proven(proof) else { return refused(revoked(name)) };
        let Identity { user, groups } = asserted;
        if user.is_empty() || user == *name && name != ROOT_USER {
            return Ok(Identity { user: name.clone(), groups: member.groups.clone() });
        }
        if name != ROOT_USER {
            return refused(format!("{name:?} can't act as {user:?}: only root acts for others"));
        }
        let known = || catalog.member(&user).map(|member| member.groups.clone());
        let groups = if groups.is_empty() { known().unwrap_or_default() } else { groups };
        Ok(Identity { user, groups })
    }

    /// Why a chunkserver is not let in that registers over a connection, if it is not. `catalog`: once the log was read.
    pub(in crate::master) fn turns_away(
        &mut self,
        catalog: Option<&Catalog>,
        (now, at): (Time, UnixMs),
        (peer, server, address): (&Peer, ServerId, &Address),
    ) -> Option<Refusal> {
        self.authority.as_ref()?;
        let id = server.to_string();
        let reason = match self.caller(peer) {
            None => {
                self.on_stranger(Role::Server, &address.0, at);
                self.is_closed().then(|| {
                    "the cluster is closed: start this chunkserver with `--join` and an invitation, which root gets with `cairn invite \
                     servers`"
                        .to_string()
                })
            }
            Some(proof) if proof.role != Role::Server || proof.name != id => {
                Some(format!("{proof} can't register as {id}"))
            }
            // Who belongs to the cluster is only known when the log was read; it is asked again then. Before the cluster is closed whoever was
            // revoked could as well come without a certificate.
            Some(proof)
                if self.is_closed() && catalog.is_some_and(|catalog| catalog.proven(proof).is_none()) =>
            {
                Some(format!(
                    "{id} was revoked: start it with `--join` and a new invitation, which root gets with `cairn invite servers`"
                ))
            }
            Some(_) => {
                self.on_joined(&address.0);
                None
            }
        }?;
        // It tries again every second or so, for as long as nobody does anything about it.
        let is_due = self.is_newly_refused(now, server);
        let what = format!(" Register {id} at {address}");
        let line = if is_due { self.on_refusal(peer, &what, &reason) } else { None };
        Some(Refusal { reason, line })
    }

    /// Whether letters that come by a connection are another master's. One that would serve strangers must not come to lead a closed cluster.
    pub(in crate::master) fn is_master(&self, from: &Peer) -> bool {
        let closed = self.authority.as_ref().filter(|authority| authority.closed);
        closed.is_none_or(|authority| self.caller(from) == Some(&authority.master()))
    }

    /// What [`MasterRequest::Join`] changes, or else its answer.
    pub(in crate::master) fn join(
        &self,
        catalog: &Catalog,
        at: UnixMs,
        secret: &Secret,
        (key, public_key): ([u8; 32], &[u8]),
        server: Option<ServerId>,
    ) -> ControlFlow<Result<MasterReply, MasterError>, Change> {
        let (hash, key) = (Sum(Sha256::digest(secret.0).into()), Sum(key));
        let of_root = self.root_invitation.filter(|(known, _)| Catalog::is_same_hash(&Sum(*known), &hash));
        let root_until = of_root.map(|(_, until)| until);
        let is_keys = public_key.is_empty() || Sha256::digest(public_key)[..] == key.0;
        if !is_keys {
            let text = "the public key is not the one whose hash joins";
            return ControlFlow::Break(Err(MasterError::Protocol(text.into())));
        }
        match catalog.joined_before(&hash, &key, server, root_until, at).transpose() {
            None => ControlFlow::Continue(Change::Join { hash, key, server, root_until }),
            Some(answer) => ControlFlow::Break(answer),
        }
    }
}

/// See [`MasterRequest::ListMembers`].
pub(in crate::master) fn list_members(
    catalog: &Catalog,
    at: UnixMs,
    identity: &Identity,
    after: Option<&str>,
    limit: usize,
) -> MasterReply {
    let user = &identity.user;
    if user != ROOT_USER {
        let own = catalog.member(user).filter(|member| member.role == Role::User);
        let is_due = after.is_none_or(|after| after < user.as_str());
        let members = own.filter(|_| is_due).map(|own| own.status(user)).into_iter().collect();
        return MasterReply::Members { members, more: false, invitations: Vec::new() };
    }
    let mut members = catalog.members_after(after);
    let page = members.by_ref().take(limit).collect();
    let more = members.next().is_some();
    let invitations = match after {
        Some(_) => Vec::new(),
        None => catalog.invitations(at).collect(),
    };
    MasterReply::Members { members: page, more, invitations }
}
