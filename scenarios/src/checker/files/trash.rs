//! What was restored stays, and is in the trash no more; what was deleted is listed there until its time, whatever the wall clock
//! is set to, unless who may restore it gives it up (invariant 30).

use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::TrashId;
use cairn_core::master::MasterCall;
use cairn_core::message::{MasterRequest, TrashEntry};
use cairn_core::time::{Span, Time, UnixMs, WallClock};
use runtime_sim::ClientHandle;

use crate::cluster::Cluster;
use crate::violation::Violations;
use crate::workload::checker::namespace::short;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{master, perform, trash};

/// What its violations are called.
pub const NAME: &str = "trash";

const ROOT: &str = "/trashed";
const RESTORED: &str = "/trashed/restored";
const DELETED: &str = "/trashed/deleted";

/// No user's contents have numbers so high.
const CONTENT: Content = Content { number: u32::MAX, length: 5_000 };

/// Clocks drift, and the background collects in steps.
const SLACK: Span = Span::from_ms(500);

/// The wall clock is set ahead by so much.
const YEARS_MS: u64 = 10 * 365 * 24 * 60 * 60 * 1000;
/// And is put right after this time, in which the background would have collected what is due.
const MISLED_FOR: Span = Span::from_ms(200);

/// When two files were deleted, one of which was restored in time.
#[derive(Debug)]
pub struct Trashed(Time);

/// Deletes two files and restores one of them. `None` if that took so long that its time may have been over.
pub async fn prepare(cluster: &Cluster, violations: &Violations) -> Option<Trashed> {
    let (world, client) = (&cluster.world, &cluster.clients[0]);
    let storage = cluster.shape.storage();
    let put = |path: &str| Operation::put(path, CONTENT, false, 4_096, storage);
    let delete = |path: &str| Operation::Delete { path: path.to_owned(), recursive: false };
    let mkdir = Operation::Mkdir { path: ROOT.to_owned(), parents: false };
    for operation in [mkdir, put(RESTORED), put(DELETED)] {
        did(client, &operation, violations).await?;
    }
    if is_soon_over(cluster) {
        // The time in the trash runs from the deletion, however old a file is.
        world.sleep(Span::from_ms(cluster.shape.master.undelete_ms)).await;
    }
    let trashed = Trashed(world.now());
    for operation in [delete(RESTORED), delete(DELETED)] {
        did(client, &operation, violations).await?;
    }
    if !is_soon_over(cluster) {
        let leader = cluster.leader();
        let right = world.wall_clock(&leader);
        let wrong = WallClock { at_zero: UnixMs(right.at_zero.0 + YEARS_MS) };
        for clock in [wrong, right] {
            world.tell(&leader, MasterCall::Clock(clock));
            world.sleep(MISLED_FOR).await;
        }
    }
    let restored = perform(client, &Operation::Restore { path: RESTORED.to_owned() }).await;
    let may_be_over = || world.now() + SLACK > trashed.over(cluster);
    if may_be_over() {
        return None;
    }
    if restored != Outcome::Done {
        violations.add(NAME, format!("{RESTORED} can't be restored: {}", short(&restored)));
        return None;
    }
    let listed = listed(client, violations).await?;
    if !may_be_over() && listed != [DELETED] {
        violations.add(NAME, format!("{DELETED} is in the trash, but listed are {listed:?}"));
    }
    Some(trashed)
}

/// Looks again once the time in the trash is over, if that is soon; else gives up what is there, after a stranger has tried to. `restarted`: when
/// the cluster was ready again.
pub async fn check(
    cluster: &Cluster,
    stranger: &ClientHandle,
    trashed: &Trashed,
    restarted: Time,
    violations: &Violations,
) {
    let (world, client) = (&cluster.world, &cluster.clients[0]);
    let soon = is_soon_over(cluster);
    // All were down a moment ago, and a master that has just started frees nothing.
    let grace = Span::from_ms(cluster.shape.master.startup_grace_ms);
    let over = trashed.over(cluster).max(restarted + grace) + SLACK + SLACK;
    while soon && world.now() < over {
        world.sleep(SLACK).await;
    }
    let outcome = perform(client, &Operation::Get { path: RESTORED.to_owned() }).await;
    if !matches!(outcome, Outcome::Read { content: Some(CONTENT), .. }) {
        violations.add(NAME, format!("{RESTORED} was restored, and is now {}", short(&outcome)));
    }
    let Some(listed) = listed(client, violations).await else { return };
    // Deleted by a clock that was ahead: a start has set it right since, and the time comes later.
    if cluster.masters().iter().any(|master| cluster.clock_jumped(master)) {
        return;
    }
    let expected: &[&str] = if soon { &[] } else { &[DELETED] };
    if listed != expected {
        violations.add(NAME, format!("the trash should hold {expected:?} of {ROOT}, but lists {listed:?}"));
    } else if !soon && let Err(text) = give_up(client, stranger).await {
        violations.add(NAME, text);
    }
}

/// Gives up what is in the trash of the checker's own.
async fn give_up(client: &ClientHandle, stranger: &ClientHandle) -> Result<(), String> {
    let entries: Vec<TrashId> = below(client, ROOT).await?.iter().map(|entry| entry.id).collect();
    let purge = || MasterRequest::PurgeTrash { entries: entries.clone() };
    match master(stranger, purge()).await {
        Err(ClientError::Master(MasterError::PermissionDenied { .. })) => {}
        other => return Err(format!("a stranger gives up {DELETED}: {other:?}")),
    }
    master(client, purge()).await.map_err(|error| format!("{DELETED} can't be given up: {error}"))?;
    match below(client, ROOT).await?.as_slice() {
        [] => Ok(()),
        left => Err(format!("given up, and still in the trash: {left:?}")),
    }
}

impl Trashed {
    /// When the time in the trash is over.
    fn over(&self, cluster: &Cluster) -> Time {
        self.0 + Span::from_ms(cluster.shape.master.undelete_ms)
    }
}

fn is_soon_over(cluster: &Cluster) -> bool {
    cluster.shape.master.undelete_ms < 60_000
}

async fn did(client: &ClientHandle, operation: &Operation, violations: &Violations) -> Option<()> {
    match perform(client, operation).await {
        Outcome::Done | Outcome::Stored { .. } => Some(()),
        other => {
            violations.add(NAME, format!("{} came to {}", operation.brief(), short(&other)));
            None
        }
    }
}

/// What the trash lists of the checker's own.
async fn listed(client: &ClientHandle, violations: &Violations) -> Option<Vec<String>> {
    let entries = below(client, ROOT).await.map_err(|text| violations.add(NAME, text)).ok()?;
    Some(entries.into_iter().map(|entry| entry.path).collect())
}

/// What the trash has of a directory.
pub(crate) async fn below(client: &ClientHandle, root: &str) -> Result<Vec<TrashEntry>, String> {
    let all = trash(client).await.map_err(|error| format!("the trash can't be listed: {error}"))?;
    Ok(all.into_iter().filter(|entry| entry.path.starts_with(root)).collect())
}
