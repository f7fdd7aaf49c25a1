//! Unary gRPC calls over Unix sockets.

use std::convert::Infallible;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use cairn_client::{ClientError, MasterError, Reason};
use cairn_node::codec::Encoded;
use prost::Message;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::UnaryService;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status};

/// How long the calls in flight may take after a signal. Their callers repeat those that are cut off.
const GRACE: Duration = Duration::from_secs(2);
const MAX_REQUEST_BYTES: usize = 256 * 1024;

pub(crate) type RpcResult<T> = Result<T, Status>;

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The services behind one socket.
pub(crate) trait Services: Send + Sync + 'static {
    /// Answers a call of `method`, such as `/csi.v1.Identity/Probe`.
    fn dispatch(&self, method: &str, request: Bytes) -> impl Future<Output = RpcResult<Bytes>> + Send;
}

pub(crate) fn decode<T: Message + Default>(request: Bytes) -> RpcResult<T> {
    T::decode(request).map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(crate) fn encode(response: impl Message) -> RpcResult<Bytes> {
    Ok(response.encode_to_vec().into())
}

/// Converts an error of the cluster that has no special meaning for the call.
pub(crate) fn to_status(error: ClientError) -> Status {
    let text = error.to_string();
    match error {
        ClientError::Master(error) => match error {
            _ if error.reason() == Some(Reason::QuotaExceeded) => Status::resource_exhausted(text),
            _ if error.reason() == Some(Reason::HasSnapshots) => Status::failed_precondition(text),
            _ if error.reason() == Some(Reason::UsageUnknown) => Status::unavailable(text),
            MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_) => {
                Status::permission_denied(format!("{text}; the driver needs root's identity"))
            }
            MasterError::Protocol(_) => Status::failed_precondition(format!("{text}; upgrade the masters")),
            MasterError::Unavailable(_)
            | MasterError::Busy(_)
            | MasterError::NotEnoughServers { .. }
            | MasterError::QuorumLost { .. } => Status::unavailable(text),
            _ => Status::internal(text),
        },
        ClientError::Timeout(_) | ClientError::Closed => Status::unavailable(text),
        _ => Status::internal(text),
    }
}

/// Turns a missing path into `None`.
pub(crate) fn if_exists<T>(result: cairn_client::Result<T>) -> RpcResult<Option<T>> {
    match result {
        Err(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_))) => Ok(None),
        result => result.map(Some).map_err(to_status),
    }
}

/// Parses the value of `--endpoint`, which other drivers take with a scheme.
pub fn socket_path(text: &str) -> Result<PathBuf, Infallible> {
    Ok(text.strip_prefix("unix://").unwrap_or(text).into())
}

/// Listens at `path`, in place of a socket that an earlier process has left. Only this user can connect.
pub(crate) fn listen(path: &Path) -> anyhow::Result<UnixListener> {
    let bind = || {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        if path.symlink_metadata().is_ok_and(|old| old.file_type().is_socket()) {
            std::fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(path)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
        std::io::Result::Ok(listener)
    };
    bind().with_context(|| format!("cannot listen at {}", path.display()))
}

/// Installs the handlers of SIGTERM and SIGINT, and returns a future that waits for either.
pub(crate) fn termination() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Serves `services` until `stop`, and then briefly waits for the calls in flight.
pub(crate) async fn serve<S: Services>(
    listener: UnixListener,
    services: Arc<S>,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let handler = move |method: String, request| -> Boxed<RpcResult<Bytes>> {
        let services = services.clone();
        Box::pin(async move {
            let response = services.dispatch(&method, request).await;
            if let Err(status) = &response {
                tracing::warn!(method, code = ?status.code(), error = ?status.message(), "call failed");
            }
            response
        })
    };
    let (stopping, stopped) = tokio::sync::oneshot::channel::<()>();
    let incoming = UnixListenerStream::new(listener);
    let server = Server::builder().serve_with_incoming_shutdown(Router(Arc::new(handler)), incoming, async {
        let _ = stopped.await;
    });
    let deadline = async {
        stop.await;
        drop(stopping);
        tokio::time::sleep(GRACE).await;
    };
    tokio::select! {
        served = server => Ok(served?),
        () = deadline => Ok(()),
    }
}

#[derive(Clone)]
struct Router(Arc<dyn Fn(String, Bytes) -> Boxed<RpcResult<Bytes>> + Send + Sync>);

impl Service<http::Request<Body>> for Router {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Boxed<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let call = Call { router: self.clone(), method: request.uri().path().to_owned() };
        let mut grpc = tonic::server::Grpc::new(Encoded).max_decoding_message_size(MAX_REQUEST_BYTES);
        Box::pin(async move { Ok(grpc.unary(call, request).await) })
    }
}

struct Call {
    router: Router,
    method: String,
}

impl UnaryService<Bytes> for Call {
    type Response = Bytes;
    type Future = Boxed<RpcResult<Response<Bytes>>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        // The work goes on if the caller gives up: a clone can take longer than any caller waits.
        let work = tokio::spawn((self.router.0)(self.method.clone(), request.into_inner()));
        Box::pin(async {
            work.await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
        })
    }
}

/// A connection to one of the driver's sockets.
#[derive(Clone, Debug)]
pub struct Client(tonic::client::Grpc<Channel>);

impl Client {
    /// Connects to the socket at `path`.
    pub async fn connect(path: &Path) -> anyhow::Result<Client> {
        let channel = Endpoint::from_shared(format!("unix://{}", path.display()))?.connect().await;
        let channel = channel.with_context(|| format!("cannot connect to {}", path.display()))?;
        Ok(Client(tonic::client::Grpc::new(channel)))
    }

    /// Calls `method`, such as `/csi.v1.Identity/Probe`.
    pub async fn call<T: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<T, Status> {
        let path = method.parse().map_err(|_| Status::invalid_argument("invalid method name"))?;
        let mut grpc = self.0.clone();
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        decode(grpc.unary(Request::new(request.encode_to_vec().into()), path, Encoded).await?.into_inner())
    }
}
