//! Encodes a new stripe. After a crash at any arrow, the data has either all its replicas or a complete
//! stripe:
//!
//! ```text
//! log BeginGroup ─▶ all replicas confirm that they are synced ─▶ Derive each parity shard
//!  ─▶ Try: verify the parity by decoding a data shard
//!  ─▶ log SealGroup: the data's replication target becomes 1 ─▶ surplus replicas are dropped
//! ```
//!
//! Any failure aborts the stripe, and a later round starts a new one.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::placement::is_whole;
use super::select::{Choice, Round};
use super::{Counting, Part, Stripes, shards};
use crate::erasure::Code;
use crate::id::{ChunkId, ServerId, VolumeId};
use crate::machine::Level;
use crate::master::catalog::parity_of;
use crate::master::cluster::Cluster;
use crate::master::command::Change;
use crate::master::context::Context;
use crate::master::context::outbox::Outbox;
use crate::master::repair::Repair;
use crate::message::{SealedChunk, ToServer};
use crate::reached;
use crate::time::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Beginning,
    Confirming,
    Deriving,
    Trying,
    Sealing,
}

/// A stripe that is being encoded.
#[derive(Clone, Debug, Hash)]
pub(super) struct Making {
    /// The stripe's id, known once `BeginGroup` is applied.
    name: ChunkId,
    code: Code,
    /// The data shards, followed by the parity shards from [`Phase::Deriving`] on.
    parts: Vec<Part>,
    homes: Vec<(ServerId, Option<VolumeId>)>,
    phase: Phase,
    /// The responses that are due by `deadline`, by server and chunk.
    awaited: BTreeSet<(ServerId, ChunkId)>,
    deadline: Time,
}

impl Making {
    fn data(&self) -> &[Part] {
        &self.parts[..self.code.data.into()]
    }

    /// Returns the stripes that this one replaces.
    fn replaces(&self) -> impl Iterator<Item = ChunkId> {
        self.data().iter().filter_map(|part| part.goal.group)
    }
}

/// The state of erasure coding. Stripes that are being encoded are keyed by their first data chunk.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Coder {
    pub(super) making: BTreeMap<ChunkId, Making>,
    /// Stripes for which an `EndGroup` or `DissolveGroup` record is proposed but not yet applied.
    pub(super) ending: BTreeSet<ChunkId>,
    /// Chunks of dissolved stripes that have their replicas, and have not been offered to a new stripe yet.
    pub(super) to_encode: BTreeSet<ChunkId>,
    pub(super) round: Round,
    /// The number of lost shards that were reconstructed.
    pub(super) derived: u64,
    /// The number of failed encodings, parity verifications and reconstructions.
    pub(super) errors: u64,
}

