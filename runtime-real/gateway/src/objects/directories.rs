//! The directories that keys imply, and directory markers. The gateway creates a missing directory with the first
//! object in it, and removes it with the last, unless someone has changed it in between.

use std::collections::BTreeSet;

use cairn_client::{ClientError, FileStatus, MasterError, MasterReply, MasterRequest, Replaces};
use cairn_core_types::levels;
use cairn_core_types::message::CreationMode;
use futures_util::{StreamExt as _, stream};
use s3s::{S3Result, s3_error};

use super::deleting::DELETE_CONCURRENCY;
use crate::access::User;
use crate::errors::{if_there, is_missing, refused};
use crate::ids;
use crate::metadata::Notes;
use crate::names::Place;
use crate::permissions::{READ, SEARCH, WRITE, of_marker};
use crate::store::{ATTEMPTS, parent, set_mode, touch};

/// The mode of a new directory. Under a default ACL, the ACL limits it instead of the umask.
const DIRECTORY_MODE: u16 = CreationMode::encode(0o777, 0o022);
/// The mode with which earlier releases created directories.
pub(crate) const USUAL_MODE: u16 = 0o755;

/// Returns a hash of the identity and the permissions of the directory at `path`.
fn fingerprint(path: &str, directory: &FileStatus) -> String {
    let FileStatus { node, owner, group, mode, acl, default_acl, .. } = directory;
    let name = &path[parent(path).len()..];
    ids::hash(&serde_json::to_vec(&(node.0, name, owner, group, mode, acl, default_acl)).unwrap_or_default())
}

/// Whether the gateway created a directory, and its name and permissions are still the same.
fn is_as_created(path: &str, directory: &FileStatus, notes: &Notes) -> bool {
    match &notes.created {
        Some(created) => *created == fingerprint(path, directory),
        // Earlier releases recorded nothing, but a client asked for a directory that has a marker.
        None => notes.marker && directory.mode == notes.asked.unwrap_or(USUAL_MODE),
    }
}

/// Returns the value of [`Notes::created`] for a directory that has a marker, or has just lost it.
fn record(path: &str, directory: &FileStatus, is_removable: bool) -> Option<String> {
    Some(if is_removable { fingerprint(path, directory) } else { String::new() })
}

impl User {
    /// Creates the missing directories from the bucket down to `path`, the last with `mode`. If a concurrent
    /// request removes one of them, the caller finds it missing again.
    async fn make_directories(&self, place: &Place, path: &str, mode: u16) -> S3Result<()> {
        let to_s3_error = |error| refused(error, &place.bucket);
        let first = match self.cluster.stat(path).await {
            Err(ClientError::Master(MasterError::NotFound(missing)))
                if missing.len() > place.bucket.len() =>
            {
                missing
            }
            Ok(status) if !status.directory => {
                return Err(to_s3_error(MasterError::NotADirectory(status.path).into()));
            }
            found => return found.map(drop).map_err(to_s3_error),
        };
        let ends = path.match_indices('/').map(|(at, _)| at).chain([path.len()]);
        for directory in ends.filter(|end| *end >= first.len()).map(|end| &path[..end]) {
            // One at a time, because only that shows which of them this request created.
            let made = async {
                self.cluster
                    .mkdir(directory, false, if directory == path { mode } else { DIRECTORY_MODE })
                    .await?;
                let mut status = self.cluster.stat(directory).await?;
                if directory != path || mode == DIRECTORY_MODE {
                    status = self.admit_owner(status, READ | WRITE | SEARCH).await?;
                }
                let notes = Notes { created: Some(fingerprint(directory, &status)), ..Notes::of(&status) };
                self.cluster.publish(directory, directory, Replaces::File(status.id), notes.text()).await
            };
            match made.await {
                Ok(_) | Err(ClientError::Master(MasterError::AlreadyExists(_) | MasterError::Changed(_))) => {
                }
                Err(error) if is_missing(&error) => break,
                Err(error) => {
                    self.prune(&place.bucket, parent(directory)).await;
                    return Err(to_s3_error(error));
                }
            }
        }
        Ok(())
    }

    pub(crate) async fn make_parents(&self, place: &Place) -> S3Result<()> {
        self.make_directories(place, parent(&place.path), DIRECTORY_MODE).await
    }

    /// Stores a directory marker, the object for a key with a trailing slash. `mode` holds the object's
    /// permission bits, if the request specified any. They become the directory's mode, which governs other
    /// objects too, only if the directory is empty and the request may change ACLs.
    pub(crate) async fn mark(&self, place: &Place, notes: Notes, mode: Option<u16>) -> S3Result<FileStatus> {
        let mode = mode.filter(|_| self.may_set_shared_mode(&format!("{}/", place.key())));
        self.store_marker(place, notes, mode, |directory| directory.length == 0).await
    }

    /// Applies `PutObjectAcl` to a directory marker, and so to the directory.
    pub(crate) async fn set_marker_mode(&self, place: &Place, notes: Notes, mode: u16) -> S3Result<()> {
        if !self.may_set_shared_mode(&format!("{}/", place.key())) {
            return Err(s3_error!(
                AccessDenied,
                "a bucket policy does not grant changing the ACL of a directory"
            ));
        }
        self.store_marker(place, notes, Some(mode), |_| true).await.map(drop)
    }

