//! `CreateVolume`. The controller builds a volume under a hidden name, and one rename makes it exist.

use cairn_client::{Acl, ClientError, MasterError, NodeAcls, QuotaLimits, StorageClass};
use cairn_node::entropy::random_u64;
use tonic::{Code, Status};

use super::Controller;
use super::layout::{CLONE_PREFIX, SnapshotId, VolumeId};
use super::snapshots::{no_snapshot, snapshot_status};
use super::volumes::{RECORD, Range, Record, Source, VolumeState, no_volume};
use crate::VOLUMES_GROUP;
use crate::grpc::{RpcResult, if_exists, to_status};
use crate::parameters::{Access, Attributes, Parameters, missing, quoted, required};
use crate::schema::{CreateVolumeRequest, CreateVolumeResponse, Volume, VolumeContentSource, signed};

/// The size of a volume whose request names none.
const DEFAULT_BYTES: u64 = 1 << 30;
/// Only the driver's mounts pass through the root, so a volume's own mode does not open it to other clients.
const ROOT_MODE: u16 = 0o710;
const VOLUME_MODE: u16 = 0o711;

/// A volume that is being built.
struct Build<'a> {
    id: &'a VolumeId,
    record: &'a Record,
    range: Range,
    /// Its hidden directory. Each attempt has its own, so that two controllers never write into the same one.
    directory: String,
}

fn parse_source(source: &VolumeContentSource) -> RpcResult<Source> {
    match (&source.snapshot, &source.volume) {
        (Some(snapshot), None) => Ok(Source::Snapshot(required("snapshot_id", &snapshot.id)?.to_owned())),
        (None, Some(volume)) => Ok(Source::Volume(required("volume_id", &volume.id)?.to_owned())),
        _ => Err(Status::invalid_argument("volume_content_source must name one snapshot or one volume")),
    }
}

impl Controller {
    pub(super) async fn create_volume(
        &self,
        request: CreateVolumeRequest,
    ) -> RpcResult<CreateVolumeResponse> {
        let id = VolumeId::for_name(required("name", &request.name)?);
        let parameters = Parameters::parse(&request.parameters)?;
        if let Some(key) = request.mutable_parameters.keys().next() {
            let text = format!("mutable parameter {} is not supported; use the storage class", quoted(key));
            return Err(Status::invalid_argument(text));
        }
        if request.volume_capabilities.is_empty() {
            return Err(missing("volume_capabilities"));
        }
        let delegations = parameters.delegations;
        for capability in &request.volume_capabilities {
            Access::parse(Some(capability), delegations)
                .map_err(|reason| reason.into_status(Code::InvalidArgument))?;
        }
        let range = Range::parse(request.capacity_range.as_ref())?;
        let source = request.volume_content_source.as_ref().map(parse_source).transpose()?;
        let record = Record { parameters, source };

        let _pending = self.pending.exclusive(id.key())?;
        let conflict =
            |difference: &str| Err(Status::already_exists(format!("volume {id} exists with {difference}")));
        let capacity = match self.find(&id).await? {
            VolumeState::Absent | VolumeState::Deleted => self.build(&id, &record, range).await?,
            VolumeState::Foreign => {
                let text = format!("{} exists and is not a volume", self.layout.directory(&id));
                return Err(Status::already_exists(text));
            }
            VolumeState::Volume(old) if old.parameters != record.parameters => {
                return conflict("other parameters");
            }
            VolumeState::Volume(old) if old.source != record.source => return conflict("another source"),
            VolumeState::Volume(_) => match self.capacity(&id).await? {
                Some(bytes) if !(range.required..=range.limit).contains(&bytes) => {
                    return conflict(&format!("a capacity of {bytes} bytes"));
                }
                // 0 stands for an unknown capacity.
                bytes => bytes.unwrap_or(0),
            },
        };
        let volume = Volume {
            capacity_bytes: signed(capacity),
            volume_id: id.to_string(),
            volume_context: Attributes { path: self.layout.data(&id), delegations }.into_map(),
            content_source: request.volume_content_source,
        };
        Ok(CreateVolumeResponse { volume: Some(volume) })
    }

