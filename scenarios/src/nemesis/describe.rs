//! Describes a fault in words, for traces and for the pages of `cairn-sim explain`.

use std::fmt::{self, Display};

use super::network::sides;
use crate::cluster::Cluster;
use crate::plan::{Fault, Target};

/// Starts the trace line of a fault that is injected.
pub const FAULT_PREFIX: &str = "fault: ";
/// Starts the trace line of a plan's entry that does no harm: a workload, or a fault without its target.
pub const PLANNED_PREFIX: &str = "planned: ";

impl Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Master => write!(f, "leader"),
            Target::MasterAt(index) => write!(f, "master with index {index}"),
            Target::Server(index) => write!(f, "chunkserver with index {index}"),
            Target::Client(index) => write!(f, "client with index {index}"),
            Target::Primary => write!(f, "primary of the newest chunk"),
            Target::Cued => write!(f, "node at the cue"),
            Target::Member(index) => write!(f, "server with replica {index} of the newest chunk"),
            Target::PrimaryOf(path) => write!(f, "primary of {path}"),
            Target::Holder { path, .. } => write!(f, "server with a replica of {path}"),
        }
    }
}

impl Fault {
    /// Returns the trace line for injecting the fault now.
    pub(super) fn announcement(&self, cluster: &Cluster, for_ms: u64) -> String {
        let has_targets = self.targets().into_iter().all(|target| cluster.find(target).is_some());
        let is_harmful = self.counted_as().is_some() || matches!(self, Fault::NearlyFull { .. });
        let prefix = if has_targets && is_harmful { FAULT_PREFIX } else { PLANNED_PREFIX };
        let name = |target: &Target| match (cluster.find(target), target) {
            (None, _) => format!("the {target}"),
            (Some(node), Target::Primary | Target::PrimaryOf(_)) => format!("{node} (the {target})"),
            (Some(node), _) => node,
        };
        prefix.to_owned() + &self.describe(name, cluster.node_names(), for_ms)
    }

