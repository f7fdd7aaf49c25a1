//! Tracks every state that the shared tree may be in, given the results that programs received.
//!
//! A change without a response may take effect at any later time, or never. A write-back host that crashes or
//! loses its delegation may lose a suffix of its changes, but never one from the middle and never a synced
//! one. After a revocation it may replay that suffix in order, but not over another host's change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use super::model::{Call, CallResult, Tree};

/// More changes with an unknown outcome would make the number of possible trees too large.
const MAX_UNKNOWN: usize = 4;

/// The number of bytes shown on each side of the first wrong one.
const MISMATCH_CONTEXT_BYTES: usize = 4;

/// A call and its result. `None` is an error that leaves the outcome unknown.
#[derive(Debug)]
struct Event {
    host: usize,
    call: Call,
    result: Option<CallResult>,
    /// Whether a sync has confirmed the change as durable.
    is_synced: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    tree: Tree,
    /// Changes with an unknown outcome that have not taken effect in this world.
    unapplied: BTreeSet<usize>,
    /// For each window, the changes that are still in its host's queue, oldest first.
    queued: BTreeMap<usize, VecDeque<usize>>,
}

/// A span of calls during which a host had queued changes.
#[derive(Clone, Debug)]
struct Window {
    host: usize,
    /// It ends at `usize::MAX` while the host still has a queue.
    calls: Range<usize>,
    /// The host died or reported a loss, so the end of its queue need never arrive.
    is_lost: bool,
    /// The calls during which the master committed replayed changes.
    replays: BTreeSet<usize>,
}

impl Window {
    fn is_open(&self) -> bool {
        self.calls.end == usize::MAX
    }

    /// A replay during one call may take effect before or after that call.
    fn may_replay_before(&self, call: usize) -> bool {
        self.replays.range(call.saturating_sub(1)..=call).next().is_some()
    }

    /// The first call that no change of this window can precede any more.
    fn end(&self) -> usize {
        self.calls.end.max(self.replays.last().map_or(0, |last| last + 1))
    }
}

#[derive(Debug)]
pub(super) struct TreeOracle {
    events: Vec<Event>,
    worlds: BTreeSet<World>,
    windows: Vec<Window>,
    /// The worlds assume delays in windows that are still open.
    is_ahead: bool,
}

impl Default for TreeOracle {
    fn default() -> TreeOracle {
        let (events, windows, is_ahead) = Default::default();
        TreeOracle { events, worlds: BTreeSet::from([World::default()]), windows, is_ahead }
    }
}

impl TreeOracle {
    /// Returns whether the limit of changes with an unknown outcome has been reached.
    pub(super) fn has_too_many_unknowns(&self) -> bool {
        self.events.iter().filter(|event| event.result.is_none() && event.call.is_change()).count()
            >= MAX_UNKNOWN
    }

    /// Whether no change can arrive late.
    pub(super) fn is_certain(&self) -> bool {
        self.worlds.iter().all(|world| world.unapplied.is_empty())
    }

