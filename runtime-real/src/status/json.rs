//! Cluster status as JSON: the output of `cairn status --json`, and the basis of `/status.json`.

use cairn_core::message::{
    ClusterStatus, FaultTolerance, MasterStatus, Medium, QuotaStatus, UnauthenticatedPeer,
};
use serde_json::{Value, json};

use super::encryption::{encryption_json, encryption_summary};
use super::health::{condition_label, headline, health, server_state};

/// Converts a cluster's status to JSON. Random ids are strings, because parsers that use floating point would
/// round them.
pub fn cluster_json(status: &ClusterStatus) -> Value {
    let stuck_tails: Vec<Value> =
        status.stuck_tails.iter().map(|tail| json!({ "chunk": tail.chunk.0, "path": tail.path })).collect();
    let servers: Vec<Value> = status
        .servers
        .iter()
        .map(|server| {
            let volumes: Vec<Value> = server
                .volumes
                .iter()
                .enumerate()
                .map(|(i, volume)| {
                    json!({
                        "volume": volume.volume.0.to_string(), "path": server.paths.get(i), "total_bytes": volume.total_bytes,
                        "free_bytes": volume.free_bytes, "writable": volume.writable,
                        "condition": volume.condition.map(condition_label), "quarantine_bytes": volume.quarantine_bytes,
                        "medium": volume.medium.map(Medium::name), "encryption": encryption_json(volume.encryption),
                        "compression_saved_bytes": volume.compression_saved_bytes,
                    })
                })
                .collect();
            let traffic = server.traffic;
            json!({
                "server": server.server.0.to_string(), "address": server.address.0.as_ref(), "rack": server.rack,
                "state": server_state(server),
                "live": server.live, "connected": server.connected, "last_heartbeat_ms": server.last_heartbeat_ms, "replicas": server.replicas,
                "total_bytes": server.total_bytes, "free_bytes": server.free_bytes, "volumes": volumes,
                "draining": server.draining, "needed_for": server.needed_for,
                "read_bytes": traffic.map(|traffic| traffic.read_bytes),
                "written_bytes": traffic.map(|traffic| traffic.written_bytes),
                "copied_bytes": traffic.map(|traffic| traffic.copied_bytes),
                "slow": server.slow, "answer_us": server.pace.map(|pace| pace.answer_us), "sync_us": server.pace.map(|pace| pace.sync_us),
            })
        })
        .collect();
    let masters: Vec<Value> = status.masters.iter().map(|master| master_json(status, master)).collect();
    let health = health(status);
    let access = status.access.as_ref().map(|access| {
        let peer_json = |peer: &UnauthenticatedPeer| json!({"role": peer.role.to_string(), "name": peer.name, "at_ms": peer.at.0});
        json!({ "closed": access.closed, "strangers": access.strangers.iter().map(peer_json).collect::<Vec<_>>() })
    });
    let reclamation = status.reclamation.as_ref().map(|space| {
        json!({
            "garbage_bytes": space.garbage_bytes, "garbage_limit_bytes": space.garbage_limit,
            "retained_bytes": space.retained_bytes, "early_deletion_near": space.is_early_deletion_near,
            "early_deleted_trash_entries": space.deleted_trash_entries, "early_deleted_snapshots": space.deleted_snapshots,
            "last_early_deletion_ms": space.last_early_deletion.map(|at| at.0),
        })
    });
    let recalls = status.recalls.iter().map(|recall| {
        json!({ "host": recall.host, "user": recall.user, "waiter": recall.waiter, "waited_ms": recall.waited_ms })
    });
    let mut cluster = json!({
        "access": access, "cluster": status.cluster.0.to_string(), "health": health.word(), "headline": headline(status, health),
        "masters": masters, "servers": servers, "files": status.files, "directories": status.directories,
        "trash": status.trash, "chunks": status.chunks, "open_chunks": status.open_chunks,
        "under_replicated": status.under_replicated, "missing": status.missing,
        "over_replicated": status.over_replicated, "repairs": status.repairs, "uploads": status.uploads,
        "log_index": status.log_index, "log_bytes": status.log_bytes, "log_full": status.log_full, "starting": status.starting,
        "uptime_ms": status.uptime_ms, "dead_after_ms": status.dead_after_ms, "outdated": status.outdated,
        "moves": status.moves, "bytes_to_move": status.bytes_to_move, "move_rate": status.move_rate,
        "lost_scratch": status.lost_scratch, "classes_pending": status.classes_pending,
        "awaits_finish_restore": status.awaits_finish_restore,
        "stuck_tails": stuck_tails, "feature_level": status.feature_level,
        "cold": cold_json(status), "usage": usage_json(status), "reclamation": reclamation,
        "snapshots": status.snapshots, "snapshot_bytes": status.snapshot_bytes,
        "snapshot_trouble": status.snapshot_trouble,
        "backlog": status.backlog.iter().map(backlog_json).collect::<Vec<_>>(),
        "snapshot_trouble_since_ms": status.snapshot_trouble_since.map(|at| at.0), "few_racks": status.few_racks,
        "recalls": recalls.collect::<Value>(),
    });
    // One more key would exceed the macro's recursion limit.
    cluster["duties"] = status.duties.iter().map(duty_json).collect();
    cluster["encryption"] =
        json!({ "required": status.requires_encryption, "summary": encryption_summary(status) });
    cluster
}

