//! Volume snapshots, which are Cairn's snapshots of the volumes' directories.

use cairn_client::{ClientError, MasterError, UnixMs};
use tonic::Status;

use super::Controller;
use super::layout::{SnapshotId, VolumeId, stored_name};
use super::volumes::{VolumeState, no_volume};
use crate::grpc::{RpcResult, if_exists, to_status};
use crate::parameters::{own_entries, quoted, required};
use crate::schema::{
    CreateSnapshotRequest, Empty, Id, ListSnapshotsRequest, ListSnapshotsResponse, Snapshot, SnapshotEntry,
    Timestamp, signed,
};

pub(super) fn no_snapshot(id: &str) -> Status {
    Status::not_found(format!("snapshot {} does not exist", quoted(id)))
}

pub(super) fn snapshot_status(error: ClientError, volume: &VolumeId) -> Status {
    match error {
        // The path and the name are valid, so a limit on the number of snapshots is reached.
        ClientError::Master(MasterError::InvalidArgument(_)) => Status::resource_exhausted(error.to_string()),
        ClientError::Master(MasterError::NotFound(_)) => no_volume(&volume.to_string()),
        error => to_status(error),
    }
}

impl Controller {
    /// Returns the snapshots of all volumes, with the times of their creation.
    async fn all_snapshots(&self) -> RpcResult<Vec<(SnapshotId, UnixMs)>> {
        let (all, _) = self.cluster.snapshots(None).await.map_err(to_status)?;
        let of_volumes = all.into_iter().filter_map(|snapshot| {
            let volume = self.layout.volume_at(&snapshot.path)?;
            Some((SnapshotId::parse(&format!("{volume}@{}", snapshot.name))?, snapshot.at))
        });
        Ok(of_volumes.collect())
    }

    /// Returns `None` if the snapshot is gone, or was taken while there was no volume.
    async fn describe(&self, id: &SnapshotId, at: UnixMs) -> RpcResult<Option<SnapshotEntry>> {
        let usage = if_exists(self.cluster.usage(self.layout.snapshot_data(id)).await)?;
        let snapshot = usage.map(|usage| Snapshot {
            size_bytes: signed(usage.bytes),
            snapshot_id: id.to_string(),
            source_volume_id: id.volume.to_string(),
            creation_time: Some(Timestamp {
                seconds: signed(at.0 / 1000),
                nanos: (at.0 % 1000) as i32 * 1_000_000,
            }),
            ready_to_use: true,
        });
        Ok(snapshot.is_some().then_some(SnapshotEntry { snapshot }))
    }

    pub(super) async fn create_snapshot(&self, request: CreateSnapshotRequest) -> RpcResult<SnapshotEntry> {
        let name = stored_name(required("name", &request.name)?);
        let source = required("source_volume_id", &request.source_volume_id)?;
        if let Some((key, _)) = own_entries(&request.parameters).next() {
            let text = format!("parameter {} is unknown; a snapshot class has no parameters", quoted(key));
            return Err(Status::invalid_argument(text));
        }
        let id = SnapshotId { volume: VolumeId::parse(source).ok_or_else(|| no_volume(source))?, name };
        let _pending = self.pending.exclusive(format!("the snapshot name {}", id.name))?;
        let _not_deleted = self.pending.shared(id.key())?;
        let mut all = self.all_snapshots().await?;
        if !all.iter().any(|(other, _)| *other == id) {
            if let Some((other, _)) = all.iter().find(|(other, _)| other.name == id.name) {
                let text = format!("snapshot {} exists for another volume, {}", id.name, other.volume);
                return Err(Status::already_exists(text));
            }
            let _volume = self.pending.shared(id.volume.key())?;
            self.existing(&id.volume).await?;
            match self.cluster.create_snapshot(self.layout.directory(&id.volume), &id.name).await {
                Ok(()) => tracing::info!("created snapshot {id}"),
                // A request of the previous controller was still in flight.
                Err(ClientError::Master(MasterError::AlreadyExists(_))) => {}
                Err(error) => return Err(snapshot_status(error, &id.volume)),
            }
            all = self.all_snapshots().await?;
        }
        let gone = || Status::aborted(format!("snapshot {id} was deleted meanwhile; retry"));
        let (_, at) = all.into_iter().find(|(other, _)| *other == id).ok_or_else(gone)?;
        self.describe(&id, at).await?.ok_or_else(|| no_volume(source))
    }

    pub(super) async fn delete_snapshot(&self, request: Id) -> RpcResult<Empty> {
        let Some(id) = SnapshotId::parse(required("snapshot_id", &request.id)?) else { return Ok(Empty {}) };
        let _pending = self.pending.exclusive(format!("the snapshot name {}", id.name))?;
        let in_use = |_| Status::failed_precondition(format!("snapshot {id} is being restored; retry later"));
        let _unused = self.pending.exclusive(id.key()).map_err(in_use)?;
        if matches!(self.find(&id.volume).await?, VolumeState::Foreign) {
            return Ok(Empty {});
        }
        let deleted = self.cluster.delete_snapshot(self.layout.directory(&id.volume), &id.name).await;
        if if_exists(deleted)?.is_some() {
            tracing::info!("deleted snapshot {id}");
        }
        self.remove_if_unused(&id.volume).await?;
        Ok(Empty {})
    }

    /// Lists in the order of the ids. A token is the id that ended the previous page.
    pub(super) async fn list_snapshots(
        &self,
        request: ListSnapshotsRequest,
    ) -> RpcResult<ListSnapshotsResponse> {
        let ListSnapshotsRequest { max_entries, starting_token, source_volume_id, snapshot_id } = request;
        let max = match usize::try_from(max_entries) {
            Ok(0) => usize::MAX,
            Ok(max) => max,
            Err(_) => return Err(Status::invalid_argument("max_entries must not be negative")),
        };
        if !starting_token.is_empty() && SnapshotId::parse(&starting_token).is_none() {
            return Err(Status::aborted("starting_token is invalid; start again without it"));
        }
        let mut all = self.all_snapshots().await?;
        all.retain(|(id, _)| {
            id.to_string() > starting_token
                && (snapshot_id.is_empty() || id.to_string() == snapshot_id)
                && (source_volume_id.is_empty() || id.volume.to_string() == source_volume_id)
        });
        all.sort_by_cached_key(|(id, _)| id.to_string());
        let next_token = if all.len() > max { all[max - 1].0.to_string() } else { String::new() };
        let mut entries = Vec::new();
        for (id, at) in all.into_iter().take(max) {
            entries.extend(self.describe(&id, at).await?);
        }
        Ok(ListSnapshotsResponse { entries, next_token })
    }
}
