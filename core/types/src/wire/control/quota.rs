//! Protobuf conversions of usage and quotas.

use super::{ConvertError, Wire, record, required};
use crate::message::{
    Capacity, DirectoryUsage, FileSystemStatus, QuotaLimits, QuotaStatus, Usage, UsageSummary,
};
use crate::wire::proto;

record!(Usage = proto::Usage { bytes, files, directories, replicated_bytes, incomplete });
record!(QuotaLimits = proto::QuotaLimits { bytes, inodes, snapshots });
// A path has at most 2,048 ancestors.
record!(QuotaStatus = proto::QuotaStatus { path, directory, limits, usage, snapshots } max 4_096);
record!(Capacity = proto::Capacity { limit, used });
record!(
    FileSystemStatus = proto::FileSystemStatus {
        bytes,
        inodes,
        available_bytes,
        cluster_bytes,
        cluster_free_bytes,
        cluster_inodes,
        cluster,
        usable_servers
    }
);
record!(DirectoryUsage = proto::DirectoryUsage { path, usage });
record!(UsageSummary = proto::UsageSummary { counting, largest, quotas, nearly_full });
