//! `GetObject` and `HeadObject`: reads a whole object, a byte range or one part. Each response describes a
//! single version of the object.

use std::ops;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::http::header::{CONTENT_RANGE, EXPIRES, IF_RANGE};
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode};
use bytes::Bytes;
use cairn_client::{ClientError, FileReader, FileStatus};
use futures_util::{Stream, StreamExt as _};
use s3s::dto::*;
use s3s::{S3Error, S3Request, S3Response, S3Result, s3_error};

use crate::access::User;
use crate::checks::check_version;
use crate::checksums::{DeclaredChecksums, Hashing, StoredChecksum, set_checksum};
use crate::conditions::{Conditions, date};
use crate::errors::{custom, is_missing, refused};
use crate::metadata::{self, Notes, etag, modified};
use crate::names::Place;
use crate::responses::{Answer, bytes, describe};
use crate::store::Store;
use crate::uploads::parts::check_number;

/// The maximum number of attempts to open an object that is being replaced concurrently.
const ATTEMPTS: usize = 100;

impl User {
    /// Opens an object. Returns its status, its metadata and, unless it is a directory, a reader. If the
    /// object is replaced concurrently, all three belong to the same version.
    pub(crate) async fn open(&self, place: &Place) -> S3Result<(FileStatus, Notes, Option<FileReader>)> {
        // Both requests at once, because they nearly always find the same version.
        let (found, early) = tokio::join!(self.readable(place), async {
            if place.is_directory { None } else { self.cluster.open(&place.path).await.ok() }
        });
        let (status, notes) = found?;
        if status.directory
            || early.as_ref().is_some_and(|it| it.id() == status.id && it.len() >= status.length)
        {
            let reader = early.filter(|_| !status.directory);
            return Ok((status, notes, reader));
        }
        Box::pin(self.open_in_order(place)).await
    }

    async fn open_in_order(&self, place: &Place) -> S3Result<(FileStatus, Notes, Option<FileReader>)> {
        for _ in 0..ATTEMPTS {
            let (status, notes) = self.readable(place).await?;
            if status.directory {
                return Ok((status, notes, None));
            }
            match self.cluster.open(&place.path).await {
                Ok(reader) if reader.id() == status.id => return Ok((status, notes, Some(reader))),
                Err(error) if !is_missing(&error) => return Err(refused(error, &place.bucket)),
                _ => {}
            }
        }
        Err(s3_error!(SlowDown, "the object keeps being replaced; retry later"))
    }

    /// Reads a whole file to compute a checksum that was not computed when it was stored.
    pub(crate) async fn compute_checksum(&self, path: &str, algorithm: &str) -> S3Result<StoredChecksum> {
        let to_s3_error = |error| refused(error, "");
        let mut hashing = Hashing::new(DeclaredChecksums::default().or(Some(algorithm)))?;
        let mut body = Body::new(self.cluster.open(path).await.map_err(to_s3_error)?, 0, u64::MAX);
        while let Some(bytes) = body.next().await {
            hashing.update(&bytes.map_err(to_s3_error)?);
        }
        hashing.finish(None).map(|(_, sums)| sums)
    }
}

/// The requested byte range of an object.
#[derive(Debug, PartialEq)]
struct Span {
    bytes: ops::Range<u64>,
    is_whole: bool,
    /// The total number of parts, if one part of a multipart object was requested.
    parts: Option<i32>,
}

impl Span {
    fn of(
        (range, part): (Option<Range>, Option<PartNumber>),
        headers: &HeaderMap,
        (status, notes): (&FileStatus, &Notes),
    ) -> S3Result<Span> {
        let length = bytes(status);
        let whole = Span { bytes: 0..length, is_whole: true, parts: None };
        match (range, part) {
            (Some(_), Some(_)) => {
                Err(s3_error!(InvalidRequest, "a request cannot have both a Range header and a partNumber"))
            }
            (None, Some(number)) => Span::of_part(number, length, notes),
            // A suffix range of an empty object is the whole object.
            (Some(Range::Suffix { length: 1.. }), _) if length == 0 => Ok(whole),
            (Some(range), _) if if_range_matches(headers, status, notes) => {
                let bytes = range.check(length).map_err(|error| beyond(error.into(), length))?;
                Ok(Span { bytes, is_whole: false, parts: None })
            }
            _ => Ok(whole),
        }
    }