impl Coder {
    pub(super) fn table_sizes(&self) -> [(&'static str, usize); 1] {
        [("stripes being encoded or ended", self.making.len() + self.ending.len() + self.to_encode.len())]
    }

    pub(super) fn under_way(&self) -> usize {
        self.making.len()
    }

    /// Returns whether a chunk belongs to a stripe that is being encoded. Its replicas must not be moved or
    /// dropped meanwhile.
    pub(super) fn has(&self, chunk: ChunkId) -> bool {
        self.making.values().any(|making| making.parts.iter().any(|part| part.id() == chunk))
    }

    /// Returns whether a record that ends or dissolves this stripe is proposed but not yet applied.
    pub(super) fn may_end(&self, name: ChunkId) -> bool {
        let replaces =
            |making: &Making| making.phase == Phase::Sealing && making.replaces().any(|old| old == name);
        self.ending.contains(&name) || self.making.values().any(replaces)
    }

    /// Returns whether a stripe that is being encoded replaces an existing one.
    pub(super) fn replaces_any(&self) -> bool {
        self.making.values().any(|making| making.replaces().next().is_some())
    }

    /// Notes that the record that ends or dissolves a stripe was applied.
    pub(super) fn on_ended(&mut self, name: ChunkId) {
        self.ending.remove(&name);
    }

    /// Notes that the record that seals a stripe was applied or rejected.
    pub(super) fn on_sealed(&mut self, name: ChunkId) {
        self.making.retain(|_, making| making.name != name);
        self.round.stir();
    }

    fn awaiting(&self, is: impl Fn(&Making) -> bool) -> Vec<ChunkId> {
        self.making
            .iter()
            .filter(|(_, making)| !making.awaited.is_empty() && is(making))
            .map(|(first, _)| *first)
            .collect()
    }
}

impl Stripes {
    pub(super) fn begin_group(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        Choice { code, data, homes }: Choice,
        out: &mut Outbox,
    ) {
        let longest = data.iter().map(|part| part.sealed.length).max().unwrap_or(0);
        for (member, (server, volume)) in homes.iter().enumerate() {
            // Each data shard is read once per parity shard, and once for parity verification.
            let pieces = if member < data.len() { code.parity + 1 } else { code.data };
            repair.pay(cx, *server, longest * u64::from(pieces));
            if let Some(volume) = volume.filter(|_| member >= data.len()) {
                cluster.servers.reserve(*server, volume, longest);
            }
        }
        let (ids, awaited): (Vec<ChunkId>, _) = (data.iter().map(Part::id).collect(), BTreeSet::new());
        let making = Making {
            name: ChunkId(0),
            code,
            parts: data,
            homes,
            phase: Phase::Beginning,
            awaited,
            deadline: cx.now,
        };
        self.coder.making.insert(ids[0], making);
        out.propose(Change::BeginGroup { data: ids, parity: code.parity });
    }

    /// Continues after [`Change::BeginGroup`] was applied or rejected.
    pub(in crate::master) fn on_group_begun(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        data: &[ChunkId],
        is_begun: bool,
        out: &mut Outbox,
    ) {
        let Some(first) = data.first().copied() else { return };
        let name = cx.catalog.begun_groups().keys().next_back().copied().filter(|_| is_begun);
        match (self.coder.making.get_mut(&first), name) {
            (Some(making), Some(name)) => making.name = name,
            _ => drop(self.coder.making.remove(&first)),
        }
        self.advance_making(cx, cluster, repair, first, out);
    }

    /// Handles a server's report that it has created a shard, or has failed to.
    pub(in crate::master) fn on_member_made(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        server: ServerId,
        made: SealedChunk,
        error: Option<&str>,
        out: &mut Outbox,
    ) {
        let awaits = |making: &Making| {
            making.phase == Phase::Deriving && making.awaited.contains(&(server, made.chunk))
        };
        for first in self.coder.awaiting(awaits) {
            let Some(making) = self.coder.making.get_mut(&first) else { continue };
            let mut parity = making.parts.iter_mut().skip(making.code.data.into());
            if let Some(part) = parity.find(|part| part.id() == made.chunk) {
                part.sealed.crc = made.crc;
            }
            self.on_awaited(cx, cluster, repair, first, (server, made.chunk), error, out);
        }
    }

    /// Handles [`crate::message::FromServer::Checked`].
    pub(in crate::master) fn on_checked(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        name: ChunkId,
        of: (ServerId, ChunkId),
        error: Option<&str>,
        out: &mut Outbox,
    ) {
        let awaits = |making: &Making| {
            making.name == name && making.phase != Phase::Deriving && making.awaited.contains(&of)
        };
        for first in self.coder.awaiting(awaits) {
            self.on_awaited(cx, cluster, repair, first, of, error, out);
        }
    }

