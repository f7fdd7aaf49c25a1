//! The one reader of request bodies. Objects, parts, the files of forms and documents all arrive through it,
//! once their framing has been removed. It enforces the declared length, the size limit, the quota and the
//! checksums.
//!
//! A body arrives in blocks. Another thread hashes each block while the next one arrives and the client sends
//! it to the chunkservers.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use s3s::dto::StreamingBlob;
use s3s::{S3Result, TrailingHeaders, s3_error};
use tokio::task::JoinHandle;

use crate::access::policy::MAX_POLICY_BYTES;
use crate::checksums::{DeclaredChecksums, Hashing, StoredChecksum};
use crate::errors::broken_body;
use crate::space::Reservation;

/// An upload fails if no bytes of its body arrive for this long.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of every block but the last: one frame, which the client sends without copying it.
pub(crate) const BLOCK_BYTES: usize = 1024 * 1024;
/// Hashing less than this is cheaper than handing it to another thread.
const INLINE_HASH_BYTES: usize = 64 * 1024;
/// The maximum size of an object or a part in one request, as in S3.
pub(crate) const MAX_OBJECT_BYTES: u64 = 5 << 30;
/// The maximum size of an XML body, which is buffered in memory. A list of 10,000 parts with checksums takes
/// half of it.
pub(crate) const MAX_XML_BYTES: u64 = 8 * 1024 * 1024;

/// What a body is, which decides the sizes that it may have.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Kind {
    /// Data that the gateway itself reads from the cluster.
    #[default]
    Copied,
    /// An object or a part.
    Object,
    /// An object whose key ends with a slash.
    Marker,
    Xml,
    Policy,
}

/// What a form says about the size of its file, which has no declared length.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileSize {
    /// The file has at least this many bytes, going by the length of the whole form.
    pub(crate) expected: u64,
    /// The range that the form's policy allows.
    pub(crate) min: u64,
    pub(crate) max: u64,
}

impl Kind {
    /// Rejects a body that has, or will have, `length` bytes or more.
    pub(crate) fn check_max(self, length: u64) -> S3Result<()> {
        Err(match self {
            Kind::Object if length > MAX_OBJECT_BYTES => s3_error!(
                EntityTooLarge,
                "one request can store at most 5 GiB: use a multipart upload with smaller parts"
            ),
            Kind::Marker if length > 0 => {
                s3_error!(InvalidArgument, "an object whose key ends with a slash must be empty")
            }
            Kind::Xml if length > MAX_XML_BYTES => {
                s3_error!(MaxMessageLengthExceeded, "an XML body may have at most {MAX_XML_BYTES} bytes")
            }
            Kind::Policy if length > MAX_POLICY_BYTES as u64 => {
                s3_error!(MalformedPolicy, "a policy can have at most {MAX_POLICY_BYTES} bytes")
            }
            _ => return Ok(()),
        })
    }
}

/// A body without its framing, with the length and checksums that the client declared.
#[derive(Default)]
pub(crate) struct Content {
    pub(crate) kind: Kind,
    pub(crate) body: Option<StreamingBlob>,
    pub(crate) length: Option<i64>,
    /// Set if the body is the file of a form.
    pub(crate) form: Option<FileSize>,
    pub(crate) declared: DeclaredChecksums,
    pub(crate) trailers: Option<TrailingHeaders>,
    pub(crate) reservation: Option<Reservation>,
}

impl Content {
    /// Returns the least number of bytes that the client has announced.
    fn expected(&self) -> u64 {
        self.form.map_or(self.length.unwrap_or(0).max(0) as u64, |form| form.expected)
    }

    fn check_max(&self, length: u64) -> S3Result<()> {
        match self.form {
            Some(FileSize { max, .. }) if length > max => {
                Err(s3_error!(EntityTooLarge, "the policy allows at most {max} bytes"))
            }
            _ => self.kind.check_max(length),
        }
    }

