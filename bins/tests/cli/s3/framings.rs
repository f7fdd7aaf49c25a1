//! The ways in which clients send a body, signed as the SDKs sign them, and a runner that tries each of them.

use std::net::Shutdown;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{DateTime, TimeDelta, Utc};
use hmac::{Hmac, KeyInit, Mac};
use rustls::ClientConfig;
use sha2::{Digest, Sha256};

use super::https::{Pair, handshake};
use super::*;

pub(super) const FORM_TYPE: &str = "multipart/form-data; boundary=xYz";
const CHUNK_BYTES: usize = 64 * 1024;
/// The gateway cannot tell this much of a form's file from fields that follow it.
const FORM_ALLOWANCE: usize = 64 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Framing {
    #[default]
    Presigned,
    /// The signature covers the hash of the whole body.
    Hashed,
    SignedChunks,
    SignedTrailer,
    UnsignedTrailer,
    Form,
}

/// How a client sends its requests.
#[derive(Clone, Default)]
pub(super) struct Wire {
    pub(super) framing: Framing,
    /// Whether a body has `Transfer-Encoding: chunked` instead of a `Content-Length`.
    pub(super) is_streamed: bool,
    tls: Option<Arc<ClientConfig>>,
}

impl Wire {
    pub(super) fn is_plain(&self) -> bool {
        self.framing == Framing::Presigned && !self.is_streamed && self.tls.is_none()
    }

    /// Whether the body has `aws-chunked` framing.
    pub(super) fn has_chunks(&self) -> bool {
        matches!(self.framing, Framing::SignedChunks | Framing::SignedTrailer | Framing::UnsignedTrailer)
    }
}

/// Runs a test with each framing, over HTTP and HTTPS, each time with ann's client for a new bucket.
pub(super) fn with_each_framing(bucket: &str, test: impl Fn(&Daemons, &Client) + Sync) {
    use Framing::*;
    let (cluster, http, ann) = start();
    let pair = Pair::new();
    let https = pair.start_gateway(&cluster);
    for (gateway, tls) in [(&http, None), (&https, Some(pair.trust(&rustls::version::TLS13)))] {
        let sized = [Presigned, Hashed, SignedChunks, SignedTrailer, UnsignedTrailer, Form];
        let streamed = [Presigned, SignedChunks, UnsignedTrailer];
        for (framing, is_streamed) in
            sized.map(|one| (one, false)).into_iter().chain(streamed.map(|one| (one, true)))
        {
            let wire = Wire { framing, is_streamed, tls: tls.clone() };
            let client = Client { wire, ..Client::new(gateway, bucket, Some(&ann)) };
            assert_eq!(client.code("PUT", &format!("/{bucket}")), "200");
            // A panic shows the thread's name.
            let name = format!("{framing:?}, streamed: {is_streamed}, TLS: {}", tls.is_some());
            std::thread::scope(|scope| {
                std::thread::Builder::new()
                    .name(name)
                    .spawn_scoped(scope, || test(&cluster, &client))
                    .unwrap();
            });
            with_client(&cluster, "root", async |root| {
                root.delete(format!("/{bucket}"), true).await.unwrap()
            });
        }
    }
}

/// A request whose body has its framing.
pub(super) struct Request {
    /// The request line and the headers, without those for the body's length and the connection.
    head: String,
    pub(super) body: Vec<u8>,
    /// The `Content-Length`, if there is one.
    pub(super) length: Option<usize>,
}

impl Request {
    /// Returns the complete head, with these additional lines.
    pub(super) fn head(&self, lines: &str) -> String {
        let length = self
            .length
            .map_or("Transfer-Encoding: chunked".into(), |length| format!("Content-Length: {length}"));
        format!("{}{length}\r\n{lines}Connection: close\r\n\r\n", self.head)
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut bytes = self.head("").into_bytes();
        match self.length {
            Some(_) => bytes.extend_from_slice(&self.body),
            None => {
                for chunk in self.body.chunks(CHUNK_BYTES).chain([&[][..]]) {
                    bytes.extend_from_slice(
                        &[format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat(),
                    );
                }
            }
        }
        bytes
    }
}

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// A connection on which a request has been sent.
pub(super) struct Connection {
    stream: Box<dyn Stream>,
    socket: TcpStream,
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer)
    }
}

