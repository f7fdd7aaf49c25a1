//! What S3 keeps with an object and a file has no place for: it is noted with the file, as JSON.

use std::collections::BTreeMap;

use axum::http::{HeaderName, HeaderValue};
use cairn_client::FileStatus;
use cairn_core::config::MAX_NOTES_BYTES;
use s3s::dto::{ChecksumType, ETag, Timestamp};
use s3s::{S3Result, s3_error};
use serde::{Deserialize, Serialize};

use crate::sums::Sums;

/// An object's headers and hashes. What is not there is not written.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notes {
    /// The length for which the hashes hold: a file may have grown through another door.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) length: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) etag: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) sums: Sums,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) headers: Headers,
    /// What users note.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) metadata: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) tags: Vec<(String, String)>,
    /// Of a directory: an object with the key of the directory and a slash was stored.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) marker: bool,
    /// Of such a directory, and of what is left of one: the permission bits that the object asked for, which go with it.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) asked: Option<u16>,
    /// How many parts of which length it was made of, one after the other: `[[9, 5242880], [1, 17]]`. Nothing, if it came in one piece.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) parts: Vec<(u32, u64)>,
    /// Of a bucket: everybody may read it, who has no key too, if its directory says so as well ([`crate::rights::OPEN`]).
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) public: bool,
    /// Of such a bucket: the permission bits that it had before.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) before: Option<u16>,
    /// Of a directory with the parts of an upload: what they are to become.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) upload: Option<Upload>,
}

/// Headers that are given back as they came.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Headers {
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) content_type: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) content_encoding: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) content_language: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) content_disposition: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) cache_control: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) expires: Option<Timestamp>,
    /// An `Expires` header that is not in the preferred date format. It has its own key because earlier gateways parse `expires` as a date.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) expires_text: Option<String>,
}

impl Headers {
    /// [`Headers::expires_text`] as a header value.
    pub(crate) fn verbatim_expires(&self) -> Option<HeaderValue> {
        HeaderValue::from_str(self.expires_text.as_deref()?).ok()
    }
}

/// Where an upload of several parts is to go.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Upload {
    pub(crate) bucket: String,
    pub(crate) key: String,
    /// Which checksum its parts have, and whether that of the whole is made of their bytes.
    pub(crate) algorithm: Option<String>,
    pub(crate) is_full: bool,
    /// The object's permission bits, if they are not the usual ones.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) mode: Option<u16>,
    /// Set once its parts were joined: the hashes beside it are those of the whole then.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) joined: Option<Joined>,
}

/// The whole that an upload made.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Joined {
    /// Its file's number.
    pub(crate) file: u64,
    /// When, in milliseconds since 1970.
    pub(crate) at: u64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Notes {
    /// Those of a file, as far as they still hold.
    pub(crate) fn of(status: &FileStatus) -> Notes {
        let mut notes: Notes = serde_json::from_str(&status.notes).unwrap_or_default();
        if !status.directory && notes.length != status.length {
            (notes.etag, notes.sums, notes.parts) = Default::default();
        }
        notes
    }

    pub(crate) fn text(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The text of notes that a user has a say in, if they can be kept and told again. Fields of forms can have what no header can.
    pub(crate) fn checked_text(&self) -> S3Result<String> {
        let Headers {
            content_type,
            content_encoding,
            content_language,
            content_disposition,
            cache_control,
            ..
        } = &self.headers;
        let values = [content_type, content_encoding, content_language, content_disposition, cache_control];
        let is_no_value = |value: &String| HeaderValue::from_str(value).is_err();
        let is_no_name = |name: &String| HeaderName::from_bytes(name.as_bytes()).is_err();
        if let Some(wrong) = values
            .into_iter()
            .flatten()
            .find(|value| is_no_value(value))
            .or(self.metadata.keys().find(|name| is_no_name(name)))
        {
            return Err(s3_error!(InvalidArgument, "{wrong:?} can't be in a header"));
        }
        let text = self.text();
        if text.len() > MAX_NOTES_BYTES {
            return Err(s3_error!(
                MetadataTooLarge,
                "headers, metadata and tags have {MAX_NOTES_BYTES} bytes together at the most"
            ));
        }
        Ok(text)
    }
}

/// The ETag of a file. One that came through another door has one that is no hash of its bytes, as S3's own sometimes are not.
pub(crate) fn etag(status: &FileStatus, notes: &Notes) -> ETag {
    match notes.etag.is_empty() {
        true => {
            ETag::Strong(format!("{:016x}{:016x}-1", status.id.0, status.length ^ status.modified.0 << 20))
        }
        false => ETag::Strong(notes.etag.clone()),
    }
}

/// When a file was last written to.
pub(crate) fn modified(status: &FileStatus) -> Timestamp {
    // S3 clients compare it with headers, which have seconds.
    let at = std::time::UNIX_EPOCH + std::time::Duration::from_secs(status.modified.0 / 1000);
    Timestamp::from(at)
}

/// What the checksum of a whole object was made of.
pub(crate) fn checksum_type(is_full: bool) -> ChecksumType {
    ChecksumType::from_static(if is_full { ChecksumType::FULL_OBJECT } else { ChecksumType::COMPOSITE })
}
