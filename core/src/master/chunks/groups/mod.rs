//! Erasure coding of cold data (`docs/internals/erasure-coding.md`).
//!
//! The submodules select chunks for new stripes, encode them, assess their health and repair them. This
//! module has the queries that they share: where the shards of a stripe are, and whether it is complete, with
//! every shard on a server of its own.

pub(in crate::master) mod choosing;
pub(in crate::master) mod health;
pub(in crate::master) mod homes;
pub(in crate::master) mod making;
mod mending;
mod merging;
mod restoring;
mod risk;
mod tolerance;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use self::homes::{Place, homes, is_whole};
use self::tolerance::{rack_limit, spread_evenly};
use super::locations::{Goal, Quality, Replica};
use crate::code::Code;
use crate::id::{ChunkId, ServerId};
use crate::master::Master;
use crate::master::catalog::{Chunk, GroupRole};
use crate::master::chunks::few::sort_few;
use crate::master::servers::Server;
use crate::message::{GroupMember, GroupPlan, SealedChunk, Term};

/// A shard of a stripe, or a chunk that is about to become one.
#[derive(Clone, Copy, Debug, Hash)]
struct Part {
    sealed: SealedChunk,
    goal: Goal,
    /// Whether files or snapshots may refer to it.
    is_living: bool,
    /// Whether it is live and protected by parity instead of replicas.
    is_coded: bool,
    /// Whether its stripe is dissolved, so that it returns to replicas.
    is_leaving: bool,
}

impl Part {
    fn of(id: ChunkId, chunk: &Chunk) -> Option<Part> {
        Some(Part {
            sealed: chunk.sealed(id)?,
            goal: Goal::of(chunk),
            is_living: chunk.is_living(),
            is_coded: chunk.is_coded(),
            is_leaving: matches!(chunk.group, Some((_, GroupRole::Leaving))),
        })
    }

    fn id(&self) -> ChunkId {
        self.sealed.chunk
    }
}

/// Which replicas of a shard to count. Each variant is a subset of the previous one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Counting {
    /// Good replicas on durable media.
    There,
    /// Only those that are not on a draining server or a read-only disk.
    Staying,
    /// Only those that their server has confirmed in its current session. Only these can justify dropping
    /// another replica.
    Sure,
}

impl Master {
    fn part(&self, id: ChunkId) -> Option<Part> {
        Part::of(id, &self.catalog.chunk(id)?)
    }

    /// Returns the code and the shards of a sealed stripe, data first and then parity.
    fn parts(&self, name: ChunkId) -> Option<(Code, Vec<Part>)> {
        let group = self.catalog.group(name)?;
        Some((group.code(), group.members(name).map(|id| self.part(id)).collect::<Option<_>>()?))
    }

    /// Returns the readable replicas of a shard, good ones first.
    fn readable(&self, part: &Part) -> impl Iterator<Item = (Quality, Replica)> + use<> {
        let replicas = self.chunks.locations.replicas(part.id(), Some((part.sealed, part.goal)));
        replicas.into_iter().filter(|(quality, _)| *quality != Quality::Bad)
    }

    /// Returns the connected servers that have a readable replica of a shard.
    fn sources(&self, part: &Part) -> Vec<ServerId> {
        self.readable(part).map(|(_, r)| r.server).filter(|id| self.servers.peer(*id).is_some()).collect()
    }

