//! Tests of the S3 gateway, and the client that they share.

mod access_keys;
mod authorization;
mod bodies;
mod checksums;
mod copy_sources;
mod costs;
mod disconnects;
mod folders;
mod forms;
mod framings;
mod http;
mod https;
mod lifecycle;
mod missing_policies;
mod objects;
mod open_readers;
mod operations;
mod parsing;
mod policies;
mod privacy;
mod replacing;
mod responses;
mod settings;
mod shared_directories;
mod small_objects;
mod standbys;
mod state_directory;
mod stepping;
mod versions;

use rusty_s3::actions::{CreateMultipartUpload, S3Action};
use rusty_s3::{Bucket, Credentials, Method, UrlStyle};

use self::framings::{Framing, Wire, with_each_framing};
use super::*;

/// An S3 client for one bucket and one gateway.
#[derive(Clone)]
struct Client {
    /// The gateway's socket address, regardless of the host name in URLs.
    address: String,
    bucket: Bucket,
    key: Option<Credentials>,
    wire: Wire,
}

/// A status and a body.
type StatusAndBody = (u16, Vec<u8>);

/// A complete HTTP response.
struct Reply {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl std::fmt::Debug for Reply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.head, self.text())
    }
}

impl Reply {
    /// Reads a response until the connection closes.
    fn read(mut stream: impl Read) -> Reply {
        let mut response = Vec::new();
        stream.read_to_end(&mut response).unwrap();
        let end = response.windows(4).position(|four| four == b"\r\n\r\n").unwrap();
        let body = response.split_off(end + 4);
        let head = String::from_utf8(response).unwrap();
        Reply { status: head[9..12].parse().unwrap(), head, body }
    }

    /// Returns the status, followed by the S3 error code if there is one: `404 NoSuchKey`.
    fn code(&self) -> String {
        let text = self.text();
        let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
        code.map_or(self.status.to_string(), |(code, _)| format!("{} {code}", self.status))
    }

    fn header(&self, wanted: &str) -> Option<&str> {
        let headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value)
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// Opens a connection and sends `request` on it.
fn connect(address: &str, request: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(request).unwrap();
    stream
}

/// Sends `action` as a presigned request and returns the connection.
fn send<'a, A: S3Action<'a>>(address: &str, action: &A, headers: &str, body: &[u8]) -> TcpStream {
    let method = A::METHOD;
    let url = action.sign(Duration::from_secs(600));
    let target = format!("{}?{}", url.path(), url.query().unwrap_or_default());
    let host = format!("{}:{}", url.host_str().unwrap(), url.port().unwrap());
    let head = format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n");
    let mut stream = connect(address, head.as_bytes());
    // The gateway may close the connection before it has read the body of a rejected request.
    let _ = stream.write_all(body);
    stream
}

impl Client {
    fn new(gateway: &Daemon, name: &str, key: Option<&Credentials>) -> Client {
        let endpoint = format!("http://{}", gateway.address());
        Client::with_endpoint(gateway, &endpoint, UrlStyle::Path, name, key)
    }

    /// Creates a client with this endpoint URL and addressing style.
    fn with_endpoint(
        gateway: &Daemon,
        url: &str,
        style: UrlStyle,
        name: &str,
        key: Option<&Credentials>,
    ) -> Client {
        let bucket = Bucket::new(url.parse().unwrap(), style, name.to_owned(), "us-east-1").unwrap();
        Client { address: gateway.address().to_owned(), bucket, key: key.cloned(), wire: Wire::default() }
    }

    /// Sends a request whose signature covers these headers.
    fn send_signed<'a, A: S3Action<'a>>(
        &self,
        mut action: A,
        headers: &[(&'a str, &'a str)],
        body: &[u8],
    ) -> Reply {
        if !self.wire.is_plain() {
            let url = action.sign(Duration::ZERO);
            let query = url.query_pairs().filter(|(name, _)| !name.starts_with("X-Amz-"));
            let query: Vec<_> = query.map(|(name, value)| format!("{name}={value}")).collect();
            return self.call(
                A::METHOD.to_str(),
                &format!("{}?{}", url.path(), query.join("&")),
                headers,
                body,
            );
        }
        let mut lines = format!("Content-Length: {}\r\n", body.len());
        for (name, value) in headers {
            action.headers_mut().insert(*name, *value);
            lines += &format!("{name}: {value}\r\n");
        }
        self.send_unsigned(&action, &lines, body)
    }

    fn send_unsigned<'a>(&self, action: &impl S3Action<'a>, headers: &str, body: &[u8]) -> Reply {
        Reply::read(send(&self.address, action, headers, body))
    }

