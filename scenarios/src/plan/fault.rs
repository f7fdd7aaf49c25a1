//! The faults that a plan can contain, and what harm each may do to a cluster.

use serde::{Deserialize, Serialize};

use super::Target;

/// A fault. It lasts until its injection ends, unless it is instantaneous.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// The process crashes, and restarts at the end.
    Kill { target: Target },
    /// A master shuts down gracefully, and restarts at the end.
    Stop { target: Target },
    /// The machine loses power, and restarts at the end.
    PowerCut { target: Target },
    /// The process freezes.
    Pause { target: Target },
    /// The process freezes for longer than its leases and timeouts. The end of another pause does not resume
    /// it.
    LongPause { target: Target },
    /// All masters freeze in that way, as when the host of their virtual machines is suspended.
    PauseAllMasters,
    /// The clock's rate changes permanently.
    Drift {
        target: Target,
        /// The drift in parts per million.
        ppm: i32,
    },
    /// The clock jumps ahead. Instantaneous.
    Jump { target: Target, ahead_ms: u64 },
    /// The process is slow: each input takes time.
    SlowNode {
        target: Target,
        /// Microseconds for each input.
        each_us: u64,
    },
    /// The network splits in two.
    Split {
        /// Bit `i` selects the side of node `i`. Masters come first, then servers, then clients.
        mask: u64,
        /// Blocks only the direction from the first side to the second.
        one_way: bool,
    },
    /// A node is cut off.
    Isolate { target: Target },
    /// Two nodes cannot reach each other, but all other nodes reach both.
    Cut {
        target: Target,
        other: Target,
        /// Blocks only the direction from `target` to `other`.
        one_way: bool,
    },
    /// A firewall drops all traffic on the port at which a chunkserver listens. Its own connections work, so
    /// its heartbeats continue.
    BlockDataPort { target: Target },
    /// The connections between two nodes are reset. Instantaneous.
    Reset { target: Target, other: Target },
    /// All links of a node are slow and lossy.
    BadLink {
        target: Target,
        /// Microseconds for each message.
        latency_us: u64,
        /// The rate of lost packets, which are retransmitted later.
        loss_per_million: u32,
    },
    /// Frames to and from a node arrive with a bit flipped.
    Garble {
        target: Target,
        /// The rate of corrupted frames.
        per_million: u32,
    },
    /// Existing connections from one node to another stall. New connections work.
    Stall {
        /// The sender.
        target: Target,
        /// The receiver.
        other: Target,
    },
    /// A stall after which the sender abandons its connections and may reconnect. At the end, everything that
    /// it had sent still arrives.
    Zombie {
        /// The sender.
        target: Target,
        /// The receiver.
        other: Target,
        /// When the sender gives up, in milliseconds.
        after_ms: u64,
    },
    /// The messages that opened a chunk are replayed to a server over a new connection whose responses are
    /// discarded. The chunk is the cue's if the target is `Cued`, and otherwise one recently opened on that
    /// server.
    Replay {
        /// The receiver.
        target: Target,
        /// How many chunks before the most recent one.
        back: usize,
        /// The number of records to replay as well.
        records: usize,
        /// How long the connection stays open afterwards, in milliseconds.
        linger_ms: u64,
    },
    /// An unauthorized peer tries to read and open chunks, with tokens that others presented there and with
    /// forged ones.
    Intruder { target: Target },
    /// Earlier change requests are sent to the master again, in order. The responses are ignored.
    RepeatCall {
        /// How many requests before the most recent one to start.
        back: usize,
        /// The number of requests.
        #[serde(default = "one")]
        count: usize,
    },
    /// A client reports as corrupt the replica that a server is scrubbing, whatever its state.
    Complaint { target: Target },
    /// Records to and from a node are duplicated.
    Repeats {
        target: Target,
        /// The rate of duplicated records.
        per_million: u32,
    },
    /// Records to and from a node are dropped, while later ones arrive.
    Omits {
        target: Target,
        /// The rate of dropped records.
        per_million: u32,
    },
    /// The process crashes, or its machine loses power, after one of its next disk operations takes effect
    /// and before it sees the completion. It restarts at the end.
    CrashPoint {
        target: Target,
        /// The operation, counted from 1 among those that complete from now on.
        operation: u64,
        /// Whether the machine also loses power.
        power: bool,
        /// Counts only operations that create a name: creating a file or directory, or renaming.
        #[serde(rename = "naming", default, skip_serializing_if = "std::ops::Not::not")]
        counts_only_new_names: bool,
    },
    /// Many nodes crash or lose power at once, and restart at the end.
    Outage {
        /// Only the servers of this rack. `None` means all nodes, including masters and clients.
        rack: Option<String>,
        /// Whether the machines also lose power.
        power: bool,
    },
    /// Bits flip in chunk files, sidecars and journals. Instantaneous.
    Flip {
        target: Target,
        /// The number of bits.
        bits: u32,
        /// Only in the server's newest chunk, or near the ends of journals.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        youngest: bool,
        /// Only in journals.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        journals: bool,
    },
    /// An operator removes a chunk file or its sidecar while the server is running. Instantaneous.
    Remove {
        target: Target,
        /// The operator also removes `quarantine/` or `staging/` of one volume.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        directory: bool,
    },
    /// A sector of a chunk file or sidecar becomes unreadable.
    BadSector { target: Target },
    /// The process crashes and a volume is erased. The process restarts at the end.
    Wipe {
        target: Target,
        /// The volume, modulo the number of volumes.
        volume: u16,
        /// Whether the machine loses power, so that its peers are not notified of the crash.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        power: bool,
    },
    /// A sector of a chunk file, sidecar or journal is written to the wrong place. Instantaneous.
    Misdirect { target: Target },
    /// The master crashes, a bit of its log flips, and it is restarted. It must refuse to start. At the end
    /// the log is restored from a backup.
    LogRot,
    /// The master crashes, a bit of its newest checkpoint flips, and it is restarted. The previous checkpoint
    /// and the log contain everything.
    CheckpointRot,
    /// One of several masters crashes, and a bit of its log, a checkpoint or its vote flips. It restarts at
    /// the end, and the others have what it lost.
    MasterRot { target: Target },
    /// Masters restart on outdated disks. The disks are copied now and restored at the end. Everything
    /// acknowledged in between is on another master's disk.
    OldDisks {
        /// The number of masters that are rolled back.
        masters: usize,
        /// Whether half of the chunkservers are rolled back too, as if all ran on one host.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        servers: bool,
        /// One master starts this many milliseconds later than the others.
        late_ms: u64,
    },
    /// All masters go down, and an operator forces the cluster to continue with one that has the complete
    /// log. The others restart at the end.
    GivenUp,
    /// An operator removes the last master from the Raft group. After healing, it joins again with a blank
    /// disk.
    RemoveMaster,
    /// All masters go down. The first restarts on a blank disk, with the settings with which it created the
    /// cluster. The others restart at the end.
    BlankFounder,
    /// A client makes many small metadata changes.
    Busy { changes: usize },
    /// A master's sync of a checkpoint that it receives from another master hangs.
    StuckCopy { target: Target },
    /// The first sync of the name that a master gives to a received checkpoint fails. The master restarts at
    /// the end.
    UnnamedCopy { target: Target },
    /// A new server with blank volumes joins permanently.
    AddServer { rack: String },
    /// A server fails permanently, and is not replaced.
    LoseServer {
        target: Target,
        /// Whether the machine loses power, so that its peers are not notified.
        power: bool,
    },
    /// An operator stops a server and changes its rack. It restarts at the end.
    ChangeRack { target: Target, rack: String },
    /// The chunkservers' disks shrink until the cluster is healed.
    NearlyFull {
        /// The most space that a volume has left, in chunks. Each volume gets between half of it and all of
        /// it.
        free_chunks: u64,
    },
    /// A compactor rewrites the chunks that have at least this percentage of dead bytes.
    Compact { dead_percent: u8 },
    /// An operator changes the storage class or replication target of files.
    SetClass {
        /// A file, or a directory with all its files. If absent, all files.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        path: Option<String>,
        /// The replication target.
        replicas: u8,
        /// Whether the files must be on SSDs.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        hot: bool,
        /// Whether the files are to be erasure-coded.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        cold: bool,
        /// The age at which they are erasure-coded, if not the cluster's default.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        after_ms: Option<u64>,
        /// Clears the setting instead.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        back: bool,
    },
    /// A client takes a snapshot of everything and reads it: see [`crate::checker::snapshots`].
    Snapshot,
    /// An operator sets a snapshot retention schedule for everything, with the number of snapshots to retain
    /// per period.
    KeepSnapshots { hourly: u8, daily: u8, weekly: u8 },
    /// The wall clocks of all masters are wrong.
    WrongTime { ahead_hours: i64 },
    /// A client competes with others for file locks: see [`crate::checker::locks`].
    Locks,
    /// Not a fault: programs on one host write to the same files through a mount, whose flushes often fail.
    Writers,
    /// Not a fault: users on several hosts write to one file, see [`crate::checker::shared_file`].
    SharedFile,
    /// Not a fault: a mirror copies one directory to another, and a consumer follows a change feed.
    Mirror,
    /// Not a fault: an operator keeps freeing whatever the users no longer need.
    Reclaim,
    /// A client reads from a follower, which is sometimes cut off: see [`crate::checker::stale_reads`].
    StaleReads,
    /// Applications use mounts on several hosts: see [`crate::workloads::hosts`]. The seed selects one mode
    /// for all.
    Hosts,
    /// As `Hosts`, and operators also stop mounts cleanly.
    Mounts {
        /// For each host, whether its mount is in write-back mode.
        write_back: Vec<bool>,
    },
    /// An operator drains a server, and cancels the drain at the end.
    Drain { target: Target },
    /// Disk syncs hang.
    StuckSync {
        target: Target,
        /// Whether only directory syncs hang.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        names: bool,
    },
    /// One volume completes no operation: the one with the cue's chunk, or else the first.
    HungDisk { target: Target },
    /// Encrypted volumes lose their key.
    LockedDisk {
        target: Target,
        /// A bit for each volume. If none of the node's volumes has its bit set, all are locked.
        volumes: u8,
        /// Whether the node then restarts.
        restarts: bool,
    },
    /// The result of every second directory listing is delayed.
    StuckList { target: Target },
    /// Disk operations fail.
    DiskErrors {
        target: Target,
        read_per_million: u32,
        write_per_million: u32,
        sync_per_million: u32,
        /// Only in the chunk directories. Journals and the rest of the disk are spared.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        chunks_only: bool,
    },
    /// The process restarts, and every read fails on the volume that holds the cue's chunk.
    VolumeAway { target: Target },
    /// The disks are full.
    FullDisk { target: Target },
    /// Syncs of whole volumes fail, while syncs of single files succeed.
    FailedVolumeSync { target: Target },
    /// The disks are slow.
    SlowDisk {
        target: Target,
        /// The slowdown factor.
        factor: u32,
    },
}