    fn on_awaited(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        first: ChunkId,
        (server, chunk): (ServerId, ChunkId),
        error: Option<&str>,
        out: &mut Outbox,
    ) {
        if let Some(error) = error {
            return self.give_up_making(
                cx,
                first,
                &format!("{server} reported an error for {chunk}: {error}"),
                out,
            );
        }
        let Some(making) = self.coder.making.get_mut(&first) else { return };
        making.awaited.remove(&(server, chunk));
        if making.awaited.is_empty() {
            self.advance_making(cx, cluster, repair, first, out);
        }
    }

    /// Aborts the encodings that are waiting for a server that will not respond.
    pub(in crate::master) fn makings_lost_with(&mut self, cx: &Context, server: ServerId, out: &mut Outbox) {
        for first in self.coder.awaiting(|making| making.awaited.iter().any(|(of, _)| *of == server)) {
            self.give_up_making(cx, first, &format!("{server} is gone"), out);
        }
    }

    /// Aborts encodings that have timed out, and ends begun stripes that this master is not encoding.
    pub(in crate::master) fn tend_makings(&mut self, cx: &Context, out: &mut Outbox) {
        for first in self.coder.awaiting(|making| cx.now >= making.deadline) {
            self.give_up_making(cx, first, "timed out waiting for a chunkserver", out);
        }
        let is_left = |name: &ChunkId| self.coder.making.values().all(|making| making.name != *name);
        for name in cx.catalog.begun_groups().keys().copied().filter(is_left).collect::<Vec<ChunkId>>() {
            self.end_group(cx, name, out);
        }
    }

    fn give_up_making(&mut self, cx: &Context, first: ChunkId, why: &str, out: &mut Outbox) {
        let Some(making) = self.coder.making.remove(&first) else { return };
        reached!("groups.given_up");
        // A failed confirmation is normal: recently written data is usually not synced yet.
        let has_failed = making.phase != Phase::Confirming;
        self.coder.errors += u64::from(has_failed);
        let level = if has_failed { Level::Warn } else { Level::Info };
        out.note(
            level,
            format!("postponed erasure coding of {first} and {} other chunks: {why}", making.code.data - 1),
        );
        self.coder.round.stir();
        self.end_group(cx, making.name, out);
    }

