//! Checks that no state machine of an idle cluster holds more table entries than its state warrants
//! (invariant 21).

use cairn_core::chunkserver::Chunkserver;
use cairn_core::client::Client;
use runtime_sim::DamageKind;

use super::leaks::is_stray;
use crate::cluster::Cluster;
use crate::violation::Violations;

pub const NAME: &str = "bounds";

/// The client's tables for reads in progress.
const READ_TABLES: [&str; 4] = ["readers", "reads", "reads of chunkservers", "busy servers"];

/// Extra entries allowed in a table, for those that housekeeping has not removed yet.
const SLACK: usize = 16;

/// The valid token keys, and the next one.
const MAX_KEYS: usize = 4;

/// Returns an error that names the first oversized table.
pub fn check(cluster: &Cluster) -> Result<(), String> {
    let servers = cluster.started_servers();
    // A wiped server returns under a new id. The master forgets the old one only while the new one is live.
    let damage = cluster.world.damage_injected();
    let former_ids = damage.iter().filter(|d| d.kind == DamageKind::Wipe && cluster.is_lost(&d.node)).count();
    let (chunks, allocated_chunks, sizes) = cluster
        .master(|master| {
            let catalog = master.catalog();
            (catalog.counts().chunks as usize, catalog.next_chunk().0 as usize, master.table_sizes())
        })
        .ok_or("the master is down")?;
    // The master lists strays for operators, so it must know where they are.
    let strays = cluster.chunk_locations().into_keys().filter(|chunk| is_stray(cluster, *chunk)).count();
    for (table, size) in sizes {
        let max = match table {
            "locations" => chunks + strays + SLACK,
            "servers" | "witnesses" | "servers with keys" | "callers known by name" => servers + former_ids,
            "demands on shared chunks" | "chunks that snapshots hold" => chunks + SLACK,
            "clients" | "clients by use" => cluster.shape.master.remembered_clients as usize,
            "failed copies" | "delayed repairs" => chunks * servers,
            // A lost server never responds, and the master remembers a dead server for days.
            "unacknowledged drops" => allocated_chunks * (servers - cluster.server_count() + former_ids),
            // All requests, seals, copies and queued work have finished.
            _ => 0,
        };
        check_size("the master", table, size, max)?;
    }
    for server in cluster.server_names() {
        let (replicas, sizes) = cluster
            .world
            .inspect(&server, |machine: &Chunkserver| (machine.replicas().count(), machine.table_sizes()))
            .ok_or_else(|| format!("{server} is down"))?;
        let stray_files =
            || cluster.chunk_files(&server).iter().filter(|file| is_stray(cluster, file.3)).count();
        for (table, size) in sizes {
            let max = match table {
                "replicas" => chunks + strays + SLACK,
                "open replicas" if size > 0 => stray_files(),
                "changes" | "block checksums" | "quarantine" | "checks" => replicas + SLACK,
                "tombstones" | "tails" | "upload chunks" => allocated_chunks,
                "keys" => MAX_KEYS,
                "shard sources" => servers + SLACK,
                "shard locations" => allocated_chunks,
                "proven connections" => servers + cluster.clients.len() + SLACK,
                _ => 0,
            };
            check_size(&server, table, size, max)?;
        }
    }
    for client in &cluster.clients {
        let sizes = cluster
            .world
            .inspect(client.name(), Client::table_sizes)
            .ok_or_else(|| format!("{} is down", client.name()))?;
        for (table, size) in sizes {
            let max = match table {
                "locations" => cluster.shape.client.cache_entries as usize,
                "suspect servers" => servers,
                _ => 0,
            };
            // The request for this status itself is in flight.
            check_size(client.name(), table, size, max)?;
        }
    }
    Ok(())
}

/// Checks that no client retains any read state once all users have received their last response.
pub fn check_clients(cluster: &Cluster, violations: &Violations) {
    for client in &cluster.clients {
        let Some(sizes) = cluster.world.inspect(client.name(), Client::table_sizes) else {
            return violations.add(NAME, format!("{} is down", client.name()));
        };
        for (table, size) in sizes {
            if READ_TABLES.contains(&table) {
                violations.add_err(NAME, check_size(client.name(), table, size, 0));
            }
        }
    }
}

fn check_size(node: &str, table: &str, size: usize, max: usize) -> Result<(), String> {
    if size <= max {
        return Ok(());
    }
    Err(format!("{node} holds {size} {table}, but at most {max} are expected"))
}
