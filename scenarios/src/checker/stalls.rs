//! Checks that the leader reports no duty as stalled once the cluster has healed and settled.

use cairn_core::message::{ClusterStatus, DutyStatus};
use cairn_core::time::Span;

use super::{convergence, health};
use crate::cluster::Cluster;

pub const NAME: &str = "stalls";

const COMPACTION: &str = "compaction";
const POLL_INTERVAL: Span = Span::from_ms(500);

fn check_where(status: &ClusterStatus, is_checked: impl Fn(&DutyStatus) -> bool) -> Result<(), String> {
    match status.duties.iter().filter(|duty| is_checked(duty)).find_map(|duty| duty.stalls.first()) {
        Some(stall) => Err(format!("the status says that {stall}")),
        None => Ok(()),
    }
}

/// No compactor runs after healing, so the leader is right if it reports that compaction is stalled.
pub fn check(status: &ClusterStatus) -> Result<(), String> {
    check_where(status, |duty| duty.name != COMPACTION)
}

/// Checks compaction, in a run whose compactor never stops.
pub async fn check_compaction(cluster: &Cluster) -> Result<(), String> {
    let until = cluster.world.now() + convergence::WITHIN;
    loop {
        let status = health::status(&cluster.clients[0]).await;
        let result = status.and_then(|status| check_where(&status, |duty| duty.name == COMPACTION));
        if result.is_ok() || cluster.world.now() >= until {
            return result;
        }
        cluster.world.sleep(POLL_INTERVAL).await;
    }
}
