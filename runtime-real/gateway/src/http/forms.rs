//! Browser form uploads (`PostObject`). `s3s` would buffer the whole file before authenticating the sender.
//! It therefore receives the form without the file's content, and checks the signature and policy on that.
//! The file is streamed to the cluster like any other upload.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::task::Poll;

use axum::http::HeaderValue;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use multer::{Field, Multipart};
use s3s::dto::{StreamingBlob, Tag, Tagging};
use s3s::post_policy::{PostPolicy, PostPolicyCondition};
use s3s::xml::{Deserialize as _, Deserializer};
use s3s::{Body, S3Error, S3Result, s3_error};

use super::unsupported::is_unsupported;
use crate::body::{FileSize, Kind};
use crate::ids::random_name;
use crate::responses::Encoding;
use crate::versions::locks::is_lock_header;

/// The maximum size of the fields before the file. S3 allows 20 KB.
const MAX_FIELDS_BYTES: usize = 64 * 1024;
/// Fields after the file are ignored. The file's size is estimated as if they had at most this size.
const TRAILING_FIELDS_BYTES: u64 = 64 * 1024;
/// The parser searches a part's headers from their start for every piece that arrives, so this bounds the
/// work that tiny pieces can cause.
const MAX_PART_HEADERS: usize = 4 * 1024;
/// Padding for the placeholder file that `s3s` receives, which has the minimum size that the policy allows.
static ZEROS: [u8; 1 << 20] = [0; 1 << 20];

/// Carries the file of a form, in the request's extensions, to the handler that stores it once `s3s` has
/// checked the form.
#[derive(Clone)]
pub(crate) struct Form(Arc<Mutex<Option<Posted>>>);

pub(crate) struct Posted {
    pub(crate) file: StreamingBlob,
    pub(crate) size: FileSize,
    /// In the format of the `x-amz-tagging` header.
    pub(crate) tagging: Option<String>,
    pub(crate) acl: Option<String>,
}

