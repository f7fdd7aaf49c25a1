//! Splits up the chunks of `aws-chunked` request bodies. `s3s` buffers each chunk whole before passing it on,
//! and many clients send an object as a single chunk. This module therefore splits unsigned chunks into
//! smaller ones as their bytes arrive. A signature covers a whole chunk, so signed chunks pass through
//! unchanged and their size is limited.

use std::collections::VecDeque;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use s3s::dto::StreamingBlob;
use s3s::{Body, S3Error, S3Result, s3_error};

/// The maximum size of a signed chunk, in bytes.
const MAX_SIGNED_CHUNK: u64 = 16 * 1024 * 1024;
/// The maximum length of a chunk's header line, the same as in `s3s`.
const MAX_LINE_BYTES: usize = 1024;
const LINE_END: &[u8] = b"\r\n";

pub(super) fn is_chunked(head: &Parts) -> bool {
    let mut payload_hash = head.headers.get_all("x-amz-content-sha256").iter();
    payload_hash.any(|payload_hash| payload_hash.as_bytes().starts_with(b"STREAMING-"))
}

/// Carries an error in the framing past `s3s`, which would replace it with one of its own.
#[derive(Clone, Default)]
pub(super) struct FramingError(Arc<Mutex<Option<S3Error>>>);

impl FramingError {
    pub(super) fn take(&self) -> Option<S3Error> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Returns the body with its chunks split up, and puts a [`FramingError`] into the request's extensions.
pub(super) fn split(head: &mut Parts, body: Body) -> Body {
    let error = FramingError::default();
    head.extensions.insert(error.clone());
    let splitter = ChunkSplitter::default();
    StreamingBlob::wrap(SplitBody { body: body.into(), splitter, ready: VecDeque::new(), error }).into()
}

fn malformed() -> S3Error {
    s3_error!(InvalidRequest, "the body is not valid aws-chunked data, as x-amz-content-sha256 declares")
}

/// What the parser expects next.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Expected {
    /// The header line of a chunk.
    #[default]
    Line,
    Bytes {
        remaining: u64,
        is_signed: bool,
    },
    /// The CRLF after a chunk's data. `has_begun` is set once the CR has arrived.
    End {
        has_begun: bool,
        is_signed: bool,
    },
    /// Everything after the last chunk.
    Trailers,
}

#[derive(Debug, Default)]
struct ChunkSplitter {
    next: Expected,
    /// The part of the header line received so far.
    line: Vec<u8>,
}

impl ChunkSplitter {
    /// Consumes received bytes, and appends the output to `ready`.
    fn take(&mut self, mut bytes: Bytes, ready: &mut VecDeque<Bytes>) -> S3Result<()> {
        while !bytes.is_empty() {
            match self.next {
                Expected::Line => {
                    let end = bytes.iter().position(|byte| *byte == b'\n');
                    self.line.extend_from_slice(&bytes.split_to(end.map_or(bytes.len(), |at| at + 1)));
                    if self.line.len() > MAX_LINE_BYTES {
                        return Err(malformed());
                    }
                    if end.is_some() {
                        let line = mem::take(&mut self.line);
                        self.begin(&line, ready)?;
                    }
                }
                Expected::Bytes { remaining, is_signed } => {
                    let count = usize::try_from(remaining).unwrap_or(usize::MAX).min(bytes.len());
                    let data = bytes.split_to(count);
                    if is_signed {
                        ready.push_back(data)
                    } else {
                        let length = Bytes::from(format!("{count:x}\r\n"));
                        ready.extend([length, data, Bytes::from_static(LINE_END)]);
                    }
                    self.next = match remaining - count as u64 {
                        0 => Expected::End { has_begun: false, is_signed },
                        remaining => Expected::Bytes { remaining, is_signed },
                    };
                }
                Expected::End { has_begun, is_signed } => {
                    if bytes.split_to(1)[0] != LINE_END[usize::from(has_begun)] {
                        return Err(malformed());
                    }
                    // The pieces of an unsigned chunk already end with a CRLF.
                    ready.extend((has_begun && is_signed).then(|| Bytes::from_static(LINE_END)));
                    self.next =
                        if has_begun { Expected::Line } else { Expected::End { has_begun: true, is_signed } };
                }
                Expected::Trailers => ready.push_back(mem::take(&mut bytes)),
            }
        }
        Ok(())
    }

    /// Starts a chunk, given its header line.
    fn begin(&mut self, line: &[u8], ready: &mut VecDeque<Bytes>) -> S3Result<()> {
        let line = line.strip_suffix(b"\r\n").and_then(|line| std::str::from_utf8(line).ok());
        let line = line.ok_or_else(malformed)?;
        let (length, signature) = line.split_at(line.find(';').unwrap_or(line.len()));
        let remaining = u64::from_str_radix(length.trim(), 16).map_err(|_| malformed())?;
        let is_signed = !signature.is_empty();
        if is_signed && remaining > MAX_SIGNED_CHUNK {
            return Err(s3_error!(
                EntityTooLarge,
                "a signed chunk of {remaining} bytes exceeds the limit of {MAX_SIGNED_CHUNK}: send smaller chunks"
            ));
        }
        if is_signed || remaining == 0 {
            ready.push_back(format!("{remaining:x}{signature}\r\n").into());
        }
        self.next =
            if remaining == 0 { Expected::Trailers } else { Expected::Bytes { remaining, is_signed } };
        Ok(())
    }
}

struct SplitBody {
    body: StreamingBlob,
    splitter: ChunkSplitter,
    ready: VecDeque<Bytes>,
    error: FramingError,
}

