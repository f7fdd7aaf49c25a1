//! Every change, with its op code and its fields in the order of its record.
//!
//! After its fields, each entry declares what can be known of the change without the catalog:
//!
//! - `level`: the [feature level](levels) that introduced it. A released level never gains a change.
//! - `user`: the user who requested it, or `None` if the master makes it on its own.
//! - `paths`: up to two paths that it changes. The catalog checks their length, and rejects a path inside a
//!   snapshot.
//! - `limits`: the [`Limit`]s on its other fields, which keep the record within the log's maximum size. The
//!   first one that fails decides the error.
//! - `touches`: the parts of the namespace that it [`Touch`]es. The master recalls the delegations on them
//!   first. It is empty if the change alters no name, attribute or byte that the holder of a delegation may
//!   have cached.
//!
//! The expressions see the fields by reference.
//!
//! The table is ordered by op code and not by subject, because it generates one enum whose order is fixed.
//! `cairn-master log --json` prints the names of changes and fields, so a renamed one needs
//! `#[serde(rename)]`.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::expand::changes;
use super::{
    Command, CommandError, Limit, MAX_DELETED, MAX_DROPS, MAX_EDITS, MAX_FREED, MAX_PURGED, MAX_SOURCES,
    MAX_TARGET_CHANGES, MAX_WRITER_SEQUENCES, ReplicaDrop, Role, TargetChange, Touch,
};
use cairn_core_types::access;
use cairn_core_types::access::acl::Acl;
use cairn_core_types::codec;
use cairn_core_types::config::MAX_REPLICATION;
use cairn_core_types::erasure::Code;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{
    Address, ChunkId, ChunkVersion, ClientId, ClusterId, Durability, ExclusiveWriter, FileId, RequestId,
    ServerId, TrashId, UploadId,
};
use cairn_core_types::levels;
use cairn_core_types::log::MAX_RECORD;
use cairn_core_types::message::{
    ClassSetting, DelegatedChange, Edit, FileKind, FileToDelete, Identity, Lock, MAX_VERSION_CHANGES, Member,
    NodeAcls, ObjectLock, Period, QuotaLimits, Replaces, Schedule, StandbyAction, Step, StorageOptions,
    StreamOpening, VersionChange, VersioningAction, WriterMark,
};
use cairn_core_types::time::{UnixMs, UnixNs};

