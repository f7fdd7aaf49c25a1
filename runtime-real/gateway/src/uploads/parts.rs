//! Storage of multipart uploads. Each upload is a directory private to its user, with one file per part.
//! Parts may arrive in any order, and are concatenated without moving data.
//!
//! Completion creates the concatenated file next to the parts, records its id in the directory's metadata,
//! and then moves it to the object's key. Nothing else removes that file, so if it is recorded and gone, the
//! object was stored. A retry therefore reports success, and the object is never stored twice, even if a
//! gateway or client crashes in between.

use std::time::{SystemTime, UNIX_EPOCH};

use cairn_client::{ClientError, Cluster, FileId, FileStatus, MasterError, Replaces};
use cairn_core_types::message::PackKey;
use s3s::dto::CompletedPart;
use s3s::{S3Error, S3Result, s3_error};

use super::claims::DeclaredObject;
use crate::access::User;
use crate::body::Content;
use crate::checksums::{Part, multipart_checksum, multipart_etag};
use crate::conditions::Conditions;
use crate::errors::{if_exists, is_missing, s3_error_for};
use crate::ids::{self, LENGTH, is_name};
use crate::metadata::{Joined, ObjectMetadata, Upload};
use crate::permissions::NewMode;
use crate::store::{ATTEMPTS, Stored, purge};

/// The highest valid part number.
const MAX_PARTS: i32 = 10_000;
/// The minimum size of every part but the last.
const MIN_PART_BYTES: u64 = 5 * 1024 * 1024;
/// The maximum number of files concatenated in one request.
const MAX_CONCAT_SOURCES: usize = 1_000;
/// The part sizes are stored with the object only if their run-length encoding has at most this many runs.
const MAX_RUNS: usize = 200;
/// Parts are private, whatever the mode of the final object.
const PART_MODE: u16 = 0o600;
/// The subdirectory of an upload that contains its parts.
pub(crate) const PARTS: &str = "parts";

/// Validates a part number. Called before the part, which may have gigabytes, is stored.
pub(crate) fn check_number(number: i32) -> S3Result<()> {
    match number {
        1..=MAX_PARTS => Ok(()),
        _ => Err(s3_error!(InvalidArgument, "the part number must be between 1 and {MAX_PARTS}")),
    }
}

/// A multipart upload that is in progress or was recently completed.
pub(crate) struct UploadState {
    /// The upload's directory.
    path: String,
    /// Whether an earlier release created the upload. Its parts are then directly in `path`.
    is_legacy: bool,
    metadata: ObjectMetadata,
    pub(crate) upload: Upload,
    /// When the upload began, in milliseconds since the Unix epoch.
    pub(crate) started_ms: u64,
    is_completed: bool,
    /// The pack key of the object's location. Set only when a part is about to be stored.
    pack_key: PackKey,
}

fn no_such_upload() -> S3Error {
    s3_error!(NoSuchUpload, "no such upload: it may have been completed or aborted")
}

/// Returns the path of the concatenated file before it is published. The name contains the ETag, so an
/// existing file there consists of the same parts.
fn joined_path(path: &str, etag: &str) -> String {
    format!("{path}/whole-{etag}")
}

impl UploadState {
    fn parts(&self) -> String {
        if self.is_legacy { self.path.clone() } else { format!("{}/{PARTS}", self.path) }
    }
}

/// Returns the value by which the ids of uploads sort in order of initiation, whichever users began them.
pub(super) fn order(id: &str) -> (&str, &str) {
    let (user, name) = id.split_at_checked(LENGTH).unwrap_or((id, ""));
    (name, user)
}

/// Run-length encodes the part sizes.
fn runs(parts: &[Part]) -> Vec<(u32, u64)> {
    let mut runs: Vec<(u32, u64)> = Vec::new();
    for part in parts {
        match runs.last_mut() {
            Some((count, length)) if *length == part.length => *count += 1,
            _ => runs.push((1, part.length)),
        }
    }
    if runs.len() <= MAX_RUNS { runs } else { Vec::new() }
}

