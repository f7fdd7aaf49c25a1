//! The reference model: every state that a user's files may be in, given the responses that it received. If
//! no state remains, an invariant is violated.

use cairn_core::error::MasterError;

use crate::content::Content;
use crate::operation::{Operation, Outcome};
use crate::tree::{ErrorClass, Node, Tree};

/// Maximum number of changes with an unknown outcome per user. At the limit, the user only reads.
pub const MAX_PENDING_CHANGES: usize = 3;

/// One possible state: the tree, and the changes with lost responses that may still take effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct PossibleState {
    tree: Tree,
    pending: Vec<Operation>,
}

/// All possible states of one user's part of the namespace. The user's operations are sequential.
#[derive(Clone, Debug)]
pub struct Model {
    states: Vec<PossibleState>,
}

impl Default for Model {
    fn default() -> Self {
        Model { states: vec![PossibleState::default()] }
    }
}

impl Model {
    /// Returns whether the user has reached `MAX_PENDING_CHANGES` and should only read.
    pub fn is_at_pending_limit(&self) -> bool {
        self.states.iter().any(|state| state.pending.len() >= MAX_PENDING_CHANGES)
    }

    /// Returns the files that exist with the same content in every possible state.
    pub fn certain_files(&self) -> Vec<(String, Content)> {
        let mut reachable_states = self.reachable_states();
        let Some(first) = reachable_states.pop() else { return Vec::new() };
        first
            .tree
            .files()
            .filter(|(path, content)| {
                reachable_states.iter().all(|state| state.tree.node(path) == Some(Node::File(*content)))
            })
            .map(|(path, content)| (path.to_owned(), content))
            .collect()
    }

    /// Records the outcome of an operation. Fails if it is impossible in every state.
    pub fn record_outcome(&mut self, operation: &Operation, outcome: &Outcome) -> Result<(), String> {
        match outcome {
            Outcome::Broken(violation) => return Err(violation.clone()),
            Outcome::Failed(_) => return Ok(()),
            _ if matches!(operation, Operation::SetQuota { .. }) => return Ok(()),
            Outcome::Unknown(_) => {
                if operation.is_change() {
                    for state in &mut self.states {
                        state.pending.push(operation.clone());
                    }
                }
                return Ok(());
            }
            _ => {}
        }
        let before = self.reachable_states();
        let possible: Vec<PossibleState> = before
            .iter()
            .filter_map(|state| {
                let tree = tree_after(&state.tree, operation, outcome)?;
                Some(PossibleState { tree, pending: state.pending.clone() })
            })
            .collect();
        if possible.is_empty() {
            return Err(describe_impossible(&before, operation, outcome));
        }
        self.set_states(possible);
        Ok(())
    }

    /// Keeps the states that match the tree that was `found` with no operation in flight. Fails if there is
    /// none.
    pub fn settle(&mut self, found: &[(String, Node)]) -> Result<(), String> {
        let reachable_states = self.reachable_states();
        let found: Vec<(String, Node)> =
            found.iter().map(|(path, node)| (path.clone(), as_seen_by_reader(*node))).collect();
        let found = found.as_slice();
        let same = |state: &PossibleState| {
            state
                .tree
                .nodes()
                .map(|(path, node)| (path.to_owned(), as_seen_by_reader(node)))
                .eq(found.iter().cloned())
        };
        let matching: Vec<PossibleState> =
            reachable_states.iter().filter(|state| same(state)).cloned().collect();
        if matching.is_empty() {
            let expected: Vec<_> =
                reachable_states.iter().map(|state| differences(&state.tree, found)).collect();
            return Err(format!(
                "the tree matches none of {} possible states: {}",
                reachable_states.len(),
                expected.join(" | ")
            ));
        }
        self.set_states(matching);
        Ok(())
    }

    /// Discards the pending changes, which can no longer take effect. Call this after [`Model::settle`].
    pub fn discard_pending(&mut self) {
        let mut states = std::mem::take(&mut self.states);
        states.iter_mut().for_each(|state| state.pending.clear());
        self.set_states(states);
    }

    fn set_states(&mut self, mut states: Vec<PossibleState>) {
        states.sort();
        states.dedup();
        self.states = states;
    }

    /// Returns every state that any subset of the pending changes, in any order, may have produced.
    fn reachable_states(&self) -> Vec<PossibleState> {
        let mut all: Vec<PossibleState> = Vec::new();
        let mut stack = self.states.clone();
        while let Some(state) = stack.pop() {
            for i in 0..state.pending.len() {
                let mut next = state.clone();
                let operation = next.pending.remove(i);
                if next.tree.apply(&operation).is_ok() {
                    stack.push(next);
                }
            }
            all.push(state);
        }
        all.sort();
        all.dedup();
        all
    }
}

