//! Converts client requests into log changes.

use cairn_core_catalog::command::Change;
use cairn_core_catalog::{Catalog, resolve_options};
use cairn_core_types::access::Sha256Digest;
use cairn_core_types::config::MasterConfig;
use cairn_core_types::levels;
use cairn_core_types::message::{
    FencingToken, Identity, Keeping, MasterRequest, StorageClass, StorageOptions,
};

/// The default number of replicas for class `scratch`, which need not be durable.
pub(crate) const SCRATCH_REPLICAS: u8 = 2;

/// Returns the storage options of a new pack.
fn pack_options(catalog: &Catalog, config: &MasterConfig, requested: StorageOptions) -> StorageOptions {
    let mut options = resolve_options(requested, config);
    if catalog.has_classes() {
        // Packed data may belong to a class that requires more replicas than its writer requested.
        let replication = config.replication;
        if options.replication < replication {
            options.replication = replication;
            options.quorum = replication / 2 + 1;
        }
        // The file may also have fewer replicas by now than its writer knows.
        options.quorum = options.quorum.min(options.replication);
    }
    options
}

/// Converts a request into a change, with storage options that follow the storage class of its path. Returns
/// the request itself if it does not map directly to a change.
#[expect(
    clippy::result_large_err,
    reason = "the request is passed on, and boxing it would slow down every read"
)]
pub(crate) fn to_change(
    catalog: &Catalog,
    config: &MasterConfig,
    identity: &Identity,
    body: MasterRequest,
) -> Result<Change, MasterRequest> {
    let identity = identity.clone();
    // The snapshots of a standby keep what its mirror replaces.
    let undelete_ms = if FencingToken::of(&identity).is_some() { 0 } else { config.undelete_ms };
    let or_default = |replicas| if replicas == 0 { config.replication } else { replicas };
    Ok(match body {
        MasterRequest::Mkdir { path, parents, mode } => Change::Mkdir { identity, path, parents, mode },
        MasterRequest::Chmod { path, mode } => Change::Chmod { identity, path, mode },
        MasterRequest::SetModified { path, modified } => Change::SetModified { identity, path, modified },
        MasterRequest::PurgeTrash { entries } => Change::PurgeTrash { identity, entries },
        MasterRequest::Chown { path, owner, group } => Change::Chown { identity, path, owner, group },
        MasterRequest::Rename { from, to, replace } => {
            Change::Rename { identity, from, to, replace, undelete_ms }
        }
        MasterRequest::Concat { sources, to, replace, mode } => {
            Change::Concat { identity, sources, to, replace, mode, undelete_ms }
        }
        MasterRequest::Delete { path, recursive } => {
            Change::Delete { identity, path, recursive, undelete_ms }
        }
        MasterRequest::Restore { entry, path, to } => Change::Restore { identity, entry, path, to },
        MasterRequest::BeginUpload { path, replace, mode, options } => {
            let options = options_at(catalog, config, &path, options);
            Change::BeginUpload { identity, path, replace, mode, options }
        }
        MasterRequest::CompleteUpload { upload, length } => {
            Change::CompleteUpload { identity, upload, length, undelete_ms }
        }
        MasterRequest::AbortUpload { upload } => Change::AbortUpload { identity, upload },
        MasterRequest::CreateFile { path, mode, options } => {
            let options = options_at(catalog, config, &path, options);
            Change::CreateFile { identity, path, mode, options }
        }
        MasterRequest::PublishNew { from, to, replaces, notes, mode }
            if catalog.supports_quotas_and_acls() =>
        {
            Change::PublishNew { identity, from, to, replaces, notes, mode, undelete_ms }
        }
        MasterRequest::SetQuota { path, limits, merge } => Change::SetQuota { identity, path, limits, merge },
        MasterRequest::SetAcl { file, access, default, remove_default, expected } => {
            Change::SetAcl { identity, file, access, default, remove_default, expected }
        }
        // While masters of an earlier release are present, a published file keeps its attributes.
        MasterRequest::Publish { from, to, replaces, notes }
        | MasterRequest::PublishNew { from, to, replaces, notes, .. } => {
            Change::Publish { identity, from, to, replaces, notes, undelete_ms }
        }
        MasterRequest::TakeTail { file } => Change::TakeTail { identity, file: catalog.file_of(file) },
        MasterRequest::ReleaseTail { file, term } => {
            Change::ReleaseTail { identity, file: catalog.file_of(file), term }
        }
        MasterRequest::Drain { server, draining } => Change::Drain { identity, server, draining },
        MasterRequest::Invite { hash, role, name, groups, valid_ms } => {
            Change::Invite { identity, hash: Sha256Digest(hash), role, name, groups, valid_ms }
        }
        MasterRequest::Revoke { name } => Change::Revoke { identity, name },
        MasterRequest::BeginPack { options } => {
            let options = pack_options(catalog, config, options);
            Change::BeginPack { identity, options }
        }
        MasterRequest::Edit { pack, edits } => Change::Edit { identity, pack, edits, undelete_ms },
        MasterRequest::EndPack { pack } => Change::EndPack { identity, pack },
        MasterRequest::MakeNode { path, mode, kind, target, options } => {
            let options = options_at(catalog, config, &path, options);
            Change::MakeNode { identity, path, mode, kind, target, options }
        }
        MasterRequest::Unlink { path, directory, keep_ms } => {
            Change::Unlink { identity, path, directory, keep_ms, undelete_ms }
        }
        MasterRequest::Move { from, to, replace, keep_ms } => {
            Change::Move { identity, from, to, replace, keep_ms, undelete_ms }
        }
        MasterRequest::SetAttributes { file, mode, owner, group, modified } => {
            Change::SetAttributes { identity, file, mode, owner, group, modified }
        }
        MasterRequest::SetAttributesNs { file, mode, owner, group, modified }
            if catalog.rules().level >= levels::PRECISE_TIMES =>
        {
            Change::SetAttributesNs { identity, file, mode, owner, group, modified }
        }
        MasterRequest::SetAttributesNs { file, mode, owner, group, modified } => {
            Change::SetAttributes { identity, file, mode, owner, group, modified: Some(modified.to_ms()) }
        }
        MasterRequest::MoveWithWhiteout { from, to, replace, keep_ms } => {
            Change::MoveWithWhiteout { identity, from, to, replace, keep_ms, undelete_ms }
        }
        MasterRequest::Exchange { first, second } => Change::Exchange { identity, first, second },
        MasterRequest::MakeUnnamed { directory, mode, options } => {
            Change::MakeUnnamed { identity, directory, mode, options: resolve_options(options, config) }
        }
        MasterRequest::HoldFiles { holder, hold, release } => {
            Change::HoldFiles { identity, holder, hold, release }
        }
        MasterRequest::SetXattr { file, name, value, exists } => {
            Change::SetXattr { identity, file, name, value, exists }
        }
        MasterRequest::SetClass { path, class: Some(StorageClass::Cold), replicas } => Change::SetCold {
            identity,
            path,
            replicas: or_default(replicas),
            after_ms: config.cold_after_ms,
            at_once: true,
        },
        MasterRequest::SetColdAfter { path, replicas, after_ms } => {
            Change::SetCold { identity, path, replicas: or_default(replicas), after_ms, at_once: false }
        }
        MasterRequest::SetClass { path, class, replicas } => {
            let replicas = match (replicas, class) {
                (0, Some(StorageClass::Scratch)) => SCRATCH_REPLICAS,
                _ => or_default(replicas),
            };
            Change::SetClass { identity, path, keeping: class.map(|class| Keeping { class, replicas }) }
        }
        MasterRequest::BorrowSnapshot { path, name, pack, copy }
            if catalog.rules().level >= levels::SNAPSHOT_MANAGEMENT =>
        {
            Change::BorrowSnapshot { identity, path, name, pack, copy }
        }
        // While masters of an older release are present, the snapshot is an ordinary one that the client must
        // delete.
        MasterRequest::CreateSnapshot { path, name } | MasterRequest::BorrowSnapshot { path, name, .. } => {
            Change::Snapshot { identity, path, name, by_schedule: false }
        }
        MasterRequest::DeleteSnapshot { path, name } => Change::DropSnapshot { identity, path, name },
        MasterRequest::KeepSnapshots { path, schedule } => Change::KeepSnapshots { identity, path, schedule },
        MasterRequest::RenameSnapshot { path, from, to } => {
            Change::RenameSnapshot { identity, path, from, to }
        }
        MasterRequest::RestoreSnapshot { path, name, keep_as } => {
            Change::RestoreSnapshot { identity, path, name, keep_as, undelete_ms }
        }
        MasterRequest::DeleteWithSnapshots { path, recursive, .. } => {
            Change::DeleteWithSnapshots { identity, path, recursive, undelete_ms }
        }
        MasterRequest::MergeHoles { file, offset, chunk, at, length } => {
            Change::MergeHoles { identity, file, offset, chunk, at, length }
        }
        MasterRequest::Link { file, to } => Change::Link { identity, file, to },
        MasterRequest::SetLock { holder, file, lock } => Change::SetLock { identity, holder, file, lock },
        MasterRequest::SetFeed { path, settings } => Change::SetFeed { identity, path, settings },
        MasterRequest::Standby { path, action } => Change::Standby { identity, path, action },
        // `read_catalog` handles these.
        read @ (MasterRequest::List { .. }
        | MasterRequest::Stat { .. }
        | MasterRequest::StatFile { .. }
        | MasterRequest::Xattrs { .. }
        | MasterRequest::Locate { .. }
        | MasterRequest::LocateFile { .. }
        | MasterRequest::ListExtents { .. }
        | MasterRequest::LocateSmallFiles { .. }
        | MasterRequest::CheckCreate { .. }
        | MasterRequest::TestLock { .. }
        | MasterRequest::KeepUpload { .. }
        | MasterRequest::ListScattered { .. }
        | MasterRequest::AskCleaning
        | MasterRequest::LocateChunks { .. }
        | MasterRequest::FreeRetained
        | MasterRequest::ReportLifecycle { .. }
        | MasterRequest::NextCompaction { .. }
        | MasterRequest::ListTrash { .. }
        | MasterRequest::ListClasses { .. }
        | MasterRequest::ListSnapshots { .. }
        | MasterRequest::DiffSnapshots { .. }
        | MasterRequest::CheckClass { .. }
        | MasterRequest::Usage { .. }
        | MasterRequest::ListQuotas { .. }
        | MasterRequest::ListFeeds
        | MasterRequest::ReadFeed { .. }
        | MasterRequest::ListStandbys
        | MasterRequest::ListChangedNodes { .. }
        | MasterRequest::ListHardLinks { .. }
        | MasterRequest::ListLostFiles { .. }
        | MasterRequest::ListSettings { .. }
        | MasterRequest::OpenDirectory { .. }
        | MasterRequest::StatFileSystem { .. }
        | MasterRequest::ListMembers { .. }
        | MasterRequest::ListStrays { .. }
        | MasterRequest::Fsck { .. }
        | MasterRequest::FeatureLevel
        | MasterRequest::ClusterStatus
        | MasterRequest::Masters) => return Err(read),
        // `route_request` handles these, because they need more than the catalog.
        other @ (MasterRequest::OpenChunk { .. }
        | MasterRequest::SealChunk { .. }
        | MasterRequest::OpenTail { .. }
        | MasterRequest::SealTail { .. }
        | MasterRequest::ReportBadReplica { .. }
        | MasterRequest::FinishRestore
        | MasterRequest::RecoverLog { .. }
        | MasterRequest::ListParts { .. }
        | MasterRequest::FindUsers { .. }
        | MasterRequest::WeighSnapshots { .. }
        | MasterRequest::DeleteFiles { .. }
        | MasterRequest::Changes { .. }
        | MasterRequest::Renew { .. }
        | MasterRequest::AcquireLock { .. }
        | MasterRequest::AwaitLock { .. }
        | MasterRequest::Join { .. }
        | MasterRequest::AddMaster { .. }
        | MasterRequest::RemoveMaster { .. }) => return Err(other),
    })
}

/// Returns the storage options of a new file at `path`.
fn options_at(
    catalog: &Catalog,
    config: &MasterConfig,
    path: &str,
    requested: StorageOptions,
) -> StorageOptions {
    catalog.options_at(path, resolve_options(requested, config))
}
