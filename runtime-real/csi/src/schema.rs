//! The messages that the driver uses from two published Protobuf schemas: `csi.v1`, and the kubelet's
//! `pluginregistration`. A decoder skips the fields that are left out, among them all secrets.
//!
//! A `oneof` is declared as optional fields and an enum as an integer, which have the same encoding.

use std::collections::BTreeMap;

/// A `map<string, string>`.
pub type Map = BTreeMap<String, String>;

macro_rules! messages {
    ($($name:ident { $($tag:tt $field:ident: $type:ty = ($($kind:tt)*),)* })*) => {$(
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name {
            $(#[prost($($kind)*, tag = $tag)] pub $field: $type,)*
        }
    )*};
}

/// Values of [`AccessMode::mode`].
pub mod access {
    pub const SINGLE_NODE_WRITER: i32 = 1;
    pub const SINGLE_NODE_READER_ONLY: i32 = 2;
    pub const MULTI_NODE_READER_ONLY: i32 = 3;
    pub const MULTI_NODE_SINGLE_WRITER: i32 = 4;
    pub const MULTI_NODE_MULTI_WRITER: i32 = 5;
    pub const SINGLE_NODE_SINGLE_WRITER: i32 = 6;
    pub const SINGLE_NODE_MULTI_WRITER: i32 = 7;
}

/// Values of [`VolumeUsage::unit`].
pub mod unit {
    pub const BYTES: i32 = 1;
    pub const INODES: i32 = 2;
}

messages! {
    // Stands for every message without fields.
    Empty {}
    BoolValue {
        1 value: bool = (bool),
    }
    Timestamp {
        1 seconds: i64 = (int64),
        2 nanos: i32 = (int32),
    }

    // The responses of all three `Get…Capabilities` calls have this shape.
    Capabilities {
        1 capabilities: Vec<Capability> = (message, repeated),
    }
    Capability {
        1 service_or_rpc: Option<CapabilityType> = (message, optional),
        2 volume_expansion: Option<CapabilityType> = (message, optional),
    }
    CapabilityType {
        1 value: i32 = (int32),
    }

    GetPluginInfoResponse {
        1 name: String = (string),
        2 vendor_version: String = (string),
    }
    ProbeResponse {
        1 ready: Option<BoolValue> = (message, optional),
    }

    CapacityRange {
        1 required_bytes: i64 = (int64),
        2 limit_bytes: i64 = (int64),
    }
    VolumeCapability {
        1 block: Option<Empty> = (message, optional),
        2 mount: Option<MountVolume> = (message, optional),
        3 access_mode: Option<AccessMode> = (message, optional),
    }
    MountVolume {
        1 fs_type: String = (string),
        2 mount_flags: Vec<String> = (string, repeated),
        3 volume_mount_group: String = (string),
    }
    AccessMode {
        1 mode: i32 = (int32),
    }
    VolumeContentSource {
        1 snapshot: Option<Id> = (message, optional),
        2 volume: Option<Id> = (message, optional),
    }
    // `SnapshotSource`, `VolumeSource`, `DeleteVolumeRequest` and `DeleteSnapshotRequest`.
    Id {
        1 id: String = (string),
    }
    Volume {
        1 capacity_bytes: i64 = (int64),
        2 volume_id: String = (string),
        3 volume_context: Map = (btree_map = "string, string"),
        4 content_source: Option<VolumeContentSource> = (message, optional),
    }
    Snapshot {
        1 size_bytes: i64 = (int64),
        2 snapshot_id: String = (string),
        3 source_volume_id: String = (string),
        4 creation_time: Option<Timestamp> = (message, optional),
        5 ready_to_use: bool = (bool),
    }

    CreateVolumeRequest {
        1 name: String = (string),
        2 capacity_range: Option<CapacityRange> = (message, optional),
        3 volume_capabilities: Vec<VolumeCapability> = (message, repeated),
        4 parameters: Map = (btree_map = "string, string"),
        6 volume_content_source: Option<VolumeContentSource> = (message, optional),
        8 mutable_parameters: Map = (btree_map = "string, string"),
    }
    CreateVolumeResponse {
        1 volume: Option<Volume> = (message, optional),
    }
    ValidateVolumeCapabilitiesRequest {
        1 volume_id: String = (string),
        2 volume_context: Map = (btree_map = "string, string"),
        3 volume_capabilities: Vec<VolumeCapability> = (message, repeated),
        4 parameters: Map = (btree_map = "string, string"),
    }
    ValidateVolumeCapabilitiesResponse {
        1 confirmed: Option<Confirmed> = (message, optional),
        2 message: String = (string),
    }
    Confirmed {
        1 volume_context: Map = (btree_map = "string, string"),
        2 volume_capabilities: Vec<VolumeCapability> = (message, repeated),
        3 parameters: Map = (btree_map = "string, string"),
    }
    ControllerExpandVolumeRequest {
        1 volume_id: String = (string),
        2 capacity_range: Option<CapacityRange> = (message, optional),
        4 volume_capability: Option<VolumeCapability> = (message, optional),
    }
    ControllerExpandVolumeResponse {
        1 capacity_bytes: i64 = (int64),
        2 node_expansion_required: bool = (bool),
    }
    CreateSnapshotRequest {
        1 source_volume_id: String = (string),
        2 name: String = (string),
        4 parameters: Map = (btree_map = "string, string"),
    }
    // `CreateSnapshotResponse` and `ListSnapshotsResponse.Entry`.
    SnapshotEntry {
        1 snapshot: Option<Snapshot> = (message, optional),
    }
    ListSnapshotsRequest {
        1 max_entries: i32 = (int32),
        2 starting_token: String = (string),
        3 source_volume_id: String = (string),
        4 snapshot_id: String = (string),
    }
    ListSnapshotsResponse {
        1 entries: Vec<SnapshotEntry> = (message, repeated),
        2 next_token: String = (string),
    }

    NodeGetInfoResponse {
        1 node_id: String = (string),
    }
    NodeStageVolumeRequest {
        1 volume_id: String = (string),
        3 staging_target_path: String = (string),
        4 volume_capability: Option<VolumeCapability> = (message, optional),
        6 volume_context: Map = (btree_map = "string, string"),
    }
    NodePublishVolumeRequest {
        1 volume_id: String = (string),
        3 staging_target_path: String = (string),
        4 target_path: String = (string),
        5 volume_capability: Option<VolumeCapability> = (message, optional),
        6 readonly: bool = (bool),
    }
    // The requests of `NodeUnstageVolume`, `NodeUnpublishVolume` and `NodeGetVolumeStats`.
    VolumeAtPath {
        1 volume_id: String = (string),
        2 path: String = (string),
    }
    NodeGetVolumeStatsResponse {
        1 usage: Vec<VolumeUsage> = (message, repeated),
        2 volume_condition: Option<VolumeCondition> = (message, optional),
    }
    VolumeUsage {
        1 available: i64 = (int64),
        2 total: i64 = (int64),
        3 used: i64 = (int64),
        4 unit: i32 = (int32),
    }
    VolumeCondition {
        1 abnormal: bool = (bool),
        2 message: String = (string),
    }

    PluginInfo {
        1 kind: String = (string),
        2 name: String = (string),
        3 endpoint: String = (string),
        4 supported_versions: Vec<String> = (string, repeated),
    }
    RegistrationStatus {
        1 plugin_registered: bool = (bool),
        2 error: String = (string),
    }
}

impl Capabilities {
    /// Lists services or calls by their numbers.
    pub(crate) fn of(values: &[i32]) -> Capabilities {
        let capability =
            |&value| Capability { service_or_rpc: Some(CapabilityType { value }), volume_expansion: None };
        Capabilities { capabilities: values.iter().map(capability).collect() }
    }
}

/// Converts a size to the schema's signed type.
pub(crate) fn signed(size: u64) -> i64 {
    i64::try_from(size).unwrap_or(i64::MAX)
}
