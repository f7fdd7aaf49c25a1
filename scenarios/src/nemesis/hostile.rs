//! Injects late and repeated messages: stalled and abandoned connections, replayed writes and requests, and
//! false reports of corruption.

use cairn_core::chunkserver::Chunkserver;
use cairn_core::message::MasterRequest;
use cairn_core::time::Span;

use super::{Undo, on_end, send_master_request};
use crate::cluster::Cluster;
use crate::plan::Fault;

pub(super) fn inject(fault: &Fault, cluster: &Cluster) -> Undo {
    let world = &cluster.world;
    match fault {
        Fault::Stall { target, other } | Fault::Zombie { target, other, .. } => {
            let from = cluster.resolve(target);
            let to = cluster.resolve(other);
            world.stall(&from, &to);
            if let Fault::Zombie { after_ms, .. } = *fault {
                let world_handle = world.clone();
                let from = from.clone();
                let to = to.clone();
                world.spawn(async move {
                    world_handle.sleep(Span::from_ms(after_ms)).await;
                    world_handle.abandon_connections(&from, &to);
                });
            }
            return on_end(move |cluster| cluster.world.end_stall(&from, &to));
        }
        Fault::Replay { target, back, records, linger_ms } => {
            let node = cluster.resolve(target);
            let chunk = if *target == super::Target::Cued { cluster.cued_chunk() } else { None };
            if world.replay_writer(&node, chunk, *back, *records, Span::from_ms(*linger_ms)) {
                cluster.injected.record("replay");
            }
        }
        // An insecure cluster has no access control to test.
        Fault::Intruder { target } if cluster.shape.members.is_some() => {
            let attempts = world.intrude(&cluster.resolve(target));
            if attempts > 0 {
                cluster.injected.record("intruder");
            }
        }
        Fault::RepeatCall { back, count } => {
            let repeated = world.repeat_requests(&cluster.leader(), *back, *count);
            if repeated > 0 {
                cluster.injected.record("repeat-call");
            }
        }
        Fault::Complaint { target } => report_bad_replica(cluster, &cluster.resolve(target)),
        _ => {}
    }
    None
}

fn report_bad_replica(cluster: &Cluster, node: &str) {
    let scrubbed_replica = |machine: &Chunkserver| {
        let replica = machine.replica(machine.scrubbed().next()?)?;
        Some((machine.server(), replica.chunk, replica.version))
    };
    let Some((server, chunk, version)) = cluster.world.inspect(node, scrubbed_replica).flatten() else {
        return;
    };
    cluster.injected.record("complaint");
    send_master_request(cluster, MasterRequest::ReportBadReplica { chunk, version, server });
}
