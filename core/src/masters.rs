//! Where a cluster's masters are, as one who needs them knows it. What settings name are seeds: a master that answers tells of all of them,
//! and those go first from then on. The seeds stay, for a master may call itself by an address that can't be reached from everywhere.

use alloc::vec::Vec;

use crate::id::Address;

/// The most masters that are taken in from one who tells of them.
pub const MASTERS_MAX: usize = 16;

/// Addresses to try.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Masters {
    named: Vec<Address>,
    told: Vec<Address>,
}

impl Masters {
    /// As settings name them.
    pub fn new(named: Vec<Address>) -> Masters {
        Masters { named, told: Vec::new() }
    }

    /// Takes the word of a master. Returns whether it is news. Who names nobody has no others, or is of an earlier release.
    pub fn learn(&mut self, masters: Vec<Address>) -> bool {
        let mut told: Vec<Address> = Vec::new();
        // Where a master was lost and another one took its place, both have that address for a while.
        for address in masters {
            if told.len() < MASTERS_MAX && !told.contains(&address) {
                told.push(address);
            }
        }
        let is_news = !told.is_empty() && told != self.told;
        if is_news {
            self.told = told;
        }
        is_news
    }

    /// Takes one more that was heard of.
    pub fn add(&mut self, address: &Address) {
        if !self.iter().any(|known| known == address) && self.told.len() < MASTERS_MAX {
            self.told.push(address.clone());
        }
    }

    /// What a master told last.
    pub fn told(&self) -> &[Address] {
        &self.told
    }

    /// All of them, each once.
    pub fn iter(&self) -> impl Iterator<Item = &Address> {
        self.told.iter().chain(self.named.iter().filter(|named| !self.told.contains(named)))
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether there is nobody to ask.
    pub fn is_empty(&self) -> bool {
        self.named.is_empty() && self.told.is_empty()
    }

    /// Who is asked after `address`: the others take turns.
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
    fn those_that_a_master_names_go_first_and_seeds_stay() {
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
        assert_eq!(round("of old"), addresses("c b d a"), "whoever left is followed by the first");
    }

    #[test]
    fn nobody_fills_the_memory_with_masters() {
        let mut masters = Masters::default();
        assert!(masters.is_empty() && masters.after(&Address::new("a")).is_none());
        masters.learn((0..100).map(|n| Address::new(&alloc::format!("m{n}"))).collect());
        assert_eq!(masters.len(), MASTERS_MAX);
    }
}
