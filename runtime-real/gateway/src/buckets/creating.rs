//! `CreateBucket`.

use axum::http::Extensions;
use cairn_client::{ClientError, MasterError};
use s3s::dto::{BucketCannedACL, CreateBucketInput, CreateBucketOutput, Tagging};
use s3s::xml::Deserializer;
use s3s::{S3Request, S3Result, s3_error};

use crate::access::User;
use crate::checks::bucket_tags;
use crate::errors::{bucket_exists, s3_error_for};
use crate::http::xml::Normalized;
use crate::permissions::bucket_mode_for;
use crate::responses::{ApiResult, respond};
use crate::store::{PurgeScope, Store};
use crate::versions::buckets::state_error;

/// Returns the tags in the body of `CreateBucket`, which `s3s` does not know.
fn initial_tags(request: &Extensions) -> S3Result<Vec<(String, String)>> {
    let body = request.get().map_or(&[][..], |Normalized(body)| &body[..]);
    // In a normalized document, `<` always begins a tag.
    let Some(at) = body.windows(5).position(|text| text == b"<Tags") else { return Ok(Vec::new()) };
    let tags = Deserializer::new(&body[at..]).named_element("Tags", |tags| tags.list_content("Tag"));
    let tag_set =
        tags.map_err(|_| s3_error!(MalformedXML, "Tags must hold Tag elements with a Key and a Value"))?;
    bucket_tags(Tagging { tag_set })
}

pub(crate) async fn create(
    store: &Store,
    req: S3Request<CreateBucketInput>,
) -> ApiResult<CreateBucketOutput> {
    let user = User::of(&req.extensions)?;
    let bucket = store.root.bucket(&req.input.bucket);
    // Such a name is not a valid host name. Existing buckets with one are still served.
    let has_hyphen_by_dot = req.input.bucket.contains(".-") || req.input.bucket.contains("-.");
    if has_hyphen_by_dot && user.bucket(&req.input.bucket).await.is_err() {
        return Err(s3_error!(InvalidBucketName, "a bucket name must not have a hyphen next to a dot"));
    }
    let acl = req.input.acl.as_ref().map(BucketCannedACL::as_str);
    store.check_public(acl)?;
    let tags = initial_tags(&req.extensions)?;
    let mode = bucket_mode_for(acl).unwrap_or(store.bucket_mode);
    let created = if req.input.object_lock_enabled_for_bucket == Some(true) {
        Box::pin(store.make_locked_bucket(&user, &bucket, mode)).await?
    } else {
        user.cluster.mkdir(&bucket, false, mode).await
    };
    match created {
        Err(ClientError::Master(MasterError::AlreadyExists(_))) => {
            let status = user.cluster.stat(&bucket).await.map_err(|error| s3_error_for(error, &bucket))?;
            return Err(bucket_exists(status.owner == user.name));
        }
        result => result.map_err(|error| state_error(error, &bucket))?,
    }
    store.buckets.invalidate();
    if !tags.is_empty() {
        let directory = user.bucket(&req.input.bucket).await?.node;
        if let Err(error) = store.buckets.update(directory, |documents| documents.tags = tags.clone()).await {
            // A retry would otherwise find the bucket, and leave it without tags.
            user.discard(&bucket, PurgeScope::Entry).await;
            return Err(error);
        }
    }
    if let Some(acl @ BucketCannedACL::PUBLIC_READ) = acl {
        user.set_bucket_acl(&req.input.bucket, acl).await?;
    }
    respond(CreateBucketOutput { location: Some(format!("/{}", req.input.bucket)), bucket_arn: None })
}
