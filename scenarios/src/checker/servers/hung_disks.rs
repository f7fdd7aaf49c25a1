//! Checks that a chunkserver reports a volume that hangs, and claims no replica on it (invariant 95).

use std::collections::BTreeMap;

use cairn_core::config::ms;
use cairn_core::id::{ProcessId, VolumeId};
use cairn_core::message::{FromServer, Message, ReplicaState, VolumeCondition, VolumeStatus};
use cairn_core::time::{Span, Time};

use crate::cluster::Cluster;
use crate::cluster::per_node::PerNode;
use crate::violation::Violations;

pub(crate) const NAME: &str = "hung_disks";

/// The chunkserver examines its disks every second, and its timer may be late.
const SLACK: Span = Span::from_ms(2_000);

#[derive(Default)]
struct Server {
    process: ProcessId,
    last_heartbeat: Time,
    /// For each volume with a stuck operation: that operation, and for how long the process has run since.
    stuck: BTreeMap<u16, (u64, Span)>,
    /// The volumes that the last heartbeat reported as hung.
    hung: Vec<VolumeId>,
}

/// Compares each heartbeat with the disks, and each report of replicas with the last heartbeat.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let mut servers: PerNode<Server> = PerNode::default();
    cluster.world.observe_sends(move |_, node, process, _, message| {
        let Message::FromServer(message) = message else { return };
        let server = servers.of(node);
        if server.process != process {
            *server = Server { process, ..Server::default() };
        }
        let replicas = match message {
            FromServer::Heartbeat { volumes, .. } => {
                return violations.add_err(NAME, server.on_heartbeat(&cluster_handle, node, volumes));
            }
            FromServer::BlockReport { replicas, .. } | FromServer::ReportPage { replicas, .. } => {
                &replicas[..]
            }
            FromServer::ReplicaChanged(replica) => std::slice::from_ref(replica),
            _ => return,
        };
        let mut claimed = replicas.iter().filter(|replica| replica.state != ReplicaState::Gone);
        if let Some(replica) = claimed.find(|replica| server.hung.contains(&replica.volume)) {
            violations.add(NAME, format!("{node} reports {} on a volume that hangs", replica.chunk));
        }
    });
}

impl Server {
    fn on_heartbeat(
        &mut self,
        cluster: &Cluster,
        node: &str,
        volumes: &[VolumeStatus],
    ) -> Result<(), String> {
        let is_hung = |status: &&VolumeStatus| {
            matches!(status.condition, Some(VolumeCondition::Hung | VolumeCondition::Locked))
        };
        self.hung = volumes.iter().filter(is_hung).map(|status| status.volume).collect();
        let now = cluster.world.now();
        let gap = now.since(std::mem::replace(&mut self.last_heartbeat, now));
        // After a longer gap, the process may have been paused, and is judged afresh.
        if gap > ms(cluster.shape.master.heartbeat_ms * 9 / 8) {
            self.stuck.clear();
        }
        for (index, status) in (0..).zip(volumes) {
            let Some(op) = cluster.world.stuck_operation(node, index) else { continue };
            let known = self.stuck.get(&index).filter(|(earlier, _)| *earlier == op);
            let age = known.map_or(Span::ZERO, |(_, age)| *age + gap);
            self.stuck.insert(index, (op, age));
            let is_out = matches!(
                status.condition,
                Some(
                    VolumeCondition::Hung
                        | VolumeCondition::Locked
                        | VolumeCondition::Failed
                        | VolumeCondition::Missing
                        | VolumeCondition::ReadOnly
                )
            );
            if age > ms(cluster.shape.chunkserver.disk_timeout_ms) + SLACK && (status.writable || !is_out) {
                return Err(format!(
                    "volume {index} of {node} has hung for {} ms, and is still in service",
                    age.as_ms()
                ));
            }
        }
        Ok(())
    }
}
