//! Injects process crashes and pauses, power losses and clock faults.

use cairn_core::master::MasterCall;
use cairn_core::time::Span;

use super::{Undo, on_end, restart_on_end};
use crate::cluster::Cluster;
use crate::cluster::control::bring_down;
use crate::plan::Fault;

pub(super) fn inject(fault: &Fault, cluster: &Cluster) -> Undo {
    if let Fault::Outage { rack, power } = fault {
        let nodes = rack.as_ref().map_or_else(|| cluster.node_names(), |rack| cluster.servers_of_rack(rack));
        nodes.iter().for_each(|node| bring_down(cluster, node, *power));
        return restart_on_end(nodes);
    }
    let node = cluster.resolve(fault.target());
    match fault {
        Fault::CrashPoint { operation, power, counts_only_new_names, .. } => {
            if *power {
                cluster.record_power_cut(&node);
            }
            cluster.world.crash_at_operation(&node, *operation, *counts_only_new_names, *power);
        }
        Fault::Stop { .. } => cluster.world.call_without_reply(&node, MasterCall::Shutdown),
        Fault::Pause { .. } => {
            cluster.world.pause(&node);
            return on_end(move |cluster| cluster.end_short_pause(&node));
        }
        Fault::LongPause { .. } => return long_pause(cluster, vec![node]),
        Fault::PauseAllMasters => return long_pause(cluster, cluster.masters()),
        Fault::LoseServer { power, .. } => {
            bring_down(cluster, &node, *power);
            cluster.record_lost_server(&node);
            return None;
        }
        Fault::Jump { ahead_ms, .. } => {
            cluster.record_clock_jump(&node);
            cluster.world.jump_clock(&node, Span::from_ms(*ahead_ms));
            return None;
        }
        Fault::SlowNode { each_us, .. } => {
            cluster.world.set_slowness(&node, Span(each_us * 1_000));
            return on_end(move |cluster| cluster.world.set_slowness(&node, Span(0)));
        }
        Fault::Drift { ppm, .. } => {
            cluster.world.set_clock_drift(&node, *ppm);
            return None;
        }
        _ => bring_down(cluster, &node, matches!(fault, Fault::PowerCut { .. })),
    }
    restart_on_end(vec![node])
}

fn long_pause(cluster: &Cluster, nodes: Vec<String>) -> Undo {
    nodes.iter().for_each(|node| cluster.begin_long_pause(node));
    on_end(move |cluster| nodes.iter().for_each(|node| cluster.end_long_pause(node)))
}
