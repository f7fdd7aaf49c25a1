//! `PutObject`, and form uploads, which `s3s` passes to the same handler.

use axum::http::header::EXPECT;
use cairn_client::FileStatus;
use cairn_core_types::message::PackKey;
use s3s::dto::*;
use s3s::{S3Request, S3Response, S3Result, s3_error};

use super::small::{SmallPut, is_small};
use crate::access::decision::Target;
use crate::access::operations::Feature;
use crate::access::{Caller, User, owner_bits};
use crate::body::Content;
use crate::checks::{metadata, reject_unsupported, tags_of};
use crate::checksums::{DeclaredChecksums, fields, set_checksum};
use crate::conditions::Conditions;
use crate::http::access_log::Location;
use crate::http::forms::{Form, Posted};
use crate::metadata::{self, Headers, Notes, etag};
use crate::names::Place;
use crate::permissions::NewMode;
use crate::responses::{Answer, Encoding, headers};
use crate::store::Store;
use crate::uploads;

pub(crate) async fn put(store: &Store, req: S3Request<PutObjectInput>) -> Answer<PutObjectOutput> {
    let trailers = req.extensions.get().cloned();
    let posted = req.extensions.get::<Form>().and_then(Form::take);
    let mut location = None;
    let mut input = req.input;
    let (mut claim, mut conditions) = (DeclaredChecksums::of(&req.headers)?, Conditions::of(&req.extensions));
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
        let url = Encoding::url();
        let (origin, path) = (uploads::origin(&req.headers, &req.uri), req.uri.path().trim_end_matches('/'));
        location = Some(Location(format!("{origin}{path}/{}", url.of(&input.key))));
    }
    reject_unsupported!(input);
    let acl = input.acl.as_ref().map(ObjectCannedACL::as_str);
    let user = match location {
        // The key of a form was not known at admission.
        Some(_) => {
            let features =
                Feature::of(acl, input.tagging.as_ref().is_some_and(|tags| !tags.is_empty()), &conditions);
            Caller::of(&req.extensions)?
                .authorize(&input.bucket, Target::Object(&input.key), &features)
                .await?
        }
        None => User::of(&req.extensions)?,
    };
    let place = store.root.place(&input.bucket, &input.key)?;
    if place.is_directory && !conditions.are_none() {
        return Err(s3_error!(
            NotImplemented,
            "preconditions are not supported for a key that ends with a slash"
        ));
    }
    let mode = user.of_object(acl, &input.bucket, &input.key).await?;
    let mut notes = Notes {
        headers: headers!(input, &req.extensions),
        metadata: metadata(input.metadata)?,
        tags: tags_of(input.tagging.as_deref())?,
        ..Notes::default()
    };
    notes.checked_text()?;
    let claim = claim.or(input.checksum_algorithm.as_ref().map(ChecksumAlgorithm::as_str));
    let content = Content { body: input.body, length: input.content_length, claim, trailers, room: None };
    let status = if !place.is_directory && is_small(content.length) {
        let (mode, expects_continue) = (NewMode::of(mode), req.headers.contains_key(EXPECT));
        let put = SmallPut { place: &place, conditions: &conditions, mode, expects_continue };
        user.put_small(put, content, &mut notes).await?
    } else {
        Box::pin(user.put_streamed(&place, &conditions, mode, content, &mut notes)).await?
    };
    user.apply_owner_acl(&status, owner_bits(input.acl.as_ref())).await?;
    let expiration = user.expiration(&input.key, &status);
    let mut output =
        PutObjectOutput { e_tag: Some(etag(&status, &notes)), expiration, ..PutObjectOutput::default() };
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

impl User {
    /// Stores an object or a directory marker through a temporary file, and adds its hashes to `notes`.
    async fn put_streamed(
        &self,
        place: &Place,
        conditions: &Conditions,
        mode: Option<u16>,
        content: Content,
        notes: &mut Notes,
    ) -> S3Result<FileStatus> {
        let pack_key = match place.is_directory {
            true => PackKey::default(),
            false => self.check_place(place, conditions).await?.pack_key,
        };
        let room = Some(self.room(place, None, content.length).await?);
        let stored = self.store(Content { room, ..content }, NewMode::of(mode).bits(), pack_key).await?;
        (notes.length, notes.etag, notes.sums) = (stored.length, stored.etag, stored.sums);
        if !place.is_directory {
            return self.publish(&stored.path, place, conditions, notes, NewMode::of(mode)).await;
        }
        self.discard(&stored.path, false).await;
        if stored.length > 0 {
            return Err(s3_error!(InvalidArgument, "an object whose key ends with a slash must be empty"));
        }
        self.mark(place, notes.clone(), mode).await
    }
}
