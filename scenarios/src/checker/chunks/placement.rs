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
use super::registered::Registered;
use crate::cluster::{Cluster, lock};
use crate::masters::is_master;
use crate::per_node::PerNode;
use crate::violation::Violations;

pub(super) const NAME: &str = "placement";

/// Checks every grant and copy order. Drops are checked in `beliefs`, which knows the servers' reports.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    watch_orders(cluster, violations.clone());
    let seen = cluster.clone();
    let violations = violations.clone();
    let (mut wary, mut shuns) = (BTreeSet::new(), false);
    // A server registers before it has formatted its disks, and cannot take a chunk until then.
    let mut formatting: BTreeSet<String> = cluster.server_names().into_iter().collect();
    cluster.world.observe_messages(move |_, from, to, message| match message {
        Message::FromServer(FromServer::Heartbeat { volumes, .. })
            if volumes.iter().any(|volume| volume.writable && volume.medium != Some(Medium::Ram)) =>
        {
            formatting.remove(from);
        }
        Message::MasterRequest { body: MasterRequest::OpenChunk { avoid, .. }, .. }
            if !avoid.is_empty() || !formatting.is_empty() =>
        {
            wary.insert(from.to_owned());
        }
        // A tail is shared by all appenders, so a server that one of them avoids is avoided for all.
        Message::MasterRequest { body: MasterRequest::OpenTail { avoid, .. }, .. } => {
            shuns |= !avoid.is_empty() || !formatting.is_empty();
        }
        Message::MasterReply {
            result: Ok(reply @ (MasterReply::Grant(grant) | MasterReply::Tail { grant, .. })),
            ..
        } => {
            let is_wary = wary.contains(to) || (shuns && matches!(reply, MasterReply::Tail { .. }));
            if let Err(text) = check(&seen, grant, is_wary) {
                violations.add(NAME, format!("{} is granted to {:?}: {text}", grant.chunk, grant.addresses));
            }
        }
        _ => {}
    });
}

fn watch_orders(cluster: &Cluster, violations: Violations) {
    let registered: Arc<Mutex<PerNode<Registered>>> = Arc::default();
    let heard = registered.clone();
    cluster.world.observe_arrivals(move |to, process, peer, message| {
        if is_master(to) {
            let mut masters = lock(&heard);
            let registered = masters.of(to);
            registered.begins(process);
            registered.hear(peer, message);
        }
    });
    let seen = cluster.clone();
    cluster.world.observe_sends(move |_, from, _, to, message| {
        if !is_master(from) {
            return;
        }
        let mut masters = lock(&registered);
        let registered = masters.of(from);
        registered.tell(to, message);
        let Some(target) = registered.at(to) else { return };
        let Message::ToServer(ToServer::Copy { sealed, .. }) = message else { return };
        if let Some(Some(text)) =
            seen.inspect_master(from, |master: &Master| premature_move(master, sealed.chunk))
        {
            violations.add(classes::NAME, format!("{} is to move to {target}: {text}", sealed.chunk));
        }
        // The placement of a shard depends on the other shards of its stripe.
        let is_member = |master: &Master| {
            let catalog = master.catalog();
            catalog.chunk(sealed.chunk).is_some_and(|chunk| chunk.group.is_some())
                || catalog.pending_stripes().values().any(|group| group.data.contains(&sealed.chunk))
        };
        let places = |master: &Master| {
            if is_member(master) { None } else { crowded(&master.copy_places(sealed.chunk), target) }
        };
        if let Some(Some(text)) = seen.inspect_master(from, places) {
            violations.add(NAME, format!("a copy of {} is to go to {target}: {text}", sealed.chunk));
        }
    });
}

/// If this copy moves a replica, finds an under-replicated chunk that should have been copied first.
fn premature_move(master: &Master, chunk: ChunkId) -> Option<String> {
    master.copy_places(chunk).leaves?;
    let lacks = |id: ChunkId, goal: u8| {
        let good = master.good_replicas(id);
        (1..goal).contains(&good) && !master.copy_places(id).free.is_empty()
    };
    let mut sealed = master.catalog().chunks_after(None).filter(|(_, other)| other.open().is_none());
    let (other, _) = sealed.find(|(id, other)| *id != chunk && lacks(*id, other.replicas()))?;
    Some(format!("{other} is under-replicated and could be copied first"))
}

/// Returns the placement violation of a copy that was just ordered, if any.
fn crowded(places: &CopyPlaces<'_>, target: ServerId) -> Option<String> {
    let crowd = |rack: &str| places.taken.iter().filter(|(id, r)| *id != target && *r == rack).count();
    let (_, own) = places.taken.iter().find(|(id, _)| *id == target)?;
    if let Some(leaves) = places.leaves {
        let racks = |without: ServerId| {
            let racks = places.taken.iter().filter(|(id, _)| *id != without).map(|(_, rack)| *rack);
            racks.collect::<BTreeSet<&str>>().len()
        };
        let (before, after) = (racks(target), racks(leaves));
        return (after < before && leaves != target)
            .then(|| format!("it would then be in {after} racks instead of {before}"));
    }
    let better = places.free.iter().find(|(_, rack)| crowd(rack) < crowd(own));
    better.map(|(id, rack)| {
        format!("there are {} replicas in {own}, {} in {rack}, where {id} is free", crowd(own), crowd(rack))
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
    let own = master.rack_of(target)?;
    let good = master.good_places(chunk);
    if good.len() < usize::from(master.good_replicas(chunk)) {
        // Another replica has just been ordered to be dropped, but still counted when this order was decided.
        return None;
    }
    let others = |rack: &str| good.iter().filter(|(id, r)| *id != target && *r == rack).count();
    let (_, crowded) = good.iter().find(|(id, rack)| *id != target && others(rack) > 1)?;
    (others(own) == 0).then(|| format!("it is alone in {own}, {} are in {crowded}", others(crowded)))
}

/// Checks a grant. `wary` means that the client has asked to avoid some servers, or that some were not ready.
fn check(cluster: &Cluster, grant: &Grant, wary: bool) -> Result<(), String> {
    let members = grant.members.len();
    let servers: BTreeSet<_> = grant.members.iter().map(|member| member.server).collect();
    if servers.len() < members {
        return Err("one server holds two replicas".into());
    }
    let asked = cluster.master(|master| {
        let mut uploads = master.catalog().uploads();
        uploads.find(|(_, upload)| upload.chunks.contains(&grant.chunk)).map(|(_, upload)| upload.options)
    });
    if let Some(Some(options)) = asked
        && (grant.quorum, grant.replication) != (options.quorum, options.replication)
    {
        return Err(format!("with w={}/{}, which was not requested", grant.quorum, grant.replication));
    }
    if members < usize::from(grant.quorum) {
        return Err("they are fewer than its quorum".into());
    }
    // The master correctly skips servers that are unreachable, slow or full.
    if wary || cluster.exempts("any fault", cluster.any_fault_injected()) {
        return Ok(());
    }
    let racks = cluster.shape.racks();
    let used: BTreeSet<&str> =
        grant.addresses.iter().filter_map(|address| cluster.rack_of(&address.0)).collect();
    if used.len() < racks.len().min(members) {
        return Err(format!("they are in {} of {} racks", used.len(), racks.len()));
    }
    Ok(())
}