    fn of_part(number: PartNumber, length: u64, notes: &Notes) -> S3Result<Span> {
        check_number(number)?;
        let one = [(1, length)];
        let (runs, parts) = match &*notes.parts {
            [] => (&one[..], None),
            runs => (runs, Some(runs.iter().map(|(count, _)| *count as i32).sum())),
        };
        let made_of = notes.etag.rsplit_once('-').and_then(|(_, count)| count.parse::<u32>().ok());
        if parts.is_none() && made_of.is_some_and(|count| count > 1) {
            return Err(s3_error!(
                NotImplemented,
                "the part sizes of this object are unknown: read it with Range requests"
            ));
        }
        let (mut start, mut before) = (0, u64::from(number.unsigned_abs()) - 1);
        for (count, length) in runs {
            let count = u64::from(*count);
            if before < count {
                let start = start + before * length;
                // `Content-Range` cannot express an empty range.
                return Ok(Span { bytes: start..start + length, is_whole: *length == 0, parts });
            }
            (start, before) = (start + count * length, before - count);
        }
        let error = custom(
            "InvalidPartNumber",
            StatusCode::RANGE_NOT_SATISFIABLE,
            "the part number exceeds the object's number of parts",
        );
        Err(beyond(error, length))
    }

    fn length(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    /// Returns the value of the `Content-Range` header.
    fn header(&self, status: &FileStatus) -> Option<String> {
        let ops::Range { start, end } = self.bytes;
        (!self.is_whole).then(|| format!("bytes {start}-{}/{}", end.saturating_sub(1), bytes(status)))
    }
}

/// Adds the object's length to the error for an unsatisfiable range.
fn beyond(mut error: S3Error, length: u64) -> S3Error {
    if let Ok(range) = HeaderValue::from_str(&format!("bytes */{length}")) {
        error.set_headers(HeaderMap::from_iter([(CONTENT_RANGE, range)]));
    }
    error
}

/// Evaluates `If-Range`. Returns true if the header is absent.
fn if_range_matches(headers: &HeaderMap, status: &FileStatus, notes: &Notes) -> bool {
    let Some(named) = headers.get(IF_RANGE) else { return true };
    match ETag::parse_http_header(named.as_bytes()) {
        Ok(named) => named.strong_cmp(&etag(status, notes)),
        Err(_) => date(named.as_bytes()) == Some(modified(status)),
    }
}

/// The response, with the `Expires` header that `s3s` cannot format.
fn with_expires<T>(output: T, request: &Extensions, notes: &Notes) -> S3Response<T> {
    let mut response = S3Response::new(output);
    if let Some(value) = crate::expires::response_header(request, &notes.headers) {
        response.headers.insert(EXPIRES, value);
    }
    response
}

pub(crate) async fn get(store: &Store, req: S3Request<GetObjectInput>) -> Answer<GetObjectOutput> {
    let input = req.input;
    check_version(input.version_id.as_deref())?;
    let user = User::of(&req.extensions)?;
    let (status, notes, reader) = user.open(&store.root.place(&input.bucket, &input.key)?).await?;
    Conditions::of(&req.extensions).check_reading(&status, &notes)?;
    let span = Span::of((input.range, input.part_number), &req.headers, (&status, &notes))?;
    let mut output = GetObjectOutput::default();
    describe!(output, input, &status, &notes, span);
    output.expiration = user.expiration(&input.key, &status);
    output.tag_count = (!notes.tags.is_empty()).then_some(notes.tags.len() as i32);
    // Limit the length: the file may have grown beyond what its ETag describes.
    output.body =
        reader.map(|reader| StreamingBlob::wrap(Body::new(reader, span.bytes.start, span.length())));
    Ok(with_expires(output, &req.extensions, &notes))
}

pub(crate) async fn head(store: &Store, req: S3Request<HeadObjectInput>) -> Answer<HeadObjectOutput> {
    let input = req.input;
    check_version(input.version_id.as_deref())?;
    let user = User::of(&req.extensions)?;
    let (status, notes) = user.readable(&store.root.place(&input.bucket, &input.key)?).await?;
    Conditions::of(&req.extensions).check_reading(&status, &notes)?;
    let span = Span::of((input.range, input.part_number), &req.headers, (&status, &notes))?;
    let mut output = HeadObjectOutput::default();
    describe!(output, input, &status, &notes, span);
    output.expiration = user.expiration(&input.key, &status);
    let mut answer = with_expires(output, &req.extensions, &notes);
    if !notes.tags.is_empty() {
        answer.headers.insert("x-amz-tagging-count", notes.tags.len().into());
    }
    Ok(answer)
}

/// Streams a range of a file as a response body, reading only as fast as the client receives.
pub(crate) struct Body {
    reader: FileReader,
    left: u64,
}

impl Body {
    pub(crate) fn new(mut reader: FileReader, from: u64, length: u64) -> Body {
        reader.seek_to(from);
        Body { reader, left: length }
    }
}

impl Stream for Body {
    type Item = Result<Bytes, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        let read = ready!(self.reader.poll_next_bytes(cx));
        Poll::Ready(read.transpose().map(|bytes| {
            let bytes = bytes?;
            let bytes = bytes.slice(..bytes.len().min(usize::try_from(self.left).unwrap_or(usize::MAX)));
            self.left -= bytes.len() as u64;
            Ok(bytes)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spans(
        length: u64,
        notes: &Notes,
        range: Option<&str>,
        part: Option<i32>,
        same: &str,
    ) -> Result<Span, String> {
        let status = FileStatus { length, ..crate::tests::status() };
        let mut headers = HeaderMap::new();
        if !same.is_empty() {
            headers.insert(IF_RANGE, same.parse().unwrap());
        }
        let range = range.map(|range| Range::parse(range).unwrap());
        let found = Span::of((range, part), &headers, (&status, notes));
        found.map_err(|error| error.code().as_str().to_owned())
    }

    #[test]
    fn range_applies_only_if_if_range_matches() {
        let notes = Notes { length: 10, etag: "new".into(), ..Notes::default() };
        let some = |bytes| Ok(Span { bytes, is_whole: false, parts: None });
        let whole = |length| Ok(Span { bytes: 0..length, is_whole: true, parts: None });
        let at = |range, same| spans(10, &notes, Some(range), None, same);
        assert_eq!(at("bytes=2-4", ""), some(2..5));
        assert_eq!(at("bytes=2-4", "\"new\""), some(2..5));
        assert_eq!(at("bytes=2-4", "\"old\""), whole(10));
        assert_eq!(at("bytes=2-4", "W/\"new\""), whole(10));
        assert_eq!(at("bytes=2-4", "Thu, 01 Jan 1970 00:00:00 GMT"), some(2..5));
        assert_eq!(at("bytes=2-4", "Thu, 01 Jan 1970 00:00:01 GMT"), whole(10));
        assert_eq!(at("bytes=-3", ""), some(7..10));
        assert_eq!(at("bytes=10-", ""), Err("InvalidRange".into()));
        assert_eq!(spans(0, &Notes::default(), Some("bytes=-3"), None, ""), whole(0));
        assert_eq!(spans(0, &Notes::default(), Some("bytes=0-"), None, ""), Err("InvalidRange".into()));
    }

    #[test]
    fn part_number_selects_the_uploaded_byte_range() {
        let notes = Notes { length: 27, etag: "a-4".into(), parts: vec![(3, 8), (1, 3)], ..Notes::default() };
        let part = |number| spans(27, &notes, None, Some(number), "").map(|span| (span.bytes, span.parts));
        assert_eq!(part(1), Ok((0..8, Some(4))));
        assert_eq!(part(3), Ok((16..24, Some(4))));
        assert_eq!(part(4), Ok((24..27, Some(4))));
        assert_eq!(part(5), Err("InvalidPartNumber".into()));
        assert_eq!(part(0), Err("InvalidArgument".into()));
        let in_one_piece = Notes { length: 27, etag: "a".into(), ..Notes::default() };
        let of_one = |number| spans(27, &in_one_piece, None, Some(number), "");
        assert_eq!(of_one(1), Ok(Span { bytes: 0..27, is_whole: false, parts: None }));
        assert_eq!(of_one(2), Err("InvalidPartNumber".into()));
        let of_earlier_release = Notes { parts: Vec::new(), ..notes.clone() };
        assert_eq!(spans(27, &of_earlier_release, None, Some(1), ""), Err("NotImplemented".into()));
        assert_eq!(spans(27, &notes, Some("bytes=0-1"), Some(1), ""), Err("InvalidRequest".into()));
    }
}
