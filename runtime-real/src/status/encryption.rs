//! Describes the encryption of a cluster's directories.

use cairn_core::health::{DataDirectory, directories, uses_encryption, with_lost_keys};
use cairn_core::message::{ClusterStatus, Encryption};
use serde_json::{Value, json};

/// How many directories a headline names.
const MAX_NAMED: usize = 4;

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

/// Returns the warnings about lost keys: for the directories that are locked, and for those that still work.
pub(super) fn key_warnings(status: &ClusterStatus) -> impl Iterator<Item = String> {
    let names = |is_locked: bool| {
        let name = |directory: DataDirectory| match directory.volume {
            Some(path) => format!("{} {path}", directory.address),
            None => format!("the master {}", directory.address),
        };
        let matches =
            |directory: &DataDirectory| directory.encryption.is_some_and(|state| state.locked == is_locked);
        let names: Vec<String> = with_lost_keys(status).filter(matches).map(name).collect();
        match names.len() {
            0 => None,
            1..=MAX_NAMED => Some(names.join(", ")),
            count => Some(format!("{} and {} more", names[..MAX_NAMED].join(", "), count - MAX_NAMED)),
        }
    };
    let locked = names(true).map(|names| format!("LOCKED: restore the key of {names}"));
    let lost = names(false).map(|names| {
        format!("KEY LOST: after a reboot, no key would unlock {names}; restore it, or move the data now")
    });
    locked.into_iter().chain(lost)
}

pub(super) fn encryption_json(encryption: Option<Encryption>) -> Value {
    encryption.map_or(Value::Null, |state| {
        json!({
            "kind": state.kind.name(), "key": state.key.map(|key| key.to_string()),
            "locked": state.locked, "key_lost": state.key_lost,
        })
    })
}