changes! {
    /// The first record of a new log.
    1 = Format {
        cluster: ClusterId,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// A master starts: begins a new epoch, under which it numbers its sessions.
    2 = Start {} => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::Mkdir`].
    3 = Mkdir {
        identity: Identity,
        path: String,
        /// Also create missing parents, and succeed if the directory exists.
        parents: bool,
        /// Permission bits.
        mode: u16,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// See [`cairn_core_types::message::MasterRequest::Chmod`].
    4 = Chmod {
        identity: Identity,
        path: String,
        mode: u16,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::TreeAt(path)] }
    /// See [`cairn_core_types::message::MasterRequest::Chown`].
    5 = Chown {
        identity: Identity,
        path: String,
        owner: Option<String>,
        group: Option<String>,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Principal(owner), Limit::Principal(group)],
        touches: [Touch::TreeAt(path)],
    }
    /// See [`cairn_core_types::message::MasterRequest::Rename`].
    6 = Rename {
        identity: Identity,
        from: String,
        to: String,
        /// Replace an existing file, which goes to the trash.
        replace: bool,
        /// How long the replaced file stays in the trash.
        undelete_ms: u64,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: [from, to],
        limits: [],
        touches: [Touch::TreeAt(from), Touch::Path(to)],
    }
    /// See [`cairn_core_types::message::MasterRequest::Delete`].
    7 = Delete {
        identity: Identity,
        path: String,
        /// Also delete directories that are not empty.
        recursive: bool,
        /// How long the deleted entry stays in the trash.
        undelete_ms: u64,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::TreeAt(path)] }
    /// See [`cairn_core_types::message::MasterRequest::Restore`].
    8 = Restore {
        identity: Identity,
        /// The trash entry; `None` for the one most recently deleted from `path`.
        entry: Option<TrashId>,
        /// The original path, when `entry` is `None`.
        path: String,
        /// The destination; `None` for the original path.
        to: Option<String>,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: [path, to.as_deref().unwrap_or_default()],
        limits: [],
        touches: [Touch::RestoreTarget { entry: *entry, path, to: to.as_deref() }],
    }
    /// See [`cairn_core_types::message::MasterRequest::BeginUpload`].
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
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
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
    } => {
        level: FIRST,
        user: None,
        paths: ["", ""],
        limits: [Limit::Holds(
            members.len() <= usize::from(MAX_REPLICATION),
            format_args!("a grant cannot name {} servers", members.len()),
        )],
        touches: [],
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
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::CompleteUpload`].
    12 = CompleteUpload {
        identity: Identity,
        upload: UploadId,
        /// The file's length in bytes.
        length: u64,
        /// How long a replaced file stays in the trash.
        undelete_ms: u64,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: ["", ""],
        limits: [],
        touches: [Touch::Upload(*upload)],
    }
    /// See [`cairn_core_types::message::MasterRequest::AbortUpload`].
    13 = AbortUpload {
        identity: Identity,
        upload: UploadId,
    } => { level: FIRST, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// Abandons an upload whose client has stopped renewing it. Its chunks will be dropped (chunk protocol,
    /// rule 19).
    14 = ExpireUpload {
        upload: UploadId,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// One step of freeing an expired entry of the trash; repeated until the entry is gone.
    15 = ReclaimTrash {
        entry: TrashId,
        /// Maximum number of files, directories and extents to free.
        budget: u32,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Records why replicas are about to be dropped. The catalog does not change (chunk protocol, rule 14).
    16 = DropReplicas {
        /// At most [`MAX_DROPS`](super::MAX_DROPS).
        drops: Vec<ReplicaDrop>,
    } => {
        level: FIRST,
        user: None,
        paths: ["", ""],
        limits: [Limit::Count(
            drops.len(),
            MAX_DROPS,
            format_args!("{} replicas dropped by one command", drops.len()),
        )],
        touches: [],
    }
    /// See [`cairn_core_types::message::MasterRequest::Drain`].
    17 = Drain {
        identity: Identity,
        server: ServerId,
        /// Whether to start or cancel draining.
        draining: bool,
    } => { level: FIRST, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// The form of [`Change::Accept`] in logs of earlier releases.
    18 = Adopt {} => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::SetModified`].
    19 = SetModified {
        identity: Identity,
        path: String,
        modified: UnixMs,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// See [`cairn_core_types::message::MasterRequest::PurgeTrash`].
    20 = PurgeTrash {
        identity: Identity,
        /// At most [`MAX_PURGED`](super::MAX_PURGED).
        entries: Vec<TrashId>,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: ["", ""],
        limits: [Limit::Count(
            entries.len(),
            MAX_PURGED,
            format_args!("{} trash entries purged in one request", entries.len()),
        )],
        touches: [],
    }
    /// Records that the wall clock was stepped or that no master ran for a while, so that the jump does not
    /// affect expiry in the trash.
    21 = StepClock {
        /// Whether the clock jumped forward.
        forward: bool,
        /// The size of the jump.
        by_ms: u64,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Records only the time. At startup, the master uses it to compute how long no master was running.
    #[serde(rename = "Tell")]
    22 = RecordTime {} => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Records a chunkserver's address and rack, so that a starting master knows which servers to expect.
    23 = SetServer {
        server: ServerId,
        address: Address,
        rack: String,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Records that a chunkserver was removed from the cluster.
    24 = ForgetServer {
        server: ServerId,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::Concat`].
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
    } => {
        level: FIRST,
        user: Some(identity),
        paths: [to, ""],
        limits: [
            Limit::Count(sources.len(), MAX_SOURCES, format_args!("{} files concatenated in one request", sources.len())),
            Limit::Texts(&mut sources.iter()),
        ],
        touches: sources.iter().chain([to]).map(|path| Touch::Path(path)),
    }
    /// See [`cairn_core_types::message::MasterRequest::CreateFile`].
    26 = CreateFile {
        identity: Identity,
        path: String,
        /// Permission bits.
        mode: u16,
        /// Storage options, with defaults resolved.
        options: StorageOptions,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// Allocates a file's tail, open at version 1 (chunk protocol, rule 1). A file that already has a tail
    /// keeps it (rule 17).
    27 = GrantTail {
        identity: Identity,
        file: FileId,
        /// The exclusive writer's number, or 0 for a shared writer.
        term: ExclusiveWriter,
        /// The replicas in pipeline order. All other parameters come from the file's storage options.
        members: Vec<Member>,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: ["", ""],
        limits: [Limit::Holds(
            members.len() <= usize::from(MAX_REPLICATION),
            format_args!("a grant cannot name {} servers", members.len()),
        )],
        touches: [Touch::File(*file)],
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
        /// Sequence numbers of the most recent writers, at most
        /// [`MAX_WRITER_SEQUENCES`](super::MAX_WRITER_SEQUENCES).
        marks: Vec<WriterMark>,
        /// When it was last written to.
        modified: UnixMs,
    } => {
        level: FIRST,
        user: None,
        paths: ["", ""],
        limits: [Limit::Holds(
            marks.len() <= MAX_WRITER_SEQUENCES,
            format_args!("a seal cannot carry {} writer sequences", marks.len()),
        )],
        touches: [],
    }
    /// See [`cairn_core_types::message::MasterRequest::TakeTail`].
    29 = TakeTail {
        identity: Identity,
        file: FileId,
    } => { level: FIRST, user: Some(identity), paths: ["", ""], limits: [], touches: [Touch::File(*file)] }
    /// See [`cairn_core_types::message::MasterRequest::ReleaseTail`].
    30 = ReleaseTail {
        identity: Identity,
        file: FileId,
        /// The number of the writer that releases it.
        term: ExclusiveWriter,
    } => { level: FIRST, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// Sets the feature level under which later records are applied. Earlier records keep their meaning.
    31 = Raise {
        /// One of [`levels`]. Never less than before.
        level: u32,
        /// The number of clients whose request outcomes are remembered.
        clients: u32,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// The first record of a leader's term. It changes no metadata.
    32 = Lead {
        term: u64,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Adds a master to the Raft group, or changes its address or role. The first such record turns a single
    /// master into a Raft group.
    #[serde(rename = "SeatMaster")]
    33 = SetMaster {
        /// The master's id: chosen at random when its directory was empty, and never reused.
        master: u64,
        /// The address at which the other masters reach it.
        address: Address,
        role: Role,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Removes a master from the Raft group.
    #[serde(rename = "UnseatMaster")]
    34 = RemoveMaster {
        master: u64,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::Publish`].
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
    } => {
        level: FIRST,
        user: Some(identity),
        paths: [from, to],
        limits: [],
        touches: [Touch::TreeAt(from), Touch::Path(to)],
    }
    /// See [`cairn_core_types::message::MasterRequest::Invite`].
    36 = Invite {
        identity: Identity,
        /// SHA-256 of the secret.
        hash: access::Sha256Digest,
        /// The role that the invitation grants.
        role: access::Role,
        /// The name of a user.
        name: String,
        groups: Vec<String>,
        /// How long the invitation is valid.
        valid_ms: u64,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: ["", ""],
        limits: [Limit::Account(name, groups)],
        touches: [],
    }
    /// See [`cairn_core_types::message::MasterRequest::Join`]. The caller has no credential but the secret,
    /// so only valid requests are logged.
    37 = Join {
        /// SHA-256 of the secret.
        hash: access::Sha256Digest,
        /// SHA-256 of the joiner's public key.
        key: access::Sha256Digest,
        /// The joiner's id, if it is a chunkserver.
        server: Option<ServerId>,
        /// Set for root's invitation, which is stored in the master's directory: the time at which it
        /// expires.
        root_until: Option<UnixMs>,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::Revoke`].
    38 = Revoke {
        identity: Identity,
        /// The principal to revoke.
        name: String,
    } => { level: FIRST, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::BeginPack`].
    39 = BeginPack {
        identity: Identity,
        /// Storage options, with defaults resolved.
        options: StorageOptions,
    } => { level: PACKS, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::Edit`].
    40 = Edit {
        identity: Identity,
        /// The pack that holds the new bytes.
        pack: FileId,
        /// At most [`MAX_EDITS`](super::MAX_EDITS).
        edits: Vec<Edit>,
        /// How long replaced files stay in the trash.
        undelete_ms: u64,
    } => {
        level: PACKS,
        user: Some(identity),
        paths: ["", ""],
        limits: [
            Limit::Count(edits.len(), MAX_EDITS, format_args!("{} file edits in one request", edits.len())),
            Limit::Texts(&mut edits.iter().filter_map(Edit::created_path)),
            Limit::Principals(&mut edits.iter().flat_map(Edit::principals).flatten()),
            Limit::Holds(
                edits.iter().all(|edit| edit.metadata_bytes() <= cairn_core_types::config::MAX_OBJECT_METADATA_BYTES),
                format_args!("at most {} bytes of object metadata are allowed per file", cairn_core_types::config::MAX_OBJECT_METADATA_BYTES),
            ),
        ],
        touches: [Touch::Edits(edits)],
    }
    /// See [`cairn_core_types::message::MasterRequest::EndPack`].
    41 = EndPack {
        identity: Identity,
        pack: FileId,
    } => { level: PACKS, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::MakeNode`].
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
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [path, target],
        limits: [],
        touches: [Touch::Path(path)],
    }
    /// See [`cairn_core_types::message::MasterRequest::Unlink`].
    43 = Unlink {
        identity: Identity,
        path: String,
        /// Whether the path must be a directory.
        directory: bool,
        /// If set, the file cannot be restored, but clients that have it open can use it for this long.
        keep_ms: Option<u64>,
        /// Otherwise, how long the file stays in the trash.
        undelete_ms: u64,
    } => { level: MOUNTS, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// See [`cairn_core_types::message::MasterRequest::Move`].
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
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [from, to],
        limits: [],
        touches: [Touch::TreeAt(from), Touch::Path(to)],
    }
    /// See [`cairn_core_types::message::MasterRequest::SetAttributes`].
    45 = SetAttributes {
        identity: Identity,
        file: FileId,
        /// New permission bits.
        mode: Option<u16>,
        owner: Option<String>,
        group: Option<String>,
        /// New modification time.
        modified: Option<UnixMs>,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: ["", ""],
        limits: [Limit::Principal(owner), Limit::Principal(group)],
        touches: [Touch::Attributes {
            file: *file,
            permissions: mode.is_some() || owner.is_some() || group.is_some(),
        }],
    }
    /// See [`cairn_core_types::message::MasterRequest::CreateSnapshot`].
    46 = Snapshot {
        identity: Identity,
        path: String,
        name: String,
        /// Whether the snapshot belongs to a retention schedule, which deletes it automatically.
        by_schedule: bool,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Text(name)],
        touches: [Touch::TreeAt(path)],
    }
    /// See [`cairn_core_types::message::MasterRequest::DeleteSnapshot`].
    47 = DropSnapshot {
        identity: Identity,
        path: String,
        name: String,
    } => { level: MOUNTS, user: Some(identity), paths: [path, ""], limits: [Limit::Text(name)], touches: [] }
    /// Frees chunks that no file references and no snapshot needs.
    #[serde(rename = "FreeKept")]
    48 = FreeSnapshotChunks {
        /// At most [`MAX_FREED`](super::MAX_FREED).
        chunks: Vec<ChunkId>,
        /// A chunk is freed only if nothing has referenced it since this log index.
        since: u64,
    } => {
        level: MOUNTS,
        user: None,
        paths: ["", ""],
        limits: [Limit::Count(
            chunks.len(),
            MAX_FREED,
            format_args!("{} chunks freed at once", chunks.len()),
        )],
        touches: [],
    }
    /// See [`cairn_core_types::message::MasterRequest::Link`].
    49 = Link {
        identity: Identity,
        file: FileId,
        /// The additional name.
        to: String,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [to, ""],
        limits: [],
        touches: [Touch::File(*file), Touch::Path(to)],
    }
    /// See [`cairn_core_types::message::MasterRequest::SetLock`].
    50 = SetLock {
        identity: Identity,
        /// The holder's pack. The lock is released when the pack ends.
        holder: FileId,
        file: FileId,
        lock: Lock,
    } => { level: MOUNTS, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::Changes`].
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
    } => {
        level: DELEGATIONS,
        user: Some(identity),
        paths: ["", ""],
        limits: [Limit::Steps(steps)],
        // Other steps are applied only inside their holder's directories.
        touches: match steps.first().map(|step| &step.change) {
            Some(DelegatedChange::Borrow { path, .. }) => Some(Touch::Path(path)),
            _ => None,
        },
    }
    /// See [`cairn_core_types::message::MasterRequest::DeleteFiles`].
    52 = DeleteFiles {
        identity: Identity,
        /// At most [`MAX_DELETED`](super::MAX_DELETED).
        files: Vec<FileToDelete>,
        /// How long the files stay in the trash.
        undelete_ms: u64,
    } => {
        level: BULK_DELETE,
        user: Some(identity),
        paths: ["", ""],
        limits: [
            Limit::Count(files.len(), MAX_DELETED, format_args!("{} files deleted in one request", files.len())),
            Limit::Texts(&mut files.iter().map(|file| &file.path)),
        ],
        touches: files.iter().map(|file| Touch::Path(&file.path)),
    }
    /// See [`cairn_core_types::message::MasterRequest::KeepSnapshots`].
    53 = KeepSnapshots {
        identity: Identity,
        path: String,
        /// How many snapshots to retain. An empty schedule stops making them.
        schedule: Schedule,
    } => { level: MOUNTS, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// See [`cairn_core_types::message::MasterRequest::SetClass`].
    54 = SetClass {
        identity: Identity,
        /// A directory or file.
        path: String,
        /// The storage class, with defaults resolved; `None` to inherit it from the parent.
        keeping: Option<ClassSetting>,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [path, ""],
        limits: [],
        touches: [Touch::TreeAt(path)],
    }
    /// Applies the storage classes of files that a background scan found to be stored differently.
    #[serde(rename = "SetGoals")]
    55 = SetTargets {
        /// At most [`MAX_TARGET_CHANGES`](super::MAX_TARGET_CHANGES).
        files: Vec<FileId>,
        /// Shared chunks that have better replicas than any of their files needs. The same limit applies.
        chunks: Vec<TargetChange>,
    } => {
        level: MOUNTS,
        user: None,
        paths: ["", ""],
        limits: [Limit::Count(
            files.len().max(chunks.len()),
            MAX_TARGET_CHANGES,
            format_args!("replication targets for {} files and {} chunks", files.len(), chunks.len()),
        )],
        touches: [],
    }
    /// Allocates chunk ids for the parity of a new stripe. The first id identifies the stripe.
    #[serde(rename = "BeginGroup")]
    56 = BeginStripe {
        /// The data chunks. Naming a chunk of another stripe includes all encoded chunks of that stripe.
        data: Vec<ChunkId>,
        /// The number of parity chunks.
        parity: u8,
    } => {
        level: ERASURE_CODING,
        user: None,
        paths: ["", ""],
        limits: [Limit::Holds(
            data.len() <= usize::from(Code::MOST.data),
            format_args!("a stripe cannot have {} data chunks", data.len()),
        )],
        touches: [],
    }
    /// Records that the parity is written and verified. From now on each data chunk has a replication target
    /// of one. Stripes that contained the chunks before end.
    #[serde(rename = "SealGroup")]
    57 = SealStripe {
        group: ChunkId,
        /// CRC32 of each parity chunk.
        crcs: Vec<u32>,
    } => { level: ERASURE_CODING, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Removes a stripe that was never sealed, or on which no chunk depends any more.
    #[serde(rename = "EndGroup")]
    58 = EndStripe {
        group: ChunkId,
    } => { level: ERASURE_CODING, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Records that an operator accepted this log as a restored backup, although chunkservers followed a
    /// longer one.
    59 = Accept {
        /// A random number, so that no other log restored from the same backup allocates the same ids.
        drawn: u64,
    } => { level: MOUNTS, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::SetXattr`].
    60 = SetXattr {
        identity: Identity,
        file: FileId,
        name: String,
        /// The new value; `None` removes the attribute.
        value: Option<Vec<u8>>,
        /// Requires the attribute to exist (`true`) or not to exist (`false`).
        exists: Option<bool>,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [name, ""],
        limits: [],
        touches: [Touch::Attributes { file: *file, permissions: false }],
    }
    /// Creates a scheduled snapshot, unless the period already had one.
    64 = ScheduledSnapshot {
        directory: FileId,
        /// The hour, day or week that the snapshot is for.
        period: Period,
    } => { level: SNAPSHOT_MANAGEMENT, user: None, paths: ["", ""], limits: [], touches: [Touch::Tree(*directory)] }
    /// See [`cairn_core_types::message::MasterRequest::RenameSnapshot`].
    65 = RenameSnapshot {
        identity: Identity,
        path: String,
        from: String,
        to: String,
    } => {
        level: SNAPSHOT_MANAGEMENT,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Text(from), Limit::Text(to)],
        touches: [],
    }
    /// See [`cairn_core_types::message::MasterRequest::RestoreSnapshot`].
    66 = RestoreSnapshot {
        identity: Identity,
        path: String,
        name: String,
        /// The name of the snapshot that preserves the current state before the restore.
        keep_as: String,
        /// How long removed entries stay in the trash.
        undelete_ms: u64,
    } => {
        level: SNAPSHOT_MANAGEMENT,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Text(name), Limit::Text(keep_as)],
        touches: [Touch::TreeAt(path)],
    }
    /// See [`cairn_core_types::message::MasterRequest::DeleteWithSnapshots`].
    67 = DeleteWithSnapshots {
        identity: Identity,
        path: String,
        /// Also delete directories that are not empty.
        recursive: bool,
        /// How long the entry stays in the trash, without its snapshots.
        undelete_ms: u64,
    } => {
        level: SNAPSHOT_MANAGEMENT,
        user: Some(identity),
        paths: [path, ""],
        limits: [],
        touches: [Touch::TreeAt(path)],
    }
    /// See [`cairn_core_types::message::MasterRequest::BorrowSnapshot`].
    68 = BorrowSnapshot {
        identity: Identity,
        path: String,
        name: String,
        /// The temporary snapshot is deleted when this pack ends.
        pack: FileId,
        /// The path of the unfinished copy, which is deleted at the same time.
        copy: String,
    } => {
        level: SNAPSHOT_MANAGEMENT,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Text(name), Limit::Text(copy)],
        touches: [Touch::TreeAt(path)],
    }
    /// Lowers chunks to the replication target that their files need. The chunks predate a snapshot, but a
    /// scan found them in none.
    #[serde(rename = "LowerGoals")]
    69 = LowerTargets {
        /// At most [`MAX_TARGET_CHANGES`](super::MAX_TARGET_CHANGES).
        chunks: Vec<TargetChange>,
        /// The change applies only if no snapshot was created after this log index.
        since: u64,
    } => {
        level: SNAPSHOT_MANAGEMENT,
        user: None,
        paths: ["", ""],
        limits: [Limit::Count(chunks.len(), MAX_TARGET_CHANGES, format_args!("replication targets for {} chunks", chunks.len()))],
        touches: [],
    }
    /// Records whether all chunkserver volumes are in memory, so that the next leader need not wait for every
    /// server to find out.
    70 = SetMemoryOnly {
        #[serde(rename = "is_so")]
        is_memory_only: bool,
    } => { level: CLUSTER_HEALTH, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Records that all chunkservers support tokens for byte ranges. Servers that do not are rejected from
    /// now on.
    #[serde(rename = "Windows")]
    75 = EnableRangeTokens {} => { level: RANGE_TOKENS, user: None, paths: ["", ""], limits: [], touches: [] }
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
    } => {
        level: ERASURE_CODING,
        user: Some(identity),
        paths: [path, ""],
        limits: [],
        touches: [Touch::TreeAt(path)],
    }
    /// Converts a stripe's chunks back to replication. The stripe protects them until they are fully
    /// replicated.
    #[serde(rename = "DissolveGroup")]
    77 = DissolveStripe {
        group: ChunkId,
    } => { level: ERASURE_CODING, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Skips the chunk ids that a master allocated after it was started with `--accept-backup` by mistake.
    /// Replicas with these ids are left alone, and the seals that this master made of open chunks are
    /// adopted.
    79 = SkipChunkIds {
        /// How far to skip, as in [`Change::Accept`].
        drawn: u64,
    } => { level: BACKUP_RECOVERY, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Adds the lengths of the next files to the totals of their directories, which earlier levels did not
    /// keep.
    80 = Recount {
        /// The number of nodes to visit.
        nodes: u32,
    } => { level: QUOTAS, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::SetQuota`].
    81 = SetQuota {
        identity: Identity,
        path: String,
        limits: QuotaLimits,
        /// Whether a limit that is `None` keeps its value.
        merge: bool,
    } => {
        level: QUOTAS,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Holds(
            limits.bytes.max(limits.inodes).max(limits.snapshots) <= Some(QuotaLimits::MAX),
            format_args!("a quota limit cannot exceed {}", QuotaLimits::MAX),
        )],
        touches: [Touch::TreeAt(path)],
    }
    /// See [`cairn_core_types::message::MasterRequest::SetAcl`].
    82 = SetAcl {
        identity: Identity,
        file: FileId,
        access: Option<Acl>,
        default: Option<Acl>,
        remove_default: bool,
        /// The ACLs that the node must still have.
        expected: Option<NodeAcls>,
    } => {
        level: POSIX_PERMISSIONS,
        user: Some(identity),
        paths: ["", ""],
        limits: [
            Limit::Acl(access.as_ref()),
            Limit::Acl(default.as_ref()),
            Limit::Acl(expected.as_ref().map(|expected| &expected.access)),
            Limit::Acl(expected.as_ref().and_then(|expected| expected.default.as_ref())),
            Limit::Holds(
                default.is_none() || !remove_default,
                format_args!("a default ACL cannot be both set and removed"),
            ),
        ],
        touches: [Touch::Attributes { file: *file, permissions: true }],
    }
    /// See [`cairn_core_types::message::MasterRequest::PublishNew`].
    83 = PublishNew {
        identity: Identity,
        from: String,
        to: String,
        /// The condition on an existing file at the destination.
        replaces: Replaces,
        /// Object metadata to store with the file.
        notes: String,
        /// The creation mode.
        mode: u16,
        /// How long a replaced file stays in the trash.
        undelete_ms: u64,
    } => {
        level: POSIX_PERMISSIONS,
        user: Some(identity),
        paths: [from, to],
        limits: [],
        touches: [Touch::TreeAt(from), Touch::Path(to)],
    }
    /// Opens a holder's directories to other clients. The holder may still send its queued changes, unless
    /// they conflict.
    100 = RevokeDelegations {
        /// The pack that identifies the holder.
        holder: FileId,
    } => { level: DELEGATION_REPLAY, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::SetAttributesNs`].
    102 = SetAttributesNs {
        identity: Identity,
        file: FileId,
        /// New permission bits.
        mode: Option<u16>,
        owner: Option<String>,
        group: Option<String>,
        /// New modification time.
        modified: UnixNs,
    } => {
        level: PRECISE_TIMES,
        user: Some(identity),
        paths: ["", ""],
        limits: [Limit::Principal(owner), Limit::Principal(group)],
        touches: [Touch::Attributes {
            file: *file,
            permissions: mode.is_some() || owner.is_some() || group.is_some(),
        }],
    }
    /// See [`cairn_core_types::message::MasterRequest::Exchange`].
    103 = Exchange {
        identity: Identity,
        first: String,
        second: String,
    } => {
        level: POSIX_FILES,
        user: Some(identity),
        paths: [first, second],
        limits: [],
        touches: [Touch::TreeAt(first), Touch::TreeAt(second)],
    }
    /// See [`cairn_core_types::message::MasterRequest::MakeUnnamed`].
    104 = MakeUnnamed {
        identity: Identity,
        directory: String,
        /// Permission bits.
        mode: u16,
        /// Storage options, with defaults resolved.
        options: StorageOptions,
    } => { level: POSIX_FILES, user: Some(identity), paths: [directory, ""], limits: [], touches: [Touch::Path(directory)] }
    /// See [`cairn_core_types::message::MasterRequest::HoldFiles`].
    105 = HoldFiles {
        identity: Identity,
        /// The holder's pack. The holds end when the pack does.
        holder: FileId,
        hold: Vec<cairn_core_types::message::Hold>,
        release: Vec<FileId>,
    } => {
        level: POSIX_FILES,
        user: Some(identity),
        paths: ["", ""],
        limits: [Limit::Count(
            hold.len().max(release.len()),
            super::MAX_HOLDS,
            format_args!("{} files held and {} released in one request", hold.len(), release.len()),
        )],
        touches: [],
    }
    /// Records that the leader rejected a request, so that a later leader rejects its delayed duplicate too.
    106 = Reject {
        /// The response, in its wire encoding.
        response: Vec<u8>,
    } => { level: FAILOVER, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Counts the restorable data that the following records delete because the cluster is full.
    107 = CountEarlyDeletion {
        trash_entries: u64,
        snapshots: u64,
    } => { level: DURABILITY, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::MoveWithWhiteout`]. The fields are those of
    /// [`Change::Move`].
    108 = MoveWithWhiteout {
        identity: Identity,
        from: String,
        to: String,
        replace: bool,
        keep_ms: Option<u64>,
        undelete_ms: u64,
    } => {
        level: DURABILITY,
        user: Some(identity),
        paths: [from, to],
        limits: [],
        touches: [Touch::TreeAt(from), Touch::Path(to)],
    }
    /// See [`cairn_core_types::message::MasterRequest::SetFeed`].
    110 = SetFeed {
        identity: Identity,
        path: String,
        settings: Option<cairn_core_types::message::FeedSettings>,
    } => {
        level: MIRRORING,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Principals(&mut settings.iter().flat_map(|settings| &settings.group))],
        touches: [Touch::Path(path)],
    }
    /// See [`cairn_core_types::message::MasterRequest::Standby`].
    111 = Standby {
        identity: Identity,
        path: String,
        action: StandbyAction,
    } => {
        level: MIRRORING,
        user: Some(identity),
        paths: [path, ""],
        limits: match action {
            StandbyAction::Begin { base, next, .. } => [base.as_deref().unwrap_or(""), next],
            StandbyAction::Mark(progress) => [progress.finished_path.as_str(), ""],
            _ => ["", ""],
        }.map(Limit::Text),
        touches: [Touch::TreeAt(path)],
    }
    /// See [`cairn_core_types::message::MasterRequest::MergeHoles`].
    112 = MergeHoles {
        identity: Identity,
        file: FileId,
        offset: u64,
        chunk: ChunkId,
        at: u32,
        length: u32,
    } => { level: WHOLE_HOLES, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::ReportLifecycle`].
    113 = SetLifecycle {
        directory: FileId,
        /// `None` if no passes are expected any more.
        pause_ms: Option<u64>,
    } => { level: WATCHED_DUTIES, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Tells the feeds above these files that their open tails have grown.
    114 = ReportGrowth {
        files: Vec<FileId>,
    } => { level: STANDBY_REPAIR, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::OpenStream`].
    115 = OpenStream {
        identity: Identity,
        path: String,
        opening: StreamOpening,
        /// Permission bits.
        mode: u16,
        /// Storage options, with defaults resolved.
        options: StorageOptions,
        holder: FileId,
        term: ExclusiveWriter,
        /// How long a replaced file stays in the trash.
        undelete_ms: u64,
    } => { level: STREAMS, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// See [`cairn_core_types::message::MasterRequest::CloseStream`].
    116 = CloseStream {
        identity: Identity,
        file: FileId,
        term: ExclusiveWriter,
    } => { level: STREAMS, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::ConcatInto`].
    117 = ConcatInto {
        identity: Identity,
        /// At most [`MAX_SOURCES`](super::MAX_SOURCES).
        files: Vec<String>,
        /// How long the sources stay in the trash.
        undelete_ms: u64,
    } => {
        level: STREAMS,
        user: Some(identity),
        paths: [files.first().map_or("", String::as_str), ""],
        limits: [
            Limit::Count(files.len(), MAX_SOURCES, format_args!("{} files concatenated in one request", files.len())),
            Limit::Texts(&mut files.iter()),
        ],
        touches: files.iter().map(|path| Touch::Path(path)),
    }
    /// Advances the large restore, if there is one.
    118 = ContinueRestore {
        /// About how many entries this record examines or changes.
        entries: u32,
    } => { level: LARGE_RESTORES, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`cairn_core_types::message::MasterRequest::SetVersioning`].
    119 = SetVersioning {
        identity: Identity,
        path: String,
        action: VersioningAction,
        /// How long the history stays in the trash.
        undelete_ms: u64,
    } => { level: VERSIONING, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::TreeAt(path)] }
    /// See [`cairn_core_types::message::MasterRequest::ChangeVersions`].
    120 = ChangeVersions {
        identity: Identity,
        path: String,
        changes: Vec<VersionChange>,
        /// The storage options of delete markers, with defaults resolved.
        options: StorageOptions,
        /// How long removed versions stay in the trash.
        undelete_ms: u64,
    } => {
        level: VERSIONING,
        user: Some(identity),
        paths: [path, ""],
        limits: [
            Limit::Count(changes.len(), MAX_VERSION_CHANGES, format_args!("{} versions changed in one request", changes.len())),
            Limit::Texts(&mut changes.iter().map(|change| &change.key)),
        ],
        touches: [Touch::TreeAt(path)],
    }
    /// See [`cairn_core_types::message::MasterRequest::PublishLocked`]. The other fields are those of
    /// [`Change::PublishNew`].
    121 = PublishLocked {
        identity: Identity,
        from: String,
        to: String,
        replaces: Replaces,
        notes: String,
        mode: u16,
        lock: ObjectLock,
        undelete_ms: u64,
    } => {
        level: VERSIONING,
        user: Some(identity),
        paths: [from, to],
        limits: [],
        touches: [Touch::TreeAt(from), Touch::Path(to)],
    }
    /// Like [`Change::StepClock`], which from this level on stands only for downtime. This also moves the times
    /// of standbys.
    122 = AdjustClock {
        forward: bool,
        by_ms: u64,
        /// For how long the leader has led, and so has compared the wall clock with its monotonic clock.
        led_ms: u64,
    } => { level: STANDBY_REPAIR, user: None, paths: ["", ""], limits: [], touches: [] }
}
