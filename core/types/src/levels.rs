//! Feature levels of the operation log: which records it may contain, and the rules by which they are
//! applied.
//!
//! A log records its level (`Change::Raise`). An older release rejects a
//! level that it does not know. A newer release follows the log's level, and raises it once all masters
//! support the new one. A record always keeps the meaning that it had when it was written.
//!
//! A new record or rule belongs to [`LATEST`] as long as no release has that level. Otherwise it needs a new
//! level, because masters of that release would halt on it.

/// The initial level of every log. Request outcomes are remembered for 4,096 clients.
pub const FIRST: u32 = 1;

/// `Change::Raise` sets the number of clients whose request outcomes are
/// remembered.
pub const CLIENTS: u32 = 2;

/// Log segments record the commit index, and masters exchange their status. One record can delete many files.
/// Access to a file by id requires an accessible path to it. A principal that is invited again gets its new
/// groups at once. Accepted backups without a random draw derive their next ids from the time.
pub const GROUPS: u32 = 3;

/// Files can be overwritten, and their extents can cover parts of chunks.
pub const PACKS: u32 = 4;

/// Adds the namespace operations of mounts: symbolic links, special files, hard links, extended attributes
/// and locks. Also adds storage classes and snapshots. An accepted backup draws its next ids at random. An
/// owner may change a file regardless of its mode.
pub const MOUNTS: u32 = 5;

/// Extents that are adjacent in both the file and the chunk are merged, and an overwritten file can have more
/// extents. A response to a name or attribute change of a file with an open tail says that its length must be
/// queried. Snapshots can be restored and renamed, know their period, and retain the class of their chunks.
/// Files remember how they were stored. Paths may start with a directory id, writes carry their time, and
/// tokens have byte ranges. Adds erasure coding and directory delegations.
pub const JOINED: u32 = 6;

/// The holder of a revoked delegation may replay its queued changes.
/// Hard links are protected as on Linux. A file with several names gets the most demanding of their storage classes, including the default class.
/// A user who moves another user's file or directory cannot lower its class. File ids of deleted snapshots are not reused.
/// A log can skip the chunk ids of a history that was accepted by mistake. Masters report their clock with an accepted history, and understand
/// the probes of chunkservers. An accepted backup disowns the unused chunks of packs, and snapshots do not retain its incomplete chunks.
/// Nodes hold their original replica count, and a snapshot restore keeps floors. Compaction keeps the redundancy of deleted files.
/// A class reaches open tails, completed uploads, and files that replace a hard link.
pub const SAFETY: u32 = 7;

/// Edits that a mount has already accepted into its buffer may exceed a quota by a bounded amount.
/// An accepted backup disowns the incomplete chunks that a master released before chunkservers confirmed its log.
/// The retries of a client that was evicted from the deduplication table are rejected.
/// The open chunk of a pack records how far edits refer to it.
/// Writes and changes of owner clear set-ID bits. Device nodes, moves of directories and extended attributes need the permissions that Linux requires.
/// A restore from the trash or from a snapshot sets the change time of what it restores.
/// A file that overwrites another one can keep its attributes.
pub const DURABILITY: u32 = 8;

/// The level of this release.
pub const LATEST: u32 = DURABILITY;
