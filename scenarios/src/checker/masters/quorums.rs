//! Checks each election, commit and read of a leader against the Raft messages that it has received
//! (invariant 82). A decision without a majority does visible harm only in a rare race.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use cairn_consensus::{DurabilityClaim, promise};
use cairn_core::error::MasterError;
use cairn_core::id::{Peer, RequestId};
use cairn_core::master::Master;
use cairn_core::master::command::Role;
use cairn_core::master::peer_messages::Envelope;
use cairn_core::message::{MasterRequest, Message};
use cairn_core::time::Time;
use runtime_sim::{Damage, DamageKind};

use super::durable_votes::has_record;
use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, is_log_segment, lock};
use crate::violation::Violations;

pub(crate) const NAME: &str = "quorums";

/// What one master has received and decided. Other masters are identified by their ids.
#[derive(Default)]
struct Node {
    /// The term and the sender of each vote.
    votes: BTreeSet<(u64, u64)>,
    /// Each follower's latest term and acknowledged index.
    acknowledged: BTreeMap<u64, (u64, u64)>,
    /// When each other master sent the latest message that has arrived here.
    last_received: BTreeMap<u64, Time>,
    /// When this master sent the latest message that each other one is known to have received.
    confirmed: BTreeMap<u64, Time>,
    /// The arrival times of the unanswered reads.
    reads: BTreeMap<(Peer, RequestId), Time>,
    /// The voters before the current input.
    voters: Vec<u64>,
    /// The latest term as the leader, and the last index that needs no further check.
    last_led: Option<(u64, u64)>,
}

#[derive(Default)]
struct State {
    nodes: PerNode<Node>,
    /// When each Raft message was last sent, and what its sender had `heard` by then.
    sent: BTreeMap<Bytes, (Time, BTreeMap<u64, Time>)>,
    ids: PerNode<u64>,
}

fn keep_latest(times: &mut BTreeMap<u64, Time>, master: u64, at: Time) {
    let latest = times.entry(master).or_default();
    *latest = at.max(*latest);
}

fn voters(master: &Master) -> impl Iterator<Item = u64> {
    master.catalog().masters().iter().filter(|(_, seat)| seat.role == Role::Votes).map(|(id, _)| *id)
}

/// Returns the sender of a Raft message, and what it promises.
fn raft_message(message: &Message) -> Option<(&Bytes, u64, Option<DurabilityClaim>)> {
    let Message::Masters(bytes) = message else { return None };
    let envelope = Envelope::read(bytes)?;
    Some((bytes, envelope.sender(), promise(envelope.raft_message()?)))
}

impl Node {
    /// Either the voters before the current input or those after it may have made a decision.
    fn has_majority(&self, master: &Master, agrees: impl Fn(u64) -> bool) -> bool {
        let is_majority = |ids: &[u64]| ids.iter().filter(|id| agrees(**id)).count() * 2 > ids.len();
        is_majority(&self.voters) || is_majority(&voters(master).collect::<Vec<_>>())
    }

    fn check_leader(&mut self, cluster: &Cluster, name: &str, master: &Master) -> Result<(), String> {
        let raft_status = master.raft_status();
        let applied = master.applied_index();
        let term = raft_status.term;
        let own_id = raft_status.leader;
        let Some((_, checked)) = self.last_led.filter(|(led_term, _)| *led_term == term) else {
            // Earlier leaders may have committed all but the record with which this term begins.
            self.last_led = Some((term, raft_status.end.1.saturating_sub(1).max(applied)));
            let is_elected = self.has_majority(master, |id| id == own_id || self.votes.contains(&(term, id)));
            if !is_elected {
                return Err(format!("{name} leads term {term} without a majority of the votes"));
            }
            return Ok(());
        };
        self.last_led = Some((term, checked.max(applied)));
        let affects_log = |damage: &Damage| {
            damage.path.is_empty() || damage.kind == DamageKind::HandEdit || is_log_segment(&damage.path)
        };
        let has_stored = |id| {
            if id == own_id {
                has_record(&cluster.world, name, applied) || cluster.was_damaged(name, affects_log)
            } else {
                self.acknowledged.get(&id) >= Some(&(term, applied))
            }
        };
        if applied > checked && !self.has_majority(master, has_stored) {
            return Err(format!(
                "{name} applies record {applied} in term {term} before a majority has stored it"
            ));
        }
        Ok(())
    }
}

pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let state: Arc<Mutex<State>> = Arc::default();
    // The first election precedes this checker.
    for name in cluster.masters() {
        let raft_status =
            cluster.inspect_master(&name, Master::raft_status).filter(|raft_status| raft_status.leads);
        lock(&state).nodes.of(&name).last_led =
            raft_status.map(|raft_status| (raft_status.term, raft_status.end.1));
    }
    let state_handle = state.clone();
    let world = cluster.world.clone();
    cluster.world.observe_arrivals(move |to, _, peer, message| {
        if let Some((bytes, sender, promise)) = raft_message(message) {
            let State { nodes, sent, ids } = &mut *lock(&state_handle);
            let node = nodes.of(to);
            if let Some((sent_at, last_received)) = sent.get(bytes) {
                keep_latest(&mut node.last_received, sender, *sent_at);
                last_received.get(ids.of(to)).inspect(|at| keep_latest(&mut node.confirmed, sender, **at));
            }
            match promise {
                Some(DurabilityClaim::Vote { term, .. }) => _ = node.votes.insert((term, sender)),
                Some(DurabilityClaim::Records { term, index }) => {
                    let latest = node.acknowledged.entry(sender).or_default();
                    *latest = (term, index).max(*latest);
                }
                None => {}
            }
        } else if let Message::MasterRequest { request, stale_ms: 0, body, .. } = message
            && matches!(
                body,
                MasterRequest::Stat { .. }
                    | MasterRequest::StatFile { .. }
                    | MasterRequest::List { .. }
                    | MasterRequest::ListLocated { .. }
                    | MasterRequest::OpenDirectory { .. }
                    | MasterRequest::Locate { .. }
                    | MasterRequest::LocateFile { .. }
            )
        {
            lock(&state_handle).nodes.of(to).reads.entry((peer.clone(), *request)).or_insert(world.now());
        }
    });
    let state_handle = state.clone();
    let cluster_handle = cluster.clone();
    let violations_handle = violations.clone();
    cluster.world.observe_sends(move |now, from, _, to, message| {
        if let Some((bytes, sender, _)) = raft_message(message) {
            let State { nodes, sent, ids } = &mut *lock(&state_handle);
            *ids.of(from) = sender;
            sent.insert(bytes.clone(), (now, nodes.of(from).last_received.clone()));
        }
        let Message::MasterReply { request, result: Ok(_) | Err(MasterError::NotFound(_)) } = message else {
            return;
        };
        let mut state = lock(&state_handle);
        let node = state.nodes.of(from);
        let Some(arrived) = node.reads.get(&(to.clone(), *request)) else { return };
        let has_confirmed = |id| node.confirmed.get(&id) >= Some(arrived);
        let is_confirmed = |master: &Master| {
            let raft_status = master.raft_status();
            raft_status.term == 0
                || node.has_majority(master, |id| id == raft_status.leader || has_confirmed(id))
        };
        if cluster_handle.inspect_master(from, is_confirmed) == Some(false) {
            violations_handle.add(
                NAME,
                format!(
                    "{from} serves {request}, but no majority has confirmed its leadership since {arrived}"
                ),
            );
        }
    });
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    cluster.world.observe(move |_, name, master: &Master| {
        let mut state = lock(&state);
        let raft_status = master.raft_status();
        let node = state.nodes.of(name);
        // A master that runs alone has no term.
        if raft_status.leads && raft_status.term > 0 {
            violations.add_err(NAME, node.check_leader(&cluster_handle, name, master));
        }
        node.voters.clear();
        node.voters.extend(voters(master));
    });
}
