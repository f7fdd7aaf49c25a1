//! Cairn on Kubernetes: the CSI driver, and the loop that bootstraps a cluster. See `docs/internals/csi.md`.

pub mod connect;
pub mod controller;
pub mod grpc;
pub mod identity;
pub mod keeper;
pub mod mounts;
pub mod node;
mod parameters;
mod pending;
pub mod schema;
pub mod setup;

/// The default name of the driver, by which storage classes and volumes refer to it.
pub const DRIVER_NAME: &str = "csi.cairn";

/// The group that may pass through the directory of the volumes. The driver's mounts add it to their callers.
pub const VOLUMES_GROUP: &str = "cairn-csi";

/// Acts as root whichever user runs this process. A secure cluster permits that only with root's identity.
fn as_root(cluster: &cairn_client::Cluster) -> cairn_client::Cluster {
    cluster.with_identity(cairn_client::Identity { user: "root".into(), groups: vec!["root".into()] })
}