impl Form {
    pub(crate) fn take(&self) -> Option<Posted> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Whether `s3s` might treat the request as a form upload.
pub(crate) fn is_form(head: &Parts) -> bool {
    let content_type =
        head.headers.get(CONTENT_TYPE).map(|content_type| content_type.as_bytes().to_ascii_lowercase());
    let content_type = content_type
        .map(|content_type| String::from_utf8_lossy(&content_type).into_owned())
        .unwrap_or_default();
    head.method == axum::http::Method::POST
        && content_type.contains("multipart")
        && content_type.contains("form-data")
}

fn malformed() -> S3Error {
    s3_error!(MalformedPOSTRequest, "the body must be a multipart form whose last field is the file")
}

fn ended_early() -> S3Error {
    s3_error!(IncompleteBody, "the form ended early")
}

/// Reads a form up to its file. Returns the form to pass to `s3s`, and puts the file's stream into the
/// request's extensions.
pub(crate) async fn take(head: &mut Parts, body: Body) -> S3Result<Body> {
    let content_type = head
        .headers
        .get(CONTENT_TYPE)
        .and_then(|content_type| content_type.to_str().ok())
        .unwrap_or_default();
    let boundary = content_type.split(';').find_map(|part| part.trim().strip_prefix("boundary="));
    let length =
        head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    let least_file_bytes =
        |before: usize| length.unwrap_or(0).saturating_sub(before as u64 + TRAILING_FIELDS_BYTES);
    Kind::Object.check_max(least_file_bytes(MAX_FIELDS_BYTES))?;
    let (mut feed, mut parser) = Feed::new(body, boundary.ok_or_else(malformed)?.trim_matches('"'));
    let mut fields: Vec<(String, String)> = Vec::new();
    let (part, file_name) = loop {
        let limit = MAX_FIELDS_BYTES.min(feed.received + MAX_PART_HEADERS);
        let part = feed.drive(parser.next_field(), limit).await?.ok_or_else(malformed)?;
        let (name, file_name) = names_of(&part)?;
        if name == "file" {
            break (part, file_name);
        }
        if fields.iter().any(|(other, _)| *other == name) {
            return Err(s3_error!(InvalidArgument, "the form field {name} appears more than once"));
        }
        let value = feed.drive(part.bytes(), MAX_FIELDS_BYTES).await?;
        fields.push((name, String::from_utf8(value.into()).map_err(|_| malformed())?));
    };
    // Substitute first, so that the checks below see the same values as `s3s`.
    fields.iter_mut().for_each(|(_, value)| *value = value.replace("${filename}", &file_name));
    let field =
        |field_name: &str| fields.iter().find(|(name, _)| name == field_name).map(|(_, value)| &**value);
    if field("signature").is_some() {
        return Err(s3_error!(InvalidRequest, "forms must be signed with AWS4-HMAC-SHA256"));
    }
    let (Some(_), Some(policy)) = (field("x-amz-signature"), field("policy")) else {
        return Err(s3_error!(
            AccessDenied,
            "a form upload requires a policy that is signed with an access key"
        ));
    };
    let sse = head.extensions.get().copied().unwrap_or_default();
    if let Some((name, _)) =
        fields.iter().find(|(name, value)| !is_lock_header(name) && is_unsupported(name, value, sse))
    {
        return Err(s3_error!(NotImplemented, "the form field {name} requests an unsupported feature"));
    }
    let tagging = field("tagging").map(tags_of_form).transpose()?;
    let acl = match (field("acl"), field("x-amz-acl")) {
        (Some(one), Some(other)) if one != other => {
            return Err(s3_error!(InvalidArgument, "the fields acl and x-amz-acl differ"));
        }
        (one, other) => one.or(other).map(str::to_owned),
    };
    // If the policy is invalid, `s3s` rejects the form later.
    let conditions = PostPolicy::from_base64(policy).map(|policy| policy.conditions).unwrap_or_default();
    let (min_bytes, max_bytes) =
        conditions.iter().fold((0, u64::MAX), |(min_bytes, max_bytes), condition| match condition {
            PostPolicyCondition::ContentLengthRange { min, max } => {
                (min_bytes.max(*min), max_bytes.min(*max))
            }
            _ => (min_bytes, max_bytes),
        });
    let form = RewrittenForm::new(&fields)?;
    head.headers.insert(CONTENT_TYPE, form.content_type);
    // `s3s` derives the file's size from it.
    let rewritten_bytes = min_bytes.saturating_add((form.start.len() + form.end.len()) as u64);
    head.headers.insert(CONTENT_LENGTH, rewritten_bytes.into());
    let size = FileSize { expected: least_file_bytes(feed.received), min: min_bytes, max: max_bytes };
    let file = stream::try_unfold(File { feed, part }, File::next_piece);
    let posted = Posted { file: StreamingBlob::wrap(file), size, tagging, acl };
    head.extensions.insert(Form(Arc::new(Mutex::new(Some(posted)))));

    let zeros = std::iter::repeat_n(Bytes::from_static(&ZEROS), (min_bytes / ZEROS.len() as u64) as usize);
    let last_zeros = Bytes::from_static(&ZEROS[..(min_bytes % ZEROS.len() as u64) as usize]);
    let parts = std::iter::once(form.start)
        .chain(zeros)
        .chain([last_zeros, form.end])
        .filter(|bytes| !bytes.is_empty());
    Ok(StreamingBlob::wrap(stream::iter(parts.map(Ok::<_, Infallible>))).into())
}

/// The form, serialized again for `s3s`. The original cannot be passed on, because `s3s` recognizes other
/// field terminators than this module, and uses only one of several fields with the same name.
struct RewrittenForm {
    content_type: HeaderValue,
    /// Everything before the file's content.
    start: Bytes,
    end: Bytes,
}

impl RewrittenForm {
    fn new(fields: &[(String, String)]) -> S3Result<RewrittenForm> {
        // A random boundary, which no client can have put into a field.
        let boundary = random_name()?.to_ascii_lowercase();
        let begin = |name: &str| {
            // To `s3s`, a final backslash escapes the closing quote. It reads a bare name up to a semicolon.
            let quote = if name.ends_with('\\') && !name.contains([';', '"']) { "" } else { "\"" };
            format!("--{boundary}\r\nContent-Disposition: form-data; name={quote}{name}{quote}")
        };
        let fields = fields.iter().map(|(name, value)| format!("{}\r\n\r\n{value}\r\n", begin(name)));
        // `s3s` substitutes the file's name in the key once more, which this name makes harmless.
        let file = begin("file") + "; filename=\"${filename}\"\r\n\r\n";
        let content_type = HeaderValue::from_str(&format!("multipart/form-data; boundary={boundary}"));
        Ok(RewrittenForm {
            content_type: content_type.map_err(|_| malformed())?,
            start: fields.chain([file]).collect::<String>().into(),
            end: format!("\r\n--{boundary}--\r\n").into(),
        })
    }
}

/// Converts the XML tags of a form to the format of the tagging header.
fn tags_of_form(xml: &str) -> S3Result<String> {
    let xml = super::xml::normalize(xml.as_bytes())?;
    let mut document = Deserializer::new(xml.as_bytes());
    let tagging = Tagging::deserialize(&mut document).and_then(|tags| document.expect_eof().map(|()| tags));
    let tagging =
        tagging.map_err(|_| s3_error!(MalformedXML, "the tagging field is not a valid Tagging document"))?;
    let url = Encoding::url();
    let encoded = |text: Option<String>| url.of(&text.unwrap_or_default());
    let pair = |tag: Tag| format!("{}={}", encoded(tag.key), encoded(tag.value));
    Ok(tagging.tag_set.into_iter().map(pair).collect::<Vec<_>>().join("&"))
}

/// Hands the request body to the parser one piece at a time, and only when the parser can make no progress
/// without it. Given the body itself, `multer` would buffer everything that is ready, which a fast client can
/// make arbitrarily much.
struct Feed {
    body: StreamingBlob,
    pieces: mpsc::Sender<Bytes>,
    received: usize,
}

impl Feed {
    fn new(body: Body, boundary: &str) -> (Feed, Multipart<'static>) {
        let (pieces, queue) = mpsc::channel();
        // No waker is needed, because `drive` polls the parser again after each piece.
        let input = stream::poll_fn(move |_| {
            queue.try_recv().map_or(Poll::Pending, |piece| Poll::Ready(Some(Ok::<Bytes, Infallible>(piece))))
        });
        (Feed { body: body.into(), pieces, received: 0 }, Multipart::new(input, boundary))
    }

