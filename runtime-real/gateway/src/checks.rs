//! Validation of request parameters: limits, tags, and features that the gateway cannot provide.

use std::collections::BTreeMap;

use s3s::dto::{Metadata, Tagging};
use s3s::{S3Result, s3_error};

/// The maximum number of entries in one page of a listing.
pub(crate) const MAX_KEYS: i32 = 1_000;
/// The maximum number of tags on an object, and the maximum size of its user metadata in bytes.
const MAX_TAGS: usize = 10;
const MAX_METADATA: usize = 2 * 1024;
const MAX_BUCKET_TAGS: usize = 50;

/// Rejects a request for encryption with particular keys, which the gateway cannot provide.
/// `http::unsupported` decides on `AES256`.
macro_rules! reject_unsupported {
    ($input:expr) => {
        if $input.sse_customer_algorithm.is_some() || $input.ssekms_key_id.is_some() {
            return Err(s3_error!(NotImplemented, "encryption with particular keys is not supported"));
        }
    };
}
pub(crate) use reject_unsupported;

pub(crate) fn user_metadata(headers: Option<Metadata>) -> S3Result<BTreeMap<String, String>> {
    let metadata: BTreeMap<String, String> = headers.into_iter().flatten().collect();
    if metadata.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_METADATA {
        return Err(s3_error!(MetadataTooLarge, "user metadata must not exceed {MAX_METADATA} bytes"));
    }
    Ok(metadata)
}

/// Validates the tags of an object.
pub(crate) fn check_tags(tags: Vec<(String, String)>) -> S3Result<Vec<(String, String)>> {
    check_tag_set(tags, MAX_TAGS)
}

/// Validates the tags of a bucket.
pub(crate) fn bucket_tags(tagging: Tagging) -> S3Result<Vec<(String, String)>> {
    check_tag_set(tag_pairs(tagging), MAX_BUCKET_TAGS)
}

pub(crate) fn tag_pairs(tagging: Tagging) -> Vec<(String, String)> {
    tagging
        .tag_set
        .into_iter()
        .map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default()))
        .collect()
}

fn check_tag_set(tags: Vec<(String, String)>, max: usize) -> S3Result<Vec<(String, String)>> {
    let is_valid = |(key, value): &(String, String)| {
        (1..=128).contains(&key.chars().count()) && value.chars().count() <= 256
    };
    let is_duplicate = |at: usize| tags[..at].iter().any(|other| other.0 == tags[at].0);
    if tags.len() > max || !tags.iter().all(is_valid) || (0..tags.len()).any(is_duplicate) {
        return Err(s3_error!(
            InvalidTag,
            "there can be at most {max} tags, with unique keys of 1 to 128 characters \
            and values of at most 256"
        ));
    }
    Ok(tags)
}

/// Percent-decodes part of a URL.
pub(crate) fn decoded(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((first, more)) = rest.split_first() {
        rest = more;
        let code = more.get(..2).filter(|digits| *first == b'%' && digits.iter().all(u8::is_ascii_hexdigit));
        let code = code.and_then(|digits| std::str::from_utf8(digits).ok());
        match code.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &more[2..];
            }
            None => bytes.push(*first),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Parses the URL-encoded `name=value` pairs of a query or of the tagging header.
pub(crate) fn pairs(text: &str) -> Vec<(String, String)> {
    let decode = |text: &str| decoded(&text.replace('+', " "));
    let pairs = text.split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(name, value)| (decode(name), decode(value))).collect()
}

/// Parses and validates the `x-amz-tagging` header.
pub(crate) fn tags_of(header: Option<&str>) -> S3Result<Vec<(String, String)>> {
    check_tags(pairs(header.unwrap_or_default()))
}

pub(crate) fn limit(requested: Option<i32>) -> S3Result<i32> {
    match requested {
        Some(..0) => Err(s3_error!(InvalidArgument, "the page size must not be negative")),
        requested => Ok(requested.unwrap_or(MAX_KEYS).min(MAX_KEYS)),
    }
}