fn one() -> usize {
    1
}

/// Collects a fault's targets, as shared or mutable references to match `$fault`.
macro_rules! targets_of {
    ($fault:expr) => {
        match $fault {
            Fault::Reset { target, other }
            | Fault::Cut { target, other, .. }
            | Fault::Stall { target, other }
            | Fault::Zombie { target, other, .. } => vec![target, other],
            Fault::Split { .. }
            | Fault::RepeatCall { .. }
            | Fault::Outage { .. }
            | Fault::LogRot
            | Fault::CheckpointRot
            | Fault::OldDisks { .. }
            | Fault::GivenUp
            | Fault::RemoveMaster
            | Fault::BlankFounder
            | Fault::Busy { .. }
            | Fault::SetClass { .. }
            | Fault::Snapshot
            | Fault::Locks
            | Fault::Writers
            | Fault::SharedFile
            | Fault::Mirror
            | Fault::Reclaim
            | Fault::StaleReads
            | Fault::Hosts
            | Fault::Mounts { .. }
            | Fault::PauseAllMasters
            | Fault::NearlyFull { .. }
            | Fault::Compact { .. }
            | Fault::KeepSnapshots { .. }
            | Fault::WrongTime { .. }
            | Fault::AddServer { .. } => Vec::new(),
            Fault::Kill { target }
            | Fault::Stop { target }
            | Fault::PowerCut { target }
            | Fault::Pause { target }
            | Fault::LongPause { target }
            | Fault::BlockDataPort { target }
            | Fault::LoseServer { target, .. }
            | Fault::ChangeRack { target, .. }
            | Fault::Drift { target, .. }
            | Fault::Isolate { target }
            | Fault::BadLink { target, .. }
            | Fault::Garble { target, .. }
            | Fault::Flip { target, .. }
            | Fault::BadSector { target }
            | Fault::Wipe { target, .. }
            | Fault::MasterRot { target }
            | Fault::StuckCopy { target }
            | Fault::UnnamedCopy { target }
            | Fault::DiskErrors { target, .. }
            | Fault::VolumeAway { target }
            | Fault::FullDisk { target }
            | Fault::SlowDisk { target, .. }
            | Fault::FailedVolumeSync { target }
            | Fault::Replay { target, .. }
            | Fault::Intruder { target }
            | Fault::Complaint { target }
            | Fault::Drain { target }
            | Fault::Repeats { target, .. }
            | Fault::Omits { target, .. }
            | Fault::Jump { target, .. }
            | Fault::SlowNode { target, .. }
            | Fault::Misdirect { target }
            | Fault::Remove { target, .. }
            | Fault::StuckSync { target, .. }
            | Fault::HungDisk { target }
            | Fault::LockedDisk { target, .. }
            | Fault::StuckList { target }
            | Fault::CrashPoint { target, .. } => vec![target],
        }
    };
}

