//! Runs the S3 integration tests of the `object_store` crate against the store that the environment
//! specifies. Called by `.ci/s3-clients`.

use object_store::aws::{AmazonS3, AmazonS3Builder, S3ConditionalPut, S3CopyIfNotExists};
use object_store::integration::*;

fn store(bucket: &str) -> AmazonS3 {
    let builder = AmazonS3Builder::from_env().with_allow_http(true).with_bucket_name(bucket);
    let builder = builder.with_conditional_put(S3ConditionalPut::ETagMatch);
    builder.with_copy_if_not_exists(S3CopyIfNotExists::Multipart).build().expect("settings")
}

#[tokio::main]
async fn main() {
    // Each test needs an empty bucket.
    let buckets: Vec<String> = std::env::args().skip(1).collect();
    let mut stores = buckets.iter().map(|bucket| store(bucket));
    let mut next = || stores.next().expect("enough buckets");
    put_get_delete_list(&next()).await;
    list_with_offset_exclusivity(&next()).await;
    get_opts(&next()).await;
    put_opts(&next(), true).await;
    list_uses_directories_correctly(&next()).await;
    list_with_delimiter(&next()).await;
    rename_and_copy(&next()).await;
    copy_if_not_exists(&next()).await;
    copy_rename_nonexistent_object(&next()).await;
    stream_get(&next()).await;
    put_get_attributes(&next()).await;
    let store = next();
    multipart(&store, &store).await;
    multipart_with_opts(&store, &store).await;
    multipart_put_part_out_of_order(&store, &store).await;
    multipart_race_condition(&store, true).await;
    multipart_out_of_order(&store).await;
    let store = next();
    list_paginated(&store, &store).await;
    assert!(get_nonexistent_object(&store, None).await.is_err());
}
