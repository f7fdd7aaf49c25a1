//! The S3 operations. A call gets here only if `http::admission` lists it and has authorized the caller.

use async_trait::async_trait;
use cairn_client::{ClientError, MasterError};
use cairn_core::message::PackKey;
use s3s::dto::*;
use s3s::{S3, S3Request, S3Response, s3_error};

use crate::absent_configs::without;
use crate::checks::{check_tags, limit, metadata, reject_unsupported, tags_of};
use crate::checksums::{DeclaredChecksums, fields, set_checksum};
use crate::conditions::Conditions;
use crate::errors::refused;
use crate::http::User;
use crate::http::access_log::{BareEtag, Location};
use crate::http::forms::{Form, Posted};
use crate::metadata::{self, Headers, Notes, etag, modified};
use crate::names::is_bucket;
use crate::objects::listing::{Directories as _, ListQuery};
use crate::objects::{copying, deleting, reading};
use crate::permissions::of_bucket;
use crate::responses::{
    Answer, Encoding, ONLY_VERSION, answer, bytes, grants, headers, only_version, owner, parts_of, read_token,
};
use crate::store::{Content, OBJECT_MODE, Store};
use crate::uploads;

/// The maximum number of buckets in one page.
const MAX_BUCKETS: i32 = 10_000;

#[async_trait]
impl S3 for Store {
    async fn create_bucket(&self, req: S3Request<CreateBucketInput>) -> Answer<CreateBucketOutput> {
        let user = User::of(&req.extensions)?;
        if req.input.object_lock_enabled_for_bucket == Some(true) {
            return Err(s3_error!(NotImplemented, "object locking is not supported"));
        }
        let bucket = self.root.bucket(&req.input.bucket);
        // Such a name is not a valid host name. Existing buckets with one are still served.
        let is_odd = req.input.bucket.contains(".-") || req.input.bucket.contains("-.");
        if is_odd && user.bucket(&req.input.bucket).await.is_err() {
            return Err(s3_error!(InvalidBucketName, "a bucket name must not have a hyphen next to a dot"));
        }
        let mode = of_bucket(req.input.acl.as_ref().map(BucketCannedACL::as_str)).unwrap_or(self.bucket_mode);
        match user.cluster.mkdir(&bucket, false, mode).await {
            Err(ClientError::Master(MasterError::AlreadyExists(_))) => {
                let status = user.cluster.stat(&bucket).await.map_err(|error| refused(error, &bucket))?;
                return Err(match status.owner == user.name {
                    true => s3_error!(BucketAlreadyOwnedByYou, "the bucket already exists, and you own it"),
                    false => s3_error!(BucketAlreadyExists, "the bucket already exists"),
                });
            }
            made => made.map_err(|error| refused(error, &bucket))?,
        }
        answer(CreateBucketOutput { location: Some(format!("/{}", req.input.bucket)) })
    }

    async fn delete_bucket(&self, req: S3Request<DeleteBucketInput>) -> Answer<DeleteBucketOutput> {
        let user = User::of(&req.extensions)?;
        user.delete_bucket(&self.root.bucket(&req.input.bucket)).await?;
        answer(DeleteBucketOutput::default())
    }

