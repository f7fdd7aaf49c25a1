//! Checks that every operation completes within a bounded time once there are no more faults (invariant 23).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use cairn_core::time::{Span, Time};
use runtime_sim::World;

use crate::cluster::lock;
use crate::violation::Violations;

pub const NAME: &str = "progress";

/// The time limit for an operation in the absence of faults. An operation has several steps, each with the
/// client's deadline, so a long deadline extends the limit.
const WITHIN: Span = Span::from_ms(60_000);

const MIN_DEADLINES: u64 = 3;

const POLL_INTERVAL: Span = Span::from_ms(1_000);

/// The operations that users are waiting for.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    pending: BTreeMap<usize, PendingOperation>,
    is_finished: bool,
}

#[derive(Debug)]
struct PendingOperation {
    description: String,
    since: Time,
}

impl Progress {
    /// Records that a user has started the operation described by `description`.
    pub fn on_start(&self, user: usize, description: String, since: Time) {
        self.lock().pending.insert(user, PendingOperation { description, since });
    }

    /// Records that a user's operation has ended.
    pub fn on_end(&self, user: usize) {
        self.lock().pending.remove(&user);
    }

    /// Records that no more operations will start.
    pub fn finish(&self) {
        self.lock().is_finished = true;
    }

    /// Polls until the workload is over. Must be started after the faults have ended.
    pub async fn watchdog(self, world: World, deadline_ms: u64, violations: Violations) {
        let healed = world.now();
        let limit = WITHIN.max(Span::from_ms(MIN_DEADLINES * deadline_ms));
        while !self.lock().is_finished {
            self.check(healed, world.now(), limit, &violations);
            world.sleep(POLL_INTERVAL).await;
        }
    }

    fn check(&self, healed: Time, now: Time, limit: Span, violations: &Violations) {
        for (user, pending) in &self.lock().pending {
            if now.since(pending.since.max(healed)) > limit {
                let seconds = limit.as_ms() / 1000;
                violations.add(
                    NAME,
                    format!("user {user} has waited for more than {seconds} s for {}", pending.description),
                );
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}
