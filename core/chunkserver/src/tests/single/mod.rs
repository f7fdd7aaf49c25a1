//! Tests of a single chunkserver that assert its exact disk operations and messages, and their times.

mod copies;
mod drops;
mod events;
mod fetches;
mod master_files;
mod reports;
mod scrubbing;
mod seals;
mod server;
mod session;
mod startup;
mod tokens;
mod volumes;
mod votes;

use alloc::{format, vec};

use self::server::{BLOCK, Server, peer};
use super::*;

/// Returns a heartbeat response that only lists the masters.
fn list_of_masters(masters: &[&str], probe: bool) -> ToServer {
    let masters = addresses(masters);
    ToServer::HeartbeatAck { sequence: 0, lease_ms: 0, position: None, masters, lineage: None, probe }
}
