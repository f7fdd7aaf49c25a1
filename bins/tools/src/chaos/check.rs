//! What must hold once everything is well again: the simulator's checkers over the wire, and the files on all disks.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use cairn_core::id::{ChunkUuid, ClusterId};
use cairn_core::message::{ExtentPlan, GroupPlan};
use runtime_real::client::Cluster;
use workload::checker::{health, namespace};
use workload::content::Content;
use workload::generate::home;
use workload::operation::{Operation, Outcome};
use workload::perform::{PARTS, perform};
use workload::violation::Violations;

use super::cluster::Processes;
use super::damage::files_below;
use super::groups;
use super::workloads::users::User;

/// How long a cluster may take to become whole: expiry of uploads, death, repair, and scrubbing of everything.
pub(super) const WHOLE_WITHIN: Duration = Duration::from_secs(120);
/// How often it is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(300);

/// What a check came to.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Checked {
    pub(super) files: usize,
    pub(super) bytes: u64,
    pub(super) replicas: usize,
    /// Groups whose parity was compared, and the bytes of files that had one replica because of them.
    pub(super) groups: usize,
    pub(super) coded_bytes: u64,
    /// Seconds until everything was whole.
    pub(super) after: f64,
}

impl Checked {
    /// Adds another check; the longer time counts.
    pub(super) fn add(&mut self, other: Checked) {
        self.files += other.files;
        self.bytes += other.bytes;
        self.replicas += other.replicas;
        self.groups += other.groups;
        self.coded_bytes += other.coded_bytes;
        self.after = self.after.max(other.after);
    }
}

/// Bytes that a file must have.
pub(super) trait Written {
    fn length(&self) -> u64;
    fn part(&self, offset: u64, length: u64) -> Bytes;
}

impl Written for Content {
    fn length(&self) -> u64 {
        self.length.into()
    }

    fn part(&self, offset: u64, length: u64) -> Bytes {
        self.bytes(offset, length)
    }
}

impl Written for Bytes {
    fn length(&self) -> u64 {
        self.len() as u64
    }

    fn part(&self, offset: u64, length: u64) -> Bytes {
        self.slice(offset as usize..(offset + length) as usize)
    }
}

/// Waits until every chunk is at its goal and the master says so, compares everything that can be read with what may be
/// there, and reads every replica of every file from the disks. It may take its time from `start` on.
pub(super) async fn whole(
    cluster: &Processes,
    start: Instant,
    users: &mut [User],
    violations: &Violations,
) -> Checked {
    let (client, operator) = (cluster.client(), cluster.operator());
    let servers = cluster.volumes().len();
    if let Err(text) = until(start, || healthy(&operator, servers)).await {
        violations.add("convergence", text);
        return Checked::default();
    }
    for user in &mut *users {
        namespace::check(&client, user.number, &mut user.model, violations).await;
        user.model.nothing_under_way();
    }
    let files: Vec<(String, Content)> = users.iter().flat_map(|user| user.model.certain_files()).collect();
    on_disks(cluster, start, &files, violations).await
}

/// Reads every replica of `files` from the disks.
pub(super) async fn on_disks<W: Written>(
    cluster: &Processes,
    start: Instant,
    files: &[(String, W)],
    violations: &Violations,
) -> Checked {
    // In a closed cluster nobody else is told the members of groups.
    let (client, volumes) = (cluster.operator(), cluster.volumes());
    let bytes = files.iter().map(|(_, written)| written.length()).sum();
    let mut checked = Checked { files: files.len(), bytes, ..Checked::default() };
    match until(start, || replicas(&client, &volumes, files)).await {
        Ok(found) => checked.add(found),
        Err(text) => violations.add("replication", text),
    }
    checked.after = start.elapsed().as_secs_f64();
    checked
}

/// Repeats `check` until it succeeds or the time since `start` is over.
pub(super) async fn until<T, F: Future<Output = Result<T, String>>>(
    start: Instant,
    check: impl Fn() -> F,
) -> Result<T, String> {
    loop {
        match check().await {
            Err(text) if start.elapsed() > WHOLE_WITHIN => {
                return Err(format!("{} s after healing: {text}", WHOLE_WITHIN.as_secs()));
            }
            Err(_) => tokio::time::sleep(LOOK_EVERY).await,
            done => return done,
        }
    }
}

/// What an operator sees: `status` and `fsck`.
async fn healthy(client: &Cluster, servers: usize) -> Result<(), String> {
    health::worries(&health::status(client).await?, servers)?;
    let mut scan = client.fsck();
    while let Some(findings) = scan.next_page().await.map_err(|error| error.to_string())? {
        if let Some(finding) = findings.first() {
            return Err(format!("fsck: {finding:?}"));
        }
    }
    Ok(())
}

