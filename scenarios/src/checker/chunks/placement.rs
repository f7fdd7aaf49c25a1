//! Checks replica placement (invariant 28). A new chunk goes to distinct servers, at least as many as its
//! quorum, with the requested quorum and, in the absence of faults, to as many racks as possible. A copy goes
//! to a server without a replica, in one of the least crowded racks. A surplus replica is not dropped if it
//! is alone in its rack while another rack has several.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cairn_core::id::{ChunkId, ServerId, VolumeId};
use cairn_core::master::{CopyPlaces, Master};
use cairn_core::message::{FromServer, Grant, MasterReply, MasterRequest, Medium, Message, ToServer};

use super::classes;
use super::registered::Registrations;
use crate::cluster::masters::is_master;
use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, Exemption, lock};
use crate::violation::Violations;

pub(super) const NAME: &str = "placement";

/// Checks every grant and copy order. Drops are checked in `counted_only_if_reported`, which knows the
/// servers' reports.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    watch_orders(cluster, violations.clone());
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let mut avoiding_clients = BTreeSet::new();
    let mut tail_avoids_servers = false;
    // A server registers before it has formatted its disks, and cannot take a chunk until then.
    let mut formatting_servers: BTreeSet<String> = cluster.server_names().into_iter().collect();
    cluster.world.observe_messages(move |_, from, to, message| match message {
        Message::FromServer(FromServer::Heartbeat { volumes, .. })
            if volumes.iter().any(|volume| volume.writable && volume.medium != Some(Medium::Ram)) =>
        {
            formatting_servers.remove(from);
        }
        Message::MasterRequest { body: MasterRequest::OpenChunk { avoid, .. }, .. }
            if !avoid.is_empty() || !formatting_servers.is_empty() =>
        {
            avoiding_clients.insert(from.to_owned());
        }
        // A tail is shared by all appenders, so a server that one of them avoids is avoided for all.
        Message::MasterRequest { body: MasterRequest::OpenTail { avoid, .. }, .. } => {
            tail_avoids_servers |= !avoid.is_empty() || !formatting_servers.is_empty();
        }
        Message::MasterReply {
            result: Ok(reply @ (MasterReply::Grant(grant) | MasterReply::Tail { grant, .. })),
            ..
        } => {
            let avoids_servers = avoiding_clients.contains(to)
                || (tail_avoids_servers && matches!(reply, MasterReply::Tail { .. }));
            if let Err(text) = check(&cluster_handle, grant, avoids_servers) {
                violations.add(NAME, format!("{} is granted to {:?}: {text}", grant.chunk, grant.addresses));
            }
        }
        _ => {}
    });
}

fn watch_orders(cluster: &Cluster, violations: Violations) {
    let registrations: Arc<Mutex<PerNode<Registrations>>> = Arc::default();
    let registrations_handle = registrations.clone();
    cluster.world.observe_arrivals(move |to, process, peer, message| {
        if is_master(to) {
            let mut masters = lock(&registrations_handle);
            let registrations = masters.of(to);
            registrations.reset_if_new_process(process);
            registrations.on_arrival(peer, message);
        }
    });
    let cluster_handle = cluster.clone();
    cluster.world.observe_sends(move |_, from, _, to, message| {
        if !is_master(from) {
            return;
        }
        let mut masters = lock(&registrations);
        let registrations = masters.of(from);
        registrations.on_send(to, message);
        let Some(target) = registrations.server_at(to) else { return };
        let Message::ToServer(ToServer::Copy { sealed, .. }) = message else { return };
        if let Some(Some(text)) =
            cluster_handle.inspect_master(from, |master: &Master| premature_move(master, sealed.chunk))
        {
            violations.add(classes::NAME, format!("{} is to move to {target}: {text}", sealed.chunk));
        }
        // The placement of a shard depends on the other shards of its stripe.
        let is_shard = |master: &Master| {
            let catalog = master.catalog();
            catalog.chunk(sealed.chunk).is_some_and(|chunk| chunk.group.is_some())
                || catalog.pending_stripes().values().any(|group| group.data.contains(&sealed.chunk))
        };
        let find_violation = |master: &Master| {
            if is_shard(master) { None } else { rack_violation(&master.copy_places(sealed.chunk), target) }
        };
        if let Some(Some(text)) = cluster_handle.inspect_master(from, find_violation) {
            violations.add(NAME, format!("a copy of {} is to go to {target}: {text}", sealed.chunk));
        }
    });
}