/// Returns the largest directories and the fullest quotas as JSON, or null if the master does not report
/// them.
pub fn usage_json(status: &ClusterStatus) -> Value {
    let Some(summary) = &status.usage else { return Value::Null };
    let largest = summary.largest.iter().map(|directory| {
        let usage = directory.usage;
        json!({ "path": directory.path, "bytes": usage.bytes, "inodes": usage.inodes() })
    });
    json!({
        "counting": summary.counting, "quotas": summary.quotas, "largest": largest.collect::<Value>(),
        "nearly_full": summary.nearly_full.iter().map(quota_json).collect::<Value>(),
    })
}

/// Converts a quota and its usage to JSON.
pub fn quota_json(quota: &QuotaStatus) -> Value {
    json!({
        "path": quota.path, "directory": quota.directory.0, "percent": quota.percent_used(),
        "used_bytes": quota.usage.bytes, "limit_bytes": quota.limits.bytes,
        "used_inodes": quota.usage.inodes(), "limit_inodes": quota.limits.inodes,
        "used_snapshots": quota.snapshots, "limit_snapshots": quota.limits.snapshots,
    })
}

/// Returns the erasure coding status as JSON, or null if the master does not report it.
pub fn cold_json(status: &ClusterStatus) -> Value {
    let Some(cold) = &status.cold else { return Value::Null };
    let risk = cold.risk.as_ref().map(|risk| {
        json!({
            "stripes": risk.stripes, "bytes": risk.bytes, "by_servers": risk.by_servers, "by_rack": risk.by_rack,
            "fatal_servers": risk.fatal_servers.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "fatal_rack": risk.fatal_rack, "obstacle": risk.obstacle, "next_repair_ms": status.next_repair_ms,
        })
    });
    json!({
        "tolerance": cold.tolerance.map(tolerance_json), "guaranteed": cold.guaranteed.map(tolerance_json), "at_risk": risk,
        "codes": cold.codes.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "code": cold.code.map(|code| code.to_string()), "why_not": cold.code.is_none().then_some(&cold.why_not),
        "groups": cold.groups, "hurt": cold.hurt, "too_wide": cold.too_wide, "making": cold.making, "widest": cold.widest,
        "derived": cold.derived, "coded_bytes": cold.coded_bytes, "saved_bytes": cold.saved_bytes,
        "parity_bytes": cold.parity_bytes, "dead_member_bytes": cold.dead_bytes,
    })
}

/// How many chunkservers, or alternatively racks, can fail without data loss.
pub fn tolerance_json(tolerance: FaultTolerance) -> Value {
    json!({ "servers": tolerance.servers, "racks": tolerance.racks })
}

/// Converts a master's status to JSON.
pub fn master_json(status: &ClusterStatus, master: &MasterStatus) -> Value {
    json!({
        "address": master.address.0.as_ref(), "leads": master.leads, "votes": master.votes, "live": master.live,
        "log_index": master.log_index, "behind": status.log_index.saturating_sub(master.log_index), "full": master.full,
        "hung": master.hung, "feature_level": master.feature_level, "encryption": encryption_json(master.encryption),
    })
}

fn backlog_json(backlog: &cairn_core::message::Backlog) -> Value {
    let (chore, unit) = backlog.chore.words();
    json!({ "chore": chore, "unit": unit, "left": backlog.left, "per_minute": backlog.per_minute, "seconds": backlog.seconds() })
}

fn duty_json(duty: &cairn_core::message::DutyStatus) -> Value {
    json!({
        "name": duty.name, "has_work": duty.has_work, "waited_ms": duty.waited_ms,
        "last_progress_ms": duty.last_progress.map(|at| at.0), "stalled": duty.is_stalled(), "stalls": duty.stalls,
    })
}