/// Calls `visit` for each entry of a directory. A missing or unreadable directory counts as empty.
async fn for_each_entry(
    cluster: &Cluster,
    directory: &str,
    mut visit: impl FnMut(FileStatus),
) -> S3Result<()> {
    let mut listing = cluster.list(directory);
    loop {
        match listing.next_page().await {
            Ok(Some(page)) => page.into_iter().for_each(&mut visit),
            Ok(None) => return Ok(()),
            Err(ClientError::Master(MasterError::NotFound(_) | MasterError::PermissionDenied { .. })) => {
                return Ok(());
            }
            Err(error) => return Err(s3_error_for(error, "")),
        }
    }
}

impl User {
    /// Returns the directory of an upload. The id is validated, so it cannot point elsewhere. It also
    /// identifies the owner, and the permissions of that directory keep other users out.
    fn upload_path(&self, id: &str) -> S3Result<String> {
        match id.split_at_checked(LENGTH) {
            Some((user, name)) if is_name(user) && is_name(name) => {
                Ok(self.root.internal(&format!("users/{user}/{name}")))
            }
            Some((name, "")) if is_name(name) => Ok(self.root.internal(&format!("uploads/{name}"))),
            _ => Err(no_such_upload()),
        }
    }

    /// Whether an upload is in this user's private directory, or in that of an earlier release.
    pub(crate) fn holds_upload(&self, id: &str) -> bool {
        self.name == "root" || is_name(id) || id.starts_with(&ids::of_user(&self.name))
    }

    pub(crate) async fn begin_upload(&self, metadata: ObjectMetadata) -> S3Result<String> {
        let id = format!("{}{}", ids::of_user(&self.name), ids::ordered_name()?);
        let path = self.upload_path(&id)?;
        let to_s3_error = |error| s3_error_for(error, "");
        let text = metadata.checked_text()?;
        // Create both directories in one request.
        let parts = format!("{path}/{PARTS}");
        self.in_private_dir(|| self.cluster.mkdir(&*parts, true, 0o700)).await.map_err(to_s3_error)?;
        self.cluster.publish(&path, &path, Replaces::Anything, text).await.map_err(to_s3_error)?;
        Ok(id)
    }

    async fn load_upload(&self, id: &str, bucket: &str, key: &str) -> S3Result<UploadState> {
        let path = self.upload_path(id)?;
        let status = self.status_at(&path).await?.ok_or_else(no_such_upload)?;
        let metadata = ObjectMetadata::of(&status);
        let upload =
            metadata.upload.clone().filter(|upload| (&*upload.bucket, &*upload.key) == (bucket, key));
        let upload = upload
            .ok_or_else(|| s3_error!(NoSuchUpload, "the upload belongs to a different bucket or key"))?;
        if self.acts_as_owner() && upload.initiator.as_deref() != Some(self.sender()) {
            return Err(s3_error!(AccessDenied, "another user began this upload"));
        }
        let is_completed = self.is_completed(&path, &metadata, &upload).await?;
        Ok(UploadState {
            path,
            is_legacy: is_name(id),
            metadata,
            upload,
            started_ms: status.modified.0,
            is_completed,
            pack_key: PackKey::default(),
        })
    }

    /// Whether the upload's object has been stored; see the module documentation.
    async fn is_completed(&self, path: &str, metadata: &ObjectMetadata, upload: &Upload) -> S3Result<bool> {
        let Some(joined) = &upload.joined else { return Ok(false) };
        let file = if_exists(self.gateway.stat(joined_path(path, &metadata.etag)).await)
            .map_err(|error| s3_error_for(error, ""))?;
        Ok(file.map(|file| file.id) != Some(FileId(joined.file)))
    }

    async fn status_at(&self, path: &str) -> S3Result<Option<FileStatus>> {
        if_exists(self.cluster.stat(path).await).map_err(|error| s3_error_for(error, ""))
    }

    async fn file_at(&self, path: &str) -> S3Result<Option<FileId>> {
        Ok(self.status_at(path).await?.map(|status| status.id))
    }

    /// Looks up a multipart upload that is still in progress.
    pub(crate) async fn upload(&self, id: &str, bucket: &str, key: &str) -> S3Result<UploadState> {
        self.load_upload(id, bucket, key)
            .await
            .and_then(|state| if state.is_completed { Err(no_such_upload()) } else { Ok(state) })
    }

