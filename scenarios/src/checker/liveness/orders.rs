//! Checks each background order against the delays, priorities and limits in the settings.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::config::ms;
use cairn_core::id::{ChunkId, Peer};
use cairn_core::master::{Background, CopyView};
use cairn_core::message::{DropReason, ToServer};
use cairn_core::time::Time;

use super::bandwidth::Bandwidth;
use super::step_interval;
use super::view::{ChunkView, View, base_limit};

/// A chunk that loses more surplus replicas than this in an unchanging cluster is being moved in circles.
/// Each replica has only a few reasons to move: its rack, its medium, and a full disk.
const MAX_SURPLUS_DROPS: u32 = 24;
/// The number of the most endangered chunks that each repair is compared with. Every step examines at least
/// this many.
const PRIORITY_SAMPLE: usize = 4;

/// A message from the leader that matters to this checker.
pub(super) enum Order {
    Register,
    Fence(ChunkId),
    /// A copy, or the reconstruction of a lost shard.
    Copy(ChunkId, Peer),
    Parity(ChunkId),
    Drop(ChunkId, DropReason),
}

impl Order {
    pub(super) fn of(to: &Peer, message: &ToServer) -> Option<Order> {
        Some(match message {
            ToServer::Registered { .. } => Order::Register,
            ToServer::Fence { chunk, .. } => Order::Fence(*chunk),
            ToServer::Derive { sealed, is_new: true, .. } => Order::Parity(sealed.chunk),
            ToServer::Copy { sealed, .. } | ToServer::Derive { sealed, .. } => {
                Order::Copy(sealed.chunk, to.clone())
            }
            ToServer::Drop { chunk, reason, .. } => Order::Drop(*chunk, *reason),
            _ => return None,
        })
    }

    pub(super) fn copied_chunk(&self) -> Option<ChunkId> {
        if let Order::Copy(chunk, _) = self { Some(*chunk) } else { None }
    }
}

/// What has changed during an input, possibly after the master chose its copies.
#[derive(Clone, Copy)]
struct Changed {
    chunks: bool,
    servers: bool,
}

/// What one leader has ordered so far.
#[derive(Default)]
pub(super) struct Orders {
    /// The applied log index before the current input, and whether the index of chunks was up to date.
    applied: u64,
    was_indexed: bool,
    /// Whether all chunkservers have reported to the leader of a Raft group, which may then repair at once.
    has_known_all: bool,
    /// Open chunks that this leader has fenced.
    sealing: BTreeSet<ChunkId>,
    sealed_at: BTreeMap<ChunkId, Time>,
    copied: BTreeSet<ChunkId>,
    bandwidth: Bandwidth,
    /// The surplus drops of each chunk since a server last registered or `next_chunk` last changed.
    surplus_drops: BTreeMap<ChunkId, u32>,
    next_chunk: ChunkId,
}

impl Orders {
    pub(super) fn was_copied(&self, chunk: ChunkId) -> bool {
        self.copied.contains(&chunk)
    }

    pub(super) fn bandwidth(&self) -> &Bandwidth {
        &self.bandwidth
    }

    /// Checks the orders that one input has caused. Must be called after every input.
    pub(super) fn check(
        &mut self,
        leader: Background<'_>,
        grace_ends: Time,
        sent: &[Order],
    ) -> Result<(), String> {
        let now = leader.now();
        let catalog = leader.0.catalog();
        let is_open = |chunk: ChunkId| catalog.chunk(chunk).is_some_and(|entry| entry.open().is_some());
        let has_applied = std::mem::replace(&mut self.applied, catalog.applied()) != catalog.applied();
        if has_applied {
            let sealed = self.sealing.extract_if(.., |chunk| !is_open(*chunk));
            self.sealed_at.extend(sealed.map(|chunk| (chunk, now)));
        }
        let was_indexed = std::mem::replace(&mut self.was_indexed, leader.is_indexed());
        let changed = Changed {
            chunks: has_applied || !was_indexed || !self.was_indexed,
            servers: sent.iter().any(|order| matches!(order, Order::Register)),
        };
        if now < grace_ends && !self.has_known_all && catalog.voters() > 1 {
            let servers = leader.servers();
            let has_reported = |id| servers.iter().any(|server| server.id == id && server.has_reported);
            self.has_known_all = catalog.places().all(|(id, _)| has_reported(id));
        }
        for order in sent {
            match order {
                Order::Register => self.surplus_drops.clear(),
                Order::Fence(chunk) => self.sealing.extend(is_open(*chunk).then_some(*chunk)),
                Order::Copy(chunk, _) | Order::Parity(chunk) | Order::Drop(chunk, _)
                    if now < grace_ends && !(self.has_known_all && matches!(order, Order::Copy(..))) =>
                {
                    let early = grace_ends.since(now).as_ms();
                    return Err(format!(
                        "work on {chunk} was ordered {early} ms before `startup_grace_ms` ended"
                    ));
                }
                Order::Copy(chunk, to) => {
                    self.copied.insert(*chunk);
                    self.check_copy(&View::new(leader), *chunk, to, changed)?;
                }
                Order::Parity(_) => {
                    let count = leader.encodings();
                    let limit = base_limit(leader.config());
                    if count > limit as u64 {
                        return Err(format!(
                            "{count} stripes are being encoded, but `repair_streams` allows {limit}"
                        ));
                    }
                }
                Order::Drop(chunk, DropReason::Excess) => {
                    self.count_surplus_drop(catalog.next_chunk(), *chunk)?
                }
                Order::Drop(..) => {}
            }
        }
        Ok(())
    }

