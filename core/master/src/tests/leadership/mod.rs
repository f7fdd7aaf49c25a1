//! Tests of what a master knows and may do while it gains, holds and loses leadership.

mod clock;
mod consensus;
mod follower;
mod hints;
mod histories;
mod lifecycle;
mod reachability;
mod slow_servers;
mod step_down;
mod view;

use self::consensus::{Control, Mode};
use super::*;
use crate::Background;
use cairn_core_catalog::command::{Change, Role};
use cairn_core_types::rng::Rng;

/// Delivers an input without a meaning, so that the master looks at its consensus again.
fn poll(rig: &mut Rig) {
    rig.disconnect(999);
}

fn commit(rig: &mut Rig, change: Change) {
    rig.master.propose(change);
    poll(rig);
}

/// The membership entry of the rig's own master.
fn own_seat() -> Change {
    let master = Rng::stream(7, "master id").u64();
    Change::SetMaster { master, address: Address::new("master"), role: Role::Votes }
}

/// Registers a chunkserver of this cluster that last followed a log with this lineage.
fn register_from(f: &mut Fixture, server: u64, lineage: Lineage, obeyed: Option<LogPosition>) {
    let register = FromServer::Register {
        server: ServerId(server),
        cluster: Some(f.rig.master.catalog().cluster()),
        boot: BootId(server),
        process: ProcessId(server),
        address: Address::new(&format!("cs{server}")),
        rack: "a".into(),
        volumes: f.node(server).volumes.clone(),
        obeyed,
        lineage: Some(lineage),
        knows: RECONSTRUCTS,
        paths: Vec::new(),
    };
    f.rig.message(conn(server), register);
}