    /// Lists the sender's uploads in progress to a bucket, by key and then by age. Root sees those of all users.
    pub(crate) async fn uploads(&self, bucket: &str) -> S3Result<Vec<(String, Upload, FileStatus)>> {
        let sender = self.sender();
        let admitted_bucket = self.admitted_bucket()?;
        let mut homes = vec![ids::of_user(sender)];
        if sender == "root" {
            homes.clear();
            for_each_entry(&self.gateway, &self.root.internal("users"), |status| homes.push(status.path))
                .await?;
        } else if admitted_bucket.settings.policy.is_some() && admitted_bucket.status.owner != sender {
            homes.push(ids::of_user(&admitted_bucket.status.owner));
        }
        let mut found = Vec::new();
        for home in homes.iter().map(String::as_str).chain([""]) {
            // Uploads created by an earlier release share one directory.
            let path = if home.is_empty() { "uploads".into() } else { format!("users/{home}") };
            for_each_entry(&self.gateway, &self.root.internal(&path), |status| {
                let upload = ObjectMetadata::of(&status).upload.filter(|upload| upload.bucket == bucket);
                let is_own = sender == "root" || sender == status.owner;
                found.extend(
                    upload
                        .filter(|upload| is_own || upload.initiator.as_deref() == Some(sender))
                        .map(|upload| (format!("{home}{}", status.path), upload, status)),
                );
            })
            .await?;
        }
        let mut uploads = Vec::new();
        for (id, upload, status) in found {
            if !self.is_completed(&self.upload_path(&id)?, &ObjectMetadata::of(&status), &upload).await? {
                uploads.push((id, upload, status));
            }
        }
        uploads.sort_by(|a, b| (&a.1.key, order(&a.0)).cmp(&(&b.1.key, order(&b.0))));
        Ok(uploads)
    }

    /// Lists the parts of an upload, sorted by number.
    pub(crate) async fn parts(
        &self,
        state: &UploadState,
    ) -> S3Result<Vec<(i32, FileStatus, ObjectMetadata)>> {
        let mut found = Vec::new();
        for_each_entry(&self.cluster, &state.parts(), |status| {
            let number = status.path.strip_prefix("part-").and_then(|number| number.parse().ok());
            let metadata = ObjectMetadata::of(&status);
            // A part that is still being stored has no metadata yet.
            if let Some(number) = number
                && !metadata.etag.is_empty()
            {
                found.push((number, status, metadata));
            }
        })
        .await?;
        Ok(found)
    }

    /// Looks up an upload, and checks that a part with this number can be stored for it.
    pub(crate) async fn upload_for(
        &self,
        id: &str,
        bucket: &str,
        key: &str,
        number: i32,
    ) -> S3Result<UploadState> {
        let destination = async {
            self.check_destination(&self.root.object_path(bucket, key)?, &Conditions::default()).await
        };
        let (state, destination) = tokio::join!(self.upload(id, bucket, key), destination);
        let state = state?;
        check_number(number)?;
        Ok(UploadState { pack_key: destination?.pack_key, ..state })
    }

    /// Stores a part and returns its metadata. It replaces any earlier part with the same number.
    pub(crate) async fn add_part(
        &self,
        state: &UploadState,
        number: i32,
        content: Content,
    ) -> S3Result<ObjectMetadata> {
        let to = format!("{}/part-{number:05}", state.parts());
        let object = self.root.object_path(&state.upload.bucket, &state.upload.key)?;
        let content = Content {
            reservation: Some(self.reservation(&object, Some(&to), content.length).await?),
            ..content
        };
        let Stored { path, length, etag, checksum } = self.store(content, PART_MODE, state.pack_key).await?;
        let metadata = ObjectMetadata { length, etag, checksum, ..ObjectMetadata::default() };
        match self.cluster.publish(&path, to, Replaces::Anything, metadata.text()).await {
            Ok(_) => Ok(metadata),
            Err(error) => {
                self.discard(&path, false).await;
                Err(if is_missing(&error) {
                    s3_error!(NoSuchUpload, "the upload was completed or aborted during this request")
                } else {
                    s3_error_for(error, "")
                })
            }
        }
    }

