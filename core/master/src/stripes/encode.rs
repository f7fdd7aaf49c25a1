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

use super::placement::is_complete;
use super::select::{Choice, Round};
use super::{Counting, StripeShard, Stripes, shards};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::repair::Repair;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::parity_of;
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{SealedChunk, ToServer};
use cairn_core_types::reached;
use cairn_core_types::time::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Beginning,
    Confirming,
    ComputingParity,
    Verifying,
    Sealing,
}

/// A stripe that is being encoded.
#[derive(Clone, Debug, Hash)]
pub(super) struct Encoding {
    /// The stripe's id, known once `BeginGroup` is applied.
    name: ChunkId,
    code: Code,
    /// The data shards, followed by the parity shards from [`Phase::ComputingParity`] on.
    parts: Vec<StripeShard>,
    homes: Vec<(ServerId, Option<VolumeId>)>,
    phase: Phase,
    /// The responses that are due by `deadline`, by server and chunk.
    awaited: BTreeSet<(ServerId, ChunkId)>,
    deadline: Time,
}

impl Encoding {
    fn data(&self) -> &[StripeShard] {
        &self.parts[..self.code.data.into()]
    }

    /// Returns the stripes that this one replaces.
    fn replaces(&self) -> impl Iterator<Item = ChunkId> {
        self.data().iter().filter_map(|part| part.goal.group)
    }
}

/// The state of erasure coding. Stripes that are being encoded are keyed by their first data chunk.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Encoder {
    pub(super) encoding: BTreeMap<ChunkId, Encoding>,
    /// Stripes for which an `EndGroup` or `DissolveGroup` record is proposed but not yet applied.
    pub(super) ending: BTreeSet<ChunkId>,
    /// Chunks of dissolved stripes that have their replicas, and have not been offered to a new stripe yet.
    pub(super) to_encode: BTreeSet<ChunkId>,
    /// Chunks that compaction has laid out as whole stripes. They join only each other.
    pub(super) reserved: BTreeSet<ChunkId>,
    pub(super) round: Round,
    /// The number of lost shards that were reconstructed.
    pub(super) derived: u64,
    /// The number of failed encodings, parity verifications and reconstructions.
    pub(super) errors: u64,
}

impl Encoder {
    pub(super) fn table_sizes(&self) -> [(&'static str, usize); 1] {
        [("stripes being encoded or ended", self.encoding.len() + self.ending.len() + self.to_encode.len())]
    }

    pub(super) fn in_flight(&self) -> usize {
        self.encoding.len()
    }

    /// Returns whether a chunk belongs to a stripe that is being encoded. Its replicas must not be moved or
    /// dropped meanwhile.
    pub(super) fn has(&self, chunk: ChunkId) -> bool {
        self.encoding.values().any(|encoding| encoding.parts.iter().any(|part| part.id() == chunk))
    }

    /// Returns whether a record that ends or dissolves this stripe is proposed but not yet applied.
    pub(super) fn may_end(&self, name: ChunkId) -> bool {
        let replaces = |encoding: &Encoding| {
            encoding.phase == Phase::Sealing && encoding.replaces().any(|old| old == name)
        };
        self.ending.contains(&name) || self.encoding.values().any(replaces)
    }

    /// Returns whether a stripe that is being encoded replaces an existing one.
    pub(super) fn replaces_any(&self) -> bool {
        self.encoding.values().any(|encoding| encoding.replaces().next().is_some())
    }

    /// Notes that the record that ends or dissolves a stripe was applied.
    pub(super) fn on_ended(&mut self, name: ChunkId) {
        self.ending.remove(&name);
    }

    /// Notes that the record that seals a stripe was applied or rejected.
    pub(super) fn on_sealed(&mut self, name: ChunkId) {
        self.encoding.retain(|_, encoding| encoding.name != name);
        self.round.mark_dirty();
    }

    fn awaiting(&self, is: impl Fn(&Encoding) -> bool) -> Vec<ChunkId> {
        self.encoding
            .iter()
            .filter(|(_, encoding)| !encoding.awaited.is_empty() && is(encoding))
            .map(|(first, _)| *first)
            .collect()
    }
}

impl Stripes {
    pub(super) fn begin_stripe(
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
            repair.charge_bandwidth(cx, *server, longest * u64::from(pieces));
            if let Some(volume) = volume.filter(|_| member >= data.len()) {
                cluster.servers.reserve(*server, volume, longest);
            }
        }
        let (ids, awaited): (Vec<ChunkId>, _) = (data.iter().map(StripeShard::id).collect(), BTreeSet::new());
        let encoding = Encoding {
            name: ChunkId(0),
            code,
            parts: data,
            homes,
            phase: Phase::Beginning,
            awaited,
            deadline: cx.now,
        };
        self.encoder.encoding.insert(ids[0], encoding);
        out.propose(Change::BeginGroup { data: ids, parity: code.parity });
    }

