//! Checks that a file that an operator removed by hand is missing from the third block report at the latest
//! (invariant 38). The first may have started earlier, and the second may have found the replica in use.

use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::id::{ChunkId, ProcessId};
use cairn_core::message::{FromServer, Message, ReplicaReport, ReplicaState};
use runtime_sim::DamageKind;

use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, Exemption, SIDECAR, chunk_of_data_or_sidecar};
use crate::violation::Violations;

const NAME: &str = "removed";

/// The number of reports that may still list the replica.
const MAX_STALE_REPORTS: u32 = 2;

#[derive(Debug)]
struct Removed {
    volume: u16,
    path: String,
    chunk: ChunkId,
    /// Whether the report in progress lists the replica as usable.
    is_listed: bool,
    /// The number of reports by the current process since the removal, excluding those made while its syncs
    /// hung or its directory listings failed.
    reports: u32,
}

impl Removed {
    /// Returns whether the master would rely on a replica that needs the removed file. The journal describes
    /// an unsealed replica, so it does not need the sidecar that an unfinished seal has left behind.
    fn contradicts(&self, report: &ReplicaReport) -> bool {
        let needs_file = report.state == ReplicaState::Sealed || !self.path.ends_with(SIDECAR);
        report.chunk == self.chunk && is_relied_on(report) && needs_file
    }
}

#[derive(Debug, Default)]
struct Server {
    process: ProcessId,
    removed: Vec<Removed>,
    /// The number of injected damage entries already examined.
    examined: usize,
}

/// Checks the block reports.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let mut servers: PerNode<Server> = PerNode::default();
    cluster.world.observe_sends(move |_, node, process, _, message| {
        let held;
        let (replicas, last) = match message {
            Message::FromServer(FromServer::BlockReport { replicas, last, .. }) => (&replicas[..], *last),
            // The pages and digests that follow describe the replicas that the chunkserver believes it has.
            Message::FromServer(FromServer::ReportReady) => {
                let server = servers.of(node);
                server.record_removals(&cluster_handle, node, process);
                let reports = |machine: &Chunkserver| {
                    let views = server.removed.iter().filter_map(|removed| machine.replica(removed.chunk));
                    views
                        .filter(|view| !view.is_moving && !machine.is_volume_hung(view.volume_index))
                        .map(report_of)
                        .collect::<Vec<_>>()
                };
                held = cluster_handle.world.inspect(node, reports).unwrap_or_default();
                (&held[..], true)
            }
            Message::FromServer(FromServer::ReplicaChanged(report)) if !is_relied_on(report) => {
                let server = servers.of(node);
                server.record_removals(&cluster_handle, node, process);
                return server.removed.retain(|removed| removed.chunk != report.chunk);
            }
            _ => return,
        };
        let server = servers.of(node);
        server.record_removals(&cluster_handle, node, process);
        for removed in &mut server.removed {
            removed.is_listed |= replicas.iter().any(|report| removed.contradicts(report));
            if removed.is_listed && removed.reports >= MAX_STALE_REPORTS {
                let Removed { chunk, path, .. } = removed;
                violations
                    .add(NAME, format!("{node} still reports {chunk}, although {path} was removed by hand"));
            }
        }
        if last {
            server.removed.retain(|removed| removed.is_listed);
            for removed in &mut server.removed {
                // A replica stays in use for as long as syncs hang, and a volume that cannot be listed is
                // reported unchecked.
                let faults = cluster_handle.world.disk_faults(node, removed.volume);
                let is_stalled = faults.stuck_syncs
                    || faults.stuck_dir_syncs
                    || faults.hung
                    || faults.locked
                    || faults.read_errors_per_million > 0;
                removed.is_listed = false;
                removed.reports += u32::from(!cluster_handle.exempts(Exemption::StalledDisk, is_stalled));
            }
        }
    });
}

fn report_of(view: ReplicaView) -> ReplicaReport {
    let ReplicaView { chunk, volume, version, staged: length, crc, state, .. } = view;
    ReplicaReport { chunk, volume, version, length, crc, state }
}

/// Returns whether this report makes the master rely on the replica.
fn is_relied_on(report: &ReplicaReport) -> bool {
    match report.state {
        ReplicaState::Sealed => true,
        ReplicaState::Fenced => report.length > 0,
        // An open replica reports all received bytes, whether or not they were acknowledged.
        ReplicaState::Open | ReplicaState::Damaged | ReplicaState::Gone => false,
    }
}

impl Server {
    /// Records new removals. A file that exists again, on any volume, has been replaced.
    fn record_removals(&mut self, cluster: &Cluster, node: &str, process: ProcessId) {
        if self.process != process {
            self.process = process;
            self.removed.iter_mut().for_each(|removed| (removed.is_listed, removed.reports) = (false, 0));
        }
        let injected = cluster.world.damage_injected();
        for damage in &injected[self.examined..] {
            if damage.node == node
                && damage.kind == DamageKind::HandEdit
                && let Some(chunk) = chunk_of_data_or_sidecar(&damage.path)
            {
                let path = damage.path.clone();
                self.removed.push(Removed {
                    volume: damage.volume,
                    path,
                    chunk,
                    is_listed: false,
                    reports: 0,
                });
            }
        }
        self.examined = injected.len();
        let exists_on = |volume, removed: &Removed| {
            cluster.world.with_file(node, volume, &removed.path, |_| ()).is_some()
        };
        self.removed.retain(|removed| !(0..cluster.volumes(node)).any(|volume| exists_on(volume, removed)));
    }
}
