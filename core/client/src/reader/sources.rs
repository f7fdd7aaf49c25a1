//! State shared by all reads: cached locations, and which chunkservers are busy or unresponsive.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::ByteRange;
use super::cache::LocationCache;
use super::locality::{Distance, Locality};
use crate::action::Context;
use cairn_core_types::config::{ClientConfig, ms};
use cairn_core_types::erasure::GfKernel;
use cairn_core_types::id::{CallId, Peer, ServerId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{ReadMessage, ReplicaPlace, SealedChunk};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// A nearby server is preferred until it has this many of the client's reads in flight. By default, a
/// chunkserver rejects more than 64 on one connection.
const MAX_NEARBY_READS: Limit<u32> = Limit::new("reads.nearby_in_flight", 48, 1);

/// A replica's sort key. Lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    is_avoided: bool,
    distance: Distance,
    reads: u32,
}

/// Chooses the chunkservers to read from and tracks the reads in flight.
#[derive(Debug)]
pub(crate) struct Sources {
    pub(crate) cache: LocationCache,
    pub(crate) gf_kernel: GfKernel,
    pub(crate) locality: Locality,
    last_read: u64,
    /// The call that is waiting for each read in flight.
    owners: BTreeMap<u64, CallId>,
    /// Servers with reads in flight.
    load: BTreeMap<ServerId, Load>,
    /// Servers that failed recently, and until when to prefer others. If there is a read number, a reply to
    /// that read clears the server.
    suspects: BTreeMap<ServerId, (Time, Option<u64>)>,
    /// The number of reads that failed over to another replica.
    pub(crate) failovers: u64,
    /// A moving average.
    average_latency: Option<Span>,
    /// The same for a read that a chunkserver decodes.
    average_decode_latency: Option<Span>,
    /// The remaining budget for hedged reads, in tenths of a read.
    hedge_budget: u32,
}

/// The reads in flight at one server.
#[derive(Debug, Default)]
struct Load {
    reads: u32,

    last_delivery: Time,
}

/// A read request in flight to one replica.
#[derive(Debug)]
pub(super) struct Flight {
    pub(super) read: u64,
    pub(super) replica: ReplicaPlace,
    pub(super) sent_at: Time,
    pub(super) expires: Time,
    /// When another source is tried in addition; `None` if that has happened or there is none.
    pub(super) late_at: Option<Time>,
}

/// Bytes of one chunk.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChunkRange {
    pub(super) chunk: SealedChunk,
    pub(super) range: ByteRange,
}

impl Flight {
    /// Whether the reader has stopped waiting for this read alone.
    pub(super) fn is_late(&self) -> bool {
        self.late_at.is_none()
    }
}

/// The maximum burst of hedged reads. The long-term rate is one read in ten, so that hedging does not
/// overload a busy cluster.
const MAX_HEDGE_BURST: u32 = 8;

impl Sources {
    pub(crate) fn new(cache_entries: u32) -> Sources {
        Sources {
            cache: LocationCache::new(cache_entries),
            gf_kernel: GfKernel::PLAIN,
            locality: Locality::default(),
            last_read: 0,
            owners: BTreeMap::new(),
            load: BTreeMap::new(),
            suspects: BTreeMap::new(),
            failovers: 0,
            average_latency: None,
            average_decode_latency: None,
            hedge_budget: MAX_HEDGE_BURST * 10,
        }
    }

    /// Returns the call that is waiting for a read, or `None` for a late or duplicate response.
    pub(crate) fn owner(&self, read: u64) -> Option<CallId> {
        self.owners.get(&read).copied()
    }

    /// Chooses an untried replica, preferring one that is not suspect, then the nearest, and then the least
    /// busy. Ties are broken randomly.
    pub(super) fn choose(
        &self,
        cx: &mut Context<'_>,
        replicas: &[ReplicaPlace],
        tried: &[ServerId],
    ) -> Option<ReplicaPlace> {
        let now = cx.now;
        let rank = |replica: &ReplicaPlace| self.rank(now, replica);
        let untried = || replicas.iter().filter(|replica| !tried.contains(&replica.server));
        let best = untried().map(rank).min()?;
        if best.distance == Distance::SameRack {
            reached!("client.read_in_rack");
        }
        let ties: Vec<&ReplicaPlace> = untried().filter(|replica| rank(replica) == best).collect();
        cx.rng.pick(&ties).map(|replica| (*replica).clone())
    }

