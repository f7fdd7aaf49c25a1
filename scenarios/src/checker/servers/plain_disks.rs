//! Checks that no data reaches a plain disk in a cluster that requires encryption (invariant 101).

use cairn_core::message::{Encryption, FromServer, Message};

use crate::cluster::{Cluster, chunk_of_any};
use crate::violation::Violations;

pub(crate) const NAME: &str = "plain_disks";

/// A chunkserver that is no part of the cluster's shape, and keeps trying to register.
const OUTSIDER: &str = "plain";

/// Starts a chunkserver with a plain disk, or one that reports no encryption, as earlier releases do.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if !cluster.shape.members.is_some_and(|members| members.requires_encryption) {
        return;
    }
    let world = cluster.world.clone();
    world.set_encryption(OUTSIDER, world.seed().is_multiple_of(2).then(Encryption::default));
    let mut config = cluster.shape.chunkserver.clone();
    config.reconnect_ms = config.reconnect_ms.max(1_000);
    world.start_chunkserver(OUTSIDER, "rack0", 1, config, &cluster.masters());
    let violations = violations.clone();
    cluster.world.observe_sends(move |_, node, _, _, message| {
        if node != OUTSIDER {
            return;
        }
        if let Some((path, _)) = world.files_where(OUTSIDER, 0, |path| chunk_of_any(path).is_some()).first() {
            violations.add(NAME, format!("{path} is on a plain disk, although encryption is required"));
        } else if matches!(message, Message::FromServer(FromServer::Heartbeat { .. })) {
            violations
                .add(NAME, "a chunkserver with a plain disk has a session, although encryption is required");
        }
    });
}