    async fn list_buckets(&self, req: S3Request<ListBucketsInput>) -> Answer<ListBucketsOutput> {
        let user = User::of(&req.extensions)?;
        let input = req.input;
        let is_paged = input.prefix.is_some() || input.continuation_token.is_some();
        let max = match input.max_buckets {
            None if is_paged => MAX_BUCKETS as usize,
            None => usize::MAX,
            Some(max @ 1..=MAX_BUCKETS) => max as usize,
            Some(_) => {
                return Err(s3_error!(InvalidArgument, "max-buckets must be between 1 and {MAX_BUCKETS}"));
            }
        };
        let prefix = input.prefix.as_deref().unwrap_or_default();
        let mut after = input.continuation_token.as_deref().map(read_token).transpose()?;
        let (mut buckets, mut more) = (Vec::new(), true);
        while more && buckets.len() <= max {
            let entries;
            (entries, more) = user.page(self.root.path(), after.as_deref()).await?;
            after = entries.last().map(|last| last.path.clone()).or(after);
            // Users see only the buckets that they can access.
            let shown = entries.into_iter().filter(|status| {
                let is_it = status.directory && is_bucket(&status.path) && status.path.starts_with(prefix);
                is_it && user.may_enter(status)
            });
            buckets.extend(shown.map(|status| {
                let creation_date = Some(modified(&status));
                Bucket { name: Some(status.path), creation_date, ..Bucket::default() }
            }));
        }
        let has_more = buckets.len() > max;
        buckets.truncate(max);
        let last = buckets.last().filter(|_| has_more).and_then(|last| last.name.as_deref());
        answer(ListBucketsOutput {
            continuation_token: last.map(|last| crate::checksums::hex(last.as_bytes())),
            buckets: Some(buckets),
            owner: Some(owner(&user.name)),
            prefix: input.prefix,
        })
    }

    async fn get_bucket_request_payment(
        &self,
        _: S3Request<GetBucketRequestPaymentInput>,
    ) -> Answer<GetBucketRequestPaymentOutput> {
        answer(GetBucketRequestPaymentOutput { payer: Some(Payer::from_static(Payer::BUCKET_OWNER)) })
    }

    async fn get_bucket_acl(&self, req: S3Request<GetBucketAclInput>) -> Answer<GetBucketAclOutput> {
        let user = User::of(&req.extensions)?;
        let status = user.bucket(&req.input.bucket).await?;
        answer(GetBucketAclOutput { grants: Some(grants(&status, None)), owner: Some(owner(&status.owner)) })
    }

    async fn get_object_acl(&self, req: S3Request<GetObjectAclInput>) -> Answer<GetObjectAclOutput> {
        let user = User::of(&req.extensions)?;
        let (status, _) = user.readable(&self.root.place(&req.input.bucket, &req.input.key)?).await?;
        let grants = Some(grants(&user.bucket(&req.input.bucket).await?, Some(&status)));
        answer(GetObjectAclOutput {
            grants,
            owner: Some(owner(&status.owner)),
            ..GetObjectAclOutput::default()
        })
    }