impl Connection {
    /// Stops sending, and returns whatever the gateway sends before it closes the connection.
    pub(super) fn cut(mut self) -> String {
        let _ = self.socket.shutdown(Shutdown::Write);
        let mut response = Vec::new();
        let _ = self.read_to_end(&mut response);
        String::from_utf8_lossy(&response).into_owned()
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn sha256(bytes: impl AsRef<[u8]>) -> String {
    hex(&Sha256::digest(bytes))
}

/// Computes signatures of version 4, each of which covers the previous one.
struct Signer {
    date: String,
    scope: String,
    credential: String,
    key: Vec<u8>,
    previous: String,
}

impl Signer {
    fn new(key: &Credentials, time: DateTime<Utc>) -> Signer {
        let date = time.format("%Y%m%dT%H%M%SZ").to_string();
        let scope = format!("{}/us-east-1/s3/aws4_request", &date[..8]);
        let credential = format!("{}/{scope}", key.key());
        let secret = format!("AWS4{}", key.secret()).into_bytes();
        let key = scope.split('/').fold(secret, |key, part| Signer::hmac(&key, part));
        Signer { date, scope, credential, key, previous: String::new() }
    }

    fn hmac(key: &[u8], text: &str) -> Vec<u8> {
        Hmac::<Sha256>::new_from_slice(key).unwrap().chain_update(text).finalize().into_bytes().to_vec()
    }

    fn sign(&mut self, kind: &str, hashes: &str) -> String {
        let text =
            format!("AWS4-HMAC-SHA256{kind}\n{}\n{}\n{}{hashes}", self.date, self.scope, self.previous);
        let signature = hex(&Signer::hmac(&self.key, &text));
        self.previous = format!("{signature}\n");
        signature
    }

    /// Returns the request line and the headers, all of which are signed.
    fn head(&mut self, method: &str, target: &str, headers: &[(&str, &str)], payload: &str) -> String {
        let date = self.date.clone();
        let mut headers = [headers, &[("x-amz-content-sha256", payload), ("x-amz-date", &date)]].concat();
        headers.sort_unstable();
        let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
        let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let pair = |pair: &str| if pair.contains('=') { pair.to_owned() } else { format!("{pair}=") };
        let mut query: Vec<_> = query.split_terminator('&').map(pair).collect();
        query.sort_unstable();
        let canonical = format!("{method}\n{path}\n{}\n{lines}\n{names}\n{payload}", query.join("&"));
        let signature = self.sign("", &sha256(canonical));
        format!(
            "{method} {target} HTTP/1.1\r\n{}Authorization: AWS4-HMAC-SHA256 Credential={}, SignedHeaders={names}, \
             Signature={signature}\r\n",
            lines.replace('\n', "\r\n"),
            self.credential
        )
    }

    /// Returns a body with `aws-chunked` framing.
    fn chunks(&mut self, body: &[u8], is_signed: bool, trailer: Option<(&str, &str)>) -> Vec<u8> {
        let mut framed = Vec::new();
        for chunk in body.chunks(CHUNK_BYTES).chain([&[][..]]) {
            write!(framed, "{:x}", chunk.len()).unwrap();
            if is_signed {
                let signature = self.sign("-PAYLOAD", &format!("{}\n{}", sha256(""), sha256(chunk)));
                write!(framed, ";chunk-signature={signature}").unwrap();
            }
            if !chunk.is_empty() {
                framed.extend_from_slice(b"\r\n");
                framed.extend_from_slice(chunk);
            }
            framed.extend_from_slice(b"\r\n");
        }
        if let Some((name, value)) = trailer {
            write!(framed, "{name}:{value}\r\n").unwrap();
            if is_signed {
                let signature = self.sign("-TRAILER", &sha256(format!("{name}:{value}\n")));
                write!(framed, "x-amz-trailer-signature:{signature}\r\n").unwrap();
            }
        }
        framed.extend_from_slice(b"\r\n");
        framed
    }
}

impl Client {
    /// Opens a connection and sends these bytes on it.
    pub(super) fn transmit(&self, bytes: &[u8]) -> Connection {
        let socket = TcpStream::connect(&self.address).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut stream: Box<dyn Stream> = match &self.wire.tls {
            Some(config) => Box::new(handshake(config.clone(), socket.try_clone().unwrap()).unwrap()),
            None => Box::new(socket.try_clone().unwrap()),
        };
        stream.write_all(bytes).and_then(|()| stream.flush()).unwrap();
        Connection { stream, socket }
    }

    /// Returns the client's framing if it can carry the request, and otherwise the default.
    fn framing_of(&self, method: &str, target: &str, headers: &[(&str, &str)], has_body: bool) -> Framing {
        let has = |wanted| headers.iter().any(|(name, _)| *name == wanted);
        let is_object = target[1..].contains('/') && !target.trim_end_matches('?').contains('?');
        let is_put_object = method == "PUT" && is_object && !has("x-amz-copy-source");
        let can_carry = is_put_object || has_body && self.wire.framing != Framing::Form;
        if can_carry && !has("x-amz-content-sha256") { self.wire.framing } else { Framing::Presigned }
    }

    /// Builds a request that declares a body of `declared` bytes, and has `body`.
    pub(super) fn frame(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
        declared: usize,
    ) -> Request {
        let framing = self.framing_of(method, target, headers, declared > 0);
        let signer = || Signer::new(self.key.as_ref().unwrap(), Utc::now());
        let mut signed = [headers, &[("host", &self.address)]].concat();
        let payload = match framing {
            Framing::Presigned => {
                // The gateway requires the length of a body with a hash.
                let has_hash = headers.iter().any(|(name, _)| *name == "x-amz-content-sha256");
                let length = (!self.wire.is_streamed || declared == 0 || has_hash).then_some(declared);
                return Request {
                    head: self.request_line(method, target, headers),
                    body: body.into(),
                    length,
                };
            }
            Framing::Hashed => {
                let head = signer().head(method, target, &signed, &sha256(body));
                return Request { head, body: body.into(), length: Some(declared) };
            }
            Framing::Form => return self.frame_form(target, headers, body, declared),
            Framing::SignedChunks => "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
            Framing::SignedTrailer => "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
            Framing::UnsignedTrailer => "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        };
        let crc = BASE64_STANDARD.encode(crc32fast::hash(body).to_be_bytes());
        let trailer = (framing != Framing::SignedChunks).then(|| {
            // The checksum headers of a completion describe the object.
            let is_completion = method == "POST" && target.contains("uploadId");
            let checksum =
                signed.iter().position(|(name, _)| name.starts_with("x-amz-checksum-") && !is_completion);
            checksum.map_or(("x-amz-checksum-crc32", &*crc), |at| signed.remove(at))
        });
        let declared = declared.to_string();
        signed.extend([("content-encoding", "aws-chunked"), ("x-amz-decoded-content-length", &declared)]);
        signed.extend(trailer.map(|(name, _)| ("x-amz-trailer", name)));
        let mut signer = signer();
        let head = signer.head(method, target, &signed, payload);
        let body = signer.chunks(body, framing != Framing::UnsignedTrailer, trailer);
        Request { head, length: (!self.wire.is_streamed).then_some(body.len()), body }
    }

    fn frame_form(&self, target: &str, headers: &[(&str, &str)], file: &[u8], declared: usize) -> Request {
        let (bucket, key) = target[1..].trim_end_matches('?').split_once('/').unwrap();
        let fields = [headers, &[("key", key), ("success_action_status", "200")]].concat();
        let [start, end] = self.form(Utc::now()..Utc::now() + TimeDelta::hours(1), &fields, 0..=1 << 40);
        Request {
            head: format!(
                "POST /{bucket} HTTP/1.1\r\nHost: {}\r\nContent-Type: {FORM_TYPE}\r\n",
                self.address
            ),
            body: [start.as_bytes(), file, end.as_bytes()].concat(),
            length: Some(start.len() + declared + end.len()),
        }
    }

    /// Returns the text before and after the file `cat.jpg` of a form. If the client has a key, the form has
    /// a policy that allows any values in these fields.
    pub(super) fn form(
        &self,
        validity: Range<DateTime<Utc>>,
        fields: &[(&str, &str)],
        sizes: RangeInclusive<u64>,
    ) -> [String; 2] {
        let part = |name: &str| format!("--xYz\r\nContent-Disposition: form-data; name=\"{name}\"");
        let field = |(name, value): &(&str, &str)| format!("{}\r\n\r\n{value}\r\n", part(name));
        let mut start: String = fields.iter().map(field).collect();
        if let Some(key) = &self.key {
            let signer = Signer::new(key, validity.start);
            let fixed = [
                ("x-amz-algorithm", "AWS4-HMAC-SHA256"),
                ("x-amz-credential", &signer.credential),
                ("x-amz-date", &signer.date),
            ];
            let mut conditions = vec![
                serde_json::json!({ "bucket": self.bucket.name() }),
                serde_json::json!(["content-length-range", sizes.start(), sizes.end()]),
            ];
            conditions.extend(
                fields.iter().map(|(name, _)| serde_json::json!(["starts-with", format!("${name}"), ""])),
            );
            conditions.extend(fixed.map(|(name, value)| serde_json::json!({ name: value })));
            let expiration = validity.end.format("%Y-%m-%dT%H:%M:%SZ").to_string();
            let policy = serde_json::json!({ "expiration": expiration, "conditions": conditions });
            let policy = BASE64_STANDARD.encode(policy.to_string());
            let signature = hex(&Signer::hmac(&signer.key, &policy));
            start.extend(
                fixed.iter().chain(&[("x-amz-signature", &*signature), ("policy", &policy)]).map(field),
            );
        }
        [format!("{start}{}; filename=\"cat.jpg\"\r\n\r\n", part("file")), "\r\n--xYz--\r\n".into()]
    }

    /// Declares a body without sending it, and returns the code of the first response, which is `100` if the
    /// gateway asks for the body.
    pub(super) fn announce(&self, method: &str, target: &str, length: usize) -> String {
        let bytes = if self.framing_of(method, target, &[], true) == Framing::Form {
            let request = self.frame(method, target, &[], b"", length + FORM_ALLOWANCE);
            let file = request.body.windows(4).rposition(|four| four == b"\r\n--").unwrap();
            [request.head("").as_bytes(), &request.body[..file]].concat()
        } else {
            let mut request = self.frame(method, target, &[], b"", length);
            if !self.wire.has_chunks() {
                request.length = Some(length);
            }
            request.head("Expect: 100-continue\r\n").into_bytes()
        };
        let mut response = BufReader::new(self.transmit(&bytes));
        if response.fill_buf().unwrap().starts_with(b"HTTP/1.1 100") {
            "100".into()
        } else {
            Reply::read(response).code()
        }
    }
}
