//! Who belongs to the cluster, and who may join it. Nobody is named in a cluster without members.
//!
//! A certificate has the log record by which its key joined, and counts for as long as the member's row says so: below `since` it is void.
//! Of a revoked member there is no row, so a new one begins later than all its old keys.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::apply::Plan;
use super::names::permission::{self, ROOT_USER};
use super::{Catalog, Event};
use crate::access::{Proof, Role, Sum};
use crate::error::MasterError;
use crate::id::ServerId;
use crate::master::levels;
use crate::message::{Identity, Invitation, MasterReply, MemberStatus};
use crate::time::UnixMs;

/// The name of all masters: who has a key of one has the authority's too, so they are not told apart.
const MASTER: &str = "master";
/// Members at the most.
pub const MAX_MEMBERS: usize = 100_000;
/// Invitations at the most that hold, or are remembered as used.
pub const MAX_INVITATIONS: usize = 1_000;
/// The longest that an invitation holds: 30 days.
pub const MAX_VALID_MS: u64 = 30 * 86_400_000;
/// Keys of a member whose joining is remembered, so that asking again gives the same answer. Older ones count all the same.
const KEYS: usize = 16;

/// Somebody who belongs to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Account {
    /// As what.
    pub role: Role,
    /// A user's groups.
    pub groups: Vec<String>,
    /// Keys that joined by an earlier record are void.
    pub since: u64,
    /// When one joined last.
    pub joined: UnixMs,
    /// The latest keys, the newest last.
    keys: Vec<Key>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Key {
    hash: Sum,
    /// By which record it joined.
    joined: u64,
}

impl Account {
    /// As its name is told.
    pub(in crate::master) fn status(&self, name: &str) -> MemberStatus {
        let Account { role, groups, joined, since, .. } = self;
        let (name, groups) = (name.to_string(), groups.clone());
        MemberStatus { name, role: *role, groups, joined: *joined, since: *since }
    }

    fn joined_with(&self, key: &Sum) -> Option<u64> {
        self.keys.iter().find(|known| known.hash == *key).map(|known| known.joined)
    }
}

/// Leave to join, under the hash of its secret.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Invited {
    role: Role,
    name: String,
    groups: Vec<String>,
    by: String,
    until: UnixMs,
    /// The key that joined by it, if it was good for one only.
    used: Option<Sum>,
}

impl Invited {
    /// What lies in the master's directory.
    fn root(until: UnixMs) -> Invited {
        let (name, by) = (ROOT_USER.to_string(), "the master's directory".to_string());
        Invited { role: Role::User, name, groups: Vec::new(), by, until, used: None }
    }

    fn is_for_one(&self) -> bool {
        self.role == Role::User
    }
}

/// The table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Members {
    members: BTreeMap<String, Account>,
    invitations: BTreeMap<Sum, Invited>,
}

impl Members {
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty() && self.invitations.is_empty()
    }

    /// The invitation of a secret's hash, which whoever asks may be guessing: how long the search takes must not say how near they are.
    fn invitation(&self, hash: &Sum) -> Option<&Invited> {
        self.invitations.iter().fold(None, |found, (known, invited)| {
            if Catalog::is_same_hash(known, hash) { Some(invited) } else { found }
        })
    }

    fn forget_ended(&mut self, at: UnixMs) {
        self.invitations.retain(|_, invited| at < invited.until);
    }
}

/// A key that is to belong to a member.
pub(super) struct Joining {
    hash: Sum,
    key: Sum,
    invited: Invited,
    name: String,
}

fn refused(text: impl Into<String>) -> MasterError {
    MasterError::NotAdmitted(text.into())
}

/// Whether only a chunkserver or a master can have this name.
fn is_reserved(name: &str) -> bool {
    let is_number = |rest: &str| rest.bytes().all(|byte| byte.is_ascii_digit());
    name == MASTER || name.strip_prefix("server-").is_some_and(is_number)
}

impl Catalog {
    /// Whether anybody was ever invited and is not forgotten since. Until then earlier releases can read the log and its checkpoints.
    pub fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Who belongs to the cluster under this name.
    pub fn member(&self, name: &str) -> Option<&Account> {
        self.members.members.get(name)
    }

    /// The member whom a proof is of, unless it is void.
    pub fn proven(&self, proof: &Proof) -> Option<&Account> {
        let member = self.member(&proof.name)?;
        (member.role == proof.role && member.since <= proof.joined).then_some(member)
    }

