//! Code that the daemons' command lines, the `cairn` CLI and `cairn-tools` share.

pub mod exit;
pub mod mount;
pub mod output;
pub mod query;
pub mod storage;
pub mod streams;
pub mod text;

use cairn_client::Identity;

/// Returns root's identity, which a gateway uses for its own requests.
pub fn root() -> Identity {
    Identity { user: "root".into(), groups: vec!["root".into()] }
}

/// Returns the milliseconds since 1970.
pub fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}
