//! The catalog: the master's logged state, from the namespace, files and chunks to snapshots, locks and
//! principals. It changes only by applying log commands, so all masters that apply the same log have
//! identical catalogs. Design: `docs/internals/catalog.md`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod acls;
mod apply;
mod changes;
mod classes;
pub mod command;
mod creation;
pub mod dedup;
mod delegations;
mod derived;
mod digest;
mod drain;
mod exchange;
mod feeds;
mod files;
mod garbage;
mod history;
mod holds;
mod id_skip;
mod image;
mod invariants;
mod lifecycles;
mod locks;
mod masters;
mod mounts;
mod names;
mod posix_rules;
mod principals;
mod promises;
mod queries;
mod quotas;
mod read;
mod read_plan;
mod reclaim;
mod record;
mod restores;
mod servers;
mod shared_map;
mod shared_queue;
mod snapshots;
mod standbys;
mod subtree_walk;
mod times;
pub mod tree;
mod unnamed;
mod usage;
mod versions;
mod xattrs;

pub use classes::packing::{Requirement, SharedDemand};
pub use classes::target_if_in_snapshot;
pub use classes::targets::ChunkTarget;
pub use classes::targets::ClassCheck;
pub use delegations::{HolderStatus, not_delegated, recall_pending};
pub use files::chunks::{Chunk, ChunkState, OpenChunk, Owner};
pub use files::stripes::parity_of;
pub use files::stripes::{ShardRole, Stripe, StripeBytes};
pub use files::uploads::{Upload, resolve_options};
pub use garbage::EarlyDeletions;
pub use masters::MasterEntry;
pub use names::permission::{ROOT_USER, as_root};
pub use principals::{Account, JoinArgs, MAX_INVITATIONS, MAX_PRINCIPALS, MAX_VALID_MS};
pub use read_plan::ReadRange;
pub use servers::ServerLocation;
pub use snapshots::{Diff, Finder, GcPass, GcResults, Holders, Restorable, RestorableScan, Uses};
pub use standbys::{MAX_DOWNTIME_MS, UNKNOWN_LAG_MS};
pub use versions::VersionRange;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use self::classes::Classes;
use self::dedup::Dedup;
use self::delegations::{Delegations, Revoked};
use self::digest::Digest;
use self::files::chunks::ChunkTable;
use self::files::packs::Packs;
use self::files::tails::Tails;
use self::files::uploads::Uploads;
use self::history::History;
use self::locks::Locks;
use self::masters::Masters;
use self::names::namespace::Namespace;
use self::names::trash::Trash;
use self::principals::Principals;
use self::servers::ServerLocations;
use self::snapshots::Snapshots;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ClientId, ClusterId, FileId, RequestId, ServerId, UploadId};
use cairn_core_types::message::{LogPosition, MasterReply, SealedChunk};
use cairn_core_types::time::UnixMs;

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Applied {
    /// The response for the caller. A rejected command has changed nothing.
    pub reply: Result<MasterReply, MasterError>,
    /// The changes that the master's volatile state must follow.
    pub events: Vec<Event>,
}

/// A change that concerns the master's volatile state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A chunk was allocated and is open.
    ChunkGranted(ChunkId),
    /// A chunk was sealed.
    ChunkSealed(SealedChunk),
    /// Chunks are no longer in the table: their replicas are orphans.
    ChunksRemoved {
        /// The removed chunks.
        chunks: Vec<ChunkId>,
        /// Their space is needed immediately, so the replicas skip the quarantine.
        at_once: bool,
    },
    /// An upload began.
    UploadBegun(UploadId),
    /// An upload was completed, aborted or expired.
    UploadGone(UploadId),
    PackBegun(FileId),
    PackGone(FileId),
    /// A change was rejected because it conflicts with the delegations of these holders.
    RecallNeeded(BTreeSet<FileId>),
    /// The storage class of a file or directory has changed.
    ClassSet(FileId),
    /// The mode, owner or group of a file with an open tail has changed, or that of a directory that may be
    /// above such a file. Or the file's exclusive writer was fenced.
    PermissionsChanged(FileId),
    /// The class or replication target of these chunks has changed.
    TargetsChanged(Vec<ChunkId>),
    StripeEnded(ChunkId),
    /// A server's drain has started (`true`) or was cancelled (`false`).
    Drain(ServerId, bool),
    /// A principal was revoked. For root, all keys except the newest were revoked.
    Revoked(String),
}