    /// Continues after [`Change::BeginGroup`] was applied or rejected.
    pub(crate) fn on_stripe_begun(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        data: &[ChunkId],
        is_begun: bool,
        out: &mut Outbox,
    ) {
        let Some(first) = data.first().copied() else { return };
        let name = cx.catalog.pending_stripes().keys().next_back().copied().filter(|_| is_begun);
        match (self.encoder.encoding.get_mut(&first), name) {
            (Some(encoding), Some(name)) => encoding.name = name,
            _ => drop(self.encoder.encoding.remove(&first)),
        }
        self.advance_encoding(cx, cluster, repair, first, out);
    }

    /// Handles a server's report that it has created a shard, or has failed to.
    pub(crate) fn on_shard_created(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        server: ServerId,
        made: SealedChunk,
        error: Option<&str>,
        out: &mut Outbox,
    ) {
        let awaits = |encoding: &Encoding| {
            encoding.phase == Phase::ComputingParity && encoding.awaited.contains(&(server, made.chunk))
        };
        for first in self.encoder.awaiting(awaits) {
            let Some(encoding) = self.encoder.encoding.get_mut(&first) else { continue };
            let mut parity = encoding.parts.iter_mut().skip(encoding.code.data.into());
            if let Some(part) = parity.find(|part| part.id() == made.chunk) {
                part.sealed.crc = made.crc;
            }
            self.on_awaited(cx, cluster, repair, first, (server, made.chunk), error, out);
        }
    }

    /// Handles [`cairn_core_types::message::FromServer::Checked`].
    pub(crate) fn on_checked(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        name: ChunkId,
        of: (ServerId, ChunkId),
        error: Option<&str>,
        out: &mut Outbox,
    ) {
        let awaits = |encoding: &Encoding| {
            encoding.name == name
                && encoding.phase != Phase::ComputingParity
                && encoding.awaited.contains(&of)
        };
        for first in self.encoder.awaiting(awaits) {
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
            return self.abort_encoding(
                cx,
                first,
                &format!("{server} reported an error for {chunk}: {error}"),
                out,
            );
        }
        let Some(encoding) = self.encoder.encoding.get_mut(&first) else { return };
        encoding.awaited.remove(&(server, chunk));
        if encoding.awaited.is_empty() {
            self.advance_encoding(cx, cluster, repair, first, out);
        }
    }

    /// Aborts the encodings that are waiting for a server that will not respond.
    pub(crate) fn abort_encodings_on(&mut self, cx: &Context, server: ServerId, out: &mut Outbox) {
        for first in self.encoder.awaiting(|encoding| encoding.awaited.iter().any(|(of, _)| *of == server)) {
            self.abort_encoding(cx, first, &format!("{server} is gone"), out);
        }
    }

    /// Aborts encodings that have timed out, and ends begun stripes that this master is not encoding.
    pub(crate) fn expire_encodings(&mut self, cx: &Context, out: &mut Outbox) {
        for first in self.encoder.awaiting(|encoding| cx.now >= encoding.deadline) {
            self.abort_encoding(cx, first, "timed out waiting for a chunkserver", out);
        }
        let is_left = |name: &ChunkId| self.encoder.encoding.values().all(|encoding| encoding.name != *name);
        for name in cx.catalog.pending_stripes().keys().copied().filter(is_left).collect::<Vec<ChunkId>>() {
            self.end_stripe(cx, name, out);
        }
    }

    fn abort_encoding(&mut self, cx: &Context, first: ChunkId, why: &str, out: &mut Outbox) {
        let Some(encoding) = self.encoder.encoding.remove(&first) else { return };
        reached!("groups.given_up");
        // A failed confirmation is normal: recently written data is usually not synced yet.
        let has_failed = encoding.phase != Phase::Confirming;
        self.encoder.errors += u64::from(has_failed);
        let level = if has_failed { Level::Warn } else { Level::Info };
        out.note(
            level,
            format!("postponed erasure coding of {first} and {} other chunks: {why}", encoding.code.data - 1),
        );
        self.encoder.round.mark_dirty();
        self.end_stripe(cx, encoding.name, out);
    }

    /// Starts the next phase, once all responses have arrived.
    fn advance_encoding(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &mut Repair,
        first: ChunkId,
        out: &mut Outbox,
    ) {
        let Some(mut encoding) = self.encoder.encoding.remove(&first) else { return };
        encoding.deadline = cx.now + shards::shard_compute_timeout(cx, encoding.code);
        let went_on = match encoding.phase {
            Phase::Beginning => request_sync_confirmation(cluster, repair, &mut encoding, out),
            Phase::Confirming => order_parity(cx, cluster, repair, &mut encoding, out),
            Phase::ComputingParity => order_parity_verification(cx, cluster, repair, &mut encoding, out),
            Phase::Verifying | Phase::Sealing => seal_stripe(cx, cluster, repair, &mut encoding, out),
        };
        self.encoder.encoding.insert(first, encoding);
        if let Err(why) = went_on {
            self.abort_encoding(cx, first, &why, out);
        }
    }
}

