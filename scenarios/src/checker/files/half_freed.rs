//! Checks that a trash entry cannot be restored once freeing has begun, so that no user gets back only part
//! of a deleted tree (invariant 40).

use cairn_core::id::TrashId;
use cairn_core::message::MasterRequest;
use cairn_core::time::Span;
use runtime_sim::ClientHandle;

use super::trash::entries_below;
use crate::cluster::Cluster;
use crate::violation::Violations;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{master, perform};

const NAME: &str = "half-freed";

const TREE: &str = "/halved";
const RESTORED: &str = "/halved-restored";

/// The number of nested directories, which is more than one background step frees.
const DEPTH: usize = 40;

/// The check is skipped if the trash retention is longer than this.
const MAX_RETENTION: Span = Span::from_ms(10_000);

/// Allows for clock drift and for incremental freeing.
const SLACK: Span = Span::from_ms(2_000);

/// The interval for polling whether freeing has begun.
const POLL_INTERVAL: Span = Span::from_ms(2);

/// Deletes a tree, and tries to restore it once part of it has been freed.
pub async fn watch(cluster: &Cluster, violations: &Violations) {
    let master = &cluster.shape.master;
    if Span::from_ms(master.undelete_ms) > MAX_RETENTION || master.step_budget as usize >= DEPTH {
        return;
    }
    let entry = match delete(&cluster.clients[0]).await {
        Ok(Some(entry)) => entry,
        Ok(None) => return,
        Err(text) => return violations.add(NAME, text),
    };
    let deadline = cluster.world.now() + Span::from_ms(master.undelete_ms) + SLACK;
    let cluster = cluster.clone();
    let violations = violations.clone();
    let world = cluster.world.clone();
    world.spawn(async move {
        while cluster.world.now() < deadline {
            cluster.world.sleep(POLL_INTERVAL).await;
            if cluster.catalog(|catalog| catalog.is_being_freed(entry)) == Some(true) {
                return expect_restore_to_fail(&cluster.clients[0], entry, &violations).await;
            }
        }
    });
}

/// Creates and deletes the tree. Returns its trash entry, unless that has already expired.
async fn delete(client: &ClientHandle) -> Result<Option<TrashId>, String> {
    let path = format!("{TREE}{}", "/d".repeat(DEPTH));
    let mkdir = Operation::Mkdir { path, parents: true };
    let delete = Operation::Delete { path: TREE.to_owned(), recursive: true };
    for operation in [mkdir, delete] {
        let outcome = perform(client, &operation).await;
        if outcome != Outcome::Done {
            return Err(format!("{} returned {}", operation.brief(), outcome.brief()));
        }
    }
    Ok(entries_below(client, TREE).await?.into_iter().find(|entry| entry.path == TREE).map(|entry| entry.id))
}

async fn expect_restore_to_fail(client: &ClientHandle, entry: TrashId, violations: &Violations) {
    for entry in [Some(entry), None] {
        let path = TREE.to_owned();
        let to = Some(RESTORED.to_owned());
        if master(client, MasterRequest::Restore { entry, path, to }).await.is_ok() {
            return violations.add(NAME, format!("{TREE} could be restored while it was being freed"));
        }
    }
}