/// The number of objects of each kind in the catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Counts {
    /// Files, excluding the trash.
    pub files: u64,
    /// Directories, excluding the root and the trash.
    pub directories: u64,
    /// Entries in the trash.
    pub trash: u64,
    /// Chunks in the table.
    pub chunks: u64,
    pub open_chunks: u64,
    /// Sealed chunks of class `scratch`.
    pub scratch_chunks: u64,
    /// Uploads in progress.
    pub uploads: u64,
}

/// Disk usage in bytes, counting all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Space {
    /// Used by files, excluding the trash. A file with hard links counts here until its last name is freed.
    pub files: u64,
    /// Used by the trash.
    pub trash: u64,
    /// Used by the sealed chunks of uploads in progress.
    pub uploads: u64,
    /// Counted more than once above, but stored only once.
    pub shared: u64,
    /// Unreferenced bytes in partially referenced chunks, and extents that are retained for backups.
    pub dead: u64,
    /// Used by snapshot-only chunks.
    pub snapshots: u64,
}

/// The logged settings that determine how records are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Rules {
    /// The feature level, one of [`levels`](cairn_core_types::levels).
    pub level: u32,
    /// The number of clients in the deduplication table.
    pub clients: u32,
}

impl Default for Rules {
    fn default() -> Rules {
        Rules { level: 1, clients: 4_096 }
    }
}

/// The replicated state of the master. A new log starts from the empty default.
#[derive(Clone, Debug, Default, Hash)]
pub struct Catalog {
    cluster: ClusterId,
    epoch: u32,
    applied: u64,
    /// The timestamp of the last applied command.
    latest: UnixMs,
    rules: Rules,
    /// The term of the leader that proposed the last record.
    term: u64,
    namespace: Namespace,
    chunks: ChunkTable,
    uploads: Uploads,
    trash: Trash,
    restrictions: names::restrictions::Restrictions,
    tails: Tails,
    dedup: Dedup,
    /// Servers that are being drained.
    draining: BTreeSet<ServerId>,
    history: History,
    unconfirmed: files::strays::UnconfirmedReleases,
    early_deletions: EarlyDeletions,
    places: ServerLocations,
    masters: Masters,
    principals: Principals,
    packs: Packs,
    locks: Locks,
    holds: holds::Holds,
    leases: files::streams::Leases,
    delegations: Delegations,
    revoked: Revoked,
    allowances: delegations::Allowances,
    quotas: quotas::Quotas,
    /// See [`Change::EnableRangeTokens`](crate::command::Change::Windows).
    range_tokens: bool,
    classes: Classes,
    snapshots: Snapshots,
    feeds: feeds::Feeds,
    standbys: standbys::Standbys,
    origins: standbys::Origins,
    lifecycles: lifecycles::Lifecycles,
    restore: restores::LargeRestore,
    buckets: versions::Buckets,
    /// All chunkservers store data only in memory.
    memory_only: bool,
    /// See [`Catalog::is_newly_accepted`]. A checkpoint does not store it.
    newly_accepted: bool,
    /// See [`Catalog::lineage`]. A checkpoint does not store it: the time of the checkpoint's last record
    /// stands in for it.
    last_client_change: UnixMs,
}

impl Catalog {
    /// Returns the outcome of a request that was already applied. A request that is too old for the table
    /// yields `Unavailable`, because its outcome is unknown. A grant is returned without addresses.
    pub fn outcome_of(
        &self,
        client: ClientId,
        request: RequestId,
    ) -> Option<Result<MasterReply, MasterError>> {
        self.dedup.outcome_of(client, request)
    }

