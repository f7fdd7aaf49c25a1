//! Names what generates each request and checks its result. The matches are exhaustive, so a new request does
//! not compile until it has a row here. A row for the model needs a [`Kind`], which needs a call and a rule.
//!
//! The default sweep fails if it never sends a request that is listed for the model.

use cairn_core::message::MasterRequest;
use cairn_core::mount::write_path::FileCall;

use super::Query;
use super::generate::Kind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Generator {
    /// Calls of this kind send it, directly or through the client, a mount or a mirror.
    Model(Kind),
    /// It concerns the cluster, or time, and not the files. This module of the simulator sends it.
    Scenario(&'static str),
    /// Only the tests of the state machines and of the daemons send it.
    Tests,
}

/// Defines the generators of an enum's variants, as a function and as a table.
macro_rules! generators {
    ($function:ident, $table:ident, $enum:ident { $($($variant:ident)|+ => $generator:expr,)* }) => {
        pub fn $function(request: &$enum) -> Generator {
            match request {
                $($($enum::$variant { .. })|+ => $generator,)*
            }
        }

        pub const $table: &[(&[&str], Generator)] = &[$((&[$(stringify!($variant)),+], $generator),)*];
    };
}

use Generator::{Model, Scenario, Tests};

generators!(generator_of_request, REQUESTS, MasterRequest {
    Mkdir | MakeNode | CreateFile | Changes => Model(Kind::Make),
    BeginUpload | OpenChunk | SealChunk | CompleteUpload | AbortUpload | CheckCreate | KeepUpload => Model(Kind::Store),
    BeginPack | Edit | EndPack => Model(Kind::Edit),
    OpenTail | SealTail => Model(Kind::Append),
    Concat => Model(Kind::Concat),
    ConcatInto => Model(Kind::ConcatInto),
    OpenStream | CloseStream => Model(Kind::Stream),
    ListParts | ListScattered | LocateChunks => Model(Kind::Clean),
    Link => Model(Kind::Link),
    Unlink => Model(Kind::Unlink),
    Rename | Move | MoveWithWhiteout => Model(Kind::Rename),
    Exchange => Model(Kind::Exchange),
    Publish | PublishNew => Model(Kind::Publish),
    Delete => Model(Kind::Delete),
    DeleteFiles => Model(Kind::DeleteFiles),
    Restore => Model(Kind::Restore),
    PurgeTrash => Model(Kind::Purge),
    Chmod | SetAttributes => Model(Kind::Mode),
    Chown => Model(Kind::Chown),
    SetModified | SetAttributesNs => Model(Kind::Touch),
    SetAcl => Model(Kind::AccessAcl),
    SetXattr => Model(Kind::Xattr),
    CreateSnapshot => Model(Kind::Snapshot),
    DeleteSnapshot => Model(Kind::DropSnapshot),
    RenameSnapshot => Model(Kind::RenameSnapshot),
    RestoreSnapshot => Model(Kind::RestoreSnapshot),
    DeleteWithSnapshots => Model(Kind::DeleteWithSnapshots),
    SetQuota => Model(Kind::Quota),
    Usage | ListQuotas | StatFileSystem => Model(Kind::Usage),
    SetClass | SetColdAfter => Model(Kind::Class),
    SetFeed | ReadFeed | ListFeeds => Model(Kind::Feed),
    Standby | ListStandbys | ListChangedNodes | ListHardLinks | ListLostFiles | FeatureLevel => Model(Kind::Mirror),
    HoldFiles => Model(Kind::Hold),
    MakeUnnamed => Model(Kind::MakeUnnamed),
    SetLock | TestLock | AcquireLock => Model(Kind::Lock),
    Stat | StatFile => Model(Kind::Query(Query::Stat)),
    List | OpenDirectory => Model(Kind::Query(Query::List)),
    Locate | LocateFile | ListExtents => Model(Kind::Query(Query::Read)),
    Xattrs => Model(Kind::Query(Query::Xattrs)),
    LocateSmallFiles => Model(Kind::Query(Query::SmallFiles)),
    ListLocated => Model(Kind::Query(Query::Locations)),
    ListClasses => Model(Kind::Query(Query::Class)),
    ListTrash => Model(Kind::Query(Query::Trash)),
    ListSnapshots => Model(Kind::Query(Query::Snapshots)),
    DiffSnapshots => Model(Kind::Query(Query::Diff)),
    SetVersioning => Model(Kind::Versioning),
    ChangeVersions => Model(Kind::RemoveVersion),
    PublishLocked => Model(Kind::PublishVersion),
    ListVersions => Model(Kind::Query(Query::Versions)),
    StatVersion => Model(Kind::Query(Query::Version)),
    HistoryUsage => Model(Kind::Query(Query::HistoryUsage)),
    TakeTail | ReleaseTail => Scenario("appending"),
    Renew | AwaitLock => Scenario("hosts"),
    KeepSnapshots | Drain | RemoveMaster | ReportBadReplica => Scenario("nemesis"),
    AddMaster | Masters => Scenario("masters"),
    RecoverLog | FinishRestore => Scenario("operator"),
    NextCompaction | FreeRetained => Scenario("nemesis::compactor"),
    ClusterStatus | Fsck | ListStrays | CheckClass | FindUsers => Scenario("checker"),
    Invite | Join | Revoke | ListMembers => Tests,
    AskCleaning | WeighSnapshots | BorrowSnapshot | MergeHoles | ReportLifecycle | ListSettings => Tests,
});

generators!(generator_of_file_call, FILE_CALLS, FileCall {
    Write | Resize | Flush | Sync | Close | Release => Model(Kind::Edit),
    Read => Model(Kind::Query(Query::Read)),
    Publish => Model(Kind::Rename),
    Unlinked => Model(Kind::Unlink),
    Lock | Acquire | BeginSession => Scenario("hosts"),
    TryFlush | Drain => Tests,
});