    /// Returns the paths of the regular files in one of the possible trees.
    pub(super) fn paths_of_files(&self) -> Vec<Vec<&'static str>> {
        self.worlds.first().map_or(Vec::new(), |world| world.tree.paths_of_files())
    }

    /// The number of the next call.
    pub(super) fn next(&self) -> usize {
        self.events.len()
    }

    /// Records a call and its result. `is_unsent` means that its host has changes that may not be in the log
    /// yet.
    pub(super) fn record_call(
        &mut self,
        host: usize,
        call: Call,
        result: Option<CallResult>,
        is_unsent: bool,
    ) -> Result<(), String> {
        let number = self.next();
        self.events.push(Event { host, call, result, is_synced: false });
        let worlds = std::mem::take(&mut self.worlds);
        match self.apply_call(worlds, number, None) {
            Ok(worlds) => self.worlds = worlds,
            Err(text) => self.recompute(number).map_err(|_| text)?,
        }
        if is_unsent && self.open_window(host).is_none() {
            self.windows.push(Window {
                host,
                calls: number..usize::MAX,
                is_lost: false,
                replays: BTreeSet::new(),
            });
        }
        Ok(())
    }

    fn open_window(&mut self, host: usize) -> Option<&mut Window> {
        self.windows.iter_mut().rfind(|window| window.host == host).filter(|window| window.is_open())
    }

    /// Records that a host's queue is empty: it has sent everything or, with `is_lost`, discarded the rest.
    pub(super) fn on_queue_empty(&mut self, host: usize, is_lost: bool) -> Result<(), String> {
        let end = self.next();
        let Some(window) = self.open_window(host) else { return Ok(()) };
        window.calls.end = end;
        window.is_lost = is_lost;
        if self.is_ahead {
            self.recompute(end).map_err(|text| format!("host{host} has lost nothing, but {text}"))
        } else {
            Ok(())
        }
    }

    /// The master has committed queued changes of a host whose delegation it revoked during the call
    /// `revoked_at`.
    pub(super) fn on_replay(&mut self, host: usize, revoked_at: usize) {
        let next_call = self.next();
        let is_match = |window: &&mut Window| window.host == host && window.calls.start <= revoked_at;
        if let Some(window) = self.windows.iter_mut().rfind(is_match) {
            window.replays.insert(next_call);
        }
    }

    /// Records that a sync has confirmed these changes as durable.
    pub(super) fn on_synced(&mut self, changes: &[usize]) -> Result<(), String> {
        changes.iter().for_each(|change| self.events[*change].is_synced = true);
        let may_be_lost = |change: &usize| {
            self.windows.iter().any(|window| window.is_lost && window.calls.contains(change))
        };
        if self.is_ahead || changes.iter().any(may_be_lost) {
            self.recompute(self.next())
                .map_err(|text| format!("a lost change was reported as synced: {text}"))
        } else {
            Ok(())
        }
    }

    /// Recomputes all worlds, with every delay and loss that may have begun before the call `delays_until`.
    fn recompute(&mut self, delays_until: usize) -> Result<(), String> {
        let initial = BTreeSet::from([World::default()]);
        self.worlds = (0..self.next())
            .try_fold(initial, |worlds, number| self.apply_call(worlds, number, Some(delays_until)))?;
        self.is_ahead = self.windows.iter().any(Window::is_open);
        if self.with_late_changes(self.worlds.clone(), self.next()).is_empty() {
            Err("changes that another host did not see were never replayed".to_owned())
        } else {
            Ok(())
        }
    }

    /// The worlds after a call. Only calls before `delays_until` may be the first that stays in a queue.
    fn apply_call(
        &self,
        worlds: BTreeSet<World>,
        number: usize,
        delays_until: Option<usize>,
    ) -> Result<BTreeSet<World>, String> {
        let Event { host, call, result, .. } = &self.events[number];
        let window =
            self.windows.iter().rposition(|window| window.host == *host && window.calls.contains(&number));
        let may_delay = |window: &usize| {
            let window = &self.windows[*window];
            let is_disturbed = window.is_open() || window.is_lost || !window.replays.is_empty();
            is_disturbed && delays_until.is_some_and(|until| number < until)
        };
        let mut next_worlds = BTreeSet::new();
        let mut expected = None;
        for mut world in self.with_late_changes(worlds, number) {
            let Some(result) = result else {
                if call.is_change() {
                    world.unapplied.insert(number);
                }
                next_worlds.insert(world);
                continue;
            };
            let is_queued = call.is_change() && *result == CallResult::Done;
            // The host answers from its memory, which is ahead of this world.
            if let Some(queue) = window.and_then(|window| world.queued.get_mut(&window)) {
                if is_queued {
                    queue.push_back(number);
                }
                next_worlds.insert(world);
                continue;
            }
            if let Some(window) = window.filter(|window| is_queued && may_delay(window)) {
                let mut delayed = world.clone();
                delayed.queued.insert(window, VecDeque::from([number]));
                next_worlds.insert(delayed);
            }
            match world.tree.accept_result(call, result) {
                Ok(()) => {
                    next_worlds.insert(world);
                }
                Err(expected_result) => expected = Some(expected_result),
            }
        }
        if next_worlds.is_empty() {
            Err(format!("{} returned {}", brief(call), describe_mismatch(result.as_ref(), expected.as_ref())))
        } else {
            Ok(next_worlds)
        }
    }

    /// The worlds that a call may find: these, and those that they become when changes arrive late.
    fn with_late_changes(&self, mut worlds: BTreeSet<World>, number: usize) -> BTreeSet<World> {
        let is_pending = |world: &&World| !world.unapplied.is_empty() || !world.queued.is_empty();
        let mut pending: Vec<World> = worlds.iter().filter(is_pending).cloned().collect();
        while let Some(before) = pending.pop() {
            let late = before.unapplied.iter().map(|late| {
                let mut world = before.clone();
                world.tree.apply(&self.events[*late].call);
                world.unapplied.remove(late);
                world
            });
            let replayed =
                before.queued.keys().filter_map(|window| self.replay_next(&before, *window, number));
            for world in late.chain(replayed) {
                if worlds.insert(world.clone()) {
                    pending.push(world);
                }
            }
        }
        worlds.into_iter().filter_map(|world| self.without_ended_queues(world, number)).collect()
    }

    /// The world after the oldest queued change of a window, if that may be replayed before the call
    /// `number`.
    fn replay_next(&self, before: &World, window: usize, number: usize) -> Option<World> {
        if !self.windows[window].may_replay_before(number) {
            return None;
        }
        let mut world = before.clone();
        let queue = world.queued.get_mut(&window)?;
        let change = queue.pop_front()?;
        if queue.is_empty() {
            world.queued.remove(&window);
        }
        let Event { host, call, .. } = &self.events[change];
        let target = world.tree.target(call);
        let is_conflict = |other: &Event| {
            other.host != *host
                && other.result == Some(CallResult::Done)
                && target.is_some()
                && other.call.changed() == target
        };
        let is_clean = !self.events[change..number].iter().any(is_conflict);
        (is_clean && world.tree.accept_result(call, &CallResult::Done).is_ok()).then_some(world)
    }

    /// Drops the queues that can no longer be replayed. `None` if one of them has a change that must not be
    /// lost.
    fn without_ended_queues(&self, mut world: World, number: usize) -> Option<World> {
        for (window, queue) in world.queued.extract_if(.., |window, _| number >= self.windows[*window].end())
        {
            let may_be_lost =
                self.windows[window].is_lost && !queue.iter().any(|change| self.events[*change].is_synced);
            if !may_be_lost {
                return None;
            }
        }
        Some(world)
    }
}

