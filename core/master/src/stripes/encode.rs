//! Encodes a new stripe. After a crash at any arrow, the data has either all its replicas or a complete
//! stripe:
//!
//! ```text
//! log BeginStripe ─▶ all replicas confirm that they are synced ─▶ Derive each parity shard
//!  ─▶ Try: verify the parity by decoding a data shard
//!  ─▶ log SealStripe: the data's replication target becomes 1 ─▶ surplus replicas are dropped
//! ```
//!
//! Any failure aborts the stripe, and a later round starts a new one.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::env::StripeEnv;
use super::placement::is_complete;
use super::select::{SelectionRound, StripePlan};
use super::shards::{Assignment, Computation};
use super::{ReplicaFilter, StripeShard, Stripes, shards};
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::repair::MoveOrder;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::parity_of;
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::{SealedChunk, ToServer};
use cairn_core_types::time::Time;
use cairn_core_types::{invariant_violated, reached, violation};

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
    /// Known once `BeginStripe` is applied.
    stripe_id: ChunkId,
    code: Code,
    /// The data shards, followed by the parity shards from [`Phase::ComputingParity`] on.
    shards: Vec<StripeShard>,
    placement: Vec<(ServerId, Option<VolumeId>)>,
    phase: Phase,
    /// The responses that are due by `deadline`, by server and chunk.
    awaited: BTreeSet<(ServerId, ChunkId)>,
    deadline: Time,
}

impl Encoding {
    fn data(&self) -> &[StripeShard] {
        &self.shards[..self.code.data.into()]
    }

    /// Returns the stripes that this one replaces.
    fn replaces(&self) -> impl Iterator<Item = ChunkId> {
        self.data().iter().filter_map(|shard| shard.target.group)
    }
}

/// The state of erasure coding. Stripes that are being encoded are keyed by their first data chunk.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Encoder {
    pub(super) encoding: BTreeMap<ChunkId, Encoding>,
    /// Stripes for which an `EndStripe` or `DissolveStripe` record is proposed but not yet applied.
    pub(super) ending: BTreeSet<ChunkId>,
    /// Chunks of dissolved stripes that have their replicas, and have not been offered to a new stripe yet.
    pub(super) awaiting_reencode: BTreeSet<ChunkId>,
    /// Chunks that compaction has laid out as whole stripes. They join only each other.
    pub(super) reserved: BTreeSet<ChunkId>,
    pub(super) round: SelectionRound,
    /// The number of lost shards that were reconstructed.
    pub(super) reconstructed: u64,
    /// The number of failed encodings, parity verifications and reconstructions.
    pub(super) errors: u64,
}

impl Encoder {
    pub(super) fn table_sizes(&self) -> [(&'static str, usize); 1] {
        [(
            "stripes being encoded or ended",
            self.encoding.len() + self.ending.len() + self.awaiting_reencode.len(),
        )]
    }

    pub(super) fn in_flight(&self) -> usize {
        self.encoding.len()
    }

    /// Returns whether a chunk belongs to a stripe that is being encoded. Its replicas must not be moved or
    /// dropped meanwhile.
    pub(super) fn contains_chunk(&self, chunk: ChunkId) -> bool {
        self.encoding.values().any(|encoding| encoding.shards.iter().any(|shard| shard.id() == chunk))
    }

    /// Returns whether a record that ends or dissolves this stripe is proposed but not yet applied.
    pub(super) fn may_end(&self, stripe_id: ChunkId) -> bool {
        let replaces = |encoding: &Encoding| {
            encoding.phase == Phase::Sealing && encoding.replaces().any(|old| old == stripe_id)
        };
        self.ending.contains(&stripe_id) || self.encoding.values().any(replaces)
    }

    /// Returns whether a stripe that is being encoded replaces an existing one.
    pub(super) fn replaces_any(&self) -> bool {
        self.encoding.values().any(|encoding| encoding.replaces().next().is_some())
    }

    /// Notes that the record that ends or dissolves a stripe was applied.
    pub(super) fn on_ended(&mut self, stripe_id: ChunkId) {
        self.ending.remove(&stripe_id);
    }

    /// Notes that the record that seals a stripe was applied or rejected.
    pub(super) fn on_sealed(&mut self, stripe_id: ChunkId) {
        self.encoding.retain(|_, encoding| encoding.stripe_id != stripe_id);
        self.round.mark_dirty();
    }

    fn awaiting(&self, matches: impl Fn(&Encoding) -> bool) -> Vec<ChunkId> {
        self.encoding
            .iter()
            .filter(|(_, encoding)| !encoding.awaited.is_empty() && matches(encoding))
            .map(|(first_chunk, _)| *first_chunk)
            .collect()
    }
}

/// A chunkserver's response to an order about one shard of a new stripe.
#[derive(Clone, Copy)]
pub(crate) struct ShardResponse<'a> {
    pub(crate) server: ServerId,
    pub(crate) chunk: ChunkId,
    pub(crate) error: Option<&'a str>,
}