    pub(super) fn rank(&self, now: Time, replica: &ReplicaPlace) -> Rank {
        let reads = self.load.get(&replica.server).map_or(0, |load| load.reads);
        Rank {
            is_avoided: self.is_suspect(now, replica.server) || replica.slow,
            distance: if reads < MAX_NEARBY_READS.get() {
                self.locality.distance(replica)
            } else {
                Distance::Remote
            },
            reads,
        }
    }

    pub(super) fn is_suspect(&self, now: Time, server: ServerId) -> bool {
        self.suspects.get(&server).is_some_and(|(until, _)| *until > now)
    }

    /// Returns the delay after which a read is late and is hedged with another replica.
    pub(super) fn late_after(&self, config: &ClientConfig) -> Span {
        let timeout = ms(config.read_timeout_ms.max(1));
        let late = self.average_latency.map_or(timeout.0 / 100, |average_latency| average_latency.0 * 4);
        Span(late.clamp(timeout.0 / 1_000, timeout.0 / 20))
    }

    /// The same for the next read of `replica`, one of `replicas`. The only replica on this host gets all reads,
    /// so each of them is also given the time for those that are ahead of it. It also competes with the reader
    /// for the processor, so a delay of a few time slices means nothing.
    pub(super) fn replica_late_after(
        &self,
        config: &ClientConfig,
        replica: &ReplicaPlace,
        replicas: &[ReplicaPlace],
    ) -> Span {
        let late = self.late_after(config);
        let local = replicas.iter().filter(|other| self.locality.distance(other) == Distance::SameHost);
        if !local.map(|local| local.server).eq([replica.server]) {
            return late;
        }
        let ahead = self.load.get(&replica.server).map_or(0, |load| load.reads);
        let timeout = ms(config.read_timeout_ms.max(1));
        Span((late.0 * (1 + u64::from(ahead))).clamp(timeout.0 / 100, timeout.0 / 20))
    }

    /// The same for a decode request, which takes two round trips.
    pub(super) fn decode_late_after(&self, config: &ClientConfig) -> Span {
        let timeout = ms(config.read_timeout_ms.max(1));
        let late =
            self.average_decode_latency.map_or(timeout.0 / 50, |average_latency| average_latency.0 * 4);
        Span(late.clamp(timeout.0 / 500, timeout.0 / 20))
    }

    /// Whether another source may be tried for a read that is late.
    ///
    /// That is rationed for a server that is merely busy. It is not for one that seems to hang: all reads of
    /// an erasure-coded chunk go to one server, and those beyond the ration would wait for the full read
    /// timeout.
    pub(super) fn may_hedge(&mut self, cx: &Context<'_>, flight: &Flight, is_decode: bool) -> bool {
        let server = flight.replica.server;
        let average_latency = if is_decode { self.average_decode_latency } else { self.average_latency };
        let silence = ms(cx.config.read_timeout_ms / 20)
            .max(Span(average_latency.map_or(0, |average_latency| average_latency.0 * 4)));
        let is_silent = cx.now >= flight.sent_at.max(self.last_delivery(server)) + silence;
        is_silent || self.is_suspect(cx.now, server) || self.spend_hedge_budget()
    }

    /// When a server with reads in flight last delivered data.
    pub(super) fn last_delivery(&self, server: ServerId) -> Time {
        self.load.get(&server).map_or(Time::ZERO, |load| load.last_delivery)
    }

    /// Takes one hedged read from the budget. Returns false if the budget is exhausted.
    fn spend_hedge_budget(&mut self) -> bool {
        let has_budget = self.hedge_budget >= 10;
        if has_budget {
            self.hedge_budget -= 10;
        }
        has_budget
    }

