//! Checks that a seal is based on enough valid votes (invariant 36). Of the M granted replicas, M − W + 1
//! have voted for no more than the sealed length, under an incarnation that still exists, and min(W, 2)
//! servers hold the sealed bytes.
//!
//! The tail of a pack that had ended needs only the holders; `commits` checks its length. A length that an
//! operator has accepted needs one holder.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::id::{ChunkId, ChunkVersion, ServerId};
use cairn_core::master::Master;
use cairn_core::message::{FromServer, Grant, MasterRequest, Message, ToServer, Vote};

use super::grants::{granted, remember};
use super::registered::{Registered, Session};
use crate::cluster::{Cluster, lock};
use crate::masters::is_master;
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "seal-basis";

/// A version of a chunk.
type Version = (ChunkId, ChunkVersion);

/// The length that each server voted for.
type Votes = BTreeMap<ServerId, u64>;

/// What the checker remembers across restarts and leader changes.
#[derive(Debug, Default)]
struct Known {
    grants: BTreeMap<Version, Grant>,
    /// The lengths held by servers that replace lost replicas.
    stand_ins: BTreeMap<Version, Votes>,
    /// The votes that were valid at each decision, of any master.
    decisions: BTreeMap<Version, Vec<Votes>>,
    /// The chunks whose pack had ended when a master decided.
    of_ended_packs: BTreeSet<ChunkId>,
    /// The shortest length that an operator has accepted for each chunk.
    accepted: BTreeMap<ChunkId, u64>,
}

impl Known {
    /// Checks a logged seal against the votes of its decision. A leader's proposal can be lost and a later leader
    /// can decide on another length, so one of the decisions must justify the seal.
    fn check_seal(&self, what: Version, length: u64) -> Result<(), String> {
        let (Some(grant), Some(decisions)) = (self.grants.get(&what), self.decisions.get(&what)) else {
            return Ok(());
        };
        let checked = decisions.iter().map(|votes| self.check_votes(grant, votes, length));
        checked.reduce(Result::or).unwrap_or(Ok(()))
    }

    fn check_votes(&self, grant: &Grant, votes: &Votes, length: u64) -> Result<(), String> {
        let (chunk, version) = (grant.chunk, grant.version);
        let contained = votes.values().filter(|vote| **vote <= length).count();
        let needed = needed(grant);
        let stand_ins = self.stand_ins.get(&(chunk, version)).into_iter().flatten();
        let holders = votes.iter().chain(stand_ins).filter(|(_, held)| **held >= length);
        let holders = holders.map(|(server, _)| server).collect::<BTreeSet<_>>().len();
        let is_accepted = self.accepted.get(&chunk).is_some_and(|accepted| length >= *accepted);
        let safe = if is_accepted { 1 } else { usize::from(grant.quorum.min(2)) };
        if contained < needed && !is_accepted && !self.of_ended_packs.contains(&chunk) {
            return Err(format!(
                "{chunk} {version} is sealed at {length} bytes, which must cover {needed} of {votes:?}"
            ));
        }
        if length > 0 && holders < safe {
            return Err(format!(
                "{chunk} {version} is sealed at {length} bytes: of the voters {votes:?} {safe} must have them"
            ));
        }
        Ok(())
    }
}

/// The votes that one master has received.
#[derive(Debug, Default)]
struct Heard {
    registered: Registered,
    /// The lengths of the votes that are still valid.
    votes: BTreeMap<Version, Votes>,
    /// The chunks that this master has decided to seal.
    decided: BTreeSet<Version>,
}

impl Heard {
    fn on_vote(&mut self, known: &mut Known, server: ServerId, told: &FromServer) {
        let FromServer::Vote { chunk, version, incarnation, vote, .. } = told else { return };
        let what = (*chunk, *version);
        let Some(grant) = known.grants.get(&what) else { return };
        let member = grant.members.iter().find(|member| member.server == server);
        let is_granted =
            member.is_some_and(|member| member.incarnation().stands(grant.durability, *incarnation));
        if let (false, Vote::Prefix { length, .. }) = (is_granted, vote) {
            known.stand_ins.entry(what).or_default().insert(server, *length);
        }
        let votes = self.votes.entry(what).or_default();
        let length = match vote {
            Vote::Prefix { length, .. } if *length <= grant.capacity => Some(*length),
            Vote::Absent => Some(0),
            _ => None,
        };
        match length {
            // A shorter vote never retracts a longer one.
            Some(length) if is_granted => {
                let known = votes.entry(server).or_default();
                *known = length.max(*known);
            }
            _ => drop(votes.remove(&server)),
        }
    }

