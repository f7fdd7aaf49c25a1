//! Injects operator actions: adding, moving and draining servers, removing a master, and changing storage
//! classes, snapshot schedules and wall clocks.

use cairn_core::chunkserver::Chunkserver;
use cairn_core::id::Address;
use cairn_core::message::{Keeping, MasterRequest, Schedule, StorageClass};

use super::{Undo, on_end, restart_on_end, send_master_request};
use crate::checker::{classes, schedules};
use crate::cluster::Cluster;
use crate::cluster::masters::master_name;
use crate::plan::Fault;
use crate::workload::perform::master;

pub(super) fn inject(fault: &Fault, cluster: &Cluster) -> Undo {
    match fault {
        Fault::AddServer { rack } => cluster.add_server(rack),
        Fault::ChangeRack { target, rack } => {
            let server = cluster.resolve(target);
            cluster.world.kill(&server);
            cluster.set_rack(&server, rack);
            return restart_on_end(vec![server]);
        }
        Fault::SetClass { path, replicas, hot, cold, after_ms, back } => {
            let class = match (hot, cold) {
                (true, _) => StorageClass::Hot,
                (_, true) => StorageClass::Cold,
                _ => StorageClass::Standard,
            };
            let keeping = (!back).then_some(Keeping { class, replicas: *replicas });
            classes::set_class(cluster, path.as_deref().unwrap_or("/"), keeping, *after_ms);
        }
        Fault::KeepSnapshots { hourly, daily, weekly } => {
            let schedule = Schedule { hourly: *hourly, daily: *daily, weekly: *weekly };
            send_master_request(
                cluster,
                MasterRequest::KeepSnapshots { path: schedules::PATH.into(), schedule },
            );
        }
        Fault::WrongTime { ahead_hours } => {
            schedules::set_clocks(cluster, *ahead_hours);
            return on_end(|cluster| schedules::set_clocks(cluster, 0));
        }
        Fault::RemoveMaster => {
            let name = master_name(cluster.shape.masters - 1);
            let client = cluster.clients[0].clone();
            let request = MasterRequest::RemoveMaster { address: Address::new(&name) };
            cluster.record_abandoned_masters(&[name]);
            // Whatever the outcome, the master's disk is replaced afterwards.
            cluster.decide_restore(async move { drop(master(&client, request).await) });
        }
        fault => {
            let node = cluster.resolve(fault.target());
            let server = cluster.world.inspect(&node, |machine: &Chunkserver| machine.server());
            // The id of a server that is down or has just started is unknown.
            let server = server.filter(|server| server.0 != 0)?;
            // The final checks show whether the request took effect.
            send_master_request(cluster, MasterRequest::Drain { server, draining: true });
            return on_end(move |cluster| {
                send_master_request(cluster, MasterRequest::Drain { server, draining: false })
            });
        }
    }
    None
}
