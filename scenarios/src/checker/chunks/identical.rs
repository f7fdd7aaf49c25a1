//! Checks that every sealed replica matches its seal byte for byte, unless damage was injected into it
//! (invariant 20).

use cairn_core::chunkserver::Chunkserver;
use cairn_core::message::ReplicaState;
use runtime_sim::Damage;

use crate::cluster::{Cluster, Exemption, chunk_path};
use crate::violation::Violations;

const NAME: &str = "identical";

/// Compares the file of every replica that its server considers sealed with the seal in the log.
pub fn check(cluster: &Cluster, violations: &Violations) {
    let Some(cluster_id) = cluster.catalog(|catalog| catalog.cluster()) else {
        return cluster.count_exemption(Exemption::LeaderChange);
    };
    let remaining_damage = cluster.world.remaining_damage();
    for server in cluster.server_names() {
        let replicas = cluster.world.inspect(&server, |machine: &Chunkserver| {
            let sealed = machine.replicas().filter(|replica| replica.state == ReplicaState::Sealed);
            sealed
                .map(|replica| (replica.chunk, replica.version, replica.volume_index, replica.is_moving))
                .collect::<Vec<_>>()
        });
        let Some(replicas) = replicas else { return violations.add(NAME, format!("{server} is down")) };
        for (chunk, version, volume, is_moving) in replicas {
            let sealed = cluster.catalog(|catalog| catalog.sealed(chunk)).flatten();
            let Some(sealed) = sealed.filter(|s| s.version == version) else { continue };
            let path = chunk_path(cluster_id, chunk);
            let checksum = cluster.world.file_checksum(&server, volume, &path);
            // A replica that is being dropped stays listed until the move of its files is durable.
            if is_moving && checksum.is_none() {
                continue;
            }
            let is_in_replica =
                |damage: &Damage| damage.node == server && damage.volume == volume && damage.path == path;
            if checksum != Some((sealed.length, sealed.crc))
                && !cluster.exempts(Exemption::DamagedReplica, remaining_damage.iter().any(is_in_replica))
            {
                violations.add(
                    NAME,
                    format!(
                        "{server} volume {volume} considers {chunk} {version} sealed, but has {checksum:?} \
            instead of {sealed:?}"
                    ),
                );
            }
        }
    }
}