    /// Handles the start of a server's session: its votes from an incarnation that no longer exists become
    /// invalid.
    fn on_session(&mut self, known: &Known, server: ServerId) {
        let Heard { registered, votes, .. } = self;
        let session = &registered.sessions[&server];
        for (what, votes) in votes {
            if !known.grants.get(what).is_some_and(|grant| stands(grant, server, session)) {
                votes.remove(&server);
            }
        }
    }

    /// Checks the master's decision to seal, and returns the violation, if any.
    fn on_decided(&mut self, known: &mut Known, (chunk, version): Version) -> Option<String> {
        let what = (chunk, version);
        let votes = self.votes.get(&what).cloned().unwrap_or_default();
        let (count, needed) = (votes.len(), needed(known.grants.get(&what)?));
        self.decided.insert(what);
        known.decisions.entry(what).or_default().push(votes);
        let needs_votes = !known.of_ended_packs.contains(&chunk) && !known.accepted.contains_key(&chunk);
        (needs_votes && count < needed).then(|| {
            format!("{chunk} {version} is being sealed on {count} valid votes, but {needed} are needed")
        })
    }
}

/// Returns the number of votes that a seal needs.
fn needed(grant: &Grant) -> usize {
    (grant.members.len() + 1).saturating_sub(usize::from(grant.quorum))
}

fn stands(grant: &Grant, server: ServerId, session: &Session) -> bool {
    let member = grant.members.iter().find(|member| member.server == server);
    member.is_some_and(|member| {
        let now = session.incarnation(member.volume);
        now.is_some_and(|now| member.incarnation().stands(grant.durability, now))
    })
}

/// Counts votes as they reach the master, and checks its decisions.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let memory: Arc<Mutex<(Known, PerNode<Heard>)>> = Arc::default();
    let heard = memory.clone();
    cluster.world.observe_arrivals(move |to, process, peer, message| {
        if !is_master(to) {
            return;
        }
        let (known, masters) = &mut *lock(&heard);
        if let Message::MasterRequest { body, .. } = message
            && let MasterRequest::RecoverLog { chunk: Some(chunk), accept: Some(length), .. } = *body
        {
            known.accepted.entry(chunk).and_modify(|known| *known = length.min(*known)).or_insert(length);
        }
        let master = masters.of(to);
        if master.registered.begins(process) {
            master.votes.clear();
            master.decided.clear();
        }
        if let Some((server, told)) = master.registered.hear(peer, message) {
            master.on_vote(known, server, told);
        }
    });
    let told = memory.clone();
    let seen = cluster.clone();
    let found = violations.clone();
    cluster.world.observe_sends(move |_, from, _, to, message| {
        if !is_master(from) {
            return;
        }
        let (known, masters) = &mut *lock(&told);
        if let Some(grant) = granted(message) {
            remember(&mut known.grants, (grant.chunk, grant.version), grant);
        }
        match message {
            // The grant may never have been sent to its client.
            Message::ToServer(ToServer::Fence { chunk, version, .. })
                if !known.grants.contains_key(&(*chunk, *version)) =>
            {
                let grant = seen.inspect_master(from, |master| master.catalog().grant(*chunk)).flatten();
                known.grants.extend(grant.map(|grant| ((grant.chunk, grant.version), grant)));
            }
            Message::ToServer(ToServer::Seal { base, sealed }) => {
                if masters.of(from).decided.contains(&(sealed.chunk, *base)) {
                    found.add_err(NAME, known.check_seal((sealed.chunk, *base), sealed.length));
                }
            }
            message => {
                let master = masters.of(from);
                if let Some(server) = master.registered.tell(to, message) {
                    master.on_session(known, server);
                }
            }
        }
    });
    let violations = violations.clone();
    let mut all: PerNode<BTreeSet<Version>> = PerNode::default();
    cluster.world.observe(move |_, name, master: &Master| {
        let deciding = all.of(name);
        if deciding.is_empty() && master.proposed_seals().next().is_none() {
            return;
        }
        let now: BTreeSet<Version> = master.proposed_seals().collect();
        let (known, masters) = &mut *lock(&memory);
        for what in now.difference(deciding) {
            if master.catalog().is_tail_of_ended_pack(what.0) {
                known.of_ended_packs.insert(what.0);
            }
            if let Some(text) = masters.of(name).on_decided(known, *what) {
                violations.add(NAME, text);
            }
        }
        *deciding = now;
    });
}