/// Reads every replica of `files` from the disks, and the other members of their groups; says how many there are.
async fn replicas<W: Written>(
    client: &Cluster,
    volumes: &[(String, PathBuf)],
    files: &[(String, W)],
) -> Result<Checked, String> {
    let cluster = health::status(client).await?.cluster;
    let (mut found, mut groups) = (Checked::default(), BTreeSet::new());
    for (path, written) in files {
        let status = client.stat(path).await.map_err(|error| format!("{path}: {error}"))?;
        let goal = usize::from(status.replication).min(volumes.len());
        let extents = cairn_common::query::extents(client, path, written.length());
        for extent in extents.await.map_err(|error| format!("{path}: {error:#}"))? {
            // A member that needs its group no more has all of its replicas.
            let is_coded = extent.group.is_some() && extent.replicas.len() == 1;
            let compare = || {
                // No two groups have the same parity, which comes last.
                let is_new =
                    |group: &&GroupPlan| groups.insert(group.members.last().map(|parity| parity.chunk.chunk));
                if let Some(group) = extent.group.as_deref().filter(is_new) {
                    groups::compare(cluster, volumes, group)?;
                }
                compare(cluster, volumes, written, &extent, if is_coded { 1 } else { goal })
            };
            let good = tokio::task::block_in_place(compare);
            found.replicas += good.map_err(|text| format!("{path}, {}: {text}", extent.chunk.chunk))?;
            found.coded_bytes += if is_coded { extent.length } else { 0 };
        }
    }
    Ok(Checked { groups: groups.len(), ..found })
}

/// Compares all replicas of a chunk, which must be on the very servers that the master names.
fn compare(
    cluster: ClusterId,
    volumes: &[(String, PathBuf)],
    written: &impl Written,
    extent: &ExtentPlan,
    goal: usize,
) -> Result<usize, String> {
    let id = extent.chunk.chunk;
    let name = format!("chunks/{:02x}/chunk-{}", id.0 & 0xff, ChunkUuid::new(cluster, id));
    let wanted = written.part(extent.file_offset, extent.length);
    let mut holders = Vec::new();
    for (address, volume) in volumes {
        let Ok(bytes) = std::fs::read(volume.join(&name)) else { continue };
        let (start, end) = (extent.chunk_offset as usize, (extent.chunk_offset + extent.length) as usize);
        if bytes.len() as u64 != extent.chunk.length || bytes.get(start..end) != Some(&wanted[..]) {
            return Err(format!("the replica in {} is not what was written", volume.display()));
        }
        holders.push(address.as_str());
    }
    let mut named: Vec<&str> = extent.replicas.iter().map(|replica| &*replica.address.0).collect();
    named.sort_unstable();
    holders.sort_unstable();
    if holders != named || holders.len() != goal {
        return Err(format!("the master names {named:?}, disks of {holders:?} have it, the goal is {goal}"));
    }
    Ok(holders.len())
}

/// Deletes everything that a user has.
pub(super) async fn delete_home(client: &Cluster, user: &mut User, violations: &Violations) {
    let operation = Operation::Delete { path: home(user.number), recursive: true };
    let outcome = perform(client, &operation).await;
    if let Outcome::Failed(error) | Outcome::Unknown(error) = &outcome {
        violations.add("progress", format!("{operation:?} in peace: {error}"));
    }
    if let Err(text) = user.model.learn(&operation, &outcome) {
        violations.add("namespace", text);
    }
}

/// Deletes the parts of files that users were still putting together when they were killed.
pub(super) async fn delete_parts(client: &Cluster, violations: &Violations) {
    let operation = Operation::Delete { path: PARTS.to_owned(), recursive: true };
    if let Outcome::Failed(error) | Outcome::Unknown(error) = perform(client, &operation).await {
        violations.add("progress", format!("{operation:?} in peace: {error}"));
    }
}

/// Once everything is deleted and `undelete` is over, no disk holds a chunk any more. The chunkservers `keepers`, whose
/// journals rotted, keep for an operator what no journal describes.
pub(super) async fn empty(
    cluster: &Processes,
    undelete: Duration,
    keepers: &BTreeSet<usize>,
    violations: &Violations,
) {
    let client = cluster.operator();
    let volumes = cluster.volumes();
    tokio::time::sleep(undelete).await;
    if let Err(text) = until(Instant::now(), || nothing_left(&client, &volumes, keepers)).await {
        violations.add("leaks", text);
    }
}

async fn nothing_left(
    client: &Cluster,
    volumes: &[(String, PathBuf)],
    keepers: &BTreeSet<usize>,
) -> Result<(), String> {
    let status = health::status(client).await?;
    let left = [("files", status.files), ("entries of the trash", status.trash), ("chunks", status.chunks)];
    if let Some((what, count)) = left.iter().find(|(_, count)| *count > 0) {
        return Err(format!("the catalog keeps {count} {what}"));
    }
    for (server, (_, volume)) in volumes.iter().enumerate() {
        for place in ["chunks", "staging", "quarantine"] {
            let mut files = files_below(&volume.join(place));
            files.retain(|file| !(keepers.contains(&server) && file.extension() == Some("keep".as_ref())));
            if let Some(file) = files.first() {
                return Err(format!("{} is left over", file.display()));
            }
        }
    }
    Ok(())
}
