//! The Controller service. It keeps no state: the directory of the volumes holds all there is to know, and
//! every call can be cut off after any request and repeated.

mod cleanup;
mod create;
mod layout;
mod snapshots;
mod volumes;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use cairn_client::Cluster;

use self::layout::Layout;
use crate::connect::ClusterArgs;
use crate::grpc::{self, RpcResult, Services, decode, encode};
use crate::pending::Pending;
use crate::schema::Capabilities;
use crate::{DRIVER_NAME, identity};

const CREATE_DELETE_VOLUME: i32 = 1;
const CREATE_DELETE_SNAPSHOT: i32 = 5;
const LIST_SNAPSHOTS: i32 = 6;
const CLONE_VOLUME: i32 = 7;
const EXPAND_VOLUME: i32 = 9;
const SINGLE_NODE_MULTI_WRITER: i32 = 13;

/// The flags of `cairn-csi controller`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The socket to listen at.
    #[arg(long, value_name = "SOCKET", default_value = "/csi/csi.sock", value_parser = grpc::socket_path)]
    pub endpoint: PathBuf,
    /// The directory in Cairn that holds the volumes. It must be missing or empty at first.
    #[arg(long, value_name = "PATH", default_value = "/volumes", value_parser = layout::parse_root)]
    pub root: String,
    /// The name of the driver.
    #[arg(long, value_name = "NAME", default_value = DRIVER_NAME, value_parser = identity::driver_name)]
    pub driver_name: String,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Runs the controller until the process is told to stop.
pub async fn run(args: Args) -> anyhow::Result<()> {
    serve(args, grpc::termination()?).await
}

/// Runs the controller until `stop`.
pub async fn serve(args: Args, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    let controller = Arc::new(Controller {
        cluster: crate::as_root(&args.cluster.connect()?),
        layout: Layout::new(args.root),
        driver: args.driver_name,
        pending: Pending::default(),
    });
    let listener = grpc::listen(&args.endpoint)?;
    tracing::info!("the controller listens at {}", args.endpoint.display());
    tokio::select! {
        served = grpc::serve(listener, controller.clone(), stop) => served,
        never = controller.sweep_periodically() => match never {},
    }
}

struct Controller {
    cluster: Cluster,
    layout: Layout,
    driver: String,
    pending: Pending,
}

impl Services for Controller {
    async fn dispatch(&self, method: &str, request: Bytes) -> RpcResult<Bytes> {
        match method.strip_prefix("/csi.v1.Controller/").unwrap_or_default() {
            "ControllerGetCapabilities" => encode(Capabilities::of(&[
                CREATE_DELETE_VOLUME,
                CREATE_DELETE_SNAPSHOT,
                LIST_SNAPSHOTS,
                CLONE_VOLUME,
                EXPAND_VOLUME,
                SINGLE_NODE_MULTI_WRITER,
            ])),
            "CreateVolume" => encode(self.create_volume(decode(request)?).await?),
            "DeleteVolume" => encode(self.delete_volume(decode(request)?).await?),
            "ControllerExpandVolume" => encode(self.expand_volume(decode(request)?).await?),
            "ValidateVolumeCapabilities" => encode(self.validate(decode(request)?).await?),
            "CreateSnapshot" => encode(self.create_snapshot(decode(request)?).await?),
            "DeleteSnapshot" => encode(self.delete_snapshot(decode(request)?).await?),
            "ListSnapshots" => encode(self.list_snapshots(decode(request)?).await?),
            _ => identity::dispatch(&self.driver, method),
        }
    }
}
