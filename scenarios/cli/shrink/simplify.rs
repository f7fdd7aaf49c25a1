//! Simplifies the values in a shrunk plan: a smaller cluster, shorter times, smaller files and simpler
//! faults.

use std::collections::BTreeSet;

use runtime_sim::small_limits;

use super::{Search, edit};
use scenarios::plan::{Injection, Plan, Target};
use scenarios::workload::generate::Step;
use scenarios::workload::mix::Mix;
use scenarios::workload::operation::{Operation, Storage};

/// The number of worlds in which a simpler value is tried. A few suffice, because a rejected simplification
/// does not make the plan longer.
const SIMPLIFICATION_WORLDS: u64 = 2;

/// A simplification, which returns `None` if there is nothing to change.
type Edit = fn(&Plan) -> Option<Plan>;

/// All simplifications, starting with those that make runs cheaper.
const EDITS: [(&str, Edit); 20] = [
    ("no final phases", |p| edited(p, |p| p.phases.iter_mut().for_each(BTreeSet::clear))),
    ("the usual limits", |p| edited(p, |p| p.shape.limits = small_limits())),
    ("the usual mix of calls", |p| edited(p, |p| p.shape.mix = Mix::default())),
    ("no client beside a chunkserver", |p| edited(p, |p| p.shape.client_hosts.clear())),
    ("only root", |p| edited(p, |p| p.ordinary_users = false)),
    ("shorter chaos", |p| edited(p, shorten_chaos)),
    ("half the chaos", |p| edited(p, |p| p.chaos_ms /= 2)),
    ("half of all times", |p| edited(p, halve_times)),
    ("one client", |p| edited(p, |p| p.shape.clients = 1)),
    ("one volume each", |p| edited(p, |p| p.shape.servers.iter_mut().for_each(|s| s.volumes = 1))),
    ("one rack", |p| edited(p, |p| p.shape.servers.iter_mut().for_each(|s| s.rack = "rack0".into()))),
    ("one set of storage options", |p| edited(p, |p| unify_storage(p, |first| *first))),
    ("three replicas", |p| {
        edited(p, |p| unify_storage(p, |first| Storage { replication: 3, quorum: 2, ..*first }))
    }),
    ("synced files", |p| edited(p, |p| unify_storage(p, |first| Storage { relaxed: false, ..*first }))),
    ("no clock drift", |p| edited(p, |p| p.shape.drift_ppm = 0)),
    ("no network jitter", |p| edited(p, |p| (p.shape.latency_us, p.shape.jitter_us) = (100, 0))),
    ("fast disks", |p| edited(p, |p| p.shape.disk_slow_factor = 1)),
    ("flat directories", |p| edited(p, |p| rewrite_paths(p, flatten_path))),
    ("half of all lengths", |p| edited(p, |p| shorten_all_contents(p, |n| n / 2))),
    ("whole writes", |p| edited(p, use_whole_writes)),
];

fn edited(plan: &Plan, edit: impl Fn(&mut Plan)) -> Option<Plan> {
    let mut changed = plan.clone();
    edit(&mut changed);
    (changed != *plan).then_some(changed)
}

impl Search<'_> {
    pub(super) fn simplify(&mut self) {
        for (trying, edit) in EDITS {
            // Repeat each simplification for as long as the plan still fails.
            while let Some(plan) = edit(&self.best)
                && self.adopt_first_failing(SIMPLIFICATION_WORLDS, trying, &[plan]).is_some()
            {}
        }
        while self.shrink_cluster().is_some() {}
        while self.restore_limit().is_some() {}
        for i in 0..self.best.injections.len() {
            while self.simplify_fault(i).is_some() {}
        }
        for i in 0..edit::operations(&self.best) {
            while self.simplify_step(i).is_some() {}
        }
    }

    /// Tries to remove a server, or to move a user into an idle user's slot.
    fn shrink_cluster(&mut self) -> Option<usize> {
        let plan = &self.best;
        let mut candidates: Vec<Plan> =
            (0..plan.shape.servers.len()).rev().map(|i| without_server(plan, i)).collect();
        if let Some(user) = plan.users.iter().position(Vec::is_empty) {
            candidates.push(move_last_user(plan, user));
        }
        self.adopt_first_failing(SIMPLIFICATION_WORLDS, "a smaller cluster", &candidates)
    }

    /// Tries to give half of the unusual limits, or else one of them, their usual values.
    fn restore_limit(&mut self) -> Option<usize> {
        let usual = small_limits();
        let limits = &self.best.shape.limits;
        let unusual: Vec<&String> =
            limits.keys().filter(|name| usual.get(*name) != limits.get(*name)).collect();
        let restored = |names: &[&String]| {
            edited(&self.best, |plan| {
                plan.shape.limits.retain(|name, _| !names.contains(&name));
                plan.shape.limits.extend(usual.clone().into_iter().filter(|(name, _)| names.contains(&name)));
            })
        };
        let groups = unusual.chunks(unusual.len().div_ceil(2).max(2)).chain(unusual.chunks(1));
        let candidates: Vec<Plan> = groups.filter_map(restored).collect();
        self.adopt_first_failing(SIMPLIFICATION_WORLDS, "fewer lowered limits", &candidates)
    }

    fn simplify_fault(&mut self, i: usize) -> Option<usize> {
        let edits: [fn(&mut Injection); 3] = [|s| s.cue = None, |s| s.for_ms = 20, |s| s.for_ms /= 2];
        let with = |edit: fn(&mut Injection)| edited(&self.best, |plan| edit(&mut plan.injections[i]));
        let candidates: Vec<Plan> = edits.into_iter().filter_map(with).collect();
        self.adopt_first_failing(SIMPLIFICATION_WORLDS, "simpler faults", &candidates)
    }

    fn simplify_step(&mut self, i: usize) -> Option<usize> {
        let edits: [fn(&mut Step); 4] = [
            |s| s.pause_ms = 0,
            |s| s.pause_ms /= 2,
            |s| shorten_content(&mut s.operation, |_| 9),
            |s| shorten_content(&mut s.operation, |n| n / 2),
        ];
        let with = |edit: fn(&mut Step)| {
            edited(&self.best, |plan| plan.users.iter_mut().flatten().nth(i).into_iter().for_each(edit))
        };
        let candidates: Vec<Plan> = edits.into_iter().filter_map(with).collect();
        self.adopt_first_failing(SIMPLIFICATION_WORLDS, "simpler operations", &candidates)
    }
}

