//! The catalog: all that is logged, from names, files and chunks to snapshots, locks and members. Changed only by applying log commands, so that every
//! master that applies the same log has the same catalog. Design: `docs/internals/catalog.md`.

mod apply;
mod changes;
mod classes;
pub(super) mod dedup;
mod digest;
mod drain;
mod files;
mod history;
mod id_leap;
mod image;
mod loans;
mod locks;
mod masters;
mod members;
mod mounts;
mod names;
mod read;
mod servers;
mod snapshots;
mod xattrs;

pub(super) use classes::packing::{Requirement, SharedDemand};
pub(super) use classes::{Wish, if_held};
pub use files::chunks::{Chunk, ChunkState, OpenChunk, Owner};
pub(super) use files::groups::parity_of;
pub use files::groups::{Group, GroupBytes, GroupRole};
pub use files::uploads::{Upload, resolve_options};
pub use loans::{HolderStatus, not_lent, on_loan};
pub use masters::Seat;
pub use members::{Account, MAX_INVITATIONS, MAX_MEMBERS, MAX_VALID_MS};
pub(super) use names::permission::{ROOT_USER, as_root};
pub use servers::Place;
pub(super) use snapshots::{Diff, Finder, Holders, Survey, Uses};

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use self::classes::Classes;
use self::dedup::Dedup;
use self::digest::Digest;
use self::files::chunks::ChunkTable;
use self::files::packs::Packs;
use self::files::tails::Tails;
use self::files::uploads::Uploads;
use self::history::History;
use self::loans::{Loans, Revoked};
use self::locks::Locks;
use self::masters::Masters;
use self::members::Members;
use self::names::namespace::Namespace;
use self::names::trash::Trash;
use self::servers::Places;
use self::snapshots::Snapshots;
use crate::error::MasterError;
use crate::id::{ChunkId, ClientId, ClusterId, FileId, RequestId, ServerId, UploadId};
use crate::message::{LogPosition, MasterReply, SealedChunk};
use crate::time::UnixMs;

/// What applying a command brought.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Applied {
    /// The answer to whoever asked for it. A refused command changed nothing.
    pub reply: Result<MasterReply, MasterError>,
    /// What the volatile side has to know.
    pub events: Vec<Event>,
}

/// A change that concerns the master's volatile state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A chunk was allotted and is open.
    ChunkGranted(ChunkId),
    /// A chunk's length was settled.
    ChunkSealed(SealedChunk),
    /// Chunks are no longer in the table: their replicas are orphans.
    ChunksRemoved {
        /// They.
        chunks: Vec<ChunkId>,
        /// Their space is wanted at once.
        at_once: bool,
    },
    /// An upload began.
    UploadBegun(UploadId),
    /// An upload was completed, aborted or expired.
    UploadGone(UploadId),
    /// A pack began.
    PackBegun(FileId),
    /// A pack ended.
    PackGone(FileId),
    /// A change was turned away, since these holders have directories on loan.
    LoansWanted(BTreeSet<FileId>),
    /// A file or directory has another storage class.
    ClassSet(FileId),
    /// The mode, owner or group of a file with an open tail has changed, or that of a directory that may be above such a file.
    PermissionsChanged(FileId),
    /// Chunks are to be kept in another way.
    GoalsSet(Vec<ChunkId>),
    /// A group is no more.
    GroupEnded(ChunkId),
    /// A server is to go, or to stay after all.
    Drain(ServerId, bool),
    /// A member is one no more; of root, all its keys but the newest are void.
    Revoked(String),
}

/// How much there is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Counts {
    /// Files, the trash not counted.
    pub files: u64,
    /// Directories, root and trash not counted.
    pub directories: u64,
    /// Entries of the trash.
    pub trash: u64,
    /// Chunks in the table.
    pub chunks: u64,
    /// Open ones among them.
    pub open_chunks: u64,
    /// Sealed ones that are to be in memory alone.
    pub scratch_chunks: u64,
    /// Uploads under way.
    pub uploads: u64,
}

/// Bytes on disks, all replicas counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Space {
    /// Of files, the trash not counted.
    pub files: u64,
    /// Of the trash.
    pub trash: u64,
    /// Of sealed chunks of uploads under way.
    pub uploads: u64,
    /// How much of that counts more than once although it is on disks once.
    pub shared: u64,
    /// Of chunks that files have parts of, what none has any more.
    pub dead: u64,
    /// Of chunks that no file has any more, and that snapshots may need.
    pub snapshots: u64,
}

/// By which rules records are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Rules {
    /// One of [`levels`](super::levels).
    pub level: u32,
    /// Of how many clients the outcomes of requests are remembered.
    pub clients: u32,
}