    /// Aborts an upload and deletes its parts.
    pub(crate) async fn abort(&self, id: &str, bucket: &str, key: &str) -> S3Result<()> {
        let state = self.upload(id, bucket, key).await?;
        let existed =
            purge(&self.cluster, &state.path, true).await.map_err(|error| s3_error_for(error, ""))?;
        if existed { Ok(()) } else { Err(no_such_upload()) }
    }

    /// Completes an upload from the listed parts, if they match the declared size and checksums. Returns the
    /// object's metadata, and its status unless an earlier request stored it.
    pub(crate) async fn complete(
        &self,
        id: &str,
        bucket: &str,
        key: &str,
        listed_parts: Vec<CompletedPart>,
        conditions: &Conditions,
        declared: &DeclaredObject,
    ) -> S3Result<(ObjectMetadata, Option<FileStatus>)> {
        for _ in 0..ATTEMPTS {
            let state = self.load_upload(id, bucket, key).await?;
            if state.is_completed {
                return match consists_of(&state.metadata, &listed_parts) {
                    true => declared.check_stored(&state.metadata).map(|()| (state.metadata, None)),
                    false => Err(no_such_upload()),
                };
            }
            let plan = self.plan_object(&state, &listed_parts, declared).await;
            if plan.is_err() && self.load_upload(id, bucket, key).await?.is_completed {
                // A concurrent request completed the upload and deleted the parts.
                continue;
            }
            let (metadata, sources) = plan?;
            let joined_file = joined_path(&state.path, &metadata.etag);
            let file = match self.join(&state, sources, &joined_file).await {
                Ok(status) => status.id,
                // An earlier attempt concatenated the parts, but has not published the result.
                Err(ClientError::Master(MasterError::AlreadyExists(_))) => {
                    match self.file_at(&joined_file).await? {
                        Some(file) => file,
                        None => continue,
                    }
                }
                Err(error) if is_missing(&error) => continue,
                Err(error) => return Err(s3_error_for(error, "")),
            };
            let current = self.load_upload(id, bucket, key).await?;
            if current.is_completed {
                // A concurrent request completed the upload first, so this file is not needed.
                self.discard(&joined_file, false).await;
                continue;
            }
            if current.upload.joined.as_ref().is_none_or(|joined| joined.file != file.0) {
                let upload = Upload { joined: Some(Joined { file: file.0, at: now_ms() }), ..current.upload };
                let text = ObjectMetadata { upload: Some(upload), ..metadata.clone() }.checked_text()?;
                let recorded = self.cluster.publish(&state.path, &state.path, Replaces::Anything, text).await;
                recorded.map_err(|error| s3_error_for(error, ""))?;
            }
            let object = self.root.object_path(bucket, key)?;
            let published = self
                .try_publish(&joined_file, &object, conditions, &metadata, NewMode::of(state.upload.mode))
                .await;
            if published.is_err() && self.file_at(&joined_file).await? != Some(file) {
                // A concurrent request for the same completion published it.
                continue;
            }
            let status = published?;
            self.apply_owner_acl(&status, state.upload.owner_bits).await?;
            // Keep the directory as a record of the completion, unless an earlier release would mistake it
            // for an upload in progress.
            self.discard(&if state.is_legacy { state.path } else { state.parts() }, true).await;
            return Ok((metadata, Some(status)));
        }
        Err(s3_error!(SlowDown, "other requests are completing this upload concurrently; retry later"))
    }

