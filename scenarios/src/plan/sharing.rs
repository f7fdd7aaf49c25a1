//! Adds the administrator of quotas.

use cairn_core::rng::Rng;

use crate::workload::appending::is_log;
use crate::workload::generate::Step;
use crate::workload::{quotas, shared};

/// The directory of the append logs in runs with quotas.
const LOGS: &str = "/limited";

/// Adds an administrator who changes the limits of the directories in which several users write, and moves
/// the append logs below such a limit.
pub(super) fn draw_quotas(rng: &mut Rng, users: &mut Vec<Vec<Step>>, chaos_ms: u64) {
    let mut directories = Vec::new();
    if users.iter().flatten().any(|step| shared::is_shared(&step.operation)) {
        directories.push(shared::ROOT);
    }
    // An append is not refused while a tail is open, so the limits of the logs change more often.
    directories.extend([LOGS; 2]);
    for step in users.iter_mut().flatten().filter(|step| is_log(&step.operation)) {
        step.operation.paths_mut().into_iter().for_each(|path| path.insert_str(0, LOGS));
    }
    let count = 3 + chaos_ms / 2_000 + rng.below(6);
    users.push(quotas::steps(rng, &directories, count, chaos_ms));
}