/// Returns the state after `operation` ended with `outcome`, or `None` if that is impossible in `tree`.
pub(crate) fn tree_after(tree: &Tree, operation: &Operation, outcome: &Outcome) -> Option<Tree> {
    if let Outcome::Refused(error) = outcome {
        return is_valid_rejection(tree, operation, error).then(|| tree.clone());
    }
    if !is_valid_success(tree, operation, outcome) {
        return None;
    }
    let mut next = tree.clone();
    next.apply(operation).ok()?;
    Some(next)
}

/// Returns whether `outcome` reports the right values for `operation` in this state.
fn is_valid_success(tree: &Tree, operation: &Operation, outcome: &Outcome) -> bool {
    let matches =
        |content: Content, length: u64, crc: u32| length == u64::from(content.length) && crc == content.crc();
    let file_at = |path: &str| match tree.look_up(path) {
        Ok(Node::File(content)) => Some(content),
        _ => None,
    };
    match (operation, outcome) {
        (Operation::Put { content, .. }, Outcome::Stored { length, crc }) => matches(*content, *length, *crc),
        (Operation::DeleteSeen { path }, Outcome::DeletedIfMatched { length, crc }) => {
            file_at(path).is_some_and(|expected| matches(expected, *length, *crc))
        }
        (Operation::Get { path }, Outcome::Read { length, content, crc }) => {
            let Some(expected) = file_at(path) else { return false };
            matches(expected, *length, *crc) && content.is_none_or(|content| content == expected)
        }
        (Operation::GetRange { path, offset, length: wanted }, Outcome::Range { length, bytes }) => {
            let Some(expected) = file_at(path) else { return false };
            *length == u64::from(expected.length) && expected.bytes(*offset, u64::from(*wanted)) == bytes[..]
        }
        (Operation::Stat { path }, Outcome::Attributes { directory, length, crc }) => {
            match tree.look_up(path) {
                Ok(Node::Directory) => *directory && *length == tree.count(path),
                Ok(Node::File(expected)) => !directory && matches(expected, *length, *crc),
                Err(_) => false,
            }
        }
        (Operation::List { path }, Outcome::Names(names)) => {
            tree.look_up(path) == Ok(Node::Directory) && tree.list(path) == *names
        }
        (Operation::Peek { .. }, Outcome::Read { .. }) | (Operation::Abandon { .. }, Outcome::Done) => true,
        (Operation::DeleteSeen { .. }, _) => false,
        (_, Outcome::Done) => operation.is_change(),
        _ => false,
    }
}

/// Returns whether `error` is a correct response in this state.
fn is_valid_rejection(tree: &Tree, operation: &Operation, error: &MasterError) -> bool {
    let Some(class) = ErrorClass::of(error) else { return false };
    let acceptable = match operation {
        // Nothing is known about other users' files. An abandoned upload is rejected like any other.
        Operation::Peek { .. } => vec![ErrorClass::NotFound, ErrorClass::NotADirectory],
        Operation::Abandon { path, .. }
        | Operation::Get { path }
        | Operation::GetRange { path, .. }
        | Operation::Stat { path }
        | Operation::List { path } => match (operation, tree.look_up(path)) {
            (_, Err(classes)) => classes,
            (Operation::Abandon { .. }, Ok(Node::Directory)) => {
                vec![ErrorClass::IsADirectory, ErrorClass::Exists]
            }
            (Operation::Get { .. } | Operation::GetRange { .. }, Ok(Node::Directory)) => {
                vec![ErrorClass::IsADirectory]
            }
            (Operation::List { .. }, Ok(Node::File(_))) => vec![ErrorClass::NotADirectory],
            _ => Vec::new(),
        },
        change => tree.clone().apply(change).err().unwrap_or_default(),
    };
    acceptable.contains(&class)
}

/// Returns a node as a reader sees it: files too short for a header have no number.
fn as_seen_by_reader(node: Node) -> Node {
    match node {
        Node::File(Content { length, .. }) if length < 8 => Node::File(Content { number: 0, length }),
        node => node,
    }
}

fn describe_impossible(states: &[PossibleState], operation: &Operation, outcome: &Outcome) -> String {
    let descriptions: Vec<String> = states
        .iter()
        .take(4)
        .map(|state| {
            let nodes: Vec<String> = state
                .tree
                .nodes()
                .map(|(path, node)| match node {
                    Node::Directory => format!("{path}/"),
                    Node::File(content) => format!("{path}={}", content.brief()),
                })
                .collect();
            format!("{{{}; pending {:?}}}", nodes.join(" "), state.pending)
        })
        .collect();
    let mut outcome = format!("{outcome:?}");
    outcome.truncate(outcome.floor_char_boundary(600));
    format!(
        "{operation:?} ended with {outcome}, which is possible in none of {} states: {}",
        states.len(),
        descriptions.join(" | ")
    )
}

