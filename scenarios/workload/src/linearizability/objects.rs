//! Partitions a history into independent objects, and checks each.
//!
//! Paths that a rename or a copy connects form one object, and each object sees only its own names in a
//! listing. That alone would allow a listing to show two names at different times, so the whole directory is
//! then checked as one object too.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::explain::{Contradiction, contradiction};
use super::history::Call;
use super::names::Names;
use super::search::search;
use super::{Entry, Verdict};
use crate::operation::{Operation, Outcome};
use crate::tree::{Node, Tree};

/// Maximum number of calls reported before a contradiction.
const MAX_REPORTED_CALLS: usize = 14;

/// The result of checking a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryVerdict {
    /// Number of objects checked.
    pub objects: usize,
    /// Number of calls checked.
    pub calls: usize,
    /// Number of objects whose search exceeded the step limit.
    pub undecided: usize,
    /// A description of each object that is not linearizable.
    pub contradictions: Vec<String>,
}

/// Checks all calls below the directory `root`, which must exist throughout the history.
pub fn check_history(history: &[Entry<Call>], root: &str, max_steps: u64) -> HistoryVerdict {
    let spec = Names { root: root.to_owned() };
    let relevant: Vec<Entry<Call>> =
        history.iter().filter(|entry| is_relevant(entry, root)).cloned().collect();
    let mut verdict = HistoryVerdict { calls: relevant.len(), ..HistoryVerdict::default() };
    let mut objects: Vec<(String, Vec<Entry<Call>>)> = groups(&relevant, root)
        .into_iter()
        .map(|names| {
            let title = names.iter().cloned().collect::<Vec<_>>().join(" and ");
            (title, relevant.iter().filter_map(|entry| project(entry, root, &names)).collect())
        })
        .collect();
    if relevant.iter().any(|entry| entry.call.operation.paths().contains(&root)) {
        objects.push((format!("{root} as a whole"), relevant));
    }
    for (title, entries) in objects {
        verdict.objects += 1;
        match search(&spec, &entries, max_steps) {
            Verdict::Linearizable => continue,
            Verdict::TooLarge => verdict.undecided += 1,
            Verdict::Violated => {
                if let Some(found) = contradiction(&spec, &entries, max_steps) {
                    verdict.contradictions.push(describe(&title, &entries, &found, root));
                }
            }
        }
        if !verdict.contradictions.is_empty() {
            break;
        }
    }
    verdict
}

/// Returns whether a call constrains the state. Failures without effect and reads without a response do not.
fn is_relevant(entry: &Entry<Call>, root: &str) -> bool {
    let Call { operation, outcome, .. } = &entry.call;
    let below = operation.paths().iter().all(|path| *path == root || is_below(path, root));
    below
        && match outcome {
            // `Broken` is already a violation, and is not a response.
            Outcome::Failed(_) | Outcome::Broken(_) => false,
            Outcome::Unknown(_) => operation.is_change(),
            _ => true,
        }
}

fn is_below(path: &str, root: &str) -> bool {
    path.strip_prefix(root).is_some_and(|rest| rest.starts_with('/'))
}

/// Returns the sets of paths that operations on two paths connect.
fn groups(history: &[Entry<Call>], root: &str) -> Vec<BTreeSet<String>> {
    let mut group_of: BTreeMap<String, usize> = BTreeMap::new();
    let mut groups: Vec<BTreeSet<String>> = Vec::new();
    for entry in history {
        let mut joined = BTreeSet::new();
        for path in entry.call.operation.paths().into_iter().filter(|path| *path != root) {
            match group_of.get(path) {
                Some(group) => joined.append(&mut groups[*group]),
                None => {
                    joined.insert(path.to_owned());
                }
            }
        }
        if joined.is_empty() {
            continue;
        }
        for path in &joined {
            group_of.insert(path.clone(), groups.len());
        }
        groups.push(joined);
    }
    groups.retain(|group| !group.is_empty());
    groups
}

/// Restricts a call to `names`. Returns `None` if it does not concern them.
fn project(entry: &Entry<Call>, root: &str, names: &BTreeSet<String>) -> Option<Entry<Call>> {
    if entry.call.operation.paths().iter().any(|path| names.contains(*path)) {
        return Some(entry.clone());
    }
    let Operation::List { path } = &entry.call.operation else { return None };
    if path != root {
        return None;
    }
    let mut entry = entry.clone();
    if let Outcome::Names(listed) = &mut entry.call.outcome {
        listed.retain(|(name, _, _)| names.contains(&format!("{root}/{name}")));
    }
    Some(entry)
}

fn describe(title: &str, entries: &[Entry<Call>], found: &Contradiction<Tree>, root: &str) -> String {
    let mut text = format!("{title}: {} fits no order.", entries[found.call]);
    let states: Vec<String> = found.states.iter().map(|tree| state(tree, root)).collect();
    let _ = write!(text, " The possible states before it were {}.", states.join(" or "));
    let before: Vec<&usize> = found.prefix.iter().filter(|i| **i != found.call).collect();
    let reported = &before[before.len().saturating_sub(MAX_REPORTED_CALLS)..];
    let _ = write!(text, " {} calls before its response", before.len());
    let _ = if reported.len() < before.len() {
        write!(text, ", the last {} of them:", reported.len())
    } else {
        write!(text, ":")
    };
    for i in reported {
        let _ = write!(text, "\n    {}", entries[**i]);
    }
    text
}

fn state(tree: &Tree, root: &str) -> String {
    let names: Vec<String> = tree
        .nodes()
        .filter(|(path, _)| is_below(path, root))
        .map(|(path, node)| match node {
            Node::Directory => format!("{path}/"),
            Node::File(content) => format!("{path}={}", content.brief()),
        })
        .collect();
    if names.is_empty() { "nothing".to_owned() } else { format!("{{{}}}", names.join(" ")) }
}
