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

use super::registered::{Registrations, Session};
use crate::cluster::grants::{grant_in, remember_grant};
use crate::cluster::masters::is_master;
use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, lock};
use crate::violation::Violations;

const NAME: &str = "seal-basis";

/// A version of a chunk.
type VersionedChunk = (ChunkId, ChunkVersion);

/// The length that each server voted for.
type Votes = BTreeMap<ServerId, u64>;

/// What the checker remembers across restarts and leader changes.
#[derive(Debug, Default)]
struct SealHistory {
    grants: BTreeMap<VersionedChunk, Grant>,
    /// The lengths held by servers that replace lost replicas.
    replacements: BTreeMap<VersionedChunk, Votes>,
    /// The votes that were valid at each decision, of any master.
    decisions: BTreeMap<VersionedChunk, Vec<Votes>>,
    /// The chunks whose pack had ended when a master decided.
    ended_pack_tails: BTreeSet<ChunkId>,
    /// The shortest length that an operator has accepted for each chunk.
    accepted: BTreeMap<ChunkId, u64>,
}

impl SealHistory {
    /// Checks a logged seal against the votes of its decision. A leader's proposal can be lost and a later
    /// leader can decide on another length, so one of the decisions must justify the seal.
    fn check_seal(&self, chunk_version: VersionedChunk, length: u64) -> Result<(), String> {
        let (Some(grant), Some(decisions)) =
            (self.grants.get(&chunk_version), self.decisions.get(&chunk_version))
        else {
            return Ok(());
        };
        let checked = decisions.iter().map(|votes| self.check_votes(grant, votes, length));
        checked.reduce(Result::or).unwrap_or(Ok(()))
    }

    fn check_votes(&self, grant: &Grant, votes: &Votes, length: u64) -> Result<(), String> {
        let chunk = grant.chunk;
        let version = grant.version;
        let covered_votes = votes.values().filter(|vote| **vote <= length).count();
        let needed = votes_needed(grant);
        let replacements = self.replacements.get(&(chunk, version)).into_iter().flatten();
        let holders = votes.iter().chain(replacements).filter(|(_, held_length)| **held_length >= length);
        let holders = holders.map(|(server, _)| server).collect::<BTreeSet<_>>().len();
        let is_accepted = self.accepted.get(&chunk).is_some_and(|accepted| length >= *accepted);
        let required_holders = if is_accepted { 1 } else { usize::from(grant.quorum.min(2)) };
        if covered_votes < needed && !is_accepted && !self.ended_pack_tails.contains(&chunk) {
            return Err(format!(
                "{chunk} {version} is sealed at {length} bytes, which must cover {needed} of {votes:?}"
            ));
        }
        if length > 0 && holders < required_holders {
            return Err(format!(
                "{chunk} {version} is sealed at {length} bytes: of the voters {votes:?} {required_holders} must have them"
            ));
        }
        Ok(())
    }
}

/// The votes that one master has received.
#[derive(Debug, Default)]
struct MasterVotes {
    registered: Registrations,
    /// The lengths of the votes that are still valid.
    votes: BTreeMap<VersionedChunk, Votes>,
    /// The chunks that this master has decided to seal.
    decided: BTreeSet<VersionedChunk>,
}

impl MasterVotes {
    fn on_vote(&mut self, history: &mut SealHistory, server: ServerId, report: &FromServer) {
        let FromServer::Vote { chunk, version, incarnation, vote, .. } = report else { return };
        let chunk_version = (*chunk, *version);
        let Some(grant) = history.grants.get(&chunk_version) else { return };
        let member = grant.members.iter().find(|member| member.server == server);
        let is_granted =
            member.is_some_and(|member| member.incarnation().stands(grant.durability, *incarnation));
        if let (false, Vote::Prefix { length, .. }) = (is_granted, vote) {
            history.replacements.entry(chunk_version).or_default().insert(server, *length);
        }
        let votes = self.votes.entry(chunk_version).or_default();
        let length = match vote {
            Vote::Prefix { length, .. } if *length <= grant.capacity => Some(*length),
            Vote::Absent => Some(0),
            _ => None,
        };
        match length {
            // A shorter vote never retracts a longer one.
            Some(length) if is_granted => {
                let longest = votes.entry(server).or_default();
                *longest = length.max(*longest);
            }
            _ => {
                votes.remove(&server);
            }
        }
    }

    /// Handles the start of a server's session: its votes from an incarnation that no longer exists become
    /// invalid.
    fn on_session(&mut self, history: &SealHistory, server: ServerId) {
        let MasterVotes { registered, votes, .. } = self;
        let session = &registered.sessions[&server];
        for (chunk_version, votes) in votes {
            if !history.grants.get(chunk_version).is_some_and(|grant| is_vote_valid(grant, server, session)) {
                votes.remove(&server);
            }
        }
    }