    /// Returns the deduplication table.
    pub fn outcomes(&self) -> &Dedup {
        &self.dedup
    }

    /// Returns the cluster id that the log was formatted with.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the epoch, which increases with each start of a master.
    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// Returns the current log position, or `None` before the first start of a master.
    pub fn position(&self) -> Option<LogPosition> {
        self.history.position(self.applied)
    }

    /// Whether this log has passed `position`, or supersedes a log that has.
    pub fn has_passed(&self, position: LogPosition) -> bool {
        self.history.contains(position, self.applied)
    }

    /// Returns the wall-clock time at which the last command was proposed.
    pub fn latest(&self) -> UnixMs {
        self.latest
    }

    /// Returns the settings under which the next record will be applied.
    pub fn rules(&self) -> Rules {
        self.rules
    }

    /// Returns the term of the leader that proposed the last record, or 0 if there was never an election.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Returns the number of commands applied.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the number of objects of each kind.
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

    /// Returns the disk usage by category, counting all replicas.
    pub fn space(&self) -> Space {
        let files = self.namespace.totals().bytes.wrapping_add(*self.namespace.linked_bytes);
        let trash = self.trash.bytes() - self.retained_bytes();
        let uploads = self.chunks.upload_bytes();
        let dead = self.chunks.dead_bytes.saturating_sub(self.chunks.snapshot_only.dead_bytes)
            + self.retained_bytes();
        Space {
            files,
            trash,
            uploads,
            shared: self.chunks.shared_bytes(),
            dead,
            snapshots: self.snapshot_only_bytes(),
        }
    }

    /// A hash of the whole state: equal catalogs have equal digests.
    pub fn digest(&self) -> u64 {
        let mut hasher = Digest::default();
        (self.cluster, self.epoch, self.applied, self.rules).hash(&mut hasher);
        (&self.namespace, &self.chunks, &self.uploads, &self.trash, &self.dedup).hash(&mut hasher);
        (&self.draining, &self.history, &self.places, &self.tails, &self.masters).hash(&mut hasher);
        (&self.principals, &self.packs).hash(&mut hasher);
        if !self.locks.is_empty() {
            self.locks.hash(&mut hasher);
        }
        if !self.holds.is_empty() {
            self.holds.hash(&mut hasher);
        }
        if !self.delegations.is_empty() {
            self.delegations.hash(&mut hasher);
        }
        if !self.quotas.is_empty() || !self.allowances.is_empty() {
            (&self.quotas, &self.allowances).hash(&mut hasher);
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
        if self.memory_only || self.range_tokens {
            (self.memory_only, self.range_tokens).hash(&mut hasher);
        }
        if self.rules.level >= cairn_core_types::levels::DURABILITY {
            (&self.unconfirmed, self.early_deletions).hash(&mut hasher);
        }
        if !self.feeds.is_empty() || !self.standbys.is_empty() {
            (&self.feeds, &self.standbys).hash(&mut hasher);
        }
        if !self.origins.is_empty() {
            self.origins.hash(&mut hasher);
        }
        if !self.leases.is_empty() {
            self.leases.hash(&mut hasher);
        }
        if !self.lifecycles.is_empty() {
            self.lifecycles.hash(&mut hasher);
        }
        if self.is_restoring() {
            self.restore.hash(&mut hasher);
        }
        if self.buckets.is_used() {
            self.buckets.hash(&mut hasher);
        }
        if !self.restrictions.is_empty() {
            self.restrictions.hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns a number that no other record yields, in this cluster or another, even after a backup was
    /// restored.
    fn unique_to_record(&self, at: UnixMs) -> u64 {
        let mut hasher = Digest::default();
        (self.cluster, self.epoch, self.applied, at).hash(&mut hasher);
        hasher.finish()
    }
}

#[cfg(test)]
mod tests;
