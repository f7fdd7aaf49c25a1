//! Describes the encryption of a cluster's directories.

use cairn_core::health::{DataDirectory, directories, uses_encryption};
use cairn_core::message::{ClusterStatus, Encryption};
use serde_json::{Value, json};

/// Returns the one-line summary, or `None` if the cluster does not use encryption.
pub fn encryption_summary(status: &ClusterStatus) -> Option<String> {
    let share = |is_volume: bool| {
        let all: Vec<_> =
            directories(status).filter(|directory| directory.volume.is_some() == is_volume).collect();
        let encrypted =
            all.iter().filter(|directory| directory.encryption.is_some_and(Encryption::is_encrypted));
        format!("{} of {}", encrypted.count(), all.len())
    };
    let policy = if status.requires_encryption { "required" } else { "not required" };
    uses_encryption(status).then(|| format!("{policy}; {} volumes, {} masters", share(true), share(false)))
}

/// Returns what protects a directory, and what is wrong with its key.
pub fn encryption_label(encryption: Option<Encryption>) -> String {
    match encryption {
        None => "unknown".into(),
        Some(state) if state.locked => format!("{state}, LOCKED"),
        Some(state) if state.key_lost => format!("{state}, KEY LOST"),
        Some(state) => state.to_string(),
    }
}

/// Names the directories that would stay locked after a reboot.
pub(super) fn with_lost_keys(status: &ClusterStatus) -> Vec<String> {
    let is_lost = |directory: &DataDirectory| directory.encryption.is_some_and(|state| state.key_lost);
    let name = |directory: DataDirectory| match directory.volume {
        Some(path) => format!("{} {path}", directory.address),
        None => format!("the master {}", directory.address),
    };
    directories(status).filter(is_lost).map(name).collect()
}

pub(super) fn encryption_json(encryption: Option<Encryption>) -> Value {
    encryption.map_or(Value::Null, |state| {
        json!({
            "kind": state.kind.name(), "key": state.key.map(|key| key.to_string()),
            "locked": state.locked, "key_lost": state.key_lost,
        })
    })
}
