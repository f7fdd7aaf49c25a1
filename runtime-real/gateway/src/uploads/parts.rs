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
use crate::errors::{if_there, is_missing, refused};
use crate::ids::{self, LENGTH, is_name};
use crate::metadata::{Joined, Notes, Upload};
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
    is_old: bool,
    notes: Notes,
    pub(crate) upload: Upload,
    /// When the upload began, in milliseconds since the Unix epoch.
    pub(crate) started_ms: u64,
    /// Whether the upload has completed.
    is_over: bool,
    /// The pack key of the object's location. Set only when a part is about to be stored.
    pack_key: PackKey,
}

fn gone() -> S3Error {
    s3_error!(NoSuchUpload, "no such upload: it may have been completed or aborted")
}

/// Returns the path of the concatenated file before it is published. The name contains the ETag, so an
/// existing file there consists of the same parts.
fn whole(path: &str, etag: &str) -> String {
    format!("{path}/whole-{etag}")
}

impl UploadState {
    fn parts(&self) -> String {
        if self.is_old { self.path.clone() } else { format!("{}/{PARTS}", self.path) }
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
    Some(runs).filter(|runs| runs.len() <= MAX_RUNS).unwrap_or_default()
}

/// Calls `take` for each entry of a directory. A missing or unreadable directory counts as empty.
async fn each_of(cluster: &Cluster, directory: &str, mut take: impl FnMut(FileStatus)) -> S3Result<()> {
    let mut listing = cluster.list(directory);
    loop {
        match listing.next_page().await {
            Ok(Some(page)) => page.into_iter().for_each(&mut take),
            Ok(None) => return Ok(()),
            Err(ClientError::Master(MasterError::NotFound(_) | MasterError::PermissionDenied { .. })) => {
                return Ok(());
            }
            Err(error) => return Err(refused(error, "")),
        }
    }
}

impl User {
    /// Returns the directory of an upload. The id is validated, so it cannot point elsewhere. It also
    /// identifies the owner, and the permissions of that directory keep other users out.
    fn upload_path(&self, id: &str) -> S3Result<String> {
        match id.split_at_checked(LENGTH) {
            Some((user, name)) if is_name(user) && is_name(name) => {
                Ok(self.root.own(&format!("users/{user}/{name}")))
            }
            Some((name, "")) if is_name(name) => Ok(self.root.own(&format!("uploads/{name}"))),
            _ => Err(gone()),
        }
    }

    /// Whether an upload is in this user's private directory, or in that of an earlier release.
    pub(crate) fn holds_upload(&self, id: &str) -> bool {
        self.name == "root" || is_name(id) || id.starts_with(&ids::of_user(&self.name))
    }

    pub(crate) async fn begin_upload(&self, notes: Notes) -> S3Result<String> {
        let id = format!("{}{}", ids::of_user(&self.name), ids::ordered_name()?);
        let (path, to_s3_error) = (self.upload_path(&id)?, |error| refused(error, ""));
        let text = notes.checked_text()?;
        // Create both directories in one request.
        let parts = format!("{path}/{PARTS}");
        self.in_private_dir(|| self.cluster.mkdir(&*parts, true, 0o700)).await.map_err(to_s3_error)?;
        self.cluster.publish(&path, &path, Replaces::Anything, text).await.map_err(to_s3_error)?;
        Ok(id)
    }

    async fn under(&self, id: &str, bucket: &str, key: &str) -> S3Result<UploadState> {
        let path = self.upload_path(id)?;
        let status = self.status_at(&path).await?.ok_or_else(gone)?;
        let notes = Notes::of(&status);
        let upload = notes.upload.clone().filter(|upload| (&*upload.bucket, &*upload.key) == (bucket, key));
        let upload = upload
            .ok_or_else(|| s3_error!(NoSuchUpload, "the upload belongs to a different bucket or key"))?;
        if self.is_lent() && upload.initiator.as_deref() != Some(self.sender()) {
            return Err(s3_error!(AccessDenied, "another user began this upload"));
        }
        let is_over = self.is_over(&path, &notes, &upload).await?;
        Ok(UploadState {
            path,
            is_old: is_name(id),
            notes,
            upload,
            started_ms: status.modified.0,
            is_over,
            pack_key: PackKey::default(),
        })
    }