fn describe_mismatch(actual: Option<&CallResult>, expected: Option<&CallResult>) -> String {
    let (Some(CallResult::Bytes(actual)), Some(CallResult::Bytes(expected))) = (actual, expected) else {
        return format!("{}, expected {}", brief(&actual), brief(&expected));
    };
    let offset = actual.iter().zip(expected).take_while(|(one, other)| one == other).count();
    let start = offset.saturating_sub(MISMATCH_CONTEXT_BYTES);
    let excerpt = |bytes: &[u8]| brief(&&bytes[start..bytes.len().min(offset + MISMATCH_CONTEXT_BYTES)]);
    format!(
        "{} bytes, expected {}; they first differ at offset {offset}, and from offset {start} are {}, expected {}",
        actual.len(),
        expected.len(),
        excerpt(actual),
        excerpt(expected)
    )
}

fn brief(value: &impl std::fmt::Debug) -> String {
    let mut text = format!("{value:?}");
    text.truncate(text.floor_char_boundary(300));
    text
}

#[cfg(test)]
mod tests {
    use super::super::model::{TOP, Tag};
    use super::*;

    /// Host 0 has created `a` and `b` in its queue, and host 1 has seen neither.
    fn revoked_oracle() -> TreeOracle {
        let mut oracle = TreeOracle::default();
        for (name, tag) in [("a", 1), ("b", 2)] {
            oracle
                .record_call(0, Call::Make((TOP, name), Tag::File(tag)), Some(CallResult::Done), true)
                .unwrap();
        }
        expect_listing(&mut oracle, &[]).unwrap();
        oracle
    }

    fn expect_listing(oracle: &mut TreeOracle, names: &[(&str, u16)]) -> Result<(), String> {
        let names = names.iter().map(|(name, tag)| ((*name).to_owned(), Tag::File(*tag))).collect();
        oracle.record_call(1, Call::List(TOP), Some(CallResult::Names(names)), false)
    }

    #[test]
    fn a_replay_must_keep_the_order_and_may_stop_only_after_a_loss() {
        let replayed = |is_lost, names: &[(&str, u16)]| {
            let mut oracle = revoked_oracle();
            oracle.on_replay(0, 2);
            oracle
                .on_queue_empty(0, is_lost)
                .and_then(|()| expect_listing(&mut oracle, names))
                .and_then(|()| expect_listing(&mut oracle, names))
                .is_ok()
        };
        assert!(replayed(false, &[("a", 1), ("b", 2)]) && replayed(true, &[("a", 1)]));
        assert!(!replayed(true, &[("b", 2)]), "a hole");
        assert!(!replayed(false, &[("a", 1)]), "an unreported loss");
    }

    #[test]
    fn queued_changes_may_be_hidden_from_other_hosts_only_by_a_revocation() {
        assert!(revoked_oracle().on_queue_empty(0, false).is_err());
    }

    #[test]
    fn wrong_bytes_are_shown_around_the_first_difference() {
        let describe = |actual: &[u8], expected: &[u8]| {
            let [actual, expected] = [actual, expected].map(|bytes| CallResult::Bytes(bytes.to_vec()));
            describe_mismatch(Some(&actual), Some(&expected))
        };
        let mut actual = [1; 500];
        actual[400] = 2;
        assert_eq!(
            describe(&actual, &[1; 500]),
            "500 bytes, expected 500; they first differ at offset 400, and from offset 396 are \
             [1, 1, 1, 1, 2, 1, 1, 1], expected [1, 1, 1, 1, 1, 1, 1, 1]"
        );
        assert!(describe(&[], &[7]).ends_with("at offset 0, and from offset 0 are [], expected [7]"));
    }
}
