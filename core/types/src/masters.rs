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
    named: Vec<Address>,
    told: Vec<Address>,
}

impl Masters {
    /// Creates the list from the configured addresses.
    pub fn new(named: Vec<Address>) -> Masters {
        Masters { named, told: Vec::new() }
    }

    /// Stores the list that a master reported, and returns whether it has changed. An empty list, from a
    /// single master or an earlier release, is ignored.
    pub fn learn(&mut self, masters: Vec<Address>) -> bool {
        let mut told: Vec<Address> = Vec::new();
        // A lost master and its successor share an address for a while.
        for address in masters {
            if told.len() < MAX_MASTER_ADDRESSES && !told.contains(&address) {
                told.push(address);
            }
        }
        let is_news = !told.is_empty() && told != self.told;
        if is_news {
            self.told = told;
        }
        is_news
    }

    /// Adds one address, unless it is known or the list is full.
    pub fn add(&mut self, address: &Address) {
        if !self.iter().any(|known| known == address) && self.told.len() < MAX_MASTER_ADDRESSES {
            self.told.push(address.clone());
        }
    }

    /// Returns the addresses learned from masters.
    pub fn told(&self) -> &[Address] {
        &self.told
    }

    /// Returns all addresses without duplicates, the learned ones first.
    pub fn iter(&self) -> impl Iterator<Item = &Address> {
        self.told.iter().chain(self.named.iter().filter(|named| !self.told.contains(named)))
    }

    /// Returns the number of addresses.
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Returns whether no address is known.
    pub fn is_empty(&self) -> bool {
        self.named.is_empty() && self.told.is_empty()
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
        let round = |from: &str| {
            let mut at = Address::new(from);
            let mut names = Vec::new();
            for _ in 0..masters.len() {
                at = masters.after(&at).unwrap().clone();
                names.push(at.clone());
            }
            names
        };
        assert_eq!(round("b"), addresses("d a c b"));
        assert_eq!(round("of old"), addresses("c b d a"), "an unknown address is followed by the first");
    }

    #[test]
    fn number_of_learned_addresses_is_bounded() {
        let mut masters = Masters::default();
        assert!(masters.is_empty() && masters.after(&Address::new("a")).is_none());
        masters.learn((0..100).map(|n| Address::new(&alloc::format!("m{n}"))).collect());
        assert_eq!(masters.len(), MAX_MASTER_ADDRESSES);
    }
}
