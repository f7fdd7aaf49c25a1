//! Opens the next chunk of an upload or the tail of a file: chooses the servers and logs the grant (chunk
//! protocol, rule 1).

use alloc::vec::Vec;

use crate::cluster::space_demand::Shortage;
use crate::cluster::{Cluster, placement};
use crate::context::outbox::{ComponentEvent, Outbox};
use crate::context::{Context, RECONNECT_TIMEOUT};
use crate::locations::small_sort::sort_few;
use crate::seal::Seals;
use crate::snapshots::SnapshotJobs;
use cairn_core_catalog::Upload;
use cairn_core_catalog::command::Change;
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ClientId, ExclusiveWriter, FileId, Peer, RequestId, ServerId, UploadId};
use cairn_core_types::message::{
    Grant, Identity, MasterReply, MasterRequest, Member, StorageClass, StorageOptions,
};
use cairn_core_types::reached;

enum Planned {
    Answer(MasterReply),
    Log(Change),
}

#[expect(clippy::too_many_arguments, reason = "the request's fields")]
pub(super) fn on_open_chunk(
    cx: &Context,
    cluster: &mut Cluster,
    from: Peer,
    asked: (ClientId, RequestId),
    identity: &Identity,
    upload: UploadId,
    ordinal: u32,
    avoid: &[ServerId],
    out: &mut Outbox,
) {
    let change = match plan_grant(cx, cluster, identity, upload, ordinal, avoid) {
        Ok(Planned::Answer(reply)) => return out.reply(from, asked.1, Ok(reply)),
        Ok(Planned::Log(change)) => change,
        Err(error) => return out.reply(from, asked.1, Err(error)),
    };
    if let Err(error) = cx.catalog.check(&change) {
        return out.reply(from, asked.1, Err(error));
    }
    // A retry for the same ordinal returns the same chunk (rule 17), so the outcome need not be remembered.
    out.push(ComponentEvent::ProposeGrant(from, asked, change));
}

fn plan_grant(
    cx: &Context,
    cluster: &mut Cluster,
    identity: &Identity,
    upload: UploadId,
    ordinal: u32,
    avoid: &[ServerId],
) -> Result<Planned, MasterError> {
    let entry = cx.catalog.writable_upload(identity, upload)?;
    if let Some(chunk) = entry.chunks.get(ordinal as usize).copied() {
        if let Some(sealed) = cx.catalog.sealed(chunk) {
            return Ok(Planned::Answer(MasterReply::Sealed(sealed)));
        }
        if cx.catalog.grant(chunk).is_some() {
            reached!("grants.repeated");
            return Ok(Planned::Answer(MasterReply::Grant(known_grant(cx, cluster, chunk)?)));
        }
    }
    if ordinal as usize > entry.chunks.len() {
        return Err(MasterError::InvalidArgument(alloc::format!(
            "chunk {ordinal} of {upload} can't be opened before chunk {}",
            entry.chunks.len()
        )));
    }
    cx.catalog.check_upload_quota(entry)?;
    let Upload { options, path, .. } = entry;
    let (class, options) = cx.catalog.granted_at(path, *options);
    let members = choose_replica_servers(cx, cluster, options, class, avoid, false)?;
    Ok(Planned::Log(Change::GrantChunk {
        upload,
        ordinal,
        members,
        replication: options.replication,
        quorum: options.quorum,
        durability: options.durability,
        capacity: options.chunk_bytes,
    }))
}

/// Returns the grant of a file's tail, opening a new tail if there is none.
#[expect(clippy::too_many_arguments, reason = "the request's fields")]
pub(super) fn on_open_tail(
    cx: &Context,
    cluster: &mut Cluster,
    seals: &Seals,
    snapshots: &SnapshotJobs,
    from: Peer,
    asked: (ClientId, RequestId),
    identity: &Identity,
    file: FileId,
    term: ExclusiveWriter,
    avoid: Vec<ServerId>,
    out: &mut Outbox,
) {
    let options = match cx.catalog.appendable(identity, file, term) {
        Ok(options) => options,
        Err(error) => return out.reply(from, asked.1, Err(error)),
    };
    if let Some((chunk, _, offset)) = cx.catalog.tail(file) {
        let open = cx.catalog.open_chunk(chunk);
        let is_owned_by_another = term != ExclusiveWriter::NONE && open.is_some_and(|open| open.term != term);
        // Joining an open tail logs nothing, so only a new grant can clear set-ID bits.
        let clears_set_id = cx.catalog.mode_after_append(identity, file).is_some();
        if seals.is_sealing(chunk) || is_owned_by_another || clears_set_id {
            // This tail accepts no more data. The next one can be opened once its length is known.
            reached!("grants.tail_after_seal");
            let body = MasterRequest::OpenTail { file, term, avoid };
            return out.after_seal((from, asked, identity.clone(), body), chunk);
        }
        let reply = known_grant(cx, cluster, chunk).map(|grant| MasterReply::Tail { grant, offset });
        return out.reply(from, asked.1, reply);
    }
    if snapshots.is_closing(cx, file) {
        let why = "a snapshot of a directory that contains this file is in progress";
        return out.reply(from, asked.1, Err(MasterError::Busy(why.into())));
    }
    let (class, options) = cx.catalog.granted_to(file, options);
    let is_compactor = cluster.is_compactor(cx, asked.0);
    let change =
        choose_replica_servers(cx, cluster, options, class, &avoid, is_compactor).and_then(|members| {
            let change = Change::GrantTail { identity: identity.clone(), file, term, members };
            cx.catalog.check(&change).map(|()| change)
        });
    match change {
        Ok(change) => {
            out.push(ComponentEvent::ProposeGrant(from, asked, change));
        }
        Err(error) => out.reply(from, asked.1, Err(error)),
    }
}