impl Stripes {
    pub(super) fn begin_stripe(&mut self, env: &mut StripeEnv<'_>, plan: StripePlan) {
        let StripePlan { code, data, placement } = plan;
        let cx = env.cx;
        if let Some(shard) = data.iter().find(|shard| self.encoder.contains_chunk(shard.id())) {
            return invariant_violated!(env.out, "{} was chosen for two new stripes", shard.id());
        }
        if data.len() != usize::from(code.data) || placement.len() != code.width() {
            return invariant_violated!(env.out, "the plan for a new stripe does not match its code {code}");
        }
        let longest = data.iter().map(|shard| shard.sealed.length).max().unwrap_or(0);
        for (shard_index, (server, volume)) in placement.iter().enumerate() {
            // Each data shard is read once per parity shard, and once for parity verification.
            let reads = if shard_index < data.len() { code.parity + 1 } else { code.data };
            env.repair.charge_bandwidth(cx, *server, longest * u64::from(reads));
            if let Some(volume) = *volume
                && shard_index >= data.len()
            {
                env.cluster.servers.reserve(*server, volume, longest);
            }
        }
        let ids: Vec<ChunkId> = data.iter().map(StripeShard::id).collect();
        let encoding = Encoding {
            stripe_id: ChunkId::NONE,
            code,
            shards: data,
            placement,
            phase: Phase::Beginning,
            awaited: BTreeSet::new(),
            deadline: cx.now,
        };
        self.encoder.encoding.insert(ids[0], encoding);
        env.out.propose(Change::BeginStripe { data: ids, parity: code.parity });
    }

    /// Continues after [`Change::BeginStripe`] was applied or rejected.
    pub(crate) fn on_stripe_begun(&mut self, env: &mut StripeEnv<'_>, data: &[ChunkId], is_begun: bool) {
        let cx = env.cx;
        let Some(first_chunk) = data.first().copied() else {
            return invariant_violated!(env.out, "a stripe without data shards was proposed");
        };
        if !is_begun {
            self.encoder.encoding.remove(&first_chunk);
            return;
        }
        let stripe_id = cx.catalog.pending_stripes().keys().next_back();
        let (Some(encoding), Some(stripe_id)) = (self.encoder.encoding.get_mut(&first_chunk), stripe_id)
        else {
            return invariant_violated!(
                env.out,
                "the stripe begun for {first_chunk} has no encoding or no id"
            );
        };
        encoding.stripe_id = *stripe_id;
        self.advance_encoding(env, first_chunk);
    }

    /// Handles a server's report that it has created a shard, or has failed to.
    pub(crate) fn on_shard_created(
        &mut self,
        env: &mut StripeEnv<'_>,
        server: ServerId,
        created: SealedChunk,
        error: Option<&str>,
    ) {
        let is_awaited = |encoding: &Encoding| {
            encoding.phase == Phase::ComputingParity && encoding.awaited.contains(&(server, created.chunk))
        };
        for first_chunk in self.encoder.awaiting(is_awaited) {
            let Some(encoding) = self.encoder.encoding.get_mut(&first_chunk) else {
                return invariant_violated!(env.out, "no encoding for {first_chunk}");
            };
            let mut parity = encoding.shards.iter_mut().skip(encoding.code.data.into());
            if let Some(shard) = parity.find(|shard| shard.id() == created.chunk) {
                shard.sealed.crc = created.crc;
            }
            self.on_response(env, first_chunk, ShardResponse { server, chunk: created.chunk, error });
        }
    }

    /// Handles [`cairn_core_types::message::FromServer::Checked`].
    pub(crate) fn on_checked(
        &mut self,
        env: &mut StripeEnv<'_>,
        stripe_id: ChunkId,
        response: ShardResponse<'_>,
    ) {
        let ShardResponse { server, chunk, .. } = response;
        let is_awaited = |encoding: &Encoding| {
            encoding.stripe_id == stripe_id
                && encoding.phase != Phase::ComputingParity
                && encoding.awaited.contains(&(server, chunk))
        };
        for first_chunk in self.encoder.awaiting(is_awaited) {
            self.on_response(env, first_chunk, response);
        }
    }

