//! Reads nodes' labels, and reads and writes Secrets and ConfigMaps, through the Kubernetes API, as the pod's
//! service account.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Where the kubelet puts the credentials of a pod's service account.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// An object holds at most 1 MiB, which base64 and metadata enlarge.
const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Secret,
    ConfigMap,
}

/// A Secret or a ConfigMap.
#[derive(Clone, Debug)]
pub(super) struct Object {
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) data: BTreeMap<String, Vec<u8>>,
    /// The metadata as it was read, or `None` if the object does not exist. It holds the version that an
    /// update is conditional on, and the annotations of other tools.
    metadata: Option<Value>,
}

impl Object {
    pub(super) fn exists(&self) -> bool {
        self.metadata.is_some()
    }

    pub(super) fn text(&self, key: &str) -> Option<&str> {
        std::str::from_utf8(self.data.get(key)?).ok()
    }

    pub(super) fn set(&mut self, key: &str, value: impl Into<Vec<u8>>) {
        self.data.insert(key.to_owned(), value.into());
    }

    pub(super) fn decode(kind: Kind, name: &str, body: &[u8]) -> Result<Object> {
        let mut document: Value = serde_json::from_slice(body)?;
        let metadata = document.get_mut("metadata").map(Value::take).context("it has no metadata")?;
        let mut data = BTreeMap::new();
        for (key, value) in document["data"].as_object().into_iter().flatten() {
            let text = value.as_str().with_context(|| format!("{key:?} is not a string"))?;
            let bytes = match kind {
                Kind::Secret => BASE64_STANDARD.decode(text)?,
                Kind::ConfigMap => text.into(),
            };
            data.insert(key.clone(), bytes);
        }
        Ok(Object { kind, name: name.to_owned(), data, metadata: Some(metadata) })
    }

    fn encode(&self) -> Vec<u8> {
        let text = |bytes: &[u8]| match self.kind {
            Kind::Secret => BASE64_STANDARD.encode(bytes),
            Kind::ConfigMap => String::from_utf8_lossy(bytes).into_owned(),
        };
        let data: BTreeMap<_, _> = self.data.iter().map(|(key, bytes)| (key, text(bytes))).collect();
        // Without an owner and without Helm's labels, nothing deletes the object along with the release.
        let new =
            || json!({ "name": self.name, "labels": { "app.kubernetes.io/managed-by": "cairn-setup" } });
        let kind = format!("{:?}", self.kind);
        let metadata = self.metadata.clone().unwrap_or_else(new);
        json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata, "data": data }).to_string().into()
    }
}

impl std::fmt::Display for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} {}", self.kind, self.name)
    }
}

/// The API server, and the directory with the files `ca.crt`, `token` and `namespace`.
#[derive(Debug)]
pub(super) struct Api {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) account: PathBuf,
}

impl Api {
    pub(super) fn of_pod() -> Result<Api> {
        let variable =
            |name| std::env::var(name).map_err(|_| anyhow!("${name} is not set; this command runs in a pod"));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?.parse().context("$KUBERNETES_SERVICE_PORT")?;
        Ok(Api { host, port, account: SERVICE_ACCOUNT.into() })
    }

    /// Reads an object. If it does not exist, returns an empty one, which [`Api::put`] creates.
    pub(super) async fn get(&self, kind: Kind, name: &str) -> Result<Object> {
        let absent = Object { kind, name: name.to_owned(), data: BTreeMap::new(), metadata: None };
        let read = match self.call_in_namespace(Method::GET, kind, Some(name), Vec::new()).await {
            Ok(None) => return Ok(absent),
            Ok(Some(body)) => Object::decode(kind, name, &body),
            Err(error) => Err(error),
        };
        read.with_context(|| format!("can't read the {absent}"))
    }

    /// Stores an object. Fails if another writer has created or changed it since it was read.
    pub(super) async fn put(&self, object: &mut Object) -> Result<()> {
        let (method, name) =
            if object.exists() { (Method::PUT, Some(object.name.as_str())) } else { (Method::POST, None) };
        let body = self.call_in_namespace(method, object.kind, name, object.encode()).await;
        let stored = body.and_then(|body| {
            Object::decode(object.kind, &object.name, &body.context("it was deleted meanwhile")?)
        });
        *object = stored.with_context(|| format!("can't write the {object}"))?;
        Ok(())
    }

    /// Returns the value of a node's label. Fails if the node lacks it.
    pub(super) async fn node_label(&self, node: &str, key: &str) -> Result<String> {
        let body = self.call(Method::GET, &format!("nodes/{node}"), Vec::new()).await;
        let body = body.and_then(|body| body.context("it does not exist"));
        let document: Value =
            serde_json::from_slice(&body.with_context(|| format!("can't read the node {node}"))?)?;
        match document["metadata"]["labels"][key].as_str() {
            Some(value) if !value.is_empty() => Ok(value.to_owned()),
            _ => bail!("the node {node} has no label {key}; add it with `kubectl label node`"),
        }
    }

    async fn call_in_namespace(
        &self,
        method: Method,
        kind: Kind,
        name: Option<&str>,
        body: Vec<u8>,
    ) -> Result<Option<Bytes>> {
        let resource = match kind {
            Kind::Secret => "secrets",
            Kind::ConfigMap => "configmaps",
        };
        let namespace = read(&self.account.join("namespace"))?;
        let name = name.map(|name| format!("/{name}")).unwrap_or_default();
        self.call(method, &format!("namespaces/{namespace}/{resource}{name}"), body).await
    }

    /// Returns the body of a successful response, or `None` for 404.
    async fn call(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Option<Bytes>> {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let request = Request::builder()
            .method(method)
            .uri(format!("/api/v1/{path}"))
            .header(header::HOST, format!("{host}:{}", self.port))
            .header(header::CONTENT_TYPE, "application/json")
            // The kubelet rotates the token, so it is read for each request.
            .header(header::AUTHORIZATION, format!("Bearer {}", read(&self.account.join("token"))?))
            .body(Full::from(body))?;
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.exchange(request)).await;
        match response.context("the API server does not respond")?? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, body) if status.is_success() => Ok(Some(body)),
            (status, body) => {
                let document: Value = serde_json::from_slice(&body).unwrap_or_default();
                bail!("the API server responded {status}: {:?}", document["message"].as_str().unwrap_or(""))
            }
        }
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<(StatusCode, Bytes)> {
        let config = super::tls::client_config(&read(&self.account.join("ca.crt"))?)?;
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await;
        let stream = stream.context("can't connect to the API server")?;
        let name = ServerName::try_from(self.host.clone())?;
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        let stream = stream.context("TLS with the API server failed")?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let response = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body =
                Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(|error| anyhow!(error))?;
            Ok((head.status, body.to_bytes()))
        };
        // The connection ends when the sender is dropped, and its errors also reach the response.
        tokio::join!(response, connection).0
    }
}

fn read(path: &Path) -> Result<String> {
    let text = std::fs::read_to_string(path).with_context(|| format!("can't read {}", path.display()))?;
    Ok(text.trim().to_owned())
}
