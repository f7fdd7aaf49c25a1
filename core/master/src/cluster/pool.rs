//! The servers that can write to one kind of medium, by rack. Placement samples from it.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use cairn_core_types::id::ServerId;
use cairn_core_types::rng::Rng;

/// A server's rack, and an upper bound on the free bytes of its emptiest volume in the pool.
pub(super) type Slot<'a> = (&'a str, u64);

/// The members of a pool in one rack.
#[derive(Clone, Debug, Default)]
pub(super) struct Rack {
    pub(super) name: String,
    /// Sorted.
    pub(super) servers: Vec<ServerId>,
    by_room: BTreeSet<(u64, ServerId)>,
}

impl Rack {
    /// Returns the servers that may have a volume with `floor` bytes free. No others have one.
    pub(super) fn with_room(&self, floor: u64) -> impl Iterator<Item = ServerId> {
        self.by_room.iter().rev().take_while(move |(room, _)| *room >= floor).map(|(_, id)| *id)
    }
}

/// Both lists are sorted vectors, because sampling needs random access and membership changes rarely.
#[derive(Clone, Debug, Default)]
pub(super) struct Pool {
    pub(super) servers: Vec<ServerId>,
    pub(super) racks: Vec<Rack>,
}

impl Pool {
    /// Moves a server from its `old` slot to its `new` one. `None` is outside the pool.
    pub(super) fn update(&mut self, id: ServerId, old: Option<Slot<'_>>, new: Option<Slot<'_>>) {
        let changes_rack = old.map(|(rack, _)| rack) != new.map(|(rack, _)| rack);
        if let Some((name, room)) = old
            && let Ok(at) = self.find_rack(name)
        {
            let rack = &mut self.racks[at];
            rack.by_room.remove(&(room, id));
            if changes_rack {
                self.servers.retain(|other| *other != id);
                rack.servers.retain(|other| *other != id);
                if rack.servers.is_empty() {
                    self.racks.remove(at);
                }
            }
        }
        let Some((name, room)) = new else { return };
        let at = self.find_rack(name).unwrap_or_else(|at| {
            self.racks.insert(at, Rack { name: name.into(), ..Rack::default() });
            at
        });
        self.racks[at].by_room.insert((room, id));
        if changes_rack {
            for servers in [&mut self.servers, &mut self.racks[at].servers] {
                servers.insert(servers.partition_point(|other| *other < id), id);
            }
        }
    }

    fn find_rack(&self, name: &str) -> Result<usize, usize> {
        self.racks.binary_search_by(|rack| rack.name.as_str().cmp(name))
    }
}

/// Visits every item once, from a random start and with a random stride. Unlike a shuffle, it costs nothing
/// for the items that the caller does not take.
pub(super) fn random_order<'a, T>(items: &'a [T], rng: &mut Rng) -> impl Iterator<Item = &'a T> + use<'a, T> {
    let len = items.len() as u64;
    let start = rng.below(len);
    let mut stride = 1 + rng.below(len);
    while len > 0 && gcd(stride, len) != 1 {
        stride += 1;
    }
    (0..len).map(move |step| &items[((start + step * stride) % len) as usize])
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_order_is_a_permutation() {
        let rng = &mut Rng::new(1);
        for len in (0..40).flat_map(|len| [len; 10]) {
            let items: Vec<u32> = (0..len).collect();
            let mut visited: Vec<u32> = random_order(&items, rng).copied().collect();
            visited.sort_unstable();
            assert_eq!(visited, items);
        }
    }

    #[test]
    fn servers_follow_their_rack_and_their_room() {
        let mut pool = Pool::default();
        pool.update(ServerId(2), None, Some(("b", 5)));
        pool.update(ServerId(1), None, Some(("b", 9)));
        pool.update(ServerId(3), None, Some(("a", 1)));
        pool.update(ServerId(1), Some(("b", 9)), Some(("b", 4)));
        pool.update(ServerId(3), Some(("a", 1)), Some(("b", 7)));
        let [rack] = &pool.racks[..] else { panic!("one rack, not {pool:?}") };
        assert_eq!(Vec::from_iter(rack.with_room(5)), [3, 2].map(ServerId));
        assert_eq!([&pool.servers, &rack.servers], [&[1, 2, 3].map(ServerId); 2]);
        pool.update(ServerId(2), Some(("b", 5)), None);
        assert_eq!([&pool.servers, &pool.racks[0].servers], [&[1, 3].map(ServerId); 2]);
    }
}