    pub(super) fn record_read_latency(&mut self, latency: Span) {
        self.average_latency = Some(moving_average(self.average_latency, latency));
        self.hedge_budget = (self.hedge_budget + 1).min(MAX_HEDGE_BURST * 10);
    }

    pub(super) fn record_decode_latency(&mut self, latency: Span) {
        self.average_decode_latency = Some(moving_average(self.average_decode_latency, latency));
        self.hedge_budget = (self.hedge_budget + 1).min(MAX_HEDGE_BURST * 10);
    }

    /// Registers a new read and returns its number.
    pub(crate) fn start_read(&mut self, call: CallId, replica: &ReplicaPlace) -> u64 {
        self.last_read += 1;
        self.owners.insert(self.last_read, call);
        self.load.entry(replica.server).or_default().reads += 1;
        self.last_read
    }

    /// Requests a byte range from a replica.
    pub(super) fn request_range(
        &mut self,
        cx: &mut Context<'_>,
        call: CallId,
        replica: ReplicaPlace,
        wanted: ChunkRange,
    ) -> Flight {
        let SealedChunk { chunk, version, .. } = wanted.chunk;
        let ByteRange { offset, length } = wanted.range;
        let token = replica.token;
        self.send(cx, call, replica, |read| ReadMessage::Request {
            read,
            chunk,
            version,
            offset,
            length,
            token,
        })
    }

    /// Sends the request that `request` makes from a new read number.
    pub(super) fn send(
        &mut self,
        cx: &mut Context<'_>,
        call: CallId,
        replica: ReplicaPlace,
        request: impl FnOnce(u64) -> ReadMessage,
    ) -> Flight {
        let read = self.start_read(call, &replica);
        cx.send(Peer::Dial(replica.address.clone()), request(read));
        let expires = cx.now + ms(cx.config.read_timeout_ms.max(1));
        Flight { read, replica, sent_at: cx.now, expires, late_at: None }
    }

    /// Unregisters a read that has completed or was abandoned.
    pub(crate) fn finish_read(&mut self, read: u64, replica: &ReplicaPlace) {
        if self.owners.remove(&read).is_none() {
            return;
        }
        if let Some(load) = self.load.get_mut(&replica.server) {
            load.reads -= 1;
            if load.reads == 0 {
                self.load.remove(&replica.server);
            }
        }
    }

    /// Returns the number of reads in flight, and the number of servers that they go to.
    pub(crate) fn in_flight(&self) -> (usize, usize) {
        (self.owners.len(), self.load.len())
    }

    /// Returns the number of servers that failed recently.
    pub(crate) fn suspects(&self) -> usize {
        self.suspects.len()
    }

    /// Forgets expired suspicions. A chunkserver that is gone permanently never clears its own by delivering
    /// data.
    pub(crate) fn expire_suspects(&mut self, now: Time) {
        self.suspects.retain(|_, (until, _)| *until > now);
    }

    pub(super) fn suspect(&mut self, server: ServerId, until: Time) {
        self.suspects.insert(server, (until, None));
    }

    /// Suspects a server until it replies to a read that another source has served. Avoiding the only holder
    /// of a shard costs k reads for each piece, which a short delay does not justify.
    pub(super) fn suspect_until_reply(&mut self, flight: &Flight, until: Time) {
        self.suspects.insert(flight.replica.server, (until, Some(flight.read)));
    }

    /// Data arrived for a read that no call waits for any more.
    pub(crate) fn on_late_reply(&mut self, read: u64) {
        self.suspects.retain(|_, (_, awaited)| *awaited != Some(read));
    }

    /// A server delivered data.
    pub(super) fn on_delivery(&mut self, now: Time, server: ServerId) {
        self.suspects.remove(&server);
        if let Some(load) = self.load.get_mut(&server) {
            load.last_delivery = now;
        }
    }
}

fn moving_average(average: Option<Span>, sample: Span) -> Span {
    Span(average.map_or(sample.0, |average| average.0 - average.0 / 8 + sample.0 / 8))
}
