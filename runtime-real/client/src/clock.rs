//! The clock from which all file times that a client causes are taken. It follows the system's clock forwards
//! but never backwards, so that a later change never gets an earlier time.

use std::sync::{Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use cairn_core_client::{Client, ClientRequest};
use cairn_core_types::time::UnixNs;
use cairn_node::environment::Clock;
use cairn_node::mailbox::Mailbox;

/// Smaller advances of the system's clock are measurement noise.
const MIN_STEP_NANOS: i128 = 100_000;

#[derive(Debug)]
pub(crate) struct HostClock {
    /// The monotonic clock of the client's state machine.
    monotonic: Clock,
    mailbox: Mailbox<Client>,
    setting: Mutex<Setting>,
}

#[derive(Debug, Default)]
struct Setting {
    /// The wall-clock time at which the monotonic clock was zero, in nanoseconds.
    at_zero: i128,
    is_precise: bool,
    /// Whether the state machine has been sent both values.
    is_sent: bool,
}

impl HostClock {
    pub(crate) fn new(monotonic: Clock, mailbox: Mailbox<Client>) -> HostClock {
        HostClock { monotonic, mailbox, setting: Mutex::default() }
    }

    pub(crate) fn enable_precision(&self) {
        let mut setting = self.setting.lock().unwrap_or_else(PoisonError::into_inner);
        setting.is_precise = true;
        setting.is_sent = false;
    }

    /// Returns the current time. The state machine learns of any step before it gets a later request.
    pub(crate) fn now(&self) -> UnixNs {
        self.at(SystemTime::now())
    }

    fn at(&self, wall: SystemTime) -> UnixNs {
        let mut setting = self.setting.lock().unwrap_or_else(PoisonError::into_inner);
        // `wall` was read first, so a delay can only make this estimate too low, and the next call corrects
        // it.
        let elapsed = i128::from(self.monotonic.now().0);
        let estimate = unix_time(wall).as_nanos() - elapsed;
        if estimate >= setting.at_zero + MIN_STEP_NANOS {
            setting.at_zero = estimate;
            setting.is_sent = false;
        }
        if !std::mem::replace(&mut setting.is_sent, true) {
            let at_zero = UnixNs::from_nanos(setting.at_zero);
            let is_precise = setting.is_precise;
            drop(self.mailbox.call(ClientRequest::SetClock { at_zero, is_precise }));
        }
        let now = UnixNs::from_nanos(setting.at_zero + elapsed);
        if setting.is_precise { now } else { now.to_ms().into() }
    }

    /// Like [`HostClock::now`], in the standard library's type.
    pub(crate) fn system_time(&self) -> SystemTime {
        let now = self.now();
        UNIX_EPOCH + std::time::Duration::new(now.seconds.try_into().unwrap_or(0), now.nanos)
    }
}

/// Converts a reading of a clock. A clock that is set before 1970 reads as the epoch.
pub(crate) fn unix_time(time: SystemTime) -> UnixNs {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixNs::from_nanos(since.as_nanos().try_into().unwrap_or(i128::MAX))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_node::connection::Budget;
    use cairn_node::environment::Node;

    use super::*;

    #[tokio::test]
    async fn clock_follows_steps_forwards_only() {
        let node = Node::<Client>::new("client".into(), Budget::unlimited(), Default::default());
        let clock = HostClock::new(node.clock, node.mailbox.clone());
        clock.enable_precision();
        let wall = |seconds| UNIX_EPOCH + Duration::new(seconds, 7);
        let first = clock.at(wall(2_000_000));
        assert_eq!(first, UnixNs { seconds: 2_000_000, nanos: 7 });
        assert!(clock.at(wall(1_000_000)) >= first);
        assert_eq!(clock.at(wall(3_000_000)), UnixNs { seconds: 3_000_000, nanos: 7 });
    }
}