    /// Validates the listed parts and the declared values. Returns the object's metadata and the paths of the
    /// parts.
    async fn plan_object(
        &self,
        state: &UploadState,
        listed_parts: &[CompletedPart],
        declared: &DeclaredObject,
    ) -> S3Result<(ObjectMetadata, Vec<String>)> {
        if listed_parts.is_empty() {
            return Err(s3_error!(MalformedXML, "the request lists no parts"));
        }
        if !listed_parts.is_sorted_by(|a, b| a.part_number < b.part_number) {
            return Err(s3_error!(
                InvalidPartOrder,
                "parts must be listed in ascending order of part number"
            ));
        }
        let stored_parts = self.parts(state).await?;
        let directory = state.parts();
        let (mut sources, mut parts) = (Vec::new(), Vec::new());
        for listed in listed_parts {
            let number = listed.part_number.unwrap_or_default();
            let found = stored_parts
                .binary_search_by_key(&number, |(other, ..)| *other)
                .ok()
                .map(|at| &stored_parts[at]);
            let has_etag = |metadata: &ObjectMetadata| {
                listed.e_tag.as_ref().is_none_or(|etag| etag.value() == metadata.etag)
            };
            let Some((_, status, metadata)) = found.filter(|(.., metadata)| has_etag(metadata)) else {
                return Err(s3_error!(InvalidPart, "part {number} does not exist or has a different ETag"));
            };
            sources.push(format!("{directory}/{}", status.path));
            let (etag, checksum) = (metadata.etag.clone(), metadata.checksum.clone());
            parts.push(Part { length: status.length, etag, checksum });
        }
        if parts.iter().rev().skip(1).any(|part| part.length < MIN_PART_BYTES) {
            return Err(s3_error!(EntityTooSmall, "every part but the last must be at least 5 MiB"));
        }
        let checksum = multipart_checksum(&parts, state.upload.algorithm.as_deref(), state.upload.is_full);
        let metadata = ObjectMetadata {
            length: parts.iter().map(|part| part.length).sum(),
            etag: multipart_etag(&parts),
            checksum: checksum.unwrap_or_default(),
            parts: runs(&parts),
            upload: None,
            ..state.metadata.clone()
        };
        self.check_declared_parts(listed_parts, &parts, &sources).await?;
        self.check_declared_object(declared, &parts, &sources, &state.upload, &metadata).await?;
        Ok((metadata, sources))
    }

    /// Concatenates files, in several rounds if there are many. `to` must not exist, so only one of two
    /// concurrent callers succeeds.
    async fn join(
        &self,
        state: &UploadState,
        mut sources: Vec<String>,
        to: &str,
    ) -> cairn_client::Result<FileStatus> {
        let mut count = 0;
        while sources.len() > MAX_CONCAT_SOURCES {
            let mut joined = Vec::new();
            for group in sources.chunks(MAX_CONCAT_SOURCES) {
                count += 1;
                let to = format!("{}/joined-{count}", state.parts());
                self.cluster.concat(group.iter().cloned(), &to, true, 0o600).await?;
                joined.push(to);
            }
            sources = joined;
        }
        let mode = NewMode::of(state.upload.mode).bits();
        self.cluster.concat(sources, to, false, mode).await
    }
}

/// Whether an object consists of the listed parts. Assumes so if the list omits an ETag.
fn consists_of(metadata: &ObjectMetadata, listed_parts: &[CompletedPart]) -> bool {
    let part = |listed: &CompletedPart| {
        let etag = listed.e_tag.as_ref()?.value().to_owned();
        Some(Part { length: 0, etag, checksum: Default::default() })
    };
    let parts: Option<Vec<Part>> = listed_parts.iter().map(part).collect();
    parts.is_none_or(|parts| multipart_etag(&parts) == metadata.etag)
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use s3s::dto::ETag;

    use super::*;

    #[test]
    fn part_sizes_are_run_length_encoded() {
        let part = |length| Part { length, etag: "00".into(), checksum: Default::default() };
        assert_eq!(runs(&[8, 8, 8, 3].map(part)), [(3, 8), (1, 3)]);
        assert_eq!(runs(&(0..300).map(part).collect::<Vec<_>>()), []);
    }

    #[test]
    fn repeated_completion_is_recognized_by_part_etags() {
        let listed_part =
            |etag: &str| CompletedPart { e_tag: Some(ETag::Strong(etag.into())), ..Default::default() };
        let part =
            Part { length: 1, etag: "0cc175b9c0f1b6a831c399e269772661".into(), checksum: Default::default() };
        let metadata = ObjectMetadata { etag: multipart_etag(&[part]), ..ObjectMetadata::default() };
        assert!(consists_of(&metadata, &[listed_part("0cc175b9c0f1b6a831c399e269772661")]));
        assert!(consists_of(&metadata, &[CompletedPart::default()]));
        assert!(!consists_of(&metadata, &[listed_part("92eb5ffee6ae2fec3ad71c777531578f")]));
    }
}
