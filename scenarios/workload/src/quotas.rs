//! The quota workload. An administrator sets, lowers and clears limits on directories in which other
//! workloads write concurrently. Those workloads see a refusal as a failure without effect, and the
//! simulator checks the limits on the master's log.

use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{MasterRequest, QuotaLimits};
use cairn_core::rng::Rng;

use crate::generate::Step;
use crate::operation::{Operation, Outcome};
use crate::perform::{Caller, ClientAsUser, failed_change, master};

/// Generates `count` changes of the limits of these directories, spread over `for_ms`.
pub fn steps(rng: &mut Rng, directories: &[&str], count: u64, for_ms: u64) -> Vec<Step> {
    let step = |number| {
        let path = directories[number as usize % directories.len()].to_owned();
        let scale = 1_000 << rng.below(12);
        let bytes = rng.chance(5, 6).then(|| rng.below(scale));
        let inodes = rng.chance(1, 3).then(|| 1 + rng.below(4));
        let pause_ms = if number < directories.len() as u64 { 0 } else { rng.below(2 * for_ms / count + 1) };
        Step { pause_ms, operation: Operation::SetQuota { path, bytes, inodes } }
    };
    (0..count).map(step).collect()
}

/// Replaces the limits of a directory, as root. Creates the directory if it is missing.
pub(crate) async fn set(
    client: &impl Caller,
    path: &str,
    bytes: Option<u64>,
    inodes: Option<u64>,
) -> Outcome {
    let limits = QuotaLimits { bytes, inodes, snapshots: None };
    for request in [
        MasterRequest::Mkdir { path: path.to_owned(), parents: true, mode: 0o777 },
        MasterRequest::SetQuota { path: path.to_owned(), limits, merge: false },
    ] {
        if let Err(error) = master(&ClientAsUser::root(client), request).await {
            // The models of the other workloads do not depend on limits, so nothing is in doubt for them.
            return match failed_change(error.clone()) {
                broken @ Outcome::Broken(_) => broken,
                _ => Outcome::Failed(error),
            };
        }
    }
    Outcome::Done
}

/// Returns whether a quota caused this error.
pub fn is_over_quota(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(refusal) if is_quota_refusal(refusal))
}

pub(crate) fn is_quota_refusal(refusal: &MasterError) -> bool {
    refusal.quota_violation().is_some()
}
