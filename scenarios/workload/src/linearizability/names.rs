//! The sequential specification of a set of names: the namespace of [`Tree`], without a trash.

use super::Specification;
use super::history::Call;
use crate::model::tree_after;
use crate::operation::{Operation, Outcome};
use crate::tree::Tree;

/// Names in one directory that exists from the beginning.
#[derive(Clone, Debug)]
pub struct Names {
    pub root: String,
}

impl Specification for Names {
    type State = Tree;
    type Call = Call;

    fn initial(&self) -> Tree {
        let mut tree = Tree::default();
        let mkdir = Operation::Mkdir { path: self.root.clone(), parents: true };
        tree.apply(&mkdir).expect("mkdir cannot fail in an empty tree");
        tree
    }

    fn apply_completed(&self, state: &Tree, call: &Call) -> Option<Tree> {
        let mut next = tree_after(state, &call.operation, &call.outcome)?;
        next.empty_trash();
        Some(next)
    }

    fn apply_unacknowledged(&self, state: &Tree, call: &Call) -> Option<Tree> {
        if !call.operation.is_change() || matches!(call.outcome, Outcome::Refused(_)) {
            return None;
        }
        let mut next = state.clone();
        next.apply(&call.operation).ok()?;
        next.empty_trash();
        (next != *state).then_some(next)
    }
}
