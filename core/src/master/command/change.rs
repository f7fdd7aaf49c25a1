//! Every change, with its op code and its fields in the order of its record.
//!
//! After its fields, each entry declares what can be known of the change without the catalog:
//!
//! - `level`: the [feature level](levels) that introduced it. A released level never gains a change.
//! - `user`: the user who requested it, or `None` if the master makes it on its own.
//! - `paths`: up to two paths that it changes. The catalog checks their length, and rejects a path inside a snapshot.
//! - `limits`: the [`Limit`]s on its other fields, which keep the record within the log's maximum size. The first one that fails decides the error.
//! - `touches`: the parts of the namespace that it [`Touch`]es. The master recalls the delegations on them first. It is empty if the change alters
//!   no name, attribute or byte that the holder of a delegation may have cached.
//!
//! The expressions see the fields by reference.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::expand::changes;
use super::{
    ChunkGoal, Command, CommandError, Limit, MAX_DELETED, MAX_DROPS, MAX_EDITS, MAX_FREED, MAX_GOALS,
    MAX_MARKS, MAX_PURGED, MAX_SOURCES, ReplicaDrop, Role, Touch,
};
use crate::access;
use crate::code::Code;
use crate::codec;
use crate::config::MAX_REPLICATION;
use crate::error::MasterError;
use crate::id::{
    Address, ChunkId, ChunkVersion, ClientId, ClusterId, Durability, ExclusiveWriter, FileId, RequestId,
    ServerId, TrashId, UploadId,
};
use crate::log::MAX_RECORD;
use crate::master::levels;
use crate::message::{
    Edit, FileKind, FileToDelete, Identity, Keeping, LentChange, Lock, Member, Period, Replaces, Schedule,
    Step, StorageOptions, WriterMark,
};
use crate::time::UnixMs;

