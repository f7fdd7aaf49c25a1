//! All that the tree may be. A change that nobody answered may be carried out at any later time, or never. A host that dies or loses its loans may
//! take the end of what it did with it, from any change on that it had not sent: never a part from the middle, and nothing that was synced.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::model::{Call, Heard, Tree};

/// With more changes of unknown fate there would be too many trees.
const MOST_UNKNOWN: usize = 4;

/// A call, and what came of it; `None`: an error that says nothing.
#[derive(Debug)]
struct Event {
    host: usize,
    call: Call,
    heard: Option<Heard>,
    /// Its program was told that it is stored.
    is_synced: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    tree: Tree,
    /// Changes of unknown fate that it lacks.
    lacks: BTreeSet<usize>,
    /// Hosts whose calls are lost in it, and up to which.
    loses: BTreeMap<usize, usize>,
}

/// Calls of a host of which an end may be lost.
type Unsent = (usize, Range<usize>);

#[derive(Debug)]
pub(super) struct Judge {
    events: Vec<Event>,
    worlds: BTreeSet<World>,
    /// What hosts had not sent when they died or heard of a loss, and from where on each may have something unsent now.
    lost: Vec<Unsent>,
    unsent: BTreeMap<usize, usize>,
    /// The worlds have losses of which no host has heard yet.
    is_ahead: bool,
}

impl Default for Judge {
    fn default() -> Judge {
        let (events, lost, unsent, is_ahead) = Default::default();
        Judge { events, worlds: BTreeSet::from([World::default()]), lost, unsent, is_ahead }
    }
}

impl Judge {
    /// Whether nothing more should be changed.
    pub(super) fn is_crowded(&self) -> bool {
        self.events.iter().filter(|event| event.heard.is_none() && event.call.is_change()).count()
            >= MOST_UNKNOWN
    }

    /// Whether no change can arrive late.
    pub(super) fn is_certain(&self) -> bool {
        self.worlds.iter().all(|world| world.lacks.is_empty())
    }

    /// The number of the next call.
    pub(super) fn next(&self) -> usize {
        self.events.len()
    }

    /// A call has come to this. `is_unsent`: its host has something that the log may lack.
    pub(super) fn learn(
        &mut self,
        host: usize,
        call: Call,
        heard: Option<Heard>,
        is_unsent: bool,
    ) -> Result<(), String> {
        let number = self.next();
        self.events.push(Event { host, call, heard, is_synced: false });
        let worlds = std::mem::take(&mut self.worlds);
        match self.step(worlds, number, &[]) {
            Ok(worlds) => self.worlds = worlds,
            Err(text) => self.replay(number).map_err(|_| text)?,
        }
        if is_unsent {
            self.unsent.entry(host).or_insert(number);
        }
        Ok(())
    }

    /// A host has nothing left to send: it has sent all, or with `is_lost` given up the rest.
    pub(super) fn settled(&mut self, host: usize, is_lost: bool) -> Result<(), String> {
        let Some(from) = self.unsent.remove(&host) else { return Ok(()) };
        self.lost.extend(is_lost.then_some((host, from..self.next())));
        match self.is_ahead {
            true => {
                self.replay(self.next()).map_err(|text| format!("host{host} has lost nothing, but {text}"))
            }
            false => Ok(()),
        }
    }

    /// A program was told that these changes are stored.
    pub(super) fn synced(&mut self, changes: &[usize]) -> Result<(), String> {
        changes.iter().for_each(|change| self.events[*change].is_synced = true);
        let may_be_lost = |change: &usize| self.lost.iter().any(|(_, calls)| calls.contains(change));
        match self.is_ahead || changes.iter().any(may_be_lost) {
            true => self
                .replay(self.next())
                .map_err(|text| format!("something lost is said to be stored: {text}")),
            false => Ok(()),
        }
    }

    /// Finds all worlds anew, with all losses that there may have been before the call with this number.
    fn replay(&mut self, now: usize) -> Result<(), String> {
        let unheard = self.unsent.iter().map(|(host, from)| (*host, *from..now));
        let unsent: Vec<Unsent> = self.lost.iter().cloned().chain(unheard).collect();
        let first = BTreeSet::from([World::default()]);
        self.worlds =
            (0..self.next()).try_fold(first, |worlds, number| self.step(worlds, number, &unsent))?;
        self.is_ahead = !self.unsent.is_empty();
        Ok(())
    }

    /// The worlds after a call.
    fn step(
        &self,
        worlds: BTreeSet<World>,
        number: usize,
        unsent: &[Unsent],
    ) -> Result<BTreeSet<World>, String> {
        let Event { host, call, heard, is_synced } = &self.events[number];
        let may_end =
            unsent.iter().find(|(its, calls)| its == host && calls.contains(&number) && call.is_change());
        let (mut after, mut expected) = (BTreeSet::new(), None);
        for mut world in self.with_late(worlds) {
            world.loses.retain(|_, end| number < *end);
            let Some(heard) = heard else {
                world.lacks.extend(call.is_change().then_some(number));
                after.insert(world);
                continue;
            };
            if world.loses.contains_key(host) {
                after.extend((!is_synced).then_some(world));
                continue;
            }
            if let Some((_, calls)) = may_end.filter(|_| !is_synced) {
                let mut poorer = world.clone();
                poorer.loses.insert(*host, calls.end);
                after.insert(poorer);
            }
            match world.tree.hears(call, heard) {
                Ok(()) => drop(after.insert(world)),
                Err(right) => expected = Some(right),
            }
        }
        match after.is_empty() {
            true => Err(format!("{} came to {}, not to {}", brief(call), brief(heard), brief(&expected))),
            false => Ok(after),
        }
    }

    /// These worlds, and those that they become when changes arrive late.
    fn with_late(&self, mut worlds: BTreeSet<World>) -> BTreeSet<World> {
        let mut due: Vec<World> = worlds.iter().filter(|world| !world.lacks.is_empty()).cloned().collect();
        while let Some(before) = due.pop() {
            for late in &before.lacks {
                let mut world = before.clone();
                world.tree.carry_out(&self.events[*late].call);
                world.lacks.remove(late);
                if worlds.insert(world.clone()) {
                    due.push(world);
                }
            }
        }
        worlds
    }
}

fn brief(what: &impl std::fmt::Debug) -> String {
    let mut text = format!("{what:?}");
    text.truncate(text.floor_char_boundary(300));
    text
}
