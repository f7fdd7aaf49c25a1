//! Checks the trash (invariant 30). A restored file stays and is no longer in the trash. A deleted file is
//! listed until it expires, regardless of the wall clock, unless a user with the right to restore it purges
//! it.

use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::TrashId;
use cairn_core::master::MasterCall;
use cairn_core::message::{MasterRequest, TrashEntry};
use cairn_core::time::{Span, Time, UnixMs, WallClock};
use runtime_sim::ClientHandle;

use crate::cluster::Cluster;
use crate::violation::Violations;
use crate::workload::checker::namespace::truncated_debug;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{master, perform, trash};

pub const NAME: &str = "trash";

const ROOT: &str = "/trashed";
const RESTORED: &str = "/trashed/restored";
const DELETED: &str = "/trashed/deleted";

/// No workload user has a content number this high.
const CONTENT: Content = Content { number: u32::MAX, length: 5_000 };

/// Allows for clock drift and for incremental freeing.
const SLACK: Span = Span::from_ms(500);

/// The size of the wall clock jump.
const TEN_YEARS_MS: u64 = 10 * 365 * 24 * 60 * 60 * 1000;
/// How long the clock stays wrong, which is enough for the master to free expired entries.
const WRONG_CLOCK_DURATION: Span = Span::from_ms(200);

/// The time at which two files were deleted, one of which was restored before it expired.
#[derive(Debug)]
pub struct Trashed(Time);

/// Deletes two files and restores one. Returns `None` if that took long enough for the file to have expired.
pub async fn prepare(cluster: &Cluster, violations: &Violations) -> Option<Trashed> {
    let world = &cluster.world;
    let client = &cluster.clients[0];
    let storage = cluster.shape.storage();
    let put = |path: &str| Operation::put(path, CONTENT, false, 4_096, storage);
    let delete = |path: &str| Operation::Delete { path: path.to_owned(), recursive: false };
    let mkdir = Operation::Mkdir { path: ROOT.to_owned(), parents: false };
    for operation in [mkdir, put(RESTORED), put(DELETED)] {
        expect_success(client, &operation, violations).await?;
    }
    if has_short_retention(cluster) {
        // Retention counts from the deletion, however old the file is.
        world.sleep(Span::from_ms(cluster.shape.master.undelete_ms)).await;
    }
    let trashed = Trashed(world.now());
    for operation in [delete(RESTORED), delete(DELETED)] {
        expect_success(client, &operation, violations).await?;
    }
    if !has_short_retention(cluster) {
        let leader = cluster.leader();
        let correct = world.wall_clock(&leader);
        let wrong = WallClock { at_zero: UnixMs(correct.at_zero.0 + TEN_YEARS_MS) };
        for clock in [wrong, correct] {
            world.call_without_reply(&leader, MasterCall::Clock(clock));
            world.sleep(WRONG_CLOCK_DURATION).await;
        }
    }
    let restored = perform(client, &Operation::Restore { path: RESTORED.to_owned() }).await;
    let may_have_expired = || world.now() + SLACK > trashed.expires_at(cluster);
    if may_have_expired() {
        return None;
    }
    if restored != Outcome::Done {
        violations.add(NAME, format!("{RESTORED} can't be restored: {}", truncated_debug(&restored)));
        return None;
    }
    let listed = own_entries(client, violations).await?;
    if !may_have_expired() && listed != [DELETED] {
        violations
            .add(NAME, format!("{DELETED} should be the only trash entry, but the entries are {listed:?}"));
    }
    Some(trashed)
}

/// Checks the trash again after the retention period, if that is short. Otherwise purges the entry, after
/// checking that another user cannot. `restarted_at` is when the cluster was ready again.
pub async fn check(
    cluster: &Cluster,
    other_user: &ClientHandle,
    trashed: &Trashed,
    restarted_at: Time,
    violations: &Violations,
) {
    let world = &cluster.world;
    let client = &cluster.clients[0];
    let expires_soon = has_short_retention(cluster);
    // The whole cluster has just restarted, and a master frees nothing during its startup grace period.
    let grace = Span::from_ms(cluster.shape.master.startup_grace_ms);
    let expired_at = trashed.expires_at(cluster).max(restarted_at + grace) + SLACK + SLACK;
    while expires_soon && world.now() < expired_at {
        world.sleep(SLACK).await;
    }
    let outcome = perform(client, &Operation::Get { path: RESTORED.to_owned() }).await;
    if !matches!(outcome, Outcome::Read { content: Some(CONTENT), .. }) {
        violations.add(NAME, format!("{RESTORED} was restored, and is now {}", truncated_debug(&outcome)));
    }
    let Some(listed) = own_entries(client, violations).await else { return };
    // If the file was deleted while a clock was ahead, a restart has corrected the clock since, and the entry
    // expires later.
    if expires_soon
        && listed == [DELETED]
        && cluster.masters().iter().any(|master| cluster.clock_jumped(master, Time::ZERO))
    {
        return;
    }
    let expected: &[&str] = if expires_soon { &[] } else { &[DELETED] };
    if listed != expected {
        violations.add(NAME, format!("the trash should hold {expected:?} of {ROOT}, but lists {listed:?}"));
    } else if !expires_soon && let Err(text) = purge_entries(client, other_user).await {
        violations.add(NAME, text);
    }
}

/// Purges the checker's own trash entries.
async fn purge_entries(client: &ClientHandle, other_user: &ClientHandle) -> Result<(), String> {
    let entries: Vec<TrashId> = entries_below(client, ROOT).await?.iter().map(|entry| entry.id).collect();
    let purge = || MasterRequest::PurgeTrash { entries: entries.clone() };
    match master(other_user, purge()).await {
        Err(ClientError::Master(MasterError::PermissionDenied { .. })) => {}
        other => return Err(format!("another user's purge of {DELETED} was not denied: {other:?}")),
    }
    master(client, purge()).await.map_err(|error| format!("cannot purge {DELETED}: {error}"))?;
    match entries_below(client, ROOT).await?.as_slice() {
        [] => Ok(()),
        remaining => Err(format!("still in the trash after a purge: {remaining:?}")),
    }
}

impl Trashed {
    /// Returns when the entries expire.
    fn expires_at(&self, cluster: &Cluster) -> Time {
        self.0 + Span::from_ms(cluster.shape.master.undelete_ms)
    }
}

fn has_short_retention(cluster: &Cluster) -> bool {
    cluster.shape.master.undelete_ms < 60_000
}

async fn expect_success(client: &ClientHandle, operation: &Operation, violations: &Violations) -> Option<()> {
    match perform(client, operation).await {
        Outcome::Done | Outcome::Stored { .. } => Some(()),
        other => {
            violations.add(NAME, format!("{} returned {}", operation.brief(), truncated_debug(&other)));
            None
        }
    }
}

/// Returns the paths of the checker's own trash entries.
async fn own_entries(client: &ClientHandle, violations: &Violations) -> Option<Vec<String>> {
    let entries = entries_below(client, ROOT).await.map_err(|text| violations.add(NAME, text)).ok()?;
    Some(entries.into_iter().map(|entry| entry.path).collect())
}

/// Returns the trash entries below a directory.
pub(crate) async fn entries_below(client: &ClientHandle, root: &str) -> Result<Vec<TrashEntry>, String> {
    let entries = trash(client).await.map_err(|error| format!("the trash can't be listed: {error}"))?;
    Ok(entries.into_iter().filter(|entry| entry.path.starts_with(root)).collect())
}
