//! Every change, with its op code and its fields in the order of its record.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::{ChunkGoal, Command, CommandError, ReplicaDrop, Role};
use crate::access;
use crate::codec;
use crate::id::{
    Address, ChunkId, ChunkVersion, ClientId, ClusterId, Durability, ExclusiveWriter, FileId, RequestId,
    ServerId, TrashId, UploadId,
};
use crate::log::MAX_RECORD;
use crate::master::levels;
use crate::message::{
    Edit, FileKind, FileToDelete, Identity, Keeping, Lock, Member, Period, Replaces, Schedule, Step,
    StorageOptions, WriterMark,
};
use crate::time::UnixMs;

macro_rules! changes {
    ($($(#[$doc:meta])* $op:literal = $name:ident {
        $($(#[$field_doc:meta])* $field:ident: $type:ty,)*
    })*) => {
        /// A change of the catalog, with all that its outcome depends on besides the catalog itself.
        #[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
        pub enum Change {
            $($(#[$doc])* $name { $($(#[$field_doc])* $field: $type,)* },)*
        }

        impl Change {
            /// The op code of its record.
            pub fn op(&self) -> u8 {
                match self {
                    $(Change::$name { .. } => $op,)*
                }
            }
        }

        // Compile-time check that every op code has a feature level.
        const _: () = { $(assert!(levels::of($op).is_some());)* };

        impl Command {
            /// Every op code in use.
            pub const OPS: &'static [u8] = &[$($op),*];

            /// The names of the [`Change`] variants, in the same order.
            pub const NAMES: &'static [&'static str] = &[$(stringify!($name)),*];

            /// Encodes the command as a log record: op code and payload.
            pub fn encode(&self) -> (u8, Vec<u8>) {
                match &self.change {
                    $(Change::$name { $($field),* } => {
                        ($op, codec::encode(&(&self.origin, self.at, ($($field,)*))))
                    })*
                }
            }

            /// Decodes a log record.
            pub fn decode(op: u8, payload: &[u8]) -> Result<Command, CommandError> {
                match op {
                    $($op => {
                        type Fields = (Option<(ClientId, RequestId)>, UnixMs, ($($type,)*));
                        let (origin, at, ($($field,)*)) = codec::decode::<Fields, MAX_RECORD>(payload)
                            .map_err(|error| CommandError::Malformed { op, error })?;
                        Ok(Command { origin, at, change: Change::$name { $($field),* } })
                    })*
                    _ => Err(CommandError::UnknownOp(op)),
                }
            }
        }
    };
}

changes! {
    /// The first record of a new log.
    1 = Format {
        cluster: ClusterId,
    }
    /// A master starts: begins a new epoch, under which it numbers its sessions.
    2 = Start {}
    /// See [`crate::message::MasterRequest::Mkdir`].
    3 = Mkdir {
        identity: Identity,
        path: String,
        /// Also make missing parents, and succeed if it exists.
        parents: bool,
        /// Permission bits.
        mode: u16,
    }
    /// See [`crate::message::MasterRequest::Chmod`].
    4 = Chmod {
        identity: Identity,
        path: String,
        mode: u16,
    }
    /// See [`crate::message::MasterRequest::Chown`].
    5 = Chown {
        identity: Identity,
        path: String,
        owner: Option<String>,
        group: Option<String>,
    }
    /// See [`crate::message::MasterRequest::Rename`].
    6 = Rename {
        identity: Identity,
        from: String,
        to: String,
        /// Replace an existing file, which goes to the trash.
        replace: bool,
        /// How long the replaced file stays in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::Delete`].
    7 = Delete {
        identity: Identity,
        path: String,
        /// Also delete directories that are not empty.
        recursive: bool,
        /// How long the deleted entry stays in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::Restore`].
    8 = Restore {
        identity: Identity,
        /// The trash entry; `None` for the one most recently deleted from `path`.
        entry: Option<TrashId>,
        /// The original path, when `entry` is `None`.
        path: String,
        /// The destination; `None` for the original path.
        to: Option<String>,
    }
    /// See [`crate::message::MasterRequest::BeginUpload`].
    9 = BeginUpload {
        identity: Identity,
        /// The path under which the file will be published.
        path: String,
        /// Replace an existing file at completion.
        replace: bool,
        /// Permission bits.
        mode: u16,
        /// Storage options, with defaults resolved.
        options: StorageOptions,
    }
    /// Allocates the upload's next chunk, open at version 1 (chunk protocol, rule 1). If the ordinal already
    /// has a chunk, changes nothing and returns that chunk (rule 17).
    10 = GrantChunk {
        upload: UploadId,
        /// The chunk's position in the file.
        ordinal: u32,
        /// Its replicas in pipeline order.
        members: Vec<Member>,
        /// The replication target (N).
        replication: u8,
        /// Replicas that must be READY before a commit (W).
        quorum: u8,
        /// The durability that READY guarantees.
        durability: Durability,
        /// Its capacity in bytes.
        capacity: u64,
    }
    /// Fixes a chunk's final length, provided that it is open at exactly `version` (chunk protocol, rule 8).
    11 = SealChunk {
        chunk: ChunkId,
        /// The version under which it is open.
        version: ChunkVersion,
        /// Its length in bytes.
        length: u64,
        /// CRC32 of its content.
        crc: u32,
    }
    /// See [`crate::message::MasterRequest::CompleteUpload`].
    12 = CompleteUpload {
        identity: Identity,
        upload: UploadId,
        /// The file's length in bytes.
        length: u64,
        /// How long a replaced file stays in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::AbortUpload`].
    13 = AbortUpload {
        identity: Identity,
        upload: UploadId,
    }
    /// Abandons an upload whose client has stopped renewing it. Its chunks will be dropped (chunk protocol,
    /// rule 19).
    14 = ExpireUpload {
        upload: UploadId,
    }
    /// One step of freeing an expired entry of the trash; repeated until the entry is gone.
    15 = ReclaimTrash {
        entry: TrashId,
        /// Maximum number of files, directories and extents to free.
        budget: u32,
    }
    /// Records why replicas are about to be dropped. The catalog does not change (chunk protocol, rule 14).
    16 = DropReplicas {
        /// At most [`MAX_DROPS`](super::MAX_DROPS).
        drops: Vec<ReplicaDrop>,
    }
    /// See [`crate::message::MasterRequest::Drain`].
    17 = Drain {
        identity: Identity,
        server: ServerId,
        /// Whether to start or cancel draining.
        draining: bool,
    }
    /// The form of [`Change::Accept`] in logs of earlier releases.
    18 = Adopt {}
    /// See [`crate::message::MasterRequest::SetModified`].
    19 = SetModified {
        identity: Identity,
        path: String,
        modified: UnixMs,
    }
    /// See [`crate::message::MasterRequest::PurgeTrash`].
    20 = PurgeTrash {
        identity: Identity,
        /// At most [`MAX_PURGED`](super::MAX_PURGED).
        entries: Vec<TrashId>,
    }
    /// Records that the wall clock was stepped or that no master ran for a while, so that the jump does not
    /// affect expiry in the trash.
    21 = StepClock {
        /// Whether the clock jumped forward.
        forward: bool,
        /// The size of the jump.
        by_ms: u64,
    }
    /// Records only the time. At startup, the master uses it to compute how long no master was running.
    22 = Tell {}
    /// Records a chunkserver's address and rack, so that a starting master knows which servers to expect.
    23 = SetServer {
        server: ServerId,
        address: Address,
        rack: String,
    }
    /// Records that a chunkserver was removed from the cluster.
    24 = ForgetServer {
        server: ServerId,
    }
    /// See [`crate::message::MasterRequest::Concat`].
    25 = Concat {
        identity: Identity,
        /// At most [`MAX_SOURCES`](super::MAX_SOURCES).
        sources: Vec<String>,
        /// The new file.
        to: String,
        /// Replace an existing file, which goes to the trash.
        replace: bool,
        /// Permission bits.
        mode: u16,
        /// How long the replaced file stays in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::CreateFile`].
    26 = CreateFile {
        identity: Identity,
        path: String,
        /// Permission bits.
        mode: u16,
        /// Storage options, with defaults resolved.
        options: StorageOptions,
    }
    /// Allocates a file's tail, open at version 1 (chunk protocol, rule 1). A file that already has a tail
    /// keeps it (rule 17).
    27 = GrantTail {
        identity: Identity,
        file: FileId,
        /// The exclusive writer's number, or 0 for a shared writer.
        term: ExclusiveWriter,
        /// The replicas in pipeline order. All other parameters come from the file's storage options.
        members: Vec<Member>,
    }
    /// Fixes the final length of a file's tail and appends it to the file's extents, provided that it is open
    /// at exactly `version` (chunk protocol, rules 8 and 12).
    28 = SealTail {
        chunk: ChunkId,
        /// The version under which it is open.
        version: ChunkVersion,
        /// Its length in bytes.
        length: u64,
        /// CRC32 of its content.
        crc: u32,
        /// Sequence numbers of the most recent writers, at most [`MAX_MARKS`](super::MAX_MARKS).
        marks: Vec<WriterMark>,
        /// When it was last written to.
        modified: UnixMs,
    }
    /// See [`crate::message::MasterRequest::TakeTail`].
    29 = TakeTail {
        identity: Identity,
        file: FileId,
    }
    /// See [`crate::message::MasterRequest::ReleaseTail`].
    30 = ReleaseTail {
        identity: Identity,
        file: FileId,
        /// The number of the writer that releases it.
        term: ExclusiveWriter,
    }
    /// Sets the feature level under which later records are applied. Earlier records keep their meaning.
    31 = Raise {
        /// One of [`levels`]. Never less than before.
        level: u32,
        /// The number of clients whose request outcomes are remembered.
        clients: u32,
    }
    /// The first record of a leader's term. It changes no metadata.
    32 = Lead {
        term: u64,
    }
    /// Adds a master to the Raft group, or changes its address or role. The first such record turns a single
    /// master into a Raft group.
    33 = SeatMaster {
        /// The master's id: chosen at random when its directory was empty, and never reused.
        master: u64,
        /// The address at which the other masters reach it.
        address: Address,
        role: Role,
    }
    /// Removes a master from the Raft group.
    34 = UnseatMaster {
        master: u64,
    }
    /// See [`crate::message::MasterRequest::Publish`].
    35 = Publish {
        identity: Identity,
        from: String,
        to: String,
        /// The condition on an existing file at the destination.
        replaces: Replaces,
        /// Object metadata to store with the file.
        notes: String,
        /// How long a replaced file stays in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::Invite`].
    36 = Invite {
        identity: Identity,
        /// SHA-256 of the secret.
        hash: access::Sum,
        /// The role that the invitation grants.
        role: access::Role,
        /// The name of a user.
        name: String,
        /// The user's groups.
        groups: Vec<String>,
        /// How long the invitation is valid.
        valid_ms: u64,
    }
    /// See [`crate::message::MasterRequest::Join`]. The caller has no credential but the secret, so only
    /// valid requests are logged.
    37 = Join {
        /// SHA-256 of the secret.
        hash: access::Sum,
        /// SHA-256 of the joiner's public key.
        key: access::Sum,
        /// The joiner's id, if it is a chunkserver.
        server: Option<ServerId>,
        /// Set for root's invitation, which is stored in the master's directory: the time at which it
        /// expires.
        root_until: Option<UnixMs>,
    }
    /// See [`crate::message::MasterRequest::Revoke`].
    38 = Revoke {
        identity: Identity,
        /// The principal to revoke.
        name: String,
    }
    /// See [`crate::message::MasterRequest::BeginPack`].
    39 = BeginPack {
        identity: Identity,
        /// Storage options, with defaults resolved.
        options: StorageOptions,
    }
    /// See [`crate::message::MasterRequest::Edit`].
    40 = Edit {
        identity: Identity,
        /// The pack that holds the new bytes.
        pack: FileId,
        /// At most [`MAX_EDITS`](super::MAX_EDITS).
        edits: Vec<Edit>,
        /// How long replaced files stay in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::EndPack`].
    41 = EndPack {
        identity: Identity,
        pack: FileId,
    }
    /// See [`crate::message::MasterRequest::MakeNode`].
    42 = MakeNode {
        identity: Identity,
        path: String,
        /// Permission bits.
        mode: u16,
        kind: FileKind,
        /// The target of a symbolic link, or the number of a device.
        target: String,
        /// Storage options, with defaults resolved.
        options: StorageOptions,
    }
    /// See [`crate::message::MasterRequest::Unlink`].
    43 = Unlink {
        identity: Identity,
        path: String,
        /// Whether the path must be a directory.
        directory: bool,
        /// If set, the file cannot be restored, but clients that have it open can use it for this long.
        keep_ms: Option<u64>,
        /// Otherwise, how long the file stays in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::Move`].
    44 = Move {
        identity: Identity,
        from: String,
        to: String,
        /// Whether an existing destination may be replaced.
        replace: bool,
        /// If set, the replaced file cannot be restored, but clients that have it open can use it for this
        /// long.
        keep_ms: Option<u64>,
        /// Otherwise, how long the replaced file stays in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::SetAttributes`].
    45 = SetAttributes {
        identity: Identity,
        file: FileId,
        /// New permission bits.
        mode: Option<u16>,
        owner: Option<String>,
        group: Option<String>,
        /// New modification time.
        modified: Option<UnixMs>,
    }
    /// See [`crate::message::MasterRequest::CreateSnapshot`].
    46 = Snapshot {
        identity: Identity,
        path: String,
        name: String,
        /// Whether the snapshot belongs to a retention schedule, which deletes it automatically.
        by_schedule: bool,
    }
    /// See [`crate::message::MasterRequest::DeleteSnapshot`].
    47 = DropSnapshot {
        identity: Identity,
        path: String,
        name: String,
    }
    /// Frees chunks that no file references and no snapshot needs.
    48 = FreeKept {
        /// At most [`MAX_FREED`](super::MAX_FREED).
        chunks: Vec<ChunkId>,
        /// A chunk is freed only if nothing has referenced it since this log index.
        since: u64,
    }
    /// See [`crate::message::MasterRequest::Link`].
    49 = Link {
        identity: Identity,
        file: FileId,
        /// The additional name.
        to: String,
    }
    /// See [`crate::message::MasterRequest::SetLock`].
    50 = SetLock {
        identity: Identity,
        /// The holder's pack. The lock is released when the pack ends.
        holder: FileId,
        file: FileId,
        lock: Lock,
    }
    /// See [`crate::message::MasterRequest::Changes`].
    51 = Changes {
        identity: Identity,
        client: ClientId,
        /// The holder's pack. The delegations end when the pack does.
        holder: FileId,
        /// The pack that holds the written bytes.
        pack: FileId,
        /// The number of steps that precede these.
        first: u64,
        /// The operations that applications performed.
        steps: Vec<Step>,
        /// Storage options for new files, with defaults resolved.
        options: StorageOptions,
        /// How long deleted and replaced files stay in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::DeleteFiles`].
    52 = DeleteFiles {
        identity: Identity,
        /// At most [`MAX_DELETED`](super::MAX_DELETED).
        files: Vec<FileToDelete>,
        /// How long the files stay in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::KeepSnapshots`].
    53 = KeepSnapshots {
        identity: Identity,
        path: String,
        /// How many snapshots to retain. An empty schedule stops making them.
        schedule: Schedule,
    }
    /// See [`crate::message::MasterRequest::SetClass`].
    54 = SetClass {
        identity: Identity,
        /// A directory or file.
        path: String,
        /// The storage class, with defaults resolved; `None` to inherit it from the parent.
        keeping: Option<Keeping>,
    }
    /// Applies the storage classes of files that a background scan found to be stored differently.
    55 = SetGoals {
        /// At most [`MAX_GOALS`](super::MAX_GOALS).
        files: Vec<FileId>,
        /// Shared chunks that have better replicas than any of their files needs. The same limit applies.
        chunks: Vec<ChunkGoal>,
    }
    /// Allocates chunk ids for the parity of a new stripe. The first id identifies the stripe.
    56 = BeginGroup {
        /// The data chunks. Naming a chunk of another stripe includes all encoded chunks of that stripe.
        data: Vec<ChunkId>,
        /// The number of parity chunks.
        parity: u8,
    }
    /// Records that the parity is written and verified. From now on each data chunk has a replication target
    /// of one. Stripes that contained the chunks before end.
    57 = SealGroup {
        group: ChunkId,
        /// CRC32 of each parity chunk.
        crcs: Vec<u32>,
    }
    /// Removes a stripe that was never sealed, or on which no chunk depends any more.
    58 = EndGroup {
        group: ChunkId,
    }
    /// Records that an operator accepted this log as a restored backup, although chunkservers followed a
    /// longer one.
    59 = Accept {
        /// A random number, so that no other log restored from the same backup allocates the same ids.
        drawn: u64,
    }
    /// See [`crate::message::MasterRequest::SetXattr`].
    60 = SetXattr {
        identity: Identity,
        file: FileId,
        name: String,
        /// The new value; `None` removes the attribute.
        value: Option<Vec<u8>>,
        /// Requires the attribute to exist (`true`) or not to exist (`false`).
        exists: Option<bool>,
    }
    /// Creates a scheduled snapshot, unless the period already had one.
    64 = ScheduledSnapshot {
        directory: FileId,
        /// The hour, day or week that the snapshot is for.
        period: Period,
    }
    /// See [`crate::message::MasterRequest::RenameSnapshot`].
    65 = RenameSnapshot {
        identity: Identity,
        path: String,
        from: String,
        to: String,
    }
    /// See [`crate::message::MasterRequest::RestoreSnapshot`].
    66 = RestoreSnapshot {
        identity: Identity,
        path: String,
        name: String,
        /// The name of the snapshot that preserves the current state before the restore.
        keep_as: String,
        /// How long removed entries stay in the trash.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::DeleteWithSnapshots`].
    67 = DeleteWithSnapshots {
        identity: Identity,
        path: String,
        /// Also delete directories that are not empty.
        recursive: bool,
        /// How long the entry stays in the trash, without its snapshots.
        undelete_ms: u64,
    }
    /// See [`crate::message::MasterRequest::BorrowSnapshot`].
    68 = BorrowSnapshot {
        identity: Identity,
        path: String,
        name: String,
        /// The temporary snapshot is deleted when this pack ends.
        pack: FileId,
        /// The path of the unfinished copy, which is deleted at the same time.
        copy: String,
    }
    /// Lowers chunks to the replication target that their files need. The chunks predate a snapshot, but a
    /// scan found them in none.
    69 = LowerGoals {
        /// At most [`MAX_GOALS`](super::MAX_GOALS).
        chunks: Vec<ChunkGoal>,
        /// The change applies only if no snapshot was created after this log index.
        since: u64,
    }
    /// Records whether all chunkserver volumes are in memory, so that the next leader need not wait for every
    /// server to find out.
    70 = SetMemoryOnly {
        is_so: bool,
    }
    /// Records that all chunkservers support tokens for byte ranges. Servers that do not are rejected from
    /// now on.
    75 = Windows {}
    /// Like [`Change::SetClass`], for the class `cold`.
    76 = SetCold {
        identity: Identity,
        /// A directory or file.
        path: String,
        /// The replication target of chunks that are not erasure-coded.
        replicas: u8,
        /// The age at which chunks are erasure-coded.
        after_ms: u64,
        /// Whether existing chunks count as having reached that age.
        at_once: bool,
    }
    /// Converts a stripe's chunks back to replication. The stripe protects them until they are fully
    /// replicated.
    77 = DissolveGroup {
        group: ChunkId,
    }
    /// Skips the chunk ids that a master allocated after it was started with `--accept-backup` by mistake.
    /// Replicas with these ids are left alone, and the seals that this master made of open chunks are
    /// adopted.
    79 = SkipChunkIds {
        /// How far to skip, as in [`Change::Accept`].
        drawn: u64,
    }
    /// Opens a holder's directories to other clients. The holder may still send its queued changes, unless they conflict.
    100 = RevokeDelegations {
        /// The pack that identifies the holder.
        holder: FileId,
    }
}
