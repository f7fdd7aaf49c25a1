//! Cairn on Kubernetes: the CSI driver, and the loop that bootstraps a cluster. See `docs/internals/csi.md`.

pub mod connect;
pub mod keeper;
pub mod mounts;
pub mod setup;

/// The default name of the driver, by which storage classes and volumes refer to it.
pub const DRIVER_NAME: &str = "csi.cairn";

/// The group that may pass through the directory of the volumes. The driver's mounts add it to their callers.
pub const VOLUMES_GROUP: &str = "cairn-csi";
