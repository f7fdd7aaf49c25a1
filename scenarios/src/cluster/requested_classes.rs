//! Records the storage classes that operators have requested, independently of the master.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::error::ClientError;
use cairn_core::id::ChunkId;
use cairn_core::message::{Keeping, MasterRequest};
use cairn_core::time::{Span, Time, UnixMs};

use super::{Cluster, MODEL_HOME, lock};
use crate::workload::operation::is_definite;
use crate::workload::perform::master;

/// Most replication targets follow a class change within this time.
const CLASS_CHANGE_TIME: Span = Span::from_ms(3_000);

/// The class changes that operators have requested, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestedClasses {
    changes: Arc<Mutex<Vec<ClassChange>>>,
    /// The class that each chunk of a snapshot had when it was first seen.
    pub(crate) snapshot_classes: Arc<Mutex<SnapshotClasses>>,
    /// Why the snapshots could not be read then. The next check reports it.
    pub(crate) error: Arc<Mutex<Option<String>>>,
}

/// The storage class of each snapshot's chunks. A snapshot is identified by its path and time.
pub(crate) type SnapshotClasses = BTreeMap<(ChunkId, String, UnixMs), Keeping>;

#[derive(Clone, Debug)]
struct ClassChange {
    path: String,
    /// `None` means that the path inherits from its parent.
    keeping: Option<Keeping>,
    requested_at: Time,
    /// When the change was confirmed. Without a response, it may take effect now, later or never.
    confirmed_at: Option<Time>,
    is_rejected: bool,
    /// When the client stopped retrying.
    ended_at: Option<Time>,
}

/// Records a class change at once, and returns the future that requests it.
pub(crate) fn request_class(
    cluster: &Cluster,
    path: &str,
    keeping: Option<Keeping>,
    cold_after_ms: Option<u64>,
) -> impl Future<Output = ()> + use<> {
    let client = cluster.clients[0].clone();
    let requested = cluster.requested_classes.clone();
    let world = cluster.world.clone();
    let path = path.to_owned();
    let change = ClassChange {
        path: path.clone(),
        keeping,
        requested_at: world.now(),
        confirmed_at: None,
        is_rejected: false,
        ended_at: None,
    };
    let number = {
        let mut changes = lock(&requested.changes);
        changes.push(change);
        changes.len() - 1
    };
    let class = keeping.map(|keeping| keeping.class);
    let replicas = keeping.map_or(0, |k| k.replicas);
    async move {
        let request = match cold_after_ms {
            Some(after_ms) => MasterRequest::SetColdAfter { path, replicas, after_ms },
            None => MasterRequest::SetClass { path, class, replicas },
        };
        let result = master(&client, request).await;
        let change = &mut lock(&requested.changes)[number];
        change.ended_at = Some(world.now());
        match result {
            Ok(_) => change.confirmed_at = Some(world.now()),
            Err(ClientError::Master(error)) => change.is_rejected = is_definite(&error),
            Err(_) => {}
        }
    }
}

impl RequestedClasses {
    pub(crate) fn paths(&self) -> BTreeSet<String> {
        lock(&self.changes).iter().map(|change| change.path.clone()).collect()
    }

    /// Records a request for a path that the file system's model follows itself.
    pub(crate) fn record_elsewhere(&self, keeping: Keeping, now: Time) {
        lock(&self.changes).push(ClassChange {
            path: String::new(),
            keeping: Some(keeping),
            requested_at: now,
            confirmed_at: None,
            is_rejected: false,
            ended_at: Some(now),
        });
    }

    /// Returns the settings that may be in effect on a path that always names the same directory.
    pub(crate) fn possible_classes(&self, path: &str) -> Vec<Option<Keeping>> {
        let changes = lock(&self.changes);
        let relevant: Vec<&ClassChange> =
            changes.iter().filter(|change| change.path == path && !change.is_rejected).collect();
        let is_superseded = |confirmed_at: Time| {
            relevant.iter().any(|later| later.confirmed_at.is_some() && later.requested_at > confirmed_at)
        };
        let latest_classes = relevant
            .iter()
            .filter(|change| !change.confirmed_at.is_some_and(is_superseded))
            .map(|change| change.keeping);
        let inherited = relevant.iter().all(|change| change.confirmed_at.is_none()).then_some(None);
        latest_classes.chain(inherited).collect()
    }

    /// Returns whether a class was changed so recently that replication targets may still be changing.
    pub(crate) fn has_recent_change(&self, now: Time) -> bool {
        lock(&self.changes)
            .iter()
            .any(|change| change.ended_at.is_none_or(|ended| now.since(ended) < CLASS_CHANGE_TIME))
    }

    /// Returns whether a class with this number of replicas was requested for any path.
    pub(crate) fn has_replica_count(&self, replicas: u8) -> bool {
        lock(&self.changes)
            .iter()
            .any(|change| change.keeping.is_some_and(|class| class.replicas == replicas))
    }

    /// Returns whether `keeping` was requested for any path that may have been renamed since.
    pub(crate) fn was_requested(&self, keeping: Keeping) -> bool {
        lock(&self.changes)
            .iter()
            .any(|change| change.keeping == Some(keeping) && !is_permanent_path(&change.path))
    }
}

/// Returns whether a path is never renamed, replaced or deleted: the root and the users' home directories.
pub(crate) fn is_permanent_path(path: &str) -> bool {
    path.rfind('/') == Some(0) && !path.starts_with(MODEL_HOME)
}
