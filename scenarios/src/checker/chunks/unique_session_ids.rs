//! Checks that no session id is issued twice, to any server and across master restarts (invariant 29). Opens
//! and leases are bound to sessions, so a message for an earlier session must never be mistaken for one of
//! the current session.

use std::collections::BTreeSet;

use cairn_core::message::{Message, ToServer};

use crate::cluster::Cluster;
use crate::violation::Violations;

const NAME: &str = "sessions";

/// Checks every registration that a master accepts.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let violations = violations.clone();
    let mut issued = BTreeSet::new();
    cluster.world.observe_sends(move |_, _, _, to, message| {
        if let Message::ToServer(ToServer::Registered { session, .. }) = message
            && !issued.insert(*session)
        {
            violations.add(NAME, format!("{session} is issued to {to:?}, but was issued before"));
        }
    });
}