    /// Checks the master's decision to seal, and returns the violation, if any.
    fn on_decided(&mut self, history: &mut SealHistory, chunk_version: VersionedChunk) -> Option<String> {
        let (chunk, version) = chunk_version;
        let votes = self.votes.get(&chunk_version).cloned().unwrap_or_default();
        let count = votes.len();
        let needed = votes_needed(history.grants.get(&chunk_version)?);
        self.decided.insert(chunk_version);
        history.decisions.entry(chunk_version).or_default().push(votes);
        let needs_votes =
            !history.ended_pack_tails.contains(&chunk) && !history.accepted.contains_key(&chunk);
        (needs_votes && count < needed).then(|| {
            format!("{chunk} {version} is being sealed on {count} valid votes, but {needed} are needed")
        })
    }
}

/// Returns the number of votes that a seal needs.
fn votes_needed(grant: &Grant) -> usize {
    (grant.members.len() + 1).saturating_sub(usize::from(grant.quorum))
}

fn is_vote_valid(grant: &Grant, server: ServerId, session: &Session) -> bool {
    let member = grant.members.iter().find(|member| member.server == server);
    member.is_some_and(|member| {
        let incarnation = session.incarnation(member.volume);
        incarnation.is_some_and(|incarnation| member.incarnation().stands(grant.durability, incarnation))
    })
}

/// Counts votes as they reach the master, and checks its decisions.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let state: Arc<Mutex<(SealHistory, PerNode<MasterVotes>)>> = Arc::default();
    let state_handle = state.clone();
    cluster.world.observe_arrivals(move |to, process, peer, message| {
        if !is_master(to) {
            return;
        }
        let (history, masters) = &mut *lock(&state_handle);
        if let Message::MasterRequest { body, .. } = message
            && let MasterRequest::RecoverLog { chunk: Some(chunk), accept: Some(length), .. } = *body
        {
            history
                .accepted
                .entry(chunk)
                .and_modify(|shortest| *shortest = length.min(*shortest))
                .or_insert(length);
        }
        let master = masters.of(to);
        if master.registered.reset_if_new_process(process) {
            master.votes.clear();
            master.decided.clear();
        }
        if let Some((server, report)) = master.registered.on_arrival(peer, message) {
            master.on_vote(history, server, report);
        }
    });
    let state_handle = state.clone();
    let cluster_handle = cluster.clone();
    let violations_handle = violations.clone();
    cluster.world.observe_sends(move |_, from, _, to, message| {
        if !is_master(from) {
            return;
        }
        let (history, masters) = &mut *lock(&state_handle);
        if let Some(grant) = grant_in(message) {
            remember_grant(&mut history.grants, (grant.chunk, grant.version), grant);
        }
        match message {
            // The grant may never have been sent to its client.
            Message::ToServer(ToServer::Fence { chunk, version, .. })
                if !history.grants.contains_key(&(*chunk, *version)) =>
            {
                let grant =
                    cluster_handle.inspect_master(from, |master| master.catalog().grant(*chunk)).flatten();
                history.grants.extend(grant.map(|grant| ((grant.chunk, grant.version), grant)));
            }
            Message::ToServer(ToServer::Seal { base, sealed }) => {
                if masters.of(from).decided.contains(&(sealed.chunk, *base)) {
                    violations_handle.add_err(NAME, history.check_seal((sealed.chunk, *base), sealed.length));
                }
            }
            message => {
                let master = masters.of(from);
                if let Some(server) = master.registered.on_send(to, message) {
                    master.on_session(history, server);
                }
            }
        }
    });
    let violations = violations.clone();
    let mut proposals_by_master: PerNode<BTreeSet<VersionedChunk>> = PerNode::default();
    cluster.world.observe(move |_, name, master: &Master| {
        let earlier_proposals = proposals_by_master.of(name);
        if earlier_proposals.is_empty() && master.proposed_seals().next().is_none() {
            return;
        }
        let proposals: BTreeSet<VersionedChunk> = master.proposed_seals().collect();
        let (history, masters) = &mut *lock(&state);
        for chunk_version in proposals.difference(earlier_proposals) {
            if master.catalog().is_tail_of_ended_pack(chunk_version.0) {
                history.ended_pack_tails.insert(chunk_version.0);
            }
            if let Some(text) = masters.of(name).on_decided(history, *chunk_version) {
                violations.add(NAME, text);
            }
        }
        *earlier_proposals = proposals;
    });
}
