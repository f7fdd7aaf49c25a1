//! All that the tree may be. A change that nobody answered may be carried out at any later time, or never.

use std::collections::BTreeSet;

use super::model::{Call, Heard, Tree};

/// With more changes of unknown fate there would be too many trees.
const MOST_UNKNOWN: usize = 4;

/// A tree, and which changes of unknown fate it lacks.
type World = (Tree, BTreeSet<usize>);

#[derive(Debug)]
pub(super) struct Judge {
    unknown: Vec<Call>,
    worlds: BTreeSet<World>,
}

impl Default for Judge {
    fn default() -> Judge {
        Judge { unknown: Vec::new(), worlds: BTreeSet::from([World::default()]) }
    }
}

impl Judge {
    /// Whether nothing more should be changed.
    pub(super) fn is_crowded(&self) -> bool {
        self.unknown.len() >= MOST_UNKNOWN
    }

    /// Whether no change can arrive late.
    pub(super) fn is_certain(&self) -> bool {
        self.worlds.iter().all(|(_, lacks)| lacks.is_empty())
    }

    /// A call has come to this, or with `None` to an error that says nothing.
    pub(super) fn learn(&mut self, call: Call, heard: Option<Heard>) -> Result<(), String> {
        let mut worlds = std::mem::take(&mut self.worlds);
        let Some(heard) = heard else {
            let number = call.is_change().then_some(self.unknown.len());
            self.unknown.extend(number.map(|_| call));
            self.worlds = worlds
                .into_iter()
                .map(|(tree, lacks)| (tree, &lacks | &number.into_iter().collect()))
                .collect();
            return Ok(());
        };
        let mut due: Vec<World> = worlds.iter().cloned().collect();
        while let Some((tree, lacks)) = due.pop() {
            for late in &lacks {
                let (mut tree, mut lacks) = (tree.clone(), lacks.clone());
                tree.carry_out(&self.unknown[*late]);
                lacks.remove(late);
                if worlds.insert((tree.clone(), lacks.clone())) {
                    due.push((tree, lacks));
                }
            }
        }
        let mut expected = None;
        for (mut tree, lacks) in worlds {
            match tree.hears(&call, &heard) {
                Ok(()) => drop(self.worlds.insert((tree, lacks))),
                Err(right) => expected = Some(right),
            }
        }
        match expected.filter(|_| self.worlds.is_empty()) {
            Some(right) => {
                Err(format!("{} came to {}, not to {}", brief(&call), brief(&heard), brief(&right)))
            }
            None => Ok(()),
        }
    }
}

fn brief(what: &impl std::fmt::Debug) -> String {
    let mut text = format!("{what:?}");
    text.truncate(text.floor_char_boundary(300));
    text
}
