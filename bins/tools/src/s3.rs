//! A minimal S3 client, for benchmarks and chaos runs.

use std::time::Duration;

use anyhow::Result;
use hyper::body::Body;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::http::request;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use rusty_s3::actions::S3Action;
use rusty_s3::{Bucket, Credentials, UrlStyle};
use tokio::net::TcpStream;

const SIGNATURE_VALIDITY: Duration = Duration::from_secs(600);

/// A connection to a gateway, for the objects of one bucket.
pub(crate) struct S3Connection<B> {
    pub(crate) sender: SendRequest<B>,
    address: String,
    bucket: Bucket,
}

impl<B: Body<Data: Send, Error = std::convert::Infallible> + Send + 'static> S3Connection<B> {
    pub(crate) async fn open(address: &str, bucket: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, driver) = handshake(TokioIo::new(stream)).await?;
        // The task ends with the connection.
        tokio::spawn(driver);
        let endpoint = format!("http://{address}").parse()?;
        let bucket = Bucket::new(endpoint, UrlStyle::Path, bucket.to_owned(), "us-east-1")?;
        Ok(S3Connection { sender, address: address.into(), bucket })
    }

    /// Returns the head of a request for an object. Without `credentials`, it is anonymous.
    pub(crate) fn sign(
        &self,
        credentials: Option<&Credentials>,
        method: Method,
        key: &str,
    ) -> request::Builder {
        let url = match method {
            Method::PUT => self.bucket.put_object(credentials, key).sign(SIGNATURE_VALIDITY),
            Method::DELETE => self.bucket.delete_object(credentials, key).sign(SIGNATURE_VALIDITY),
            _ => self.bucket.get_object(credentials, key).sign(SIGNATURE_VALIDITY),
        };
        let target = format!("{}?{}", url.path(), url.query().unwrap_or_default());
        Request::builder().method(method).uri(target).header("host", &self.address)
    }
}
