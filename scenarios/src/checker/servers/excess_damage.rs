//! Damages more chunkservers than the guarantees allow. Data may then be lost, but reads return no wrong
//! bytes, the status reports the loss, and an operator can return the cluster to full health (invariant 86).

use cairn_core::id::TrashId;
use cairn_core::message::{
    ChunkUser, ChunkUsers, ClusterStatus, MasterReply, MasterRequest, Problem, UserKind,
};
use cairn_core::rng::Rng;
use cairn_core::time::Span;

use super::survivors::until_success;
use crate::checker::{
    committed, health, log_agreement, one_leader, one_log, quorums, serves_all, stale_leader, usage,
};
use crate::cluster::control::bring_down;
use crate::cluster::operator::recover_log;
use crate::cluster::{Cluster, Exemption, REQUEST_TIMEOUT, is_journal};
use crate::violation::Violations;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{master, perform};

pub(crate) const NAME: &str = "excess-damage";
/// The other checkers assume that redundancy covers every fault.
pub(crate) const CHECKERS: &[&str] = &[
    NAME,
    committed::NAME,
    log_agreement::NAME,
    one_leader::NAME,
    one_log::NAME,
    quorums::NAME,
    serves_all::NAME,
    stale_leader::NAME,
    usage::NAME,
];

const LOG: &str = "/exposed-log";
const WITHIN: Span = Span::from_ms(120_000);
const POLL_INTERVAL: Span = Span::from_ms(1_000);

pub(crate) async fn check(cluster: &Cluster, violations: &Violations) {
    cluster.restrict_checkers(Exemption::ExcessDamage, CHECKERS);
    violations.add_err(NAME, run(cluster, &mut cluster.world.rng(NAME)).await);
}

async fn run(cluster: &Cluster, rng: &mut Rng) -> Result<(), String> {
    let stored = store(cluster, rng).await?;
    damage(cluster, rng);
    for (read, expected) in &stored {
        read_or_find_reported(cluster, read, expected).await?;
    }
    let deadline = cluster.world.now() + WITHIN;
    loop {
        let status = health::status(&cluster.clients[0]).await;
        match status.clone().and_then(|status| health::check_healthy(&status, cluster.server_count())) {
            Ok(()) => return store(cluster, rng).await.map(drop),
            Err(text) if cluster.world.now() > deadline => {
                return Err(format!(
                    "the operator cannot clear {text}: {}",
                    health::findings(&cluster.clients[0]).await
                ));
            }
            Err(_) => {}
        }
        if let Ok(status) = status {
            discard_lost_data(cluster, &status).await;
        }
        cluster.world.sleep(POLL_INTERVAL).await;
    }
}

/// Stores files and leaves a log open. Returns a read of each, with its result.
async fn store(cluster: &Cluster, rng: &mut Rng) -> Result<Vec<(Operation, Outcome)>, String> {
    let storage = cluster.shape.storage();
    let mut reads = Vec::new();
    for number in [8, 16, 24, 7] {
        let path = format!("/exposed{number}");
        let content = Content { number, length: 100 << rng.below(8) };
        until_success(cluster, &Operation::put(&path, content, true, 4_096, storage)).await?;
        reads.push(Operation::Get { path });
    }
    let append = Operation::Append {
        path: LOG.into(),
        first: 1,
        lengths: vec![300; 3],
        storage,
        at_once: false,
        alone: false,
    };
    until_success(cluster, &append).await?;
    let mut stored = Vec::new();
    for read in reads.into_iter().chain([Operation::ReadLog { path: LOG.into() }]) {
        stored.push((read.clone(), until_success(cluster, &read).await?));
    }
    Ok(stored)
}

/// Erases or corrupts the disks of at least two servers at once.
fn damage(cluster: &Cluster, rng: &mut Rng) {
    let world = &cluster.world;
    let mut servers = cluster.server_names();
    rng.shuffle(&mut servers);
    servers.truncate(rng.between(2, servers.len() as u64) as usize);
    for server in &servers {
        bring_down(cluster, server, false);
        if rng.chance(1, 2) {
            (0..cluster.volumes(server)).for_each(|volume| world.wipe_volume(server, volume));
        }
        for _ in 0..rng.between(4, 20) {
            world.flip_random_bit(server, rng, |path| path.starts_with("chunks/") || is_journal(path));
        }
        cluster.restart(server);
    }
    cluster.clients.iter().for_each(|client| world.kill_and_restart(client.name()));
}

/// Repeats a read until it returns the stored data, or the status reports a loss.
async fn read_or_find_reported(
    cluster: &Cluster,
    read: &Operation,
    expected: &Outcome,
) -> Result<(), String> {
    let client = &cluster.clients[0];
    let deadline = cluster.world.now() + WITHIN;
    loop {
        let error = match perform(client, read).await {
            Outcome::Failed(error) => error,
            outcome if outcome == *expected => return Ok(()),
            outcome => {
                return Err(format!(
                    "{} returns {} instead of {}",
                    read.brief(),
                    outcome.brief(),
                    expected.brief()
                ));
            }
        };
        if health::status(client)
            .await
            .is_ok_and(|status| status.missing > 0 || !status.stuck_tails.is_empty())
        {
            return Ok(());
        }
        if cluster.world.now() > deadline {
            return Err(format!("{} fails with “{error}”, but the status reports no loss", read.brief()));
        }
        cluster.world.sleep(POLL_INTERVAL).await;
    }
}

/// Follows the disaster recovery runbook. The next round repeats whatever fails.
async fn discard_lost_data(cluster: &Cluster, status: &ClusterStatus) {
    let client = &cluster.clients[0];
    for tail in &status.stuck_tails {
        cluster.world.within(REQUEST_TIMEOUT, recover_log(cluster, tail.chunk)).await;
    }
    if let Ok(findings) = health::fsck(client).await {
        for finding in findings.into_iter().filter(|finding| finding.problem == Problem::Missing) {
            let Ok(MasterReply::Users(ChunkUsers { users, .. })) =
                master(client, MasterRequest::FindUsers { chunk: finding.chunk }).await
            else {
                continue;
            };
            for user in users {
                let _ = master(client, removal_request(user)).await;
            }
        }
    }
}

/// Returns the request that ends a reference to a lost chunk.
fn removal_request(ChunkUser { kind, path, .. }: ChunkUser) -> MasterRequest {
    // The response names a trash entry only after the path, where an operator reads it in `cairn fsck` too.
    let entry = path.rsplit_once("(trash-").and_then(|(_, rest)| rest.trim_end_matches(')').parse().ok());
    match (kind, entry) {
        (UserKind::Backup, _) => MasterRequest::FreeRetained,
        (UserKind::Trash, Some(entry)) => MasterRequest::PurgeTrash { entries: vec![TrashId(entry)] },
        _ => MasterRequest::Delete { path, recursive: false },
    }
}