    /// Starts the next phase, once all responses have arrived.
    fn advance_making(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        first: ChunkId,
        out: &mut Outbox,
    ) {
        let Some(mut making) = self.coder.making.remove(&first) else { return };
        making.deadline = cx.now + shards::time_for_sum(cx, making.code);
        let went_on = match making.phase {
            Phase::Beginning => ask_to_confirm(cluster, repair, &mut making, out),
            Phase::Confirming => order_parity(cx, cluster, repair, &mut making, out),
            Phase::Deriving => order_trial(cx, cluster, repair, &mut making, out),
            Phase::Trying | Phase::Sealing => seal_group(cx, cluster, repair, &mut making, out),
        };
        self.coder.making.insert(first, making);
        if let Err(why) = went_on {
            self.give_up_making(cx, first, &why, out);
        }
    }
}

fn ask(
    cluster: &Cluster,
    making: &mut Making,
    (server, chunk): (ServerId, ChunkId),
    order: ToServer,
    out: &mut Outbox,
) -> Result<(), String> {
    let can = cluster.servers.by_id(server).is_some_and(|known| known.derives);
    out.send(
        cluster.servers.peer(server).filter(|_| can).ok_or_else(|| format!("{server} is unavailable"))?,
        order,
    );
    making.awaited.insert((server, chunk));
    Ok(())
}

/// Requests a sync confirmation from every replica, because any of them may be the one that is retained.
fn ask_to_confirm(
    cluster: &Cluster,
    repair: &Repair,
    making: &mut Making,
    out: &mut Outbox,
) -> Result<(), String> {
    making.phase = Phase::Confirming;
    for (part, places) in
        making.parts.clone().iter().zip(shards::places_of(cluster, repair, &making.parts, Counting::Staying))
    {
        if places.is_empty() {
            return Err(format!("no chunkserver has {}", part.id()));
        }
        for (server, _) in places {
            let order = ToServer::Confirm { group: making.name, sealed: part.sealed };
            ask(cluster, making, (server, part.id()), order, out)?;
        }
    }
    Ok(())
}

fn order_parity(
    cx: &Context,
    cluster: &mut Cluster,
    repair: &mut Repair,
    making: &mut Making,
    out: &mut Outbox,
) -> Result<(), String> {
    making.phase = Phase::Deriving;
    let data: Vec<SealedChunk> = making.parts.iter().map(|part| part.sealed).collect();
    let from: Vec<usize> = (0..data.len()).collect();
    for (member, (server, volume)) in making.homes.clone().into_iter().enumerate() {
        let Some(volume) = volume else { continue };
        if let Some(sealed) = data.get(member) {
            reached!("groups.data_moves");
            if !repair.order_move(cx, cluster, *sealed, (server, volume), true, out) {
                return Err(format!("{server} cannot accept {} now", sealed.chunk));
            }
            making.awaited.insert((server, sealed.chunk));
            continue;
        }
        let (sealed, trailer) = parity_of(making.name, making.code, (member - data.len()) as u8, &data);
        let terms = shards::terms(cx, cluster, repair, (making.code, &making.parts), member, &from, server)
            .ok_or("a data chunk is unavailable")?;
        making.parts.push(Part { sealed, is_living: false, is_coded: false, ..making.parts[0] });
        ask(
            cluster,
            making,
            (server, sealed.chunk),
            ToServer::Derive { sealed, is_new: true, terms, trailer, volume },
            out,
        )?;
    }
    Ok(())
}

/// Orders parity verification: the longest data shard is decoded from all parity shards and k − m other data
/// shards. No coefficient is 0, so every byte of the parity must be correct.
fn order_trial(
    cx: &Context,
    cluster: &Cluster,
    repair: &Repair,
    making: &mut Making,
    out: &mut Outbox,
) -> Result<(), String> {
    making.phase = Phase::Trying;
    let (code, k) = (making.code, making.data().len());
    let longest = (0..k).max_by_key(|member| making.parts[*member].sealed.length).unwrap_or(0);
    let from: Vec<usize> =
        (k..code.width()).chain((0..k).filter(|member| *member != longest)).take(k).collect();
    let (sealed, (server, _)) = (making.parts[longest].sealed, making.homes[longest]);
    let terms = shards::terms(cx, cluster, repair, (code, &making.parts), longest, &from, server)
        .ok_or("a shard is unavailable")?;
    ask(cluster, making, (server, sealed.chunk), ToServer::Try { group: making.name, sealed, terms }, out)
}

/// Proposes `SealGroup`. That record also ends the stripes that this one replaces. The new stripe must
/// therefore be complete, and live chunks that it does not take over must have all their replicas.
fn seal_group(
    cx: &Context,
    cluster: &Cluster,
    repair: &Repair,
    making: &mut Making,
    out: &mut Outbox,
) -> Result<(), String> {
    let (homes, _) = shards::best_homes(
        cluster,
        making.code,
        &shards::places_of(cluster, repair, &making.parts, Counting::Sure),
    );
    if !is_whole(&homes) {
        return Err("the shards are no longer on distinct servers".into());
    }
    let old = making.replaces().filter_map(|name| shards::parts(cx, name)).flat_map(|(_, parts)| parts);
    let mut left = old.filter(|old| old.is_living && making.data().iter().all(|part| part.id() != old.id()));
    if let Some(part) = left.find(|part| !shards::stands_alone(cluster, repair, part)) {
        return Err(format!("{} still depends on its old stripe", part.id()));
    }
    drop(left);
    reached!("groups.sealed");
    making.phase = Phase::Sealing;
    let crcs = making.parts[making.data().len()..].iter().map(|part| part.sealed.crc).collect();
    out.propose(Change::SealGroup { group: making.name, crcs });
    Ok(())
}
