//! Checks that an open file can be read to its end, whatever happens to its name, for as long as the trash
//! retains it (invariant 45).

use cairn_core::error::ClientError;

use crate::violation::Violations;
use crate::workload::operation::{Operation, Outcome};

pub const NAME: &str = "open-files";

/// Checks an operation's outcome, in runs where nothing expires from the trash.
pub fn check(operation: &Operation, outcome: &Outcome, violations: &Violations) {
    if let Outcome::Failed(error @ ClientError::Stale(_)) = outcome {
        violations.add(NAME, format!("{} ended with: {error}", operation.brief()));
    }
}
