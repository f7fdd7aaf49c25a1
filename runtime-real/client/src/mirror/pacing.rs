//! The bandwidth limit of a mirror.

use std::num::NonZeroU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cairn_core_client::{Caller, ClientRequest, ClientResult};
use tokio::time::Instant;

/// Delays each read until the limit has allowed its bytes. Idle time is not saved up.
pub(super) struct Paced<'a, C> {
    caller: &'a C,
    bytes_per_second: Option<NonZeroU64>,
    reserved_until: Mutex<Instant>,
}

impl<'a, C> Paced<'a, C> {
    pub(super) fn new(caller: &'a C, bytes_per_second: Option<NonZeroU64>) -> Self {
        Paced { caller, bytes_per_second, reserved_until: Mutex::new(Instant::now()) }
    }

    fn reserve(&self, time: Duration) -> Instant {
        let mut reserved_until = self.reserved_until.lock().unwrap_or_else(PoisonError::into_inner);
        // The time that the previous read and its write took counts towards this one.
        *reserved_until = Instant::now().max(*reserved_until + time);
        *reserved_until
    }
}

impl<C: Caller> Caller for Paced<'_, C> {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        if let (ClientRequest::Read { length, .. }, Some(rate)) = (&request, self.bytes_per_second) {
            let time = Duration::from_nanos(u64::from(*length) * 1_000_000_000 / rate);
            tokio::time::sleep_until(self.reserve(time)).await;
        }
        self.caller.call(request).await
    }
}

#[cfg(test)]
mod tests {
    use cairn_core_types::error::ClientError;
    use cairn_core_types::id::HandleId;

    use super::*;

    struct Closed;

    impl Caller for Closed {
        async fn call(&self, _: ClientRequest) -> ClientResult {
            Err(ClientError::Closed)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_reads_share_the_limit_also_after_a_pause() {
        let paced = Paced::new(&Closed, NonZeroU64::new(1_000));
        let read = || paced.call(ClientRequest::Read { handle: HandleId(1), offset: 0, length: 2_000 });
        for expected in [6, 4] {
            let began = Instant::now();
            _ = tokio::join!(read(), read(), read());
            assert_eq!(began.elapsed().as_secs(), expected);
            tokio::time::sleep(Duration::from_secs(100)).await;
        }
    }
}
