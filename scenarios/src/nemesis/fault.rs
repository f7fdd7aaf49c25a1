//! What goes wrong, as data: as it stands in a plan, and what a cluster has to expect of it.

use serde::{Deserialize, Serialize};

use super::Target;

/// Something that goes wrong. Until the end of its strike, unless it is over at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// The process dies, and is started again at the end.
    Kill {
        /// Whose.
        target: Target,
    },
    /// A master is told to end, and is started again at the end.
    Stop {
        /// Which.
        target: Target,
    },
    /// The machine loses power, and is started again at the end.
    PowerCut {
        /// Which.
        target: Target,
    },
    /// The process freezes.
    Pause {
        /// Whose.
        target: Target,
    },
    /// The clock's rate changes, for good.
    Drift {
        /// Whose.
        target: Target,
        /// Parts per million.
        ppm: i32,
    },
    /// The clock jumps ahead, at once.
    Jump {
        /// Whose.
        target: Target,
        /// By how many milliseconds.
        ahead_ms: u64,
    },
    /// The process is slow: each input takes time.
    SlowNode {
        /// Whose.
        target: Target,
        /// Microseconds for each input.
        each_us: u64,
    },
    /// The network splits in two.
    Split {
        /// Bit `i` says on which side node `i` is: the master, then servers, then clients.
        mask: u64,
        /// Only from the first side to the second.
        one_way: bool,
    },
    /// A node is cut off.
    Isolate {
        /// Which.
        target: Target,
    },
    /// Two nodes can't hear each other; everybody else hears both.
    Cut {
        /// One.
        target: Target,
        /// The other.
        other: Target,
        /// Only what the first says is not heard.
        one_way: bool,
    },
    /// Connections between two nodes break, at once.
    Reset {
        /// One.
        target: Target,
        /// The other.
        other: Target,
    },
    /// All links of a node are slow and lossy.
    BadLink {
        /// Whose.
        target: Target,
        /// Microseconds for each message.
        latency_us: u64,
        /// Lost packets, sent again later.
        loss_per_million: u32,
    },
    /// Frames to and from a node arrive with a bit flipped.
    Garble {
        /// Whose.
        target: Target,
        /// How many.
        per_million: u32,
    },
    /// What one node sends another over the connections that they have stands still; new connections pass.
    Stall {
        /// Who sends.
        target: Target,
        /// Who does not hear.
        other: Target,
    },
    /// As a stall; after a while the sender loses the connections, and may dial anew. At the end all that it had sent still
    /// arrives.
    Zombie {
        /// Who sends.
        target: Target,
        /// Who hears late.
        other: Target,
        /// When the sender gives up, in milliseconds.
        after_ms: u64,
    },
    /// How a chunk was opened is said to a server again, over a new connection without answers: of the cue's chunk, if the
    /// cue is the target, else of one of the latest chunks opened there.
    Replay {
        /// Who hears it.
        target: Target,
        /// How many chunks further back than the latest.
        back: usize,
        /// How many records are said again too.
        records: usize,
        /// How long that connection stands afterwards, in milliseconds.
        linger_ms: u64,
    },
    /// Somebody without rights tries to read and to open chunks, with what others showed there and with what was never given out.
    Intruder {
        /// Where.
        target: Target,
    },
    /// The master is asked again for changes that it was asked for, in their order; nobody waits for the answers.
    RepeatCall {
        /// How many changes further back than the latest the first of them is.
        back: usize,
        /// How many there are.
        #[serde(default = "one")]
        count: usize,
    },
    /// A client calls the replica bad that a server's scrubber is looking at, whatever is there.
    Complaint {
        /// Whose.
        target: Target,
    },
    /// Records to and from a node are said twice in a row.
    Repeats {
        /// Whose.
        target: Target,
        /// How many.
        per_million: u32,
    },
    /// Records to and from a node are left out, and those behind them come.
    Omits {
        /// Whose.
        target: Target,
        /// How many.
        per_million: u32,
    },
    /// The process dies, or its machine loses power, when one of its next disk operations is carried out and before it is
    /// told so; it is started again at the end.
    CrashPoint {
        /// Whose.
        target: Target,
        /// Which of the disk operations that end from now on: 1, 2, …
        operation: u64,
        /// Whether the power goes too.
        power: bool,
        /// Only those count that make a name: of a file, a directory, or by renaming.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        naming: bool,
    },
    /// Processes of many die at once, or lose power, and are started again at the end.
    Outage {
        /// Only the servers of this rack; `None`: everyone, the master and clients too.
        rack: Option<String>,
        /// Whether the power goes too.
        power: bool,
    },
    /// Bits of chunk files, sidecars and journals rot, at once.
    Flip {
        /// Whose.
        target: Target,
        /// How many.
        bits: u32,
        /// Only of the youngest chunk that is there, or of the ends of journals.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        youngest: bool,
        /// Only of journals.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        journals: bool,
    },
    /// An operator removes a chunk's file, or its sidecar, under the running server, at once.
    Remove {
        /// Whose.
        target: Target,
    },
    /// A sector of a chunk file, or of its sidecar, can't be read any more.
    BadSector {
        /// Whose.
        target: Target,
    },
    /// The process dies, a volume is emptied, the process is started again at the end.
    Wipe {
        /// Whose.
        target: Target,
        /// Which, modulo the volumes that there are.
        volume: u16,
        /// Whether its machine lost power: nobody hears that the process is over.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        power: bool,
    },
    /// A sector of a chunk file, sidecar or journal was written to the wrong place, at once.
    Misdirect {
        /// Whose.
        target: Target,
    },
    /// The master dies, a bit of its log rots, and it is started again: it must refuse to. At the end the log is restored from
    /// a copy.
    LogRot,
    /// The master dies, a bit of its newest checkpoint rots, and it is started again: the one before it and the log have everything.
    CheckpointRot,
    /// One of several masters dies, a bit of its log, a checkpoint or its vote rots, and it is started again at the end: the others have
    /// what it lacks then.
    MasterRot {
        /// Which.
        target: Target,
    },
    /// Masters come back on disks as these are now. At the end so many of them are started on copies that are made now; what was acknowledged
    /// since is on the disk of another one.
    OldDisks {
        /// How many.
        masters: usize,
        /// Whether half of the chunkservers go back, too, as if all were on one host.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        servers: bool,
        /// One is started so many milliseconds later than the others.
        late_ms: u64,
    },
    /// All masters are down, and an operator has the cluster go on with one of them, which has everything. The others are switched on at the
    /// end.
    GivenUp,
    /// All masters are down. The first one is started on a blank disk, with the settings with which it founded the cluster; the others are
    /// started at the end.
    BlankFounder,
    /// Somebody makes many small changes.
    Busy {
        /// How many.
        changes: usize,
    },
    /// A master can't sync what it takes from another one.
    StuckCopy {
        /// Which.
        target: Target,
    },
    /// The first sync of the name fails that a master gives to what it took from another one. At the end it is started again.
    UnnamedCopy {
        /// Which.
        target: Target,
    },
    /// A new server with blank volumes joins, for good.
    AddServer {
        /// Its rack.
        rack: String,
    },
    /// An operator says that files are to have another number of replicas, and to be on SSDs or anywhere.
    SetClass {
        /// Which ones: a file, or all in this directory; without the field all that there are.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        path: Option<String>,
        /// How many.
        replicas: u8,
        /// Whether they are to be on SSDs.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        hot: bool,
        /// Whether they are to be coded.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        cold: bool,
        /// At what age, if not at the cluster's.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        after_ms: Option<u64>,
        /// Takes back what was said of them instead.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        back: bool,
    },
    /// Somebody makes a snapshot of all that there is, and reads it: see [`crate::checker::snapshots`].
    Snapshot,
    /// A person has the master make snapshots of everything by itself: so many are kept.
    KeepSnapshots {
        /// Of hours.
        hourly: u8,
        /// Of days.
        daily: u8,
        /// Of weeks.
        weekly: u8,
    },
    /// The wall clocks of all masters are wrong.
    WrongTime {
        /// By so many hours.
        ahead_hours: i64,
    },
    /// A program locks files in turns with others: see [`crate::checker::locks`].
    Locks,
    /// Programs work through mounts on several hosts: see [`crate::hosts`].
    Hosts,
    /// An operator has a server emptied to take it away, and keeps it at the end.
    Drain {
        /// Which.
        target: Target,
    },
    /// Syncs hang.
    StuckSync {
        /// Whose.
        target: Target,
        /// Whether only those of directories do.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        names: bool,
    },
    /// What every other list of a directory shows is told late.
    StuckList {
        /// Whose.
        target: Target,
    },
    /// Disk operations fail.
    DiskErrors {
        /// Whose.
        target: Target,
        /// Reads.
        read_per_million: u32,
        /// Writes.
        write_per_million: u32,
        /// Syncs.
        sync_per_million: u32,
        /// Only where chunks are; journals and the rest of the disk are spared.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        chunks_only: bool,
    },
    /// The process dies and starts again, and can read nothing on the volume where the chunk of the cue lies.
    VolumeAway {
        /// Whose.
        target: Target,
    },
    /// No byte fits on the disks any more.
    FullDisk {
        /// Whose.
        target: Target,
    },
    /// Whole volumes can't be synced; each file by itself can.
    FailedVolumeSync {
        /// Whose.
        target: Target,
    },
    /// Disks crawl.
    SlowDisk {
        /// Whose.
        target: Target,
        /// How many times slower.
        factor: u32,
    },
}

