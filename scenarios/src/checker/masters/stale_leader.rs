//! Checks that a master does not answer a request that arrived after another master began serving in a later
//! term, because it may have missed changes (invariant 50). `linearizability` checks the effect on users, but
//! detects it only by coincidence.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use cairn_core::error::MasterError;
use cairn_core::id::{ClientId, Peer, RequestId};
use cairn_core::master::Master;
use cairn_core::message::Message;

use crate::cluster::masters::{Term, is_master, term_of};
use crate::cluster::{Cluster, lock};
use crate::violation::Violations;

pub(crate) const NAME: &str = "old-news";

#[derive(Debug, Default)]
struct State {
    /// The latest term in which a master has begun to serve.
    serving_term: Term,
    /// The value of `serving_term` when each request arrived, by the master that received it. A retry can
    /// arrive on the same connection before the first attempt is answered.
    arrival_terms: BTreeMap<(String, Peer, RequestId), VecDeque<Term>>,
    /// The value of `serving_term` when a change first reached a master. A change has one outcome however
    /// often it is retried, which is sent on every connection that it arrived on.
    first_arrival_terms: BTreeMap<(String, ClientId, RequestId), Term>,
}

/// Compares each response with the term that was being served when its request arrived.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let state: Arc<Mutex<State>> = Arc::default();
    let state_handle = state.clone();
    cluster.world.observe(move |_, _, master: &Master| {
        if master.is_ready() && master.raft_status().leads {
            let state = &mut *lock(&state_handle);
            state.serving_term = term_of(master).max(state.serving_term);
        }
    });
    let state_handle = state.clone();
    cluster.world.observe_arrivals(move |to, _, peer, message| {
        // Invariant 84 covers stale reads.
        if let Message::MasterRequest { client, request, body, stale_ms, .. } = message
            && (*stale_ms == 0 || body.rules().changes)
        {
            let state = &mut *lock(&state_handle);
            let term = if body.rules().changes {
                *state
                    .first_arrival_terms
                    .entry((to.to_owned(), *client, *request))
                    .or_insert(state.serving_term)
            } else {
                state.serving_term
            };
            state.arrival_terms.entry((to.to_owned(), peer.clone(), *request)).or_default().push_back(term);
        }
    });
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    cluster.world.observe_sends(move |_, from, _, to, message| {
        let Message::MasterReply { request, result } = message else { return };
        if !is_master(from) {
            return;
        }
        let arrival_term = lock(&state)
            .arrival_terms
            .get_mut(&(from.to_owned(), to.clone(), *request))
            .and_then(VecDeque::pop_front);
        // Any master may respond that it is unavailable.
        if matches!(result, Err(MasterError::Unavailable(_) | MasterError::Busy(_))) {
            return;
        }
        let term = cluster_handle.inspect_master(from, term_of);
        // A master that an operator forced to continue alone has no term.
        if let (Some((arrival_history, arrival_term)), Some((history, term))) = (arrival_term, term)
            && history == arrival_history
            && (1..arrival_term).contains(&term)
        {
            violations.add(
                NAME,
                format!(
                    "{from} answers {request} in term {term}, but another master was serving in term \
            {arrival_term} when it arrived"
                ),
            );
        }
    });
}
