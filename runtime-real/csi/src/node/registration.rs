//! Registers the plugin with the kubelet, which calls every socket that appears in its `plugins_registry`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tonic::Status;

use crate::grpc::{self, RpcResult, Services, decode, encode};
use crate::schema::{Empty, PluginInfo, RegistrationStatus};

pub(super) struct Registration {
    pub(super) driver: String,
    /// The socket of the Node service.
    pub(super) endpoint: PathBuf,
}

/// Removes the socket when dropped, upon which the kubelet forgets the plugin.
struct Socket(PathBuf);

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Registration {
    /// Keeps the plugin registered until the future is dropped.
    pub(super) async fn serve(self, kubelet_dir: &Path) -> anyhow::Result<()> {
        // The kubelet sends the percent-encoded path of this socket as the HTTP/2 authority. The HTTP library
        // accepts percent signs there only before an `@`.
        let path = kubelet_dir.join("plugins_registry").join(format!("{}@reg.sock", self.driver));
        let listener = grpc::listen(&path)?;
        let _socket = Socket(path);
        grpc::serve(listener, Arc::new(self), std::future::pending()).await
    }
}

impl Services for Registration {
    async fn dispatch(&self, method: &str, request: Bytes) -> RpcResult<Bytes> {
        match method {
            "/pluginregistration.Registration/GetInfo" => encode(PluginInfo {
                kind: "CSIPlugin".into(),
                name: self.driver.clone(),
                endpoint: self.endpoint.to_string_lossy().into_owned(),
                supported_versions: vec!["1.0.0".into()],
            }),
            "/pluginregistration.Registration/NotifyRegistrationStatus" => {
                match decode(request)? {
                    RegistrationStatus { plugin_registered: true, .. } => {
                        tracing::info!("the kubelet has registered the driver {}", self.driver);
                    }
                    // The kubelet tries again for as long as the socket exists.
                    RegistrationStatus { error, .. } => {
                        tracing::error!(?error, "the kubelet rejects the driver")
                    }
                }
                encode(Empty {})
            }
            _ => Err(Status::unimplemented(format!("{method} is not implemented"))),
        }
    }
}