    /// Completes one step of the parser. Fails if the step needs more input after `limit` bytes of the body.
    async fn drive<T>(&mut self, step: impl Future<Output = multer::Result<T>>, limit: usize) -> S3Result<T> {
        let mut step = pin!(step);
        loop {
            if let Some(result) = step.as_mut().now_or_never() {
                return result.map_err(|error| match error {
                    multer::Error::ReadHeaderFailed(_) => {
                        s3_error!(InvalidArgument, "a part of the form has an invalid header")
                    }
                    _ => malformed(),
                });
            }
            if self.received > limit {
                return Err(if self.received > MAX_FIELDS_BYTES {
                    s3_error!(
                        EntityTooLarge,
                        "the fields before the file must not exceed {MAX_FIELDS_BYTES} bytes"
                    )
                } else {
                    malformed()
                });
            }
            let piece = self.body.next().await.and_then(Result::ok).ok_or_else(ended_early)?;
            self.received = self.received.saturating_add(piece.len());
            self.pieces.send(piece).map_err(|_| malformed())?;
        }
    }
}

/// Parses a part's headers. Returns its field name in lower case, and its file name without directories.
fn names_of(part: &Field<'_>) -> S3Result<(String, String)> {
    // `multer` also searches inside quoted values, so it misses a `name` that follows `filename="my name"`.
    let disposition = part.headers().get("content-disposition").map_or(&[][..], |value| value.as_bytes());
    let disposition = std::str::from_utf8(disposition).map_err(|_| malformed())?;
    let quoted = |key: &str| {
        let mut pieces = disposition.split('"');
        std::iter::from_fn(|| pieces.next().zip(pieces.next()))
            .find(|(before, _)| before.rsplit(';').next().is_some_and(|last| last.trim_start() == key))
            .map(|(_, value)| value)
    };
    let name = quoted("name=").or(part.name()).filter(|name| !name.is_empty());
    let name = name.ok_or_else(malformed)?.to_ascii_lowercase();
    let path = quoted("filename=").or(part.file_name()).unwrap_or_default();
    if name.contains(char::is_control) || path.contains(char::is_control) {
        return Err(s3_error!(
            InvalidArgument,
            "a field name or file name in the form contains a control character"
        ));
    }
    Ok((name, path.rsplit(['/', '\\']).next().unwrap_or_default().to_owned()))
}

/// Streams the file's content, up to the closing delimiter.
struct File {
    feed: Feed,
    part: Field<'static>,
}

impl File {
    async fn next_piece(mut self) -> S3Result<Option<(Bytes, File)>> {
        while let Some(piece) = self.feed.drive(self.part.chunk(), usize::MAX).await? {
            if !piece.is_empty() {
                return Ok(Some((piece, self)));
            }
        }
        // The rest is ignored, but a request that is cut off must not take effect.
        let mut ignored = 0;
        while let Some(piece) = self.feed.body.next().await {
            ignored += piece.map_err(|_| ended_early())?.len() as u64;
            Kind::Object.check_max(ignored)?;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::Content;

    fn form(fields: &[(&str, &str)], file: &str) -> Vec<u8> {
        let mut form = String::new();
        for (name, value) in fields {
            form += &format!("--xyz\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n");
        }
        let file_name = "name=\"file\"; filename=\"C:\\photos\\a;b.jpg\"";
        form += &format!(
            "--xyz\r\nContent-Disposition: form-data; {file_name}\r\nContent-Type: a/b\r\n\r\n{file}"
        );
        form.into_bytes()
    }

    /// Feeds a form in pieces. Returns what `s3s` receives and the file to be stored.
    async fn parse_form(form: &[u8], piece: usize) -> S3Result<(String, Result<Vec<u8>, String>)> {
        let content_type = ("content-type", "multipart/form-data; boundary=xyz");
        let mut head = crate::tests::request("POST", "/b", &[content_type]);
        assert!(is_form(&head));
        let pieces: Vec<_> =
            form.chunks(piece).map(|piece| Ok::<_, S3Error>(Bytes::copy_from_slice(piece))).collect();
        let mut rewritten = take(&mut head, StreamingBlob::wrap(stream::iter(pieces)).into()).await?;
        let rewritten = rewritten.store_all_limited(1 << 24).await.unwrap();
        let Posted { file, size, .. } = head.extensions.get::<Form>().unwrap().take().unwrap();
        let content = Content { form: Some(size), body: Some(file), ..Content::default() };
        let file = content.read_whole().await.map_err(|error| error.code().as_str().to_owned());
        Ok((String::from_utf8_lossy(&rewritten).into_owned(), file))
    }

    #[tokio::test]
    async fn form_file_is_extracted_for_any_piece_size() {
        use base64::Engine as _;
        let policy = r#"{"expiration":"2099-01-01T00:00:00Z","conditions":[["content-length-range",3,30]]}"#;
        let policy = base64::engine::general_purpose::STANDARD.encode(policy);
        let fields = [("key", "in/${filename}"), ("X-Amz-Signature", "s"), ("Policy", &policy)];
        let file = "a\r\n--xy\r\r\n\r\n--x";
        for piece in [1, 2, 7, 100, 10_000] {
            let (rewritten, stored) =
                parse_form(&form(&fields, &format!("{file}\r\n--xyz--\r\n")), piece).await.unwrap();
            assert_eq!(stored.as_deref(), Ok(file.as_bytes()), "{piece}");
            assert!(
                rewritten.contains("\r\n\r\nin/a;b.jpg\r\n--") && rewritten.contains("\r\n\r\n\0\0\0\r\n--"),
                "{rewritten}"
            );
        }
        let reordered = String::from_utf8(form(&fields, "abc\r\n--xyz--")).unwrap();
        let reordered = reordered.replace("name=\"file\";", "filename=\"my name\"; name=\"file\";");
        assert!(parse_form(reordered.as_bytes(), 100).await.unwrap().0.contains("in/my name\r\n"));
        for (file, code) in [
            ("ab\r\n--xyz--", "EntityTooSmall"),
            ("cut", "IncompleteBody"),
            (&"x".repeat(99), "EntityTooLarge"),
        ] {
            assert_eq!(parse_form(&form(&fields, file), 10_000).await.unwrap().1, Err(code.to_owned()));
        }
    }

    #[tokio::test]
    async fn invalid_form_is_rejected_before_the_file_is_read() {
        let error_code = async |fields: &[(&str, &str)], file: &str| {
            parse_form(&form(fields, file), 10_000).await.err().map(|error| error.code().as_str().to_owned())
        };
        assert_eq!(error_code(&[("key", "a")], "").await.as_deref(), Some("AccessDenied"));
        assert_eq!(
            error_code(&[("signature", "a"), ("policy", "b")], "").await.as_deref(),
            Some("InvalidRequest")
        );
        let signed = ("x-amz-signature", "a");
        assert_eq!(
            error_code(&[signed, ("policy", "b"), ("acl", "public-read-write")], "").await.as_deref(),
            Some("NotImplemented")
        );
        assert_eq!(error_code(&[("key", &"a".repeat(200_000))], "").await.as_deref(), Some("EntityTooLarge"));
    }

    #[tokio::test]
    async fn a_body_that_is_always_ready_is_read_only_as_the_file_is_consumed() {
        use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
        let mut head =
            crate::tests::request("POST", "/b", &[("content-type", "multipart/form-data; boundary=xyz")]);
        let start = Bytes::from(form(&[("x-amz-signature", "a"), ("policy", "b")], ""));
        let pulled = Arc::new(AtomicUsize::new(0));
        let counter = pulled.clone();
        let file = std::iter::repeat_n(Bytes::from_static(&ZEROS[..1000]), 100).inspect(move |_| {
            counter.fetch_add(1, Relaxed);
        });
        let body = stream::iter(std::iter::once(start).chain(file).map(Ok::<_, S3Error>));
        take(&mut head, StreamingBlob::wrap(body).into()).await.unwrap();
        let mut posted = head.extensions.get::<Form>().unwrap().take().unwrap();
        for consumed in 0..10 {
            assert_eq!(pulled.load(Relaxed), consumed);
            assert_eq!(posted.file.next().await.unwrap().unwrap().len(), 1000);
        }
    }

    #[tokio::test]
    async fn endless_part_headers_are_rejected() {
        let form = format!("--xyz\r\nX: {}", "a".repeat(2 * MAX_PART_HEADERS));
        assert_eq!(
            parse_form(form.as_bytes(), 100).await.unwrap_err().code().as_str(),
            "MalformedPOSTRequest"
        );
    }

    #[tokio::test]
    async fn ambiguous_form_fields_cannot_bypass_the_policy() {
        let signed = [("x-amz-signature", "a"), ("policy", "b")];
        let error_code = async |extra_fields: &[(&str, &str)], file_name: &str| {
            let mut form = form(&[&signed[..], extra_fields].concat(), "");
            if !file_name.is_empty() {
                let text = String::from_utf8(form).unwrap().replace("a;b.jpg", file_name);
                form = text.into_bytes();
            }
            parse_form(&form, 7).await.err().map(|error| error.code().as_str().to_owned())
        };
        let invalid = Some("InvalidArgument".to_owned());
        assert_eq!(error_code(&[("acl", "private"), ("x-amz-acl", "private")], "").await, None);
        // With duplicate fields, the policy could be checked against one while the other takes effect.
        assert_eq!(error_code(&[("acl", "private"), ("ACL", "authenticated-read")], "").await, invalid);
        assert_eq!(error_code(&[("acl", "private"), ("x-amz-acl", "authenticated-read")], "").await, invalid);
        assert_eq!(error_code(&[("Policy", "c")], "").await, invalid);
        assert_eq!(error_code(&[("key", "${filename}")], "a\nb").await, invalid);
        assert_eq!(
            error_code(&[("acl", "${filename}")], "public-read-write").await.as_deref(),
            Some("NotImplemented")
        );

        // A substituted file name cannot complete a boundary and end a field.
        let text = form(&[&signed[..], &[("key", "a\r\n--${filename}")]].concat(), "\r\n--xyz--");
        let text = String::from_utf8(text).unwrap().replace("a;b.jpg", "xyz");
        let (rewritten, _) = parse_form(text.as_bytes(), 7).await.unwrap();
        let boundary = rewritten.split("\r\n").next().unwrap();
        let fields: Vec<&str> = rewritten.split(boundary).collect();
        assert!(boundary.len() > 20 && fields[3].ends_with("\r\n\r\na\r\n--xyz\r\n"), "{rewritten}");
        assert_eq!(fields.len(), 6, "{rewritten}");
    }
}