    async fn put_object(&self, req: S3Request<PutObjectInput>) -> Answer<PutObjectOutput> {
        let trailers = req.extensions.get().cloned();
        let posted = req.extensions.get::<Form>().and_then(Form::take);
        let mut location = None;
        let mut input = req.input;
        let (mut claim, mut conditions) =
            (DeclaredChecksums::of(&req.headers)?, Conditions::of(&req.extensions));
        if let Some(Posted { file, tagging, acl }) = posted {
            // For a form upload, the form's file and fields replace the body and headers.
            (input.body, input.content_length) = (Some(file), None);
            claim = DeclaredChecksums {
                md5: input.content_md5.take(),
                values: fields!(input),
                ..DeclaredChecksums::default()
            };
            conditions.if_match.extend(input.if_match.take());
            conditions.if_none_match.extend(input.if_none_match.take());
            input.tagging = tagging.or(input.tagging);
            input.acl = acl.map(ObjectCannedACL::from).or(input.acl);
            let url = Encoding(Some(EncodingType::from_static(EncodingType::URL)));
            let (origin, path) =
                (uploads::origin(&req.headers, &req.uri), req.uri.path().trim_end_matches('/'));
            location = Some(Location(format!("{origin}{path}/{}", url.of(&input.key))));
        }
        reject_unsupported!(input);
        let user = User::of(&req.extensions)?;
        let place = self.root.place(&input.bucket, &input.key)?;
        if place.is_directory && !conditions.are_none() {
            return Err(s3_error!(
                NotImplemented,
                "preconditions are not supported for a key that ends with a slash"
            ));
        }
        let mode = user.of_object(input.acl.as_ref().map(ObjectCannedACL::as_str), &input.bucket).await?;
        let mut notes = Notes {
            headers: headers!(input, &req.extensions),
            metadata: metadata(input.metadata)?,
            tags: tags_of(input.tagging.as_deref())?,
            ..Notes::default()
        };
        notes.checked_text()?;
        let claim = claim.or(input.checksum_algorithm.as_ref().map(ChecksumAlgorithm::as_str));
        let content = Content { body: input.body, length: input.content_length, claim, trailers };
        let pack_key = match place.is_directory {
            true => PackKey::default(),
            false => user.check_place(&place, &conditions).await?,
        };
        let stored = user.store(content, mode.unwrap_or(OBJECT_MODE), pack_key).await?;
        (notes.length, notes.etag, notes.sums) = (stored.length, stored.etag, stored.sums);
        let status = if place.is_directory {
            user.discard(&stored.path, false).await;
            if stored.length > 0 {
                return Err(s3_error!(
                    InvalidArgument,
                    "an object whose key ends with a slash must be empty"
                ));
            }
            user.mark(&place, notes.clone(), mode).await?
        } else {
            user.publish(&stored.path, &place, &conditions, &notes).await?
        };
        let mut output = PutObjectOutput { e_tag: Some(etag(&status, &notes)), ..PutObjectOutput::default() };
        if !notes.sums.value.is_empty() {
            set_checksum!(notes.sums, output);
            output.checksum_type = Some(metadata::checksum_type(true));
        }
        let mut answer = S3Response::new(output);
        if let Some(location) = location {
            answer.extensions.insert(location);
        }
        Ok(answer)
    }

    async fn get_object(&self, req: S3Request<GetObjectInput>) -> Answer<GetObjectOutput> {
        reading::get(self, req).await
    }

    async fn head_object(&self, req: S3Request<HeadObjectInput>) -> Answer<HeadObjectOutput> {
        reading::head(self, req).await
    }

    async fn delete_object(&self, req: S3Request<DeleteObjectInput>) -> Answer<DeleteObjectOutput> {
        deleting::one(self, req).await
    }

    async fn delete_objects(&self, req: S3Request<DeleteObjectsInput>) -> Answer<DeleteObjectsOutput> {
        deleting::many(self, req).await
    }

    async fn copy_object(&self, req: S3Request<CopyObjectInput>) -> Answer<CopyObjectOutput> {
        copying::copy(self, req).await
    }

    async fn list_objects(&self, req: S3Request<ListObjectsInput>) -> Answer<ListObjectsOutput> {
        let input = req.input;
        let user = User::of(&req.extensions)?;
        let (limit, encoding) = (limit(input.max_keys)?, Encoding::asked(&input.encoding_type)?);
        let wanted = ListQuery::new(&input.prefix, &input.delimiter, &input.marker, limit);
        let page = user.objects(&input.bucket, wanted, &encoding).await?;
        answer(ListObjectsOutput {
            name: Some(input.bucket),
            prefix: Some(encoding.of(&input.prefix.unwrap_or_default())),
            marker: Some(encoding.of(&input.marker.unwrap_or_default())),
            delimiter: encoding.of_delimiter(input.delimiter),
            max_keys: Some(limit),
            is_truncated: Some(page.next.is_some()),
            next_marker: page.next.map(|next| encoding.of(&next)),
            contents: Some(page.contents),
            common_prefixes: Some(page.common),
            encoding_type: input.encoding_type,
            ..ListObjectsOutput::default()
        })
    }