    /// Creates a volume that does not exist, and returns its capacity.
    async fn build(&self, id: &VolumeId, record: &Record, range: Range) -> RpcResult<u64> {
        self.prepare_root().await?;
        self.remove_unfinished(Some(id)).await?;
        let directory = format!("{}/{id}@{:016x}", self.layout.unfinished, random_u64());
        let build = Build { id, record, range, directory };
        let built = match &record.source {
            None => self.build_empty(&build).await,
            Some(Source::Snapshot(snapshot)) => self.restore(&build, snapshot).await,
            Some(Source::Volume(volume)) => self.clone_volume(&build, volume).await,
        };
        if let Ok(capacity) = built {
            tracing::info!("created volume {id} with {capacity} bytes");
        } else if let Err(status) = self.purge(&build.directory, true).await {
            tracing::warn!(error = ?status.message(), "left {} for the next sweep", build.directory);
        }
        built
    }

    /// Creates the root, or takes over an empty directory. It never changes the access to existing data.
    async fn prepare_root(&self) -> RpcResult<()> {
        let cluster = &self.cluster;
        let path = &self.layout.root;
        let root = match if_exists(cluster.stat(path).await)? {
            Some(root) => root,
            None => {
                cluster.create_parents(path).await.map_err(to_status)?;
                cluster.mkdir(path, true, ROOT_MODE).await.map_err(to_status)?;
                cluster.stat(path).await.map_err(to_status)?
            }
        };
        let is_restricted = (&*root.owner, &*root.group, root.mode) == ("root", VOLUMES_GROUP, ROOT_MODE);
        if !root.directory || !is_restricted && root.length > 0 {
            return Err(Status::failed_precondition(format!(
                "{path} must be an empty directory, or have owner root, group {VOLUMES_GROUP} and mode \
                {ROOT_MODE:04o}; correct that, or choose another --root"
            )));
        }
        if !is_restricted {
            let acls = NodeAcls { access: Acl::new(ROOT_MODE, None), default: None };
            if root.acls() != acls {
                cluster.set_acls(&root, &acls).await.map_err(to_status)?;
            }
            cluster.chmod(path, ROOT_MODE).await.map_err(to_status)?;
            cluster.chown(path, Some("root".into()), Some(VOLUMES_GROUP.into())).await.map_err(to_status)?;
        }
        cluster.mkdir(&self.layout.unfinished, true, 0o700).await.map_err(to_status)
    }

    async fn build_empty(&self, build: &Build<'_>) -> RpcResult<u64> {
        let capacity = self.begin(build, 0).await?;
        let data = format!("{}/data", build.directory);
        self.cluster.mkdir(&data, false, 0o700).await.map_err(to_status)?;
        self.cluster.chmod(&data, build.record.parameters.mode).await.map_err(to_status)?;
        self.commit(build, capacity).await
    }

    async fn restore(&self, build: &Build<'_>, snapshot: &str) -> RpcResult<u64> {
        let snapshot = SnapshotId::parse(snapshot).ok_or_else(|| no_snapshot(snapshot))?;
        let _reading = self.pending.shared(snapshot.key())?;
        self.build_copy(build, &snapshot).await
    }

    async fn clone_volume(&self, build: &Build<'_>, source: &str) -> RpcResult<u64> {
        let volume = VolumeId::parse(source).ok_or_else(|| no_volume(source))?;
        self.existing(&volume).await?;
        let snapshot = SnapshotId { volume, name: format!("{CLONE_PREFIX}{:016x}", random_u64()) };
        // If this process dies, the master deletes the snapshot and the unfinished copy.
        let directory = self.layout.directory(&snapshot.volume);
        let temporary = self.cluster.borrow_snapshot(directory, &snapshot.name, &build.directory).await;
        let temporary = temporary.map_err(|error| snapshot_status(error, &snapshot.volume))?;
        let built = self.build_copy(build, &snapshot).await;
        // The source may have been deleted meanwhile.
        let cleaned = async {
            temporary.end().await.map_err(to_status)?;
            self.remove_if_unused(&snapshot.volume).await
        };
        if let Err(status) = cleaned.await {
            tracing::warn!(error = ?status.message(), "left the temporary snapshot {snapshot} to expire");
        }
        built
    }

