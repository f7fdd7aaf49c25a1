//! Fault patterns in which clients lose responses or misjudge them.

use super::kind::Draw;
use crate::plan::{Cue, Fault, Injection, Moment, Target};

/// Minimum interval between new clients, however often the pattern is drawn. It ensures that no client is
/// still retrying by the time the master forgets it.
const MIN_NEW_CLIENT_INTERVAL_MS: u64 = 3_000;

impl Draw<'_> {
    /// More clients come and go than the master remembers, while the responses to one long-lived client are
    /// lost. The master must still deduplicate that client's retries.
    pub(super) fn newcomers(&mut self) -> Vec<Injection> {
        let clients = self.shape.clients;
        if clients == 1 {
            return Vec::new();
        }
        let long_lived = 1 + self.rng.below(clients as u64 - 1) as usize;
        let first_ms = self.at_ms.next_multiple_of(MIN_NEW_CLIENT_INTERVAL_MS) - self.at_ms;
        let mut injections = Vec::new();
        for round in 0..6 + self.rng.below(4) {
            let after_ms = first_ms + round * MIN_NEW_CLIENT_INTERVAL_MS;
            let downtime_ms = 5 + self.rng.below(300);
            let duration_ms = 500 + self.rng.below(1_500);
            injections.push(self.injection(after_ms, downtime_ms, Fault::Kill { target: Target::Client(0) }));
            let target = Target::Master;
            let other = Target::Client(long_lived);
            injections.push(self.injection(
                after_ms,
                duration_ms,
                Fault::Cut { target, other, one_way: true },
            ));
        }
        injections
    }

    /// A client's upload completes, but the response is lost for longer than the client's deadline.
    pub(super) fn lost_response(&mut self) -> Vec<Injection> {
        let duration_ms = self.shape.client.operation_deadline_ms + 100 + self.rng.below(1_000);
        let cue = Some(Moment { what: Cue::Finish, at: None, after_us: 0 });
        let silence = Fault::Cut { target: Target::Master, other: Target::Cued, one_way: true };
        vec![Injection { cue, ..self.injection(0, duration_ms, silence) }]
    }

    /// A client with faulty memory reports one healthy replica after another as corrupt.
    pub(super) fn complaints(&mut self) -> Vec<Injection> {
        let target = self.server();
        let count = 2 + self.rng.below(10);
        let mut after_ms = 0;
        let complaint = |_| {
            after_ms += self.rng.below(300);
            self.injection(after_ms, 1, Fault::Complaint { target: target.clone() })
        };
        (0..count).map(complaint).collect()
    }
}
