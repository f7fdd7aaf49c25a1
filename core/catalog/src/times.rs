//! Decides whether a client's clock may set the timestamps of files.

use super::Catalog;
use crate::command::{Change, Command};
use cairn_core_types::levels;
use cairn_core_types::message::SKEW_MS;
use cairn_core_types::time::{UnixMs, UnixNs};

/// Whether a client's `time` is close enough to the leader's time `at` to be trusted.
pub(super) fn is_plausible(time: UnixNs, at: UnixMs) -> bool {
    time.as_nanos().abs_diff(UnixNs::from(at).as_nanos()) <= u128::from(SKEW_MS) * 1_000_000
}

impl Catalog {
    /// Removes the client's times from a command before it is proposed, if they are implausible or some
    /// master could not read them.
    pub fn drop_unusable_times(&self, command: &mut Command) {
        let is_supported = self.rules.level >= levels::PRECISE_TIMES;
        command.client_time =
            command.client_time.filter(|time| is_supported && is_plausible(*time, command.at));
        if !is_supported && let Change::Changes { steps, .. } = &mut command.change {
            steps.iter_mut().for_each(|step| step.precise = None);
        }
    }
}