    /// The source is a snapshot, so no pod can replace a directory with a link during the copy.
    async fn build_copy(&self, build: &Build<'_>, source: &SnapshotId) -> RpcResult<u64> {
        let from = self.layout.snapshot_data(source);
        let to = format!("{}/data", build.directory);
        let usage = if_exists(self.cluster.usage(&from).await)?;
        let usage = usage.ok_or_else(|| no_snapshot(&source.to_string()))?;
        let inodes = usage.inodes() + 1;
        if let Some(limit) = build.record.parameters.inodes.filter(|limit| *limit < inodes) {
            let text =
                format!("parameter inodes: the source has {inodes} files and directories, more than {limit}");
            return Err(Status::invalid_argument(text));
        }
        let capacity = self.begin(build, usage.bytes).await?;
        self.cluster.copy_tree(from, &to).finish().await.map_err(|failed| {
            let cause = to_status(failed.error);
            Status::new(cause.code(), format!("cannot copy {}: {}", quoted(&failed.from), cause.message()))
        })?;
        let class = self.cluster.class_of(self.layout.directory(&source.volume)).await.map_err(to_status)?;
        // The copy has waited for the chunks that are in memory, but not for those on no live chunkserver.
        if class.keeping.class == StorageClass::Scratch {
            self.cluster.wait_until_on_disk(&to).await.map_err(to_status)?;
        }
        self.commit(build, capacity).await
    }

    /// Creates the hidden directory for contents of `bytes`, and returns its capacity.
    async fn begin(&self, build: &Build<'_>, bytes: u64) -> RpcResult<u64> {
        let capacity = match build.range {
            Range { required: 0, limit } => DEFAULT_BYTES.max(bytes).min(limit),
            Range { required, .. } => required,
        };
        if capacity < bytes {
            let text =
                format!("capacity_range: the source has {bytes} bytes, more than {capacity}; request more");
            return Err(Status::out_of_range(text));
        }
        self.cluster.mkdir(&build.directory, false, VOLUME_MODE).await.map_err(to_status)?;
        self.configure(&build.directory, build.record, capacity).await?;
        Ok(capacity)
    }

    /// Gives a volume's directory its quota, class and record, in place of any earlier ones.
    async fn configure(&self, directory: &str, record: &Record, capacity: u64) -> RpcResult<()> {
        let Parameters { class, replicas, inodes, .. } = record.parameters;
        let limits = QuotaLimits { bytes: Some(capacity), inodes, ..QuotaLimits::default() };
        self.cluster.set_quota(directory, limits, false).await.map_err(|error| match error {
            // The limits are valid, so the cluster has as many quotas as it can have.
            ClientError::Master(MasterError::InvalidArgument(_)) => {
                Status::resource_exhausted(error.to_string())
            }
            error => to_status(error),
        })?;
        let class = class.or(replicas.map(|_| StorageClass::Standard));
        self.cluster.set_class(directory, class, replicas.unwrap_or(0)).await.map_err(to_status)?;
        let record = serde_json::to_vec(record).map_err(|error| Status::internal(error.to_string()))?;
        let node = self.cluster.stat(directory).await.map_err(to_status)?.node;
        self.cluster.set_xattr(node, RECORD, Some(record)).await.map_err(to_status)
    }

    /// Gives the finished volume its name.
    async fn commit(&self, build: &Build<'_>, capacity: u64) -> RpcResult<u64> {
        let Build { id, record, directory: build_directory, .. } = build;
        let raced = || Status::aborted(format!("another controller has changed volume {id}; retry"));
        let rename = async |from: &str, to: &str| match self.cluster.rename(from, to, false).await {
            Err(ClientError::Master(MasterError::AlreadyExists(_) | MasterError::NotFound(_))) => {
                Err(raced())
            }
            renamed => renamed.map_err(to_status),
        };
        let directory = self.layout.directory(id);
        match self.find(id).await? {
            VolumeState::Absent => rename(build_directory, &directory).await?,
            // The snapshots of an earlier volume with this name stay where their ids say.
            VolumeState::Deleted => {
                self.configure(&directory, record, capacity).await?;
                rename(&format!("{build_directory}/data"), &self.layout.data(id)).await?;
                self.purge(build_directory, false).await?;
            }
            VolumeState::Foreign | VolumeState::Volume(_) => return Err(raced()),
        }
        Ok(capacity)
    }
}