impl Stream for SplitBody {
    type Item = Result<Bytes, S3Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            if let Some(bytes) = this.ready.pop_front() {
                return Poll::Ready(Some(Ok(bytes)));
            }
            let error = match ready!(this.body.poll_next_unpin(cx)) {
                Some(Ok(bytes)) => match this.splitter.take(bytes, &mut this.ready) {
                    Ok(()) => continue,
                    Err(error) => error,
                },
                Some(Err(error)) => s3_error!(IncompleteBody, "the body ended early: {error}"),
                // `s3s` would accept a body that ends between two chunks.
                None if this.splitter.next != Expected::Trailers => {
                    s3_error!(IncompleteBody, "the body ended before its last chunk")
                }
                None => return Poll::Ready(None),
            };
            *this.error.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
            return Poll::Ready(Some(Err(malformed())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIGNATURE: &str =
        ";chunk-signature=ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648";

    /// Returns the output for a body that arrives `piece_bytes` bytes at a time.
    fn split_in_pieces(piece_bytes: usize, body: &[u8]) -> Result<Vec<u8>, String> {
        let mut splitter = ChunkSplitter::default();
        let mut ready = VecDeque::new();
        for piece in body.chunks(piece_bytes) {
            let result = splitter.take(Bytes::copy_from_slice(piece), &mut ready);
            result.map_err(|error| error.code().as_str().to_owned())?;
        }
        Ok(ready.into_iter().flatten().collect())
    }

    /// Decodes a chunked body. Returns its data, the length of the longest chunk, and the trailers.
    fn read(mut body: &[u8]) -> (Vec<u8>, usize, Vec<u8>) {
        let mut bytes = Vec::new();
        let mut longest = 0;
        loop {
            let end = body.windows(2).position(|pair| pair == b"\r\n").expect("a chunk header line");
            let length = usize::from_str_radix(std::str::from_utf8(&body[..end]).unwrap(), 16).unwrap();
            body = &body[end + 2..];
            if length == 0 {
                return (bytes, longest, body.to_vec());
            }
            bytes.extend_from_slice(&body[..length]);
            longest = longest.max(length);
            body = body[length..].strip_prefix(b"\r\n").expect("a CRLF after the chunk");
        }
    }

    #[test]
    fn unsigned_chunks_are_split_as_bytes_arrive() {
        let content: Vec<u8> = b"0\r\n\r\nab\r\n5\r\n".iter().copied().cycle().take(700).collect();
        let trailers = b"x-amz-checksum-crc32:AAAAAA==\r\n\r\n";
        let chunked_body = |chunks: &[usize]| {
            let mut body = Vec::new();
            let mut rest = &content[..];
            for length in chunks {
                let (chunk, after) = rest.split_at(*length);
                body.extend([format!("{length:X}\r\n").as_bytes(), chunk, b"\r\n"].concat());
                rest = after;
            }
            assert!(rest.is_empty());
            [&*body, b"0\r\n", trailers].concat()
        };
        for body in [chunked_body(&[700]), chunked_body(&[1, 16, 683]), chunked_body(&[350, 350])] {
            for piece_bytes in 1..=body.len() {
                let (bytes, longest, after) = read(&split_in_pieces(piece_bytes, &body).unwrap());
                assert!(
                    bytes == content && longest <= piece_bytes && after == trailers,
                    "pieces of {piece_bytes}"
                );
            }
        }
        // A chunk of the maximum object size, which is more than `s3s` can parse.
        assert_eq!(split_in_pieces(99, b"140000000\r\nabc").as_deref(), Ok(&b"3\r\nabc\r\n"[..]));
    }

    #[test]
    fn signed_chunks_pass_unchanged_up_to_the_size_limit() {
        let body = format!("5{SIGNATURE}\r\na\r\nbc\r\n0{SIGNATURE}\r\n\r\n");
        for piece_bytes in 1..=body.len() {
            assert_eq!(
                split_in_pieces(piece_bytes, body.as_bytes()).as_deref(),
                Ok(body.as_bytes()),
                "pieces of {piece_bytes}"
            );
        }
        assert!(split_in_pieces(7, format!("1000000{SIGNATURE}\r\nabc").as_bytes()).is_ok());
        let long = format!("1000001{SIGNATURE}\r\n");
        assert_eq!(split_in_pieces(7, long.as_bytes()), Err("EntityTooLarge".into()));
    }

    #[test]
    fn malformed_chunked_body_is_rejected() {
        let long = "0".repeat(2_000);
        for body in ["xyz\r\n", "\r\n", "-1\r\n", "3\nabc\r\n", "3\r\nabcd\r\n", "3\r\nabc\rx", &long] {
            for piece_bytes in [1, 4, 10_000] {
                let error = split_in_pieces(piece_bytes, body.as_bytes()).err();
                assert_eq!(error.as_deref(), Some("InvalidRequest"), "{body:?} in pieces of {piece_bytes}");
            }
        }
    }

    #[tokio::test]
    async fn truncated_chunk_is_reported_as_incomplete_body() {
        for (body, code) in [
            ("5\r\nabc", Some("IncompleteBody")),
            ("3\r\nabc\r\n", Some("IncompleteBody")),
            ("", Some("IncompleteBody")),
            ("z\r\n", Some("InvalidRequest")),
            ("3\r\nabc\r\n0\r\n", None),
        ] {
            let mut head = crate::tests::request("PUT", "/b/k", &[]);
            let result = split(&mut head, Body::from(body.to_owned())).store_all_limited(100).await;
            let error = head.extensions.get::<FramingError>().unwrap().take();
            assert_eq!(result.is_err(), error.is_some());
            assert_eq!(error.map(|error| error.code().as_str().to_owned()).as_deref(), code);
        }
    }
}
