//! The Node service. [`crate::mounts`] keeps one mount of each staged volume, and this module binds it into
//! pods.

mod bind;
mod registration;
mod statistics;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::{Acl, Cluster, FileStatus, MasterRequest, account};
use tokio::sync::OnceCell;
use tonic::{Code, Status};

use self::bind::{Binder, resolved};
use self::registration::Registration;
use crate::connect::ClusterArgs;
use crate::grpc::{self, RpcResult, Services, decode, encode, if_exists, to_status};
use crate::mounts::{self, Mode, Mounts};
use crate::parameters::{Access, Attributes, quoted, required};
use crate::pending::Pending;
use crate::schema::{
    Capabilities, Empty, NodeGetInfoResponse, NodePublishVolumeRequest, NodeStageVolumeRequest, VolumeAtPath,
};
use crate::{DRIVER_NAME, identity};

const STAGE_UNSTAGE_VOLUME: i32 = 1;
const GET_VOLUME_STATS: i32 = 2;
const VOLUME_CONDITION: i32 = 4;
const SINGLE_NODE_MULTI_WRITER: i32 = 5;
const VOLUME_MOUNT_GROUP: i32 = 6;

/// The mode bits that `fsGroup` adds: full access for the group, and set-group-ID.
const GROUP_BITS: u16 = 0o2070;
/// How long the plugin waits for the masters. The kubelet repeats a call that has failed.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(20);

/// The flags of `cairn-csi node`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The name of this node in Kubernetes.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    node_id: String,
    /// The kubelet's directory, which must have the same path here as on the host.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kubelet")]
    kubelet_dir: PathBuf,
    /// The name of the driver.
    #[arg(long, value_name = "NAME", default_value = DRIVER_NAME, value_parser = identity::driver_name)]
    driver_name: String,
    #[command(flatten)]
    mounts: mounts::Args,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs the node plugin until the process is told to stop, and then hands its mounts over to the next one.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let mut stop = std::pin::pin!(grpc::termination()?);
    // This waits for the previous plugin, which owns the sockets until it exits.
    let mounts = tokio::select! {
        mounts = Mounts::open(&args.mounts, &args.cluster) => mounts?,
        () = &mut stop => return Ok(()),
    };
    let served = serve(args, mounts.clone(), stop).await;
    mounts.hand_over().await;
    served
}

async fn serve(args: Args, mounts: Mounts, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    let Args { node_id, kubelet_dir, driver_name: driver, mounts: state, cluster: cluster_args } = args;
    let kubelet_dir = std::path::absolute(kubelet_dir)?;
    let endpoint = kubelet_dir.join("plugins").join(&driver).join("csi.sock");
    let binder = Arc::new(Binder::new(state.state_dir.join("bind"))?);
    let listener = grpc::listen(&endpoint)?;
    tracing::info!("the node plugin listens at {}", endpoint.display());
    let registration = Registration { driver: driver.clone(), endpoint };
    let cluster = OnceCell::new();
    let pending = Pending::default();
    let node = Arc::new(Node { node_id, driver, mounts, binder, cluster_args, cluster, pending });
    tokio::select! {
        served = grpc::serve(listener, node, stop) => served,
        failed = registration.serve(&kubelet_dir) => failed,
    }
}

struct Node {
    node_id: String,
    driver: String,
    mounts: Mounts,
    binder: Arc<Binder>,
    cluster_args: ClusterArgs,
    cluster: OnceCell<Cluster>,
    pending: Pending,
}

