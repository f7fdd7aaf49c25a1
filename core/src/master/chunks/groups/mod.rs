//! Cold data in groups (`docs/internals/erasure-coding.md`). `choosing.rs` finds chunks for new groups, `making.rs` has their parity made, `health.rs` knows which
//! groups need something, and `mending.rs` sees to it. Here is what all of them ask: where members are, and whether a group is whole.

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

/// A member of a group, or one that is to be.
#[derive(Clone, Copy, Debug, Hash)]
struct Part {
    sealed: SealedChunk,
    goal: Goal,
    /// Files or snapshots may refer to it.
    is_living: bool,
    /// Besides, it has parity in place of replicas.
    is_coded: bool,
    /// Or its group is dissolved.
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

/// Which replicas count.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Counting {
    /// Good ones on disks.
    There,
    /// Of these, those that are to stay.
    Staying,
    /// Of these, those that their servers vouch for in their present sessions: others may be dropped because of them.
    Sure,
}

impl Master {
    fn part(&self, id: ChunkId) -> Option<Part> {
        Part::of(id, &self.catalog.chunk(id)?)
    }

    /// The members of a sealed group, in the order of its code.
    fn parts(&self, name: ChunkId) -> Option<(Code, Vec<Part>)> {
        let group = self.catalog.group(name)?;
        Some((group.code(), group.members(name).map(|id| self.part(id)).collect::<Option<_>>()?))
    }

    /// Replicas that can be read, the good ones first.
    fn readable(&self, part: &Part) -> impl Iterator<Item = (Quality, Replica)> + use<> {
        let replicas = self.chunks.locations.replicas(part.id(), Some((part.sealed, part.goal)));
        replicas.into_iter().filter(|(quality, _)| *quality != Quality::Bad)
    }

    /// Servers that have a member, and can be reached.
    fn sources(&self, part: &Part) -> Vec<ServerId> {
        self.readable(part).map(|(_, r)| r.server).filter(|id| self.servers.peer(*id).is_some()).collect()
    }

    /// Where each member is. The emptiest servers come first, and the one that a member is being moved from last.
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

    /// Servers that new members could be on.
    fn hosts(&self) -> impl Iterator<Item = &Server> {
        self.hosts_with_ids().map(|(_, server)| server)
    }

    fn hosts_with_ids(&self) -> impl Iterator<Item = (ServerId, &Server)> {
        self.servers.iter().filter(|(id, server)| server.live && self.stays(*id) && server.has_disk())
    }

    /// How many of them each rack has.
    fn hosts_by_rack(&self) -> Vec<usize> {
        let mut racks: BTreeMap<&str, usize> = BTreeMap::new();
        self.hosts().for_each(|server| *racks.entry(&server.rack).or_default() += 1);
        racks.into_values().collect()
    }

    /// How many members of a group one rack may have.
    fn per_rack(&self, code: Code) -> usize {
        let mut racks = self.hosts().map(|server| &server.rack);
        let first = racks.next();
        if racks.any(|rack| Some(rack) != first) {
            rack_limit(code, &self.hosts_by_rack())
        } else {
            usize::MAX
        }
    }

    /// A server of its own for as many members as can have one, and whether each has one and no rack has too many.
    fn best_homes<'a>(&self, code: Code, places: &[Vec<Place<'a>>]) -> (Vec<Option<Place<'a>>>, bool) {
        match homes(places, self.per_rack(code)) {
            spread if is_whole(&spread) => (spread, true),
            _ => (homes(places, usize::MAX), false),
        }
    }

    /// Whether a member has all of its replicas, so that it needs no group.
    fn stands_alone(&self, part: &Part) -> bool {
        let sure = self.places_of(&[*part], Counting::Sure).concat();
        !part.is_coded && sure.into_iter().collect::<BTreeSet<_>>().len() >= part.goal.replicas.into()
    }

    /// Whether any chunk has one replica because of a group.
    pub(super) fn is_needed_group(&self, name: ChunkId) -> bool {
        self.parts(name).is_some_and(|(_, parts)| parts.iter().any(|part| part.is_coded))
    }

    /// Whether a group can do without one server's replica of a member: it is whole without it, and in racks as well as with it.
    pub(super) fn group_spares(&self, name: ChunkId, chunk: ChunkId, server: ServerId) -> bool {
        let Some((code, parts)) = self.parts(name) else { return false };
        let Some(member) = parts.iter().position(|part| part.id() == chunk) else { return false };
        if parts[member].goal.replicas > 1 && !parts.iter().any(|part| part.is_coded) {
            return true;
        }
        if self.chunks.coder.may_end(name) {
            // Then the chunk's replicas are all that it has.
            return false;
        }
        let mut places = self.places_of(&parts, Counting::Sure);
        let (_, was_spread) = self.best_homes(code, &places);
        places[member].retain(|(id, _)| *id != server);
        let (homes, is_spread) = self.best_homes(code, &places);
        is_whole(&homes) && (is_spread || !was_spread)
    }

    /// The server on which a member counts for its group, if that is whole.
    pub(super) fn home_of(&self, name: ChunkId, chunk: ChunkId) -> Option<ServerId> {
        let (code, parts) = self.parts(name)?;
        let (homes, _) = self.best_homes(code, &self.places_of(&parts, Counting::Sure));
        let member = parts.iter().position(|part| part.id() == chunk)?;
        homes[member].filter(|_| is_whole(&homes)).map(|(server, _)| server)
    }

    /// Where the other members count, or are on their way to.
    fn others<'a>(&'a self, code: Code, parts: &[Part], chunk: ChunkId) -> Vec<Place<'a>> {
        let others: Vec<Part> = parts.iter().copied().filter(|part| part.id() != chunk).collect();
        let places = self.places_of(&others, Counting::Staying);
        let homes = spread_evenly(&places, self.best_homes(code, &places).0);
        let coming = others.iter().flat_map(|part| self.chunks.repair.targets(part.id()));
        homes.into_iter().flatten().chain(coming.filter_map(|id| Some((id, self.rack_of(id)?)))).collect()
    }

    /// Servers that are no place for a chunk that is a member of a group: another member is there, or as many as may be are in their rack.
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

    /// What a server adds up to get a member out of these k others.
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

    /// What a reader is told of a chunk's group. `with_members`: who may read all files gets the places of the others.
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
