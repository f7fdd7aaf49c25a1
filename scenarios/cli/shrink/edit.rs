//! Edits that remove steps from a plan.

use std::ops::Range;

use scenarios::plan::Plan;

/// Returns the number of user operations.
pub(super) fn operations(plan: &Plan) -> usize {
    plan.users.iter().map(Vec::len).sum()
}

/// Removes a range of faults.
pub(super) fn without_faults(plan: &Plan, range: Range<usize>) -> Plan {
    let mut plan = plan.clone();
    let mut i = 0;
    plan.injections.retain(|_| {
        i += 1;
        !range.contains(&(i - 1))
    });
    plan
}

/// Removes a range of operations, counted across all users.
pub(super) fn without_operations(plan: &Plan, range: Range<usize>) -> Plan {
    let mut plan = plan.clone();
    let mut i = 0;
    for steps in &mut plan.users {
        let mut removed_pause_ms = 0;
        steps.retain_mut(|step| {
            i += 1;
            let is_retained = !range.contains(&(i - 1));
            // Carry removed pauses over, so that the remaining steps keep their timing as far as possible.
            if is_retained {
                step.pause_ms += std::mem::take(&mut removed_pause_ms);
            } else {
                removed_pause_ms += step.pause_ms;
            }
            is_retained
        });
    }
    plan
}

/// Removes the steps of all other users.
pub(super) fn only_user(plan: &Plan, user: usize) -> Plan {
    let mut plan = plan.clone();
    for (i, steps) in plan.users.iter_mut().enumerate() {
        if i != user {
            steps.clear();
        }
    }
    plan
}

/// Removes one user's steps.
pub(super) fn without_user(plan: &Plan, user: usize) -> Plan {
    let mut plan = plan.clone();
    plan.users[user].clear();
    plan
}

/// Keeps the first `1/divisor` of the time and of each user's steps.
pub(super) fn beginning(plan: &Plan, divisor: usize) -> Plan {
    let mut plan = plan.clone();
    for steps in &mut plan.users {
        steps.truncate(steps.len().div_ceil(divisor));
    }
    plan.chaos_ms /= divisor as u64;
    plan.injections.retain(|injection| injection.at_ms < plan.chaos_ms);
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use scenarios::plan::profile::Profile;

    #[test]
    fn ranges_are_counted_over_all_users() {
        let plan = Plan::draw(1, Profile::All);
        let first = plan.users[0].len();
        let cut = without_operations(&plan, first - 1..first + 1);
        assert_eq!(operations(&cut), operations(&plan) - 2);
        assert_eq!(cut.users[0][..], plan.users[0][..first - 1]);
        assert_eq!(cut.users[1].last(), plan.users[1].last());
        assert_eq!(cut.users[1][0].pause_ms, plan.users[1][0].pause_ms + plan.users[1][1].pause_ms);
        assert_eq!(without_faults(&plan, 0..usize::MAX).injections, []);
        assert_eq!(without_faults(&plan, 1..3).injections.len(), plan.injections.len() - 2);
    }

    #[test]
    fn plan_prefix_is_valid() {
        let plan = beginning(&Plan::draw(1, Profile::All), 4);
        assert_eq!(plan.check(), Ok(()));
        assert!(plan.injections.iter().all(|s| s.at_ms < plan.chaos_ms));
    }
}
