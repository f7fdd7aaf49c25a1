//! The pause in which a mount requests no delegation after a recall, so that other clients can use the
//! directory.

use alloc::collections::BTreeMap;

use crate::ClientRequest;
use cairn_core_types::id::CallId;
use cairn_core_types::message::MasterRequest;
use cairn_core_types::time::{Span, Time};

/// The first pause. It doubles with each recall.
const RECALL_BACKOFF: Span = Span::from_ms(1_000);
pub(super) const MAX_RECALL_BACKOFF: Span = Span::from_ms(64_000);

#[derive(Debug, Default)]
pub(super) struct Backoff {
    until: Time,
    /// The length of the latest pause.
    pause: Span,
    /// The mount's changes in flight that may affect an ancestor of a delegated directory, and whether each
    /// was in flight at a recall.
    tree_changes: BTreeMap<CallId, bool>,
}

impl Backoff {
    pub(super) fn is_over(&self, now: Time) -> bool {
        now >= self.until
    }

    pub(super) fn on_recall(&mut self, now: Time) {
        self.pause = (self.pause + self.pause).clamp(RECALL_BACKOFF, MAX_RECALL_BACKOFF);
        self.until = now + self.pause;
        self.tree_changes.values_mut().for_each(|was_in_flight| *was_in_flight = true);
    }

    /// The masters do not support delegations.
    pub(super) fn on_unsupported(&mut self, now: Time) {
        self.until = now + MAX_RECALL_BACKOFF;
    }

    /// Makes the next pause a short one.
    pub(super) fn reset(&mut self) {
        self.pause = Span::default();
    }

    /// Records a call that goes to the master.
    pub(super) fn on_sent(&mut self, call: CallId, request: &ClientRequest) {
        if let ClientRequest::Master(
            MasterRequest::SetAttributes { .. }
            | MasterRequest::SetAttributesNs { .. }
            | MasterRequest::SetAcl { .. }
            | MasterRequest::Move { .. },
        ) = request
        {
            self.tree_changes.insert(call, false);
        }
    }

    pub(super) fn on_reply(&mut self, call: CallId) {
        self.tree_changes.remove(&call);
    }

    /// Ends the pause if the mount caused the recall itself, as `tar` does when it sets the mode of an
    /// ancestor. Such a change stays in flight until the delegations are returned.
    pub(super) fn on_returned(&mut self) {
        if self.tree_changes.values().any(|was_in_flight| *was_in_flight) {
            self.until = Time::ZERO;
            self.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core_types::id::FileId;

    #[test]
    fn recall_pauses_delegations_unless_a_change_of_the_mount_waits_for_it() {
        let file = FileId(7);
        let mode = Some(0o755);
        let chmod = MasterRequest::SetAttributes { file, mode, owner: None, group: None, modified: None };
        let chmod = ClientRequest::Master(chmod);
        let mut backoff = Backoff::default();
        let now = Time::ZERO;
        for (waits, pause_s) in [(false, 1), (false, 2), (true, 0), (false, 1), (false, 2), (false, 4)] {
            backoff.on_sent(CallId(1), &chmod);
            backoff.on_recall(now);
            if !waits {
                backoff.on_reply(CallId(1));
            }
            backoff.on_sent(CallId(2), &chmod);
            backoff.on_returned();
            backoff.on_reply(CallId(1));
            backoff.on_reply(CallId(2));
            let first = (0..100).find(|seconds| backoff.is_over(now + Span::from_ms(seconds * 1_000)));
            assert_eq!(first, Some(pause_s));
        }
    }
}
