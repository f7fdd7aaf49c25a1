//! The hash by which a replay compares the effects of a step with the recorded ones.

use std::hash::{Hash, Hasher};

use cairn_core::machine::Effect;
use cairn_core::master::MasterCallReply;
use rustc_hash::FxHasher;

/// Halts are left out, because the event loop hides them from observers. A recording's end shows them.
pub(super) fn hash_effects(effects: &[Effect<MasterCallReply>]) -> u64 {
    let mut hasher = FxHasher::default();
    let state = &mut hasher;
    for effect in effects {
        match effect {
            Effect::Send { to, message } => (1, to, message).hash(state),
            Effect::Close { peer } => (2, peer).hash(state),
            Effect::Disk { op, request } => (3, op, request).hash(state),
            Effect::Reply { call, response: MasterCallReply::Metrics { metrics, ready } } => {
                (4, call, ready).hash(state);
                for metric in metrics {
                    (&metric.name, &metric.label, metric.value.to_bits()).hash(state);
                }
            }
            Effect::Note { level, text } => (5, level, text).hash(state),
            Effect::Halt { .. } => {}
        }
    }
    hasher.finish()
}
