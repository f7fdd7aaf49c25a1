//! `ListObjectVersions`.

use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use cairn_client::{ClientError, FileKind, FileStatus, MasterError, MasterReply, MasterRequest, VersionId};
use cairn_core_types::page::EntryPage;
use s3s::dto::*;
use s3s::xml::Serializer;
use s3s::{S3Error, S3Request, S3Response, S3Result, s3_error};

use super::version_of;
use crate::access::User;
use crate::checks::limit;
use crate::errors::{is_refusal, s3_error_for};
use crate::http::access_log::MoreElements;
use crate::metadata::{etag, modified_precisely};
use crate::names::{SNAPSHOTS, is_in_snapshot};
use crate::objects::listing::{Directories, History, ListQuery, Listed, MAX_KEYS_SCANNED, Position, list};
use crate::permissions::READ;
use crate::responses::{ApiResult, Encoding, PAGE, bytes, owner};

/// The lowest id. Only a file from before the bucket's versioning can follow it.
pub(crate) const OLDEST: VersionId = VersionId(1);

/// The directories of a versioned bucket together with their history, as a user may see them.
pub(crate) struct WithHistory<'a> {
    user: &'a User,
    bucket: &'a str,
    query: &'a ListQuery,
    /// The number of entries that were read and withheld.
    withheld: AtomicUsize,
}

/// Which entries of a directory a user sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Visible {
    All,
    /// The directory exists only in the history, so its permissions are unknown.
    Own,
    Nothing,
}

impl<'a> WithHistory<'a> {
    pub(crate) fn new(user: &'a User, bucket: &'a str, query: &'a ListQuery) -> WithHistory<'a> {
        WithHistory { user, bucket, query, withheld: AtomicUsize::new(0) }
    }

    async fn visible(&self, directory: &str) -> S3Result<Visible> {
        if self.user.name == "root" {
            return Ok(Visible::All);
        }
        Ok(match self.user.cluster.stat(directory).await {
            Ok(status) if status.directory && self.user.may(&status, READ) => Visible::All,
            Ok(status) if status.directory => Visible::Nothing,
            Err(ClientError::Master(MasterError::PermissionDenied { .. })) => Visible::Nothing,
            Ok(_) | Err(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_))) => {
                if self.user.owns_bucket() {
                    Visible::All
                } else {
                    Visible::Own
                }
            }
            Err(error) => return Err(s3_error_for(error, "")),
        })
    }

    async fn read(
        &self,
        directory: &str,
        after: &Position,
        limit: u32,
    ) -> S3Result<(Vec<FileStatus>, Option<Position>)> {
        let request = MasterRequest::ListVersions {
            path: self.bucket.to_owned(),
            directory: directory.get(self.bucket.len() + 1..).unwrap_or_default().to_owned(),
            after: after.name.clone(),
            after_version: after.version,
            limit,
        };
        let (visible, reply) = tokio::join!(self.visible(directory), self.user.gateway.master(request));
        let visible = visible?;
        let reply = reply.map_err(|error| s3_error_for(error, self.bucket))?;
        let MasterReply::Entries { mut entries, more } = reply else {
            return Err(s3_error!(InternalError, "unexpected reply to ListVersions: {reply:?}"));
        };
        if visible == Visible::Nothing && !entries.is_empty() {
            return Err(self.user.not_listable(directory));
        }
        let next = entries.last().filter(|_| more).map(|last| Position {
            name: Some(last.path.clone()),
            version: (!last.directory).then(|| VersionId(version_of(last).sequence)),
        });
        if visible == Visible::Own {
            let read = entries.len();
            // A directory's name is not shown unless it is a common prefix.
            let hides_directories = self.query.delimiter.as_deref() == Some("/");
            entries.retain(|entry| if entry.directory { !hides_directories } else { self.user.owns(entry) });
            // A truncated page would need a marker, which would be one of the withheld names.
            if self.withheld.fetch_add(read - entries.len(), Ordering::Relaxed) > MAX_KEYS_SCANNED {
                return Err(s3_error!(
                    AccessDenied,
                    "this listing covers too many versions that you may not see: use a longer prefix"
                ));
            }
        }
        // A link or special file is a version too, and must be removed before the bucket can be.
        entries.iter_mut().for_each(|entry| entry.kind = FileKind::Regular);
        Ok((entries, next))
    }
}

#[async_trait]
impl Directories for WithHistory<'_> {
    fn omit(&self, directory: &str, refusal: S3Error) -> S3Result<()> {
        let has_withheld_too_many = self.withheld.load(Ordering::Relaxed) > MAX_KEYS_SCANNED;
        if has_withheld_too_many { Err(refusal) } else { self.user.omit(directory, refusal) }
    }

    async fn page(&self, directory: &str, after: Option<&str>) -> S3Result<EntryPage<FileStatus>> {
        let after = Position { name: after.map(str::to_owned), version: None };
        let (entries, next) = self.read(directory, &after, PAGE).await?;
        Ok(EntryPage { entries, more: next.is_some() })
    }

    async fn page_from(
        &self,
        directory: &str,
        after: &Position,
    ) -> S3Result<(Vec<FileStatus>, Option<Position>)> {
        self.read(directory, after, PAGE).await
    }

    /// Finds only directories, because the history can have one with the name of an object.
    async fn stat(&self, path: &str) -> S3Result<Option<FileStatus>> {
        if let Some(directory) = self.user.stat(path).await?.filter(|status| status.directory) {
            return Ok(Some(directory));
        }
        let Some((parent, name)) = path.rsplit_once('/') else { return Ok(None) };
        let after = Position { name: Some(name.to_owned()), version: Some(OLDEST) };
        let (entries, _) = match self.read(parent, &after, 2).await {
            // The listing fails later if it has to read the parent.
            Err(error) if is_refusal(&error) => return Ok(None),
            page => page?,
        };
        Ok(entries.into_iter().find(|entry| entry.directory && entry.path == name))
    }
}

