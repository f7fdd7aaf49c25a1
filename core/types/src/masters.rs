//! The master addresses that a client or chunkserver knows. The configured addresses are seeds: any master
//! that responds lists all masters, and those are tried first from then on. The seeds are kept, because a
//! master may advertise an address that is not reachable from everywhere.

use alloc::vec::Vec;

use crate::id::Address;

/// Maximum number of addresses accepted from a master's list.
pub const MAX_MASTER_ADDRESSES: usize = 16;

/// Addresses to try.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Masters {
    seeds: Vec<Address>,
    learned: Vec<Address>,
}

impl Masters {
    /// Creates the list from the configured addresses.
    pub fn new(seeds: Vec<Address>) -> Masters {
        Masters { seeds, learned: Vec::new() }
    }

    /// Stores the list that a master reported, and returns whether it has changed. An empty list, from a
    /// single master or an earlier release, is ignored.
    pub fn learn(&mut self, masters: Vec<Address>) -> bool {
        let mut learned: Vec<Address> = Vec::new();
        // A lost master and its successor share an address for a while.
        for address in masters {
            if learned.len() < MAX_MASTER_ADDRESSES && !learned.contains(&address) {
                learned.push(address);
            }
        }
        let has_changed = !learned.is_empty() && learned != self.learned;
        if has_changed {
            self.learned = learned;
        }
        has_changed
    }

    /// Adds one address, unless it is known or the list is full.
    pub fn add(&mut self, address: &Address) {
        if !self.iter().any(|known| known == address) && self.learned.len() < MAX_MASTER_ADDRESSES {
            self.learned.push(address.clone());
        }
    }

    /// Returns the addresses learned from masters.
    pub fn learned(&self) -> &[Address] {
        &self.learned
    }

    /// Returns all addresses without duplicates, the learned ones first.
    pub fn iter(&self) -> impl Iterator<Item = &Address> {
        self.learned.iter().chain(self.seeds.iter().filter(|seed| !self.learned.contains(seed)))
    }

    /// Returns the number of addresses.
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Returns whether no address is known.
    pub fn is_empty(&self) -> bool {
        self.seeds.is_empty() && self.learned.is_empty()
    }

    /// Returns the address to try after `address`, in round-robin order.
    pub fn after(&self, address: &Address) -> Option<&Address> {
        let next = self.iter().skip_while(|other| *other != address).nth(1);
        next.or_else(|| self.iter().next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(names: &str) -> Vec<Address> {
        names.split_whitespace().map(Address::new).collect()
    }

    #[test]
    fn learned_addresses_come_first_and_seeds_are_kept() {
        let mut masters = Masters::new(addresses("a b"));
        assert!(masters.learn(addresses("c b d")));
        assert!(!masters.learn(addresses("c b b d c")) && !masters.learn(Vec::new()));
        let rotation_from = |from: &str| {
            let mut current = Address::new(from);
            let mut names = Vec::new();
            for _ in 0..masters.len() {
                current = masters.after(&current).unwrap().clone();
                names.push(current.clone());
            }
            names
        };
        assert_eq!(rotation_from("b"), addresses("d a c b"));
        assert_eq!(
            rotation_from("of old"),
            addresses("c b d a"),
            "an unknown address is followed by the first"
        );
    }

    #[test]
    fn number_of_learned_addresses_is_bounded() {
        let mut masters = Masters::default();
        assert!(masters.is_empty() && masters.after(&Address::new("a")).is_none());
        masters.learn((0..100).map(|n| Address::new(&alloc::format!("m{n}"))).collect());
        assert_eq!(masters.len(), MAX_MASTER_ADDRESSES);
    }
}
