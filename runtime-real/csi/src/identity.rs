//! The Identity service, which both the controller and the node plugin serve.

use std::path::PathBuf;

use bytes::Bytes;
use tonic::Status;

use crate::grpc::{self, Client, RpcResult, encode};
use crate::schema::{
    BoolValue, Capabilities, Capability, CapabilityType, Empty, GetPluginInfoResponse, ProbeResponse,
};

const CONTROLLER_SERVICE: i32 = 1;
const ONLINE_EXPANSION: i32 = 1;
const PROBE: &str = "/csi.v1.Identity/Probe";

/// Parses the value of `--driver-name`.
pub(crate) fn driver_name(text: &str) -> Result<String, String> {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    if text.len() <= 63 && text.split('.').all(is_label) {
        Ok(text.to_owned())
    } else {
        Err("give a domain name of at most 63 characters".into())
    }
}

/// Answers the calls of the Identity service, and rejects all others.
pub(crate) fn dispatch(driver: &str, method: &str) -> RpcResult<Bytes> {
    match method {
        "/csi.v1.Identity/GetPluginInfo" => encode(GetPluginInfoResponse {
            name: driver.into(),
            vendor_version: env!("CARGO_PKG_VERSION").into(),
        }),
        "/csi.v1.Identity/GetPluginCapabilities" => {
            let mut all = Capabilities::of(&[CONTROLLER_SERVICE]);
            let volume_expansion = Some(CapabilityType { value: ONLINE_EXPANSION });
            all.capabilities.push(Capability { service_or_rpc: None, volume_expansion });
            encode(all)
        }
        // It does not ask the cluster: a failed probe restarts the driver, which would not bring a master
        // back.
        PROBE => encode(ProbeResponse { ready: Some(BoolValue { value: true }) }),
        _ => Err(Status::unimplemented(format!("{method} is not implemented"))),
    }
}

/// The flags of `cairn-csi probe`.
#[derive(Debug, clap::Args)]
pub struct ProbeArgs {
    /// The socket of the controller or the node plugin.
    #[arg(long, value_name = "SOCKET", value_parser = grpc::socket_path)]
    endpoint: PathBuf,
}

/// Succeeds if the driver answers at its socket.
pub async fn probe(args: ProbeArgs) -> anyhow::Result<()> {
    Client::connect(&args.endpoint).await?.call::<ProbeResponse>(PROBE, &Empty {}).await?;
    Ok(())
}