impl User {
    /// Whether a prefix leads into a directory's snapshots, and not into a real directory of that name.
    async fn lists_snapshots(&self, bucket: &str, prefix: &str) -> bool {
        let mut ends = prefix.match_indices(SNAPSHOTS).map(|(start, _)| start + SNAPSHOTS.len());
        let Some(end) = ends.find(|end| is_in_snapshot(&prefix[..*end])) else { return false };
        let found = self.gateway.stat(format!("{}/{}", self.root.bucket(bucket), &prefix[..end - 1])).await;
        found.is_ok_and(|directory| directory.node.of_present() != directory.node)
    }
}

/// Returns the element for an object in a bucket without history.
fn only_version(object: Object) -> ObjectVersion {
    ObjectVersion {
        key: object.key,
        e_tag: object.e_tag,
        is_latest: Some(true),
        last_modified: object.last_modified,
        owner: object.owner,
        size: object.size,
        storage_class: Some(ObjectVersionStorageClass::from_static(ObjectVersionStorageClass::STANDARD)),
        version_id: Some(VersionId::NULL.to_string()),
        ..ObjectVersion::default()
    }
}

/// Appends the element for a version or a delete marker.
fn write_entry(xml: &mut Vec<u8>, user: &User, key: String, status: &FileStatus) -> S3Result<()> {
    let version = version_of(status);
    let key = Some(key);
    let is_latest = Some(version.is_latest || status.directory);
    // Clients order the versions of a key by this time.
    let last_modified = Some(modified_precisely(status));
    let owner = Some(owner(&status.owner));
    let version_id = Some(version.id().to_string());
    let mut serializer = Serializer::new(xml);
    let written = if version.is_marker {
        serializer
            .content("DeleteMarker", &DeleteMarkerEntry { is_latest, key, last_modified, owner, version_id })
    } else {
        let e_tag = Some(etag(status, &user.visible_metadata(status)));
        let size = Some(bytes(status) as i64);
        let object = Object { key, e_tag, last_modified, owner, size, ..Object::default() };
        serializer.content("Version", &ObjectVersion { is_latest, version_id, ..only_version(object) })
    };
    written.map_err(|error| s3_error!(InternalError, "{error}"))
}

pub(crate) async fn list_versions(
    req: S3Request<ListObjectVersionsInput>,
) -> ApiResult<ListObjectVersionsOutput> {
    let input = req.input;
    let user = User::of(&req.extensions)?;
    let limit = limit(input.max_keys)?;
    let encoding =
        Encoding::parse(&input.encoding_type, [&input.prefix, &input.delimiter, &input.key_marker])?;
    let query = ListQuery::new(&input.prefix, &input.delimiter, &input.key_marker, limit);
    let mut output = ListObjectVersionsOutput {
        name: Some(input.bucket.clone()),
        prefix: Some(encoding.of(&query.prefix)),
        key_marker: Some(encoding.of(&query.after)),
        delimiter: encoding.of_delimiter(input.delimiter),
        max_keys: Some(limit),
        encoding_type: input.encoding_type,
        ..ListObjectVersionsOutput::default()
    };
    // `s3s` would put all markers before all versions, but clients rely on S3's single order.
    let mut elements = Vec::new();
    let next = if user.versioning().is_none() || user.lists_snapshots(&input.bucket, &query.prefix).await {
        let page = user.objects(&input.bucket, query, &encoding).await?;
        output.versions = Some(page.contents.into_iter().map(only_version).collect());
        output.common_prefixes = Some(page.common);
        output.next_version_id_marker = page.next.as_ref().map(|_| VersionId::NULL.to_string());
        page.next
    } else {
        let marker = input.version_id_marker.unwrap_or_default();
        let after = super::parse_parameter(Some(&marker))
            .map_err(|_| s3_error!(InvalidArgument, "version-id-marker is not a version id"))?;
        if after.is_some() && query.after.is_empty() {
            return Err(s3_error!(InvalidArgument, "a version-id-marker needs a key-marker"));
        }
        output.version_id_marker = Some(marker);
        // As a marker, `OLDEST` stands for the version from before versioning, which is its key's last.
        let after = after.filter(|after| *after != OLDEST);
        let query = ListQuery { history: History::Listed { after }, ..query };
        let bucket = user.root.bucket(&input.bucket);
        let directories = WithHistory::new(&user, &bucket, &query);
        let (listed, next) = list(&directories, &bucket, &query, MAX_KEYS_SCANNED).await?;
        if let Some(Listed::Object(key, status)) = listed.last()
            && Some(key) == next.as_ref()
        {
            // The id `null` would not do: that version may be gone by the next page, or replaced by a newer one.
            let position = VersionId(version_of(status).sequence).max(OLDEST);
            output.next_version_id_marker = Some(position.to_string());
        }
        let common = output.common_prefixes.insert(Vec::new());
        for listed in listed {
            match listed {
                Listed::Common(prefix) => common.push(CommonPrefix { prefix: Some(encoding.of(&prefix)) }),
                Listed::Object(key, status) => write_entry(&mut elements, &user, encoding.of(&key), &status)?,
            }
        }
        next
    };
    output.is_truncated = Some(next.is_some());
    output.next_key_marker = next.map(|next| encoding.of(&next));
    let mut response = S3Response::new(output);
    response.extensions.insert(MoreElements(elements));
    Ok(response)
}
