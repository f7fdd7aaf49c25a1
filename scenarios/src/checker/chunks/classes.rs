//! Checks storage classes (invariant 56). The latest setting on a directory or file applies to everything
//! below it that has no closer setting. After healing, each chunk has as many replicas as its most demanding
//! file requires, hot chunks are on SSDs where possible, and no durable data is on a RAM volume. The class of
//! a snapshot's data is never lowered.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::id::ChunkId;
use cairn_core::master::catalog::Catalog;
use cairn_core::master::levels;
use cairn_core::message::{ClusterStatus, Keeping, MasterReply, MasterRequest, Medium, StorageClass};

use crate::checker::stored;
use crate::cluster::requested_classes::{SnapshotClasses, is_permanent_path, request_class};
use crate::cluster::{Cluster, Exemption, MODEL_HOME, lock};
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Storage};
use crate::workload::perform::{master, perform};

pub const NAME: &str = "classes";

/// A file without a class of its own, and the directory of its second name. The number selects a plain
/// upload.
const LINKED_FILE: &str = "/linked-file";
const LINK_DIRECTORY: &str = "/one-replica";
const LINKED_CONTENT: Content = Content { number: u32::MAX - 8_191, length: 5_000 };

fn snapshot_classes(catalog: &Catalog) -> Result<SnapshotClasses, String> {
    let mut classes = SnapshotClasses::new();
    for snapshot in stored::snapshots(catalog)? {
        let path = stored::snapshot_path(&snapshot);
        for part in stored::files_below(catalog, path.clone())?.into_iter().flat_map(|(.., parts)| parts) {
            let id = part.chunk.chunk;
            classes.extend(catalog.chunk(id).map(|chunk| ((id, path.clone(), snapshot.at), chunk.keeping())));
        }
    }
    Ok(classes)
}

/// Requests a storage class for a directory or file, and records the request.
pub fn set_class(cluster: &Cluster, path: &str, keeping: Option<Keeping>, cold_after_ms: Option<u64>) {
    match cluster.catalog(snapshot_classes) {
        Some(Ok(classes)) => {
            for (key, keeping) in classes {
                lock(&cluster.requested_classes.snapshot_classes).entry(key).or_insert(keeping);
            }
        }
        Some(Err(text)) => *lock(&cluster.requested_classes.error) = Some(text),
        None => cluster.count_exemption(Exemption::LeaderChange),
    }
    cluster.world.spawn(request_class(cluster, path, keeping, cold_after_ms));
}

/// Hard-links a new file into a directory whose class is higher but has fewer replicas. [`check`] then
/// requires the file to keep its replicas. A step that fails only leaves less to check.
pub async fn link_into_fewer_replicas(cluster: &Cluster) {
    let client = &cluster.clients[0];
    let (storage, class) = effective_storage(cluster);
    // Earlier feature levels follow one name only, and a cold file would delay the run until it is encoded.
    let combines_names =
        cluster.catalog(|catalog| catalog.rules().level >= levels::CLASS_INHERITANCE) == Some(true);
    if !combines_names || class == StorageClass::Cold || storage.replication < 2 {
        return;
    }
    perform(client, &Operation::put(LINKED_FILE, LINKED_CONTENT, false, 65_536, cluster.shape.storage()))
        .await;
    let stat = MasterRequest::Stat { path: LINKED_FILE.to_owned() };
    let Ok(MasterReply::Status(file)) = master(client, stat).await else { return };
    perform(client, &Operation::Mkdir { path: LINK_DIRECTORY.to_owned(), parents: true }).await;
    // Most runs set a class on the root, which only a higher class could displace.
    let keeping = Keeping { class: StorageClass::Hot, replicas: 1 };
    request_class(cluster, LINK_DIRECTORY, Some(keeping), None).await;
    let _ =
        master(client, MasterRequest::Link { file: file.node, to: format!("{LINK_DIRECTORY}/link") }).await;
}

/// Returns the storage options that a new file in the root directory gets, and its class. The class of the
/// root overrides the options that the writer requests.
pub(crate) fn effective_storage(cluster: &Cluster) -> (Storage, StorageClass) {
    let requested = cluster.shape.storage();
    let root_class = |catalog: &Catalog| {
        catalog
            .all_classes(&stored::root())
            .into_iter()
            .find(|setting| setting.from == "/")
            .map(|setting| setting.keeping)
    };
    match cluster.catalog(root_class).flatten() {
        None => (requested, StorageClass::Standard),
        Some(Keeping { class, replicas }) if replicas == requested.replication => (requested, class),
        Some(Keeping { class, replicas }) => {
            (Storage { replication: replicas, quorum: replicas / 2 + 1, ..requested }, class)
        }
    }
}