    async fn list_objects_v2(&self, req: S3Request<ListObjectsV2Input>) -> Answer<ListObjectsV2Output> {
        let input = req.input;
        let user = User::of(&req.extensions)?;
        let (limit, encoding) = (limit(input.max_keys)?, Encoding::asked(&input.encoding_type)?);
        let token = input.continuation_token.as_deref().map(read_token).transpose()?;
        let wanted =
            ListQuery::new(&input.prefix, &input.delimiter, &token.or(input.start_after.clone()), limit);
        let mut page = user.objects(&input.bucket, wanted, &encoding).await?;
        if input.fetch_owner != Some(true) {
            page.contents.iter_mut().for_each(|object| object.owner = None);
        }
        answer(ListObjectsV2Output {
            name: Some(input.bucket),
            prefix: Some(encoding.of(&input.prefix.unwrap_or_default())),
            delimiter: encoding.of_delimiter(input.delimiter),
            max_keys: Some(limit),
            key_count: Some((page.contents.len() + page.common.len()) as i32),
            is_truncated: Some(page.next.is_some()),
            next_continuation_token: page.next.map(|next| crate::checksums::hex(next.as_bytes())),
            continuation_token: input.continuation_token,
            start_after: input.start_after.map(|after| encoding.of(&after)),
            contents: Some(page.contents),
            common_prefixes: Some(page.common),
            encoding_type: input.encoding_type,
            ..ListObjectsV2Output::default()
        })
    }

    async fn get_object_tagging(
        &self,
        req: S3Request<GetObjectTaggingInput>,
    ) -> Answer<GetObjectTaggingOutput> {
        let user = User::of(&req.extensions)?;
        let (_, notes) = user.readable(&self.root.place(&req.input.bucket, &req.input.key)?).await?;
        let tag = |(key, value)| Tag { key: Some(key), value: Some(value) };
        answer(GetObjectTaggingOutput {
            tag_set: notes.tags.into_iter().map(tag).collect(),
            version_id: None,
        })
    }

