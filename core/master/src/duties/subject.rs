//! The performers that the leader watches, and the messages for operators.

use alloc::format;
use alloc::string::{String, ToString};

use crate::cluster::Cluster;
use crate::context::Context;
use cairn_core_types::id::{FileId, ServerId, VolumeId};
use cairn_core_types::time::Span;

const COMPACTION: &str = "compaction";
const SCRUBBING: &str = "scrubbing";
const GARBAGE_COLLECTION: &str = "garbage-collection";
const REPAIR: &str = "repair";
const CHECKPOINTS: &str = "checkpoints";
const SNAPSHOT_SCHEDULES: &str = "snapshot-schedules";
const LIFECYCLE: &str = "lifecycle";
/// The names of all duties, in the order in which the status lists them.
pub(super) const DUTIES: [&str; 7] =
    [COMPACTION, SCRUBBING, GARBAGE_COLLECTION, REPAIR, CHECKPOINTS, SNAPSHOT_SCHEDULES, LIFECYCLE];

/// One performer of a duty. Each is watched separately, so that the progress of one cannot hide the stall of
/// another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Compactor,
    Scrubber(ServerId, VolumeId),
    MarkPhase,
    ExpiredTrash,
    DropQueue,
    /// The drops that a chunkserver was ordered to execute.
    Drops(ServerId),
    ReplicaRepair,
    StripeRepair,
    OwnCheckpoints,
    FollowerCheckpoints(u64),
    Schedules,
    Lifecycle(FileId),
}

impl Subject {
    pub(super) fn duty(self) -> &'static str {
        match self {
            Subject::Compactor => COMPACTION,
            Subject::Scrubber(..) => SCRUBBING,
            Subject::MarkPhase | Subject::ExpiredTrash | Subject::DropQueue | Subject::Drops(_) => {
                GARBAGE_COLLECTION
            }
            Subject::ReplicaRepair | Subject::StripeRepair => REPAIR,
            Subject::OwnCheckpoints | Subject::FollowerCheckpoints(_) => CHECKPOINTS,
            Subject::Schedules => SNAPSHOT_SCHEDULES,
            Subject::Lifecycle(_) => LIFECYCLE,
        }
    }

    pub(super) fn name(self, cx: &Context, cluster: &Cluster) -> String {
        let address = |id| {
            cluster.servers.by_id(id).map_or_else(|| id.to_string(), |server| server.address.to_string())
        };
        match self {
            Subject::Compactor => "compaction".into(),
            Subject::Scrubber(id, volume) => {
                let path = cluster.servers.by_id(id).and_then(|server| {
                    server.paths.get(server.volumes.iter().position(|status| status.volume == volume)?)
                });
                format!(
                    "scrubbing of {} on {}",
                    path.map_or_else(|| volume.to_string(), Clone::clone),
                    address(id)
                )
            }
            Subject::MarkPhase => "garbage collection".into(),
            Subject::ExpiredTrash => "garbage collection of expired trash".into(),
            Subject::DropQueue => "garbage collection of replicas".into(),
            Subject::Drops(id) => format!("garbage collection on {}", address(id)),
            Subject::ReplicaRepair => "repair of replicas".into(),
            Subject::StripeRepair => "repair of stripes".into(),
            Subject::OwnCheckpoints => "the checkpoint of the leader".into(),
            Subject::FollowerCheckpoints(id) => match cx.catalog.masters().get(&id) {
                Some(master) => format!("the checkpoint of the master at {}", master.address),
                None => "the checkpoint of a removed master".into(),
            },
            Subject::Schedules => "a snapshot schedule".into(),
            Subject::Lifecycle(_) => "an S3 lifecycle pass".into(),
        }
    }

    fn advice(self) -> &'static str {
        match self {
            Subject::Compactor => "search the leader's log for `cannot compact`, or restart the leader",
            Subject::Scrubber(..) | Subject::Drops(_) => "check that chunkserver's disks and its log",
            Subject::MarkPhase | Subject::ExpiredTrash | Subject::DropQueue => {
                "check that the leader can write its log, and that it reaches most chunkservers"
            }
            Subject::ReplicaRepair | Subject::StripeRepair => {
                "check that enough chunkservers have space, and that they reach each other"
            }
            Subject::OwnCheckpoints | Subject::FollowerCheckpoints(_) => {
                "check that master's disk and its log"
            }
            Subject::Schedules => "search the leader's log for `cannot create a scheduled snapshot`",
            Subject::Lifecycle(_) => "start a gateway, or see `cairn admin s3-lifecycle BUCKET`",
        }
    }

    pub(super) fn stall_message(self, cx: &Context, cluster: &Cluster, waited: Span) -> String {
        let waited = match waited.as_ms() / 1_000 {
            seconds @ 0..120 => format!("{seconds} s"),
            seconds @ 120..7_200 => format!("{} min", seconds / 60),
            seconds => format!("{} h", seconds / 3_600),
        };
        format!("{} has made no progress for {waited}; {}", self.name(cx, cluster), self.advice())
    }
}