fn one() -> usize {
    1
}

/// Everyone whom a fault names, as references of its own kind.
macro_rules! named {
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
            | Fault::BlankFounder
            | Fault::Busy { .. }
            | Fault::SetClass { .. }
            | Fault::Snapshot
            | Fault::Locks
            | Fault::Hosts
            | Fault::KeepSnapshots { .. }
            | Fault::WrongTime { .. }
            | Fault::AddServer { .. } => Vec::new(),
            Fault::Kill { target }
            | Fault::Stop { target }
            | Fault::PowerCut { target }
            | Fault::Pause { target }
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
            | Fault::Remove { target }
            | Fault::StuckSync { target, .. }
            | Fault::StuckList { target }
            | Fault::CrashPoint { target, .. } => vec![target],
        }
    };
}

impl Fault {
    /// Who is struck first of all. What strikes everybody has the master stand for them.
    pub fn target(&self) -> &Target {
        self.targets().first().copied().unwrap_or(&Target::Master)
    }

    /// Everyone who is named.
    pub fn targets(&self) -> Vec<&Target> {
        named!(self)
    }

    /// The same, to be changed.
    pub fn targets_mut(&mut self) -> Vec<&mut Target> {
        named!(self)
    }

    /// Whether a server may lose bytes that count towards a quorum. `relaxed`: page caches count.
    pub fn loses_data(&self, relaxed: bool) -> bool {
        match self {
            Fault::Flip { .. }
            | Fault::BadSector { .. }
            | Fault::Misdirect { .. }
            | Fault::Remove { .. }
            | Fault::MasterRot { .. }
            | Fault::Wipe { .. } => true,
            Fault::PowerCut { target } | Fault::CrashPoint { target, power: true, .. } => {
                relaxed && !target.is_master()
            }
            Fault::FailedVolumeSync { .. } => relaxed,
            // What can't be read now is still there.
            Fault::DiskErrors { write_per_million: 0, sync_per_million: 0, .. } => false,
            Fault::DiskErrors { target, .. } => relaxed && !target.is_master(),
            _ => false,
        }
    }

    /// Whether it may harm bytes at rest so that only reading them tells.
    pub fn rots(&self) -> bool {
        matches!(
            self,
            Fault::Flip { .. } | Fault::BadSector { .. } | Fault::Misdirect { .. } | Fault::DiskErrors { .. }
        )
    }

    /// Whether masters find disks of other days: another one has everything, and must not lose anything.
    pub fn replaces_disks(&self) -> bool {
        matches!(self, Fault::OldDisks { .. } | Fault::GivenUp | Fault::BlankFounder)
    }

    /// Whether two histories may be acknowledged, one after the other: nobody who is there remembers the first.
    pub fn parts_histories(&self) -> bool {
        matches!(self, Fault::OldDisks { servers: true, .. })
    }
}