    /// Rejects a body whose announced size exceeds its limit. [`Blocks::new`] does so too, but a caller that
    /// reserves space should ask first, because freeing space would not help the client.
    pub(crate) fn check_size(&self) -> S3Result<()> {
        self.check_max(self.expected())
    }

    /// Checks that the body may grow to `length` bytes, and reserves them.
    fn admit(&mut self, length: u64) -> S3Result<()> {
        if let Some(declared) = self.length.filter(|declared| length as i64 > *declared) {
            return Err(s3_error!(IncompleteBody, "the body is longer than the declared {declared} bytes"));
        }
        self.check_max(length)?;
        self.reservation.as_mut().map_or(Ok(()), |reservation| reservation.reserve(length))
    }

    /// Reads and verifies a body whose limit lets it fit into memory.
    pub(crate) async fn read_whole(self) -> S3Result<Vec<u8>> {
        let mut blocks = Blocks::new(self)?;
        let mut whole = Vec::new();
        while let Some(block) = blocks.next().await? {
            whole.extend_from_slice(&block);
        }
        blocks.verify().await.map(|_| whole)
    }
}

/// The length and hashes of a body that matches its declarations.
pub(crate) struct Verified {
    pub(crate) length: u64,
    pub(crate) etag: String,
    pub(crate) checksum: StoredChecksum,
}

enum Hasher {
    Idle(Box<Hashing>),
    Busy(JoinHandle<Box<Hashing>>),
}

/// A body that is being received. It holds its reservation of space until it is dropped.
pub(crate) struct Blocks {
    content: Content,
    /// `None` once hashing has failed or finished.
    hasher: Option<Hasher>,
    /// Received bytes that are in no block yet.
    unconsumed: Bytes,
    received: u64,
}

impl Blocks {
    /// Fails, without reading anything, if the announced size exceeds the limit or the reservation.
    pub(crate) fn new(mut content: Content) -> S3Result<Blocks> {
        content.admit(content.expected())?;
        let hashing = Box::new(Hashing::new(std::mem::take(&mut content.declared))?);
        Ok(Blocks { content, hasher: Some(Hasher::Idle(hashing)), unconsumed: Bytes::new(), received: 0 })
    }

    /// Returns the next block, or `None` at the end of the body. Nothing is verified before
    /// [`Blocks::verify`].
    pub(crate) async fn next(&mut self) -> S3Result<Option<Bytes>> {
        let mut block = BytesMut::new();
        while block.len() < BLOCK_BYTES && self.receive().await? {
            if block.capacity() == 0 {
                let outstanding =
                    self.content.length.map(|length| (length as u64).saturating_sub(self.received));
                let expected = outstanding.unwrap_or(u64::MAX).saturating_add(self.unconsumed.len() as u64);
                block.reserve(expected.min(BLOCK_BYTES as u64) as usize);
            }
            let piece = self.unconsumed.split_to(self.unconsumed.len().min(BLOCK_BYTES - block.len()));
            block.extend_from_slice(&piece);
        }
        if block.is_empty() {
            return Ok(None);
        }
        let block = block.freeze();
        let mut hashing = self.take_hashing().await?;
        self.hasher = Some(if block.len() < INLINE_HASH_BYTES {
            hashing.update(&block);
            Hasher::Idle(hashing)
        } else {
            let block = block.clone();
            Hasher::Busy(tokio::task::spawn_blocking(move || {
                hashing.update(&block);
                hashing
            }))
        });
        Ok(Some(block))
    }

    /// Waits until `unconsumed` has bytes. Returns false at the end of the body.
    async fn receive(&mut self) -> S3Result<bool> {
        while self.unconsumed.is_empty() {
            // Even an empty slice would keep the connection from reusing its read buffer.
            self.unconsumed = Bytes::new();
            let Some(body) = &mut self.content.body else { return Ok(false) };
            let stalled =
                |_| s3_error!(RequestTimeout, "no request data received for {} s", BODY_TIMEOUT.as_secs());
            match tokio::time::timeout(BODY_TIMEOUT, body.next()).await.map_err(stalled)? {
                Some(bytes) => self.unconsumed = bytes.map_err(broken_body)?,
                None => self.content.body = None,
            }
            self.received += self.unconsumed.len() as u64;
            self.content.admit(self.received)?;
        }
        Ok(true)
    }

