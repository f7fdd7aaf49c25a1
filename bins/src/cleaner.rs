//! The master that leads gives back what is dead in chunks that files have parts of, and writes files together that are in many parts: as a
//! client, and as root.

use std::time::{Duration, Instant};

use cairn_core::client::clean::{self, Cleaned};
use cairn_core::message::{ClusterStatus, ServerStatus};
use cairn_node::membership::Membership;
use runtime_real::client::Cluster;

/// It looks so often, and sooner while disks are nearly full: writers wait.
const EVERY: Duration = Duration::from_secs(5);
const SOON: Duration = Duration::from_secs(1);
/// If there was nothing to move, it goes through all files again after this time, or as soon as more is dead.
const REST: Duration = Duration::from_secs(120);
/// And moves so much each time at the most.
const MOST_BYTES: u64 = 1 << 30;
/// The disk space that one moved byte takes: three replicas, and parity while it is encoded again.
const MOVE_COST: u64 = 4;
/// With room enough less is not worth the work.
const LEAST_BYTES: u64 = 256 << 20;
/// Chunks of which so much is dead are emptied, in this order: the emptiest give back most for each byte that moves.
const FULL: &[u8] = &[80, 50, 20];
const USUAL: &[u8] = &[50];
const ASKED: &[u8] = &[20];
/// Every compaction separates storage classes. This one does nothing else.
const MIXED_ONLY: &[u8] = &[100];
/// A file that nobody has changed for so long is written together, unless it has few parts.
const RESTS_MS: u64 = 60_000;
/// The pause between two looks for such files, and the share of the master's time that they take at the most.
const BREATH: Duration = Duration::from_millis(20);
const LOOKS_ONE_IN: u32 = 50;

/// Goes on for as long as the daemon. `address`: where this master is, as the others know it. `reserve`: what writers leave free on each volume.
pub(crate) async fn run(address: String, membership: Membership, reserve: u64) {
    // Each has a client of its own: only the one that cleans may use the reserve.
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

/// How long so many bytes take at the rate of work in the background.
fn cost(status: &ClusterStatus, bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000).checked_div(status.move_rate).unwrap_or(0))
}

/// Goes through all files again and again. Repairs and cleaning go first.
async fn gather(cluster: Cluster, address: &str, reserve: u64) {
    let (mut from, mut round, mut pause) = (None, Duration::ZERO, EVERY);
    loop {
        tokio::time::sleep(pause).await;
        pause = EVERY;
        let Ok(status) = cluster.status().await else { continue };
        if !leads(&status, address)
            || status.starting
            || status.repairs > 0
            || is_nearly_full(&status, reserve)
        {
            continue;
        }
        let (began, mut gathered) = (Instant::now(), Cleaned::default());
        match clean::gather(&cluster, from, RESTS_MS, true, &mut gathered).await {
            Ok(next) => from = next,
            Err(error) => {
                tracing::warn!("files in many parts can't be written together now: {error}");
                continue;
            }
        }
        if gathered.bytes == 0 {
            round += began.elapsed();
        }
        pause = match from {
            Some(_) => cost(&status, gathered.bytes).saturating_sub(began.elapsed()).max(BREATH),
            None => EVERY.max(std::mem::take(&mut round) * LOOKS_ONE_IN),
        };
    }
}

async fn clean(cluster: Cluster, address: &str, reserve: u64) {
    let mut asked = 0;
    let (mut rests, mut known, mut pause) = (Duration::ZERO, 0, EVERY);
    loop {
        tokio::time::sleep(pause).await;
        rests = rests.saturating_sub(pause);
        pause = EVERY;
        let Ok(status) = cluster.status().await else { continue };
        if !leads(&status, address) {
            continue;
        }
        if is_nearly_full(&status, reserve) {
            pause = SOON;
        }
        // The files of others are moved, too: their old places stay, for backups of the master.
        // That takes room and time, which nobody's wish gets while either is short: it waits.
        let is_calm = !is_nearly_full(&status, reserve)
            && (status.repairs, status.under_replicated, status.missing) == (0, 0, 0);
        let is_asked =
            is_calm && std::mem::replace(&mut asked, status.cleanings_asked) < status.cleanings_asked;
        let is_rested = rests.is_zero() || status.dead_bytes > known || is_asked;
        let for_space = due(&status, reserve).or(is_asked.then_some((ASKED, true))).filter(|_| is_rested);
        let Some((percents, keep)) = for_space.or_else(|| separation_due(&status, reserve)) else {
            continue;
        };
        if for_space.is_some() {
            (rests, known) = (REST, status.dead_bytes);
        }
        // Keeping the old chunks costs space, so a step that does must end before the cluster is nearly full.
        let budget =
            if keep { (headroom(&status, reserve) / MOVE_COST).clamp(1, MOST_BYTES) } else { MOST_BYTES };
        for dead_percent in percents {
            match cluster.clean(*dead_percent, budget, keep).await {
                Ok(cleaned) if cleaned.parts > 0 => {
                    tracing::info!(
                        "{} bytes were moved out of chunks that were mostly dead or mixed storage classes",
                        cleaned.bytes
                    );
                    rests = Duration::ZERO;
                    // Where writers wait for room it can't be too quick.
                    if keep {
                        pause = pause.max(cost(&status, cleaned.bytes));
                    }
                    break;
                }
                Ok(_) => {}
                Err(error) => tracing::warn!("chunks can't be cleaned now: {error}"),
            }
        }
    }
}

/// Of which chunks it is time to move what lives there: of those that are dead to so many percent. With room enough repairs go first, and the
/// old chunks stay as long as the trash. On full disks there may be no room for repairs until this is done.
fn due(status: &ClusterStatus, reserve: u64) -> Option<(&'static [u8], bool)> {
    let ClusterStatus { dead_bytes, file_bytes, under_replicated, missing, repairs, .. } = *status;
    if is_nearly_full(status, reserve) {
        return (dead_bytes > 0 && repairs == 0).then_some((FULL, false));
    }
    let is_worth_it = dead_bytes >= LEAST_BYTES && dead_bytes > file_bytes / 4;
    (under_replicated == 0 && missing == 0 && is_worth_it).then_some((USUAL, true))
}

/// Whether it is time to separate the storage classes in mixed chunks. The master stops counting a chunk that cannot be separated.
fn separation_due(status: &ClusterStatus, reserve: u64) -> Option<(&'static [u8], bool)> {
    (status.mixed_chunks > 0 && status.repairs == 0).then(|| (MIXED_ONLY, !is_nearly_full(status, reserve)))
}

/// Whether hardly anything is free beside what writers leave free on each volume.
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