    /// Members in the order of their names, from the first after `after` on.
    pub(in crate::master) fn members_after<'a>(
        &'a self,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = MemberStatus> + 'a {
        use core::ops::Bound::{Excluded, Unbounded};
        let from = after.map_or(Unbounded, Excluded);
        let rows = self.members.members.range::<str, _>((from, Unbounded));
        rows.map(|(name, member)| member.status(name))
    }

    /// Invitations that hold at a time.
    pub(in crate::master) fn invitations(&self, at: UnixMs) -> impl Iterator<Item = Invitation> {
        let holds = move |invited: &&Invited| invited.used.is_none() && at < invited.until;
        self.members.invitations.values().filter(holds).map(|invited| Invitation {
            role: invited.role,
            name: invited.name.clone(),
            groups: invited.groups.clone(),
            by: invited.by.clone(),
            until: invited.until,
        })
    }

    pub(super) fn prepare_invite<'a>(
        &self,
        identity: &Identity,
        hash: &Sum,
        role: Role,
        (name, groups): (&str, &[String]),
        valid_ms: u64,
    ) -> Result<Plan<'a>, MasterError> {
        if !permission::is_root(identity) {
            return Err(permission::denied("the members", "root, to invite somebody"));
        }
        let invalid = |text: String| Err(MasterError::InvalidArgument(text));
        if !(1..=MAX_VALID_MS).contains(&valid_ms) {
            return invalid(format!("an invitation of {valid_ms} ms; it can hold for 30 days at the most"));
        }
        match role {
            Role::User if is_reserved(name) => {
                return invalid(format!(
                    "{name:?} is no name for a user: a chunkserver or master is called so"
                ));
            }
            Role::User => permission::check_principal(name)?,
            Role::Server | Role::Master if !name.is_empty() || !groups.is_empty() => {
                return invalid(format!("a {role} brings its own name, and is in no group"));
            }
            Role::Server | Role::Master => {}
        }
        if let Some(known) = self.members.invitations.get(hash) {
            // Asked again.
            return match known.role == role && known.name == name && known.groups == groups {
                true => Ok(Plan::Answered(MasterReply::Done)),
                false => invalid("this secret invites somebody else already: draw another one".into()),
            };
        }
        let holds = self.members.invitations.values().filter(|invited| self.latest < invited.until).count();
        if holds >= MAX_INVITATIONS {
            return invalid(format!("{holds} invitations hold; wait until some have ended"));
        }
        let until = UnixMs(self.latest.0.saturating_add(valid_ms));
        let (name, groups, by) = (name.to_string(), groups.to_vec(), identity.user.clone());
        Ok(Plan::Invite(*hash, Invited { role, name, groups, by, until, used: None }))
    }

    pub(super) fn commit_invite(&mut self, hash: Sum, invited: Invited, at: UnixMs) {
        self.members.forget_ended(at);
        let Members { members, invitations } = &mut self.members;
        if invited.role == Role::User && self.rules.level >= levels::GROUPS {
            // The last word on somebody's groups counts, whichever invitation they join by.
            let earlier = invitations.values_mut().filter(|earlier| earlier.name == invited.name);
            let groups = earlier.map(|earlier| &mut earlier.groups);
            let present = members.get_mut(&invited.name).map(|member| &mut member.groups);
            groups.chain(present).for_each(|groups| groups.clone_from(&invited.groups));
        }
        invitations.insert(hash, invited);
    }

    /// Compares hashes of secrets in a time that does not tell how much of them is the same.
    pub(in crate::master) fn is_same_hash(one: &Sum, other: &Sum) -> bool {
        one.0.iter().zip(other.0).fold(0, |bits, (a, b)| bits | (a ^ b)) == 0
    }

    /// The answer to whoever has the secret of this hash and joined with this key already. `None` if they may join.
    pub(in crate::master) fn joined_before(
        &self,
        hash: &Sum,
        key: &Sum,
        server: Option<ServerId>,
        root_until: Option<UnixMs>,
        at: UnixMs,
    ) -> Result<Option<MasterReply>, MasterError> {
        Ok(match self.plan_join(hash, key, server, root_until, at)? {
            Plan::Answered(reply) => Some(reply),
            _ => None,
        })
    }

    /// See [`crate::master::command::Change::Join`].
    pub(super) fn plan_join<'a>(
        &self,
        hash: &Sum,
        key: &Sum,
        server: Option<ServerId>,
        root_until: Option<UnixMs>,
        at: UnixMs,
    ) -> Result<Plan<'a>, MasterError> {
        let known = self.members.invitation(hash).cloned().or(root_until.map(Invited::root));
        let invited = known.filter(|invited| at < invited.until).ok_or_else(|| {
            refused(
                "no invitation has this secret: it may have ended, or was used up; ask for a new one, which root gets with \
                 `cairn invite`",
            )
        })?;
        let name = match (invited.role, server) {
            (Role::User, None) => invited.name.clone(),
            (Role::Master, None) => MASTER.to_string(),
            (Role::Server, Some(server)) => server.to_string(),
            (role, _) => return Err(refused(format!("this invitation is for a {role}"))),
        };
        let joined = self.member(&name).filter(|member| member.role == invited.role);
        let first = joined.and_then(|member| Some((member, member.joined_with(key)?)));
        match (invited.used, first) {
            (Some(used), Some((member, joined))) if used == *key => {
                return Ok(Plan::Answered(joined_as(invited.role, &name, joined, &member.groups)));
            }
            (Some(_), _) => {
                return Err(refused(
                    "this invitation was used already; ask for a new one, which root gets with `cairn invite`",
                ));
            }
            (None, Some((member, joined))) if !invited.is_for_one() => {
                return Ok(Plan::Answered(joined_as(invited.role, &name, joined, &member.groups)));
            }
            (None, _) => {}
        }
        if invited.role == Role::Server && joined.is_some() {
            // Else whoever has the line could answer in the place of any chunkserver.
            return Err(refused(format!(
                "{name} is a member already, with another key; if that is lost, `cairn revoke {name}` first"
            )));
        }
        if joined.is_none() && self.members.members.len() >= MAX_MEMBERS {
            return Err(refused(format!("the cluster has {MAX_MEMBERS} members, and can't have more")));
        }
        Ok(Plan::Join(Joining { hash: *hash, key: *key, invited, name }))
    }

    pub(super) fn commit_join(&mut self, joining: Joining, at: UnixMs) -> MasterReply {
        let Joining { hash, key, mut invited, name } = joining;
        self.members.forget_ended(at);
        let (role, groups, joined) = (invited.role, invited.groups.clone(), self.applied);
        let new = Account { role, groups: Vec::new(), since: joined, joined: at, keys: Vec::new() };
        let member = self.members.members.entry(name.clone()).or_insert(new);
        member.keys.retain(|known| known.hash != key);
        member.keys.push(Key { hash: key, joined });
        if member.keys.len() > KEYS {
            member.keys.remove(0);
        }
        (member.groups, member.joined) = (groups, at);
        let reply = joined_as(role, &name, joined, &member.groups);
        if invited.is_for_one() {
            invited.used = Some(key);
            self.members.invitations.insert(hash, invited);
        }
        reply
    }

    pub(super) fn prepare_revoke<'a>(
        &self,
        identity: &Identity,
        name: &'a str,
    ) -> Result<Plan<'a>, MasterError> {
        if !permission::is_root(identity) {
            return Err(permission::denied("the members", "root, to revoke one"));
        }
        let invites = |invited: &Invited| invited.used.is_none() && invited.name == name;
        match self.member(name) {
            None if !name.is_empty() && self.members.invitations.values().any(invites) => {}
            None => return Err(MasterError::NotFound(format!("member {name:?}"))),
            Some(_) if name == MASTER => {
                return Err(refused(
                    "masters can't be revoked: whoever has the key of one has the authority's, too; make a new authority with \
                     `cairn-master secure`",
                ));
            }
            Some(member) if name == ROOT_USER && member.keys.len() < 2 => {
                return Err(refused(
                    "this is the last key of root, and without one nobody could invite or revoke; join with another one first: \
                     `cairn-master secure` has an invitation",
                ));
            }
            Some(_) => {}
        }
        Ok(Plan::Revoke(name))
    }

    pub(super) fn commit_revoke(&mut self, name: &str, events: &mut Vec<Event>) {
        let Members { members, invitations } = &mut self.members;
        let role = members.get(name).map_or(Role::User, |member| member.role);
        // Who is out must not come back by an invitation that they know: a chunkserver knows the one of all.
        invitations.retain(|_, invited| {
            invited.used.is_some() || invited.role != role || role == Role::User && invited.name != name
        });
        if name == ROOT_USER
            && let Some(root) = members.get_mut(name)
        {
            // Somebody has to stay, and it is whoever was let in last.
            root.keys.drain(..root.keys.len().saturating_sub(1));
            root.since = root.keys.last().map_or(root.since, |newest| newest.joined);
        } else {
            members.remove(name);
        }
        events.push(Event::Revoked(name.to_string()));
    }
}

fn joined_as(role: Role, name: &str, joined: u64, groups: &[String]) -> MasterReply {
    MasterReply::Joined {
        proof: Proof { role, name: name.to_string(), joined },
        groups: groups.to_vec(),
        certificate: Vec::new(),
        authority: Vec::new(),
    }
}