changes! {
    /// The first record of a new log.
    1 = Format {
        /// The new cluster.
        cluster: ClusterId,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// A master starts: begins a new epoch, under which it numbers its sessions.
    2 = Start {} => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::Mkdir`].
    3 = Mkdir {
        /// As whom.
        identity: Identity,
        /// The directory.
        path: String,
        /// Also make missing parents, and succeed if it exists.
        parents: bool,
        /// Permission bits.
        mode: u16,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// See [`crate::message::MasterRequest::Chmod`].
    4 = Chmod {
        /// As whom.
        identity: Identity,
        /// The path.
        path: String,
        /// The new bits.
        mode: u16,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::TreeAt(path)] }
    /// See [`crate::message::MasterRequest::Chown`].
    5 = Chown {
        /// As whom.
        identity: Identity,
        /// The path.
        path: String,
        /// New owner.
        owner: Option<String>,
        /// New group.
        group: Option<String>,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Principal(owner), Limit::Principal(group)],
        touches: [Touch::TreeAt(path)],
    }
    /// See [`crate::message::MasterRequest::Rename`].
    6 = Rename {
        /// As whom.
        identity: Identity,
        /// From this path,
        from: String,
        /// to this one.
        to: String,
        /// Replace an existing file, which goes to the trash.
        replace: bool,
        /// How long the replaced file can be restored.
        undelete_ms: u64,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: [from, to],
        limits: [],
        touches: [Touch::TreeAt(from), Touch::Path(to)],
    }
    /// See [`crate::message::MasterRequest::Delete`].
    7 = Delete {
        /// As whom.
        identity: Identity,
        /// The path.
        path: String,
        /// Also directories that are not empty.
        recursive: bool,
        /// How long it can be restored.
        undelete_ms: u64,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::TreeAt(path)] }
    /// See [`crate::message::MasterRequest::Restore`].
    8 = Restore {
        /// As whom.
        identity: Identity,
        /// Which entry; `None`: the latest that was deleted from `path`.
        entry: Option<TrashId>,
        /// The original path, when `entry` is `None`.
        path: String,
        /// Where to; `None`: where it was.
        to: Option<String>,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: [path, to.as_deref().unwrap_or_default()],
        limits: [],
        touches: [Touch::RestoreTarget { entry: *entry, path, to: to.as_deref() }],
    }
    /// See [`crate::message::MasterRequest::BeginUpload`].
    9 = BeginUpload {
        /// As whom.
        identity: Identity,
        /// The file to be.
        path: String,
        /// Replace an existing file at completion.
        replace: bool,
        /// Permission bits.
        mode: u16,
        /// How it is stored, the defaults filled in.
        options: StorageOptions,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// Allots the upload's next chunk, open at version 1 (chunk protocol, rule 1). Naming an ordinal that has its chunk
    /// already changes nothing and answers with that chunk (rule 17).
    10 = GrantChunk {
        /// The upload.
        upload: UploadId,
        /// The chunk's place in the file.
        ordinal: u32,
        /// Its replicas in pipeline order.
        members: Vec<Member>,
        /// Replicas wanted (N).
        replication: u8,
        /// Replicas that must be READY before a commit (W).
        quorum: u8,
        /// What READY promises.
        durability: Durability,
        /// Its capacity in bytes.
        capacity: u64,
    } => {
        level: FIRST,
        user: None,
        paths: ["", ""],
        limits: [Limit::Holds(
            members.len() <= usize::from(MAX_REPLICATION),
            format_args!("a grant to {} servers", members.len()),
        )],
        touches: [],
    }
    /// Settles a chunk's length, on the condition that it is open at exactly `version` (chunk protocol, rule 8).
    11 = SealChunk {
        /// The chunk.
        chunk: ChunkId,
        /// The version under which it is open.
        version: ChunkVersion,
        /// Its length in bytes.
        length: u64,
        /// CRC32 of its content.
        crc: u32,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::CompleteUpload`].
    12 = CompleteUpload {
        /// As whom.
        identity: Identity,
        /// The upload.
        upload: UploadId,
        /// The file's length in bytes.
        length: u64,
        /// How long a replaced file can be restored.
        undelete_ms: u64,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: ["", ""],
        limits: [],
        touches: [Touch::Upload(*upload)],
    }
    /// See [`crate::message::MasterRequest::AbortUpload`].
    13 = AbortUpload {
        /// As whom.
        identity: Identity,
        /// The upload.
        upload: UploadId,
    } => { level: FIRST, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// Gives up an upload whose client fell silent; its chunks are doomed (chunk protocol, rule 19).
    14 = ExpireUpload {
        /// The upload.
        upload: UploadId,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// One step of freeing an expired entry of the trash; repeated until the entry is gone.
    15 = ReclaimTrash {
        /// The entry.
        entry: TrashId,
        /// Files, directories and extents to free at most.
        budget: u32,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Tells why replicas are about to be dropped; the catalog itself does not change (chunk protocol, rule 14).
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
    /// See [`crate::message::MasterRequest::Drain`].
    17 = Drain {
        /// As whom.
        identity: Identity,
        /// The server.
        server: ServerId,
        /// Whether it is to go.
        draining: bool,
    } => { level: FIRST, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// As [`Change::Accept`], in logs of earlier releases.
    18 = Adopt {} => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::SetModified`].
    19 = SetModified {
        /// As whom.
        identity: Identity,
        /// The path.
        path: String,
        /// The new time.
        modified: UnixMs,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// See [`crate::message::MasterRequest::PurgeTrash`].
    20 = PurgeTrash {
        /// As whom.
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
            format_args!("{} entries of the trash given up by one request", entries.len()),
        )],
        touches: [],
    }
    /// The wall clock was set, or no master ran for a while: time in the trash goes on as if it had not been.
    21 = StepClock {
        /// Whether the clock shows more than it would.
        forward: bool,
        /// By so much.
        by_ms: u64,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Only the time: a start finds out from it how long no master ran.
    22 = Tell {} => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Where a chunkserver is, so that a master that starts knows whom to miss.
    23 = SetServer {
        /// The server.
        server: ServerId,
        /// Where it can be dialled.
        address: Address,
        /// Its rack.
        rack: String,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// A chunkserver was taken away.
    24 = ForgetServer {
        /// The server.
        server: ServerId,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::Concat`].
    25 = Concat {
        /// As whom.
        identity: Identity,
        /// At most [`MAX_SOURCES`](super::MAX_SOURCES).
        sources: Vec<String>,
        /// The new file.
        to: String,
        /// Replace an existing one, which goes to the trash.
        replace: bool,
        /// Permission bits.
        mode: u16,
        /// How long the replaced file can be restored.
        undelete_ms: u64,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: [to, ""],
        limits: [
            Limit::Count(sources.len(), MAX_SOURCES, format_args!("{} files joined by one request", sources.len())),
            Limit::Texts(&mut sources.iter()),
        ],
        touches: sources.iter().chain([to]).map(|path| Touch::Path(path)),
    }
    /// See [`crate::message::MasterRequest::CreateFile`].
    26 = CreateFile {
        /// As whom.
        identity: Identity,
        /// The file.
        path: String,
        /// Permission bits.
        mode: u16,
        /// How it is stored, the defaults filled in.
        options: StorageOptions,
    } => { level: FIRST, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// Allots a file's tail, open at version 1 (chunk protocol, rule 1). A file that has one already keeps it (rule 17).
    27 = GrantTail {
        /// As whom.
        identity: Identity,
        /// The file.
        file: FileId,
        /// As which exclusive writer; 0: as one of many.
        term: ExclusiveWriter,
        /// Its replicas in pipeline order. All else is as the file is stored.
        members: Vec<Member>,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: ["", ""],
        limits: [Limit::Holds(
            members.len() <= usize::from(MAX_REPLICATION),
            format_args!("a grant to {} servers", members.len()),
        )],
        touches: [Touch::File(*file)],
    }
    /// Settles the length of a file's tail and makes it part of the file, on the condition that it is open at exactly `version` (chunk
    /// protocol, rules 8 and 12).
    28 = SealTail {
        /// The chunk.
        chunk: ChunkId,
        /// The version under which it is open.
        version: ChunkVersion,
        /// Its length in bytes.
        length: u64,
        /// CRC32 of its content.
        crc: u32,
        /// Who wrote last into it, at most [`MAX_MARKS`](super::MAX_MARKS).
        marks: Vec<WriterMark>,
        /// When it was last written to.
        modified: UnixMs,
    } => {
        level: FIRST,
        user: None,
        paths: ["", ""],
        limits: [Limit::Holds(
            marks.len() <= MAX_MARKS,
            format_args!("a seal with {} marks", marks.len()),
        )],
        touches: [],
    }
    /// See [`crate::message::MasterRequest::TakeTail`].
    29 = TakeTail {
        /// As whom.
        identity: Identity,
        /// The file.
        file: FileId,
    } => { level: FIRST, user: Some(identity), paths: ["", ""], limits: [], touches: [Touch::File(*file)] }
    /// See [`crate::message::MasterRequest::ReleaseTail`].
    30 = ReleaseTail {
        /// As whom.
        identity: Identity,
        /// The file.
        file: FileId,
        /// The number of the writer that releases it.
        term: ExclusiveWriter,
    } => { level: FIRST, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// By which rules the records after this one are applied. Those before it stay what they were.
    31 = Raise {
        /// One of [`levels`]. Never less than before.
        level: u32,
        /// Of how many clients the outcomes of requests are remembered.
        clients: u32,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// The first record of a leader's term. Nothing changes by it.
    32 = Lead {
        /// The term.
        term: u64,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// A master belongs to the cluster from now on, or its address or role is another one. The first such record makes a group of a
    /// master that was alone.
    33 = SeatMaster {
        /// Its id: drawn when its directory was blank, and never used again.
        master: u64,
        /// Where the others dial it.
        address: Address,
        /// What it has a say in.
        role: Role,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// A master belongs to the cluster no more.
    34 = UnseatMaster {
        /// Its id.
        master: u64,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::Publish`].
    35 = Publish {
        /// As whom.
        identity: Identity,
        /// Where the file is,
        from: String,
        /// and where it is to be.
        to: String,
        /// What may be there.
        replaces: Replaces,
        /// What is noted with it.
        notes: String,
        /// How long a replaced file can be restored.
        undelete_ms: u64,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: [from, to],
        limits: [],
        touches: [Touch::TreeAt(from), Touch::Path(to)],
    }
    /// See [`crate::message::MasterRequest::Invite`].
    36 = Invite {
        /// As whom.
        identity: Identity,
        /// SHA-256 of the secret.
        hash: access::Sum,
        /// As what somebody may join.
        role: access::Role,
        /// The name of a user.
        name: String,
        /// The user's groups.
        groups: Vec<String>,
        /// For so long.
        valid_ms: u64,
    } => {
        level: FIRST,
        user: Some(identity),
        paths: ["", ""],
        limits: [Limit::Account(name, groups)],
        touches: [],
    }
    /// See [`crate::message::MasterRequest::Join`]. Who asks has nothing but the secret, so only those go into the log that are right.
    37 = Join {
        /// SHA-256 of the secret.
        hash: access::Sum,
        /// SHA-256 of the joiner's public key.
        key: access::Sum,
        /// Of a chunkserver its id.
        server: Option<ServerId>,
        /// The invitation lies in the master's directory and makes whoever has it root, until this time.
        root_until: Option<UnixMs>,
    } => { level: FIRST, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::Revoke`].
    38 = Revoke {
        /// As whom.
        identity: Identity,
        /// The member.
        name: String,
    } => { level: FIRST, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::BeginPack`].
    39 = BeginPack {
        /// As whom.
        identity: Identity,
        /// How it is stored, the defaults filled in.
        options: StorageOptions,
    } => { level: PACKS, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::Edit`].
    40 = Edit {
        /// As whom.
        identity: Identity,
        /// Where the bytes are.
        pack: FileId,
        /// At most [`MAX_EDITS`](super::MAX_EDITS).
        edits: Vec<Edit>,
        /// How long replaced files can be restored.
        undelete_ms: u64,
    } => {
        level: PACKS,
        user: Some(identity),
        paths: ["", ""],
        limits: [
            Limit::Count(edits.len(), MAX_EDITS, format_args!("{} changes of files by one request", edits.len())),
            Limit::Texts(&mut edits.iter().filter_map(Edit::created_path)),
        ],
        touches: [Touch::Edits(edits)],
    }
    /// See [`crate::message::MasterRequest::EndPack`].
    41 = EndPack {
        /// As whom.
        identity: Identity,
        /// The pack.
        pack: FileId,
    } => { level: PACKS, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::MakeNode`].
    42 = MakeNode {
        /// As whom.
        identity: Identity,
        /// Where.
        path: String,
        /// Permission bits.
        mode: u16,
        /// What it is.
        kind: FileKind,
        /// Where a link leads, or which device it is.
        target: String,
        /// How it is stored, the defaults filled in.
        options: StorageOptions,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [path, target],
        limits: [],
        touches: [Touch::Path(path)],
    }
    /// See [`crate::message::MasterRequest::Unlink`].
    43 = Unlink {
        /// As whom.
        identity: Identity,
        /// The name.
        path: String,
        /// Whether it is that of a directory.
        directory: bool,
        /// Nobody can restore it, but who has it open can use it for so long.
        keep_ms: Option<u64>,
        /// How long it can be restored otherwise.
        undelete_ms: u64,
    } => { level: MOUNTS, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// See [`crate::message::MasterRequest::Move`].
    44 = Move {
        /// As whom.
        identity: Identity,
        /// From this path,
        from: String,
        /// to this one.
        to: String,
        /// Whether what is there may be replaced.
        replace: bool,
        /// Nobody can restore that, but who has it open can use it for so long.
        keep_ms: Option<u64>,
        /// How long it can be restored otherwise.
        undelete_ms: u64,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [from, to],
        limits: [],
        touches: [Touch::TreeAt(from), Touch::Path(to)],
    }
    /// See [`crate::message::MasterRequest::SetAttributes`].
    45 = SetAttributes {
        /// As whom.
        identity: Identity,
        /// What.
        file: FileId,
        /// New permission bits.
        mode: Option<u16>,
        /// New owner.
        owner: Option<String>,
        /// New group.
        group: Option<String>,
        /// When it was last changed.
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
    /// See [`crate::message::MasterRequest::CreateSnapshot`].
    46 = Snapshot {
        /// As whom.
        identity: Identity,
        /// The directory.
        path: String,
        /// What it is called.
        name: String,
        /// Whether it goes by itself.
        by_schedule: bool,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Text(name)],
        touches: [Touch::TreeAt(path)],
    }
    /// See [`crate::message::MasterRequest::DeleteSnapshot`].
    47 = DropSnapshot {
        /// As whom.
        identity: Identity,
        /// The directory.
        path: String,
        /// Which one.
        name: String,
    } => { level: MOUNTS, user: Some(identity), paths: [path, ""], limits: [Limit::Text(name)], touches: [] }
    /// Frees chunks to which nothing refers, and which no snapshot needs.
    48 = FreeKept {
        /// At most [`MAX_FREED`](super::MAX_FREED).
        chunks: Vec<ChunkId>,
        /// Only if nothing has referred to them since this record.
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
    /// See [`crate::message::MasterRequest::Link`].
    49 = Link {
        /// As whom.
        identity: Identity,
        /// The file.
        file: FileId,
        /// Its further name.
        to: String,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [to, ""],
        limits: [],
        touches: [Touch::File(*file), Touch::Path(to)],
    }
    /// See [`crate::message::MasterRequest::SetLock`].
    50 = SetLock {
        /// As whom.
        identity: Identity,
        /// With which pack it ends.
        holder: FileId,
        /// The file.
        file: FileId,
        /// The lock.
        lock: Lock,
    } => { level: MOUNTS, user: Some(identity), paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::Changes`].
    51 = Changes {
        /// As whom.
        identity: Identity,
        /// Who asks.
        client: ClientId,
        /// With which pack the loans end.
        holder: FileId,
        /// Which one has the bytes.
        pack: FileId,
        /// How many steps come before these.
        first: u64,
        /// What programs did.
        steps: Vec<Step>,
        /// How new files are stored, the defaults filled in.
        options: StorageOptions,
        /// How long what goes can be restored.
        undelete_ms: u64,
    } => {
        level: JOINED,
        user: Some(identity),
        paths: ["", ""],
        limits: [Limit::Steps(steps)],
        // Other steps are carried out in their holder's directories only.
        touches: match steps.first().map(|step| &step.change) {
            Some(LentChange::Borrow { path, .. }) => Some(Touch::Path(path)),
            _ => None,
        },
    }
    /// See [`crate::message::MasterRequest::DeleteFiles`].
    52 = DeleteFiles {
        /// As whom.
        identity: Identity,
        /// At most [`MAX_DELETED`](super::MAX_DELETED).
        files: Vec<FileToDelete>,
        /// How long they can be restored.
        undelete_ms: u64,
    } => {
        level: GROUPS,
        user: Some(identity),
        paths: ["", ""],
        limits: [
            Limit::Count(files.len(), MAX_DELETED, format_args!("{} files deleted by one request", files.len())),
            Limit::Texts(&mut files.iter().map(|file| &file.path)),
        ],
        touches: files.iter().map(|file| Touch::Path(&file.path)),
    }
    /// See [`crate::message::MasterRequest::KeepSnapshots`].
    53 = KeepSnapshots {
        /// As whom.
        identity: Identity,
        /// The directory.
        path: String,
        /// How many; none: no more are made.
        schedule: Schedule,
    } => { level: MOUNTS, user: Some(identity), paths: [path, ""], limits: [], touches: [Touch::Path(path)] }
    /// See [`crate::message::MasterRequest::SetClass`].
    54 = SetClass {
        /// As whom.
        identity: Identity,
        /// A directory or file.
        path: String,
        /// How it is kept, the defaults filled in; `None`: as what is above it.
        keeping: Option<Keeping>,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [path, ""],
        limits: [],
        touches: [Touch::TreeAt(path)],
    }
    /// Has files be kept as their classes say, which a walk found not to be.
    55 = SetGoals {
        /// At most [`MAX_GOALS`](super::MAX_GOALS).
        files: Vec<FileId>,
        /// Chunks that files share, which have better replicas than any of these needs. As many.
        chunks: Vec<ChunkGoal>,
    } => {
        level: MOUNTS,
        user: None,
        paths: ["", ""],
        limits: [Limit::Count(
            files.len().max(chunks.len()),
            MAX_GOALS,
            format_args!("goals of {} files and {} chunks", files.len(), chunks.len()),
        )],
        touches: [],
    }
    /// Allots ids to the parity of a group that is to be made. The first of them names it.
    56 = BeginGroup {
        /// Its data chunks. Those of another group bring all that is coded there.
        data: Vec<ChunkId>,
        /// How many parity chunks it gets.
        parity: u8,
    } => {
        level: JOINED,
        user: None,
        paths: ["", ""],
        limits: [Limit::Holds(
            data.len() <= usize::from(Code::MOST.data),
            format_args!("a group of {} chunks", data.len()),
        )],
        touches: [],
    }
    /// The parity is made and tried: from here on the goal of the data chunks is one replica. Groups that they were in end.
    57 = SealGroup {
        /// The group.
        group: ChunkId,
        /// CRC32 of each parity chunk.
        crcs: Vec<u32>,
    } => { level: JOINED, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Gives a group up that was only begun, or on which no chunk depends any more.
    58 = EndGroup {
        /// The group.
        group: ChunkId,
    } => { level: JOINED, user: None, paths: ["", ""], limits: [], touches: [] }
    /// An operator has this log go on, though chunkservers obeyed a longer one: a backup was restored.
    59 = Accept {
        /// Drawn by the master, so that no other log of the same backup gives out the same ids.
        drawn: u64,
    } => { level: MOUNTS, user: None, paths: ["", ""], limits: [], touches: [] }
    /// See [`crate::message::MasterRequest::SetXattr`].
    60 = SetXattr {
        /// As whom.
        identity: Identity,
        /// What.
        file: FileId,
        /// Which one.
        name: String,
        /// What it says; `None`: it goes.
        value: Option<Vec<u8>>,
        /// Whether it has to be there, or must not be.
        exists: Option<bool>,
    } => {
        level: MOUNTS,
        user: Some(identity),
        paths: [name, ""],
        limits: [],
        touches: [Touch::Attributes { file: *file, permissions: false }],
    }
    /// The snapshot that a schedule asks for, unless that period has had one.
    64 = ScheduledSnapshot {
        /// The directory.
        directory: FileId,
        /// For which hour, day or week.
        period: Period,
    } => { level: JOINED, user: None, paths: ["", ""], limits: [], touches: [Touch::Tree(*directory)] }
    /// See [`crate::message::MasterRequest::RenameSnapshot`].
    65 = RenameSnapshot {
        /// As whom.
        identity: Identity,
        /// The directory.
        path: String,
        /// Its name,
        from: String,
        /// and the new one.
        to: String,
    } => {
        level: JOINED,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Text(from), Limit::Text(to)],
        touches: [],
    }
    /// See [`crate::message::MasterRequest::RestoreSnapshot`].
    66 = RestoreSnapshot {
        /// As whom.
        identity: Identity,
        /// The directory.
        path: String,
        /// The snapshot.
        name: String,
        /// The snapshot that is made first.
        keep_as: String,
        /// How long what goes can be restored from the trash.
        undelete_ms: u64,
    } => {
        level: JOINED,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Text(name), Limit::Text(keep_as)],
        touches: [Touch::TreeAt(path)],
    }
    /// See [`crate::message::MasterRequest::DeleteWithSnapshots`].
    67 = DeleteWithSnapshots {
        /// As whom.
        identity: Identity,
        /// The path.
        path: String,
        /// Also directories that are not empty.
        recursive: bool,
        /// How long it can be restored, without its snapshots.
        undelete_ms: u64,
    } => {
        level: JOINED,
        user: Some(identity),
        paths: [path, ""],
        limits: [],
        touches: [Touch::TreeAt(path)],
    }
    /// See [`crate::message::MasterRequest::BorrowSnapshot`].
    68 = BorrowSnapshot {
        /// As whom.
        identity: Identity,
        /// The directory.
        path: String,
        /// What it is called.
        name: String,
        /// With which it ends.
        pack: FileId,
        /// What else goes then.
        copy: String,
    } => {
        level: JOINED,
        user: Some(identity),
        paths: [path, ""],
        limits: [Limit::Text(name), Limit::Text(copy)],
        touches: [Touch::TreeAt(path)],
    }
    /// Has chunks kept no better than their files need, which are older than a snapshot, and were found in none.
    69 = LowerGoals {
        /// At most [`MAX_GOALS`](super::MAX_GOALS).
        chunks: Vec<ChunkGoal>,
        /// Only if no snapshot was made after this record.
        since: u64,
    } => {
        level: JOINED,
        user: None,
        paths: ["", ""],
        limits: [Limit::Count(chunks.len(), MAX_GOALS, format_args!("goals of {} chunks", chunks.len()))],
        touches: [],
    }
    /// Whether chunkservers have nothing but memory, so that the next leader need not wait for all of them to find out.
    70 = SetMemoryOnly {
        /// Whether it is so.
        is_so: bool,
    } => { level: JOINED, user: None, paths: ["", ""], limits: [], touches: [] }
    /// All chunkservers know tokens for windows of chunks, and no other is let in any more.
    75 = Windows {} => { level: JOINED, user: None, paths: ["", ""], limits: [], touches: [] }
    /// As [`Change::SetClass`], of the class `cold`.
    76 = SetCold {
        /// As whom.
        identity: Identity,
        /// A directory or file.
        path: String,
        /// How many replicas chunks have that are not coded.
        replicas: u8,
        /// How old they are when they are coded.
        after_ms: u64,
        /// Whether those that are there now count as so old.
        at_once: bool,
    } => {
        level: JOINED,
        user: Some(identity),
        paths: [path, ""],
        limits: [],
        touches: [Touch::TreeAt(path)],
    }
    /// The chunks of a group get their replicas back. It protects them until they have.
    77 = DissolveGroup {
        /// The group.
        group: ChunkId,
    } => { level: JOINED, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Skips the chunk ids that a master gave out after it was started with `--accept-backup` by mistake. Replicas with these ids are left
    /// alone, and the seals that this master made of open chunks are taken over.
    79 = SkipChunkIds {
        /// How far to skip, as in [`Change::Accept`].
        drawn: u64,
    } => { level: SAFETY, user: None, paths: ["", ""], limits: [], touches: [] }
    /// Opens a holder's directories to other clients. The holder may still send its queued changes, unless they conflict.
    100 = RevokeDelegations {
        /// The pack that identifies the holder.
        holder: FileId,
    } => { level: SAFETY, user: None, paths: ["", ""], limits: [], touches: [] }
}
