//! Stores a small object with one append and one edit, both batched with those of concurrent requests.
//!
//! Requests for the same directory share the check that precedes an upload, and the creation of the
//! directory. Neither grants anything: the master checks the edit. If it rejects the edit, the object takes
//! the way of a large one, so that the response is the same.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::{ClientError, FileStatus, Identity, MasterReply, MasterRequest, Replaces};
use cairn_core_client::SmallFile;
use cairn_core_types::message::PackKey;
use s3s::{S3Error, S3Result};
use tokio::sync::OnceCell;

use super::publishing::{Expect, NewObject, is_conflict};
use crate::access::User;
use crate::body::{BLOCK_BYTES, Blocks, Content};
use crate::conditions::Conditions;
use crate::errors::{is_outage, s3_error_for};
use crate::metadata::ObjectMetadata;
use crate::names::ObjectPath;
use crate::permissions::NewMode;
use crate::store::{Destination, parent, staging_error};

/// How long a check is reused. A new storage class affects the choice of a pack after this time.
const CHECK_TTL: Duration = Duration::from_secs(1);
const MAX_DIRECTORIES: usize = 1_024;

/// Whether a body of this declared length is stored by [`User::put_small`].
pub(super) fn is_small(length: Option<i64>) -> bool {
    length.is_some_and(|length| (0..BLOCK_BYTES as i64).contains(&length))
}

/// What one user's requests have learned about a directory.
#[derive(Debug)]
struct Directory {
    identity: Identity,
    since: Instant,
    /// The result of the check, and whether the storage class allows packs.
    checked: OnceCell<(Destination, bool)>,
    created: OnceCell<()>,
    /// Whether the last object had a new key, so that the next one probably has too.
    gets_new_keys: AtomicBool,
}

/// The directories that recently received small objects, by path.
#[derive(Debug, Default)]
pub(crate) struct RecentDirectories(Mutex<HashMap<String, Arc<Directory>>>);

impl RecentDirectories {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<Directory>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, path: &str, identity: Identity) -> Arc<Directory> {
        let mut entries = self.lock();
        let is_valid =
            |cached: &&Arc<Directory>| cached.identity == identity && cached.since.elapsed() < CHECK_TTL;
        if let Some(cached) = entries.get(path).filter(is_valid) {
            return cached.clone();
        }
        if entries.len() >= MAX_DIRECTORIES {
            entries.clear();
        }
        let checked = OnceCell::new();
        let created = OnceCell::new();
        let gets_new_keys = AtomicBool::new(false);
        let new = Arc::new(Directory { identity, since: Instant::now(), checked, created, gets_new_keys });
        entries.insert(path.to_owned(), new.clone());
        new
    }

    pub(crate) fn forget(&self, path: &str) {
        self.lock().remove(path);
    }
}

/// A request to store a small object.
pub(super) struct SmallPut<'a> {
    pub(super) object: &'a ObjectPath,
    pub(super) conditions: &'a Conditions,
    pub(super) mode: NewMode,
    /// Whether the client waits for `100 Continue`, which only a current check may cause.
    pub(super) expects_continue: bool,
}