impl Services for Node {
    async fn dispatch(&self, method: &str, request: Bytes) -> RpcResult<Bytes> {
        match method.strip_prefix("/csi.v1.Node/").unwrap_or_default() {
            "NodeGetCapabilities" => encode(Capabilities::of(&[
                STAGE_UNSTAGE_VOLUME,
                GET_VOLUME_STATS,
                VOLUME_CONDITION,
                SINGLE_NODE_MULTI_WRITER,
                VOLUME_MOUNT_GROUP,
            ])),
            "NodeGetInfo" => encode(NodeGetInfoResponse { node_id: self.node_id.clone() }),
            "NodeStageVolume" => encode(self.stage(decode(request)?).await?),
            "NodeUnstageVolume" => encode(self.unstage(decode(request)?).await?),
            "NodePublishVolume" => encode(self.publish(decode(request)?).await?),
            "NodeUnpublishVolume" => encode(self.unpublish(decode(request)?).await?),
            "NodeGetVolumeStats" => encode(self.statistics(decode(request)?).await?),
            _ => identity::dispatch(&self.driver, method),
        }
    }
}

fn from_mounts(error: mounts::Error) -> Status {
    let code = match error {
        mounts::Error::Conflict(_) => Code::AlreadyExists,
        mounts::Error::NotStaged(_) | mounts::Error::InUse(_) => Code::FailedPrecondition,
        mounts::Error::Pending(_) => Code::Aborted,
        mounts::Error::NotFound(_) => Code::NotFound,
        mounts::Error::Unavailable(_) => Code::Unavailable,
        mounts::Error::Failed(_) => Code::Internal,
    };
    Status::new(code, error.to_string())
}

/// Returns a path of a request as the mount table would show it.
fn local_path(field: &str, path: &str) -> RpcResult<PathBuf> {
    let path = Path::new(required(field, path)?);
    if !path.is_absolute() || path.file_name().is_none() {
        return Err(Status::invalid_argument(format!("{field} must be the absolute path of a directory")));
    }
    Ok(resolved(path))
}

impl Node {
    /// Connects on first use, so that a fault in the settings cannot keep the plugin from unmounting.
    async fn cluster(&self) -> RpcResult<&Cluster> {
        let connect = async || {
            let options = self.cluster_args.options();
            let options = options.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
            Ok(crate::as_root(&Cluster::builder().options(options).timeout(CLUSTER_TIMEOUT).connect()))
        };
        self.cluster.get_or_try_init(connect).await
    }

    /// Looks up the directory of a volume. A symbolic link does not count.
    async fn directory(&self, path: &str) -> RpcResult<FileStatus> {
        let status = if_exists(self.cluster().await?.stat(path).await)?.filter(|status| status.directory);
        status.ok_or_else(|| Status::not_found(format!("there is no directory {} in Cairn", quoted(path))))
    }

    async fn stage(&self, request: NodeStageVolumeRequest) -> RpcResult<Empty> {
        let id = required("volume_id", &request.volume_id)?;
        let staging_path = local_path("staging_target_path", &request.staging_target_path)?;
        let Attributes { path, delegations } = Attributes::parse(&request.volume_context)?;
        let access = Access::parse(request.volume_capability.as_ref(), delegations);
        let access = access.map_err(|reason| reason.into_status(Code::FailedPrecondition))?;
        let _pending = self.pending.exclusive(format!("volume {}", quoted(id)))?;
        if self.mounts.health(id).is_err() {
            self.directory(&path).await?;
        }
        let volume = mounts::Volume {
            id: id.to_owned(),
            staging_path,
            cluster_path: path,
            read_only: access.read_only,
            no_exec: access.no_exec,
            uses_trash: access.uses_trash,
            mode: match (delegations && !access.read_only, access.sync) {
                (true, _) => Mode::WriteBack,
                (false, true) => Mode::Sync,
                (false, false) => Mode::OnClose,
            },
            attr_timeout_ms: access.attr_timeout_ms,
            entry_timeout_ms: access.entry_timeout_ms,
        };
        self.mounts.stage(volume).await.map_err(from_mounts)?;
        Ok(Empty {})
    }

    async fn unstage(&self, request: VolumeAtPath) -> RpcResult<Empty> {
        let id = required("volume_id", &request.volume_id)?;
        let staging_path = local_path("staging_target_path", &request.path)?;
        let _pending = self.pending.exclusive(format!("volume {}", quoted(id)))?;
        self.mounts.unstage(id, &staging_path).await.map_err(from_mounts)?;
        Ok(Empty {})
    }

