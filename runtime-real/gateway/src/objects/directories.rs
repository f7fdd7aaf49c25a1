//! The directories that keys imply, and directory markers. The gateway creates a missing directory with the
//! first object in it, and removes it with the last, unless someone has changed it in between.

use std::collections::BTreeSet;

use cairn_client::{ClientError, FileStatus, MasterError, MasterReply, MasterRequest, Replaces};
use cairn_core_types::levels;
use cairn_core_types::message::CreationMode;
use futures_util::{StreamExt as _, stream};
use s3s::{S3Result, s3_error};

use super::deleting::DELETE_CONCURRENCY;
use crate::access::User;
use crate::errors::{if_exists, is_missing, s3_error_for};
use crate::ids;
use crate::metadata::ObjectMetadata;
use crate::names::ObjectPath;
use crate::permissions::{READ, SEARCH, WRITE, marker_mode};
use crate::store::{ATTEMPTS, parent, set_mode, touch};

/// The mode of a new directory. Under a default ACL, the ACL limits it instead of the umask.
const DIRECTORY_MODE: u16 = CreationMode::encode(0o777, 0o022);
/// The mode with which earlier releases created directories.
pub(crate) const USUAL_MODE: u16 = 0o755;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirectoryRemoval {
    ToTrash,
    Permanent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DirectoryLifetime {
    UntilEmpty,
    Permanent,
}

/// Returns a hash of `id`, and of the name and the permissions of the directory at `path`.
fn fingerprint_of(id: u64, path: &str, directory: &FileStatus) -> String {
    let FileStatus { owner, group, mode, acl, default_acl, .. } = directory;
    let name = &path[parent(path).len()..];
    ids::hash(&serde_json::to_vec(&(id, name, owner, group, mode, acl, default_acl)).unwrap_or_default())
}

/// Whether the gateway created a directory, and its name and permissions are still the same.
fn is_as_created(path: &str, directory: &FileStatus, metadata: &ObjectMetadata) -> bool {
    match (&metadata.portable_fingerprint, &metadata.fingerprint) {
        (Some(fingerprint), _) => *fingerprint == fingerprint_of(0, path, directory),
        (None, Some(fingerprint)) => *fingerprint == fingerprint_of(directory.node.0, path, directory),
        // Earlier releases recorded nothing, but a client asked for a directory that has a marker.
        (None, None) => metadata.marker && directory.mode == metadata.requested_mode.unwrap_or(USUAL_MODE),
    }
}

/// Records in `metadata` whether the directory, as it is now, is to go with its last object.
fn fingerprinted(
    metadata: ObjectMetadata,
    path: &str,
    directory: &FileStatus,
    lifetime: DirectoryLifetime,
) -> ObjectMetadata {
    let fingerprint =
        |id| (lifetime == DirectoryLifetime::UntilEmpty).then(|| fingerprint_of(id, path, directory));
    ObjectMetadata {
        fingerprint: Some(fingerprint(directory.node.0).unwrap_or_default()),
        portable_fingerprint: fingerprint(0),
        ..metadata
    }
}

impl User {
    /// Creates the missing directories from the bucket down to `path`, the last with `mode`. If a concurrent
    /// request removes one of them, the caller finds it missing again.
    async fn make_directories(&self, object: &ObjectPath, path: &str, mode: u16) -> S3Result<()> {
        let to_s3_error = |error| s3_error_for(error, &object.bucket);
        let first_missing = match self.cluster.stat(path).await {
            Err(ClientError::Master(MasterError::NotFound(missing)))
                if missing.len() > object.bucket.len() =>
            {
                missing
            }
            Ok(status) if !status.directory => {
                return Err(to_s3_error(MasterError::NotADirectory(status.path).into()));
            }
            found => return found.map(drop).map_err(to_s3_error),
        };
        let ends = path.match_indices('/').map(|(at, _)| at).chain([path.len()]);
        for directory in ends.filter(|end| *end >= first_missing.len()).map(|end| &path[..end]) {
            // One at a time, because only that shows which of them this request created.
            let creation = async {
                self.cluster
                    .mkdir(directory, false, if directory == path { mode } else { DIRECTORY_MODE })
                    .await?;
                let mut status = self.cluster.stat(directory).await?;
                if directory != path || mode == DIRECTORY_MODE {
                    status = self.admit_owner(status, READ | WRITE | SEARCH).await?;
                }
                let metadata = fingerprinted(
                    ObjectMetadata::of(&status),
                    directory,
                    &status,
                    DirectoryLifetime::UntilEmpty,
                );
                self.cluster.publish(directory, directory, Replaces::File(status.id), metadata.text()).await
            };
            match creation.await {
                Ok(_) | Err(ClientError::Master(MasterError::AlreadyExists(_) | MasterError::Changed(_))) => {
                }
                Err(error) if is_missing(&error) => break,
                Err(error) => {
                    self.prune(&object.bucket, parent(directory)).await;
                    return Err(to_s3_error(error));
                }
            }
        }
        Ok(())
    }

    pub(crate) async fn make_parents(&self, object: &ObjectPath) -> S3Result<()> {
        self.make_directories(object, parent(&object.path), DIRECTORY_MODE).await
    }

    /// Stores a directory marker, the object for a key with a trailing slash. `mode` holds the object's
    /// permission bits, if the request specified any. They become the directory's mode, which governs other
    /// objects too, only if the directory is empty and the request may change ACLs.
    pub(crate) async fn mark(
        &self,
        object: &ObjectPath,
        metadata: ObjectMetadata,
        mode: Option<u16>,
    ) -> S3Result<FileStatus> {
        let mode = mode.filter(|_| self.may_set_shared_mode(&format!("{}/", object.key())));
        self.store_marker(object, metadata, mode, |directory| directory.length == 0).await
    }

    /// Applies `PutObjectAcl` to a directory marker, and so to the directory.
    pub(crate) async fn set_marker_mode(
        &self,
        object: &ObjectPath,
        metadata: ObjectMetadata,
        mode: u16,
    ) -> S3Result<()> {
        if !self.may_set_shared_mode(&format!("{}/", object.key())) {
            return Err(s3_error!(
                AccessDenied,
                "a bucket policy does not grant changing the ACL of a directory"
            ));
        }
        self.store_marker(object, metadata, Some(mode), |_| true).await.map(drop)
    }

    async fn store_marker(
        &self,
        object: &ObjectPath,
        metadata: ObjectMetadata,
        mode: Option<u16>,
        takes_mode: fn(&FileStatus) -> bool,
    ) -> S3Result<FileStatus> {
        let path = &*object.path;
        let new_mode = mode.map(marker_mode);
        let to_s3_error = |error| s3_error_for(error, &object.bucket);
        for _ in 0..ATTEMPTS {
            self.make_directories(object, path, new_mode.unwrap_or(DIRECTORY_MODE)).await?;
            let found = if_exists(self.cluster.stat(path).await).map_err(to_s3_error)?;
            let Some(mut directory) = found.filter(|directory| directory.directory) else { continue };
            let old = ObjectMetadata::of(&directory);
            let is_removable = is_as_created(path, &directory, &old);
            let new_mode = new_mode.filter(|_| takes_mode(&directory));
            if let Some(new_mode) = new_mode.filter(|new_mode| *new_mode != directory.mode & 0o777) {
                directory = set_mode(&self.cluster, &directory, new_mode).await.map_err(to_s3_error)?;
            }
            let requested_mode = new_mode.or(old.requested_mode);
            let marker = ObjectMetadata { marker: true, requested_mode, ..metadata.clone() };
            let lifetime =
                if is_removable { DirectoryLifetime::UntilEmpty } else { DirectoryLifetime::Permanent };
            let text = fingerprinted(marker, path, &directory, lifetime).checked_text()?;
            let marked = async {
                let status = self.cluster.publish(path, path, Replaces::File(directory.id), text).await?;
                if old.marker { touch(&self.cluster, &status).await } else { Ok(status) }
            };
            match marked.await {
                Err(ClientError::Master(MasterError::NotFound(_) | MasterError::Changed(_))) => {}
                marked => return marked.map_err(to_s3_error),
            }
        }
        Err(s3_error!(SlowDown, "other clients keep removing this directory; retry later"))
    }

    /// Deletes a directory marker. The directory stays if it has entries. Returns whether it is the gateway's
    /// and unchanged, and so is to go with its last object.
    pub(crate) async fn unmark(&self, object: &ObjectPath, directory: &FileStatus) -> S3Result<bool> {
        let path = &*object.path;
        let old = ObjectMetadata::of(directory);
        let is_removable = is_as_created(path, directory, &old);
        let unmarked = ObjectMetadata { requested_mode: old.requested_mode, ..ObjectMetadata::default() };
        let lifetime =
            if is_removable { DirectoryLifetime::UntilEmpty } else { DirectoryLifetime::Permanent };
        let unmarked_metadata = fingerprinted(unmarked, path, directory, lifetime).text();
        let root = if self.owns(directory) { None } else { self.overriding(path).await };
        let user = root.as_ref().unwrap_or(self);
        let result = user.cluster.publish(path, path, Replaces::File(directory.id), unmarked_metadata).await;
        if_exists(result).map_err(|error| s3_error_for(error, &object.bucket))?;
        user.prune(&object.bucket, path).await;
        Ok(is_removable)
    }

    /// Removes a directory and then its ancestors within the bucket, as long as they are empty, were created
    /// by the gateway, and are unchanged. A failure leaves an empty directory, which does no harm.
    pub(crate) async fn prune(&self, bucket: &str, mut path: &str) {
        while path.len() > bucket.len() {
            let Ok(directory) = self.cluster.stat(path).await else { break };
            let metadata = ObjectMetadata::of(&directory);
            let is_unused = directory.directory && directory.length == 0 && !metadata.marker;
            if !is_unused
                || !is_as_created(path, &directory, &metadata)
                || Box::pin(self.is_configured(path, &directory)).await != Ok(false)
            {
                break;
            }
            // This fails, as it should, if another client has just stored an object there.
            if self.remove_directory(path, DirectoryRemoval::Permanent).await.is_err() {
                break;
            }
            path = parent(path);
        }
    }

    /// Removes an empty directory, and puts it into the trash if it is to be restorable.
    pub(super) async fn remove_directory(
        &self,
        path: &str,
        removal: DirectoryRemoval,
    ) -> cairn_client::Result<()> {
        if self.cluster.feature_level().await? >= levels::POSIX_FILES {
            let keep_ms = if removal == DirectoryRemoval::ToTrash { None } else { Some(0) };
            self.cluster
                .master(MasterRequest::Unlink { path: path.to_owned(), directory: true, keep_ms })
                .await?;
        } else {
            let entry = self.cluster.delete(path, false).await?;
            if removal == DirectoryRemoval::Permanent {
                let _ = self.cluster.purge_trash(&[entry]).await;
            }
        }
        self.directories.forget(path);
        Ok(())
    }

    pub(crate) async fn prune_all(&self, bucket: &str, paths: BTreeSet<String>) {
        let prunes = paths.into_iter().map(|path| async move { self.prune(bucket, &path).await });
        stream::iter(prunes).buffer_unordered(DELETE_CONCURRENCY).collect::<()>().await;
    }

    /// Whether a directory has a storage class, a quota, snapshots or extended attributes of its own.
    pub(super) async fn is_configured(
        &self,
        path: &str,
        directory: &FileStatus,
    ) -> cairn_client::Result<bool> {
        let (class, quotas, (snapshots, schedules), attributes) = tokio::try_join!(
            self.gateway.class_of(path),
            self.quotas(path),
            self.gateway.snapshots(Some(path.to_owned())),
            self.gateway.master(MasterRequest::Xattrs { file: directory.node }),
        )?;
        Ok(class.from == path
            || quotas.iter().any(|quota| quota.directory == directory.node)
            || snapshots.iter().any(|snapshot| snapshot.path == path)
            || schedules.iter().any(|schedule| schedule.path == path)
            || !matches!(attributes, MasterReply::Xattrs { attributes } if attributes.is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use cairn_client::FileId;

    use super::*;

    #[test]
    fn only_an_unchanged_directory_of_the_gateway_is_removable() {
        let original = FileStatus { directory: true, mode: 0o2755, ..crate::tests::status() };
        let metadata =
            fingerprinted(ObjectMetadata::default(), "/b/a", &original, DirectoryLifetime::UntilEmpty);
        assert!(
            is_as_created("/b/a", &original, &metadata) && is_as_created("/renamed/a", &original, &metadata)
        );
        assert!(!is_as_created("/b/renamed", &original, &metadata));
        for changed in [
            FileStatus { mode: 0o2750, ..original.clone() },
            FileStatus { owner: "bob".into(), ..original.clone() },
            FileStatus { group: "team".into(), ..original.clone() },
        ] {
            assert!(!is_as_created("/b/a", &changed, &metadata), "{changed:?}");
        }
        let mirrored = FileStatus { node: FileId(9), ..original.clone() };
        assert!(is_as_created("/b/a", &mirrored, &metadata));
        let released = ObjectMetadata { portable_fingerprint: None, ..metadata };
        assert!(is_as_created("/b/a", &original, &released) && !is_as_created("/b/a", &mirrored, &released));
        let plain = FileStatus { mode: USUAL_MODE, ..original };
        let old_marker = ObjectMetadata { marker: true, ..ObjectMetadata::default() };
        assert!(
            !is_as_created("/b/a", &plain, &ObjectMetadata::default())
                && is_as_created("/b/a", &plain, &old_marker)
        );
        assert!(!is_as_created(
            "/b/a",
            &plain,
            &fingerprinted(old_marker, "/b/a", &plain, DirectoryLifetime::Permanent)
        ));
    }
}
