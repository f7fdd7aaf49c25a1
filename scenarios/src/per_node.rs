//! What checkers keep of each node. It is looked up at every input, so names are compared only where they can be the same.

/// Something for each of a few nodes.
#[derive(Clone, Debug)]
pub(crate) struct PerNode<T>(Vec<Slot<T>>);

#[derive(Clone, Debug)]
struct Slot<T> {
    node: String,
    /// Where the name lay that it was asked for last: the world has each name but once.
    address: usize,
    value: T,
}

impl<T> Default for PerNode<T> {
    fn default() -> Self {
        PerNode(Vec::new())
    }
}

impl<T: Default> PerNode<T> {
    /// What is kept of a node, made if there is nothing yet.
    pub(crate) fn of(&mut self, node: &str) -> &mut T {
        let address = node.as_ptr() as usize;
        let is_it = |kept: &Slot<T>| kept.address == address && kept.node == node;
        let at = self.0.iter().position(is_it).or_else(|| self.0.iter().position(|kept| kept.node == node));
        let at = at.unwrap_or_else(|| {
            self.0.push(Slot { node: node.to_owned(), address, value: T::default() });
            self.0.len() - 1
        });
        let kept = &mut self.0[at];
        kept.address = address;
        &mut kept.value
    }

    /// What is kept of a node, if anything is.
    pub(crate) fn get(&self, node: &str) -> Option<&T> {
        self.0.iter().find(|kept| kept.node == node).map(|kept| &kept.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_the_same_wherever_it_lies() {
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