    async fn put_object_tagging(
        &self,
        req: S3Request<PutObjectTaggingInput>,
    ) -> Answer<PutObjectTaggingOutput> {
        let user = User::of(&req.extensions)?;
        let place = self.root.place(&req.input.bucket, &req.input.key)?;
        // Require read permission: without it the existing metadata is hidden, and the update would erase it.
        let (status, notes) = user.readable(&place).await?;
        Conditions::of(&req.extensions).check_changing(&status, &notes)?;
        let pair = |tag: Tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default());
        let tags = check_tags(req.input.tagging.tag_set.into_iter().map(pair).collect())?;
        user.put_object_metadata(&place, &Notes { tags, ..notes }, &status).await?;
        answer(PutObjectTaggingOutput::default())
    }

    async fn delete_object_tagging(
        &self,
        req: S3Request<DeleteObjectTaggingInput>,
    ) -> Answer<DeleteObjectTaggingOutput> {
        let user = User::of(&req.extensions)?;
        let place = self.root.place(&req.input.bucket, &req.input.key)?;
        let (status, notes) = user.readable(&place).await?;
        Conditions::of(&req.extensions).check_changing(&status, &notes)?;
        user.put_object_metadata(&place, &Notes { tags: Vec::new(), ..notes }, &status).await?;
        answer(DeleteObjectTaggingOutput::default())
    }

    async fn create_multipart_upload(
        &self,
        req: S3Request<CreateMultipartUploadInput>,
    ) -> Answer<CreateMultipartUploadOutput> {
        uploads::create(self, req).await
    }

    async fn upload_part(&self, req: S3Request<UploadPartInput>) -> Answer<UploadPartOutput> {
        uploads::put_part(req).await
    }

    async fn upload_part_copy(&self, req: S3Request<UploadPartCopyInput>) -> Answer<UploadPartCopyOutput> {
        uploads::copy_part(self, req).await
    }

    async fn complete_multipart_upload(
        &self,
        req: S3Request<CompleteMultipartUploadInput>,
    ) -> Answer<CompleteMultipartUploadOutput> {
        uploads::complete(req).await
    }

    async fn abort_multipart_upload(
        &self,
        req: S3Request<AbortMultipartUploadInput>,
    ) -> Answer<AbortMultipartUploadOutput> {
        uploads::abort(req).await
    }

    async fn list_parts(&self, req: S3Request<ListPartsInput>) -> Answer<ListPartsOutput> {
        uploads::parts(req).await
    }

    async fn list_multipart_uploads(
        &self,
        req: S3Request<ListMultipartUploadsInput>,
    ) -> Answer<ListMultipartUploadsOutput> {
        uploads::list(req).await
    }

    async fn list_object_versions(
        &self,
        req: S3Request<ListObjectVersionsInput>,
    ) -> Answer<ListObjectVersionsOutput> {
        let input = req.input;
        let user = User::of(&req.extensions)?;
        let (limit, encoding) = (limit(input.max_keys)?, Encoding::asked(&input.encoding_type)?);
        let wanted = ListQuery::new(&input.prefix, &input.delimiter, &input.key_marker, limit);
        let page = user.objects(&input.bucket, wanted, &encoding).await?;
        let next = page.next.map(|next| encoding.of(&next));
        answer(ListObjectVersionsOutput {
            name: Some(input.bucket),
            prefix: Some(encoding.of(&input.prefix.unwrap_or_default())),
            key_marker: Some(encoding.of(&input.key_marker.unwrap_or_default())),
            delimiter: encoding.of_delimiter(input.delimiter),
            max_keys: Some(limit),
            is_truncated: Some(next.is_some()),
            next_version_id_marker: next.as_ref().map(|_| ONLY_VERSION.to_owned()),
            next_key_marker: next,
            versions: Some(page.contents.into_iter().map(only_version).collect()),
            common_prefixes: Some(page.common),
            encoding_type: input.encoding_type,
            ..ListObjectVersionsOutput::default()
        })
    }

    async fn get_object_attributes(
        &self,
        req: S3Request<GetObjectAttributesInput>,
    ) -> Answer<GetObjectAttributesOutput> {
        let user = User::of(&req.extensions)?;
        let (status, notes) = user.readable(&self.root.place(&req.input.bucket, &req.input.key)?).await?;
        // One header may list several attributes.
        let asked = || req.input.object_attributes.iter().flat_map(|asked| asked.as_str().split(','));
        let asks = |name| asked().any(|asked| asked.trim() == name);
        let mut output =
            GetObjectAttributesOutput { last_modified: Some(modified(&status)), ..Default::default() };
        output.e_tag = asks(ObjectAttributes::ETAG).then(|| etag(&status, &notes));
        output.object_size = asks(ObjectAttributes::OBJECT_SIZE).then_some(bytes(&status) as i64);
        output.storage_class =
            asks(ObjectAttributes::STORAGE_CLASS).then(|| StorageClass::from_static(StorageClass::STANDARD));
        if asks(ObjectAttributes::OBJECT_PARTS) && !notes.parts.is_empty() {
            let (max, after) = (limit(req.input.max_parts)?, req.input.part_number_marker.unwrap_or(0));
            output.object_parts = Some(parts_of(&notes, after, max));
        }
        if asks(ObjectAttributes::CHECKSUM) && !notes.sums.value.is_empty() {
            let mut checksum = Checksum::default();
            set_checksum!(notes.sums, checksum);
            checksum.checksum_type = Some(metadata::checksum_type(notes.sums.is_full));
            output.checksum = Some(checksum);
        }
        let mut answer = S3Response::new(output);
        answer.extensions.insert(BareEtag);
        Ok(answer)
    }

    without! {
        head_bucket(HeadBucketInput) -> HeadBucketOutput;
        get_bucket_accelerate_configuration(GetBucketAccelerateConfigurationInput) -> GetBucketAccelerateConfigurationOutput;
        get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput;
        get_bucket_logging(GetBucketLoggingInput) -> GetBucketLoggingOutput;
        get_bucket_notification_configuration(GetBucketNotificationConfigurationInput) -> GetBucketNotificationConfigurationOutput;
        get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput;
    }
}
