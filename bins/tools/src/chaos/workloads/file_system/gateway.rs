//! Makes the model's calls through an S3 gateway, with a key for each user.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use bytes::Bytes;
use cairn_core::error::{ClientError, Denial, MasterError};
use cairn_gateway::{Gateway, GatewayOptions};
use http_body_util::{BodyExt, Full};
use hyper::{Method, StatusCode};
use runtime_real::client::Cluster;
use rusty_s3::Credentials;
use tokio::net::TcpListener;
use workload::file_system::USERS;
use workload::file_system::environment::{Failure, NativeCall, NativeReply};

use crate::s3::S3Connection;

pub(super) struct S3Clients {
    gateway: Gateway,
    root: String,
    keys: BTreeMap<&'static str, Credentials>,
}

impl S3Clients {
    /// Starts a gateway whose buckets are the directories in `root`.
    pub(super) async fn start(cluster: Cluster, root: &str) -> Result<S3Clients> {
        // In a secure cluster, only users who have joined can have a key.
        let users = if cluster.is_closed().await? { &USERS[..1] } else { &USERS };
        let options = GatewayOptions { cluster, root: root.into(), origins: Vec::new() };
        let gateway = Gateway::start(TcpListener::bind("127.0.0.1:0").await?, options).await?;
        let mut keys = BTreeMap::new();
        for (user, groups) in users {
            let key = gateway
                .keys()
                .create(user, &Vec::from_iter(groups.iter().map(|group| (*group).into())))
                .await?;
            keys.insert(*user, Credentials::new(&key.id, &key.secret));
        }
        Ok(S3Clients { gateway, root: root.into(), keys })
    }

    pub(super) fn has_key(&self, user: &str) -> bool {
        self.keys.contains_key(user)
    }

    pub(super) async fn stop(&self) {
        self.gateway.shutdown().await;
    }

    pub(super) async fn call(&self, user: &str, call: &NativeCall) -> Result<NativeReply, Failure> {
        let (status, body) =
            self.send(user, call).await.map_err(|error| Failure::Violation(format!("{error:#}")))?;
        let is_read = matches!(call, NativeCall::Read { .. });
        let text = String::from_utf8_lossy(&body).into_owned();
        Err(match status {
            _ if status.is_success() => {
                return Ok(if is_read { NativeReply::Data(body.into()) } else { NativeReply::Done });
            }
            _ if text.contains("<Code>QuotaExceeded</Code>") => {
                Failure::OverQuota(ClientError::WriteRefused(text))
            }
            StatusCode::FORBIDDEN => Failure::Refused(MasterError::denied(text, Denial::Ownership)),
            _ if status.is_client_error() => Failure::Refused(MasterError::InvalidArgument(text)),
            _ if is_read => Failure::NoEffect(ClientError::Timeout(text)),
            _ => Failure::Unknown(ClientError::Timeout(text)),
        })
    }

    async fn send(&self, user: &str, call: &NativeCall) -> Result<(StatusCode, Bytes)> {
        let (method, path, body) = match call {
            NativeCall::Put { path, data, .. } => (Method::PUT, path, data.clone()),
            NativeCall::Read { path } => (Method::GET, path, Bytes::new()),
            NativeCall::Unlink { path, .. } => (Method::DELETE, path, Bytes::new()),
            other => anyhow::bail!("S3 cannot express {other:?}"),
        };
        let (bucket, key) = path[self.root.len() + 1..].split_once('/').context("the path has no key")?;
        let mut connection = S3Connection::open(&self.gateway.address().to_string(), bucket).await?;
        let mut request = connection.sign(self.keys.get(user), method, key);
        if matches!(call, NativeCall::Put { replace: false, .. }) {
            request = request.header("if-none-match", "*");
        }
        let request = request.header("content-length", body.len()).body(Full::new(body))?;
        let (head, body) = connection.sender.send_request(request).await?.into_parts();
        // The gateway closes the connection if it cannot read the rest of an object.
        let incomplete = (StatusCode::SERVICE_UNAVAILABLE, Bytes::new());
        Ok(body.collect().await.map_or(incomplete, |body| (head.status, body.to_bytes())))
    }
}
