//! Checks that the status shown to operators matches the disks and the listings (invariant 7). This covers
//! what only the simulator can see; `workload::checker::health` works on any cluster.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::master::catalog::Catalog;
use cairn_core::message::{ClusterStatus, MasterReply, MasterRequest, MasterStatus};
use cairn_core::time::UnixMs;
use runtime_sim::ClientHandle;

use super::leaks;
use crate::cluster::Cluster;
use crate::workload::checker::health;
use crate::workload::perform::{PAGE, list, master};

/// Compares each server's reported status with its disks.
pub fn check_servers(cluster: &Cluster, status: &ClusterStatus) -> Result<(), String> {
    for name in cluster.server_names() {
        let Some(reported) = status.servers.iter().find(|s| *s.address.0 == *name) else {
            return Err(format!("{name} is not shown"));
        };
        let on_disk = cluster.chunks_on(&name).len() as u64;
        if reported.replicas != on_disk {
            return Err(format!(
                "{name} is shown with {} replicas, its disks hold {on_disk}",
                reported.replicas
            ));
        }
        if reported.volumes.len() != usize::from(cluster.volumes(&name)) {
            return Err(format!("{name} is shown with {} volumes", reported.volumes.len()));
        }
    }
    Ok(())
}

/// Compares the reported leader and live masters with the actual ones.
pub fn check_masters(cluster: &Cluster, status: &ClusterStatus) -> Result<(), String> {
    let reported = |predicate: fn(&MasterStatus) -> bool| {
        let selected = status.masters.iter().filter(|master| predicate(master));
        selected.map(|master| master.address.0.to_string()).collect::<BTreeSet<String>>()
    };
    let leads = reported(|master| master.leads);
    let live = reported(|master| master.live && master.votes && !master.full);
    let leader = cluster.leader();
    let actual = cluster.masters().into_iter().collect();
    if cluster.shape.masters == 1 || leads == BTreeSet::from([leader.clone()]) && live == actual {
        return Ok(());
    }
    Err(format!("{leader} is the leader, but the status shows {leads:?} as leader and {live:?} as live"))
}

/// Requests all reported problems. A healthy cluster has none.
pub async fn check_findings(cluster: &Cluster, client: &ClientHandle) -> Result<(), String> {
    let problems = health::findings(client).await;
    if !problems.is_empty() {
        return Err(format!("`cairn fsck` lists {problems}"));
    }
    match master(client, MasterRequest::ListStrays { after: None, limit: PAGE }).await {
        Ok(MasterReply::Strays { strays, .. })
            if strays.iter().all(|stray| leaks::is_stray(cluster, stray.chunk)) =>
        {
            Ok(())
        }
        other => Err(format!("the list of stray chunks is unexpected: {other:?}")),
    }
}

/// Compares the numbers of files and directories with what listings show.
pub async fn check_names(
    cluster: &Cluster,
    client: &ClientHandle,
    status: &ClusterStatus,
) -> Result<(), String> {
    let working_trees = cluster.catalog(working_trees).ok_or("the master is down")?;
    let mut files = 0;
    let mut directories = 0;
    let mut pending = vec![String::new()];
    while let Some(directory) = pending.pop() {
        if let Some(tree) = working_trees.get(&directory) {
            files += tree.files;
            directories += tree.directories;
            continue;
        }
        let path = if directory.is_empty() { "/" } else { &directory };
        for (name, is_directory, _) in
            list(client, path, PAGE).await.map_err(|error| format!("{path}: {error}"))?
        {
            if is_directory {
                directories += 1;
                pending.push(format!("{directory}/{name}"));
            } else {
                files += 1;
            }
        }
    }
    if (files, directories) == (status.files, status.directories) {
        return Ok(());
    }
    Err(format!(
        "{} files and {} directories are shown, listings show {files} and {directories}",
        status.files, status.directories
    ))
}

#[derive(Default)]
struct Entries {
    files: u64,
    directories: u64,
}

/// Counts the entries of each standby that has an open cycle. The status includes them, but no listing does.
fn working_trees(catalog: &Catalog) -> BTreeMap<String, Entries> {
    let count = |top| {
        let mut entries = Entries::default();
        let mut pending = catalog.children(top);
        while let Some(entry) = pending.pop() {
            if entry.directory {
                entries.directories += 1;
                pending.extend(catalog.children(entry.node));
            } else {
                entries.files += 1;
            }
        }
        entries
    };
    let open = catalog.list_standbys(UnixMs(0)).into_iter().filter(|standby| standby.cycle.is_some());
    open.map(|standby| (standby.path, count(standby.directory))).collect()
}
