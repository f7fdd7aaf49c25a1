//! Reports the tails that cannot be sealed safely, and seals one at its longest surviving replica when an
//! operator accepts that (chunk protocol, rule 22).

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::backup::may_have_moved;
use super::ballot::{ABSENT, Ballot};
use super::{SealEnv, Seals};
use crate::cluster::Cluster;
use crate::context::Context;
use cairn_core_catalog::Owner;
use cairn_core_types::config::ms;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::ChunkId;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{Identity, LogRecovery, Member, StuckTail, TailReplica};
use cairn_core_types::reached;
use cairn_core_types::time::Span;

/// The maximum number of stuck tails in one status.
const MAX_LISTED: usize = 100;
/// A request after this much silence starts a new examination, which verifies damaged replicas again.
const EXAMINATION_TTL: Span = Span::from_ms(5_000);

/// See [`cairn_core_types::message::MasterRequest::RecoverLog`].
pub(crate) struct RecoverLogArgs<'a> {
    pub(crate) path: &'a str,
    pub(crate) chunk: Option<ChunkId>,
    pub(crate) accepted_length: Option<u64>,
}

impl Seals {
    /// Lists the tails that stay open until chunkservers return or an operator recovers them.
    pub(crate) fn stuck_tails(&self, cx: &Context, cluster: &Cluster, identity: &Identity) -> Vec<StuckTail> {
        let describe = |chunk| {
            if self.is_stuck(cx, cluster, chunk).is_none() || self.awaits_restored_data(cx, cluster, chunk) {
                return None;
            }
            let entry = cx.catalog.chunk(chunk)?;
            let Owner::File(file) = entry.owner else { return None };
            let name = (!entry.is_partially_referenced && !cx.catalog.is_discarded(file))
                .then(|| cx.catalog.visible_name_of(identity, file));
            Some(StuckTail { chunk, path: name.filter(|name| *name != file.to_string()) })
        };
        self.chunks().filter_map(describe).take(MAX_LISTED).collect()
    }

    /// Whether the chunk's data may be on a server that a restored backup does not associate with it.
    fn awaits_restored_data(&self, cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
        !cluster.is_restore_finished
            && self
                .tasks
                .get(&chunk)
                .is_some_and(|task| task.votes[..task.granted_count].contains(&Some(ABSENT)))
            && may_have_moved(cx, cluster, chunk)
    }

    pub(crate) fn recover_log(
        &mut self,
        env: &mut SealEnv<'_>,
        identity: &Identity,
        args: RecoverLogArgs<'_>,
    ) -> Result<LogRecovery, MasterError> {
        let cx = env.cx;
        let denied = |_| MasterError::denied("recovering a log", Denial::Root);
        cx.catalog.require_root(identity).map_err(denied)?;
        let Some(chunk) = find_tail(cx, identity, args.path, args.chunk)? else {
            return Ok(LogRecovery::default());
        };
        self.start_seal(env, chunk);
        if self.awaits_restored_data(cx, env.cluster, chunk) {
            let reason = format!("{chunk} waits after a restore; run `cairn admin finish-restore` first");
            return Err(MasterError::InvalidArgument(reason));
        }
        // There is no task if the chunk is sealed already.
        if let Some(task) = self.tasks.get_mut(&chunk) {
            let previous = task.examined_by_operator_at.replace(cx.now);
            if previous.is_none_or(|previous| cx.now >= previous + EXAMINATION_TTL) {
                task.next_restore.clear();
            }
            self.advance(env, chunk);
        }
        let recovery = self.examine(cx, env.cluster, chunk);
        if let Some(length) = args.accepted_length
            && recovery.longest == Some(length)
            && let Some(task) = self.tasks.get_mut(&chunk)
        {
            reached!("seal.recovered");
            task.operator_accepted_length = Some(length);
            let user = &identity.user;
            let path = cx.catalog.chunk_path(chunk).unwrap_or_default();
            let text = format!(
                "{user:?} accepted {length} bytes as the length of {chunk} ({path:?}); any later records are lost"
            );
            env.out.note(Level::Warn, text);
            self.advance(env, chunk);
        }
        Ok(recovery)
    }

    fn examine(&self, cx: &Context, cluster: &Cluster, chunk: ChunkId) -> LogRecovery {
        let Some(task) = self.tasks.get(&chunk) else {
            // A chunk that is sealed empty leaves the catalog.
            let sealed = Some(cx.catalog.sealed(chunk).map_or(0, |sealed| sealed.length));
            return LogRecovery { chunk: Some(chunk), sealed, ..LogRecovery::default() };
        };
        let describe = |(slot, &Member { server, .. }): (usize, &Member)| {
            let length = match task.votes[slot] {
                Some(Ballot::Prefix { length, .. }) if !cluster.servers.is_dead(server) => Some(length),
                _ => None,
            };
            let address = cx.catalog.place(server).map(|place| place.address.clone());
            let connected = cluster.servers.peer(server).is_some();
            (task.slot_of(server) == Some(slot)).then_some(TailReplica { server, address, connected, length })
        };
        let replicas: Vec<TailReplica> = task.grant.members.iter().enumerate().filter_map(describe).collect();
        let is_final = self.is_stuck(cx, cluster, chunk).is_some()
            && task.restoring.iter().all(|server| cluster.servers.is_dead(*server))
            // To a new leader, a server looks dead until it registers, and may still hold a lease.
            && !cx.has_led_for_less_than(ms(cx.config.dead_after_ms))
            // An edit of a live pack could name bytes that the seal cuts off.
            && (cx.catalog.pack_of_tail(chunk).is_none() || cx.catalog.is_tail_of_ended_pack(chunk));
        let longest =
            is_final.then(|| replicas.iter().filter_map(|replica| replica.length).max().unwrap_or(0));
        LogRecovery { chunk: Some(chunk), replicas, longest, sealed: None }
    }
}

/// Returns the chunk that a request names, or else the open tail of the file at `path`.
fn find_tail(
    cx: &Context,
    identity: &Identity,
    path: &str,
    chunk: Option<ChunkId>,
) -> Result<Option<ChunkId>, MasterError> {
    let Some(chunk) = chunk else {
        let status = cx.catalog.stat(identity, path)?;
        if status.directory {
            return Err(MasterError::IsADirectory(path.into()));
        }
        return Ok(cx.catalog.tail(status.id).map(|(chunk, ..)| chunk));
    };
    let is_upload = cx.catalog.chunk(chunk).is_some_and(|entry| matches!(entry.owner, Owner::Upload(_)));
    if is_upload || chunk >= cx.catalog.next_chunk() {
        return Err(MasterError::InvalidArgument(format!(
            "{chunk} is not a chunk of an append log or a pack"
        )));
    }
    Ok(Some(chunk))
}
