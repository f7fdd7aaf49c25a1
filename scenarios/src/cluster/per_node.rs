//! Per-node state for checkers. It is looked up on every input, so the lookup compares the names' addresses
//! before their contents.

/// A map from a few node names to values.
#[derive(Clone, Debug)]
pub(crate) struct PerNode<T>(Vec<Slot<T>>);

#[derive(Clone, Debug)]
struct Slot<T> {
    node: String,
    /// The address of the name in the last lookup. The world stores each name only once.
    address: usize,
    value: T,
}

impl<T> Default for PerNode<T> {
    fn default() -> Self {
        PerNode(Vec::new())
    }
}

impl<T: Default> PerNode<T> {
    /// Returns a node's value, inserting the default if there is none.
    pub(crate) fn of(&mut self, node: &str) -> &mut T {
        let address = node.as_ptr() as usize;
        let is_same_address = |slot: &Slot<T>| slot.address == address && slot.node == node;
        let at = self
            .0
            .iter()
            .position(is_same_address)
            .or_else(|| self.0.iter().position(|slot| slot.node == node));
        let at = at.unwrap_or_else(|| {
            self.0.push(Slot { node: node.to_owned(), address, value: T::default() });
            self.0.len() - 1
        });
        let slot = &mut self.0[at];
        slot.address = address;
        &mut slot.value
    }

    /// Returns a node's value, if any.
    pub(crate) fn get(&self, node: &str) -> Option<&T> {
        self.0.iter().find(|slot| slot.node == node).map(|slot| &slot.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_names_at_different_addresses_share_a_slot() {
        let mut counts: PerNode<u32> = PerNode::default();
        let names = ["cs0", "cs1", "cs10"];
        for round in 1..4 {
            for name in names {
                let elsewhere = name.to_owned();
                *counts.of(&elsewhere) += 1;
                assert_eq!(counts.get(name), Some(&round));
            }
        }
        assert_eq!(counts.get("cs2"), None);
    }
}