    /// Waits until all blocks so far are hashed.
    async fn take_hashing(&mut self) -> S3Result<Box<Hashing>> {
        let hashing = match self.hasher.take() {
            Some(Hasher::Idle(hashing)) => Some(hashing),
            Some(Hasher::Busy(task)) => task.await.ok(),
            None => None,
        };
        hashing.ok_or_else(|| s3_error!(InternalError, "the body could not be hashed"))
    }

    /// Consumes the rest of the body, and checks the whole against its declared length and checksums.
    pub(crate) async fn verify(&mut self) -> S3Result<Verified> {
        while self.next().await?.is_some() {}
        let length = self.received;
        if let Some(declared) = self.content.length.filter(|declared| *declared as u64 != length) {
            return Err(s3_error!(
                IncompleteBody,
                "the body ended after {length} of the declared {declared} bytes"
            ));
        }
        if let Some(FileSize { min, .. }) = self.content.form
            && length < min
        {
            return Err(s3_error!(EntityTooSmall, "the policy requires at least {min} bytes"));
        }
        let (etag, checksum) = self.take_hashing().await?.finish(self.content.trailers.as_ref())?;
        Ok(Verified { length, etag, checksum })
    }
}

#[cfg(test)]
mod tests {
    use md5::{Digest as _, Md5};

    use super::*;
    use crate::checksums::hex;

    fn blocks(data: &Bytes, piece: usize, length: Option<i64>) -> Blocks {
        let pieces: Vec<_> =
            data.chunks(piece).flat_map(|piece| [data.slice_ref(piece), Bytes::new()]).collect();
        let body = StreamingBlob::wrap(futures_util::stream::iter(pieces).map(Ok::<_, std::io::Error>));
        Blocks::new(Content { body: Some(body), length, ..Content::default() }).unwrap()
    }

    #[tokio::test]
    async fn blocks_and_hash_do_not_depend_on_how_the_body_arrives() {
        let all: Bytes = (0..2 * BLOCK_BYTES + 70_000).map(|at| (at % 251) as u8).collect();
        for length in [0, 1, BLOCK_BYTES, BLOCK_BYTES + 1, all.len()] {
            let data = all.slice(..length);
            for (piece, declared) in [(100_003, Some(length as i64)), (3 * BLOCK_BYTES, None)] {
                let mut body = blocks(&data, piece, declared);
                let mut seen = Vec::new();
                while let Some(block) = body.next().await.unwrap() {
                    seen.push(block);
                }
                assert!(seen.iter().eq(data.chunks(BLOCK_BYTES)), "{length} in pieces of {piece}");
                assert_eq!(body.verify().await.unwrap().etag, hex(&Md5::digest(&data)));
            }
        }
    }

    #[tokio::test]
    async fn body_of_another_length_than_declared_is_rejected() {
        for declared in [0, 4, 6] {
            let verified = blocks(&Bytes::from_static(b"hello"), 2, Some(declared)).verify().await;
            assert_eq!(verified.err().unwrap().code().as_str(), "IncompleteBody");
        }
    }

    #[tokio::test]
    async fn endless_body_is_rejected_at_its_declared_length_or_its_limit() {
        for (kind, length, code) in [
            (Kind::Object, Some(5_000), "IncompleteBody"),
            (Kind::Marker, None, "InvalidArgument"),
            (Kind::Policy, None, "MalformedPolicy"),
        ] {
            let pieces = futures_util::stream::repeat(Bytes::from_static(&[0; 1_000]));
            let body = Some(StreamingBlob::wrap(pieces.map(Ok::<_, std::io::Error>)));
            let error = Content { kind, body, length, ..Content::default() }.read_whole().await.unwrap_err();
            assert_eq!(error.code().as_str(), code, "{kind:?}");
        }
    }
}