impl Default for Rules {
    fn default() -> Rules {
        Rules { level: 1, clients: 4_096 }
    }
}

/// The replicated state of the master. The default one is empty: what a new log starts from.
#[derive(Clone, Debug, Default, Hash)]
pub struct Catalog {
    cluster: ClusterId,
    epoch: u32,
    applied: u64,
    /// The latest time of a command.
    latest: UnixMs,
    rules: Rules,
    /// Of the leader that decided on the last record.
    term: u64,
    namespace: Namespace,
    chunks: ChunkTable,
    uploads: Uploads,
    trash: Trash,
    tails: Tails,
    dedup: Dedup,
    /// Servers that are to go.
    draining: BTreeSet<ServerId>,
    history: History,
    places: Places,
    masters: Masters,
    members: Members,
    packs: Packs,
    locks: Locks,
    loans: Loans,
    revoked: Revoked,
    /// See [`Change::Windows`](super::command::Change::Windows).
    windows: bool,
    classes: Classes,
    snapshots: Snapshots,
    /// Chunkservers have nothing but memory.
    memory_only: bool,
    /// See [`Catalog::is_newly_accepted`]. A checkpoint does not have it.
    newly_accepted: bool,
    /// See [`Catalog::lineage`]. A checkpoint does not store it: the time of the checkpoint's last record stands in for it.
    last_client_change: UnixMs,
}

impl Catalog {
    /// The outcome of a request that was applied already. A request too old to be remembered is `Unavailable`: its
    /// fate is not known. A grant comes without addresses.
    pub fn outcome_of(
        &self,
        client: ClientId,
        request: RequestId,
    ) -> Option<Result<MasterReply, MasterError>> {
        self.dedup.outcome_of(client, request)
    }

    /// The table of outcomes.
    pub(super) fn outcomes(&self) -> &Dedup {
        &self.dedup
    }

    /// The cluster, as formatted.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Starts of masters so far.
    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// Where the log is; `None` before the first start of a master.
    pub fn position(&self) -> Option<LogPosition> {
        self.history.position(self.applied)
    }

    /// Whether this log has come by a position, or goes on in place of one that has.
    pub fn has_come_by(&self, position: LogPosition) -> bool {
        self.history.contains(position, self.applied)
    }

    /// What the wall clock showed when the last command was proposed.
    pub fn latest(&self) -> UnixMs {
        self.latest
    }

    /// By which rules the next record is applied.
    pub fn rules(&self) -> Rules {
        self.rules
    }

    /// The term of the leader that decided on the last record; 0 where nobody was ever elected.
    pub(in crate::master) fn term(&self) -> u64 {
        self.term
    }

    /// Commands applied so far.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// How much there is.
    pub fn counts(&self) -> Counts {
        let total = self.namespace.totals();
        Counts {
            files: total.files,
            directories: total.directories,
            trash: self.trash.len(),
            chunks: self.chunks.len(),
            open_chunks: self.chunks.open().len() as u64,
            scratch_chunks: self.chunks.scratch,
            uploads: self.uploads.len(),
        }
    }

    /// What files, the trash and uploads take on disks, all replicas counted.
    pub fn space(&self) -> Space {
        let (files, trash, uploads) =
            (self.namespace.totals().bytes, self.trash.bytes(), self.chunks.upload_bytes());
        let dead = self.chunks.dead_bytes.saturating_sub(self.chunks.kept.in_parts);
        Space {
            files,
            trash,
            uploads,
            shared: self.chunks.shared_bytes(),
            dead,
            snapshots: self.kept_bytes(),
        }
    }

    /// A hash of the whole state: equal catalogs have equal digests.
    pub fn digest(&self) -> u64 {
        let mut hasher = Digest::default();
        (self.cluster, self.epoch, self.applied, self.rules).hash(&mut hasher);
        (&self.namespace, &self.chunks, &self.uploads, &self.trash, &self.dedup).hash(&mut hasher);
        (&self.draining, &self.history, &self.places, &self.tails, &self.masters).hash(&mut hasher);
        (&self.members, &self.packs).hash(&mut hasher);
        if !self.locks.is_empty() {
            self.locks.hash(&mut hasher);
        }
        if !self.loans.is_empty() {
            self.loans.hash(&mut hasher);
        }
        if !self.revoked.is_empty() {
            self.revoked.hash(&mut hasher);
        }
        if self.classes.is_used() || !self.classes.floors.is_empty() {
            self.classes.hash(&mut hasher);
        }
        if !self.snapshots.is_empty() {
            self.snapshots.hash(&mut hasher);
        }
        if self.memory_only || self.windows {
            (self.memory_only, self.windows).hash(&mut hasher);
        }
        hasher.finish()
    }
}

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;
