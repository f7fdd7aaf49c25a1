//! Checks that the scrubber reaches every replica: a pass omits no open replica that has data, and a restart
//! does not send it back to the beginning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::chunkserver::{Chunkserver, ScrubPosition};
use cairn_core::disk::DiskRequest;
use cairn_core::id::ChunkId;
use cairn_core::message::ReplicaState;
use cairn_core::time::{Span, Time};
use runtime_sim::IoError;

use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, lock};
use crate::violation::Violations;

pub(crate) const NAME: &str = "scrubbing";

/// A pass that has lasted this long, and has then visited `MAX_UNSAVED_CHUNKS` more chunks, must have saved
/// its position.
const SAVE_TIMEOUT: Span = Span::from_ms(2_500);
const MAX_UNSAVED_CHUNKS: u32 = 2;

/// One volume's scrubber in the current process.
struct Pass {
    position: ScrubPosition,
    began: Time,
    late_chunks: u32,
}

pub fn watch(cluster: &Cluster, violations: &Violations) {
    // The volumes on which the current process has written its position.
    let saved: Arc<Mutex<PerNode<BTreeSet<u16>>>> = Arc::default();
    let saved_handle = saved.clone();
    cluster.world.observe_disks(move |_, node, request| {
        if let DiskRequest::Write { path, .. } = request
            && *path.name == *ScrubPosition::FILE
        {
            lock(&saved_handle).of(node).insert(path.volume);
        }
    });
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let mut passes = PerNode::<BTreeMap<u16, Pass>>::default();
    cluster.world.observe_chunkserver(move |now, node, machine| {
        let passes = passes.of(node);
        for (volume, position) in (0..).zip(machine.scrub_positions()) {
            let result = match (position, passes.get_mut(&volume)) {
                (None, _) => {
                    passes.remove(&volume);
                    continue;
                }
                (Some(position), None) => {
                    passes.insert(volume, Pass { position, began: now, late_chunks: 0 });
                    lock(&saved).of(node).remove(&volume);
                    check_resumed(&cluster_handle, node, volume, position)
                }
                (Some(position), Some(pass)) if position == pass.position => continue,
                (Some(position), Some(pass)) => {
                    let has_saved = lock(&saved).of(node).contains(&volume);
                    check_none_omitted(machine, volume, pass.position, position)
                        .and(pass.advance(now, position, has_saved))
                }
            };
            violations.add_err(
                NAME,
                result.map_err(|text| format!("the scrubber of volume {volume} of {node} {text}")),
            );
        }
    });
}

impl Pass {
    fn advance(&mut self, now: Time, position: ScrubPosition, has_saved: bool) -> Result<(), String> {
        if std::mem::replace(&mut self.position, position) == ScrubPosition::default() {
            self.began = now;
            self.late_chunks = 0;
        }
        self.late_chunks += u32::from(now >= self.began + SAVE_TIMEOUT);
        if has_saved || self.late_chunks <= MAX_UNSAVED_CHUNKS {
            Ok(())
        } else {
            Err(format!("has not saved its position in {} ms", now.since(self.began).as_ms()))
        }
    }
}

fn check_resumed(cluster: &Cluster, node: &str, volume: u16, position: ScrubPosition) -> Result<(), String> {
    let stored = cluster.world.with_file(node, volume, ScrubPosition::FILE, ScrubPosition::decode).flatten();
    let affects_file =
        |error: &IoError| error.volume == volume && [ScrubPosition::FILE, ""].contains(&error.path());
    match stored.filter(|stored| *stored != position) {
        Some(stored) if !cluster.had_io_error(node, affects_file) => {
            Err(format!("starts behind {}, although it had reached {}", position.cursor, stored.cursor))
        }
        _ => Ok(()),
    }
}

/// Checks the open replicas that the cursor has passed in one step.
fn check_none_omitted(
    machine: &Chunkserver,
    volume: u16,
    from: ScrubPosition,
    to: ScrubPosition,
) -> Result<(), String> {
    let end = if to == ScrubPosition::default() { from.last } else { to.cursor };
    let is_omitted = |chunk: &ChunkId| {
        let has_data = machine.replica(*chunk).is_some_and(|replica| {
            replica.volume_index == volume && replica.state == ReplicaState::Open && replica.ready > 0
        });
        from.cursor < *chunk && *chunk <= end && has_data && machine.scrubbed().all(|other| other != *chunk)
    };
    match machine.open_replicas().map(|replica| replica.chunk).find(is_omitted) {
        Some(chunk) => Err(format!("has omitted the open {chunk}")),
        None => Ok(()),
    }
}
