//! Injects network faults: partitions, resets, slow links, corrupt frames, and duplicated or dropped records.

use runtime_sim::Link;

use super::{Undo, on_end};
use crate::cluster::Cluster;
use crate::plan::Fault;

pub(super) fn inject(fault: &Fault, cluster: &Cluster) -> Undo {
    let node = cluster.resolve(fault.target());
    let normal = cluster.link;
    let link = match *fault {
        Fault::Split { mask, one_way } => {
            let [a, b] = sides(mask, cluster.node_names());
            return partition(cluster, a, b, one_way);
        }
        Fault::Isolate { .. } => {
            let others = cluster.node_names().into_iter().filter(|other| *other != node).collect();
            return partition(cluster, vec![node], others, false);
        }
        Fault::Cut { ref other, one_way, .. } => {
            return partition(cluster, vec![node], vec![cluster.resolve(other)], one_way);
        }
        Fault::BlockDataPort { .. } => {
            cluster.world.block_port(&node);
            return on_end(move |cluster| cluster.world.unblock_port(&node));
        }
        Fault::Reset { ref other, .. } => {
            let other = cluster.resolve(other);
            if node != other {
                cluster.world.reset_connections(&node, &other);
            }
            return None;
        }
        Fault::BadLink { latency_us, loss_per_million, .. } => {
            Link { latency_us, loss_per_million, ..normal }
        }
        Fault::Garble { per_million, .. } => Link { corrupt_per_million: per_million, ..normal },
        Fault::Repeats { per_million, .. } => Link { repeat_per_million: per_million, ..normal },
        Fault::Omits { per_million, .. } => Link { omit_per_million: per_million, ..normal },
        _ => return None,
    };
    set_links(cluster, &node, link);
    on_end(move |cluster| set_links(cluster, &node, normal))
}

/// Divides the nodes as [`Fault::Split`] does.
pub(super) fn sides(mask: u64, nodes: Vec<String>) -> [Vec<String>; 2] {
    let mut a = Vec::new();
    let mut b = Vec::new();
    for (i, node) in nodes.into_iter().enumerate() {
        if mask >> (i % 64) & 1 == 1 { a.push(node) } else { b.push(node) }
    }
    [a, b]
}

fn partition(cluster: &Cluster, a: Vec<String>, b: Vec<String>, one_way: bool) -> Undo {
    if one_way {
        cluster.world.partition_one_way(&a, &b);
    } else {
        cluster.world.partition(&a, &b);
    }
    on_end(move |cluster| cluster.world.heal(&a, &b))
}

/// Applies `link` to all links of a node.
fn set_links(cluster: &Cluster, node: &str, link: Link) {
    for other in cluster.node_names() {
        if other != node {
            cluster.world.set_link(node, &other, link);
            cluster.world.set_link(&other, node, link);
        }
    }
}
