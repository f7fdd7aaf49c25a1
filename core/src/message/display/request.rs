//! Formats each request as one line, for traces and the audit log.

use core::fmt::{self, Debug, Display, Formatter};

use super::At;
use crate::message::MasterRequest;

/// Implements [`Display`] from one entry per request: the variant, its format string, and any positional
/// arguments.
macro_rules! lines {
    ($($name:ident { $($field:ident),* } $line:literal $(, $value:expr)*;)*) => {
        impl MasterRequest {
            /// The names of all request variants.
            pub const NAMES: &'static [&'static str] = &[$(stringify!($name)),*];

            /// Returns the name of the request's variant.
            pub fn name(&self) -> &'static str {
                match self {
                    $(MasterRequest::$name { .. } => stringify!($name),)*
                }
            }
        }

        impl Display for MasterRequest {
            fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
                match self {
                    $(MasterRequest::$name { $($field,)* .. } => write!(f, $line $(, $value)*),)*
                }
            }
        }
    };
}

// These lines also appear in the audit log, which operators archive.
lines! {
    Mkdir { path, parents, mode } "Mkdir path={path:?} parents={parents} mode={mode:o}";
    List { path, after, limit } "List path={path:?} after={after:?} limit={limit}";
    Stat { path } "Stat path={path:?}";
    Chmod { path, mode } "Chmod path={path:?} mode={mode:o}";
    Chown { path, owner, group } "Chown path={path:?} owner={owner:?} group={group:?}";
    SetModified { path, modified } "SetModified path={path:?} modified={}", modified.0;
    Rename { from, to, replace } "Rename from={from:?} to={to:?} replace={replace}";
    Concat { sources, to, replace } "Concat sources={sources:?} to={to:?} replace={replace}";
    Delete { path, recursive } "Delete path={path:?} recursive={recursive}";
    DeleteFiles { files } "DeleteFiles count={}{}", files.len(), First(files.first().map(|file| &file.path));
    ListTrash { limit } "ListTrash limit={limit}";
    PurgeTrash { entries } "PurgeTrash entries={}", entries.len();
    Restore { entry, path, to } "Restore entry={} path={path:?} to={to:?}", entry.map_or(0, |entry| entry.0);
    BeginUpload { path, replace } "BeginUpload path={path:?} replace={replace}";
    OpenChunk { upload, ordinal, avoid } "OpenChunk upload={} ordinal={ordinal} avoid={}", upload.0, avoid.len();
    SealChunk { upload, chunk, version, length }
        "SealChunk {} upload={} len={}", At(*chunk, *version), upload.0, length.unwrap_or(0);
    KeepUpload { upload } "KeepUpload upload={}", upload.0;
    CompleteUpload { upload, length } "CompleteUpload upload={} len={length}", upload.0;
    AbortUpload { upload } "AbortUpload upload={}", upload.0;
    Locate { path, offset, length } "Locate path={path:?} at={offset} len={length}";
    LocateFile { file, offset, length } "LocateFile id={} at={offset} len={length}", file.0;
    CreateFile { path, mode } "CreateFile path={path:?} mode={mode:o}";
    OpenTail { file, term, avoid } "OpenTail id={} term={} avoid={}", file.0, term.0, avoid.len();
    SealTail { file, chunk, version, writer } "SealTail {} id={} {writer}", At(*chunk, *version), file.0;
    TakeTail { file } "TakeTail id={}", file.0;
    ReleaseTail { file, term } "ReleaseTail id={} term={}", file.0, term.0;
    ReportBadReplica { chunk, version, server } "ReportBadReplica {} on={server}", At(*chunk, *version);
    Drain { server, draining } "Drain {server} {draining}";
    ClusterStatus {} "ClusterStatus";
    Fsck { after, limit } "Fsck after={} limit={limit}", after.map_or(0, |chunk| chunk.0);
    ListStrays { after, limit } "ListStrays after={} limit={limit}", after.map_or(0, |chunk| chunk.0);
    Publish { from, to, replaces } "Publish {from} -> {to} replaces={replaces:?}";
    AddMaster { address, votes } "AddMaster {address} votes={votes}";
    RemoveMaster { address } "RemoveMaster {address}";
    Invite { role, name } "Invite {role} {name:?}";
    Join { server } "Join server={}", server.map_or(0, |server| server.0);
    Revoke { name } "Revoke {name:?}";
    ListMembers { after, limit } "ListMembers after={after:?} limit={limit}";
    Masters {} "Masters";
    BeginPack { options } "BeginPack n={}", options.replication;
    Edit { pack, edits } "Edit pack={} count={}{}", pack.0, edits.len(), First(edits.first());
    EndPack { pack } "EndPack pack={}", pack.0;
    CheckCreate { path, replace } "CheckCreate path={path:?} replace={replace}";
    ListParts { after } "ListParts after={}", after.map_or(0, |place| place.file.0);
    AskCleaning {} "AskCleaning";
    ListScattered { from } "ListScattered from={}", from.map_or(0, |place| place.file.0);
    FindUsers { chunk } "FindUsers {chunk}";
    WeighSnapshots { path, names } "WeighSnapshots path={path:?} names={names:?}";
    StatFile { file } "StatFile id={}", file.0;
    MakeNode { path, mode, kind } "MakeNode path={path:?} mode={mode:o} kind={kind:?}";
    Unlink { path, directory } "Unlink path={path:?} directory={directory}";
    Move { from, to, replace } "Move from={from:?} to={to:?} replace={replace}";
    SetAttributes { file, mode, owner, group, modified }
        "SetAttributes id={} mode={:?} owner={owner:?} group={group:?} modified={:?}",
        file.0, mode.map(|mode| alloc::format!("{mode:o}")), modified.map(|at| at.0);
    Link { file, to } "Link id={} to={to:?}", file.0;
    SetXattr { file, name } "SetXattr id={} name={name:?}", file.0;
    Xattrs { file } "Xattrs id={}", file.0;
    SetClass { path, class, replicas } "SetClass path={path:?} class={class:?} replicas={replicas}";
    ListClasses { path } "ListClasses path={path:?}";
    CreateSnapshot { path, name } "CreateSnapshot path={path:?} name={name:?}";
    DeleteSnapshot { path, name } "DeleteSnapshot path={path:?} name={name:?}";
    ListSnapshots { path } "ListSnapshots path={path:?}";
    KeepSnapshots { path, schedule } "KeepSnapshots path={path:?} {schedule:?}";
    SetLock { holder, file, lock } "SetLock id={} holder={} {lock:?}", file.0, holder.0;
    TestLock { holder, file, lock } "TestLock id={} holder={} {lock:?}", file.0, holder.0;
    RestoreSnapshot { path, name, keep_as } "RestoreSnapshot path={path:?} name={name:?} keep_as={keep_as:?}";
    RenameSnapshot { path, from, to } "RenameSnapshot path={path:?} from={from:?} to={to:?}";
    DiffSnapshots { path, from, to, after }
        "DiffSnapshots path={path:?} from={from:?} to={to:?} after={}", after.map_or(0, |place| place.line);
    DeleteWithSnapshots { path, recursive, dry_run }
        "DeleteWithSnapshots path={path:?} recursive={recursive} dry_run={dry_run}";
    BorrowSnapshot { path, name, pack, copy } "BorrowSnapshot path={path:?} name={name:?} pack={} copy={copy:?}", pack.0;
    CheckClass { path, after } "CheckClass path={path:?} after={}", after.map_or(0, |file| file.0);
    SetColdAfter { path, replicas, after_ms } "SetColdAfter path={path:?} replicas={replicas} after={after_ms}ms";
    Changes { holder, pack, first, steps }
        "Changes holder={} pack={} after={first} count={}{}", holder.0, pack.0, steps.len(), First(steps.first());
    Renew { holder } "Renew holder={}", holder.0;
}

/// Formats the first element of a list, if there is one.
struct First<T>(Option<T>);

impl<T: Debug> Display for First<T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |first| write!(f, " first={first:?}"))
    }
}
