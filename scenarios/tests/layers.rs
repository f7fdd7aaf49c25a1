//! Enforces the simulator's layers, which `docs/internals/testing/simulation.md` describes.

/// Lowest layer first.
const LAYERS: &[&[&str]] = &[
    &["defects"],
    &["plan"],
    &["cluster"],
    &["coverage"],
    &["checker"],
    &["nemesis"],
    &["workloads"],
    &["run"],
    &["sweep"],
    &["failovers"],
];

#[test]
fn modules_import_only_from_lower_layers() {
    cairn_core_testkit::layers::check_layers(env!("CARGO_MANIFEST_DIR"), LAYERS, &["violation", "workload"]);
}
