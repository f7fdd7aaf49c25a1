//! An open file is read to its end, whatever becomes of its name, for as long as the trash keeps it (invariant 45).

use cairn_core::error::ClientError;

use crate::violation::Violations;
use crate::workload::operation::{Operation, Outcome};

/// The checker's name.
pub const NAME: &str = "open-files";

/// Judges what a user was told while nothing leaves the trash.
pub fn check(operation: &Operation, outcome: &Outcome, violations: &Violations) {
    if let Outcome::Failed(error @ ClientError::Stale(_)) = outcome {
        violations.add(NAME, format!("{} ended with: {error}", operation.brief()));
    }
}
