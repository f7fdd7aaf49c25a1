//! Checks that every acknowledged file can be read and matches what was written, byte for byte (invariant 1).

use super::namespace::truncated_debug;
use crate::model::Model;
use crate::operation::{Operation, Outcome};
use crate::perform::{Caller, perform};
use crate::violation::Violations;

const NAME: &str = "durability";

/// A connection to a machine that lost power can outlast a call's timeout, so failed reads are retried. Wrong
/// data is a violation immediately.
const MAX_ATTEMPTS: usize = 3;

/// Reads every file that must exist regardless of the changes with an unknown outcome.
pub async fn check(client: &impl Caller, model: &Model, violations: &Violations) {
    for (path, content) in model.certain_files() {
        let operation = Operation::Get { path: path.clone() };
        let mut outcome = perform(client, &operation).await;
        for _ in 1..MAX_ATTEMPTS {
            if matches!(outcome, Outcome::Failed(_)) {
                outcome = perform(client, &operation).await;
            }
        }
        match outcome {
            Outcome::Read { length, crc, .. }
                if length == u64::from(content.length) && crc == content.crc() => {}
            other => violations
                .add(NAME, format!("{path} must be {}: {}", content.brief(), truncated_debug(&other))),
        }
    }
}
