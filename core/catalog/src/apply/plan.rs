//! What the first phase of applying a change hands to the second.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use crate::acls::SetAcl;
use crate::changes::NewAttributes;
use crate::command::{Change, TargetChange};
use crate::delegations::Steps;
use crate::files::ages::ColdAge;
use crate::files::chunks::OpenChunk;
use crate::files::concat::Concat;
use crate::files::concat_into::ConcatInto;
use crate::files::deletes::DeleteFiles;
use crate::files::edits::EditFiles;
use crate::files::holes::MergeHoles;
use crate::files::publish::Publish;
use crate::files::stripes::Stripe;
use crate::files::tails;
use crate::files::uploads::Completion;
use crate::mounts::{Link, MakeNode};
use crate::principals::{NewKey, StoredInvitation};
use crate::snapshots::{SnapshotRestore, TemporarySnapshotArgs};
use crate::xattrs::SetXattr;
use crate::{MasterEntry, Rules, ServerLocation, Upload, changes};
use cairn_core_types::access::Sha256Digest;
use cairn_core_types::id::{ChunkId, ClusterId, FileId, ServerId, TrashId, UploadId};
use cairn_core_types::message::{
    ClassSetting, Hold, Identity, Lock, MasterReply, Period, QuotaLimits, Schedule, StorageOptions,
};

/// A validated change, with the results of the lookups that validation made.
pub(crate) enum Plan<'a> {
    /// Nothing has to change; this is the response.
    Reply(MasterReply),
    Format(ClusterId),
    Start,
    AcceptBackup(Option<u64>),
    SkipChunkIds(u64),
    Mkdir(changes::Mkdir<'a>),
    Attributes(NewAttributes<'a>),
    Rename(changes::Rename<'a>),
    Publish(Publish<'a>),
    Concat(Concat<'a>),
    Delete(changes::Discard<'a>),
    DeleteFiles(DeleteFiles<'a>),
    Restore(changes::Restore),
    Purge(&'a [TrashId]),
    StepClock {
        forward: bool,
        by_ms: u64,
    },
    BeginUpload(Box<Upload>),
    Grant(UploadId, OpenChunk, u8),
    CreateFile(tails::CreateFile<'a>),
    GrantTail(tails::GrantTail),
    SealTail(FileId, tails::SealTail<'a>),
    TakeTail(FileId),
    ReleaseTail(FileId),
    CloseStream(&'a Identity, FileId),
    ConcatInto(ConcatInto<'a>),
    Raise(Rules),
    Lead(u64),
    SetMaster(u64, MasterEntry),
    RemoveMaster(u64),
    Invite(Sha256Digest, StoredInvitation),
    Join(NewKey),
    Revoke(&'a str),
    Seal {
        chunk: ChunkId,
        length: u64,
        crc: u32,
    },
    CompleteUpload(Completion<'a>),
    AbandonUpload(UploadId),
    Reclaim {
        entry: TrashId,
        budget: u32,
    },
    Drain(ServerId, bool),
    EnableRangeTokens,
    SetServer(ServerId, ServerLocation),
    ForgetServer(ServerId),
    BeginPack(&'a Identity, StorageOptions),
    EndPack(FileId),
    RevokeDelegations(FileId),
    Edit(EditFiles<'a>),
    MergeHoles(MergeHoles),
    MakeNode(MakeNode<'a>),
    Unlink(changes::Discard<'a>),
    Move(changes::Rename<'a>),
    Lock(FileId, FileId, &'a Lock),
    Steps(Steps<'a>),
    SetXattr(SetXattr<'a>),
    Link(Link<'a>),
    SetAttributes(&'a Identity, NewAttributes<'a>),
    SetClass(FileId, Option<ClassSetting>, Option<ColdAge>),
    BeginStripe(Stripe),
    SealStripe(ChunkId, &'a [u32]),
    EndStripe(ChunkId),
    DissolveStripe(ChunkId),
    Snapshot(FileId, &'a str, bool),
    DropSnapshot(u16),
    FreeSnapshotChunks(&'a [ChunkId], u64),
    Schedule(FileId, Schedule),
    SetTargets(&'a [FileId], &'a [TargetChange]),
    ScheduledSnapshot(FileId, String, Period),
    RenameSnapshot(u16, &'a str),
    RestoreSnapshot(Box<SnapshotRestore>),
    /// A restore that is too large for one record, with what is planned so far.
    BeginRestore(Box<SnapshotRestore>),
    ContinueRestore(u32),
    DeleteWithSnapshots(changes::Discard<'a>, Vec<u16>),
    TemporarySnapshot(FileId, TemporarySnapshotArgs<'a>),
    LowerTargets(&'a [TargetChange], u64),
    SetMemoryOnly(bool),
    Recount(u32),
    CountEarlyDeletion {
        trash_entries: u64,
        snapshots: u64,
    },
    SetQuota(FileId, QuotaLimits),
    SetAcl(SetAcl<'a>),
    Exchange([changes::Rename<'a>; 2]),
    MakeUnnamed(&'a Identity, Box<Change>),
    Holds(&'a Identity, FileId, &'a [Hold], &'a [FileId]),
    SetFeed(FileId, Option<&'a cairn_core_types::message::FeedSettings>),
    SetLifecycle(FileId, Option<u64>),
    ReportGrowth(&'a [FileId]),
    Standby(Box<crate::standbys::StandbyPlan<'a>>),
    SetVersioning(crate::versions::SetVersioning<'a>),
    ChangeVersions(FileId, crate::versions::ChangeVersions<'a>),
}
