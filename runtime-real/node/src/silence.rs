//! Tracks how long requests to the masters have gone unanswered, so that a waiting user can be told why.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cairn_core_types::error::MasterError;
use cairn_core_types::id::Address;
use cairn_core_types::message::MasterReply;

/// Shared between the code that sends requests and the code that reports the wait.
#[derive(Clone, Debug, Default)]
pub struct Silence {
    pending: Arc<Mutex<Option<Pending>>>,
}

#[derive(Debug)]
struct Pending {
    since: Instant,
    address: Address,
    reason: String,
}

impl Silence {
    fn lock(&self) -> MutexGuard<'_, Option<Pending>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn on_request(&self, address: &Address) {
        let new_pending =
            || Pending { since: Instant::now(), address: address.clone(), reason: "no response".into() };
        self.lock().get_or_insert_with(new_pending);
    }

    /// Records a response. It ends the wait unless the request will be retried, in which case its error
    /// becomes the reason.
    pub(super) fn on_response(&self, address: &Address, result: &Result<MasterReply, MasterError>) {
        let pending = &mut *self.lock();
        match result {
            Err(error @ (MasterError::Unavailable(reason) | MasterError::Busy(reason))) => {
                if let Some(pending) = pending {
                    // After a redirect, the wait is for the leader, not for the master that named it.
                    (pending.address, pending.reason) = match error.leader() {
                        Some(leader) if leader != *address => (leader, "no response".into()),
                        _ => (address.clone(), reason.clone()),
                    };
                }
            }
            Err(MasterError::Behind(_)) => {}
            _ => *pending = None,
        }
    }

    /// Returns the master last contacted and the reason for the wait, once the wait has lasted `timeout`.
    pub fn after(&self, timeout: Duration) -> Option<(Address, String)> {
        let pending = self.lock();
        let pending = pending.as_ref().filter(|pending| pending.since.elapsed() >= timeout)?;
        Some((pending.address.clone(), pending.reason.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_only_with_a_non_retryable_response() {
        let silence = Silence::default();
        let address = Address::new("a:1");
        assert_eq!(silence.after(Duration::ZERO), None);
        silence.on_request(&address);
        assert_eq!(silence.after(Duration::ZERO), Some((address.clone(), "no response".into())));
        silence.on_response(&address, &Err(MasterError::Unavailable("refused".into())));
        silence.on_request(&address);
        assert_eq!(silence.after(Duration::ZERO), Some((address.clone(), "refused".into())));
        assert_eq!(silence.after(Duration::from_secs(3600)), None);
        let redirect = MasterError::Unavailable("the master at b:1 leads".into());
        silence.on_response(&address, &Err(redirect));
        assert_eq!(silence.after(Duration::ZERO), Some((Address::new("b:1"), "no response".into())));
        silence.on_response(&address, &Err(MasterError::NotFound("/x".into())));
        assert_eq!(silence.after(Duration::ZERO), None);
    }
}