    /// Builds the request line and headers of any request, presigned if the client has a key. The path of
    /// `target` must be percent-encoded, and its query must not be.
    fn request_line(&self, method: &str, target: &str, headers: &[(&str, &str)]) -> String {
        let mut target = target.to_owned();
        if let Some(key) = &self.key {
            let methods = [Method::Head, Method::Get, Method::Post, Method::Put, Method::Delete];
            let method = methods.into_iter().find(|known| known.to_str() == method).unwrap();
            let (path, query) = target.split_once('?').unwrap_or((&target, ""));
            let pairs = query.split('&').filter(|pair| !pair.is_empty());
            let mut query: Vec<_> = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect();
            let mut headers = headers.to_vec();
            query.sort_unstable();
            headers.sort_unstable();
            let url = rusty_s3::signing::sign(
                &SystemTime::now().try_into().unwrap(),
                method,
                format!("http://{}{path}", self.address).parse().unwrap(),
                key.key(),
                key.secret(),
                None,
                "us-east-1",
                600,
                query.into_iter(),
                headers.into_iter(),
            );
            target = format!("{}?{}", url.path(), url.query().unwrap());
        }
        let lines: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        format!("{method} {target} HTTP/1.1\r\nHost: {}\r\n{lines}", self.address)
    }

    /// Sends any request, in the client's framing. `target` is as for `request_line`.
    fn call(&self, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        Reply::read(self.transmit(&self.frame(method, target, headers, body, body.len()).bytes()))
    }

    /// Sends a request without headers or a body, and returns its [`Reply::code`].
    fn code(&self, method: &str, target: &str) -> String {
        self.call(method, target, &[], b"").code()
    }

    /// Stores objects whose contents are their keys.
    fn put_all(&self, keys: &[&str]) {
        for key in keys {
            assert_eq!(self.put(key, "", key.as_bytes()).0, 200, "{key}");
        }
    }

    fn put(&self, key: &str, headers: &str, bytes: &[u8]) -> StatusAndBody {
        let action = self.bucket.put_object(self.key.as_ref(), key);
        let reply = match headers {
            "" => self.send_signed(action, &[], bytes),
            _ => self.send_unsigned(&action, &format!("Content-Length: {}\r\n{headers}", bytes.len()), bytes),
        };
        (reply.status, reply.body)
    }

    fn get(&self, key: &str) -> StatusAndBody {
        let reply = self.send_signed(self.bucket.get_object(self.key.as_ref(), key), &[], b"");
        (reply.status, reply.body)
    }

    /// Starts a multipart upload and returns its id.
    fn begin_upload(&self, key: &str, headers: &[(&str, &str)]) -> String {
        let reply =
            self.send_signed(self.bucket.create_multipart_upload(self.key.as_ref(), key), headers, b"");
        assert_eq!(reply.status, 200, "{}", reply.text());
        CreateMultipartUpload::parse_response(&reply.text()).unwrap().upload_id().to_owned()
    }

    /// Stores a part, and returns its ETag.
    fn upload_part(&self, key: &str, upload: &str, number: u16, bytes: &[u8]) -> String {
        let reply =
            self.send_signed(self.bucket.upload_part(self.key.as_ref(), key, number, upload), &[], bytes);
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply.header("etag").unwrap().to_owned()
    }

    fn complete(&self, key: &str, upload: &str, etags: &[&str], headers: &[(&str, &str)]) -> Reply {
        let parts = etags.iter().copied();
        let action = self.bucket.complete_multipart_upload(self.key.as_ref(), key, upload, parts);
        let body = action.clone().body().unwrap();
        self.send_signed(action, headers, body.as_bytes())
    }
}

fn key(cluster: &Daemons, user: &str) -> Credentials {
    let key = cluster.json(&["admin", "s3-key", "create", user]);
    Credentials::new(key["access_key"].as_str().unwrap(), key["secret_key"].as_str().unwrap())
}

/// Starts a cluster and a gateway, and creates an access key for ann.
fn start() -> (Daemons, Daemon, Credentials) {
    let cluster = Daemons::start(2);
    let gateway = cluster.gateway("gateway");
    let ann = key(&cluster, "ann");
    (cluster, gateway, ann)
}

/// Like `start`, and returns ann's client for a new bucket.
fn start_with_bucket(name: &str) -> (Daemons, Daemon, Client) {
    let (cluster, gateway, ann) = start();
    let client = new_bucket(&gateway, name, &ann);
    (cluster, gateway, client)
}

/// Creates a bucket and returns its owner's client.
fn new_bucket(gateway: &Daemon, name: &str, key: &Credentials) -> Client {
    let client = Client::new(gateway, name, Some(key));
    assert_eq!(client.call("PUT", &format!("/{name}"), &[], b"").status, 200);
    client
}

/// Creates a directory as root, gives it to ann, and returns her client for that bucket.
fn bucket_of_ann(cluster: &Daemons, gateway: &Daemon, name: &str, ann: &Credentials) -> Client {
    cluster.cairn(&["mkdir", &format!("/{name}")]).ok();
    cluster.cairn(&["chown", "ann", &format!("/{name}")]).ok();
    Client::new(gateway, name, Some(ann))
}

/// Reads the start of the status line of a response that arrives before the request is complete.
fn early_status(mut stream: TcpStream) -> String {
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("a response before the rest of the body");
    String::from_utf8_lossy(&status).into_owned()
}
