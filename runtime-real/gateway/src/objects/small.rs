//! Stores a small object with one append and one edit, both batched with those of concurrent requests.
//!
//! Requests for the same directory share the check that precedes an upload, and the creation of the directory.
//! Neither grants anything: the master checks the edit. If it rejects the edit, the object takes the way of a large
//! one, so that the response is the same.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::{ClientError, FileStatus, Identity, MasterError, MasterReply, MasterRequest};
use cairn_core_client::SmallFile;
use cairn_core_types::message::PackKey;
use s3s::{S3Error, S3Result};
use tokio::sync::OnceCell;

use crate::access::User;
use crate::body::{BLOCK_BYTES, Blocks, Content};
use crate::conditions::Conditions;
use crate::errors::refused;
use crate::metadata::Notes;
use crate::names::Place;
use crate::permissions::NewMode;
use crate::store::{Destination, parent};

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
}

/// The directories that recently received small objects, by path.
#[derive(Debug, Default)]
pub(crate) struct RecentDirectories(Mutex<HashMap<String, Arc<Directory>>>);

impl RecentDirectories {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<Directory>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, path: &str, identity: Identity) -> Arc<Directory> {
        let mut all = self.lock();
        let is_valid =
            |known: &&Arc<Directory>| known.identity == identity && known.since.elapsed() < CHECK_TTL;
        if let Some(known) = all.get(path).filter(is_valid) {
            return known.clone();
        }
        if all.len() >= MAX_DIRECTORIES {
            all.clear();
        }
        let (checked, created) = (OnceCell::new(), OnceCell::new());
        let new = Arc::new(Directory { identity, since: Instant::now(), checked, created });
        all.insert(path.to_owned(), new.clone());
        new
    }

    pub(crate) fn forget(&self, path: &str) {
        self.lock().remove(path);
    }
}

/// Removes the directories that were created for an object, if its request is cancelled before it ends.
struct PruneOnCancel<'a>(Option<(&'a User, &'a Place)>);

impl Drop for PruneOnCancel<'_> {
    fn drop(&mut self) {
        if let Some(((user, place), runtime)) = self.0.zip(tokio::runtime::Handle::try_current().ok()) {
            let (user, bucket, path) = (user.clone(), place.bucket.clone(), parent(&place.path).to_owned());
            runtime.spawn(async move { user.prune(&bucket, &path).await });
        }
    }
}

/// A request to store a small object.
pub(super) struct SmallPut<'a> {
    pub(super) place: &'a Place,
    pub(super) conditions: &'a Conditions,
    pub(super) mode: NewMode,
    /// Whether the client waits for `100 Continue`, which only a current check may cause.
    pub(super) expects_continue: bool,
}

impl User {
    /// Stores an object, and adds its hashes to `notes`.
    pub(super) async fn put_small(
        &self,
        put: SmallPut<'_>,
        content: Content,
        notes: &mut Notes,
    ) -> S3Result<FileStatus> {
        let (place, path) = (put.place, parent(&put.place.path));
        let directory = self.directories.get(path, self.cluster.identity());
        let fresh = match put.expects_continue || !put.conditions.are_none() {
            true => Some(self.check_place(place, put.conditions).await?),
            false => None,
        };
        let check = || async {
            let destination = match fresh {
                Some(destination) => destination,
                None => self.check_place(place, put.conditions).await?,
            };
            Ok::<_, S3Error>((destination, self.allows_packs(place, destination).await))
        };
        let (cached, allows_packs) = *directory.checked.get_or_try_init(check).await?;
        let destination = fresh.unwrap_or(cached);

        let received = async {
            let room = Some(self.room(place, None, content.length).await?);
            let mut blocks = Blocks::new(Content { room, ..content })?;
            let data = blocks.next().await?.unwrap_or_default();
            Ok::<_, S3Error>((data, blocks.verify().await?, blocks))
        };
        let (data, verified, _reservation) = match received.await {
            Ok(received) => received,
            // An error of the destination takes precedence, also one that is newer than the check.
            Err(error) if fresh.is_none() => {
                return self.check_place(place, put.conditions).await.and(Err(error));
            }
            Err(error) => return Err(error),
        };
        (notes.length, notes.etag, notes.sums) = (verified.length, verified.etag, verified.sums);

        let mut guard = PruneOnCancel((!destination.exists).then_some((self, place)));
        let stored = async {
            let is_ready = allows_packs
                && (destination.exists
                    || directory.created.get_or_try_init(|| self.make_parents(place)).await.is_ok());
            if is_ready
                && let Some(status) = self.pack(&put, notes, data.clone(), destination.pack_key).await?
            {
                return Ok(status);
            }
            // Boxed, because it is rare and would double the size of every request's future.
            Box::pin(self.put_unpacked(&put, notes, data)).await
        };
        let stored: S3Result<FileStatus> = stored.await;
        if stored.is_err() && !destination.exists {
            Box::pin(self.prune(&place.bucket, path)).await;
        }
        guard.0 = None;
        stored
    }

    /// Whether the storage class of the destination lets its files share a pack.
    async fn allows_packs(&self, place: &Place, destination: Destination) -> bool {
        if destination.pack_key == PackKey::default() {
            return true;
        }
        let check = MasterRequest::CheckCreate { path: place.path.clone(), replace: true, mode: 0o600 };
        matches!(self.cluster.master(check).await, Ok(MasterReply::Done))
    }

    /// Publishes the object from a pack. Returns `None` if it was certainly not stored.
    async fn pack(
        &self,
        SmallPut { place, conditions, mode, .. }: &SmallPut<'_>,
        notes: &Notes,
        data: Bytes,
        pack_key: PackKey,
    ) -> S3Result<Option<FileStatus>> {
        let (notes, replaces) = (notes.checked_text()?, self.replaces(place, conditions).await?);
        let file = SmallFile { path: place.path.clone(), replaces, mode: mode.bits(), notes, data };
        match self.cluster.publish_small(file, pack_key).await {
            Ok(Some(status)) => self.correct_mode(status, *mode, place).await.map(Some),
            Ok(None) => Ok(None),
            Err(ClientError::Master(error)) if !is_outage(&error) => {
                self.directories.forget(parent(&place.path));
                Ok(None)
            }
            Err(error) => Err(refused(error, &place.bucket)),
        }
    }

    async fn put_unpacked(&self, put: &SmallPut<'_>, notes: &Notes, data: Bytes) -> S3Result<FileStatus> {
        let pack_key = self.check_place(put.place, put.conditions).await?.pack_key;
        let (path, mut file) = self.create_temporary(&self.cluster, put.mode.bits(), pack_key).await?;
        if !data.is_empty() {
            file.write_bytes(data).await.map_err(|error| refused(error, ""))?;
        }
        file.close().await.map_err(|error| refused(error, ""))?;
        self.publish(&path, put.place, put.conditions, notes, put.mode).await
    }
}

/// Whether a second attempt would only wait again, or could store the object twice.
fn is_outage(error: &MasterError) -> bool {
    matches!(
        error,
        MasterError::Unavailable(_) | MasterError::NotEnoughServers { .. } | MasterError::QuorumLost { .. }
    )
}