    /// Returns the locations of each shard. The emptiest servers come first, and the source of a move comes
    /// last.
    fn places_of(&self, parts: &[Part], counting: Counting) -> Vec<Vec<Place<'_>>> {
        let of = |part: &Part| {
            let counts = |r: &Replica| match counting {
                Counting::There => self.chunks.locations.lasts(r, part.goal),
                Counting::Staying => self.stays_with(r, part.goal),
                Counting::Sure => {
                    self.stays_with(r, part.goal) && r.is_confirmed() && self.servers.vouches(r.server)
                }
            };
            let good = self.readable(part).filter(|(quality, r)| *quality == Quality::Good && counts(r));
            let mut servers: Vec<(ServerId, &Server)> =
                good.filter_map(|(_, r)| Some((r.server, self.servers.by_id(r.server)?))).collect();
            let leaves = self.chunks.mover.source(part.id()).map(|(server, _)| server);
            sort_few(&mut servers, |(id, server)| {
                (Some(*id) == leaves, core::cmp::Reverse(server.free_bytes()))
            });
            servers.into_iter().map(|(id, server)| (id, server.rack.as_str())).collect()
        };
        parts.iter().map(of).collect()
    }

    /// Returns the servers that can host new shards.
    fn hosts(&self) -> impl Iterator<Item = &Server> {
        self.hosts_with_ids().map(|(_, server)| server)
    }

    fn hosts_with_ids(&self) -> impl Iterator<Item = (ServerId, &Server)> {
        self.servers.iter().filter(|(id, server)| server.live && self.stays(*id) && server.has_disk())
    }

    /// Returns the number of hosts in each rack.
    fn hosts_by_rack(&self) -> Vec<usize> {
        let mut racks: BTreeMap<&str, usize> = BTreeMap::new();
        self.hosts().for_each(|server| *racks.entry(&server.rack).or_default() += 1);
        racks.into_values().collect()
    }

    /// Returns the maximum number of shards of one stripe in a rack.
    fn per_rack(&self, code: Code) -> usize {
        let mut racks = self.hosts().map(|server| &server.rack);
        let first = racks.next();
        if racks.any(|rack| Some(rack) != first) {
            rack_limit(code, &self.hosts_by_rack())
        } else {
            usize::MAX
        }
    }

    /// Assigns as many shards as possible to distinct servers. Also returns whether all are assigned within
    /// the rack limit.
    fn best_homes<'a>(&self, code: Code, places: &[Vec<Place<'a>>]) -> (Vec<Option<Place<'a>>>, bool) {
        match homes(places, self.per_rack(code)) {
            spread if is_whole(&spread) => (spread, true),
            _ => (homes(places, usize::MAX), false),
        }
    }

    /// Returns whether a chunk has all its replicas and so does not depend on its stripe.
    fn stands_alone(&self, part: &Part) -> bool {
        let sure = self.places_of(&[*part], Counting::Sure).concat();
        !part.is_coded && sure.into_iter().collect::<BTreeSet<_>>().len() >= part.goal.replicas.into()
    }

    /// Returns whether any chunk relies on this stripe instead of replicas.
    pub(super) fn is_needed_group(&self, name: ChunkId) -> bool {
        self.parts(name).is_some_and(|(_, parts)| parts.iter().any(|part| part.is_coded))
    }

    /// Returns whether the copy of a shard on `server` can be dropped: without it the stripe is still
    /// complete, and no worse spread over racks.
    pub(super) fn group_spares(&self, name: ChunkId, chunk: ChunkId, server: ServerId) -> bool {
        let Some((code, parts)) = self.parts(name) else { return false };
        let Some(member) = parts.iter().position(|part| part.id() == chunk) else { return false };
        if parts[member].goal.replicas > 1 && !parts.iter().any(|part| part.is_coded) {
            return true;
        }
        if self.chunks.coder.may_end(name) {
            // The stripe may be about to end, which leaves the chunk with only its replicas.
            return false;
        }
        let mut places = self.places_of(&parts, Counting::Sure);
        let (_, was_spread) = self.best_homes(code, &places);
        places[member].retain(|(id, _)| *id != server);
        let (homes, is_spread) = self.best_homes(code, &places);
        is_whole(&homes) && (is_spread || !was_spread)
    }

    /// Returns the server to which a shard is assigned, if its stripe is complete.
    pub(super) fn home_of(&self, name: ChunkId, chunk: ChunkId) -> Option<ServerId> {
        let (code, parts) = self.parts(name)?;
        let (homes, _) = self.best_homes(code, &self.places_of(&parts, Counting::Sure));
        let member = parts.iter().position(|part| part.id() == chunk)?;
        homes[member].filter(|_| is_whole(&homes)).map(|(server, _)| server)
    }

    /// Returns the servers to which the other shards are assigned or are being copied.
    fn others<'a>(&'a self, code: Code, parts: &[Part], chunk: ChunkId) -> Vec<Place<'a>> {
        let others: Vec<Part> = parts.iter().copied().filter(|part| part.id() != chunk).collect();
        let places = self.places_of(&others, Counting::Staying);
        let homes = spread_evenly(&places, self.best_homes(code, &places).0);
        let coming = others.iter().flat_map(|part| self.chunks.repair.targets(part.id()));
        homes.into_iter().flatten().chain(coming.filter_map(|id| Some((id, self.rack_of(id)?)))).collect()
    }

    /// Returns a predicate for the servers that must not receive this shard: they hold another shard of the
    /// stripe, or their rack is at its limit.
    pub(super) fn barred_for(&self, chunk: ChunkId, goal: Goal) -> impl Fn(ServerId) -> bool {
        let group = goal.only_group().and_then(|name| self.parts(name));
        let (taken, per_rack) = group.map_or((Vec::new(), usize::MAX), |(code, parts)| {
            (self.others(code, &parts, chunk), self.per_rack(code))
        });
        move |id| {
            let crowd = taken.iter().filter(|(_, rack)| Some(*rack) == self.rack_of(id)).count();
            crowd >= per_rack || taken.iter().any(|(server, _)| *server == id)
        }
    }

    /// Returns the coefficients and sources from which server `adder` computes shard `wanted` out of the k
    /// shards in `from`.
    fn terms(
        &self,
        (code, parts): (Code, &[Part]),
        wanted: usize,
        from: &[usize],
        adder: ServerId,
    ) -> Option<Vec<Term>> {
        let term = |(factor, member): (u8, &usize)| {
            let (chunk, mut servers) = (parts[*member].sealed, self.sources(&parts[*member]));
            sort_few(&mut servers, |id| (*id == adder, self.chunks.repair.streams(*id)));
            let address = |id: &ServerId| Some(self.servers.by_id(*id)?.address.clone());
            let sources: Vec<_> = servers.iter().map(address).collect::<Option<_>>()?;
            let tokens = self.access.read_tokens((chunk.chunk, chunk.version), servers.into_iter());
            (!sources.is_empty()).then_some(Term { factor, chunk, sources, tokens })
        };
        code.factors(wanted, from)?.into_iter().zip(from).map(term).collect()
    }

    /// Returns the description of a chunk's stripe for a reader. With `with_members`, for callers that may
    /// read all files, it includes the locations of all shards.
    pub(in crate::master) fn group_plan(
        &mut self,
        chunk: ChunkId,
        with_members: bool,
    ) -> Option<Box<GroupPlan>> {
        let (code, parts) = self.parts(self.catalog.chunk(chunk)?.group?.0)?;
        let place = parts.iter().position(|part| part.id() == chunk)? as u8;
        let there = parts.iter().filter(|part| !self.sources(part).is_empty()).count() as u8;
        let member = |part: &Part| {
            let mut replicas = self.places(part.id());
            replicas.retain(|replica| self.servers.peer(replica.server).is_some());
            GroupMember { chunk: part.sealed, replicas }
        };
        let members = parts.iter().filter(|_| with_members).map(member).collect();
        Some(Box::new(GroupPlan { code, place, there, members }))
    }
}
