//! Limits the data that a plan's logs hold. Readers reread whole logs throughout a run, so a few sessions of
//! long records would take much of its CPU time.

use cairn_core::rng::Rng;

use crate::workload::generate::Step;
use crate::workload::operation::Operation;

/// Records up to this length are left as they are.
const SHORT_RECORD_BYTES: u32 = 300;

/// Shortens four in five long records. The others still fill chunks and span frames.
pub(super) fn shorten_records(rng: &mut Rng, users: &mut [Vec<Step>]) {
    for step in users.iter_mut().flatten() {
        let Operation::Append { lengths, .. } = &mut step.operation else { continue };
        for length in lengths {
            if *length > SHORT_RECORD_BYTES && rng.chance(4, 5) {
                *length = SHORT_RECORD_BYTES + (*length - SHORT_RECORD_BYTES) / 32;
            }
        }
    }
}
