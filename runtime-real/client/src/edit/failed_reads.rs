//! Keeps a program's read through a mount from waiting for the timeout several times.
//!
//! When a read-ahead request fails, the kernel requests the page that the program needs again, up to twice.
//! The failed range may contain pages that are readable, so these requests cannot simply be rejected. They
//! are tried, but with a fraction of the timeout.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cairn_core_types::error::ClientError;
use tokio::time::Instant;

use crate::Result;

/// A retry gets at least this much time, unless the timeout itself is shorter.
pub(super) const MIN_RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of failures remembered for one file.
const MAX_FAILURES: usize = 64;

/// The ranges of an open file whose reads have recently timed out.
#[derive(Debug, Default)]
pub(super) struct FailedReads(Mutex<Vec<Failure>>);

#[derive(Debug)]
struct Failure {
    range: Range<u64>,
    error: ClientError,
    /// After this, reads of the range get the full timeout again.
    expires: Instant,
}

impl FailedReads {
    /// Waits for `read`, which reads `range` and fails after `timeout`. If an overlapping read has just timed
    /// out, waits less long.
    pub(super) async fn limit<T>(
        &self,
        range: Range<u64>,
        timeout: Duration,
        read: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let began = Instant::now();
        let retry_timeout = (timeout / 16).max(MIN_RETRY_TIMEOUT).min(timeout);
        let failures = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let overlaps =
            |failure: &&Failure| failure.range.start < range.end && range.start < failure.range.end;
        failures().retain(|failure| began < failure.expires);
        let earlier = failures().iter().find(overlaps).map(|failure| failure.error.clone());
        if let Some(error) = earlier {
            return tokio::time::timeout(retry_timeout, read).await.unwrap_or(Err(error));
        }
        let result = read.await;
        if let Err(error) = &result
            && began.elapsed() >= timeout
        {
            let mut failures = failures();
            if failures.len() == MAX_FAILURES {
                failures.remove(0);
            }
            failures.push(Failure {
                range,
                error: error.clone(),
                expires: Instant::now() + 5 * retry_timeout,
            });
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use cairn_core_types::id::ChunkId;
    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(8);

    /// The number of seconds after which a read of unavailable bytes fails.
    async fn seconds_to_fail(reads: &FailedReads, range: Range<u64>) -> u64 {
        let began = Instant::now();
        let read = async {
            sleep(TIMEOUT).await;
            Err::<(), _>(ClientError::NoReplica(ChunkId(1)))
        };
        assert_eq!(reads.limit(range, TIMEOUT, read).await, Err(ClientError::NoReplica(ChunkId(1))));
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn only_prompt_retries_of_a_failed_range_get_a_short_timeout() {
        let reads = FailedReads::default();
        assert_eq!(seconds_to_fail(&reads, 0..100).await, 8);
        assert_eq!(seconds_to_fail(&reads, 10..20).await, 1);
        assert_eq!(reads.limit(20..30, TIMEOUT, async { Ok(7) }).await, Ok(7));
        assert_eq!(seconds_to_fail(&reads, 100..110).await, 8);
        assert_eq!(seconds_to_fail(&reads, 10..20).await, 8);
    }
}