fn ask(
    cluster: &Cluster,
    encoding: &mut Encoding,
    (server, chunk): (ServerId, ChunkId),
    order: ToServer,
    out: &mut Outbox,
) -> Result<(), String> {
    let can = cluster.servers.by_id(server).is_some_and(|known| known.derives);
    out.send(
        cluster.servers.peer(server).filter(|_| can).ok_or_else(|| format!("{server} is unavailable"))?,
        order,
    );
    encoding.awaited.insert((server, chunk));
    Ok(())
}

/// Requests a sync confirmation from every replica, because any of them may be the one that is retained.
fn request_sync_confirmation(
    cluster: &Cluster,
    repair: &Repair,
    encoding: &mut Encoding,
    out: &mut Outbox,
) -> Result<(), String> {
    encoding.phase = Phase::Confirming;
    for (part, places) in encoding.parts.clone().iter().zip(shards::places_of(
        cluster,
        repair,
        &encoding.parts,
        Counting::Staying,
    )) {
        if places.is_empty() {
            return Err(format!("no chunkserver has {}", part.id()));
        }
        for (server, _) in places {
            let order = ToServer::Confirm { group: encoding.name, sealed: part.sealed };
            ask(cluster, encoding, (server, part.id()), order, out)?;
        }
    }
    Ok(())
}

fn order_parity(
    cx: &Context,
    cluster: &mut Cluster,
    repair: &mut Repair,
    encoding: &mut Encoding,
    out: &mut Outbox,
) -> Result<(), String> {
    encoding.phase = Phase::ComputingParity;
    let data: Vec<SealedChunk> = encoding.parts.iter().map(|part| part.sealed).collect();
    let from: Vec<usize> = (0..data.len()).collect();
    for (member, (server, volume)) in encoding.homes.clone().into_iter().enumerate() {
        let Some(volume) = volume else { continue };
        if let Some(sealed) = data.get(member) {
            reached!("groups.data_moves");
            if !repair.order_move(cx, cluster, *sealed, (server, volume), true, out) {
                return Err(format!("{server} cannot accept {} now", sealed.chunk));
            }
            encoding.awaited.insert((server, sealed.chunk));
            continue;
        }
        let (sealed, trailer) = parity_of(encoding.name, encoding.code, (member - data.len()) as u8, &data);
        let terms =
            shards::terms(cx, cluster, repair, (encoding.code, &encoding.parts), member, &from, server)
                .ok_or("a data chunk is unavailable")?;
        encoding.parts.push(StripeShard {
            sealed,
            is_live_data: false,
            is_encoded: false,
            ..encoding.parts[0]
        });
        ask(
            cluster,
            encoding,
            (server, sealed.chunk),
            ToServer::Derive { sealed, is_new: true, terms, trailer, volume },
            out,
        )?;
    }
    Ok(())
}

/// Orders parity verification: the longest data shard is decoded from all parity shards and k − m other data
/// shards. No coefficient is 0, so every byte of the parity must be correct.
fn order_parity_verification(
    cx: &Context,
    cluster: &Cluster,
    repair: &Repair,
    encoding: &mut Encoding,
    out: &mut Outbox,
) -> Result<(), String> {
    encoding.phase = Phase::Verifying;
    let (code, k) = (encoding.code, encoding.data().len());
    let longest = (0..k).max_by_key(|member| encoding.parts[*member].sealed.length).unwrap_or(0);
    let from: Vec<usize> =
        (k..code.width()).chain((0..k).filter(|member| *member != longest)).take(k).collect();
    let (sealed, (server, _)) = (encoding.parts[longest].sealed, encoding.homes[longest]);
    let terms = shards::terms(cx, cluster, repair, (code, &encoding.parts), longest, &from, server)
        .ok_or("a shard is unavailable")?;
    ask(cluster, encoding, (server, sealed.chunk), ToServer::Try { group: encoding.name, sealed, terms }, out)
}

/// Proposes `SealGroup`. That record also ends the stripes that this one replaces. The new stripe must
/// therefore be complete, and live chunks that it does not take over must have all their replicas.
fn seal_stripe(
    cx: &Context,
    cluster: &Cluster,
    repair: &Repair,
    encoding: &mut Encoding,
    out: &mut Outbox,
) -> Result<(), String> {
    let (homes, _) = shards::best_assignment(
        cluster,
        encoding.code,
        &shards::places_of(cluster, repair, &encoding.parts, Counting::Sure),
    );
    if !is_complete(&homes) {
        return Err("the shards are no longer on distinct servers".into());
    }
    let old = encoding.replaces().filter_map(|name| shards::parts(cx, name)).flat_map(|(_, parts)| parts);
    let mut left =
        old.filter(|old| old.is_live_data && encoding.data().iter().all(|part| part.id() != old.id()));
    if let Some(part) = left.find(|part| !shards::is_fully_replicated(cluster, repair, part)) {
        return Err(format!("{} still depends on its old stripe", part.id()));
    }
    drop(left);
    reached!("groups.sealed");
    encoding.phase = Phase::Sealing;
    let crcs = encoding.parts[encoding.data().len()..].iter().map(|part| part.sealed.crc).collect();
    out.propose(Change::SealGroup { group: encoding.name, crcs });
    Ok(())
}
