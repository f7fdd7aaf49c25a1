//! The background compactor. On the leader, it reclaims dead space in partly referenced chunks and
//! defragments files. It runs in the master's process as an ordinary client, with root's identity.

use std::time::{Duration, Instant};

use cairn_core::client::compaction::{self, Cleaned};
use cairn_core::message::{ClusterStatus, ServerStatus};
use cairn_node::membership::Membership;
use runtime_real::client::Cluster;

/// The check interval. `URGENT_CHECK_INTERVAL` applies while disks are nearly full, because writers are waiting.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const URGENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After a pass that moved nothing, the next one waits this long, or until more data is dead.
const IDLE_INTERVAL: Duration = Duration::from_secs(120);
/// Maximum number of bytes to move per pass.
const MAX_BYTES_PER_PASS: u64 = 1 << 30;
/// The disk space that one moved byte takes: three replicas, and parity while it is encoded again.
const MOVE_COST: u64 = 4;
/// While there is enough free space, less dead data than this is not worth compacting.
const MIN_DEAD_BYTES: u64 = 256 << 20;
/// Dead-percentage thresholds, tried in order. The emptiest chunks free the most space per byte moved.
const THRESHOLDS_NEARLY_FULL: &[u8] = &[80, 50, 20];
const THRESHOLDS_NORMAL: &[u8] = &[50];
const THRESHOLDS_REQUESTED: &[u8] = &[20];
/// Every compaction separates storage classes. This one does nothing else.
const MIXED_ONLY: &[u8] = &[100];
/// A fragmented file is defragmented once it has been unchanged for this long.
const MIN_IDLE_MS: u64 = 60_000;
/// The minimum pause between two defragmentation steps. Scanning takes at most one part in `SCAN_PAUSE_FACTOR` of
/// the master's time.
const MIN_STEP_PAUSE: Duration = Duration::from_millis(20);
const SCAN_PAUSE_FACTOR: u32 = 50;

/// Runs for the life of the daemon. `address` is this master's advertised address, and `reserve` is the space
/// that writers leave free on each volume.
pub(crate) async fn run(address: String, membership: Membership, reserve: u64) {
    // Each task has its own client, because only compaction may use the reserve.
    let client = || {
        Cluster::builder()
            .masters([&address])
            .identity(cairn_common::root())
            .known_as(membership.clone())
            .connect()
    };
    tokio::join!(clean(client(), &address, reserve), gather(client(), &address, reserve));
}

fn leads(status: &ClusterStatus, address: &str) -> bool {
    status.masters.is_empty()
        || status.masters.iter().any(|master| master.leads && *master.address.0 == *address)
}

/// Returns how long moving `bytes` takes at the background rate limit.
fn cost(status: &ClusterStatus, bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000).checked_div(status.move_rate).unwrap_or(0))
}

/// Scans all files repeatedly and defragments them. Yields to repairs, and to compaction on nearly full
/// disks.
async fn gather(cluster: Cluster, address: &str, reserve: u64) {
    let (mut from, mut round, mut pause) = (None, Duration::ZERO, CHECK_INTERVAL);
    loop {
        tokio::time::sleep(pause).await;
        pause = CHECK_INTERVAL;
        let Ok(status) = cluster.status().await else { continue };
        if !leads(&status, address)
            || status.starting
            || status.repairs > 0
            || is_nearly_full(&status, reserve)
        {
            continue;
        }
        let (began, mut gathered) = (Instant::now(), Cleaned::default());
        match compaction::gather(&cluster, from, MIN_IDLE_MS, true, &mut gathered).await {
            Ok(next) => from = next,
            Err(error) => {
                tracing::warn!("cannot defragment files now: {error}");
                continue;
            }
        }
        if gathered.bytes == 0 {
            round += began.elapsed();
        }
        pause = match from {
            Some(_) => cost(&status, gathered.bytes).saturating_sub(began.elapsed()).max(MIN_STEP_PAUSE),
            None => CHECK_INTERVAL.max(std::mem::take(&mut round) * SCAN_PAUSE_FACTOR),
        };
    }
}