    fn on_response(&mut self, env: &mut StripeEnv<'_>, first_chunk: ChunkId, response: ShardResponse<'_>) {
        let ShardResponse { server, chunk, error } = response;
        if let Some(error) = error {
            return self.abort_encoding(
                env.cx,
                first_chunk,
                &format!("{server} reported an error for {chunk}: {error}"),
                env.out,
            );
        }
        let Some(encoding) = self.encoder.encoding.get_mut(&first_chunk) else {
            return invariant_violated!(env.out, "no encoding for {first_chunk}");
        };
        encoding.awaited.remove(&(server, chunk));
        if encoding.awaited.is_empty() {
            self.advance_encoding(env, first_chunk);
        }
    }

    /// Aborts the encodings that are waiting for a server that will not respond.
    pub(crate) fn abort_encodings_on(&mut self, cx: &Context, server: ServerId, out: &mut Outbox) {
        for first_chunk in self
            .encoder
            .awaiting(|encoding| encoding.awaited.iter().any(|(awaited_server, _)| *awaited_server == server))
        {
            self.abort_encoding(cx, first_chunk, &format!("{server} is gone"), out);
        }
    }

    /// Aborts encodings that have timed out, and ends begun stripes that this master is not encoding.
    pub(crate) fn expire_encodings(&mut self, cx: &Context, out: &mut Outbox) {
        for first_chunk in self.encoder.awaiting(|encoding| cx.now >= encoding.deadline) {
            self.abort_encoding(cx, first_chunk, "timed out waiting for a chunkserver", out);
        }
        let is_abandoned = |stripe_id: &ChunkId| {
            self.encoder.encoding.values().all(|encoding| encoding.stripe_id != *stripe_id)
        };
        for stripe_id in
            cx.catalog.pending_stripes().keys().copied().filter(is_abandoned).collect::<Vec<ChunkId>>()
        {
            self.end_stripe(cx, stripe_id, out);
        }
    }

    fn abort_encoding(&mut self, cx: &Context, first_chunk: ChunkId, reason: &str, out: &mut Outbox) {
        let Some(encoding) = self.encoder.encoding.remove(&first_chunk) else {
            return invariant_violated!(out, "no encoding for {first_chunk}");
        };
        reached!("groups.given_up");
        // A failed confirmation is normal: recently written data is usually not synced yet.
        let has_failed = encoding.phase != Phase::Confirming;
        self.encoder.errors += u64::from(has_failed);
        let level = if has_failed { Level::Warn } else { Level::Info };
        out.note(
            level,
            format!(
                "postponed erasure coding of {first_chunk} and {} other chunks: {reason}",
                encoding.code.data - 1
            ),
        );
        self.encoder.round.mark_dirty();
        self.end_stripe(cx, encoding.stripe_id, out);
    }

    /// Starts the next phase, once all responses have arrived.
    fn advance_encoding(&mut self, env: &mut StripeEnv<'_>, first_chunk: ChunkId) {
        let cx = env.cx;
        let Some(encoding) = self.encoder.encoding.get_mut(&first_chunk) else {
            return invariant_violated!(env.out, "no encoding for {first_chunk}");
        };
        if !encoding.awaited.is_empty() {
            return invariant_violated!(
                env.out,
                "the encoding of {first_chunk} advances with responses outstanding"
            );
        }
        encoding.deadline = cx.now + shards::shard_compute_timeout(cx, encoding.code);
        let outcome = match encoding.phase {
            Phase::Beginning => request_sync_confirmation(env, encoding),
            Phase::Confirming => order_parity(env, encoding),
            Phase::ComputingParity => order_parity_verification(env, encoding),
            Phase::Verifying => seal_stripe(env, encoding),
            Phase::Sealing => {
                return invariant_violated!(env.out, "the stripe of {first_chunk} is sealed twice");
            }
        };
        if let Err(reason) = outcome {
            self.abort_encoding(cx, first_chunk, &reason, env.out);
        }
    }
}

fn send_order(
    env: &mut StripeEnv<'_>,
    encoding: &mut Encoding,
    server: ServerId,
    chunk: ChunkId,
    order: ToServer,
) -> Result<(), String> {
    let can_encode = env.cluster.servers.by_id(server).is_some_and(|known| known.can_reconstruct_shards);
    match env.cluster.servers.peer(server) {
        Some(peer) if can_encode => env.out.send(peer, order),
        _ => return Err(format!("{server} is unavailable")),
    }
    encoding.awaited.insert((server, chunk));
    Ok(())
}

/// Requests a sync confirmation from every replica, because any of them may be the one that is retained.
fn request_sync_confirmation(env: &mut StripeEnv<'_>, encoding: &mut Encoding) -> Result<(), String> {
    encoding.phase = Phase::Confirming;
    let locations =
        shards::locations_of(env.cluster, env.repair, &encoding.shards, ReplicaFilter::NotDraining);
    let holders: Vec<Vec<ServerId>> =
        locations.iter().map(|copies| copies.iter().map(|(server, _)| *server).collect()).collect();
    for (shard, servers) in encoding.shards.clone().iter().zip(holders) {
        if servers.is_empty() {
            return Err(format!("no chunkserver has {}", shard.id()));
        }
        for server in servers {
            let order = ToServer::Confirm { group: encoding.stripe_id, sealed: shard.sealed };
            send_order(env, encoding, server, shard.id(), order)?;
        }
    }
    Ok(())
}

