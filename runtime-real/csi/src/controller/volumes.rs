//! Finding, expanding and deleting volumes. A volume exists exactly while its directory has `data`.

use cairn_client::QuotaLimits;
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

use super::Controller;
use super::layout::VolumeId;
use crate::grpc::{RpcResult, if_exists, to_status};
use crate::parameters::{Access, Attributes, Parameters, Rejected, missing, quoted, required};
use crate::schema::{
    CapacityRange, Confirmed, ControllerExpandVolumeRequest, ControllerExpandVolumeResponse, Empty, Id,
    ValidateVolumeCapabilitiesRequest, ValidateVolumeCapabilitiesResponse, signed,
};

/// The extended attribute of a volume's directory that holds its [`Record`] as JSON. The controller never
/// deletes a directory without it.
pub(super) const RECORD: &str = "user.cairn.csi";

/// What a volume was created with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) parameters: Parameters,
    pub(super) source: Option<Source>,
}

/// The id of what a volume was copied from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Source {
    Snapshot(String),
    Volume(String),
}

/// What is at the path of a volume.
#[derive(Debug)]
pub(super) enum VolumeState {
    Absent,
    /// Something that the driver has not created.
    Foreign,
    /// The directory of a deleted volume, which stays for its snapshots.
    Deleted,
    Volume(Record),
}

/// A validated [`CapacityRange`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Range {
    /// 0 if any size will do.
    pub(super) required: u64,
    pub(super) limit: u64,
}

impl Range {
    pub(super) fn parse(range: Option<&CapacityRange>) -> RpcResult<Range> {
        let CapacityRange { required_bytes, limit_bytes } = range.cloned().unwrap_or_default();
        let (Ok(required), Ok(limit)) = (u64::try_from(required_bytes), u64::try_from(limit_bytes)) else {
            return Err(Status::invalid_argument("capacity_range must not be negative"));
        };
        let limit = if limit == 0 { QuotaLimits::MAX } else { limit.min(QuotaLimits::MAX) };
        if required > limit {
            let text = format!("capacity_range requires {required} bytes, but at most {limit} are allowed");
            return Err(Status::out_of_range(text));
        }
        Ok(Range { required, limit })
    }
}

pub(super) fn no_volume(id: &str) -> Status {
    Status::not_found(format!("volume {} does not exist", quoted(id)))
}

impl Controller {
    pub(super) async fn find(&self, id: &VolumeId) -> RpcResult<VolumeState> {
        let path = self.layout.directory(id);
        let Some(directory) = if_exists(self.cluster.stat(&path).await)? else {
            return Ok(VolumeState::Absent);
        };
        let Some(xattrs) = if_exists(self.cluster.xattrs(directory.node).await)? else {
            return Ok(VolumeState::Absent);
        };
        let Some(record) = xattrs.iter().find(|xattr| xattr.name == RECORD && directory.directory) else {
            return Ok(VolumeState::Foreign);
        };
        if if_exists(self.cluster.stat(self.layout.data(id)).await)?.is_none() {
            return Ok(VolumeState::Deleted);
        }
        let unreadable =
            |error| Status::internal(format!("{path}: cannot read the attribute {RECORD}: {error}"));
        serde_json::from_slice(&record.value).map(VolumeState::Volume).map_err(unreadable)
    }

    /// Returns the record of a volume that must exist.
    pub(super) async fn existing(&self, id: &VolumeId) -> RpcResult<Record> {
        match self.find(id).await? {
            VolumeState::Volume(record) => Ok(record),
            _ => Err(no_volume(&id.to_string())),
        }
    }

    /// Returns a volume's byte quota, unless an administrator has removed it.
    pub(super) async fn capacity(&self, id: &VolumeId) -> RpcResult<Option<u64>> {
        let directory = self.layout.directory(id);
        let quotas = self.cluster.quotas_at(&directory).await.map_err(to_status)?;
        Ok(quotas.into_iter().find(|quota| quota.path == directory).and_then(|quota| quota.limits.bytes))
    }