fn differences(tree: &Tree, found: &[(String, Node)]) -> String {
    let expected: Vec<(String, Node)> =
        tree.nodes().map(|(path, node)| (path.to_owned(), as_seen_by_reader(node))).collect();
    let missing: Vec<_> = expected.iter().filter(|node| !found.contains(node)).take(5).collect();
    let extra: Vec<_> = found.iter().filter(|node| !expected.contains(node)).take(5).collect();
    format!("missing {missing:?}, unexpected {extra:?}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core::error::ClientError;

    fn put(path: &str, number: u32) -> Operation {
        let content = Content { number, length: 100 };
        Operation::Put { path: path.into(), content, replace: true, piece: 10, storage: Default::default() }
    }

    fn stored(number: u32) -> Outcome {
        let content = Content { number, length: 100 };
        Outcome::Stored { length: 100, crc: content.crc() }
    }

    fn read(number: u32) -> Outcome {
        let content = Content { number, length: 100 };
        Outcome::Read { length: 100, content: Some(content), crc: content.crc() }
    }

    fn get(path: &str) -> Operation {
        Operation::Get { path: path.into() }
    }

    fn timeout() -> Outcome {
        Outcome::Unknown(ClientError::Timeout("master".into()))
    }

    #[test]
    fn an_acknowledged_file_may_not_be_missing() {
        let mut model = Model::default();
        model.record_outcome(&put("/f", 1), &stored(1)).unwrap();
        let missing = Outcome::Refused(MasterError::NotFound("/f".into()));
        assert!(model.clone().record_outcome(&get("/f"), &missing).is_err());
        assert!(model.clone().record_outcome(&get("/f"), &read(2)).is_err());
        model.record_outcome(&get("/f"), &read(1)).unwrap();
        assert_eq!(model.certain_files().len(), 1);
    }

    #[test]
    fn change_with_unknown_outcome_may_apply_late_but_not_revert() {
        let mut model = Model::default();
        model.record_outcome(&put("/f", 1), &stored(1)).unwrap();
        model.record_outcome(&put("/f", 2), &timeout()).unwrap();
        assert!(model.certain_files().is_empty());
        model.record_outcome(&get("/f"), &read(1)).unwrap();
        model.record_outcome(&get("/f"), &read(2)).unwrap();
        assert!(model.clone().record_outcome(&get("/f"), &read(1)).is_err());
        assert!(!model.is_at_pending_limit());
    }

    #[test]
    fn a_change_must_not_happen_twice() {
        let mut model = Model::default();
        let rename =
            |from: &str, to: &str| Operation::Rename { from: from.into(), to: to.into(), replace: false };
        model.record_outcome(&put("/f", 1), &stored(1)).unwrap();
        model.record_outcome(&rename("/f", "/g"), &Outcome::Done).unwrap();
        model.record_outcome(&put("/f", 2), &stored(2)).unwrap();
        assert!(model.record_outcome(&get("/f"), &read(1)).is_err());
    }

    #[test]
    fn final_tree_must_match_a_possible_state() {
        let file = |number| Node::File(Content { number, length: 100 });
        let mut model = Model::default();
        model.record_outcome(&put("/f", 1), &stored(1)).unwrap();
        model.record_outcome(&put("/g", 2), &timeout()).unwrap();
        model.clone().settle(&[("/f".into(), file(1))]).unwrap();
        model.clone().settle(&[("/f".into(), file(1)), ("/g".into(), file(2))]).unwrap();
        assert!(model.clone().settle(&[("/g".into(), file(2))]).is_err());
        assert!(model.settle(&[]).is_err());
    }

    #[test]
    fn discarded_pending_change_must_not_apply() {
        let file = |number| Node::File(Content { number, length: 100 });
        let mut model = Model::default();
        model.record_outcome(&put("/f", 1), &stored(1)).unwrap();
        model.record_outcome(&put("/f", 2), &timeout()).unwrap();
        model.settle(&[("/f".into(), file(1))]).unwrap();
        model.clone().record_outcome(&get("/f"), &read(2)).unwrap();
        model.discard_pending();
        assert!(model.clone().record_outcome(&get("/f"), &read(2)).is_err());
        assert_eq!(model.certain_files().len(), 1);
    }
}
