//! Describes the faults that currently affect each node. They are derived from the world's state, so that
//! none can be missed.

use std::collections::{BTreeMap, BTreeSet};

use crate::network::Network;
use crate::node::{Node, NodeIndex, NodeState};
use crate::options::{DiskFaults, Link, Options};
use crate::record::{Conditions, FaultTarget, Recorder};

/// Records the current conditions and partitions, if they may have changed.
pub(crate) fn sample(recorder: &mut Recorder, nodes: &[Node], network: &Network, options: &Options) {
    if recorder.has_stale_conditions() {
        recorder.cuts(network.cut.iter().copied().collect());
        recorder.conditions(conditions(nodes, network, options));
    }
}

/// Returns all current fault conditions.
pub(crate) fn conditions(nodes: &[Node], network: &Network, options: &Options) -> Conditions {
    let mut conditions = Conditions::new();
    for (index, node) in nodes.iter().enumerate() {
        let index = index as NodeIndex;
        if let Some(text) = describe_process(node) {
            conditions.insert((index, FaultTarget::Process), text);
        }
        if let Some(text) = describe_partitions(nodes, network, index) {
            conditions.insert((index, FaultTarget::Cut), text);
        }
        if let Some(text) = describe_links(nodes, network, index, &options.link) {
            conditions.insert((index, FaultTarget::Link), text);
        }
        for (volume, disk) in node.volumes.iter().enumerate() {
            if let Some(text) = describe_disk_faults(&disk.faults, &options.disk) {
                conditions.insert((index, FaultTarget::Disk(volume as u16)), text);
            }
        }
    }
    conditions
}

fn describe_process(node: &Node) -> Option<String> {
    match &node.state {
        NodeState::Up => None,
        NodeState::Paused => Some("paused".into()),
        NodeState::Down if node.is_powered_off => Some("without power".into()),
        NodeState::Down => Some("down".into()),
        NodeState::Halted { reason, failed: true } => Some(format!("failed: {reason}")),
        NodeState::Halted { reason, failed: false } => Some(format!("ended: {reason}")),
    }
}

fn join_names(nodes: &[Node], peers: impl IntoIterator<Item = NodeIndex>) -> String {
    peers.into_iter().map(|index| &*nodes[usize::from(index)].name).collect::<Vec<_>>().join(", ")
}

fn describe_partitions(nodes: &[Node], network: &Network, node: NodeIndex) -> Option<String> {
    let blocked_targets: BTreeSet<_> =
        network.cut.iter().filter(|(from, _)| *from == node).map(|(_, to)| *to).collect();
    let blocked_sources: BTreeSet<_> =
        network.cut.iter().filter(|(_, to)| *to == node).map(|(from, _)| *from).collect();
    let both_ways: Vec<_> = blocked_targets.intersection(&blocked_sources).copied().collect();
    let one_way = |peers: &BTreeSet<NodeIndex>| {
        peers.iter().filter(|index| !both_ways.contains(index)).copied().collect::<Vec<_>>()
    };
    let parts = [
        ("cut off from ", both_ways.clone()),
        ("can't send to ", one_way(&blocked_targets)),
        ("hears nothing from ", one_way(&blocked_sources)),
    ];
    let mut phrases: Vec<_> = (parts.into_iter())
        .filter(|(_, peers)| !peers.is_empty())
        .map(|(label, peers)| label.to_owned() + &join_names(nodes, peers))
        .collect();
    if network.blocked.contains(&node) {
        phrases.push("port blocked".to_owned());
    }
    join_phrases(&phrases)
}

fn describe_links(nodes: &[Node], network: &Network, node: NodeIndex, normal: &Link) -> Option<String> {
    let mut targets_by_fault: BTreeMap<String, Vec<NodeIndex>> = BTreeMap::new();
    for ((from, to), link) in &network.links {
        // Report each link once, at its sender.
        if *from == node && link != normal {
            targets_by_fault.entry(describe_link(link, normal)).or_default().push(*to);
        }
    }
    let phrases: Vec<_> = targets_by_fault
        .into_iter()
        .map(|(fault, to)| format!("{fault} to {}", join_names(nodes, to)))
        .collect();
    join_phrases(&phrases)
}

fn join_phrases(phrases: &[String]) -> Option<String> {
    if phrases.is_empty() { None } else { Some(phrases.join("; ")) }
}

pub(crate) fn describe_link(link: &Link, normal: &Link) -> String {
    let mut phrases = Vec::new();
    if (link.latency_us, link.jitter_us) != (normal.latency_us, normal.jitter_us) {
        phrases.push(format!("{} ms", link.latency_us as f64 / 1_000.0));
    }
    if link.loss_per_million > 0 {
        phrases.push(format!("{} % retransmitted", percent(link.loss_per_million)));
    }
    if link.corrupt_per_million > 0 {
        phrases.push(format!("{} % of the frames corrupted", percent(link.corrupt_per_million)));
    }
    if link.repeat_per_million > 0 {
        phrases.push(format!("{} % of the records duplicated", percent(link.repeat_per_million)));
    }
    if link.omit_per_million > 0 {
        phrases.push(format!("{} % of the records omitted", percent(link.omit_per_million)));
    }
    if phrases.is_empty() { format!("{link:?}") } else { phrases.join(", ") }
}

pub(crate) fn describe_disk_faults(faults: &DiskFaults, normal: &DiskFaults) -> Option<String> {
    if faults == normal || *faults == normal.without_errors() {
        return None;
    }
    let mut phrases = Vec::new();
    if faults.slow_factor > normal.slow_factor {
        phrases.push(format!("{} times slower", faults.slow_factor / normal.slow_factor.max(1)));
    }
    if faults.capacity_bytes < normal.capacity_bytes {
        phrases.push("full".to_owned());
    }
    for (label, rate) in [
        ("reads", faults.read_errors_per_million),
        ("writes", faults.write_errors_per_million),
        ("syncs", faults.sync_errors_per_million),
    ] {
        if rate > 0 {
            phrases.push(format!("{} % of {label} fail", percent(rate)));
        }
    }
    phrases.extend(faults.errors_below.map(|directory| format!("in {directory}/ only")));
    for (label, is_stuck) in [
        ("syncs", faults.stuck_syncs),
        ("syncs of directories", faults.stuck_dir_syncs),
        ("lists", faults.stuck_lists),
        ("all operations", faults.hung),
    ] {
        if is_stuck {
            phrases.push(format!("{label} hang"));
        }
    }
    phrases.extend(faults.locked.then(|| "locked".to_owned()));
    phrases.extend(faults.stuck_file.map(|name| format!("syncs of {name} hang")));
    phrases.extend(
        faults.unsynced_suffix.map(|suffix| format!("the first sync of a name that ends in {suffix} fails")),
    );
    Some(if phrases.is_empty() { format!("{faults:?}") } else { phrases.join(", ") })
}

fn percent(per_million: u32) -> f64 {
    f64::from(per_million) / 10_000.0
}