    pub(super) async fn delete_volume(&self, request: Id) -> RpcResult<Empty> {
        let Some(id) = VolumeId::parse(required("volume_id", &request.id)?) else { return Ok(Empty {}) };
        let _pending = self.pending.exclusive(id.key())?;
        match self.find(&id).await? {
            VolumeState::Absent | VolumeState::Foreign => return Ok(Empty {}),
            VolumeState::Deleted => {}
            VolumeState::Volume(_) => {
                if_exists(self.cluster.delete(self.layout.data(&id), true).await)?;
                tracing::info!("moved volume {id} to the trash");
            }
        }
        self.remove_if_unused(&id).await?;
        Ok(Empty {})
    }

    pub(super) async fn expand_volume(
        &self,
        request: ControllerExpandVolumeRequest,
    ) -> RpcResult<ControllerExpandVolumeResponse> {
        let id = required("volume_id", &request.volume_id)?;
        let range = request.capacity_range.as_ref().filter(|range| **range != CapacityRange::default());
        let range = Range::parse(Some(range.ok_or_else(|| missing("capacity_range"))?))?;
        if let Some(capability) = &request.volume_capability {
            Access::parse(Some(capability), false)
                .map_err(|reason| reason.into_status(Code::InvalidArgument))?;
        }
        let id = VolumeId::parse(id).ok_or_else(|| no_volume(id))?;
        let _pending = self.pending.exclusive(id.key())?;
        self.existing(&id).await?;
        let capacity = match self.capacity(&id).await? {
            Some(current) if current < range.required => {
                let limits = QuotaLimits { bytes: Some(range.required), ..QuotaLimits::default() };
                self.cluster.set_quota(self.layout.directory(&id), limits, true).await.map_err(to_status)?;
                tracing::info!("expanded volume {id} from {current} to {} bytes", range.required);
                range.required
            }
            current => current.unwrap_or(range.required),
        };
        Ok(ControllerExpandVolumeResponse {
            capacity_bytes: signed(capacity),
            node_expansion_required: false,
        })
    }

    pub(super) async fn validate(
        &self,
        request: ValidateVolumeCapabilitiesRequest,
    ) -> RpcResult<ValidateVolumeCapabilitiesResponse> {
        let ValidateVolumeCapabilitiesRequest { volume_id, volume_context, volume_capabilities, parameters } =
            request;
        required("volume_id", &volume_id)?;
        if volume_capabilities.is_empty() {
            return Err(missing("volume_capabilities"));
        }
        let unconfirmed = |message| Ok(ValidateVolumeCapabilitiesResponse { confirmed: None, message });
        let state = match VolumeId::parse(&volume_id) {
            Some(id) => self.find(&id).await?,
            None => VolumeState::Absent,
        };
        let delegations = match state {
            VolumeState::Volume(record) => {
                if !parameters.is_empty() && Parameters::parse(&parameters)? != record.parameters {
                    return unconfirmed("the volume was created with other parameters".into());
                }
                record.parameters.delegations
            }
            // A static volume.
            _ if volume_context.contains_key("path") => {
                let Attributes { path, delegations } = Attributes::parse(&volume_context)?;
                let status = if_exists(self.cluster.stat(path).await)?;
                status.filter(|status| status.directory).ok_or_else(|| no_volume(&volume_id))?;
                delegations
            }
            _ => return Err(no_volume(&volume_id)),
        };
        for capability in &volume_capabilities {
            match Access::parse(Some(capability), delegations) {
                Ok(_) => {}
                Err(Rejected::Missing(field)) => return Err(missing(field)),
                Err(Rejected::Unsupported(reason)) => return unconfirmed(reason),
            }
        }
        let confirmed = Some(Confirmed { volume_context, volume_capabilities, parameters });
        Ok(ValidateVolumeCapabilitiesResponse { confirmed, message: String::new() })
    }
}