    /// Returns one clause in the present tense. `nodes` are all nodes, in the order of a split's mask.
    fn describe(&self, name: impl Fn(&Target) -> String, nodes: Vec<String>, for_ms: u64) -> String {
        let node = name(self.target());
        let lasting = |text: String| format!("{text} for {for_ms} ms");
        let down = |text: String| format!("{text} and stays down for {for_ms} ms");
        let dies = |power: &bool| if *power { "loses power" } else { "crashes" };
        match self {
            Fault::Kill { .. } => down(format!("{node} crashes")),
            Fault::Stop { .. } => down(format!("{node} shuts down")),
            Fault::PowerCut { .. } => down(format!("{node} loses power")),
            Fault::Pause { .. } | Fault::LongPause { .. } => lasting(format!("{node} freezes")),
            Fault::PauseAllMasters => lasting("all masters freeze".into()),
            Fault::Drift { ppm, .. } => format!("the clock of {node} starts to drift by {ppm} ppm"),
            Fault::Jump { ahead_ms, .. } => format!("the clock of {node} jumps ahead by {ahead_ms} ms"),
            Fault::SlowNode { each_us, .. } => lasting(format!("{node} needs {each_us} µs per input")),
            Fault::Split { mask, one_way } => {
                let [first, second] = sides(*mask, nodes).map(|side| list(&side));
                lasting(if *one_way {
                    format!("the network drops all traffic from {first} to {second}")
                } else {
                    format!("the network separates {first} from {second}")
                })
            }
            Fault::Isolate { .. } => lasting(format!("{node} is cut off from all other nodes")),
            Fault::Cut { other, one_way: true, .. } => {
                lasting(format!("{node} cannot send to {}", name(other)))
            }
            Fault::Cut { other, .. } => lasting(format!("{node} is cut off from {}", name(other))),
            Fault::BlockDataPort { .. } => lasting(format!("a firewall blocks the data port of {node}")),
            Fault::Reset { other, .. } => {
                format!("the connections between {node} and {} are reset", name(other))
            }
            Fault::BadLink { latency_us, loss_per_million, .. } => lasting(format!(
                "the links of {node} have a latency of {latency_us} µs and lose {} of their packets",
                percent(*loss_per_million)
            )),
            Fault::Garble { per_million, .. } => {
                lasting(format!("the links of {node} corrupt {} of their frames", percent(*per_million)))
            }
            Fault::Repeats { per_million, .. } => {
                lasting(format!("the links of {node} duplicate {} of their records", percent(*per_million)))
            }
            Fault::Omits { per_million, .. } => {
                lasting(format!("the links of {node} drop {} of their records", percent(*per_million)))
            }
            Fault::Stall { other, .. } => {
                lasting(format!("the connections from {node} to {} stall", name(other)))
            }
            Fault::Zombie { other, after_ms, .. } => format!(
                "the connections from {node} to {} stall for {for_ms} ms, abandoned after {after_ms} ms",
                name(other)
            ),
            Fault::Replay { .. } => format!("the messages that opened an earlier chunk reach {node} again"),
            Fault::Intruder { .. } => format!("an intruder presents stolen and forged tokens to {node}"),
            Fault::RepeatCall { count, .. } => {
                format!("the leader receives {count} of its earlier requests again")
            }
            Fault::Complaint { .. } => format!("a client reports a replica on {node} as corrupt"),
            Fault::CrashPoint { operation, power, counts_only_new_names, .. } => {
                let counted = if *counts_only_new_names { "new file name" } else { "disk operation" };
                let end = if *power { "lose power" } else { "crash" };
                format!(
                    "{node} is set to {end} at {counted} number {operation}, and to restart in {for_ms} ms"
                )
            }
            Fault::Outage { rack: Some(rack), power } => {
                down(format!("every server in {rack} {}", dies(power)))
            }
            Fault::Outage { rack: None, power } => down(format!("every node {}", dies(power))),
            Fault::Flip { bits, youngest, journals, .. } => {
                let place = match (journals, youngest) {
                    (true, _) => "journals",
                    (_, true) => "newest data",
                    _ => "files",
                };
                let flips = if *bits == 1 { "a bit flips".to_owned() } else { format!("{bits} bits flip") };
                format!("{flips} in the {place} of {node}")
            }
            Fault::Remove { directory, .. } => {
                let also = if *directory { " and a directory" } else { "" };
                format!("an operator removes a replica's file{also} from {node}")
            }
            Fault::BadSector { .. } => format!("a sector of {node} becomes unreadable"),
            Fault::Wipe { power, .. } => down(format!("{node} {}, has a volume erased", dies(power))),
            Fault::Misdirect { .. } => format!("a disk of {node} writes a sector to the wrong place"),
            Fault::LogRot => lasting(format!("{node} crashes, and its log has a flipped bit")),
            Fault::CheckpointRot => format!("{node} crashes, and a bit flips in its newest checkpoint"),
            Fault::MasterRot { .. } => down(format!("{node} crashes with a flipped bit in its files")),
            Fault::OldDisks { masters, servers, .. } => {
                let also = if *servers { " and half of the chunkservers" } else { "" };
                format!("{masters} of the masters{also} will be rolled back to this moment in {for_ms} ms")
            }
            Fault::GivenUp => lasting("all masters go down, and an operator continues with only one".into()),
            Fault::RemoveMaster => "an operator removes the last master from the Raft group".into(),
            Fault::BlankFounder => {
                lasting("all masters go down, and the first runs alone on a blank disk".into())
            }
            Fault::Busy { changes } => format!("a client makes {changes} small metadata changes"),
            Fault::StuckCopy { .. } => lasting(format!("{node} hangs when it syncs a received checkpoint")),
            Fault::UnnamedCopy { .. } => {
                format!("{node} will fail to sync the name of a received checkpoint")
            }
            Fault::AddServer { rack } => format!("a new chunkserver joins {rack}"),
            Fault::LoseServer { power, .. } => format!("{node} {} and never returns", dies(power)),
            Fault::ChangeRack { rack, .. } => down(format!("{node} moves to {rack}")),
            Fault::NearlyFull { free_chunks } => {
                format!("each volume shrinks until it has room for at most {free_chunks} more chunks")
            }
            Fault::Compact { dead_percent } => {
                format!("a compactor rewrites the chunks with at least {dead_percent} % of dead bytes")
            }
            Fault::SetClass { path, back: true, .. } => {
                format!("an operator clears the storage class of {}", path.as_deref().unwrap_or("/"))
            }
            Fault::SetClass { path, replicas, hot, cold, .. } => {
                let class = match (hot, cold) {
                    (true, _) => "hot",
                    (_, true) => "cold",
                    _ => "standard",
                };
                let path = path.as_deref().unwrap_or("/");
                format!("an operator sets {path} to class {class} and replication target {replicas}")
            }
            Fault::Snapshot => "a client takes a snapshot and reads it".into(),
            Fault::KeepSnapshots { hourly, daily, weekly } => {
                format!("an operator schedules {hourly} hourly, {daily} daily and {weekly} weekly snapshots")
            }
            Fault::WrongTime { ahead_hours } => {
                lasting(format!("the masters' wall clocks are off by {ahead_hours:+} h"))
            }
            Fault::Locks => "clients compete for file locks".into(),
            Fault::Writers => "programs on one host write to the same files".into(),
            Fault::SharedFile => "users on several hosts write to one file".into(),
            Fault::Mirror => "a mirror copies a directory, and a consumer follows a change feed".into(),
            Fault::Reclaim => "an operator keeps freeing unused space".into(),
            Fault::StaleReads => "a client reads from a follower".into(),
            Fault::Hosts => "applications use mounts on several hosts".into(),
            Fault::Mounts { .. } => "applications use mounts that operators sometimes stop".into(),
            Fault::Drain { .. } => lasting(format!("an operator drains {node}")),
            Fault::StuckSync { names: true, .. } => lasting(format!("directory syncs hang on {node}")),
            Fault::StuckSync { .. } => lasting(format!("disk syncs hang on {node}")),
            Fault::HungDisk { .. } => lasting(format!("a volume of {node} hangs")),
            Fault::LockedDisk { .. } => lasting(format!("volumes of {node} lose their key")),
            Fault::StuckList { .. } => lasting(format!("every second directory listing hangs on {node}")),
            Fault::DiskErrors {
                read_per_million, write_per_million, sync_per_million, chunks_only, ..
            } => lasting(format!(
                "{} of reads, {} of writes and {} of syncs fail {} {node}",
                percent(*read_per_million),
                percent(*write_per_million),
                percent(*sync_per_million),
                if *chunks_only { "in the chunk directories of" } else { "on" }
            )),
            Fault::VolumeAway { .. } => lasting(format!("{node} restarts, and cannot read one volume")),
            Fault::FullDisk { .. } => lasting(format!("the disks of {node} are full")),
            Fault::FailedVolumeSync { .. } => lasting(format!("syncs of whole volumes fail on {node}")),
            Fault::SlowDisk { factor, .. } => {
                lasting(format!("the disks of {node} are {factor} times slower"))
            }
        }
    }
}

fn percent(per_million: u32) -> String {
    format!("{} %", f64::from(per_million) / 10_000.0)
}

fn list(names: &[String]) -> String {
    match names {
        [] => "no node".to_owned(),
        [only] => only.clone(),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;
    use crate::plan::profile::Profile;

    fn describe(fault: &Fault) -> String {
        let nodes = ["master", "cs0", "cs1", "client0"].map(str::to_owned).to_vec();
        fault.describe(|_| "cs1".to_owned(), nodes, 120)
    }

    #[test]
    fn description_names_the_nodes_and_the_duration() {
        assert_eq!(
            describe(&Fault::Kill { target: Target::Server(1) }),
            "cs1 crashes and stays down for 120 ms"
        );
        assert_eq!(
            describe(&Fault::Split { mask: 0b0010, one_way: true }),
            "the network drops all traffic from cs0 to master, cs1 and client0 for 120 ms"
        );
    }

    #[test]
    fn generated_faults_are_described_without_rust_syntax() {
        for injection in (0..200).flat_map(|seed| Plan::draw(seed, Profile::Small).injections) {
            let text = describe(&injection.fault);
            assert!(!text.contains(['{', '[', '(']), "{text}");
        }
    }
}