/// Returns the first violation.
pub fn check(cluster: &Cluster, status: &ClusterStatus) -> Result<(), String> {
    if let Some(text) = lock(&cluster.requested_classes.error).clone() {
        return Err(text);
    }
    if status.classes_pending {
        return Err("the master is still scanning for files that do not match their storage class".into());
    }
    let (settings, mut requirements) =
        cluster.catalog(|catalog| Requirement::of(cluster, catalog)).ok_or("the master is down")??;
    let paths = cluster.requested_classes.paths();
    for path in paths.iter().chain(settings.keys()) {
        let actual = settings.get(path).copied();
        let possible = cluster.requested_classes.possible_classes(path);
        let is_plausible = if is_permanent_path(path) {
            possible.contains(&actual)
        } else {
            actual.is_none_or(|keeping| cluster.requested_classes.was_requested(keeping))
        };
        if !is_plausible {
            return Err(format!(
                "the storage class of {path} is reported as {actual:?}, but must be one of {possible:?}"
            ));
        }
    }
    let current_classes = if paths.is_empty() {
        SnapshotClasses::new()
    } else {
        cluster.catalog(snapshot_classes).ok_or("the master is down")??
    };
    for (key @ (chunk, snapshot, _), current) in &current_classes {
        // Every erasure code tolerates at least as many failures as three replicas.
        let class = if current.class == StorageClass::Cold && current.replicas <= 3 {
            StorageClass::Standard
        } else {
            current.class
        };
        if let Some(earlier) = lock(&cluster.requested_classes.snapshot_classes)
            .get(key)
            .filter(|earlier| class < earlier.class || current.replicas < earlier.replicas)
        {
            return Err(format!(
                "the class of {chunk} in {snapshot} was lowered from {earlier:?} to {current:?}"
            ));
        }
        requirements.entry(*chunk).and_modify(|requirement| requirement.only_live_files = false);
    }
    let mut locations: BTreeMap<ChunkId, Vec<(String, u16)>> = BTreeMap::new();
    for name in cluster.server_names() {
        for (volume, path, _, chunk) in cluster.chunk_files(&name) {
            if cluster.medium(&name, volume) == Medium::Ram {
                return Err(format!("{name} has {path} on a RAM volume, which must not hold durable data"));
            }
            locations.entry(chunk).or_default().push((name.clone(), volume));
        }
    }
    let locations_of = |chunk| locations.get(chunk).map_or(&[][..], Vec::as_slice);
    requirements
        .iter()
        .try_for_each(|(chunk, requirement)| requirement.check(cluster, locations_of(chunk), *chunk))
}

/// The explicit settings of directories and files, by path.
type Settings = BTreeMap<String, Keeping>;

/// What the most demanding of its files requires of a chunk.
struct Requirement {
    keeping: Keeping,
    path: String,
    /// Whether only live files reference the chunk, and not the trash or a snapshot.
    only_live_files: bool,
    /// Whether the chunk is protected by parity.
    is_encoded: bool,
}