fn order_parity(env: &mut StripeEnv<'_>, encoding: &mut Encoding) -> Result<(), String> {
    encoding.phase = Phase::ComputingParity;
    let data: Vec<SealedChunk> = encoding.shards.iter().map(|shard| shard.sealed).collect();
    let inputs: Vec<usize> = (0..data.len()).collect();
    for (shard_index, (server, volume)) in encoding.placement.clone().into_iter().enumerate() {
        let Some(volume) = volume else { continue };
        if let Some(sealed) = data.get(shard_index) {
            reached!("groups.data_moves");
            let order = MoveOrder { sealed: *sealed, target: server, volume, is_for_new_stripe: true };
            if !env.repair.order_move(env.cx, env.cluster, order, env.out) {
                return Err(format!("{server} cannot accept {} now", sealed.chunk));
            }
            encoding.awaited.insert((server, sealed.chunk));
            continue;
        }
        let (sealed, trailer) =
            parity_of(encoding.stripe_id, encoding.code, (shard_index - data.len()) as u8, &data);
        let computation = Computation {
            code: encoding.code,
            shards: &encoding.shards,
            output: shard_index,
            inputs: &inputs,
            server,
        };
        let terms = shards::terms(env.view(), computation).ok_or("a data chunk is unavailable")?;
        encoding.shards.push(StripeShard {
            sealed,
            is_live_data: false,
            is_encoded: false,
            ..encoding.shards[0]
        });
        send_order(
            env,
            encoding,
            server,
            sealed.chunk,
            ToServer::Derive { sealed, is_new: true, terms, trailer, volume },
        )?;
    }
    Ok(())
}

/// Orders parity verification: the longest data shard is decoded from all parity shards and k − m other data
/// shards. No coefficient is 0, so every byte of the parity must be correct.
fn order_parity_verification(env: &mut StripeEnv<'_>, encoding: &mut Encoding) -> Result<(), String> {
    encoding.phase = Phase::Verifying;
    let code = encoding.code;
    let k = encoding.data().len();
    let longest = (0..k).max_by_key(|shard_index| encoding.shards[*shard_index].sealed.length).unwrap_or(0);
    let inputs: Vec<usize> =
        (k..code.width()).chain((0..k).filter(|shard_index| *shard_index != longest)).take(k).collect();
    let sealed = encoding.shards[longest].sealed;
    let (server, _) = encoding.placement[longest];
    let computation =
        Computation { code, shards: &encoding.shards, output: longest, inputs: &inputs, server };
    let terms = shards::terms(env.view(), computation).ok_or("a shard is unavailable")?;
    send_order(
        env,
        encoding,
        server,
        sealed.chunk,
        ToServer::Try { group: encoding.stripe_id, sealed, terms },
    )
}

/// Proposes `SealStripe`. That record also ends the stripes that this one replaces. The new stripe must
/// therefore be complete, and live chunks that it does not take over must have all their replicas.
fn seal_stripe(env: &mut StripeEnv<'_>, encoding: &mut Encoding) -> Result<(), String> {
    if encoding.shards.len() != encoding.code.width() {
        return Err(
            violation!("stripe {} is about to be sealed without all its parity", encoding.stripe_id).0
        );
    }
    let Assignment { placement, .. } = shards::best_assignment(
        env.cluster,
        encoding.code,
        &shards::locations_of(env.cluster, env.repair, &encoding.shards, ReplicaFilter::Confirmed),
    );
    if !is_complete(&placement) {
        return Err("the shards are no longer on distinct servers".into());
    }
    let old = encoding
        .replaces()
        .filter_map(|stripe_id| shards::load_stripe(env.cx, stripe_id))
        .flat_map(|(_, shards)| shards);
    let mut remaining =
        old.filter(|old| old.is_live_data && encoding.data().iter().all(|shard| shard.id() != old.id()));
    if let Some(shard) = remaining.find(|shard| !shards::is_fully_replicated(env.cluster, env.repair, shard))
    {
        return Err(format!("{} still depends on its old stripe", shard.id()));
    }
    drop(remaining);
    reached!("groups.sealed");
    encoding.phase = Phase::Sealing;
    let crcs = encoding.shards[encoding.data().len()..].iter().map(|shard| shard.sealed.crc).collect();
    env.out.propose(Change::SealStripe { group: encoding.stripe_id, crcs });
    Ok(())
}
