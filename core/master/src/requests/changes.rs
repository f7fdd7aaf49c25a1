//! Converts client requests into log changes.

use cairn_core_catalog::command::Change;
use cairn_core_catalog::{Catalog, resolve_options};
use cairn_core_types::access::Sha256Digest;
use cairn_core_types::config::MasterConfig;
use cairn_core_types::levels;
use cairn_core_types::message::routed::{ChangeRequest, VerbatimRequest};
use cairn_core_types::message::{ClassSetting, FencingToken, Identity, StorageClass, StorageOptions};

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

/// Converts a request into the change that has its name and fields.
pub(crate) fn to_verbatim_change(identity: Identity, request: VerbatimRequest) -> Change {
    cairn_core_types::verbatim_change!(request, Change, identity)
}

/// Converts a request into a change, with storage options that follow the storage class of its path.
pub(crate) fn to_change(
    catalog: &Catalog,
    config: &MasterConfig,
    identity: &Identity,
    request: ChangeRequest,
) -> Change {
    let identity = identity.clone();
    // The snapshots of a standby keep what its mirror replaces.
    let undelete_ms = if FencingToken::of(&identity).is_some() { 0 } else { config.undelete_ms };
    let or_default = |replicas| if replicas == 0 { config.replication } else { replicas };
    match request {
        ChangeRequest::Rename { from, to, replace } => {
            Change::Rename { identity, from, to, replace, undelete_ms }
        }
        ChangeRequest::Concat { sources, to, replace, mode } => {
            Change::Concat { identity, sources, to, replace, mode, undelete_ms }
        }
        ChangeRequest::Delete { path, recursive } => {
            Change::Delete { identity, path, recursive, undelete_ms }
        }
        ChangeRequest::BeginUpload { path, replace, mode, options } => {
            let options = options_at(catalog, config, &path, options);
            Change::BeginUpload { identity, path, replace, mode, options }
        }
        ChangeRequest::CompleteUpload { upload, length } => {
            Change::CompleteUpload { identity, upload, length, undelete_ms }
        }
        ChangeRequest::CreateFile { path, mode, options } => {
            let options = options_at(catalog, config, &path, options);
            Change::CreateFile { identity, path, mode, options }
        }
        ChangeRequest::PublishNew { from, to, replaces, notes, mode }
            if catalog.supports_quotas_and_acls() =>
        {
            Change::PublishNew { identity, from, to, replaces, notes, mode, undelete_ms }
        }
        // While masters of an earlier release are present, a published file keeps its attributes.
        ChangeRequest::Publish { from, to, replaces, notes }
        | ChangeRequest::PublishNew { from, to, replaces, notes, .. } => {
            Change::Publish { identity, from, to, replaces, notes, undelete_ms }
        }
        ChangeRequest::TakeTail { file } => Change::TakeTail { identity, file: catalog.file_of(file) },
        ChangeRequest::ReleaseTail { file, term } => {
            Change::ReleaseTail { identity, file: catalog.file_of(file), term }
        }
        ChangeRequest::OpenStream { path, opening, mode, options, holder, term } => {
            let options = options_at(catalog, config, &path, options);
            Change::OpenStream { identity, path, opening, mode, options, holder, term, undelete_ms }
        }
        ChangeRequest::ConcatInto { files } => Change::ConcatInto { identity, files, undelete_ms },
        ChangeRequest::Invite { hash, role, name, groups, valid_ms } => {
            Change::Invite { identity, hash: Sha256Digest(hash), role, name, groups, valid_ms }
        }
        ChangeRequest::Revoke { name } => Change::Revoke { identity, name },
        ChangeRequest::BeginPack { options } => {
            let options = pack_options(catalog, config, options);
            Change::BeginPack { identity, options }
        }
        ChangeRequest::Edit { pack, edits } => Change::Edit { identity, pack, edits, undelete_ms },
        ChangeRequest::MakeNode { path, mode, kind, target, options } => {
            let options = options_at(catalog, config, &path, options);
            Change::MakeNode { identity, path, mode, kind, target, options }
        }
        ChangeRequest::Unlink { path, directory, keep_ms } => {
            Change::Unlink { identity, path, directory, keep_ms, undelete_ms }
        }
        ChangeRequest::Move { from, to, replace, keep_ms } => {
            Change::Move { identity, from, to, replace, keep_ms, undelete_ms }
        }
        ChangeRequest::SetAttributesNs { file, mode, owner, group, modified }
            if catalog.rules().level >= levels::PRECISE_TIMES =>
        {
            Change::SetAttributesNs { identity, file, mode, owner, group, modified }
        }
        ChangeRequest::SetAttributesNs { file, mode, owner, group, modified } => {
            Change::SetAttributes { identity, file, mode, owner, group, modified: Some(modified.to_ms()) }
        }
        ChangeRequest::MoveWithWhiteout { from, to, replace, keep_ms } => {
            Change::MoveWithWhiteout { identity, from, to, replace, keep_ms, undelete_ms }
        }
        ChangeRequest::MakeUnnamed { directory, mode, options } => {
            Change::MakeUnnamed { identity, directory, mode, options: resolve_options(options, config) }
        }
        ChangeRequest::SetClass { path, class: Some(StorageClass::Cold), replicas } => Change::SetCold {
            identity,
            path,
            replicas: or_default(replicas),
            after_ms: config.cold_after_ms,
            at_once: true,
        },
        ChangeRequest::SetColdAfter { path, replicas, after_ms } => {
            Change::SetCold { identity, path, replicas: or_default(replicas), after_ms, at_once: false }
        }
        ChangeRequest::SetClass { path, class, replicas } => {
            let replicas = match (replicas, class) {
                (0, Some(StorageClass::Scratch)) => SCRATCH_REPLICAS,
                _ => or_default(replicas),
            };
            Change::SetClass { identity, path, keeping: class.map(|class| ClassSetting { class, replicas }) }
        }
        ChangeRequest::BorrowSnapshot { path, name, pack, copy }
            if catalog.rules().level >= levels::SNAPSHOT_MANAGEMENT =>
        {
            Change::BorrowSnapshot { identity, path, name, pack, copy }
        }
        // While masters of an older release are present, the snapshot is an ordinary one that the client must
        // delete.
        ChangeRequest::CreateSnapshot { path, name } | ChangeRequest::BorrowSnapshot { path, name, .. } => {
            Change::Snapshot { identity, path, name, by_schedule: false }
        }
        ChangeRequest::DeleteSnapshot { path, name } => Change::DropSnapshot { identity, path, name },
        ChangeRequest::RestoreSnapshot { path, name, keep_as } => {
            Change::RestoreSnapshot { identity, path, name, keep_as, undelete_ms }
        }
        ChangeRequest::DeleteWithSnapshots { path, recursive, .. } => {
            Change::DeleteWithSnapshots { identity, path, recursive, undelete_ms }
        }
        ChangeRequest::SetVersioning { path, action } => {
            Change::SetVersioning { identity, path, action, undelete_ms }
        }
        ChangeRequest::ChangeVersions { path, changes } => {
            let options = resolve_options(StorageOptions::default(), config);
            Change::ChangeVersions { identity, path, changes, options, undelete_ms }
        }
        ChangeRequest::PublishLocked { from, to, replaces, notes, mode, lock } => {
            Change::PublishLocked { identity, from, to, replaces, notes, mode, lock, undelete_ms }
        }
        ChangeRequest::Standby { path, action } => Change::Standby { identity, path, action },
    }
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