impl User {
    /// Stores an object, and adds its hashes to `metadata`.
    pub(super) async fn put_small(
        &self,
        put: SmallPut<'_>,
        content: Content,
        metadata: &mut ObjectMetadata,
    ) -> S3Result<FileStatus> {
        let object = put.object;
        let path = parent(&put.object.path);
        let directory = self.directories.get(path, self.cluster.identity());
        let fresh = if put.expects_continue || !put.conditions.is_empty() {
            Some(self.check_destination(object, put.conditions).await?)
        } else {
            None
        };
        let check = || async {
            let destination = match fresh {
                Some(destination) => destination,
                None => self.check_destination(object, put.conditions).await?,
            };
            Ok::<_, S3Error>((destination, self.allows_packs(object, destination).await))
        };
        let (cached, allows_packs) = *directory.checked.get_or_try_init(check).await?;
        let destination = fresh.unwrap_or(cached);

        let received = async {
            // Without a length, the quotas are always fetched, so that a waiting client need not send its
            // body.
            let length = content.length.filter(|length| *length == 0 || !put.expects_continue);
            let reservation = Some(self.reservation(object, None, length).await?);
            let mut blocks = Blocks::new(Content { reservation, ..content })?;
            let data = blocks.next().await?.unwrap_or_default();
            Ok::<_, S3Error>((data, blocks.verify().await?, blocks))
        };
        let (data, verified, _reservation) = match received.await {
            Ok(received) => received,
            // An error of the destination takes precedence, also one that is newer than the check.
            Err(error) if fresh.is_none() => {
                return self.check_destination(object, put.conditions).await.and(Err(error));
            }
            Err(error) => return Err(error),
        };
        metadata.length = verified.length;
        metadata.etag = verified.etag;
        metadata.checksum = verified.checksum;

        let stored = async {
            let is_ready = allows_packs
                && (destination.exists
                    || directory.created.get_or_try_init(|| self.make_parents(object)).await.is_ok());
            if is_ready
                && let Some(status) =
                    self.pack(&put, metadata, &data, destination.pack_key, &directory).await?
            {
                return Ok(status);
            }
            // Boxed, because it is rare and would double the size of every request's future.
            Box::pin(self.put_unpacked(&put, metadata, data)).await
        };
        let stored: S3Result<FileStatus> = stored.await;
        if stored.is_err() && !destination.exists {
            Box::pin(self.prune(&object.bucket, path)).await;
        }
        stored
    }

    /// Whether the storage class of the destination lets its files share a pack.
    async fn allows_packs(&self, object: &ObjectPath, destination: Destination) -> bool {
        if destination.pack_key == PackKey::default() {
            return true;
        }
        let check = MasterRequest::CheckCreate { path: object.path.clone(), replace: true, mode: 0o600 };
        matches!(self.cluster.master(check).await, Ok(MasterReply::Done))
    }

    /// Publishes the object from a pack. Returns `None` if it was certainly not stored.
    async fn pack(
        &self,
        SmallPut { object, conditions, mode, .. }: &SmallPut<'_>,
        metadata: &ObjectMetadata,
        data: &Bytes,
        pack_key: PackKey,
        directory: &Directory,
    ) -> S3Result<Option<FileStatus>> {
        let metadata = metadata.checked_text()?;
        let is_likely_new = directory.gets_new_keys.load(Ordering::Relaxed);
        let attempts = [Expect::Nothing, Expect::Current, Expect::Anything];
        for expect in attempts.into_iter().skip(usize::from(!is_likely_new)) {
            let replaces = self.proceed_to_publish(object, conditions, expect).await?;
            directory.gets_new_keys.store(replaces == Replaces::Nothing, Ordering::Relaxed);
            let file = SmallFile {
                path: object.path.clone(),
                replaces,
                mode: mode.bits(),
                notes: metadata.clone(),
                data: data.clone(),
            };
            match self.cluster.publish_small(file, pack_key).await {
                Ok(Some(status)) => return self.correct_mode(status, *mode, object).await.map(Some),
                Ok(None) => break,
                Err(ClientError::Master(error)) if is_conflict(&error, conditions) => {}
                Err(ClientError::Master(error)) if !is_outage(&error) => {
                    self.directories.forget(parent(&object.path));
                    break;
                }
                Err(error) => return Err(s3_error_for(error, &object.bucket)),
            }
        }
        Ok(None)
    }

    async fn put_unpacked(
        &self,
        put: &SmallPut<'_>,
        metadata: &ObjectMetadata,
        data: Bytes,
    ) -> S3Result<FileStatus> {
        let pack_key = self.check_destination(put.object, put.conditions).await?.pack_key;
        let (path, mut file) = self.create_temporary(&self.cluster, put.mode.bits(), pack_key).await?;
        if !data.is_empty() {
            file.write_bytes(data).await.map_err(staging_error)?;
        }
        file.close().await.map_err(staging_error)?;
        let SmallPut { object, conditions, mode, .. } = *put;
        self.publish(&path, NewObject { object, conditions, metadata, mode, lock: None }).await
    }
}