/// If this copy moves a replica, finds an under-replicated chunk that should have been copied first.
fn premature_move(master: &Master, chunk: ChunkId) -> Option<String> {
    master.copy_places(chunk).leaves?;
    let is_under_replicated = |id: ChunkId, target: u8| {
        let good = master.good_replicas(id);
        (1..target).contains(&good) && !master.copy_places(id).free.is_empty()
    };
    let mut sealed = master.catalog().chunks_after(None).filter(|(_, other)| other.open().is_none());
    let (other, _) = sealed.find(|(id, other)| *id != chunk && is_under_replicated(*id, other.replicas()))?;
    Some(format!("{other} is under-replicated and could be copied first"))
}

/// Returns the placement violation of a copy that was just ordered, if any.
fn rack_violation(copy_places: &CopyPlaces<'_>, target: ServerId) -> Option<String> {
    let replicas_in = |rack: &str| {
        copy_places.taken.iter().filter(|(id, replica_rack)| *id != target && *replica_rack == rack).count()
    };
    let (_, target_rack) = copy_places.taken.iter().find(|(id, _)| *id == target)?;
    if let Some(leaving_server) = copy_places.leaves {
        let racks = |without: ServerId| {
            let racks = copy_places.taken.iter().filter(|(id, _)| *id != without).map(|(_, rack)| *rack);
            racks.collect::<BTreeSet<&str>>().len()
        };
        let before = racks(target);
        let after = racks(leaving_server);
        return (after < before && leaving_server != target)
            .then(|| format!("it would then be in {after} racks instead of {before}"));
    }
    let better = copy_places.free.iter().find(|(_, rack)| replicas_in(rack) < replicas_in(target_rack));
    better.map(|(id, rack)| {
        format!(
            "there are {} replicas in {target_rack}, {} in {rack}, where {id} is free",
            replicas_in(target_rack),
            replicas_in(rack)
        )
    })
}

/// Returns the placement violation of a just-ordered drop of a good replica, if any.
pub(super) fn empties_rack(
    master: &Master,
    chunk: ChunkId,
    target: ServerId,
    volume: VolumeId,
) -> Option<String> {
    if !master.is_durable_on(chunk, volume) {
        // A replica in memory does not count for a durable chunk, so its rack has none already.
        return None;
    }
    let target_rack = master.rack_of(target)?;
    let good = master.good_places(chunk);
    if good.len() < usize::from(master.good_replicas(chunk)) {
        // Another replica has just been ordered to be dropped, but still counted when this order was decided.
        return None;
    }
    let other_replicas_in =
        |rack: &str| good.iter().filter(|(id, replica_rack)| *id != target && *replica_rack == rack).count();
    let (_, crowded_rack) = good.iter().find(|(id, rack)| *id != target && other_replicas_in(rack) > 1)?;
    (other_replicas_in(target_rack) == 0).then(|| {
        format!("it is alone in {target_rack}, {} are in {crowded_rack}", other_replicas_in(crowded_rack))
    })
}

/// Checks a grant. `avoids_servers` means that the client has asked to avoid some servers, or that some were
/// not ready.
fn check(cluster: &Cluster, grant: &Grant, avoids_servers: bool) -> Result<(), String> {
    let members = grant.members.len();
    let servers: BTreeSet<_> = grant.members.iter().map(|member| member.server).collect();
    if servers.len() < members {
        return Err("one server holds two replicas".into());
    }
    let requested_options = cluster.master(|master| {
        let mut uploads = master.catalog().uploads();
        uploads.find(|(_, upload)| upload.chunks.contains(&grant.chunk)).map(|(_, upload)| upload.options)
    });
    if let Some(Some(options)) = requested_options
        && (grant.quorum, grant.replication) != (options.quorum, options.replication)
    {
        return Err(format!("with w={}/{}, which was not requested", grant.quorum, grant.replication));
    }
    if members < usize::from(grant.quorum) {
        return Err("they are fewer than its quorum".into());
    }
    let racks = cluster.shape.racks();
    let used: BTreeSet<&str> =
        grant.addresses.iter().filter_map(|address| cluster.rack_of(&address.0)).collect();
    // The master correctly skips servers that are unreachable, slow or full.
    if used.len() < racks.len().min(members)
        && !cluster.exempts(Exemption::AvoidedServer, avoids_servers)
        && !cluster.exempts(Exemption::AnyFault, cluster.any_fault_injected())
    {
        return Err(format!("they are in {} of {} racks", used.len(), racks.len()));
    }
    Ok(())
}