impl Requirement {
    /// Returns the explicit settings of directories and files, and the resulting requirements for all chunks.
    fn of(
        cluster: &Cluster,
        catalog: &Catalog,
    ) -> Result<(Settings, BTreeMap<ChunkId, Requirement>), String> {
        let mut by_chunk: BTreeMap<ChunkId, (Requirement, u64, u64)> = BTreeMap::new();
        let settings: Settings = catalog
            .all_classes(&stored::root())
            .into_iter()
            .map(|setting| (setting.from, setting.keeping))
            .collect();
        if !catalog.has_classes() {
            return Ok((settings, BTreeMap::new()));
        }
        let mut counted = BTreeSet::new();
        let mut files = stored::files_below(catalog, String::new())?;
        // An open cycle may have left a published file in its snapshot alone, where no class applies.
        for standby in
            catalog.list_standbys(catalog.latest()).iter().filter(|standby| standby.cycle.is_some())
        {
            files.retain(|(path, ..)| !path.starts_with(&format!("{}/", standby.path)));
        }
        // A file's own class applies under all its names.
        let own_classes: BTreeMap<_, _> =
            files.iter().filter_map(|(path, status, _)| Some((status.node, *settings.get(path)?))).collect();
        for (path, status, parts) in files {
            // A file references its chunks once, however many names it has.
            let is_first_name = counted.insert(status.node);
            // A name without a class requires the file's original replication, whatever its other names have
            // required since.
            let replicas =
                if status.names > 1 { catalog.default_replicas(status.node) } else { status.replication };
            let stored = Keeping { class: StorageClass::Standard, replicas };
            let mut keeping = own_classes
                .get(&status.node)
                .copied()
                .or_else(|| nearest_class(&settings, &path))
                .unwrap_or(stored);
            if is_under_object_lock(catalog, &path) {
                keeping.replicas = keeping.replicas.max(catalog.default_replicas(status.node));
            }
            // Users move each other's files there, which then keep their former class as a floor.
            let may_be_floor = path.starts_with(MODEL_HOME)
                && status.replication > keeping.replicas
                && (status.replication == catalog.default_replicas(status.node)
                    || status.replication == cluster.shape.master.replication
                    || cluster.requested_classes.has_replica_count(status.replication));
            if cluster.exempts(Exemption::ClassChange, may_be_floor) {
                keeping.replicas = status.replication;
            }
            for part in parts {
                let new = || {
                    (
                        Requirement {
                            keeping,
                            path: path.clone(),
                            only_live_files: false,
                            is_encoded: false,
                        },
                        0,
                        0,
                    )
                };
                let (requirement, parts, bytes) = by_chunk.entry(part.chunk.chunk).or_insert_with(new);
                if keeping.replicas > requirement.keeping.replicas {
                    requirement.path = path.clone();
                }
                requirement.keeping.replicas = requirement.keeping.replicas.max(keeping.replicas);
                requirement.keeping.class = requirement.keeping.class.max(keeping.class);
                if is_first_name {
                    *parts += 1;
                    *bytes += part.length;
                }
            }
        }
        let requirements = by_chunk.into_iter().filter_map(|(id, (mut requirement, parts, bytes))| {
            let chunk = catalog.chunk(id)?;
            requirement.only_live_files =
                chunk.refs == if chunk.is_partially_referenced { bytes } else { parts };
            requirement.is_encoded = chunk.is_encoded();
            Some((id, requirement))
        });
        Ok((settings, requirements.collect()))
    }

    fn check(&self, cluster: &Cluster, locations: &[(String, u16)], chunk: ChunkId) -> Result<(), String> {
        let servers: BTreeSet<&String> = locations.iter().map(|(server, _)| server).collect();
        let replica_count = servers.len();
        let path = &self.path;
        let Keeping { class, replicas } = self.keeping;
        let is_encoded = self.is_encoded && class == StorageClass::Cold;
        let expected_replicas =
            if is_encoded { 1 } else { usize::from(replicas).min(cluster.server_count()) };
        if replica_count < expected_replicas || replica_count > expected_replicas && self.only_live_files {
            return Err(format!("{path} must have {replicas} replicas, but its {chunk} has {replica_count}"));
        }
        let has_medium = |server: &str, volume: u16, medium| cluster.medium(server, volume) == medium;
        let is_misplaced_on_hdd = |(server, volume): &&(String, u16)| {
            has_medium(server, *volume, Medium::Hdd)
                && (0..cluster.volumes(server)).any(|other| has_medium(server, other, Medium::Ssd))
        };
        match locations.iter().find(is_misplaced_on_hdd) {
            Some((server, _)) if class == StorageClass::Hot => Err(format!(
                "{path} must be on SSDs, but {server} has its {chunk} on an HDD although it has an SSD"
            )),
            _ => Ok(()),
        }
    }
}

/// No class gives such a file fewer replicas than it was written with.
fn is_under_object_lock(catalog: &Catalog, path: &str) -> bool {
    let directories = path.match_indices('/').skip(1).map(|(end, _)| &path[..end]);
    let mut buckets =
        directories.filter_map(|directory| catalog.stat(&stored::root(), directory).ok()?.versioning);
    catalog.has_versioned_buckets() && buckets.any(|bucket| bucket.has_object_lock)
}

/// Returns the setting of the file itself or of its closest ancestor.
fn nearest_class(settings: &BTreeMap<String, Keeping>, path: &str) -> Option<Keeping> {
    let ends = path.match_indices('/').map(|(at, _)| at).skip(1).chain([path.len()]);
    let ancestors: Vec<&str> = ends.map(|end| &path[..end]).collect();
    ancestors.into_iter().rev().chain(["/"]).find_map(|path| settings.get(path).copied())
}