    async fn publish(&self, request: NodePublishVolumeRequest) -> RpcResult<Empty> {
        let id = required("volume_id", &request.volume_id)?;
        let target = local_path("target_path", &request.target_path)?;
        let access = Access::parse(request.volume_capability.as_ref(), false);
        let mut access = access.map_err(|reason| reason.into_status(Code::FailedPrecondition))?;
        if request.staging_target_path.is_empty() {
            return Err(Status::failed_precondition(
                "staging_target_path is required; stage the volume first",
            ));
        }
        let staging_path = local_path("staging_target_path", &request.staging_target_path)?;
        if target == staging_path {
            return Err(Status::invalid_argument("target_path must differ from staging_target_path"));
        }
        // Many pods of one volume may start at once.
        let _volume = self.pending.shared(format!("volume {}", quoted(id)))?;
        let _target = self.pending.exclusive(format!("{target:?}"))?;
        let volume = self.mounts.volume(id).filter(|volume| volume.staging_path == staging_path);
        let volume = volume.ok_or_else(|| {
            Status::failed_precondition(format!("volume {} is not staged at {staging_path:?}", quoted(id)))
        })?;
        if access.read_only != volume.read_only || access.no_exec != volume.no_exec {
            let code = if bind::mount_at(&target)?.is_some() {
                Code::AlreadyExists
            } else {
                Code::FailedPrecondition
            };
            return Err(Status::new(
                code,
                format!("volume {} is staged with another capability", quoted(id)),
            ));
        }
        access.read_only |= request.readonly;
        let staged = self.mounts.staged(id).await.map_err(from_mounts)?;
        let binder = self.binder.clone();
        let group = if access.read_only { None } else { access.group };
        // The group comes last, so that a rejected request changes nothing. A retry repeats both steps.
        blocking(move || binder.publish(&staged, &target, &access)).await?;
        if let Some(group) = group {
            // After a code that the kubelet considers final, it would never unpublish the target.
            let shared = self.share_with(&volume.cluster_path, group).await;
            shared.map_err(|status| Status::unavailable(status.message()))?;
        }
        Ok(Empty {})
    }

    /// Gives the top directory of a volume to a pod's `fsGroup`, from which new files inherit the group.
    async fn share_with(&self, path: &str, group: u32) -> RpcResult<()> {
        let directory = self.directory(path).await?;
        // The mount names groups in the same way.
        let group = account::group_name(group).unwrap_or_else(|| group.to_string());
        if directory.group != group || directory.mode & GROUP_BITS != GROUP_BITS {
            let file = directory.node;
            let mode = Some(directory.mode | GROUP_BITS);
            let group = Some(group);
            let request = MasterRequest::SetAttributes { file, mode, owner: None, group, modified: None };
            self.cluster().await?.master(request).await.map_err(to_status)?;
        }
        // The usual umask would keep the group from writing to new files. A default ACL replaces it.
        if directory.acls().default.is_none() {
            let default = Some(Acl::new(0o770 | directory.mode & 0o005, None));
            let file = directory.node;
            let request =
                MasterRequest::SetAcl { file, access: None, default, remove_default: false, expected: None };
            self.cluster().await?.master(request).await.map_err(to_status)?;
        }
        Ok(())
    }

    async fn unpublish(&self, request: VolumeAtPath) -> RpcResult<Empty> {
        let id = required("volume_id", &request.volume_id)?;
        let target = local_path("target_path", &request.path)?;
        if self.mounts.volume(id).is_some_and(|volume| volume.staging_path == target) {
            return Err(Status::invalid_argument("target_path is the staging path of the volume"));
        }
        let _target = self.pending.exclusive(format!("{target:?}"))?;
        blocking(move || bind::unpublish(&target)).await
    }
}

async fn blocking(work: impl FnOnce() -> RpcResult<()> + Send + 'static) -> RpcResult<Empty> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))??;
    Ok(Empty {})
}