/// Returns the grant of an open chunk. Fails while a new leader is still waiting for one of its servers to
/// register.
fn known_grant(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> Result<Grant, MasterError> {
    let grant = cx.catalog.grant(chunk).ok_or(MasterError::ChunkNotOpen(chunk))?;
    let unknown = |m: &Member| cluster.servers.by_id(m.server).is_none();
    if cx.is_new(RECONNECT_TIMEOUT) && grant.members.iter().any(unknown) {
        // Without that server's address, the writer could only abandon the chunk.
        reached!("grants.members_unknown_yet");
        return Err(cx.awaiting_reports());
    }
    Ok(grant)
}

/// Chooses the servers for a new chunk, primary first. Only a compactor may use a volume's reserve.
fn choose_replica_servers(
    cx: &Context,
    cluster: &mut Cluster,
    options: StorageOptions,
    class: StorageClass,
    avoid: &[ServerId],
    is_compactor: bool,
) -> Result<Vec<Member>, MasterError> {
    cluster.servers.record_quorum_demand(cx.now, options.quorum);
    let (reserve, shortage) = match is_compactor {
        true => (0, Shortage::CompactorBlocked),
        false => (cx.config.min_free_bytes, Shortage::WriterBlocked),
    };
    let floor = reserve.saturating_add(options.chunk_bytes);
    let mut candidates = cluster.candidates_with(floor, class, avoid, |_| true);
    // Reservations spread chunks over servers, but must not cause a rejection: most chunks use less than was
    // reserved.
    if candidates.len() < usize::from(options.replication) && cluster.servers.release_reserved(floor) {
        candidates = cluster.candidates_with(floor, class, avoid, |_| true);
    }
    // Do not create an under-replicated chunk just because some chunkservers are still contacting the
    // previous leader. If not even a quorum is available, wait until the absent servers count as dead.
    let timeout = match candidates.len() < usize::from(options.quorum) {
        true => ms(cx.config.dead_after_ms),
        false => RECONNECT_TIMEOUT,
    };
    let may_come = cx.catalog.voters() > 1 && cluster.absent(cx).next().is_some();
    if candidates.len() < usize::from(options.replication) && may_come && cx.is_new(timeout) {
        return Err(cx.awaiting_reports());
    }
    let mut chosen = placement::choose(&candidates, usize::from(options.replication), &[], &mut cluster.rng);
    if chosen.len() < usize::from(options.quorum) {
        reached!("grants.not_enough_servers");
        cluster.record_space_demand(cx, options.chunk_bytes, options.quorum, shortage);
        cluster.record_space_demand(cx, options.chunk_bytes, options.replication, Shortage::FewerReplicas);
        return Err(MasterError::NotEnoughServers { needed: options.quorum, live: chosen.len() as u8 });
    }
    // The first replicas normally form the quorum, and an unreachable one cuts off all that follow it in the
    // pipeline. So put suspect and slow servers last.
    sort_few(&mut chosen, |candidate| (candidate.avoid, candidate.slow));
    if chosen.len() < usize::from(options.replication) {
        reached!("grants.fewer_than_wanted");
        cluster.record_space_demand(cx, options.chunk_bytes, options.replication, Shortage::FewerReplicas);
    }
    let members: Vec<Member> = chosen.iter().filter_map(|c| cluster.member(c)).collect();
    for candidate in &chosen {
        cluster.servers.reserve(candidate.server, candidate.volume, options.chunk_bytes);
    }
    Ok(members)
}
