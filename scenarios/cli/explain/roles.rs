//! Records what each master and chunkserver is doing over time. A node that is down handles no input, so its
//! last role stands until it restarts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cairn_core::id::Address;
use cairn_core::master::Master;
use cairn_core::time::Time;
use runtime_sim::World;
use serde::Serialize;

use scenarios::cluster::lock;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case", tag = "role")]
pub(crate) enum Role {
    /// A master that considers itself the leader. A deposed one has a lower term than its successor.
    Leader {
        term: u64,
    },
    Follower,
    /// A master that follows the leader, but has no vote.
    Learner,
    /// A master that knows of no leader.
    Leaderless,
    /// A master that cannot serve yet, or a chunkserver that has not yet found all replicas on its disks.
    Recovering,
    /// A chunkserver that has found them.
    Storing,
}

/// The changes of each node's role, by node name.
pub(crate) type Roles = BTreeMap<String, Vec<(Time, Role)>>;

pub(crate) fn watch(world: &World, roles: &Arc<Mutex<Roles>>) {
    let handle = roles.clone();
    world.observe::<Master>(move |now, name, master| record(&handle, now, name, role_of(name, master)));
    let handle = roles.clone();
    world.observe_chunkserver(move |now, name, server| {
        record(&handle, now, name, if server.has_recovered() { Role::Storing } else { Role::Recovering });
    });
}

fn role_of(name: &str, master: &Master) -> Role {
    let status = master.raft_status();
    // A master also claims to lead until it has read its log and found the other masters there.
    if status.leads {
        return if master.is_ready() { Role::Leader { term: status.term } } else { Role::Recovering };
    }
    if status.leader == 0 {
        return Role::Leaderless;
    }
    let catalog = master.catalog();
    let address = Address::new(name);
    let votes = catalog.masters().iter().any(|(id, entry)| entry.address == address && catalog.has_vote(*id));
    if votes { Role::Follower } else { Role::Learner }
}

fn record(roles: &Mutex<Roles>, now: Time, name: &str, role: Role) {
    let mut roles = lock(roles);
    let changes = roles.entry(name.to_owned()).or_default();
    if changes.last().is_none_or(|(_, last)| *last != role) {
        changes.push((now, role));
    }
}