    /// Whether the upload's object has been stored; see the module documentation.
    async fn is_over(&self, path: &str, notes: &Notes, upload: &Upload) -> S3Result<bool> {
        let Some(joined) = &upload.joined else { return Ok(false) };
        let file = if_there(self.gateway.stat(whole(path, &notes.etag)).await)
            .map_err(|error| refused(error, ""))?;
        Ok(file.map(|file| file.id) != Some(FileId(joined.file)))
    }

    async fn status_at(&self, path: &str) -> S3Result<Option<FileStatus>> {
        if_there(self.cluster.stat(path).await).map_err(|error| refused(error, ""))
    }

    async fn file_at(&self, path: &str) -> S3Result<Option<FileId>> {
        Ok(self.status_at(path).await?.map(|status| status.id))
    }

    /// Looks up a multipart upload that is still in progress.
    pub(crate) async fn upload(&self, id: &str, bucket: &str, key: &str) -> S3Result<UploadState> {
        self.under(id, bucket, key)
            .await
            .and_then(|under| if under.is_over { Err(gone()) } else { Ok(under) })
    }

    /// Lists the sender's uploads in progress to a bucket, by key and then by age. Root sees those of all users.
    pub(crate) async fn uploads(&self, bucket: &str) -> S3Result<Vec<(String, Upload, FileStatus)>> {
        let (sender, admitted) = (self.sender(), self.admitted_bucket()?);
        let mut homes = vec![ids::of_user(sender)];
        if sender == "root" {
            homes.clear();
            each_of(&self.gateway, &self.root.own("users"), |status| homes.push(status.path)).await?;
        } else if admitted.settings.policy.is_some() && admitted.status.owner != sender {
            homes.push(ids::of_user(&admitted.status.owner));
        }
        let mut found = Vec::new();
        for home in homes.iter().map(String::as_str).chain([""]) {
            // Uploads created by an earlier release share one directory.
            let path = if home.is_empty() { "uploads".into() } else { format!("users/{home}") };
            each_of(&self.gateway, &self.root.own(&path), |status| {
                let upload = Notes::of(&status).upload.filter(|upload| upload.bucket == bucket);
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
            if !self.is_over(&self.upload_path(&id)?, &Notes::of(&status), &upload).await? {
                uploads.push((id, upload, status));
            }
        }
        uploads.sort_by(|a, b| (&a.1.key, order(&a.0)).cmp(&(&b.1.key, order(&b.0))));
        Ok(uploads)
    }

    /// Lists the parts of an upload, sorted by number.
    pub(crate) async fn parts(&self, under: &UploadState) -> S3Result<Vec<(i32, FileStatus, Notes)>> {
        let mut found = Vec::new();
        each_of(&self.cluster, &under.parts(), |status| {
            let number = status.path.strip_prefix("part-").and_then(|number| number.parse().ok());
            let notes = Notes::of(&status);
            // A part that is still being stored has no metadata yet.
            found.extend(number.filter(|_| !notes.etag.is_empty()).map(|number| (number, status, notes)));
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
        let destination =
            async { self.check_place(&self.root.place(bucket, key)?, &Conditions::default()).await };
        let (under, destination) = tokio::join!(self.upload(id, bucket, key), destination);
        let under = under?;
        check_number(number)?;
        Ok(UploadState { pack_key: destination?.pack_key, ..under })
    }

    /// Stores a part and returns its metadata. It replaces any earlier part with the same number.
    pub(crate) async fn add_part(
        &self,
        under: &UploadState,
        number: i32,
        content: Content,
    ) -> S3Result<Notes> {
        let to = format!("{}/part-{number:05}", under.parts());
        let place = self.root.place(&under.upload.bucket, &under.upload.key)?;
        let content = Content { room: Some(self.room(&place, Some(&to), content.length).await?), ..content };
        let Stored { path, length, etag, sums } = self.store(content, PART_MODE, under.pack_key).await?;
        let notes = Notes { length, etag, sums, ..Notes::default() };
        match self.cluster.publish(&path, to, Replaces::Anything, notes.text()).await {
            Ok(_) => Ok(notes),
            Err(error) => {
                self.discard(&path, false).await;
                Err(if is_missing(&error) {
                    s3_error!(NoSuchUpload, "the upload was completed or aborted during this request")
                } else {
                    refused(error, "")
                })
            }
        }
    }

    /// Aborts an upload and deletes its parts.
    pub(crate) async fn abort(&self, id: &str, bucket: &str, key: &str) -> S3Result<()> {
        let under = self.upload(id, bucket, key).await?;
        let was_there = purge(&self.cluster, &under.path, true).await.map_err(|error| refused(error, ""))?;
        if was_there { Ok(()) } else { Err(gone()) }
    }

    /// Completes an upload from the listed parts, if they match the declared size and checksums. Returns the
    /// object's metadata, and its status unless an earlier request stored it.
    pub(crate) async fn complete(
        &self,
        (id, bucket, key): (&str, &str, &str),
        named: Vec<CompletedPart>,
        conditions: &Conditions,
        claimed: &DeclaredObject,
    ) -> S3Result<(Notes, Option<FileStatus>)> {
        for _ in 0..ATTEMPTS {
            let under = self.under(id, bucket, key).await?;
            if under.is_over {
                return match is_made_of(&under.notes, &named) {
                    true => claimed.check_stored(&under.notes).map(|()| (under.notes, None)),
                    false => Err(gone()),
                };
            }
            let made = self.whole_of(&under, &named, claimed).await;
            if made.is_err() && self.under(id, bucket, key).await?.is_over {
                // A concurrent request completed the upload and deleted the parts.
                continue;
            }
            let (notes, sources) = made?;
            let whole = whole(&under.path, &notes.etag);
            let file = match self.join(&under, sources, &whole).await {
                Ok(status) => status.id,
                // An earlier attempt concatenated the parts, but has not published the result.
                Err(ClientError::Master(MasterError::AlreadyExists(_))) => {
                    match self.file_at(&whole).await? {
                        Some(file) => file,
                        None => continue,
                    }
                }
                Err(error) if is_missing(&error) => continue,
                Err(error) => return Err(refused(error, "")),
            };
            let now = self.under(id, bucket, key).await?;
            if now.is_over {
                // A concurrent request completed the upload first, so this file is not needed.
                self.discard(&whole, false).await;
                continue;
            }
            if now.upload.joined.as_ref().is_none_or(|joined| joined.file != file.0) {
                let upload = Upload { joined: Some(Joined { file: file.0, at: now_ms() }), ..now.upload };
                let text = Notes { upload: Some(upload), ..notes.clone() }.checked_text()?;
                let noted = self.cluster.publish(&under.path, &under.path, Replaces::Anything, text).await;
                noted.map_err(|error| refused(error, ""))?;
            }
            let place = self.root.place(bucket, key)?;
            let published =
                self.try_publish(&whole, &place, conditions, &notes, NewMode::of(under.upload.mode)).await;
            if published.is_err() && self.file_at(&whole).await? != Some(file) {
                // A concurrent request for the same completion published it.
                continue;
            }
            let status = published?;
            self.apply_owner_acl(&status, under.upload.owner_bits).await?;
            // Keep the directory as a record of the completion, unless an earlier release would mistake it
            // for an upload in progress.
            self.discard(&if under.is_old { under.path } else { under.parts() }, true).await;
            return Ok((notes, Some(status)));
        }
        Err(s3_error!(SlowDown, "other requests are completing this upload concurrently; retry later"))
    }

    /// Validates the listed parts and the declared values. Returns the object's metadata and the paths of the
    /// parts.
    async fn whole_of(
        &self,
        under: &UploadState,
        named: &[CompletedPart],
        claimed: &DeclaredObject,
    ) -> S3Result<(Notes, Vec<String>)> {
        if named.is_empty() {
            return Err(s3_error!(MalformedXML, "the request lists no parts"));
        }
        if !named.is_sorted_by(|a, b| a.part_number < b.part_number) {
            return Err(s3_error!(
                InvalidPartOrder,
                "parts must be listed in ascending order of part number"
            ));
        }
        let (there, directory) = (self.parts(under).await?, under.parts());
        let (mut sources, mut parts) = (Vec::new(), Vec::new());
        for wanted in named {
            let number = wanted.part_number.unwrap_or_default();
            let found = there.binary_search_by_key(&number, |(other, ..)| *other).ok().map(|at| &there[at]);
            let is_it = |notes: &Notes| wanted.e_tag.as_ref().is_none_or(|etag| etag.value() == notes.etag);
            let Some((_, status, notes)) = found.filter(|(.., notes)| is_it(notes)) else {
                return Err(s3_error!(InvalidPart, "part {number} does not exist or has a different ETag"));
            };
            sources.push(format!("{directory}/{}", status.path));
            let (etag, sums) = (notes.etag.clone(), notes.sums.clone());
            parts.push(Part { length: status.length, etag, sums });
        }
        if parts.iter().rev().skip(1).any(|part| part.length < MIN_PART_BYTES) {
            return Err(s3_error!(EntityTooSmall, "every part but the last must be at least 5 MiB"));
        }
        let sums = multipart_checksum(&parts, under.upload.algorithm.as_deref(), under.upload.is_full);
        let notes = Notes {
            length: parts.iter().map(|part| part.length).sum(),
            etag: multipart_etag(&parts),
            sums: sums.unwrap_or_default(),
            parts: runs(&parts),
            upload: None,
            ..under.notes.clone()
        };
        self.check_claims((named, claimed), (&parts, &sources), (&under.upload, &notes)).await?;
        Ok((notes, sources))
    }

    /// Concatenates files, in several rounds if there are many. `to` must not exist, so only one of two
    /// concurrent callers succeeds.
    async fn join(
        &self,
        under: &UploadState,
        mut sources: Vec<String>,
        to: &str,
    ) -> cairn_client::Result<FileStatus> {
        let mut made = 0;
        while sources.len() > MAX_CONCAT_SOURCES {
            let mut joined = Vec::new();
            for some in sources.chunks(MAX_CONCAT_SOURCES) {
                made += 1;
                let to = format!("{}/joined-{made}", under.parts());
                self.cluster.concat(some.iter().cloned(), &to, true, 0o600).await?;
                joined.push(to);
            }
            sources = joined;
        }
        let mode = NewMode::of(under.upload.mode).bits();
        self.cluster.concat(sources, to, false, mode).await
    }
}

/// Whether an object consists of the listed parts. Assumes so if the list omits an ETag.
fn is_made_of(notes: &Notes, named: &[CompletedPart]) -> bool {
    let part = |named: &CompletedPart| {
        let etag = named.e_tag.as_ref()?.value().to_owned();
        Some(Part { length: 0, etag, sums: Default::default() })
    };
    let parts: Option<Vec<Part>> = named.iter().map(part).collect();
    parts.is_none_or(|parts| multipart_etag(&parts) == notes.etag)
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
        let part = |length| Part { length, etag: "00".into(), sums: Default::default() };
        assert_eq!(runs(&[8, 8, 8, 3].map(part)), [(3, 8), (1, 3)]);
        assert_eq!(runs(&(0..300).map(part).collect::<Vec<_>>()), []);
    }

    #[test]
    fn repeated_completion_is_recognized_by_part_etags() {
        let named =
            |etag: &str| CompletedPart { e_tag: Some(ETag::Strong(etag.into())), ..Default::default() };
        let part =
            Part { length: 1, etag: "0cc175b9c0f1b6a831c399e269772661".into(), sums: Default::default() };
        let notes = Notes { etag: multipart_etag(&[part]), ..Notes::default() };
        assert!(is_made_of(&notes, &[named("0cc175b9c0f1b6a831c399e269772661")]));
        assert!(is_made_of(&notes, &[CompletedPart::default()]));
        assert!(!is_made_of(&notes, &[named("92eb5ffee6ae2fec3ad71c777531578f")]));
    }
}