    fn count_surplus_drop(&mut self, next_chunk: ChunkId, chunk: ChunkId) -> Result<(), String> {
        if std::mem::replace(&mut self.next_chunk, next_chunk) != next_chunk {
            self.surplus_drops.clear();
        }
        let drops = self.surplus_drops.entry(chunk).or_default();
        *drops += 1;
        if *drops > MAX_SURPLUS_DROPS {
            return Err(format!(
                "{chunk} was copied and dropped {drops} times, without new chunks or servers"
            ));
        }
        Ok(())
    }

    fn check_copy(
        &mut self,
        view: &View<'_>,
        id: ChunkId,
        to: &Peer,
        changed: Changed,
    ) -> Result<(), String> {
        let (Some(chunk), Some(target)) = (ChunkView::of(view.leader, id), view.leader.server_at(to)) else {
            return Ok(());
        };
        let Some(copy) = view.copies.iter().find(|copy| (copy.chunk, copy.target) == (id, target)) else {
            return Err(format!(
                "the master does not track the copy of {id} that it has ordered from {target}"
            ));
        };
        let has_cold = view.leader.0.catalog().has_cold();
        let checked = check_streams(view, copy, has_cold).and_then(|()| match copy.is_move {
            // Moves of shards are exempt from the rate if they restore fault tolerance.
            true if has_cold => Ok(()),
            true => self.check_rate(view, &chunk, copy),
            false if copy.sources.len() > 1 => Ok(()),
            false => self.check_repair(view, &chunk, changed),
        });
        checked.map_err(|text| format!("a copy of {id} to {target} was ordered, but {text}"))
    }

    /// A server may be ahead of the rate by one background step, so that it does not idle until the next.
    fn check_rate(&mut self, view: &View<'_>, chunk: &ChunkView, copy: &CopyView<'_>) -> Result<(), String> {
        let now = view.leader.now();
        let rate = view.config.background_bytes_per_second;
        if rate == 0 {
            return Err("`background_bytes_per_second` is 0".into());
        }
        let endpoints = view.leader.moving_from(chunk.id).into_iter().chain([copy.target]);
        for server in endpoints.clone() {
            let debt = self.bandwidth.debt(now, server);
            if debt > step_interval(view.leader) {
                return Err(format!(
                    "{server} is {} ms ahead of `background_bytes_per_second`",
                    debt.as_ms()
                ));
            }
        }
        endpoints.for_each(|server| self.bandwidth.charge(now, server, chunk.length, rate));
        Ok(())
    }

    fn check_repair(&self, view: &View<'_>, chunk: &ChunkView, changed: Changed) -> Result<(), String> {
        let leader = view.leader;
        let config = view.config;
        let age = self.sealed_at.get(&chunk.id).map(|at| leader.now().since(*at));
        if let Some(age) = age.filter(|age| *age < ms(config.repair_delay_ms)) {
            let age = age.as_ms();
            let delay = config.repair_delay_ms;
            return Err(format!("it was sealed {age} ms ago, and `repair_delay_ms` is {delay}"));
        }
        if changed.chunks {
            return Ok(());
        }
        let holders = view.expected_holders(chunk);
        if holders > chunk.target {
            return Err(format!("it would then have {holders} replicas instead of {}", chunk.target));
        }
        // The new server may be the only possible target for a chunk that was passed over.
        if changed.servers {
            return Ok(());
        }
        // A chunk that only has to leave a draining server comes last.
        let rank = |chunk: &ChunkView| {
            let good = usize::from(leader.0.good_replicas(chunk.id));
            if good < chunk.target { good } else { usize::MAX }
        };
        let is_passed_over = |other: &ChunkView| {
            other.stripe.is_none()
                && rank(other) < rank(chunk)
                && view.receivers(other.id).next().is_none()
                && view.expected_holders(other) < other.target
                && !leader.is_delayed(other.id)
                && view.can_copy(other)
        };
        let most_endangered = leader.endangered().take(PRIORITY_SAMPLE.min(config.step_budget as usize));
        match most_endangered.filter_map(|id| ChunkView::of(leader, id)).find(is_passed_over) {
            Some(other) => Err(format!("{} has fewer replicas and could be copied", other.id)),
            None => Ok(()),
        }
    }
}

fn check_streams(view: &View<'_>, copy: &CopyView<'_>, has_cold: bool) -> Result<(), String> {
    let repairs = view.repairs();
    let limit = view.max_repairs();
    if repairs > limit {
        return Err(format!("{repairs} repairs are in flight, and `repair_streams` allows {limit}"));
    }
    let limit = view.config.repair_streams_per_server;
    for server in copy.sources.iter().chain([&copy.target]) {
        // The moves that assemble a new stripe are exempt, and look like other moves.
        let streams = view.streams(*server).filter(|other| !(other.is_move && has_cold)).count();
        if streams > limit as usize {
            return Err(format!(
                "{server} has {streams} copies in flight, and `repair_streams_per_server` is {limit}"
            ));
        }
    }
    Ok(())
}