async fn clean(cluster: Cluster, address: &str, reserve: u64) {
    let mut asked = 0;
    let (mut rests, mut known, mut pause) = (Duration::ZERO, 0, CHECK_INTERVAL);
    loop {
        tokio::time::sleep(pause).await;
        rests = rests.saturating_sub(pause);
        pause = CHECK_INTERVAL;
        let Ok(status) = cluster.status().await else { continue };
        if !leads(&status, address) {
            continue;
        }
        if is_nearly_full(&status, reserve) {
            pause = URGENT_CHECK_INTERVAL;
        }
        // A requested compaction also moves other users' files, and retains the old chunks for master
        // backups. That takes space and time, so it is deferred while disks are nearly full or repairs are
        // pending.
        let is_calm = !is_nearly_full(&status, reserve)
            && (status.repairs, status.under_replicated, status.missing) == (0, 0, 0);
        let is_asked =
            is_calm && std::mem::replace(&mut asked, status.cleanings_asked) < status.cleanings_asked;
        let is_rested = rests.is_zero() || status.dead_bytes > known || is_asked;
        let for_space =
            due(&status, reserve).or(is_asked.then_some((THRESHOLDS_REQUESTED, true))).filter(|_| is_rested);
        let Some((percents, keep)) = for_space.or_else(|| separation_due(&status, reserve)) else {
            continue;
        };
        if for_space.is_some() {
            (rests, known) = (IDLE_INTERVAL, status.dead_bytes);
        }
        // Keeping the old chunks costs space, so a step that does must end before the cluster is nearly full.
        let budget = if keep {
            (headroom(&status, reserve) / MOVE_COST).clamp(1, MAX_BYTES_PER_PASS)
        } else {
            MAX_BYTES_PER_PASS
        };
        for dead_percent in percents {
            match cluster.clean(*dead_percent, budget, keep).await {
                Ok(cleaned) if cleaned.parts > 0 => {
                    tracing::info!(
                        "compaction moved {} bytes out of chunks that were mostly dead or mixed storage classes",
                        cleaned.bytes
                    );
                    rests = Duration::ZERO;
                    // Do not throttle when writers are waiting for space.
                    if keep {
                        pause = pause.max(cost(&status, cleaned.bytes));
                    }
                    break;
                }
                Ok(_) => {}
                Err(error) => tracing::warn!("cannot compact chunks now: {error}"),
            }
        }
    }
}

/// Returns the dead-percentage thresholds, and whether to retain the old chunks, if compaction is due. With
/// enough space, repairs go first and old chunks are retained as long as the trash. On full disks, repairs
/// may have no space until compaction has run.
fn due(status: &ClusterStatus, reserve: u64) -> Option<(&'static [u8], bool)> {
    let ClusterStatus { dead_bytes, file_bytes, under_replicated, missing, repairs, .. } = *status;
    if is_nearly_full(status, reserve) {
        return (dead_bytes > 0 && repairs == 0).then_some((THRESHOLDS_NEARLY_FULL, false));
    }
    let is_worthwhile = dead_bytes >= MIN_DEAD_BYTES && dead_bytes > file_bytes / 4;
    (under_replicated == 0 && missing == 0 && is_worthwhile).then_some((THRESHOLDS_NORMAL, true))
}

/// Whether it is time to separate the storage classes in mixed chunks. The master stops counting a chunk that cannot be separated.
fn separation_due(status: &ClusterStatus, reserve: u64) -> Option<(&'static [u8], bool)> {
    (status.mixed_chunks > 0 && status.repairs == 0).then(|| (MIXED_ONLY, !is_nearly_full(status, reserve)))
}

/// Returns whether less than a tenth of the capacity is free, not counting each volume's reserve.
fn is_nearly_full(status: &ClusterStatus, reserve: u64) -> bool {
    headroom(status, reserve) == 0
}

/// Returns how many bytes can be written before only a tenth of the capacity is left beyond the reserves.
fn headroom(status: &ClusterStatus, reserve: u64) -> u64 {
    let (total, free) = status.space();
    let live = status.servers.iter().filter(|server| server.live);
    let left_free = |server: &ServerStatus| reserve.saturating_mul(server.volumes.len() as u64);
    free.saturating_sub(live.map(left_free).fold(0, u64::saturating_add)).saturating_sub(total / 10)
}