impl Fault {
    /// Returns the primary target. Faults without a target return the master.
    pub fn target(&self) -> &Target {
        self.targets().first().copied().unwrap_or(&Target::Master)
    }

    pub fn targets(&self) -> Vec<&Target> {
        targets_of!(self)
    }

    /// Returns all targets, mutably.
    pub fn targets_mut(&mut self) -> Vec<&mut Target> {
        targets_of!(self)
    }

    /// Returns whether a server may lose bytes that count towards a quorum. If `relaxed`, bytes in the page
    /// cache count.
    pub fn loses_data(&self, relaxed: bool) -> bool {
        match self {
            Fault::Flip { .. }
            | Fault::BadSector { .. }
            | Fault::Misdirect { .. }
            | Fault::Remove { .. }
            | Fault::MasterRot { .. }
            | Fault::LoseServer { .. }
            | Fault::Wipe { .. } => true,
            Fault::PowerCut { target } | Fault::CrashPoint { target, power: true, .. } => {
                relaxed && !target.is_master()
            }
            Fault::FailedVolumeSync { .. } => relaxed,
            // Data that is temporarily unreadable is not lost.
            Fault::DiskErrors { write_per_million: 0, sync_per_million: 0, .. } => false,
            Fault::DiskErrors { target, .. } => relaxed && !target.is_master(),
            _ => false,
        }
    }

    /// Returns whether the fault may corrupt data at rest in a way that only a read detects.
    pub fn may_corrupt_silently(&self) -> bool {
        matches!(
            self,
            Fault::Flip { .. } | Fault::BadSector { .. } | Fault::Misdirect { .. } | Fault::DiskErrors { .. }
        )
    }

    /// Returns whether masters restart on outdated or blank disks. Another master has the complete log, and
    /// must not lose any of it.
    pub fn replaces_disks(&self) -> bool {
        matches!(self, Fault::OldDisks { .. } | Fault::GivenUp | Fault::BlankFounder)
    }

    /// Returns whether two histories may be acknowledged in succession, because no running node remembers the
    /// first.
    pub fn may_fork_history(&self) -> bool {
        matches!(self, Fault::OldDisks { servers: true, .. })
    }
}