    async fn store_marker(
        &self,
        place: &Place,
        notes: Notes,
        mode: Option<u16>,
        takes_mode: fn(&FileStatus) -> bool,
    ) -> S3Result<FileStatus> {
        let (path, wanted) = (&*place.path, mode.map(of_marker));
        let to_s3_error = |error| refused(error, &place.bucket);
        for _ in 0..ATTEMPTS {
            self.make_directories(place, path, wanted.unwrap_or(DIRECTORY_MODE)).await?;
            let found = if_there(self.cluster.stat(path).await).map_err(to_s3_error)?;
            let Some(mut there) = found.filter(|there| there.directory) else { continue };
            let old = Notes::of(&there);
            let is_removable = is_as_created(path, &there, &old);
            let wanted = wanted.filter(|_| takes_mode(&there));
            if let Some(wanted) = wanted.filter(|wanted| *wanted != there.mode & 0o777) {
                there = set_mode(&self.cluster, &there, wanted).await.map_err(to_s3_error)?;
            }
            let created = record(path, &there, is_removable);
            let text = Notes { marker: true, asked: wanted.or(old.asked), created, ..notes.clone() }
                .checked_text()?;
            let marked = async {
                let status = self.cluster.publish(path, path, Replaces::File(there.id), text).await?;
                if old.marker { touch(&self.cluster, &status).await } else { Ok(status) }
            };
            match marked.await {
                Err(ClientError::Master(MasterError::NotFound(_) | MasterError::Changed(_))) => {}
                marked => return marked.map_err(to_s3_error),
            }
        }
        Err(s3_error!(SlowDown, "other clients keep removing this directory; retry later"))
    }

    /// Deletes a directory marker. The directory stays if it contains other objects.
    pub(crate) async fn unmark(&self, place: &Place, directory: &FileStatus) -> S3Result<()> {
        let (path, old) = (&*place.path, Notes::of(directory));
        let created = record(path, directory, is_as_created(path, directory, &old));
        let left = Notes { asked: old.asked, created, ..Notes::default() }.text();
        let root = if self.owns(directory) { None } else { self.overriding(path).await };
        let user = root.as_ref().unwrap_or(self);
        let done = user.cluster.publish(path, path, Replaces::File(directory.id), left).await;
        if_there(done).map_err(|error| refused(error, &place.bucket))?;
        user.prune(&place.bucket, path).await;
        Ok(())
    }

    /// Removes a directory and then its ancestors within the bucket, as long as they are empty, were created
    /// by the gateway, and are unchanged. A failure leaves an empty directory, which does no harm.
    pub(crate) async fn prune(&self, bucket: &str, mut path: &str) {
        while path.len() > bucket.len() {
            let Ok(directory) = self.cluster.stat(path).await else { break };
            let notes = Notes::of(&directory);
            let is_unused = directory.directory && directory.length == 0 && !notes.marker;
            if !is_unused
                || !is_as_created(path, &directory, &notes)
                || Box::pin(self.is_configured(path, &directory)).await != Ok(false)
            {
                break;
            }
            // This fails, as it should, if another client has just stored an object there.
            if self.remove_directory(path).await.is_err() {
                break;
            }
            self.directories.forget(path);
            path = parent(path);
        }
    }

    /// Removes an empty directory without putting it in the trash.
    async fn remove_directory(&self, path: &str) -> cairn_client::Result<()> {
        if self.cluster.feature_level().await? >= levels::SAFETY {
            let request = MasterRequest::Unlink { path: path.to_owned(), directory: true, keep_ms: Some(0) };
            return self.cluster.master(request).await.map(drop);
        }
        let entry = self.cluster.delete(path, false).await?;
        let _ = self.cluster.purge_trash(&[entry]).await;
        Ok(())
    }

    pub(crate) async fn prune_all(&self, bucket: &str, paths: BTreeSet<String>) {
        let prunes = paths.into_iter().map(|path| async move { self.prune(bucket, &path).await });
        stream::iter(prunes).buffer_unordered(DELETE_CONCURRENCY).collect::<()>().await;
    }

    /// Whether a directory has a storage class, a quota, snapshots or extended attributes of its own.
    async fn is_configured(&self, path: &str, directory: &FileStatus) -> cairn_client::Result<bool> {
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
        let made = FileStatus { directory: true, mode: 0o2755, ..crate::tests::status() };
        let notes = Notes { created: record("/b/a", &made, true), ..Notes::default() };
        assert!(is_as_created("/b/a", &made, &notes) && is_as_created("/renamed/a", &made, &notes));
        assert!(!is_as_created("/b/renamed", &made, &notes));
        for changed in [
            FileStatus { mode: 0o2750, ..made.clone() },
            FileStatus { owner: "bob".into(), ..made.clone() },
            FileStatus { group: "team".into(), ..made.clone() },
            FileStatus { node: FileId(9), ..made.clone() },
        ] {
            assert!(!is_as_created("/b/a", &changed, &notes), "{changed:?}");
        }
        let (plain, old_marker) =
            (FileStatus { mode: USUAL_MODE, ..made }, Notes { marker: true, ..Notes::default() });
        assert!(
            !is_as_created("/b/a", &plain, &Notes::default()) && is_as_created("/b/a", &plain, &old_marker)
        );
        assert!(!is_as_created(
            "/b/a",
            &plain,
            &Notes { created: record("/b/a", &plain, false), ..old_marker }
        ));
    }
}