/// Ends fault injection with the last fault.
fn shorten_chaos(plan: &mut Plan) {
    let end = plan.injections.iter().map(|s| s.at_ms + s.for_ms + 1).max().unwrap_or(0);
    plan.chaos_ms = plan.chaos_ms.min(end);
}

fn halve_times(plan: &mut Plan) {
    plan.chaos_ms = plan.chaos_ms.div_ceil(2);
    plan.injections.iter_mut().for_each(|s| s.at_ms /= 2);
    plan.users.iter_mut().flatten().for_each(|s| s.pause_ms /= 2);
}

/// Gives all files the same storage options, derived from the first.
fn unify_storage(plan: &mut Plan, make: impl Fn(&Storage) -> Storage) {
    let Some(unified) = plan.shape.storages.first().map(make) else { return };
    plan.shape.storages = vec![unified];
    for step in plan.users.iter_mut().flatten() {
        if let Operation::Put { storage, .. } | Operation::Abandon { storage, .. } = &mut step.operation {
            *storage = unified;
        }
    }
}

fn without_server(plan: &Plan, removed: usize) -> Plan {
    let mut plan = plan.clone();
    plan.shape.servers.remove(removed);
    let last = plan.shape.servers.len().saturating_sub(1);
    for target in plan.injections.iter_mut().flat_map(|s| s.fault.targets_mut()) {
        if let Target::Server(i) = target {
            *i = if *i > removed { *i - 1 } else { (*i).min(last) };
        }
    }
    plan
}

/// Moves the last user into the slot of an idle one, or removes the last user if that is the idle one.
fn move_last_user(plan: &Plan, to: usize) -> Plan {
    let mut plan = plan.clone();
    let last = plan.users.len() - 1;
    if let Some(steps) = plan.users.pop()
        && to < last
    {
        plan.users[to] = steps;
        let old = format!("/user{last}");
        let new = format!("/user{to}");
        rewrite_paths(&mut plan, |path| match path.strip_prefix(old.as_str()) {
            Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("{new}{rest}"),
            _ => path.to_owned(),
        });
    }
    plan.shape.users = plan.users.len();
    plan
}

/// `/user1/d0/f3` becomes `/user1/f3`.
fn flatten_path(path: &str) -> String {
    let mut parts = path.trim_start_matches('/').split('/');
    match (parts.next(), parts.next_back()) {
        (Some(home), Some(name)) => format!("/{home}/{name}"),
        _ => path.to_owned(),
    }
}

fn rewrite_paths(plan: &mut Plan, change: impl Fn(&str) -> String) {
    for step in plan.users.iter_mut().flatten() {
        for path in step.operation.paths_mut() {
            *path = change(path);
        }
    }
}

fn shorten_all_contents(plan: &mut Plan, change: fn(u32) -> u32) {
    plan.users.iter_mut().flatten().for_each(|step| shorten_content(&mut step.operation, change));
}

/// Changes a file's length, but never increases it.
fn shorten_content(operation: &mut Operation, change: fn(u32) -> u32) {
    if let Operation::Put { content, .. } | Operation::Abandon { content, .. } = operation {
        content.length = content.length.min(change(content.length));
    }
}

fn use_whole_writes(plan: &mut Plan) {
    let whole = plan.shape.client.frame_bytes * 2;
    for step in plan.users.iter_mut().flatten() {
        if let Operation::Put { piece, .. } | Operation::Abandon { piece, .. } = &mut step.operation {
            *piece = whole;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scenarios::plan::profile::Profile;

    #[test]
    fn every_simplification_terminates() {
        for seed in 0..5 {
            for (name, edit) in EDITS {
                let mut plan = Plan::draw(seed, Profile::All);
                let mut times = 0;
                while let Some(next) = edit(&plan) {
                    plan = next;
                    times += 1;
                    assert!(times < 100, "{name} does not terminate");
                }
            }
        }
    }

    #[test]
    fn fault_targets_stay_valid_when_a_server_is_removed() {
        let plan = Plan::draw(2, Profile::All);
        for removed in 0..plan.shape.servers.len() {
            let smaller = without_server(&plan, removed);
            assert!(
                smaller
                    .injections
                    .iter()
                    .flat_map(|s| s.fault.targets())
                    .all(|t| !matches!(t, Target::Server(i) if *i >= smaller.shape.servers.len()))
            );
        }
    }

    #[test]
    fn last_user_moves_into_an_idle_users_slot() {
        let mut plan = edit::without_user(&Plan::draw(1, Profile::All), 0);
        // Users of the shared directory have no home directories.
        plan.users.truncate(plan.shape.users);
        let moved = move_last_user(&plan, 0);
        assert_eq!(moved.users.len(), plan.users.len() - 1);
        let Operation::Mkdir { path, .. } = &moved.users[0][0].operation else { panic!("{moved:?}") };
        assert_eq!(path, "/user0");
        assert_eq!(flatten_path("/user1/d0/d1/f3"), "/user1/f3");
        assert_eq!(flatten_path("/user1"), "/user1");
    }
}
