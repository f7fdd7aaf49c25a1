//! Asks the masters which features they support, and caches the answer.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::levels;
use cairn_core_types::message::{MasterReply, MasterRequest};

use super::{Cluster, Result};

/// How long a level below the latest is trusted. It rises when the last master is upgraded.
const LEVEL_TTL: Duration = Duration::from_secs(5);

/// The feature level, and when the masters were last asked.
#[derive(Debug, Default)]
pub(crate) struct KnownLevel(Mutex<Option<(u32, Instant)>>);

impl KnownLevel {
    fn lock(&self) -> MutexGuard<'_, Option<(u32, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_current(level: u32, fetched_at: Instant) -> bool {
    level >= levels::LATEST || fetched_at.elapsed() < LEVEL_TTL
}

impl Cluster {
    /// Returns the feature level that all masters support. Level 7 has nanosecond times, hole punching,
    /// quotas and ACLs. Masters that cannot report their level count as level 6, although it may be lower.
    pub async fn feature_level(&self) -> Result<u32> {
        let known = *self.known_level().lock();
        match known {
            Some((level, fetched_at)) if is_current(level, fetched_at) => Ok(level),
            _ => self.fetch_level().await,
        }
    }

    /// Like [`Cluster::feature_level`], but waits only for the first answer, and refreshes it in the
    /// background. During an outage, a second request would double the time until an operation fails.
    pub(crate) async fn last_feature_level(&self) -> Result<u32> {
        if let Some((level, fetched_at)) = &mut *self.known_level().lock() {
            if !is_current(*level, *fetched_at) {
                *fetched_at = Instant::now();
                let cluster = self.clone();
                tokio::spawn(async move { cluster.fetch_level().await });
            }
            return Ok(*level);
        }
        self.fetch_level().await
    }

    async fn fetch_level(&self) -> Result<u32> {
        let level = match self.master(MasterRequest::FeatureLevel).await {
            Ok(MasterReply::FeatureLevel { level }) => level,
            Ok(other) => unreachable!("unexpected response to FeatureLevel: {other:?}"),
            Err(ClientError::Master(MasterError::Protocol(_))) => levels::ERASURE_CODING,
            Err(error) => return Err(error),
        };
        *self.known_level().lock() = Some((level, Instant::now()));
        Ok(level)
    }

    /// Fails unless the masters support level 7. `feature` is named in the error.
    pub(crate) async fn require_level_7(&self, feature: &str) -> Result<()> {
        self.require_level(levels::QUOTAS, feature).await
    }

    /// Fails unless the masters support `level`. `feature` is named in the error.
    pub(crate) async fn require_level(&self, level: u32, feature: &str) -> Result<()> {
        if self.feature_level().await? >= level {
            return Ok(());
        }
        let text = format!("{feature} is not supported until all masters are upgraded");
        Err(ClientError::Master(MasterError::Protocol(text)))
    }
}
