//! Enforces the structure of the master: its modules form layers, and only the routing code can reach all
//! components.

use cairn_core_testkit::layers::Structure;

/// The modules of the master, lowest layer first. A module may import only from lower layers, so there is no
/// cycle.
const LAYERS: &[&[&str]] = &[
    &["caller"],
    &["access", "locations", "log"],
    &["context", "raft"],
    &["servers"],
    &["cluster"],
    &["class_scan", "history", "lock_queues", "repair", "reports", "requests", "tails"],
    &["delegations", "seal", "stripes"],
    &["balance", "compaction", "deletion", "drain", "reads", "snapshots"],
    &["class_progress", "gc", "grants"],
    &["space"],
    &["duties"],
    &["status"],
    &["machine"],
];

#[test]
fn the_master_is_layered() {
    let structure = Structure {
        crate_dir: env!("CARGO_MANIFEST_DIR"),
        layers: LAYERS,
        shared: &["MasterEffects", "read_record"],
        machine: "Master",
        max_machine_files: 8,
    };
    structure.check();
}
