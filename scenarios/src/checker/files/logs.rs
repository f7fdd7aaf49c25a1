//! Checks files with concurrent appenders in a simulated cluster (invariant 46): what followers read as the
//! files grow, and the final contents.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_core::error::{ClientError, MasterError};
use cairn_core::time::Span;
use runtime_sim::ClientHandle;

use crate::cluster::Cluster;
use crate::plan::Plan;
use crate::violation::Violations;
use crate::workload::appending::{follow as follow_file, is_log, read_log};
use crate::workload::checker::logs::Ledger;
pub use crate::workload::checker::logs::NAME;

/// A follower must have read everything within this time after healing.
const WITHIN: Span = Span::from_ms(30_000);
const STEP: Span = Span::from_ms(100);

/// Tasks that follow the files of a plan.
pub struct Followers {
    client: Option<ClientHandle>,
    tasks: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    should_stop: Arc<AtomicBool>,
}

/// Starts a follower, from offset 0, for each file that the plan appends to.
pub fn start_followers(cluster: &Cluster, plan: &Plan, ledger: &Ledger) -> Followers {
    let steps = plan.users.iter().flatten().filter(|step| is_log(&step.operation));
    let paths: BTreeSet<String> =
        steps.flat_map(|step| step.operation.paths()).map(ToOwned::to_owned).collect();
    let should_stop = Arc::new(AtomicBool::new(false));
    let client = (!paths.is_empty()).then(|| cluster.start_follower());
    let tasks = paths.into_iter().zip(client.iter().cycle()).map(|(path, client)| {
        let client = client.clone();
        let world = cluster.world.clone();
        let ledger = ledger.clone();
        let should_stop = should_stop.clone();
        let task = cluster.world.spawn(async move {
            while !should_stop.load(Ordering::Relaxed) {
                // If the file does not exist yet or the client was killed, start over.
                let _ = follow_file(&client, &path, &ledger).await;
                world.sleep(STEP).await;
            }
        });
        // The task only reads, and has recorded its results in the ledger.
        Box::pin(async move { drop(task.await) }) as Pin<Box<dyn Future<Output = ()>>>
    });
    let tasks = tasks.collect();
    Followers { client, tasks, should_stop }
}

/// Checks that each follower reads the whole file, and does not stop at the point of a fault.
pub async fn check_followers(
    cluster: &Cluster,
    followers: Followers,
    ledger: &Ledger,
    violations: &Violations,
) {
    let deadline = cluster.world.now() + WITHIN;
    while let Some((path, read, end)) = ledger.lagging() {
        if cluster.world.now() >= deadline {
            violations.add(NAME, format!("{path}: a follower has {read} of {end} acknowledged bytes"));
            break;
        }
        cluster.world.sleep(STEP).await;
    }
    followers.should_stop.store(true, Ordering::Relaxed);
    if let Some(client) = followers.client {
        cluster.world.kill(client.name());
    }
    for task in followers.tasks {
        task.await;
    }
}

/// Reads and checks all files. Returns the total number of records.
pub async fn check(cluster: &Cluster, ledger: &Ledger, violations: &Violations) -> u64 {
    let Some(client) = cluster.clients.first() else { return 0 };
    let mut records = 0;
    for path in ledger.paths() {
        let result = match read_log(client, &path).await {
            Ok((_, bytes)) => ledger.check_file(&path, &bytes),
            // No writer may have got as far as creating the file.
            Err(ClientError::Master(MasterError::NotFound(_))) if ledger.is_blank(&path) => Ok(0),
            Err(error) => Err(format!("{path} can't be read: {error}")),
        };
        match result {
            Ok(count) => records += count,
            Err(text) => violations.add(NAME, text),
        }
    }
    records
}
