//! The levels of the operation log: which records it may have, and by which rules they are applied.
//!
//! A log says of which level it is ([`Change::Raise`](super::command::Change::Raise)). An older release refuses a level that it does not know. A
//! newer one goes on as the log says, and raises the level once all masters know how: what a record meant when it was written, it means for good.
//!
//! A new record or rule belongs to [`LATEST`], as long as no release has that level. Then it needs a new one: masters of that release would halt
//! at what they don't know. Commit 4d27eeb counts as a release, and has level 5.

/// What every log begins with. The outcomes of 4,096 clients are remembered.
pub const FIRST: u32 = 1;

/// The outcomes of as many clients are remembered as [`Change::Raise`](super::command::Change::Raise) says.
pub const CLIENTS: u32 = 2;

/// The log's segments say which records were decided, and masters tell each other where they stand. Many files are deleted by one record. Who
/// names a file by its number needs an open way to it, a member who is invited again has its new groups at once, and accepted backups that
/// draw nothing go on by the time.
pub const GROUPS: u32 = 3;

/// Files are changed, and have parts of chunks.
pub const PACKS: u32 = 4;

/// Names change as mounts have them change: there are links, special files, files with several names, extended attributes and locks. There are
/// storage classes and snapshots, too. An accepted backup draws the numbers with which it goes on. An owner may change a file whatever its mode.
pub const MOUNTS: u32 = 5;

/// Parts of a file that follow each other there and in their chunk are one, and a changed file can have more of them. Who changes names or attributes
/// of a file to which somebody appends is told that its length has to be asked for. Snapshots are restored and renamed, know their period, and keep
/// the class that their chunks had; files remember how they were stored. Paths may begin with a directory's number, writes bring their time, tokens have
/// windows, cold data is coded, and mounts have directories on loan.
pub const JOINED: u32 = 6;

/// The holder of a revoked delegation may replay its queued changes.
/// Hard links are protected as on Linux. A file with several names gets the most demanding of their storage classes, including the default class.
/// A user who moves another user's file or directory cannot lower its class. File ids of deleted snapshots are not reused.
/// A log can skip the chunk ids of a history that was accepted by mistake. Masters report their clock with an accepted history, and understand
/// the probes of chunkservers.
pub const SAFETY: u32 = 7;

/// The level of this release.
pub const LATEST: u32 = SAFETY;

/// The level that brought the record with this op code, if there is one.
pub const fn of(op: u8) -> Option<u32> {
    super::command::Change::level_of(op)
}
